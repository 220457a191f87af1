/**
 * Tests the end-to-end keys used between relayed peers: the sealed frame format and key rotation.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { DropReason } from '../../../../fastdp/drop-reason.ts';
import { PairKeyring } from '../../../../fastdp/keys/peer-pair-keyring.ts';
import type { AeadFactory } from '../../../../lib/core/crypto/datagram-ciphers.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import { aead as aesGcm } from '../../../sim/world/data-planes.ts';
import { NAME_A, NAME_B } from '../../../sim/world/two-planes.ts';
import { RecordingAead } from '../fake-aead.ts';

const PAIR_KEY = Uint8Array.fromHex(
  '4e1b84fa7177ed5348d2cb599ce0c16222003ad86477ab59f9309fc0711e3fcf',
);
/** Expected sealed frames from peer A to peer B in epoch 33, with counters 0 and 1. */
const SEALED = [
  '02574e00000002574e00010088b5210000000000995b975adf7663305212669eb918f52d7e6c483cf9efd743c1155df4b6d0a152b1440d8f881382ffd46b6d580a466ae2a7c447db43018c3d20f3fa46f439dbf775b811382b962eaf34ada315',
  '02574e00000002574e00010088b52100000000015c8062402f9f2fceb3a25fa0efe8019b1dfad639275ecb231914c9740514d0b5d296ee11df4ba4e07db87416a8101b291c62030717851e164ec5ee9334ed590fccd07ad4a5fbf23a62ef18b5',
];
const AES = { cipher: 'aes-256-gcm' } as const;
const FRAME = Uint8Array.from({ length: 60 }, (_, i) => i);
const A = NAME_A as PeerName;
const B = NAME_B as PeerName;

function ends(factory: AeadFactory = aesGcm): [PairKeyring, PairKeyring] {
  const deps = { aesGcm: factory };
  return [
    new PairKeyring({ localPeer: A, remotePeer: B }, deps),
    new PairKeyring({ localPeer: B, remotePeer: A }, deps),
  ];
}

function seal(keys: PairKeyring): Uint8Array {
  const buffer = new Uint8Array(FRAME.length + 36);
  buffer.set(FRAME, 20);
  keys.seal(buffer, 0, FRAME.length);
  return buffer;
}

const open = (keys: PairKeyring, sealed: Uint8Array, nowMs = 0): DropReason =>
  keys.open(sealed.slice(), 0, sealed.length, nowMs);

test('frames encrypted with an end-to-end key match the output of an independent implementation', () => {
  const [a, b] = ends();
  a.install({ ...AES, key: PAIR_KEY, epoch: 33, isReady: true }, 0);
  b.install({ ...AES, key: PAIR_KEY, epoch: 33, isReady: false }, 0);
  for (const expected of SEALED) {
    const sealed = seal(a);
    assert.equal(sealed.toHex(), expected);
    assert.equal(b.open(sealed, 0, sealed.length, 0), DropReason.none);
    assert.deepEqual(sealed.subarray(20, 80), FRAME);
  }
});

test('AEGIS-256 and AES-256-GCM derive different cipher keys from the same end-to-end key', () => {
  const ciphers = { aesGcm, aegis: aesGcm };
  const [a, b] = [A, B].map((name, i) => {
    const keys = new PairKeyring({ localPeer: name, remotePeer: i === 0 ? B : A }, ciphers);
    keys.install({ cipher: 'aegis-256', key: PAIR_KEY, epoch: 33, isReady: true }, 0);
    return keys;
  }) as [PairKeyring, PairKeyring];
  const sealed = seal(a);
  assert.notEqual(sealed.toHex(), SEALED[0]);
  assert.equal(open(b, sealed), DropReason.none);
});

test('the responder starts using a new end-to-end key only after it receives a frame encrypted with that key', () => {
  const [a, b] = ends();
  for (const keys of [a, b]) assert.equal(keys.canSeal, false);
  a.install({ ...AES, key: PAIR_KEY, epoch: 1, isReady: true }, 0);
  b.install({ ...AES, key: PAIR_KEY, epoch: 1, isReady: false }, 0);
  assert.deepEqual([a.canSeal, b.canSeal], [true, false]);
  open(b, seal(a));
  assert.equal(b.canSeal, true);
  // Install a key that the other side lacks, as a replayed key request would.
  b.install({ ...AES, key: new Uint8Array(32), epoch: 2, isReady: false }, 0);
  assert.equal(open(a, seal(b)), DropReason.none);
});

