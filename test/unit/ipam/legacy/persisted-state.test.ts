/** Tests decoding values recorded from the Weave Net 2 database, including truncated ones. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  decodeLegacyAllocations,
  decodeLegacyPeerAddresses,
  decodePeerName,
  legacyStateToSnapshot,
} from '../../../../ipam/legacy/persisted-state.ts';
import { decodeRing } from '../../../../ipam/peers/message-codec.ts';
import { DecodeError } from '../../../../lib/core/errors.ts';
import { formatIpv4Cidr } from '../../../../lib/core/numeric-ipv4.ts';
import { formatPeerName, type PeerName } from '../../../../lib/core/peer-name.ts';
import { loadVectors } from '../../../support/vectors.ts';
import { type RingVector, ringFromVector } from '../ring/ring-vectors.ts';

interface PersistedCase {
  readonly name: string;
  readonly kind: string;
  readonly hex: string;
  readonly decoded: unknown;
}

const all = loadVectors<{ cases: PersistedCase[] }>('ipam/gob.json').cases;
const cases = all.filter(({ kind }) => kind.startsWith('persisted:'));

const READERS: Readonly<Record<string, (bytes: Uint8Array, decoded: unknown) => void>> = {
  'persisted:peername': (bytes, decoded) =>
    assert.deepEqual({ peer: formatPeerName(decodePeerName(bytes)) }, decoded),
  'persisted:ring': (bytes, decoded) =>
    assert.deepEqual(decodeRing(bytes), ringFromVector(decoded as RingVector)),
  'persisted:ownedAddresses': (bytes, decoded) => {
    const holders = decodeLegacyAllocations(bytes).map(({ ident, isContainer, cidrs }) => [
      ident,
      { cidrs: cidrs.map(formatIpv4Cidr), is_container: isContainer },
    ]);
    assert.deepEqual(Object.fromEntries(holders), decoded);
  },
  'persisted:directPeers': (bytes, decoded) =>
    assert.deepEqual({ peers: decodeLegacyPeerAddresses(bytes) }, decoded),
};

test('every kind of value in a Weave Net 2 database is decoded', () => {
  assert.equal(cases.length, 7);
  for (const { kind, hex, decoded } of cases) {
    const read = READERS[kind];
    assert.ok(read, kind);
    read(Buffer.from(hex, 'hex'), decoded);
  }
});

test('a truncated value from a Weave Net 2 database always causes a DecodeError', () => {
  for (const { kind, hex, name } of cases) {
    const bytes = Buffer.from(hex, 'hex');
    for (let length = 0; length < bytes.length; length++) {
      const cut = bytes.subarray(0, length);
      assert.throws(() => READERS[kind]?.(cut, null), DecodeError, `${name} at ${length}`);
    }
  }
});

test('a Weave Net 2 database with an uninitialised IPAM ring has no IPAM state to import', () => {
  const empty = cases.find(({ name }) => name === 'ring before initialisation');
  const ring = decodeRing(Buffer.from(empty?.hex ?? '', 'hex'));
  assert.equal(legacyStateToSnapshot(12 as PeerName, ring, [], 7n), null);
});
