/** The file of names, attachments and leases: delayed writes, damage, files of other peers. */

import assert from 'node:assert/strict';
import { mkdtempSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { z } from 'zod';
import { silentLogger } from '../../../../core/log.js';
import type { PeerName } from '../../../../core/peer-name.js';
import { NO_WISH } from '../../../../workloads/registry/workload-book.js';
import { type StoreSection, WorkloadStore } from '../../../../workloads/registry/workload-store.js';
import { newHealth } from '../../../support/env.js';
import { waitFor } from '../../../support/wait.js';

const WEB = {
  hostname: 'web.weave.local.',
  containerId: 'blue',
  type: 'AAAA' as const,
  data: 'fd00::1',
  attached: true,
  isTwin: true,
};
const LINE = {
  id: 'c1',
  port: 'p1',
  engine: null,
  spec: { ...NO_WISH, cidrs: ['10.2.1.1/24'] },
  routes: [{ destination: '0.0.0.0/0', gateway: '10.2.1.9' }],
};

const LENDER: StoreSection<{ lent: string[] }> = {
  schema: z.object({ lent: z.array(z.string()) }),
  empty: { lent: [] },
  leasedAddresses: ({ lent }) => lent,
};

function rig(t: TestContext) {
  const folder = mkdtempSync(join(tmpdir(), 'weave-workloads-'));
  t.after(() => rmSync(folder, { recursive: true, force: true }));
  const errors: string[] = [];
  const note = (text: string): void => void errors.push(text);
  const log = { ...silentLogger, error: note, warn: note };
  const open = (localPeer = 7): WorkloadStore =>
    new WorkloadStore(
      { dbPrefix: join(folder, 'db-'), localPeer: localPeer as PeerName, sections: [LENDER] },
      { log, health: newHealth(log) },
    );
  const write = async (store = open()): Promise<void> => {
    store.keep('names', () => [WEB]);
    store.keep('workloads', () => [LINE]);
    store.touch();
    await store.flush();
  };
  return { folder, path: join(folder, 'db-workloads.json'), errors, open, write };
}

test('many changes are one delayed write, and nobody loses the part of another', async (t) => {
  const { path, open, write } = rig(t);
  await write();
  assert.equal(statSync(path).mode & 0o777, 0o600);
  const store = open();
  assert.deepEqual([store.loaded.names, store.loaded.workloads], [[WEB], [LINE]]);
  let asked = 0;
  // Docker's part starts late, or not at all.
  store.keep('names', () => {
    asked++;
    return [];
  });
  for (let i = 0; i < 100; i++) store.touch();
  await waitFor('write', 2000, () => asked > 0);
  await store.flush();
  assert.equal(asked, 1);
  const { names, workloads } = open().loaded;
  assert.deepEqual([names, workloads], [[], [LINE]]);
});

test('what ends after its router has stopped changes nothing for the next one', async (t) => {
  const { open, write } = rig(t);
  const former = open();
  await write(former);
  former.keep('names', () => []);
  former.touch();
  await former.close();
  assert.deepEqual(open().loaded.names, [], 'pending changes are written');
  await write();
  former.touch();
  await former.flush();
  assert.deepEqual(open().loaded.names, [WEB]);
});

test('names of another peer are kept under another name, attachments stay', async (t) => {
  const { path, open, write } = rig(t);
  await write();
  const content = readFileSync(path, 'utf8');
  const other = open(8);
  assert.equal(readFileSync(path, 'utf8'), content, 'a router that is killed now loses nothing');
  await other.flush();
  assert.equal(readFileSync(`${path}.other-peer-1`, 'utf8'), content);
  const { names, workloads } = open(8).loaded;
  assert.deepEqual([names, workloads], [[], [LINE]]);
});

test('damaged files are ignored', async (t) => {
  const { path, errors, open, write } = rig(t);
  await write();
  const good = readFileSync(path, 'utf8');
  writeFileSync(path, good.replace('blue', 'black'));
  assert.deepEqual(open().loaded.names, []);
  assert.equal(errors.length, 1);
});

test('a full disk is logged once, and all remains in memory', async (t) => {
  const { folder, errors, open } = rig(t);
  const store = open();
  rmSync(folder, { recursive: true });
  writeFileSync(folder, 'a file in the place of the folder');
  for (let i = 0; i < 3; i++) {
    store.touch();
    await store.flush();
  }
  assert.match((await store.saved()) ?? '', /ENOTDIR|EEXIST/);
  assert.equal(errors.length, 1);
});

test('preserves the section of a feature through a run in which it is disabled', async (t) => {
  const { open, write } = rig(t);
  const enabled = open();
  assert.deepEqual(enabled.section(LENDER).loaded.lent, []);
  enabled.section(LENDER).keep('lent', () => ['10.2.1.7/24']);
  await write(enabled);
  await write(open());
  const store = open();
  assert.deepEqual(store.section(LENDER).loaded.lent, ['10.2.1.7/24']);
  assert.deepEqual(store.leasedAddresses(), ['10.2.1.7/24']);
  assert.throws(() => store.section({ ...LENDER }), /not registered/);
});
