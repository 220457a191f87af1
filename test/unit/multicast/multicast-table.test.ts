/** When a host tells the others which groups it needs, and how often. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Mac } from '../../../core/mac.js';
import { formatGroup, type Group, readGroup } from '../../../core/multicast-group.js';
import type { PeerName } from '../../../core/peer-name.js';
import { decodeNeeds } from '../../../multicast/host-needs.js';
import { MulticastTable } from '../../../multicast/multicast-table.js';

const [US, OTHER] = [1, 2] as [PeerName, PeerName];
const groupOf = (last: number): Group => readGroup(Uint8Array.of(239, 1, 0, last), 0, 4);

class Host {
  nowMs = 0;
  /** Pages written, with their time. */
  readonly told: string[] = [];
  readonly table: MulticastTable;

  constructor() {
    const write = (_subject: number, _number: number, content: Uint8Array): void => {
      const { needs } = decodeNeeds(content);
      const text = typeof needs === 'string' ? needs : [...needs].map(formatGroup).join(' ');
      this.told.push(`${this.nowMs} ${text}`);
    };
    const book = { follow: () => {}, write };
    this.table = new MulticastTable(US, { book, hosts: () => [US, OTHER], uidOf: () => 7n }, 0);
    this.run(15_010);
    this.told.length = 0;
    // So that there are as many tokens as there can be.
    this.run(84_990);
  }

  report(isLeaving: boolean, ...last: readonly number[]): void {
    const reports = last.map((one) => ({ group: groupOf(one), isLeaving }));
    this.table.handleMessage({ type: 'report', mac: 5 as Mac, reports }, this.nowMs);
  }

  run(forMs: number): void {
    const endMs = this.nowMs + forMs;
    for (;;) {
      const { atMs } = this.table.nextTimeout();
      if (atMs > endMs) break;
      this.nowMs = Math.max(this.nowMs, atMs);
      this.table.handleTimeout(this.nowMs);
    }
    this.nowMs = endMs;
  }
}

test('groups that are joined together are told together', () => {
  const host = new Host();
  host.told.length = 0;
  host.report(false, 1);
  host.run(5);
  host.report(false, 2);
  host.run(5_000);
  assert.deepEqual(host.told, ['100010 239.1.0.1 239.1.0.2']);
  // A report that says nothing new is told to nobody.
  host.report(false, 1, 2);
  host.run(5_000);
  assert.equal(host.told.length, 1);
});

test('a host that joins all the time asks for everything, as a join does not wait', () => {
  const host = new Host();
  host.report(false, 0);
  host.run(10_000);
  host.report(true, 0);
  host.run(1_600);
  host.told.length = 0;
  for (let i = 1; i <= 19; i++) {
    host.report(false, i);
    host.run(20);
  }
  host.report(false, 20);
  host.run(10);
  assert.equal(host.told.length, 20);
  // The end of the first group waits.
  host.run(60);
  assert.equal(host.told.length, 20);
  host.report(false, 21);
  host.run(10);
  assert.match(host.told.at(-1) ?? '', /its groups change too often$/);
  for (let i = 22; i < 60; i++) host.report(false, i);
  host.run(59_900);
  assert.equal(host.told.length, 21);
  host.run(100);
  assert.match(host.told.at(-1) ?? '', /239\.1\.0\.59$/);
  assert.deepEqual(host.table.status().everything, [
    { host: OTHER, reason: 'it has just started or is running Weave Net 2' },
  ]);
});

test('a part of the router can ask for everything', () => {
  const host = new Host();
  host.table.needEverything('rules', 'its rules are old', host.nowMs);
  host.run(100);
  host.table.needEverything('rules', null, host.nowMs);
  host.run(100);
  assert.deepEqual(
    host.told.map((text) => text.replace(/^\d+ /, '')),
    ['its rules are old', ''],
  );
});
