/** Tests how an attach target is resolved, and that namespace handles are closed after errors. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { NetnsHandle, NetnsManager } from '../../../../host/linux/netns-manager.ts';
import {
  identifyTargetWorkload,
  openTargetNetns,
  type WorkloadTargetDeps,
} from '../../../../workloads/registry/workload-interface-manager.ts';
import { netnsHandle } from '../../../support/fakes/netns-handle.ts';

const HOST_INODE = 1;
const CONTAINER = 'ab'.repeat(32);

function deps(open: string[]): WorkloadTargetDeps {
  const netns: NetnsManager = {
    host: netnsHandle(null, HOST_INODE),
    open: (path): NetnsHandle => {
      open.push(path);
      const close = (): void => {
        open.splice(open.indexOf(path), 1);
      };
      const inode = { '/proc/1/ns/net': HOST_INODE, '/run/netns/c1': 8, '/proc/45/ns/net': 8 };
      const handle = netnsHandle(path, (inode as Record<string, number>)[path] ?? 7);
      return { ...handle, close, [Symbol.dispose]: close };
    },
    findNamed: (name) => (['c1', '42'].includes(name) ? `/run/netns/${name}` : null),
    findProcess: (pid) => ([1, 42, 43, 44, 45].includes(pid) ? `/proc/${pid}/ns/net` : null),
    nameOf: (inode) => (inode === 8 ? 'c1' : null),
    containerOf: (pid) => (pid === 44 ? CONTAINER : null),
    idOf: () => null,
    list: () => [],
    loadModule: () => {},
    readPortTraffic: () => ({ atMs: 0, ports: new Map() }),
    announceAddresses: () => Promise.resolve(),
    hasPacketCapture: () => false,
    readTableUsage: () => ({
      neighbourOverflows: null,
      maxNeighbours: null,
      connections: null,
      maxConnections: null,
    }),
    readIptablesLegacyFilter: () => null,
  };
  const pids: Record<string, number> = { '123456789012': 43, dead: 99 };
  const engines = {
    description: 'none',
    listNames: async () => new Map(),
    listSidecars: async () => [],
    findRunning: async (id: string) => {
      const pid = pids[id];
      return pid === undefined ? null : { pid, id: CONTAINER };
    },
  };
  return { netns, engines };
}

test('the target of weave attach is tried as a path, a namespace name, a PID and a container, in that order', async () => {
  const expected: Record<string, string> = {
    '/some/path': '/some/path',
    c1: '/run/netns/c1',
    '42': '/run/netns/42',
    '43': '/proc/43/ns/net',
    '123456789012': '/proc/43/ns/net',
  };
  for (const [target, path] of Object.entries(expected)) {
    assert.equal((await openTargetNetns(target, deps([]))).path, path);
  }
});

test('a workload gets the same identifier regardless of how the target is specified', async () => {
  const expected: Record<string, string> = {
    c1: 'c1',
    '/run/netns/c1': 'c1',
    '45': 'c1',
    '44': CONTAINER,
    '/proc/44/ns/net': CONTAINER,
    '123456789012': CONTAINER,
    '43': '43',
    '/some/path': '/some/path',
  };
  for (const [target, ident] of Object.entries(expected)) {
    const open: string[] = [];
    const identified = await identifyTargetWorkload(target, deps(open));
    assert.equal(identified.ident, ident, target);
    identified.netns.close();
    assert.deepEqual(open, []);
  }
});

test('a failed lookup of an attach target leaks no network namespace handle', async () => {
  const expected: Record<string, string> = {
    '': 'target-invalid',
    'a/b': 'target-invalid',
    'a\0b': 'target-invalid',
    ['x'.repeat(5000)]: 'target-invalid',
    '1': 'host-netns',
    '77': 'target-not-found',
    nobody: 'target-not-found',
    dead: 'container-not-running',
  };
  for (const [target, code] of Object.entries(expected)) {
    const open: string[] = [];
    await assert.rejects(
      openTargetNetns(target, deps(open)),
      (error: { code: string }) => error.code === code,
      target,
    );
    assert.deepEqual(open, []);
  }
});
