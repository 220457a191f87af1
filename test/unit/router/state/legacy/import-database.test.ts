/** Tests importing the Weave Net 2 database on first start. */
import assert from 'node:assert/strict';
import { execSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { existsSync, mkdtempSync, readFileSync, rmSync, utimesSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { type Cidr, parseCidr } from '../../../../../lib/core/ip.ts';
import { type Logger, silentLogger } from '../../../../../lib/core/log.ts';
import { type PeerName, parsePeerName } from '../../../../../lib/core/peer-name.ts';
import { checkLegacyDatabase } from '../../../../../router/state/legacy/check-database-after-import.ts';
import {
  importLegacyDatabase,
  readStoredRange,
} from '../../../../../router/state/legacy/import-database.ts';
import { StateStore } from '../../../../../router/state/state-store.ts';
import { IpamFileStore } from '../../../../../workloads/addresses/ipam-store.ts';
import { SeededRandom } from '../../../../sim/world/seeded-random.ts';
import { newHealth, testEnv } from '../../../../support/env.ts';
import { legacyDatabase } from '../../../../support/original-database.ts';

const RANGE = parseCidr('10.36.0.0/16');
const NAME = parsePeerName('02:00:00:00:00:0a');

class Rig {
  readonly prefix: string;
  readonly lines: string[] = [];
  readonly #log: Logger = {
    ...silentLogger,
    info: (text: string) => this.lines.push(text),
    warn: (text: string) => this.lines.push(text),
  };

  constructor(t: TestContext) {
    const folder = mkdtempSync(join(tmpdir(), 'weave-import-'));
    t.after(() => rmSync(folder, { recursive: true }));
    this.prefix = join(folder, 'weave');
  }

  store(): StateStore {
    const health = newHealth(this.#log);
    return new StateStore({ dbPrefix: this.prefix }, { log: this.#log, health });
  }

  addresses(): IpamFileStore {
    return new IpamFileStore({ dbPrefix: this.prefix }, { log: this.#log });
  }

  /** Starts like the router, and returns the fix for a newer database, if there is one. */
  async start(): Promise<string | null> {
    await this.import();
    const store = this.store();
    store.load();
    const problem = await checkLegacyDatabase(this.prefix, store, true);
    store.update({ targets: [] });
    await store.flush();
    return problem?.fix?.text ?? null;
  }

  async import(name: PeerName | null = null, universe: Cidr | null = RANGE): Promise<void> {
    await importLegacyDatabase(
      { dbPrefix: this.prefix, name, universe },
      { store: this.store(), random: new SeededRandom(1), log: this.#log },
    );
  }
}

for (const suffix of ['data.db', '-netdata.db']) {
  test(`the peer name, IPAM ring, addresses and configured peers are imported from ${suffix} only once`, async (t) => {
    const rig = new Rig(t);
    const file = rig.prefix + suffix;
    writeFileSync(file, legacyDatabase('small'));
    await rig.import();
    const state = rig.store().load();
    assert.equal(state.peerName, '02:00:00:00:00:0a');
    assert.equal(state.targets.length, 3);
    // Exposed addresses are not restored: the user may have run `weave hide`, and an upgrade
    // must not expose the host.
    assert.deepEqual(state.exposures, []);
    const snapshot = rig.addresses().load();
    assert.equal(snapshot?.localPeer, NAME);
    assert.equal(snapshot?.owned.length, 5);
    assert.equal(snapshot?.ring.entries.length, 2);
    assert.deepEqual(rig.lines, ['imported the Weave Net 2 database']);
    assert.deepEqual(readFileSync(file), legacyDatabase('small'));
    // Once v3 state exists, the legacy database is ignored.
    const store = rig.store();
    store.update({ targets: ['192.0.2.1'] });
    await store.flush();
    writeFileSync(file, legacyDatabase('grown'));
    await rig.import();
    assert.equal(rig.addresses().load()?.owned.length, 5);
    assert.equal(rig.lines.length, 1);
  });
}

test('an interrupted Weave Net 2 database import is repeated at the next start', async (t) => {
  const rig = new Rig(t);
  writeFileSync(`${rig.prefix}data.db`, legacyDatabase('small'));
  await rig.import();
  rmSync(rig.store().path);
  writeFileSync(`${rig.prefix}data.db`, legacyDatabase('grown'));
  await rig.import();
  assert.equal(rig.addresses().load()?.owned.length, 65);
});

test('the Weave Net 2 import logs and skips data that belongs to another peer or address range', async (t) => {
  const otherName = new Rig(t);
  writeFileSync(`${otherName.prefix}data.db`, legacyDatabase('small'));
  await otherName.import(parsePeerName('02:00:00:00:00:0c'));
  assert.match(otherName.lines.join(), /it belongs to another peer/);
  assert.ok(!existsSync(otherName.store().path));
  for (const universe of [parseCidr('10.32.0.0/12'), null]) {
    const rig = new Rig(t);
    writeFileSync(`${rig.prefix}data.db`, legacyDatabase('small'));
    await rig.import(NAME, universe);
    assert.equal(rig.addresses().load(), null);
    assert.equal(/the allocation range differs/.test(rig.lines.join()), universe !== null);
    assert.equal(rig.store().load().peerName, '02:00:00:00:00:0a');
  }
});

test('refuses to start with a corrupt Weave Net 2 database and leaves it unchanged', async (t) => {
  const rig = new Rig(t);
  writeFileSync(`${rig.prefix}data.db`, 'no database');
  await assert.rejects(rig.import(), { code: 'migration-damaged' });
  assert.ok(!existsSync(rig.store().path));
  assert.equal(readFileSync(`${rig.prefix}data.db`, 'utf8'), 'no database');
});

test('refuses to import a database that is locked by a running router', async (t) => {
  const rig = new Rig(t);
  const file = `${rig.prefix}data.db`;
  writeFileSync(file, legacyDatabase('small'));
  const holder = spawn('flock', [file, 'sh', '-c', 'echo locked; exec cat'], {
    stdio: ['pipe', 'pipe', 'inherit'],
  });
  await once(holder.stdout, 'data');
  await assert.rejects(rig.import(), {
    code: 'migration-in-use',
    message: /stop the Weave Net 2 router/,
  });
  holder.stdin.end();
  await once(holder, 'exit');
  await rig.import();
  assert.equal(rig.addresses().load()?.owned.length, 5);
});

test('every start warns if Weave Net 2 has changed its database since the import', async (t) => {
  const rig = new Rig(t);
  const file = `${rig.prefix}data.db`;
  writeFileSync(file, legacyDatabase('small'));
  assert.equal(await rig.start(), null);
  writeFileSync(file, legacyDatabase('small'));
  assert.equal(await rig.start(), null, 'a restored copy is not a change');
  writeFileSync(file, legacyDatabase('grown'));
  assert.ok(await rig.start());
  execSync(/rm -f [^&]+/.exec((await rig.start()) ?? '')?.[0] ?? 'false');
  assert.equal(await rig.start(), null);
  assert.equal(rig.addresses().load()?.owned.length, 65);
});

test('every start warns about a Weave Net 2 database that was created after the state', async (t) => {
  const rig = new Rig(t);
  await rig.start();
  utimesSync(rig.store().path, 1, 1);
  writeFileSync(`${rig.prefix}data.db`, legacyDatabase('small'));
  assert.ok(await rig.start());
  execSync(/mv [^']+/.exec((await rig.start()) ?? '')?.[0] ?? 'false');
  assert.equal(await rig.start(), null);
});

test('the range of the previous router is read from its state, or from the Weave Net 2 database', async (t) => {
  const rig = new Rig(t);
  const read = () => readStoredRange({ dbPrefix: rig.prefix }, testEnv());
  assert.equal(read(), null);
  writeFileSync(`${rig.prefix}data.db`, legacyDatabase('small'));
  assert.equal(read(), '10.36.0.0/16');
  const store = rig.store();
  store.update({ range: { cidr: '10.50.0.0/16', defaultSubnet: '10.50.1.0/24', isUsed: false } });
  await store.flush();
  assert.equal(read(), '10.50.0.0/16');
});
