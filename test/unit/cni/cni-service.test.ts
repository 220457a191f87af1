/** What a router does about pods that a boot has ended, also if it is killed right after. */

import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { attachmentIdent } from '../../../api/cni.js';
import { CniService, type CniServiceDeps } from '../../../cni/cni-service.js';
import { cniSection } from '../../../cni/state.js';
import { silentLogger } from '../../../core/log.js';
import type { PeerName } from '../../../core/peer-name.js';
import { WorkloadStore } from '../../../workloads/registry/workload-store.js';
import { newHealth, testEnv } from '../../support/env.js';

test('addresses of pods are released once after a boot, whenever the router is killed', async (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'weave-cni-'));
  t.after(() => rmSync(folder, { recursive: true, force: true }));
  const dbPrefix = join(folder, 'db-');
  const health = newHealth();
  const open = (): WorkloadStore =>
    new WorkloadStore(
      { dbPrefix, localPeer: 7 as PeerName, sections: [cniSection] },
      { log: silentLogger, health },
    );
  const earlier = open();
  earlier.section(cniSection).keep('boot', () => 'an earlier one');
  earlier.touch();
  await earlier.flush();
  // Another plugin makes the interfaces of these pods.
  const released: string[] = [];
  const pod = attachmentIdent('net', 'c1', 'eth0');
  const start = async (): Promise<void> => {
    const runner = {
      list: () => [{ ident: pod, watched: false, cidrs: [] }],
      release: async (ident: string) => void released.push(ident),
    };
    const service = new CniService({ bridge: 'weave', procPath: '/proc', dbPrefix }, {
      hostModules: { ip: { links: () => [], link: () => null }, netns: { host: { inode: 1 } } },
      ipam: { runner },
      workloadStore: open(),
      env: { ...testEnv({ health }), scheduler: { every: () => () => {} } },
    } as unknown as CniServiceDeps);
    await service.start({ ready: () => true, expose: async () => [] });
  };
  await start();
  assert.deepEqual(released, [pod]);
  // Nothing is written any more by the one before.
  await start();
  assert.deepEqual(released, [pod]);
});
