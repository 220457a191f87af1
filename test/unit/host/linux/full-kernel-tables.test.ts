/** Tables of the kernel that are full, as far as it tells. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  FullTables,
  parseOverflows,
  type TableReadings,
} from '../../../../host/linux/full-kernel-tables.js';

const EMPTY: TableReadings = {
  neighbourOverflows: 7,
  maxNeighbours: 1024,
  connections: 10,
  maxConnections: 1000,
};

test('the overflows of all processors are added up', () => {
  // Linux 6.1, some columns left out.
  const text =
    'entries  allocs   table_fulls\n00000003 0000a65a 0000000a\n00000003 00000001 00000010\n';
  assert.equal(parseOverflows(text), 26);
  assert.equal(parseOverflows('entries\n00000003\n'), null);
});

test('what has been full lately is told, with the setting that helps', () => {
  const tables = new FullTables();
  // Those of before the start may be long ago.
  assert.deepEqual(tables.check(EMPTY), []);
  assert.deepEqual(tables.check(EMPTY), []);
  const [neighbours] = tables.check({ ...EMPTY, neighbourOverflows: 8 });
  assert.match(neighbours ?? '', /neighbour table is full.*gc_thresh3 \(now 1024\)/);
  const [, connections] = tables.check({ ...EMPTY, neighbourOverflows: 8, connections: 990 });
  assert.match(connections ?? '', /conntrack table is full.*nf_conntrack_max \(now 1000\)/);
  const later = Array.from({ length: 60 }, () => tables.check({ ...EMPTY, neighbourOverflows: 8 }));
  assert.deepEqual([later[57]?.length, later[59]], [2, []]);
});

test('a host that does not tell has no full tables', () => {
  const tables = new FullTables();
  const nothing = { neighbourOverflows: null, maxNeighbours: null };
  for (let i = 0; i < 3; i++) {
    assert.deepEqual(tables.check({ ...nothing, connections: null, maxConnections: null }), []);
    assert.deepEqual(tables.check({ ...nothing, connections: 10, maxConnections: 0 }), []);
  }
});
