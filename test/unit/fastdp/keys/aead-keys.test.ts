/** Which key seals and which ones open, replays, forgeries, and what is left of keys. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import fc from 'fast-check';
import { toHex } from '../../../../core/bytes.js';
import type { AeadFactory } from '../../../../core/crypto/datagram-ciphers.js';
import type { PeerName } from '../../../../core/peer-name.js';
import { DropReason } from '../../../../fastdp/drop-reason.js';
import { type Opened, ReceiveKeys, SendKeys } from '../../../../fastdp/keys/aead-keys.js';
import { type Direction, deriveEpochKeys } from '../../../../fastdp/keys/epoch-keys.js';
import { readU16, writeU16, writeU48 } from '../../../../fastdp/packet/datagram-layout.js';
import { loadAead } from '../../../../sys/crypto/load-aead.js';
import { KEY, NAME_A, NAME_B } from '../../../sim/world/two-planes.js';
import { RecordingAead } from '../fake-aead.js';

const aead = loadAead();
const direction: Direction = {
  cipher: 'aes-256-gcm',
  lane: 0,
  connectionUid: 99n,
  sender: NAME_A as PeerName,
  receiver: NAME_B as PeerName,
};

/** Both ends of one direction. */
class Ends {
  readonly send: SendKeys;
  readonly receive: ReceiveKeys;
  readonly #direction: typeof direction;
  #epoch = 1;

  constructor(cipher: AeadFactory = aead, way = direction, firstEpoch = 1) {
    this.#direction = way;
    this.#epoch = firstEpoch;
    this.send = new SendKeys(deriveEpochKeys(way, firstEpoch, KEY), cipher);
    this.receive = new ReceiveKeys(deriveEpochKeys(way, firstEpoch, KEY), cipher);
  }

