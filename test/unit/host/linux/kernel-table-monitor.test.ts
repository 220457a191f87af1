/** Tests detection of full neighbour and conntrack tables in the kernel. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  KernelTableMonitor,
  type KernelTableUsage,
  parseNeighbourOverflows,
} from '../../../../host/linux/kernel-table-monitor.ts';
import { formatProblem } from '../../../../lib/core/problem.ts';

const EMPTY: KernelTableUsage = {
  neighbourOverflows: 7,
  maxNeighbours: 1024,
  connections: 10,
  maxConnections: 1000,
};

function createCheck() {
  const monitor = new KernelTableMonitor();
  return (usage: KernelTableUsage) => {
    monitor.check(usage);
    return monitor.problems();
  };
}

test('neighbour table overflows are summed across all CPUs', () => {
  // Output from Linux 6.1, with some columns omitted.
  const text =
    'entries  allocs   table_fulls\n00000003 0000a65a 0000000a\n00000003 00000001 00000010\n';
  assert.equal(parseNeighbourOverflows(text), 26);
  assert.equal(parseNeighbourOverflows('entries\n00000003\n'), null);
});

test('a recent overflow of a kernel table raises a warning that names the sysctl to increase', () => {
  const check = createCheck();
  // Overflows from before the router started are ignored, because they may be old.
  assert.deepEqual(check(EMPTY), []);
  assert.deepEqual(check(EMPTY), []);
  const [neighbours] = check({ ...EMPTY, neighbourOverflows: 8 }).map(formatProblem);
  assert.match(neighbours ?? '', /neighbour table is full.*gc_thresh3 \(now 1024\)/);
  const [, connections] = check({ ...EMPTY, neighbourOverflows: 8, connections: 990 }).map(
    formatProblem,
  );
  assert.match(connections ?? '', /conntrack table is full.*nf_conntrack_max \(now 1000\)/);
  const later = Array.from({ length: 60 }, () => check({ ...EMPTY, neighbourOverflows: 8 }));
  assert.deepEqual([later[57]?.length, later[59]], [2, []]);
});

test('no warning about kernel table overflows is raised if the kernel statistics are unavailable', () => {
  const check = createCheck();
  const nothing = { neighbourOverflows: null, maxNeighbours: null };
  for (let i = 0; i < 3; i++) {
    assert.deepEqual(check({ ...nothing, connections: null, maxConnections: null }), []);
    assert.deepEqual(check({ ...nothing, connections: 10, maxConnections: 0 }), []);
  }
});
