/**
 * Tests releasing pod addresses after a reboot, and replaying spooled requests.
 */

import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { CniErrorCode, formatCniAttachmentId } from '../../../../lib/api/cni-endpoint.ts';
import {
  createSpoolDirectory,
  listSpooledRequests,
  spoolRequest,
} from '../../../../lib/api/io/cni-spool.ts';
import { silentLogger } from '../../../../lib/core/log.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import { CniService, cniStoreSection } from '../../../../workloads/cni/index.ts';
import { WorkloadStore } from '../../../../workloads/registry/workload-store.ts';
import { testContext } from '../../../support/context.ts';
import { newHealth, testEnv } from '../../../support/env.ts';
import { problemLines } from '../../../support/problems.ts';

test('after a reboot, stale pod addresses are released only once, even if the router is killed and restarted', async (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'weave-cni-'));
  t.after(() => rmSync(folder, { recursive: true, force: true }));
  const dbPrefix = join(folder, 'db-');
  const health = newHealth();
  const open = (): WorkloadStore =>
    new WorkloadStore(
      { dbPrefix, localPeer: 7 as PeerName, sections: [cniStoreSection] },
      { log: silentLogger, health },
    );
  const earlier = open();
  earlier.section(cniStoreSection).registerProvider('bootId', () => 'an earlier one');
  earlier.markDirty();
  await earlier.flush();
  // This pod's interface is created by another CNI plugin.
  const released: string[] = [];
  const pod = formatCniAttachmentId('net', 'c1', 'eth0');
  const start = async (): Promise<void> => {
    const client = {
      list: () => [{ ident: pod, watched: false, cidrs: [] }],
      release: async (ident: string) => void released.push(ident),
    };
    const service = new CniService({
      policies: null,
      ...testContext({
        config: { dbPrefix },
        hostDeps: { ip: { links: () => [], link: () => null }, netns: { host: { inode: 1 } } },
        ipam: { client },
        workloadStore: open(),
        env: { ...testEnv({ health }), scheduler: { everyWhile: () => () => {} } },
      }),
    });
    await service.start();
  };
  await start();
  assert.deepEqual(released, [pod]);
  // Start again without shutting down the previous service, as if it had been killed.
  await start();
  assert.deepEqual(released, [pod]);
});

test('a spooled DEL that fails is reported, delays a new ADD and is retried, unless it can never succeed', async (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'weave-cni-'));
  t.after(() => rmSync(folder, { recursive: true, force: true }));
  const spool = join(folder, 'cni');
  createSpoolDirectory(spool);
  const request = {
    plugin: 'weave-ipam',
    command: 'DEL',
    containerId: 'c1',
    netns: '',
    ifName: 'eth0',
    config: { name: 'net' },
  } as const;
  spoolRequest(spool, formatCniAttachmentId('net', 'c1', 'eth0'), request);
  spoolRequest(spool, 'invalid', { ...request, config: { name: 'no spaces' } });
  const health = newHealth();
  const problems = (): string => problemLines(health).join();
  let isDiskFull = true;
  const release = async (): Promise<void> => {
    if (isDiskFull) throw new Error('the disk is full');
  };
  let poll = (): unknown => null;
  const everyWhile = (isOn: () => boolean, _ms: number, _name: string, task: () => unknown) => {
    poll = () => isOn() && task();
    return () => {};
  };
  const section = {
    loaded: { bootId: '' },
    registerProvider() {},
    markDirty() {},
    async flush() {},
  };
  const service = new CniService({
    policies: null,
    ...testContext({
      config: { dbPrefix: join(folder, 'db-') },
      hostDeps: { netns: { host: { inode: 1 } } },
      ipam: { client: { release } },
      workloads: { registry: { getSpec: () => null } },
      workloadStore: { section: () => section },
      env: { ...testEnv({ health }), scheduler: { everyWhile } },
    }),
  });
  await service.start();
  assert.match(problems(), /the disk is full/);
  assert.equal(listSpooledRequests(spool).length, 1);
  const add = { ...request, command: 'ADD', netns: '/run/netns/c1' } as const;
  const reply = await service.run(add, new AbortController().signal);
  assert.equal('error' in reply && reply.error.code, CniErrorCode.tryAgainLater);
  assert.match(JSON.stringify(reply), /an earlier DEL/);
  isDiskFull = false;
  await poll();
  assert.deepEqual([problems(), listSpooledRequests(spool)], ['', []]);
});
