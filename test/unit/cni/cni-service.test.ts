/**
 * Tests releasing pod addresses after a reboot, including when the router is killed immediately
 * afterwards.
 */

import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { formatCniAttachmentId } from '../../../api/cni.js';
import { CniService, type CniServiceDeps } from '../../../cni/cni-service.js';
import { cniStoreSection } from '../../../cni/state.js';
import { silentLogger } from '../../../core/log.js';
import type { PeerName } from '../../../core/peer-name.js';
import { WorkloadStore } from '../../../workloads/registry/workload-store.js';
import { newHealth, testEnv } from '../../support/env.js';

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
  earlier.section(cniStoreSection).keep('bootId', () => 'an earlier one');
  earlier.touch();
  await earlier.flush();
  // This pod's interface is created by another CNI plugin.
  const released: string[] = [];
  const pod = formatCniAttachmentId('net', 'c1', 'eth0');
  const start = async (): Promise<void> => {
    const runner = {
      list: () => [{ ident: pod, watched: false, cidrs: [] }],
      release: async (ident: string) => void released.push(ident),
    };
    const service = new CniService({ bridge: 'weave', procPath: '/proc', dbPrefix }, {
      hostDeps: { ip: { links: () => [], link: () => null }, netns: { host: { inode: 1 } } },
      ipam: { runner },
      workloadStore: open(),
      env: { ...testEnv({ health }), scheduler: { every: () => () => {} } },
    } as unknown as CniServiceDeps);
    await service.start({ ready: () => true, expose: async () => [] });
  };
  await start();
  assert.deepEqual(released, [pod]);
  // Start again without shutting down the previous service, as if it had been killed.
  await start();
  assert.deepEqual(released, [pod]);
});