  /** The sender still seals with the key before until `send.use`. */
  addKey(): void {
    const key = new Uint8Array(32).fill(++this.#epoch);
    for (const end of [this.receive, this.send]) {
      end.add(deriveEpochKeys(this.#direction, this.#epoch, key));
    }
  }

  changeKey(): void {
    this.addKey();
    this.send.use();
  }

  seal(text = 'x'): Uint8Array {
    const datagram = new Uint8Array(16 + text.length + 16);
    writeU48(datagram, 0, NAME_A);
    datagram.set(Buffer.from(text), 16);
    this.send.seal(datagram, 0, text.length);
    return datagram;
  }

  /** Text, or why not. The datagram itself stays as it is. */
  open(datagram: Uint8Array): string | DropReason {
    const buffer = new Uint8Array(datagram.length + 3);
    buffer.set(datagram, 3);
    const reason = this.receive.open(buffer, 3, datagram.length);
    if (reason !== DropReason.none) return reason;
    return Buffer.from(buffer.subarray(19, 3 + datagram.length - 16)).toString();
  }
}

/**
 * Session keys 07…07, 02…02 and 03…03, connection 99, from a to b, text "weave". Made by another
 * implementation of docs/protocol.md 9.2, over Python's cryptography.
 */
const GOLDEN = [
  '8200000000010001000000000000000094127791c4092a631cb088fa023de4086787252f7d',
  '82000000000100020000000000000000af1e814c90b4b07a920ff3afc29206e8cc341540a5',
  '82000000000100030000000000000000f35319caba93c4ad89af0a06e35c74eaf14348a96f',
];

test('golden: datagrams of the first three epochs, byte for byte', () => {
  const ends = new Ends();
  const made = GOLDEN.map(() => {
    const datagram = ends.seal('weave');
    assert.equal(ends.open(datagram), 'weave');
    ends.changeKey();
    return toHex(datagram);
  });
  assert.deepEqual(made, GOLDEN);
});

test('whatever is on its way while keys change is opened', () => {
  const ends = new Ends();
  const [late, early] = [ends.seal('late'), ends.seal('early')];
  ends.addKey();
  const between = ends.seal('between');
  assert.equal(readU16(between, 6), 1, 'the other end may not have the new key yet');
  ends.send.use();
  const after = ends.seal('after');
  assert.equal(readU16(after, 6), 2);
  for (const [datagram, text] of [
    [early, 'early'],
    [after, 'after'],
    [between, 'between'],
  ] as const) {
    assert.equal(ends.open(datagram), text);
    assert.equal(ends.open(datagram), DropReason.replayed);
  }
  ends.addKey();
  assert.equal(ends.open(late), DropReason.epochUnknown, 'three minutes later');
  assert.equal(ends.open(ends.seal('still with the second')), 'still with the second');
});

test('a key is worn out after 2^40 bytes or 2^30 datagrams', () => {
  // A cipher without work, or it would take hours.
  const idle = { seal: () => {}, sealGroup: () => {}, destroy: () => {} };
  const make = (): Ends => new Ends({ ...aead, makeSealer: () => idle });
  const buffer = new Uint8Array(64 * 64);
  const bytes = make();
  for (let i = 0; i < 2 ** 10; i++) {
    assert.equal(bytes.send.isWornOut, false);
    bytes.send.seal(buffer, 0, 2 ** 30);
  }
  assert.equal(bytes.send.isWornOut, true);
  bytes.changeKey();
  assert.equal(bytes.send.isWornOut, false);
  const datagrams = make();
  for (let i = 0; i < 2 ** 10; i++) {
    assert.equal(datagrams.send.isWornOut, false);
    datagrams.send.sealGroup(buffer, 0, 2 ** 20, 0, 1, 1);
  }
  assert.equal(datagrams.send.isWornOut, true);
});

test('a group is opened at once, under either key, and each datagram judged by itself', () => {
  const STRIDE = 16 + 40 + 16;
  const ends = new Ends();
  const { receive } = ends;
  const texts = ['a', 'b', 'c', 'd', 'e'].map((letter) => letter.repeat(40));
  const group = Buffer.concat(texts.map((text, i) => ends.seal(i === 4 ? 'short' : text)));
  const openAll = (buffer: Buffer): DropReason[] => {
    const results = new Uint8Array(64);
    receive.openGroup(buffer, 0, buffer.length, STRIDE, results);
    assert.ok(results[0] !== 0, 'opened as a group');
    return texts.map((_, i) => {
      const bytes = Math.min(STRIDE, buffer.length - i * STRIDE);
      return receive.open(buffer, i * STRIDE, bytes, results[i] as Opened);
    });
  };
  const forged = Buffer.from(group);
  forged[STRIDE + 20] = (forged[STRIDE + 20] as number) ^ 1;
  // Of another sender: nothing may be concluded from the keys of the first.
  forged[3 * STRIDE] = 0xff;
  const other = Buffer.from(forged);
  const { none, replayed } = DropReason;
  assert.deepEqual(openAll(forged), [none, DropReason.forged, none, none, none]);
  ends.changeKey();
  const again = Buffer.from(group);
  assert.deepEqual(openAll(again), [replayed, none, replayed, replayed, replayed]);
  assert.equal(again.subarray(STRIDE + 16, STRIDE + 56).toString(), texts[1]);
  const results = new Uint8Array(64);
  receive.openGroup(other, 0, other.length, STRIDE, results);
  assert.deepEqual([...results.subarray(0, 5)], [1, 2, 1, 0, 0]);
});

test('forged epochs, counters, names, texts and tags change nothing', () => {
  const ends = new Ends();
  ends.changeKey();
  const good = ends.seal('good');
  for (let epoch = 0; epoch < 0x1_0000; epoch += 1) {
    const forged = good.slice();
    writeU16(forged, 6, epoch);
    forged[20] = (forged[20] as number) ^ 1;
    const isKnown = epoch === 1 || epoch === 2;
    const expected = isKnown ? DropReason.forged : DropReason.epochUnknown;
    assert.equal(ends.open(forged), expected, `epoch ${epoch}`);
  }
  for (let at = 6; at < good.length; at++) {
    const forged = good.slice();
    forged[at] = (forged[at] as number) ^ 1;
    assert.notEqual(ends.open(forged), 'good', `byte ${at}`);
  }
  assert.equal(ends.open(good), 'good');
  assert.equal(ends.open(good), DropReason.replayed);
  assert.equal(ends.open(good.subarray(0, 33)), DropReason.replayed);
});

test('the sender name is authenticated by the context', () => {
  const ends = new Ends();
  const other = new Ends(aead, { ...direction, sender: (NAME_A + 4) as PeerName });
  assert.equal(ends.open(other.seal()), DropReason.forged);
  const back = { ...direction, sender: direction.receiver, receiver: direction.sender };
  assert.equal(ends.open(new Ends(aead, back).seal()), DropReason.forged);
});

test('the epoch field wraps after 65 536 keys', () => {
  const ends = new Ends(aead, direction, 0xfffe);
  const fields = Array.from({ length: 4 }, () => {
    const datagram = ends.seal();
    assert.equal(ends.open(datagram), 'x');
    ends.changeKey();
    return readU16(datagram, 6);
  });
  assert.deepEqual(fields, [0xfffe, 0xffff, 0, 1]);
});

test('keys are wiped after use, and nothing is left in the end', () => {
  const recorder = new RecordingAead(aead);
  const ends = new Ends(recorder);
  for (let i = 0; i < 5; i++) {
    ends.changeKey();
    assert.equal(ends.open(ends.seal()), 'x');
    assert.equal(recorder.alive, 3, 'one to seal, two to open');
  }
  ends.addKey();
  assert.equal(recorder.secrets.length, 28);
  assert.ok(recorder.secrets.every((secret) => secret.every((byte) => byte === 0)));
  ends.send.destroy();
  ends.receive.destroy();
  assert.equal(recorder.alive, 0);
});

test('no nonce comes twice under a key, whenever keys change', () => {
  const acts = fc.array(fc.constantFrom('seal', 'seal', 'seal', 'add', 'use'), { maxLength: 60 });
  fc.assert(
    fc.property(acts, (steps) => {
      const recorder = new RecordingAead(aead);
      const ends = new Ends(recorder);
      let hasNext = false;
      for (const step of steps) {
        if (step === 'seal') assert.equal(ends.open(ends.seal()), 'x');
        else if (step === 'use') {
          ends.send.use();
          hasNext = false;
        } else if (!hasNext) {
          ends.addKey();
          hasNext = true;
        }
      }
      assert.equal(new Set(recorder.nonces).size, recorder.nonces.length);
    }),
    { numRuns: 100 },
  );
});
