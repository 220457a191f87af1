/** Tests the order in which a data plane delivers frames from a link that reorders datagrams. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { RESEQUENCER_BYTES, WINDOW_DATAGRAMS } from '../../../../fastdp/inbound/resequencer.ts';
import { MAX_WAIT_MS } from '../../../../fastdp/link/reorder-detector.ts';
import type { DataCipher } from '../../../../mesh/transport/overlay-transport.ts';
import { exchangeArp, pair, udp } from '../../../sim/world/two-planes.ts';
import { fc } from '../../../support/fast-check.ts';

const LATE_MS = 3;
const range = (from: number, to: number): number[] =>
  Array.from({ length: to - from }, (_, i) => from + i);

function connect(cipher: DataCipher = 'aes-256-gcm') {
  const planes = pair(cipher);
  const { network, a, b } = planes;
  network.run(4000);
  exchangeArp(planes);

  /** Seals frames that carry the numbers from 0, and returns a function that delivers them. */
  function seal(count: number, frameBytes = 1000) {
    const datagrams: Uint8Array[] = [];
    const { onFlush } = a.datagrams;
    a.datagrams.onFlush = ({ bytes }) => {
      datagrams.push(bytes);
      return null;
    };
    for (let number = 0; number < count; number++) {
      const frame = udp(frameBytes, true);
      new DataView(frame.buffer, frame.byteOffset).setUint32(frame.length - 4, number);
      a.plane.handleFrame(frame, 0, frame.length, network.nowMs);
      a.plane.flush(network.nowMs);
    }
    a.datagrams.onFlush = onFlush;
    assert.equal(datagrams.length, count);
    return (numbers: readonly number[]): void => {
      for (const number of numbers) network.inject(b, datagrams[number]!, a.ip);
      network.journal.length = 0;
    };
  }

  const takeDelivered = (): number[] =>
    b.tap.frames.splice(0).map((frame) => Buffer.from(frame).readUInt32BE(frame.length - 4));

  /** Lets one datagram overtake another, and returns the order of their delivery. */
  function swap(lateMs = LATE_MS): number[] {
    const arrive = seal(2);
    arrive([1]);
    network.run(lateMs);
    arrive([0]);
    return takeDelivered();
  }

  return { ...planes, seal, takeDelivered, swap };
}

function connectReordering(cipher?: DataCipher) {
  const link = connect(cipher);
  for (let i = 0; i < 4; i++) assert.deepEqual(link.swap(), [1, 0]);
  return link;
}

for (const cipher of ['aes-256-gcm', 'nacl'] as const) {
  test(`${cipher}: a link that reorders delivers in order, however its datagrams arrive`, async () => {
    const { seal, takeDelivered, swap } = connectReordering(cipher);
    assert.deepEqual(swap(), [0, 1]);
    const all = range(0, 30);
    const property = fc.property(fc.shuffledSubarray(all, { minLength: all.length }), (order) => {
      seal(all.length)(order);
      assert.deepEqual(takeDelivered(), all);
    });
    await fc.assert(property, { numRuns: 20 });
  });
}

test('a link that only loses datagrams, or swaps them within a batch, delays nothing', () => {
  const { network, seal, takeDelivered, swap } = connect();
  for (let i = 0; i < 10; i++) {
    assert.deepEqual(swap(0), [1, 0]);
    seal(3)([0, 2]);
    assert.deepEqual(takeDelivered(), [0, 2]);
    network.run(MAX_WAIT_MS + 1);
  }
});

test('a lost datagram delays the following ones only briefly, and is delivered if it comes after all', () => {
  const { network, seal, takeDelivered } = connectReordering();
  const arrive = seal(6);
  arrive([0, 2, 3]);
  network.run(2 * LATE_MS);
  arrive([5]);
  assert.deepEqual(takeDelivered(), [0]);
  network.run(LATE_MS);
  assert.deepEqual(takeDelivered(), [2, 3]);
  network.run(2 * LATE_MS);
  assert.deepEqual(takeDelivered(), [5]);
  arrive([4, 1]);
  assert.deepEqual(takeDelivered(), [4, 1]);
});

test('the waiting ends soon after the link has stopped reordering', () => {
  const { network, swap } = connectReordering();
  network.run(1100);
  assert.deepEqual(swap(), [1, 0]);
});

test('datagrams that are later than the longest wait do not start any waiting', () => {
  const { swap } = connect();
  for (let i = 0; i < 10; i++) assert.deepEqual(swap(MAX_WAIT_MS + 1), [1, 0]);
});

for (const [limit, count, frameBytes] of [
  ['window', WINDOW_DATAGRAMS + 10, 100],
  ['memory', Math.ceil(RESEQUENCER_BYTES / 1300), 1300],
] as const) {
  test(`a full ${limit} ends the wait, and loses no datagram`, () => {
    const { seal, takeDelivered } = connectReordering();
    seal(count, frameBytes)(range(1, count));
    assert.deepEqual(takeDelivered(), range(1, count));
  });
}

test('a replayed datagram is rejected while its original waits', () => {
  const { network, b, seal, takeDelivered } = connectReordering();
  seal(2)([1, 1, 0]);
  assert.deepEqual(takeDelivered(), [0, 1]);
  assert.equal(network.drops(b)['replayed'], 1);
});

test('the order is kept after a new key has restarted the counter', () => {
  const { network, aId, swap, seal, takeDelivered } = connectReordering();
  network.renewKeys(aId, 2);
  seal(1)([0]);
  assert.deepEqual([takeDelivered(), swap()], [[0], [0, 1]]);
});

test('the waiting datagrams of a closed link are not delivered', () => {
  const { network, b, bId, seal, takeDelivered } = connectReordering();
  seal(2)([1]);
  b.plane.stop(bId);
  network.run(2 * MAX_WAIT_MS);
  assert.deepEqual(takeDelivered(), []);
});
