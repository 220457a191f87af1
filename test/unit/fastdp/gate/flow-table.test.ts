/** Tests the capacity and the fairness of the worker gate's flow table, and its file. */
import assert from 'node:assert/strict';
import { closeSync, mkdtempSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import {
  FLOW_BASE_BYTES,
  FLOW_KEY,
  FlowTable,
  MAX_FLOWS_PER_OWNER,
} from '../../../../fastdp/gate/flow-table.ts';
import { mapFlowFile, openFlowFile } from '../../../../fastdp/gate/io/flow-file.ts';
import { silentLogger } from '../../../../lib/core/log.ts';
import { createFlowMemory } from '../../../support/fakes/flow-memory.ts';

const SECONDS = 120;
const START_MS = 1_000_000;
/** Leaves only the first two levels, which hold 9,216 flows. */
const SMALL = { limitBytes: 1 << 20 };

const key = new Int32Array(FLOW_KEY.words);
function keyOf(owner: number, flow: number): Int32Array {
  key[FLOW_KEY.local + 3] = owner;
  key[FLOW_KEY.ports] = flow;
  return key;
}

function addAll(table: FlowTable, owner: number, count: number, nowMs: number, first = 0): void {
  for (let flow = first; flow < first + count; flow++)
    table.add(keyOf(owner, flow), owner, SECONDS, nowMs);
}

function countLost(table: FlowTable, owner: number, count: number, nowMs: number): number {
  let lost = 0;
  for (let flow = 0; flow < count; flow++) if (!table.has(keyOf(owner, flow), nowMs)) lost += 1;
  return lost;
}

test('one workload keeps as many flows as conntrack would, and their memory is returned', () => {
  const memory = createFlowMemory();
  const table = new FlowTable(memory);
  addAll(table, 1, 100, START_MS);
  assert.equal(memory.countReservedBytes(), 0);
  addAll(table, 1, MAX_FLOWS_PER_OWNER, START_MS);
  assert.equal(countLost(table, 1, MAX_FLOWS_PER_OWNER, START_MS + 119_000), 0);
  assert.equal(table.findOverflow(START_MS), null);
  assert.equal(countLost(table, 1, 1000, START_MS + 120_000), 1000);
  addAll(table, 1, 1, START_MS + 121_000);
  assert.equal(memory.countReservedBytes(), 0);
});

test("a flood neither evicts another workload's flows nor leaves it without room", () => {
  const table = new FlowTable(createFlowMemory(SMALL));
  addAll(table, 1, 200, START_MS);
  addAll(table, 2, 100_000, START_MS + 5000);
  assert.equal(table.findOverflow(START_MS + 5000)?.[FLOW_KEY.local + 3], 2);
  addAll(table, 1, 100, START_MS + 6000, 200);
  // Further floods can fill the table, but still evict only their own flows.
  for (const owner of [3, 4, 5]) addAll(table, owner, 20_000, START_MS + 7000);
  assert.equal(countLost(table, 1, 300, START_MS + 8000), 0);
  assert.equal(table.findOverflow(START_MS + 127_000), null);
});

test("a workload's flood spares its own streams, and replacing its idle flows is no overflow", () => {
  const table = new FlowTable(createFlowMemory(SMALL));
  for (const nowMs of [START_MS, START_MS + 2000]) addAll(table, 1, 200, nowMs);
  for (let second = 3; second < 110; second++)
    addAll(table, 1, 60, START_MS + 1000 * second, 60 * second + 20);
  const endMs = START_MS + 110_000;
  assert.ok(countLost(table, 1, 60 * 110 + 20, endMs) > 0);
  assert.equal(table.findOverflow(endMs), null);
  addAll(table, 1, 50_000, endMs, 1_000_000);
  assert.equal(countLost(table, 1, 200, endMs), 0);
});

test('an owner that may not evict is refused once its share is full', () => {
  const table = new FlowTable(createFlowMemory(SMALL));
  const flows = Array.from({ length: 20_000 }, (_, flow) => flow);
  const added = flows.filter((flow) => table.add(keyOf(1, flow), 1, SECONDS, START_MS, false));
  assert.ok(added.length < flows.length);
  assert.ok(added.every((flow) => table.has(keyOf(1, flow), START_MS)));
  assert.notEqual(table.findOverflow(START_MS), null);
});

test('the file passes flows on, is sparse, and is replaced if it is not from this boot', (t) => {
  const directory = mkdtempSync(join(tmpdir(), 'flows-'));
  t.after(() => rmSync(directory, { recursive: true }));
  const path = join(directory, 'flows');
  const open = (at: string | null = path): FlowTable => {
    const fd = openFlowFile(at, silentLogger);
    t.after(() => closeSync(fd));
    return new FlowTable(mapFlowFile(fd));
  };
  const nowMs = performance.now();
  const first = open();
  assert.ok(512 * statSync(path).blocks < 2 * FLOW_BASE_BYTES);
  assert.equal(statSync(path).mode & 0o777, 0o600);
  addAll(first, 1, 5000, nowMs);
  assert.equal(countLost(open(), 1, 5000, nowMs), 0);
  writeFileSync(path, 'seedflow-table-1 another-boot', { flag: 'r+' });
  assert.equal(countLost(open(), 1, 5000, nowMs), 5000);
  for (const unusable of [null, join(directory, 'missing/flows')]) {
    const table = open(unusable);
    addAll(table, 1, 5000, nowMs);
    assert.equal(countLost(table, 1, 5000, nowMs), 0);
  }
});
