/** Tests how hosts share RTT measurements, and how the updates are rate-limited. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { RttExchange } from '../../../../features/dashboard/rtt-exchange.ts';
import { decodeRoundTripTimes } from '../../../../lib/api/network-overview.ts';
import { type PeerName, parsePeerName } from '../../../../lib/core/peer-name.ts';
import type {
  RecordPubSub,
  RecordSubscriber,
  SignedRecord,
} from '../../../../mesh/records/signed-record.ts';

const [SELF, ONE, TWO] = [1, 2, 3].map((digit) => `7a:00:00:00:00:0${digit}`) as [
  string,
  string,
  string,
];

test('a host republishes its RTT measurements only when they change significantly', () => {
  const pages: Uint8Array[] = [];
  let reader: RecordSubscriber<unknown> | null = null;
  const book: RecordPubSub = {
    subscribe: (_subject, subscriber) => {
      reader = subscriber as RecordSubscriber<unknown>;
    },
    publish: (_subject, _number, content) => pages.push(content),
    publishesRecords: () => true,
  };
  const trips = new RttExchange(book, 0);
  const measure = (ms: number, nowMs: number): number => {
    const measured = [[ONE, ms] as const, [TWO, null] as const];
    trips.publish(new Map(measured), nowMs);
    return pages.length;
  };
  assert.equal(measure(10, 10_000), 0, 'publishing waits for pending measurements');
  assert.equal(measure(10, 40_000), 1);
  assert.equal(measure(100, 60_000), 1, 'republishing is rate-limited');
  assert.equal(measure(12, 700_000), 1, 'a small change is not republished');
  assert.equal(measure(25, 710_000), 2);

  const { decode, onRecords } = reader as unknown as RecordSubscriber<unknown>;
  const said = decode(pages[1] as Uint8Array, {} as SignedRecord);
  const author = parsePeerName(SELF) as PeerName;
  onRecords(author, [said]);
  const milliseconds = decodeRoundTripTimes(trips.report()[SELF] ?? '').get(ONE) ?? 0;
  assert.ok(Math.abs(milliseconds - 25) < 4, `${milliseconds}`);
  onRecords(author, []);
  assert.deepEqual(trips.report(), {});
});
