/**
 * Tests that a workload is not reported as gone just because one of its processes exited or the
 * host ran out of resources.
 */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { AttachedWorkloadScanner } from '../../../../host/bridge/attached-workload-scanner.ts';
import type { HostDeps } from '../../../../host/linux/host-deps.ts';
import type { DiscoveredNetns, NetnsHandle } from '../../../../host/linux/netns-manager.ts';
import { RequestError, SysError } from '../../../../lib/core/errors.ts';
import { targetNetnsExists } from '../../../../workloads/registry/workload-interface-manager.ts';
import { fake } from '../../../support/context.ts';
import { testEnv } from '../../../support/env.ts';
import { netnsHandle } from '../../../support/fakes/netns-handle.ts';
import { link } from '../linux/links.ts';

const EMFILE = new SysError('open', 24, 'EMFILE');

/**
 * Creates a fake host with one workload. `open` returns whether a process still exists, and may
 * throw.
 */
function rig(open: (pid: string) => boolean) {
  const port = link({
    index: 5,
    name: 'vethwepl1',
    kind: 'veth',
    master: 'weave',
    peerIndex: 2,
    peerNetnsId: 0,
  });
  const bridge = link({ index: 3, name: 'weave', kind: 'bridge' });
  /**
   * The first listing returns a short-lived health check process. PIDs wrap around, so its PID can
   * be lower than the workload's.
   */
  let isChecking = true;
  const netns = {
    host: netnsHandle(null, 1),
    list: (): DiscoveredNetns[] => {
      const target = isChecking ? '300' : '4000';
      isChecking = false;
      return [{ name: null, target, path: target, inode: 7 }];
    },
    open: (path: string) => {
      if (open(path)) return netnsHandle(path, 7);
      throw new RequestError('netns-not-found', 'it has ended');
    },
    idOf: () => 0,
    nameOf: () => null,
    containerOf: () => null,
    findNamed: () => null,
    findProcess: () => null,
  };
  const ip = { links: () => [link({ index: 2, name: 'ethwe' })] };
  const deps = fake<HostDeps>({ netns, ip, env: testEnv() });
  const required = { requireLink: () => ({ bridge, links: [bridge, port] }) };
  return { attachments: new AttachedWorkloadScanner(required, deps), deps };
}

test('a workload is still found if its first process has exited but another is running', async () => {
  const { attachments } = rig((pid) => pid === '4000');
  assert.deepEqual(
    (await attachments.list()).map(({ portName }) => portName),
    ['vethwepl1'],
  );
});

test('listing workloads throws on EMFILE instead of reporting the workloads as dead', async () => {
  const { attachments, deps } = rig(() => {
    throw EMFILE;
  });
  await assert.rejects(attachments.list(), { code: 'EMFILE' });
  assert.equal(targetNetnsExists('/run/containers/c1/net', deps.netns), true);
});

test('listing many workloads queries each namespace once and yields to the event loop', async () => {
  const count = 300;
  const indexes = Array.from({ length: count }, (_, index) => index);
  const ports = indexes.map((index) =>
    link({
      index: 10 + index,
      name: `vethwepl${index}`,
      kind: 'veth',
      master: 'weave',
      // Ports and namespaces are listed in opposite order.
      peerIndex: 2,
      peerNetnsId: count - index,
    }),
  );
  let asked = 0;
  const netns = {
    host: netnsHandle(null, 1),
    list: (): DiscoveredNetns[] =>
      indexes.map((index) => {
        const name = `c${index}`;
        return { name, target: name, path: `${index}`, inode: 100 + index };
      }),
    open: (path: string) => netnsHandle(path, 100 + Number(path)),
    idOf: ({ inode }: NetnsHandle) => {
      asked += 1;
      return inode - 99;
    },
    nameOf: () => assert.fail('scanned all names for a single lookup'),
  };
  const ip = { links: () => [link({ index: 2, name: 'ethwe' })] };
  const deps = fake<HostDeps>({ netns, ip, env: testEnv() });
  const bridge = { requireLink: () => ({ bridge: link({ name: 'weave' }), links: ports }) };
  let turns = 0;
  const others = async (): Promise<void> => {
    for (; turns < count; turns++) await new Promise(setImmediate);
  };
  void others();
  const found = await new AttachedWorkloadScanner(bridge, deps).list();
  assert.deepEqual(
    found.map(({ ident }) => ident),
    indexes.map((index) => `c${count - 1 - index}`),
  );
  assert.equal(asked, count);
  assert.ok(turns > 10, `${turns}`);
});
