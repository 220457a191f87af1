/**
 * Tests ring operations (initial split, grants, transfers, free counts and lookups) against Weave
 * Net 2 vectors.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { PEER_LEAVE_VERSION_INCREMENT, Ring } from '../../../../ipam/ring/ring.ts';
import { parseIpv4 } from '../../../../lib/core/numeric-ipv4.ts';
import { formatPeerName, type PeerName, parsePeerName } from '../../../../lib/core/peer-name.ts';
import { SeededRandom } from '../../../sim/world/seeded-random.ts';
import { loadVectors } from '../../../support/vectors.ts';
import {
  formatRingEntries,
  type RangeVector,
  type RingVector,
  rangeFromVector,
  ringFromVector,
} from './ring-vectors.ts';

interface RingOps {
  division: { start: string; end: string; peers: string[]; ring: RingVector }[];
  grants: {
    name: string;
    before: RingVector;
    after?: RingVector;
    panic?: string;
    grant: { start: string; end: string; to: string };
    owned_by_us: RangeVector[];
    owned_by_them: RangeVector[];
  }[];
  transfers: {
    name: string;
    before: RingVector;
    after: RingVector;
    from: string;
    to: string;
    new_ranges: RangeVector[] | null;
  }[];
  report_free: {
    name: string;
    before: RingVector;
    after?: RingVector;
    free: Record<string, number>;
    updated?: boolean;
    panic?: string;
  }[];
  ownership: {
    ring: RingVector;
    owner: Record<string, string>;
    owned_by_us: RangeVector[];
    owned_by_0b: RangeVector[];
    all_range_info: { peer: string; range: RangeVector; version: number }[];
  }[];
  choose_peers: {
    ring: RingVector;
    start: string;
    end: string;
    candidates: string[];
    first_choice_frequency_about: Record<string, number>;
  }[];
}

const ops = loadVectors<RingOps>('ipam/ring-ops.json');

function load(text: RingVector): Ring {
  const state = ringFromVector(text);
  const ring = new Ring({ start: state.start, end: state.end }, state.peer);
  ring.install(state.entries, state.seeds);
  return ring;
}

const expectEntries = (ring: Ring, text: RingVector, name: string): void =>
  assert.deepEqual(
    formatRingEntries(ring.entries),
    formatRingEntries(ringFromVector(text).entries),
    name,
  );

test('the initial split of the allocation range matches Weave Net 2', () => {
  for (const { start, end, peers, ring: expected } of ops.division) {
    const ring = new Ring(rangeFromVector([start, end]), parsePeerName(expected.peer));
    ring.divideAmong(peers.map(parsePeerName));
    expectEntries(ring, expected, peers.join(' '));
    assert.deepEqual(ring.seeds.map(formatPeerName), expected.seeds);
  }
});

test('granting an IP range to a peer updates the IPAM ring the same way as in Weave Net 2', () => {
  for (const { name, before, after, grant, ...owned } of ops.grants) {
    const ring = load(before);
    const range = rangeFromVector([grant.start, grant.end]);
    const to = parsePeerName(grant.to);
    if (after === undefined) {
      assert.throws(() => ring.grantRange(range, to), name);
      continue;
    }
    ring.grantRange(range, to);
    expectEntries(ring, after, name);
    assert.deepEqual(
      ring.rangesOf(parsePeerName(before.peer)),
      owned.owned_by_us.map(rangeFromVector),
    );
    assert.deepEqual(ring.rangesOf(to), owned.owned_by_them.map(rangeFromVector), name);
  }
});

test('transferring the ranges of a peer updates the ring the same way as in Weave Net 2', () => {
  for (const { name, before, after, from, to, new_ranges: expected } of ops.transfers) {
    const ring = load(before);
    const taken = ring.transferAll(
      parsePeerName(from),
      parsePeerName(to),
      PEER_LEAVE_VERSION_INCREMENT,
    );
    expectEntries(ring, after, name);
    assert.deepEqual(taken, (expected ?? []).map(rangeFromVector), name);
  }
});

test('reporting free address counts updates the ring the same way as in Weave Net 2', () => {
  for (const { name, before, after, free, updated } of ops.report_free) {
    // Skip the vectors in which Weave Net 2 panics because a count is reported for another peer's
    // range.
    if (after === undefined) continue;
    const ring = load(before);
    const changed = ring.updateFreeCounts(({ start }) => {
      const entry = Object.entries(free).find(([token]) => parseIpv4(token) === start);
      return entry?.[1] ?? 0;
    });
    assert.equal(changed, updated, name);
    expectEntries(ring, after, name);
  }
});

test('range owner lookups match Weave Net 2', () => {
  for (const vector of ops.ownership) {
    const ring = load(vector.ring);
    for (const [address, owner] of Object.entries(vector.owner)) {
      assert.equal(ring.ownerOf(parseIpv4(address)), parsePeerName(owner), address);
    }
    const us = parsePeerName(vector.ring.peer);
    assert.deepEqual(ring.rangesOf(us), vector.owned_by_us.map(rangeFromVector));
    assert.deepEqual(ring.rangesOf(0x0b as PeerName), vector.owned_by_0b.map(rangeFromVector));
    const infos = ring
      .ranges()
      .map((r) => `${r.start} ${r.end} ${r.peer} ${r.version}`)
      .sort();
    const expected = vector.all_range_info.map(({ range, peer, version }) => {
      const { start, end } = rangeFromVector(range);
      return `${start} ${end} ${parsePeerName(peer)} ${version}`;
    });
    assert.deepEqual(infos, expected.sort());
  }
});

test('donor peers for address space are selected with about the same probabilities as in Weave Net 2', () => {
  const random = new SeededRandom(5);
  for (const vector of ops.choose_peers) {
    const ring = load(vector.ring);
    const range = rangeFromVector([vector.start, vector.end]);
    const firsts = new Map<string, number>();
    const runs = 4000;
    // Weave Net 2 finds no owner for addresses before the first token, where the last range wraps
    // around.
    if (range.end <= (ring.entries[0]?.token ?? 0)) {
      assert.deepEqual(vector.candidates, []);
      assert.deepEqual(ring.peersToAsk(range, random), [ring.ownerOf(range.start)]);
      continue;
    }
    for (let i = 0; i < runs; i++) {
      const peers = ring.peersToAsk(range, random).map(formatPeerName);
      assert.deepEqual([...peers].sort(), [...vector.candidates].sort());
      if (peers[0] !== undefined) firsts.set(peers[0], (firsts.get(peers[0]) ?? 0) + 1);
    }
    for (const [peer, share] of Object.entries(vector.first_choice_frequency_about)) {
      assert.ok(Math.abs((firsts.get(peer) ?? 0) / runs - share) < 0.05, peer);
    }
  }
});
