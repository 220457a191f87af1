/** Tests the IPAM snapshot and journal files, including recovery from crashes and corruption. */

import assert from 'node:assert/strict';
import {
  copyFileSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmdirSync,
  rmSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import type { IpamSnapshot, IpamStateDelta } from '../../../../ipam/allocator-types.ts';
import { JournalFile } from '../../../../lib/core/io/journal-file.ts';
import { type Logger, silentLogger } from '../../../../lib/core/log.ts';
import { IpamFileStore } from '../../../../workloads/addresses/ipam-store.ts';
import { fc } from '../../../support/fast-check.ts';

type Holding = IpamSnapshot['owned'][number];

/**
 * Simulates allocations and releases on one host. Unchanged allocations keep their object identity,
 * as in the real allocator.
 */
class Rig {
  readonly folder: string;
  readonly lines: string[] = [];
  readonly store: IpamFileStore;
  readonly allocationState = new Map<string, Holding>();
  version = 0;

  constructor(t: TestContext) {
    this.folder = mkdtempSync(join(tmpdir(), 'weave-ipam-store-'));
    t.after(async () => {
      await this.store.close();
      rmSync(this.folder, { recursive: true });
    });
    this.store = this.open();
  }

  get journal(): string {
    return join(this.folder, 'ipam.journal');
  }

  get snapshotFile(): string {
    return join(this.folder, 'ipam.json');
  }

  open(folder = this.folder): IpamFileStore {
    const note = (text: string): void => {
      this.lines.push(text);
    };
    const log: Logger = { ...silentLogger, warn: note, error: note };
    return new IpamFileStore({ dbPrefix: `${folder}/` }, { log });
  }

  state(): IpamSnapshot {
    return {
      localPeer: 1,
      universe: { start: 0x0a000000, end: 0x0a000100 },
      ring: { seeds: [1], entries: [[0x0a000000, 1, this.version, 4]] },
      owned: [...this.allocationState.values()],
      vote: null,
      uid: '7',
      reclaimAfterMs: null,
    };
  }

  async hold(ident: string, address: number): Promise<void> {
    this.allocationState.set(ident, { ident, watched: true, cidrs: [[address, 24]], stranded: [] });
    await this.store.save(this.change(ident));
  }

  async release(ident: string): Promise<void> {
    this.allocationState.delete(ident);
    await this.store.save(this.change(ident));
  }

  /** Builds the change that the allocator would report for the given owners. */
  change(...idents: string[]): IpamStateDelta {
    const { owned: _, ...stateWithoutAllocations } = this.state();
    const changedAllocations = new Map(
      idents.map((ident) => [ident, this.allocationState.get(ident) ?? null]),
    );
    return { stateWithoutAllocations, changedAllocations, snapshot: () => this.state() };
  }
}

/** Serialises a snapshot for comparison, ignoring the order of owners. */
function serialise(state: IpamSnapshot | null): string {
  if (state === null) return 'none';
  const owned = [...state.owned].sort((a, b) => (a.ident < b.ident ? -1 : 1));
  return JSON.stringify({ ...state, owned }, Object.keys(flat(state)).sort());
}

function flat(state: IpamSnapshot): Record<string, true> {
  const keys: Record<string, true> = {};
  JSON.stringify(state, (key, value: unknown) => {
    keys[key] = true;
    return value;
  });
  for (const key of ['ident', 'watched', 'cidrs', 'stranded']) keys[key] = true;
  return keys;
}

test('IPAM changes are appended to the journal and replayed on top of the snapshot at startup', async (t) => {
  const rig = new Rig(t);
  await rig.hold('a', 0x0a000001);
  const first = readFileSync(rig.snapshotFile, 'utf8');
  await rig.hold('b', 0x0a000002);
  await rig.release('a');
  await rig.hold('c', 0x0a000001);
  rig.version = 9;
  await rig.store.save(rig.change());
  assert.equal(readFileSync(rig.snapshotFile, 'utf8'), first);
  assert.equal(serialise(rig.open().load()), serialise(rig.state()));
  assert.deepEqual(rig.lines, []);
});

test('an IPAM journal truncated at any byte is loaded up to its last complete entry', async (t) => {
  const rig = new Rig(t);
  const states: string[] = [];
  const ends: number[] = [];
  for (let n = 0; n < 8; n++) {
    await (n % 3 === 2 ? rig.release(`c${n - 1}`) : rig.hold(`c${n}`, 0x0a000001 + n));
    states.push(serialise(rig.state()));
    ends.push(readFileSync(rig.journal).length);
  }
  const whole = readFileSync(rig.journal);
  for (let length = 0; length <= whole.length; length++) {
    writeFileSync(rig.journal, whole.subarray(0, length));
    const last = ends.filter((end) => end <= length).length - 1;
    assert.equal(serialise(rig.open().load()), states[Math.max(0, last)], `truncated at ${length}`);
  }
});

test('a corrupt IPAM journal is backed up and loaded up to its last valid state', async (t) => {
  const rig = new Rig(t);
  const states: string[] = [];
  for (let n = 0; n < 6; n++) {
    await rig.hold(`c${n}`, 0x0a000001 + n);
    states.push(serialise(rig.state()));
  }
  const whole = readFileSync(rig.journal);
  const middle = whole.indexOf('\n') + 30;
  await fc.assert(
    fc.property(fc.nat(whole.length - 1), fc.integer({ min: 1, max: 255 }), (at, change) => {
      const file = Buffer.from(whole);
      file[at] = (file[at] as number) ^ change;
      writeFileSync(rig.journal, file);
      assert.ok(states.includes(serialise(rig.open().load())), `corrupted at ${at}`);
    }),
    { numRuns: 300 },
  );
  for (const name of readdirSync(rig.folder)) {
    if (name.includes('.damaged-')) rmSync(join(rig.folder, name));
  }
  rig.lines.length = 0;
  const damaged = Buffer.from(whole);
  damaged[middle] = (damaged[middle] as number) ^ 1;
  writeFileSync(rig.journal, damaged);
  assert.equal(serialise(rig.open().load()), states[0]);
  assert.deepEqual(rig.lines, [
    'IPAM journal is corrupt; using only the entries before the corruption',
  ]);
  assert.deepEqual(readFileSync(`${rig.journal}.damaged-1`), damaged);
});

test('an IPAM journal that belongs to an older snapshot is ignored', async (t) => {
  const rig = new Rig(t);
  await rig.hold('a', 0x0a000001);
  await rig.hold('b', 0x0a000002);
  const old = `${rig.folder}/old`;
  copyFileSync(rig.journal, old);
  const next = rig.open();
  assert.equal(serialise(next.load()), serialise(rig.state()));
  rig.allocationState.delete('b');
  // The first save after startup writes a snapshot, which invalidates the old journal.
  await next.save(rig.change());
  copyFileSync(old, rig.journal);
  assert.equal(serialise(rig.open().load()), serialise(rig.state()));
  assert.deepEqual(rig.lines, []);
  await next.close();
});

test('a large IPAM journal is compacted into a snapshot', async (t) => {
  const rig = new Rig(t);
  await rig.hold('a', 0x0a000001);
  const first = readFileSync(rig.snapshotFile, 'utf8');
  let largest = 0;
  for (let n = 0; n < 60; n++) {
    await rig.hold(`${'x'.repeat(10_000)}${n % 3}`, 0x0a000002 + (n % 3));
    largest = Math.max(largest, readFileSync(rig.journal).length);
  }
  assert.notEqual(readFileSync(rig.snapshotFile, 'utf8'), first);
  assert.ok(largest < 300_000, `${largest} bytes`);
  assert.equal(serialise(rig.open().load()), serialise(rig.state()));
});

test('after a failed journal write, the next save writes a full snapshot', async (t) => {
  const rig = new Rig(t);
  await rig.hold('a', 0x0a000001);
  const first = readFileSync(rig.snapshotFile, 'utf8');
  const full = async (): Promise<void> => {
    throw new Error('ENOSPC: no space left on device');
  };
  t.mock.method(JournalFile.prototype, 'append', full, { times: 1 });
  await assert.rejects(rig.hold('b', 0x0a000002), { code: 'state-unwritable', message: /ENOSPC/ });
  await rig.store.save(rig.change());
  assert.notEqual(readFileSync(rig.snapshotFile, 'utf8'), first);
  assert.equal(serialise(rig.open().load()), serialise(rig.state()));
});

test('every change is saved as a snapshot if the IPAM journal cannot be opened', async (t) => {
  const rig = new Rig(t);
  mkdirSync(rig.journal);
  await rig.hold('a', 0x0a000001);
  await rig.hold('b', 0x0a000002);
  assert.match(rig.lines[0] ?? '', /^failed to write the IPAM journal/);
  rmdirSync(rig.journal);
  assert.equal(serialise(rig.open().load()), serialise(rig.state()));
});

test('backing up the IPAM state merges the snapshot and the journal into a single file', async (t) => {
  const rig = new Rig(t);
  await rig.hold('a', 0x0a000001);
  await rig.hold('b', 0x0a000002);
  const expected = serialise(rig.state());
  const other = rig.open();
  other.load();
  other.setAside('other-range');
  assert.ok(!existsSync(rig.journal));
  assert.equal(rig.open().load(), null);
  copyFileSync(`${rig.snapshotFile}.other-range-1`, rig.snapshotFile);
  assert.equal(serialise(rig.open().load()), expected);
});

test('a corrupt IPAM snapshot is recovered from the previous snapshot and the journals', async (t) => {
  const rig = new Rig(t);
  await rig.hold('a', 0x0a000001);
  await rig.hold('b', 0x0a000002);
  await rig.store.close();
  const second = rig.open();
  second.load();
  for (const [ident, address] of [
    ['c', 0x0a000003],
    ['d', 0x0a000004],
  ] as const) {
    rig.allocationState.set(ident, { ident, watched: false, cidrs: [[address, 24]], stranded: [] });
    await second.save(rig.change(ident));
  }
  await second.close();
  writeFileSync(rig.snapshotFile, 'no JSON');
  rig.lines.length = 0;
  const third = rig.open();
  assert.equal(serialise(third.load()), serialise(rig.state()));
  assert.match(rig.lines.join(), /damaged.*,recovered IPAM state from the previous snapshot/);
  assert.equal(serialise(rig.open().load()), serialise(rig.state()), 'after a second restart');
  await third.save(rig.change());
  await third.close();
  assert.equal(serialise(rig.open().load()), serialise(rig.state()));
});

test('the valid part of a corrupt IPAM journal survives a second restart', async (t) => {
  const rig = new Rig(t);
  await rig.hold('a', 0x0a000001);
  await rig.hold('b', 0x0a000002);
  const expected = serialise(rig.state());
  await rig.hold('corrupted', 0x0a000003);
  await rig.hold('d', 0x0a000004);
  writeFileSync(rig.journal, readFileSync(rig.journal, 'utf8').replace('corrupted', 'x'));
  assert.equal(serialise(rig.open().load()), expected);
  assert.equal(serialise(rig.open().load()), expected);
});
