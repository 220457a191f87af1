/** Tests the limits of the queues for datagrams that travel over TCP sessions. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  MAX_SESSION_QUEUE_BYTES,
  MAX_TOTAL_QUEUE_BYTES,
  TcpFallbackQueues,
} from '../../../mesh/tcp-fallback-queues.js';

const DATAGRAM = new Uint8Array(60_000);

/** Offers 60 MB to a session's queue, and returns the number of bytes that it accepted. */
function fill(queues: TcpFallbackQueues, connId: number): number {
  let bytes = 0;
  for (let i = 0; i < 1_000; i++) if (queues.add(connId, DATAGRAM, 0)) bytes += DATAGRAM.length;
  return bytes;
}

test('datagram queues for stalled TCP sessions use bounded memory and do not block other sessions', () => {
  const queues = new TcpFallbackQueues();
  const accepted = Array.from({ length: 50 }, (_, connId) => fill(queues, connId));
  assert.ok(Math.max(...accepted) <= MAX_SESSION_QUEUE_BYTES);
  assert.ok(accepted.reduce((a, b) => a + b) <= MAX_TOTAL_QUEUE_BYTES + 50 * DATAGRAM.length);
  assert.equal(
    queues.take(() => false),
    null,
  );
  assert.equal(queues.take((connId) => connId === 49)?.connId, 49);
  for (const connId of accepted.keys()) queues.discard(connId);
  assert.equal(fill(queues, 50), accepted[0]);
});

test('a TCP session queue drops new datagrams while its oldest datagram exceeds the queueing delay limit', () => {
  const queues = new TcpFallbackQueues();
  assert.deepEqual(
    [0, 40, 60].map((nowMs) => queues.add(1, DATAGRAM, nowMs)),
    [true, true, false],
  );
  queues.take(() => true);
  assert.equal(queues.add(1, DATAGRAM, 60), true);
});
