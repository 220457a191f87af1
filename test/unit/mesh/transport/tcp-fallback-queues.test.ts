/** Tests the limits and the scheduling of the queues for datagrams over TCP sessions. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { MAX_SESSION_QUEUE_BYTES } from '../../../../mesh/transport/overlay-transport.ts';
import {
  MAX_TOTAL_QUEUE_BYTES,
  TcpFallbackQueues,
} from '../../../../mesh/transport/tcp-fallback-queues.ts';

const DATAGRAM = new Uint8Array(60_000);

function createQueues() {
  const counts = { drops: 0 };
  const queues = new TcpFallbackQueues(() => counts.drops++);
  return {
    queues,
    counts,
    /** Offers 60 MB to a session's queue, and returns the number of bytes that it kept. */
    fill(connId: number, flows = 1): number {
      const before = counts.drops;
      for (let i = 0; i < 1_000; i++) queues.add(connId, i % flows, DATAGRAM, 0);
      return (1_000 - (counts.drops - before)) * DATAGRAM.length;
    },
    drain(): Uint8Array[] {
      const taken = [];
      for (let next = queues.take(() => true); next !== null; next = queues.take(() => true))
        taken.push(next.datagram);
      return taken;
    },
  };
}

for (const flows of [1, 64]) {
  test(`stalled sessions with ${flows} flows use bounded memory and do not block other sessions`, () => {
    const { queues, fill } = createQueues();
    const kept = Array.from({ length: 50 }, (_, connId) => fill(connId, flows));
    assert.ok(Math.max(...kept) <= MAX_SESSION_QUEUE_BYTES);
    assert.ok(kept.reduce((a, b) => a + b) <= MAX_TOTAL_QUEUE_BYTES + 50 * DATAGRAM.length);
    assert.equal(
      queues.take(() => false),
      null,
    );
    assert.equal(queues.take((connId) => connId === 49)?.connId, 49);
    for (const connId of kept.keys()) queues.discard(connId);
    assert.equal(fill(50, flows), kept[0]);
  });
}

test('a flow drops new datagrams while its oldest exceeds the delay limit, and other flows do not', () => {
  const { queues, counts } = createQueues();
  for (const nowMs of [0, 40, 60]) queues.add(1, 1, DATAGRAM, nowMs);
  assert.equal(counts.drops, 1);
  queues.add(1, 2, DATAGRAM, 60);
  queues.take(() => true);
  queues.add(1, 1, DATAGRAM, 60);
  assert.equal(counts.drops, 1);
});

test('a small datagram passes a transfer that has filled the queue, and is not dropped', () => {
  const { queues, fill, drain } = createQueues();
  const ping = new Uint8Array(100);
  fill(1);
  queues.add(1, 7, ping, 0);
  for (let i = 0; i < 100; i++) queues.add(1, 0, DATAGRAM, 0);
  assert.equal(drain().indexOf(ping), 1);
});

test('flows share a session by bytes, and each keeps its order', () => {
  const { queues, drain } = createQueues();
  const small: Uint8Array[] = Array.from({ length: 300 }, () => new Uint8Array(1_500));
  const large: Uint8Array[] = Array.from({ length: 20 }, () => new Uint8Array(60_000));
  for (const datagram of large) queues.add(1, 1, datagram, 0);
  for (const datagram of small) queues.add(1, 2, datagram, 0);
  const taken = drain();
  for (const sent of [small, large]) {
    const order = taken.map((datagram) => sent.indexOf(datagram)).filter((index) => index >= 0);
    assert.deepEqual(order, [...sent.keys()]);
  }
  const untilSmallEnd = taken.slice(0, taken.indexOf(small[299] as Uint8Array));
  // With their overhead, the small datagrams weigh as much as 8.7 large ones.
  assert.equal(untilSmallEnd.filter(({ length }) => length === 60_000).length, 9);
});
