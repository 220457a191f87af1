/** Tests that signatures stop a peer from forging another peer's IPAM messages. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  encodeIpamUnicast,
  HANDSHAKE_SIGNATURE_OFFSETS,
  type RangeHandshakeMessage,
} from '../../../../ipam/peers/message-codec.ts';
import { IpamSignatures } from '../../../../ipam/peers/message-signatures.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import { HostKeys } from '../../../sim/world/host-keys.ts';

const HOST = 1 as PeerName;
const OTHER = 2 as PeerName;
const ATTACKER = 3 as PeerName;
const LEGACY = 4 as PeerName;
const RANGE_CLAIM = { uid: 7n, version: 1n, ring: 5n, owns: [{ start: 256, end: 512 }] };
const HANDSHAKE: RangeHandshakeMessage = {
  epoch: 9n,
  confirms: 0n,
  number: 3n,
  answers: 0n,
  claim: RANGE_CLAIM,
  universe: { start: 0, end: 1024 },
  readiness: 0,
  wantsRing: false,
  wantsClaim: false,
  uses: [],
  wanted: [],
  shared: [],
  transfer: null,
  accepted: null,
};

const keys = new HostKeys();
const signaturesOf = (name: PeerName) => new IpamSignatures(name, { keys: keys.of(name) });
const host = signaturesOf(HOST);
const other = signaturesOf(OTHER);
const attacker = signaturesOf(ATTACKER);

test('a signed IPAM handshake verifies only for its sender and recipient, and only if unmodified', () => {
  const payload = encodeIpamUnicast({ type: 'handshake', handshake: HANDSHAKE });
  host.signHandshake(OTHER, payload);
  assert.ok(other.verifyHandshake(HOST, payload, 0));
  assert.ok(!attacker.verifyHandshake(HOST, payload, 0), 'sent to another peer');
  assert.ok(!other.verifyHandshake(ATTACKER, payload, 0), 'attributed to another sender');
  assert.ok(!other.verifyHandshake(LEGACY, payload, 0), 'from a host without a member identity');
  const changed = payload.slice();
  changed[HANDSHAKE_SIGNATURE_OFFSETS.end + 200] =
    (changed[HANDSHAKE_SIGNATURE_OFFSETS.end + 200] ?? 0) ^ 1;
  assert.ok(!other.verifyHandshake(HOST, changed, 0));
});

test('the signature on an IP range claim covers every field of the claim', () => {
  const signed = host.signClaim(RANGE_CLAIM);
  assert.equal(host.signClaim(RANGE_CLAIM), signed, 'signed once');
  assert.ok(other.verifyClaim(HOST, signed, 0));
  assert.ok(!other.verifyClaim(ATTACKER, signed, 0));
  for (const change of [{ uid: 8n }, { version: 2n }, { ring: 6n }, { owns: [] }]) {
    assert.ok(!other.verifyClaim(HOST, { ...signed, ...change }, 0), Object.keys(change).join());
  }
});

test('IPAM signature checks are rate-limited during a flood of forged messages', () => {
  const receiver = signaturesOf(OTHER);
  const forged = { ...RANGE_CLAIM, signature: new Uint8Array(64) };
  const signed = host.signClaim(RANGE_CLAIM);
  for (let i = 0; i < 10_000; i++) receiver.verifyClaim(HOST, forged, 0);
  assert.ok(
    !receiver.verifyClaim(HOST, signed, 0),
    'a valid claim is dropped too, and must be resent',
  );
  assert.ok(receiver.verifyClaim(HOST, signed, 10));
});
