/**
 * Tests the state file for names, attachments and leases: delayed writes, corruption and peer name
 * changes.
 */

import assert from 'node:assert/strict';
import { mkdtempSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import * as z from 'zod';
import { runAndCommit } from '../../../../lib/core/io/commit-barrier.ts';
import { silentLogger } from '../../../../lib/core/log.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import { EMPTY_ATTACH_SPEC } from '../../../../workloads/registry/workload-registry.ts';
import {
  WorkloadStore,
  type WorkloadStoreSectionSpec,
} from '../../../../workloads/registry/workload-store.ts';
import { newHealth } from '../../../support/env.ts';
import { waitFor } from '../../../support/wait.ts';

const WEB = {
  hostname: 'web.weave.local.',
  containerId: 'blue',
  type: 'AAAA' as const,
  data: 'fd00::1',
  attached: true,
  isDerivedIpv6: true,
};
const ENTRY = {
  id: 'c1',
  port: 'p1',
  engine: null,
  spec: { ...EMPTY_ATTACH_SPEC, cidrs: ['10.2.1.1/24'] },
  routes: [{ destination: '0.0.0.0/0', gateway: '10.2.1.9' }],
};

const LEASE_SECTION: WorkloadStoreSectionSpec<{ lent: string[] }> = {
  schema: z.object({ lent: z.array(z.string()) }),
  empty: { lent: [] },
  leasedAddresses: ({ lent }) => lent.map((cidr) => ({ cidr })),
};

function rig(t: TestContext) {
  const folder = mkdtempSync(join(tmpdir(), 'weave-workloads-'));
  t.after(() => rmSync(folder, { recursive: true, force: true }));
  const errors: string[] = [];
  const note = (text: string): void => void errors.push(text);
  const log = { ...silentLogger, error: note, warn: note };
  const open = (localPeer = 7): WorkloadStore =>
    new WorkloadStore(
      {
        dbPrefix: join(folder, 'db-'),
        localPeer: localPeer as PeerName,
        sections: [LEASE_SECTION],
      },
      { log, health: newHealth(log) },
    );
  const write = async (store = open()): Promise<void> => {
    store.registerProvider('names', () => [WEB]);
    store.registerProvider('workloads', () => [ENTRY]);
    store.markDirty();
    await store.flush();
  };
  return { folder, path: join(folder, 'db-workloads.json'), errors, open, write };
}

test('many workload changes are saved in one write that preserves the rest of the state file', async (t) => {
  const { path, open, write } = rig(t);
  await write();
  assert.equal(statSync(path).mode & 0o777, 0o600);
  const store = open();
  assert.deepEqual([store.loaded.names, store.loaded.workloads], [[WEB], [ENTRY]]);
  let asked = 0;
  // Update only the names. The owner of another section, such as the Docker plugin, may start late
  // or never.
  store.registerProvider('names', () => {
    asked++;
    return [];
  });
  for (let i = 0; i < 100; i++) store.markDirty();
  await waitFor('write', 2000, () => asked > 0);
  await store.flush();
  assert.equal(asked, 1);
  const { names, workloads } = open().loaded;
  assert.deepEqual([names, workloads], [[], [ENTRY]]);
});

test('after a router take-over, the old router cannot overwrite the workload state saved by the new router', async (t) => {
  const { open, write } = rig(t);
  const former = open();
  await write(former);
  former.registerProvider('names', () => []);
  former.markDirty();
  await former.close();
  assert.deepEqual(open().loaded.names, [], 'pending changes are written');
  await write();
  former.markDirty();
  await former.flush();
  assert.deepEqual(open().loaded.names, [WEB]);
});

test('after a peer name change, stored DNS names are moved to a backup file and attachments are kept', async (t) => {
  const { path, open, write } = rig(t);
  await write();
  const content = readFileSync(path, 'utf8');
  const other = open(8);
  assert.equal(readFileSync(path, 'utf8'), content, 'a router that is killed now loses nothing');
  await other.flush();
  assert.equal(readFileSync(`${path}.other-peer-1`, 'utf8'), content);
  const { names, workloads } = open(8).loaded;
  assert.deepEqual([names, workloads], [[], [ENTRY]]);
});

test('a corrupt workload state file is logged and ignored', async (t) => {
  const { path, errors, open, write } = rig(t);
  await write();
  const good = readFileSync(path, 'utf8');
  writeFileSync(path, good.replace('blue', 'black'));
  assert.deepEqual(open().loaded.names, []);
  assert.equal(errors.length, 1);
});

test('repeated failures to write the workload state file are logged only once', async (t) => {
  const { folder, errors, open } = rig(t);
  const store = open();
  rmSync(folder, { recursive: true });
  writeFileSync(folder, 'a file in the place of the folder');
  for (let i = 0; i < 3; i++) {
    store.markDirty();
    await store.flush();
  }
  await assert.rejects(
    runAndCommit('dirty', () => store.markDirty()),
    /ENOTDIR|EEXIST/,
  );
  assert.equal(errors.length, 1);
});

test("a feature's saved state is preserved while the router runs with that feature disabled", async (t) => {
  const { open, write } = rig(t);
  const enabled = open();
  assert.deepEqual(enabled.section(LEASE_SECTION).loaded.lent, []);
  enabled.section(LEASE_SECTION).registerProvider('lent', () => ['10.2.1.7/24']);
  await write(enabled);
  await write(open());
  const store = open();
  assert.deepEqual(store.section(LEASE_SECTION).loaded.lent, ['10.2.1.7/24']);
  assert.deepEqual(store.leasedAddresses(), [{ cidr: '10.2.1.7/24' }]);
  assert.throws(() => store.section({ ...LEASE_SECTION }), /not registered/);
});
