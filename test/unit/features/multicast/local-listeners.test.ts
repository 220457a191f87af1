/**
 * Tests the table of local multicast listeners: joins, leaves, expiry, and the conditions that mark
 * it incomplete.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  LocalMulticastListenerTable,
  MAX_MULTICAST_GROUPS,
} from '../../../../features/multicast/local-listeners.ts';
import type { Mac } from '../../../../lib/core/mac.ts';
import {
  formatMulticastGroup,
  type MulticastGroup,
  type MulticastMembershipQuery,
  readMulticastGroup,
} from '../../../../lib/core/multicast-group.ts';

const A = 0xa as Mac;
const B = 0xb as Mac;
const START_MS = 15_000;
const groupOf = (last: number): MulticastGroup =>
  readMulticastGroup(Uint8Array.of(239, 1, Math.floor(last / 256), last % 256), 0, 4);
const G = groupOf(1);

/**
 * Simulates a bridge whose workloads answer IGMP queries. The clock jumps from one timer to the
 * next.
 */
class Bridge {
  nowMs = 0;
  readonly table = new LocalMulticastListenerTable(0);
  /** The groups that each responsive workload has joined. */
  readonly listening = new Map<Mac, Set<MulticastGroup>>();
  readonly journal: string[] = [];

  join(mac: Mac, ...groups: readonly MulticastGroup[]): void {
    const known = this.listening.get(mac) ?? new Set();
    for (const group of groups) known.add(group);
    this.listening.set(mac, known);
    this.report(mac, groups, false);
  }

  leave(mac: Mac, ...groups: readonly MulticastGroup[]): void {
    for (const group of groups) this.listening.get(mac)?.delete(group);
    this.report(mac, groups, true);
  }

  report(mac: Mac, groups: readonly MulticastGroup[], isLeaving: boolean): void {
    const reports = groups.map((group) => ({ group, isLeaving }));
    if (reports.length > 0) this.table.handleMessage({ type: 'report', mac, reports }, this.nowMs);
    this.#answer();
  }

  run(forMs: number): void {
    const endMs = this.nowMs + forMs;
    for (;;) {
      const atMs = this.table.nextTimeoutMs();
      if (atMs > endMs) break;
      this.nowMs = Math.max(this.nowMs, atMs);
      this.table.handleTimeout(this.nowMs);
      this.#answer();
    }
    this.nowMs = endMs;
  }

  get groups(): string {
    return [...this.table.groups].map(formatMulticastGroup).join(' ');
  }

  #answer(): void {
    for (let query = this.table.pollQuery(); query !== null; query = this.table.pollQuery()) {
      const { group, family, destinationMac: to } = query as MulticastMembershipQuery;
      const about = group === null ? 'all' : formatMulticastGroup(group);
      this.journal.push(`${this.nowMs} IPv${family} ${about}${to === null ? '' : ` of ${to}`}`);
      if (family === 6) continue;
      for (const [mac, groups] of this.listening) {
        if (to !== null && to !== mac) continue;
        const answers = [...groups].filter((known) => group === null || known === group);
        this.report(mac, answers, false);
      }
    }
  }
}

/** Returns a bridge that has finished its startup queries. */
function settled(): Bridge {
  const bridge = new Bridge();
  bridge.run(START_MS);
  bridge.journal.length = 0;
  return bridge;
}

test('the multicast listener table is considered complete after three general queries at startup', () => {
  const bridge = new Bridge();
  bridge.listening.set(A, new Set([G]));
  assert.equal(bridge.table.incompleteReason, 'starting');
  bridge.run(START_MS - 1);
  assert.equal(bridge.table.incompleteReason, 'starting');
  bridge.run(1);
  assert.equal(bridge.table.incompleteReason, null);
  assert.equal(bridge.groups, '239.1.0.1');
  const queries = [0, 5_000, 10_000].flatMap((atMs) => [`${atMs} IPv4 all`, `${atMs} IPv6 all`]);
  assert.deepEqual(bridge.journal, queries);
});

test('a multicast group is removed two seconds after its last listener leaves', () => {
  const bridge = settled();
  bridge.join(A, G);
  bridge.join(B, G);
  bridge.leave(A, G);
  assert.deepEqual(bridge.table.listenersOf(G), [B]);
  bridge.run(5_000);
  assert.deepEqual(bridge.journal, []);
  const leftMs = bridge.nowMs;
  bridge.leave(B, G);
  bridge.run(1_999);
  assert.equal(bridge.groups, '239.1.0.1');
  bridge.run(1);
  assert.equal(bridge.groups, '');
  const queries = [leftMs, leftMs + 1_000].map((atMs) => `${atMs} IPv4 239.1.0.1`);
  assert.deepEqual(bridge.journal, queries);
});

