/**
 * Tests the IPAM gossip codec with payloads from Weave Net 2 and other gob encoders, and with v3
 * extensions.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  decodeIpamState,
  decodeIpamUnicast,
  encodeIpamState,
  encodeIpamUnicast,
  type IpamGossipState,
  type IpamUnicastMessage,
} from '../../../../ipam/peers/message-codec.ts';
import { MAX_PAXOS_VOTERS } from '../../../../ipam/ring/paxos.ts';
import { DecodeError } from '../../../../lib/core/errors.ts';
import { GobDecoder, gob } from '../../../../lib/core/gob/index.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import { loadVectors } from '../../../support/vectors.ts';
import { rangeFromVector } from '../ring/ring-vectors.ts';
import {
  type GossipStateVector,
  gossipStateFromVector,
  gossipStateToVector,
} from '../state-text.ts';

interface UnicastText {
  readonly type: string;
  readonly state?: GossipStateVector;
  readonly range?: { readonly start: string; readonly end: string };
}

interface GobCase {
  readonly name: string;
  readonly kind: string;
  readonly hex: string;
  readonly rejected_with?: string;
  readonly decoded?: GossipStateVector & UnicastText;
}

const { cases, other_encoders: others } = loadVectors<{
  cases: GobCase[];
  other_encoders: GobCase[];
}>('ipam/gob.json');

const bytesOf = (hex: string): Uint8Array => Buffer.from(hex, 'hex');

/** Serialises a value as JSON with sorted object keys. */
function normal(value: unknown): string {
  return JSON.stringify(value, (_key, inner: unknown) =>
    inner !== null && typeof inner === 'object' && !Array.isArray(inner)
      ? Object.fromEntries(Object.entries(inner).sort(([a], [b]) => (a < b ? -1 : 1)))
      : inner,
  );
}

/**
 * Serialises an expected value. The decoder percent-encodes the vectors' one non-ASCII nickname.
 */
const withSafeNickname = (value: unknown): string => normal(value).replace('höst', 'h%C3%B6st');

function unicastText(message: IpamUnicastMessage | null): unknown {
  if (message === null) return null;
  if (message.type === 'ring-update') {
    return { type: 'ring_update', state: gossipStateToVector(message.state) };
  }
  if (message.type === 'handshake') return message;
  return { type: message.type.replace('-', '_'), range: message.range };
}

function expectedUnicast(text: UnicastText): unknown {
  if (text.state !== undefined) return text;
  const { type, range } = text;
  return {
    type: type === 'space_request_denied' ? 'denied' : type,
    range: rangeFromVector([range?.start ?? '', range?.end ?? '']),
  };
}

for (const [which, list] of [
  ['Weave Net 2', cases],
  ['other encoders', others],
] as const) {
  test(`IPAM gossip payloads from ${which} are decoded`, () => {
    for (const { name, kind, hex, decoded, rejected_with: rejected } of list) {
      if (kind === 'gossip_state') {
        if (decoded === undefined) {
          assert.ok(rejected, name);
          assert.throws(() => decodeIpamState(bytesOf(hex)), DecodeError, name);
        } else
          assert.equal(
            normal(gossipStateToVector(decodeIpamState(bytesOf(hex)))),
            withSafeNickname(decoded),
            name,
          );
      } else if (kind === 'unicast') {
        const actual = unicastText(decodeIpamUnicast(bytesOf(hex)));
        assert.equal(
          normal(actual),
          withSafeNickname(expectedUnicast(decoded as UnicastText)),
          name,
        );
      }
    }
  });
}

/** Returns the last value in a gob payload as hex, without the type definitions. */
function payloadValue(payload: Uint8Array): string {
  let rest = payload;
  let value = rest;
  while (rest.length > 0) {
    const first = rest[0] as number;
    const width = first < 128 ? 0 : 256 - first;
    const length = width === 0 ? first : rest.slice(1, 1 + width).reduce((n, b) => n * 256 + b, 0);
    value = rest.slice(1 + width, 1 + width + length);
    rest = rest.slice(1 + width + length);
  }
  // Strip the leading type ID, which differs between processes.
  return Buffer.from(value).toString('hex').replace(/^ff../, '');
}

