/** Tests when and how often a host publishes its multicast subscriptions. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { decodeMulticastSubscriptions } from '../../../../features/multicast/group-subscriptions.ts';
import { MulticastTable } from '../../../../features/multicast/multicast-table.ts';
import type { Mac } from '../../../../lib/core/mac.ts';
import {
  formatMulticastGroup,
  type MulticastGroup,
  readMulticastGroup,
} from '../../../../lib/core/multicast-group.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';

const LOCAL = 1 as PeerName;
const OTHER = 2 as PeerName;
const groupOf = (last: number): MulticastGroup =>
  readMulticastGroup(Uint8Array.of(239, 1, 0, last), 0, 4);

class Host {
  nowMs = 0;
  /** The published subscription records, each prefixed with its timestamp. */
  readonly published: string[] = [];
  readonly table: MulticastTable;

  constructor() {
    const publish = (_subject: number, _number: number, content: Uint8Array): void => {
      const { subscription } = decodeMulticastSubscriptions(content);
      const text =
        typeof subscription === 'string'
          ? subscription
          : [...subscription].map(formatMulticastGroup).join(' ');
      this.published.push(`${this.nowMs} ${text}`);
    };
    const records = { subscribe: () => {}, publish };
    this.table = new MulticastTable(
      LOCAL,
      {
        records,
        hosts: () => [LOCAL, OTHER],
        uidOf: () => 7n,
        dataPlane: { setGroups() {}, sendMulticastQuery() {}, setReportDelivery() {} },
      },
      0,
    );
    this.run(15_010);
    this.published.length = 0;
    // Wait until the token bucket for publishing is full.
    this.run(84_990);
  }

  report(isLeaving: boolean, ...last: readonly number[]): void {
    const reports = last.map((octet) => ({ group: groupOf(octet), isLeaving }));
    this.table.handleMessage({ type: 'report', mac: 5 as Mac, reports }, this.nowMs);
  }

  run(forMs: number): void {
    const endMs = this.nowMs + forMs;
    for (;;) {
      const atMs = this.table.nextTimeoutMs();
      if (atMs > endMs) break;
      this.nowMs = Math.max(this.nowMs, atMs);
      this.table.handleTimeout(this.nowMs);
    }
    this.nowMs = endMs;
  }
}

test('multicast joins that occur close together are announced to peers in a single update', () => {
  const host = new Host();
  host.published.length = 0;
  host.report(false, 1);
  host.run(5);
  host.report(false, 2);
  host.run(5_000);
  assert.deepEqual(host.published, ['100010 239.1.0.1 239.1.0.2']);
  // A report that changes nothing is not published.
  host.report(false, 1, 2);
  host.run(5_000);
  assert.equal(host.published.length, 1);
});

test('a host that joins multicast groups faster than it may announce them subscribes to all groups instead', () => {
  const host = new Host();
  host.report(false, 0);
  host.run(10_000);
  host.report(true, 0);
  host.run(1_600);
  host.published.length = 0;
  for (let i = 1; i <= 19; i++) {
    host.report(false, i);
    host.run(20);
  }
  host.report(false, 20);
  host.run(10);
  assert.equal(host.published.length, 20);
  // The removal of the first group is deferred by the rate limit.
  host.run(60);
  assert.equal(host.published.length, 20);
  host.report(false, 21);
  host.run(10);
  assert.match(host.published.at(-1) ?? '', /change-rate$/);
  assert.deepEqual(host.table.status().hostsReceivingAllGroups[0], {
    host: LOCAL,
    reason: 'multicast group membership on the host changes too often',
  });
  for (let i = 22; i < 60; i++) host.report(false, i);
  host.run(59_900);
  assert.equal(host.published.length, 21);
  host.run(100);
  assert.match(host.published.at(-1) ?? '', /239\.1\.0\.59$/);
  assert.deepEqual(host.table.status().hostsReceivingAllGroups, [
    { host: OTHER, reason: 'the host has just started or is running Weave Net 2' },
  ]);
});

test('a router component can temporarily subscribe the host to all multicast groups', () => {
  const host = new Host();
  host.table.setReceiveAllGroups('legacy-containers', host.nowMs);
  host.run(100);
  host.table.setReceiveAllGroups(null, host.nowMs);
  host.run(100);
  assert.deepEqual(
    host.published.map((text) => text.replace(/^\d+ /, '')),
    ['legacy-containers', ''],
  );
});

test('a host publishes its new reason for receiving all multicast groups', () => {
  const host = new Host();
  host.table.handleMessage({ type: 'missed' }, host.nowMs);
  host.run(100);
  host.table.setReceiveAllGroups('legacy-containers', host.nowMs);
  host.run(100_000);
  assert.deepEqual(
    host.published.map((text) => text.replace(/^\d+ /, '')),
    ['report-rate', 'legacy-containers'],
  );
});