test('when one listener leaves a multicast group, another listener that had suppressed its IGMP report is discovered', () => {
  const bridge = settled();
  bridge.join(A, G);
  // An IGMPv2 listener suppresses its report when it hears one from another listener.
  bridge.listening.set(B, new Set([G]));
  bridge.leave(A, G);
  bridge.run(10_000);
  assert.deepEqual(bridge.table.listenersOf(G), [B]);
});

test('a forged IGMP leave does not remove a group that still has a listener', () => {
  const bridge = settled();
  bridge.join(A, G);
  bridge.report(A, [G], true);
  for (let i = 0; i < 30; i++) {
    bridge.run(100);
    assert.equal(bridge.groups, '239.1.0.1');
  }
});

test('a multicast group does not expire if a process stall delayed the reading of its IGMP reports', () => {
  const bridge = settled();
  bridge.join(A, G);
  bridge.leave(A, G);
  bridge.run(1_500);
  // Simulate a process stall, after which timers fire before pending reports are read.
  bridge.nowMs += 3_000;
  bridge.table.handleTimeout(bridge.nowMs);
  assert.equal(bridge.groups, '239.1.0.1');
  bridge.join(B, G);
  bridge.run(5_000);
  assert.equal(bridge.groups, '239.1.0.1');
});

test('a multicast listener expires after 210 s without answering queries', () => {
  const bridge = settled();
  bridge.join(A, G, groupOf(2));
  bridge.join(B, groupOf(3));
  bridge.listening.delete(A);
  bridge.run(195_000);
  assert.equal(bridge.groups, '239.1.0.1 239.1.0.2 239.1.0.3');
  bridge.run(15_000);
  assert.equal(bridge.groups, '239.1.0.3');
  bridge.run(3_600_000);
  assert.equal(bridge.groups, '239.1.0.3');
});

test('a newly seen MAC address is sent a unicast IGMP general query', () => {
  const bridge = settled();
  bridge.listening.set(A, new Set([G]));
  bridge.table.handleMessage({ type: 'arrived', mac: A }, bridge.nowMs);
  bridge.run(0);
  bridge.report(B, [], false);
  assert.equal(bridge.groups, '239.1.0.1');
  assert.deepEqual(bridge.journal, ['15000 IPv4 all of 10', '15000 IPv6 all of 10']);
});

test('a host with a local multicast router subscribes to all multicast groups', () => {
  const bridge = settled();
  bridge.table.handleMessage({ type: 'router', mac: A }, bridge.nowMs);
  assert.equal(bridge.table.incompleteReason, 'router');
  bridge.run(250_000);
  assert.notEqual(bridge.table.incompleteReason, null);
  bridge.run(15_000);
  assert.equal(bridge.table.incompleteReason, null);
});

test('the multicast listener table is rebuilt after it overflows or misses IGMP messages', () => {
  const bridge = settled();
  const many = Array.from({ length: MAX_MULTICAST_GROUPS }, (_, i) => groupOf(i + 10));
  bridge.join(A, ...many);
  assert.equal(bridge.table.incompleteReason, null);
  bridge.join(B, G);
  assert.equal(bridge.table.incompleteReason, 'host-limit');
  bridge.leave(A, ...many);
  bridge.run(74_999);
  assert.notEqual(bridge.table.incompleteReason, null);
  bridge.run(1);
  assert.equal(bridge.table.incompleteReason, null);
  assert.equal(bridge.groups, '239.1.0.1');
  bridge.table.handleMessage({ type: 'missed' }, bridge.nowMs);
  assert.equal(bridge.table.incompleteReason, 'report-rate');
});

test('the multicast listener table is rebuilt after a long process stall', () => {
  const bridge = settled();
  bridge.join(A, G);
  bridge.nowMs += 20_000;
  bridge.run(0);
  assert.equal(bridge.table.incompleteReason, 'stalled');
  bridge.run(START_MS);
  assert.equal(bridge.table.incompleteReason, null);
  assert.equal(bridge.groups, '239.1.0.1');
});

test('a multicast group does not expire while its group-specific query is delayed by the rate limit', () => {
  const bridge = settled();
  const many = Array.from({ length: 1_000 }, (_, i) => groupOf(i));
  bridge.join(A, ...many);
  bridge.leave(A, ...many);
  bridge.run(1_000);
  assert.ok(bridge.journal.length < 300, `${bridge.journal.length} queries`);
  assert.equal([...bridge.table.groups].length, 1_000);
  bridge.run(20_000);
  assert.equal(bridge.groups, '');
});