test('encoded IPAM gossip state matches the values written by Weave Net 2', () => {
  for (const { name, kind, hex, decoded } of cases) {
    if (kind !== 'gossip_state' || decoded === undefined) continue;
    const state = decodeIpamState(bytesOf(hex));
    const nicknames = new Map(
      [...state.nicknames].map(([peer, text]) => [peer, decodeURIComponent(text)]),
    );
    const written = encodeIpamState({ ...state, nicknames });
    // Weave Net 2 never omits the nickname map, and this encoder writes a missing map as an empty
    // one.
    if (state.nicknames.size > 0) {
      assert.equal(payloadValue(written), payloadValue(bytesOf(hex)), name);
    }
    assert.deepEqual(decodeIpamState(written), state, name);
  }
});

test('an encoded request for address space matches Weave Net 2 byte for byte, apart from gob type IDs', () => {
  const range = rangeFromVector(['10.32.0.0', '10.48.0.0']);
  const payload = encodeIpamUnicast({ type: 'space-request', range });
  assert.equal(payload[0], 0);
  assert.equal(payloadValue(payload.slice(1)), '01fc0a20000001fc0a30000000');
});

const healing = {
  v3Peers: new Set([1, 2] as PeerName[]),
  ballot: { step: 'refuse', target: 3 as PeerName, round: 2n ** 63n, reason: 'restarting' },
  claim: {
    uid: 5n,
    version: 6n,
    ring: 7n,
    owns: [{ start: 256, end: 2 ** 32 }],
    signature: Uint8Array.of(1, 2),
  },
} as const;

test('v3 IPAM fields survive a round trip and are ignored by a legacy decoder', () => {
  const ring = cases.find(({ name }) => name === 'ring right after the election');
  const state: IpamGossipState = {
    ...gossipStateFromVector(ring?.decoded as GossipStateVector),
    v3: healing,
  };
  assert.deepEqual(decodeIpamState(encodeIpamState(state)), state);
  const legacySchema = gob.struct('gossipState', {
    Now: gob.int64,
    Nicknames: gob.map(gob.uint48, gob.string),
  });
  const { Nicknames } = new GobDecoder(encodeIpamState(state)).next(legacySchema);
  assert.deepEqual(Nicknames, state.nicknames);
});

test('empty or unrecognised IPAM messages decode to null', () => {
  assert.equal(decodeIpamUnicast(new Uint8Array()), null);
  assert.equal(decodeIpamUnicast(Uint8Array.of(77, 1, 2, 3)), null);
});

test('a range that ends at 255.255.255.255 survives the 32-bit wire encoding', () => {
  const range = { start: 0xffff0000, end: 2 ** 32 };
  assert.deepEqual(decodeIpamUnicast(encodeIpamUnicast({ type: 'denied', range })), {
    type: 'denied',
    range,
  });
});

test('Paxos state that lists more peers than the voter limit is rejected', () => {
  const voteFor = (count: number, voters = 1): Uint8Array => {
    const proposer = { name: 1 as PeerName, uid: 1n };
    const origin = { round: 1n, proposer };
    const value = Array.from({ length: count }, (_, i) => (i + 1) as PeerName);
    const claims = { promise: origin, accepted: origin, acceptedValue: { value, origin } };
    const paxos = Array.from({ length: voters }, () => ({ node: proposer, claims }));
    return encodeIpamState({ nowSeconds: 0n, nicknames: new Map(), paxos, ring: null, v3: null });
  };
  assert.equal(decodeIpamState(voteFor(MAX_PAXOS_VOTERS)).paxos?.length, 1);
  assert.throws(() => decodeIpamState(voteFor(MAX_PAXOS_VOTERS + 1)), { code: 'gob-count' });
  // Too many votes are rejected before they are decoded, because decoding them is expensive.
  assert.throws(() => decodeIpamState(voteFor(0, MAX_PAXOS_VOTERS + 1)), { code: 'gob-count' });
});

test('an empty address range causes a decode error', () => {
  const empty = encodeIpamUnicast({ type: 'denied', range: { start: 5, end: 5 } });
  assert.throws(() => decodeIpamUnicast(empty), { code: 'ipam-range-empty' });
});
