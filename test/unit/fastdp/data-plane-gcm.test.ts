/**
 * Tests encryption between two data planes: rekeying under load, replays, forgeries and the wire
 * format.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { SendKeys } from '../../../fastdp/keys/aead-keys.ts';
import { readU16, writeU48 } from '../../../fastdp/packet/datagram-layout.ts';
import { PORT } from '../../sim/world/data-planes.ts';
import { MAC_A, MAC_B } from '../../sim/world/frames.ts';
import { type DataPlanePair, exchangeArp, NAME_A, pair, udp } from '../../sim/world/two-planes.ts';

/**
 * Sends 1,000 frames in each direction, in batches, and rekeys while frames are in flight. The
 * first two payload bytes of each frame hold its sequence number.
 */
function exchange({ network, a, b, aId }: DataPlanePair): void {
  for (let batch = 0; batch < 200; batch++) {
    for (const [node, source, destination] of [
      [a, MAC_A, MAC_B],
      [b, MAC_B, MAC_A],
    ] as const) {
      const frames = Array.from({ length: 5 }, (_, i) => {
        const frame = udp(i % 2 === 0 ? 1400 : 900, i % 3 !== 0, source, destination);
        frame[42] = batch;
        frame[43] = i;
        return frame;
      });
      network.capture(node, ...frames);
    }
    network.renewKeys(aId, batch + 2);
    network.run(2);
  }
}

for (const cipher of ['nacl', 'aes-256-gcm', 'aegis-256'] as const) {
  test(`rekeying every ten frames neither drops nor reorders frames (${cipher})`, () => {
    const here = pair(cipher);
    exchangeArp(here);
    exchange(here);
    for (const node of [here.a, here.b]) {
      assert.equal(node.tap.frames.length, 1000);
      const { drops, keyChanges } = node.plane.status(here.network.nowMs);
      for (const reason of ['forged', 'replayed', 'epoch-unknown']) assert.equal(drops[reason], 0);
      assert.equal(keyChanges, 200);
      // DF and non-DF frames may be reordered relative to each other, but each class stays in
      // order.
      for (const df of [true, false]) {
        const numbers = node.tap.frames
          .filter((frame) => (((frame[20] as number) & 0x40) !== 0) === df)
          .map((frame) => (frame[42] as number) * 5 + (frame[43] as number));
        assert.deepEqual(
          numbers,
          [...numbers].sort((x, y) => x - y),
        );
      }
    }
  });

  test(`rekeying under 33% packet loss causes no additional drops (${cipher})`, () => {
    const here = pair(cipher);
    const { network, a, b } = here;
    exchangeArp(here);
    network.underlay.loss = 0.33;
    exchange(here);
    for (const node of [a, b]) {
      const share = node.tap.frames.length / 1000;
      assert.ok(share > 0.55 && share < 0.79, `${share}`);
      const { drops } = node.plane.status(network.nowMs);
      for (const reason of ['forged', 'replayed', 'epoch-unknown']) assert.equal(drops[reason], 0);
    }
  });

  test(`traffic resumes after two rekeys during a total UDP outage (${cipher})`, () => {
    const here = pair(cipher);
    const { network, a, b, aId } = here;
    exchangeArp(here);
    network.underlay.loss = 1;
    for (const epoch of [2, 3]) {
      network.capture(a, udp(60, true));
      network.renewKeys(aId, epoch);
    }
    network.underlay.loss = 0;
    network.capture(a, udp(60, true));
    network.run(5);
    assert.equal(b.tap.frames.length, 1);
  });
}

test('a connection fails when its key has encrypted the maximum permitted amount of data', (t) => {
  const { network, a, b, aId, bId } = pair('aes-256-gcm');
  t.mock.getter(SendKeys.prototype, 'isExhausted', () => network.nowMs > 20_000);
  network.run(20_000 - network.nowMs);
  assert.deepEqual([a.failed.size, b.failed.size], [0, 0]);
  network.capture(a, udp(60, true));
  network.run(500);
  assert.equal(a.failed.get(aId), 'key-worn-out');
  assert.equal(b.failed.get(bId), 'key-worn-out');
});

test('the data plane drops and counts forged or replayed datagrams, including those under an old key', () => {
  const here = pair('aes-256-gcm');
  const { network, a, b, aId } = here;
  exchangeArp(here);
  for (let i = 0; i < 40; i++) {
    if (i > 0 && i % 8 === 0) network.renewKeys(aId, 1 + i / 8);
    network.capture(a, udp(1000, true));
    network.run(2);
  }
  const before = b.tap.frames.length;
  const sent = a.datagrams.sent.slice();
  const current = readU16(sent.at(-1)?.bytes as Uint8Array, 6);
  const known = sent.filter(({ bytes }) => current - readU16(bytes, 6) <= 1).length;
  for (const { bytes } of sent) network.inject(b, bytes, a.ip, PORT);
  const { drops } = b.plane.status(network.nowMs);
  assert.equal(drops['epoch-unknown'], sent.length - known);
  // Replays from the current and the previous epoch are caught by the replay window.
  assert.equal(drops['replayed'], known);
  const genuine = sent.at(-1)?.bytes as Uint8Array;
  for (let bit = 64; bit < 128; bit += 7) {
    const forged = genuine.slice();
    forged[bit >> 3] = (forged[bit >> 3] as number) ^ (1 << (bit & 7));
    network.inject(b, forged, a.ip);
  }
  const after = b.plane.status(network.nowMs).drops;
  assert.equal((after['forged'] as number) + (after['replayed'] as number) - known, 10);
  assert.ok((after['forged'] as number) >= 6);
  assert.equal(b.tap.frames.length, before);
  const fromUnknownPeer = genuine.slice();
  writeU48(fromUnknownPeer, 0, NAME_A + 77);
  network.inject(b, fromUnknownPeer, a.ip);
  assert.equal(b.plane.status(network.nowMs).drops['unknown-sender'], 1);
});

/**
 * Expected datagrams, generated by an independent implementation of spec/protocol.md 9.2. Each
 * holds the sender's name, epoch 1, counter 0, one encrypted record and the authentication tag. The
 * session key is 07…07 and the connection UID ends in 3211.
 */
const GOLDEN_REQUEST =
  '82000000000100010000000000000000b0bd6a727269a527787183542ef6806bc0174ffc' +
  '21ff8d50e84af7f3b7f71ee4dca2ac402d4172fe0da7c271d21f7cf474a71a8d492cdfdf';
const GOLDEN_REPLY =
  '82000000000200010000000000000000152a2596727d6e6404165bf89f49cb0543bf378c' +
  'de6c6f8ce8af2e70491b85d3dc60d9e463087dca812e75811f401ab7333632593af5082f8b';

test('the first AES-256-GCM datagrams of a connection match the expected bytes', () => {
  const { a, b } = pair('aes-256-gcm');
  const [request] = a.datagrams.sent;
  const [reply] = b.datagrams.sent;
  assert.equal(request?.bytes.toHex(), GOLDEN_REQUEST);
  assert.equal(reply?.bytes.toHex(), GOLDEN_REPLY);
});