test('the previous end-to-end key can decrypt delayed frames for one minute after a rekey', () => {
  const recording = new RecordingAead(aesGcm);
  const [a, b] = ends(recording);
  a.install({ ...AES, key: PAIR_KEY, epoch: 255, isReady: true }, 0);
  b.install({ ...AES, key: PAIR_KEY, epoch: 255, isReady: false }, 0);
  open(b, seal(a));
  const late = [seal(a), seal(a)] as const;
  const next = new Uint8Array(32).fill(3);
  a.install({ ...AES, key: next, epoch: 0, isReady: true }, 1_000);
  b.install({ ...AES, key: next, epoch: 0, isReady: false }, 1_000);
  assert.equal(open(b, seal(a), 1_000), DropReason.none);
  assert.equal(open(b, late[0], 60_999), DropReason.none);
  assert.equal(open(b, late[0], 60_999), DropReason.replayed);
  assert.equal(open(b, late[1], 61_000), DropReason.epochUnknown);
  for (const keys of [a, b]) keys.destroy();
  assert.equal(recording.alive, 0);
  for (const secret of recording.secrets) assert.ok(secret.every((byte) => byte === 0));
});

test('no frames are lost when both peers request a new end-to-end key in quick succession', () => {
  const [a, b] = ends();
  const other = new Uint8Array(32).fill(3);
  a.install({ ...AES, key: PAIR_KEY, epoch: 1, isReady: true }, 0);
  b.install({ ...AES, key: PAIR_KEY, epoch: 1, isReady: false }, 0);
  const inFlight = seal(a);
  // Peer b also requests a key before any frame from peer a has arrived.
  a.install({ ...AES, key: other, epoch: 2, isReady: false }, 0);
  assert.equal(a.canSeal, true);
  b.install({ ...AES, key: other, epoch: 2, isReady: true }, 0);
  for (const sealed of [inFlight, seal(a)]) assert.equal(open(b, sealed), DropReason.none);
  assert.equal(open(a, seal(b)), DropReason.none);
  assert.equal(open(b, seal(a)), DropReason.none);
});

test('an unconfirmed end-to-end key survives up to three later key requests', () => {
  for (const later of [1, 3, 4]) {
    const recording = new RecordingAead(aesGcm);
    const [a, b] = ends(recording);
    a.install({ ...AES, key: PAIR_KEY, epoch: 0, isReady: true }, 0);
    b.install({ ...AES, key: PAIR_KEY, epoch: 0, isReady: false }, 0);
    const keyOf = (epoch: number) => ({ ...AES, key: new Uint8Array(32).fill(epoch), epoch });
    for (let i = 1; i <= later; i++) b.install({ ...keyOf(i), isReady: false }, 0);
    assert.equal(b.canSeal, false);
    assert.equal(open(b, seal(a)), later <= 3 ? DropReason.none : DropReason.epochUnknown);
    if (later <= 3) assert.equal(open(a, seal(b)), DropReason.none);
    a.install({ ...keyOf(later), isReady: true }, 0);
    assert.equal(open(b, seal(a)), DropReason.none);
    assert.equal(open(a, seal(b)), DropReason.none);
    a.destroy();
    b.handleTimeout(60_000);
    assert.equal(recording.alive, 2, 'only the sealer and opener of the current key remain');
  }
});

test('the first frame encrypted with a new end-to-end key cannot be replayed', () => {
  const [a, b] = ends();
  for (const epoch of [1, 2]) {
    const key = new Uint8Array(32).fill(epoch);
    a.install({ ...AES, key, epoch, isReady: true }, 0);
    b.install({ ...AES, key, epoch, isReady: false }, 0);
    const first = seal(a);
    assert.equal(open(b, first), DropReason.none);
    assert.equal(open(b, first), DropReason.replayed);
  }
});
