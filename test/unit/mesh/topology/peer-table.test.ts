/**
 * Tests the topology's peer table: merging (against Weave Net 2 vectors), versions, placeholders,
 * garbage collection and limits.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { DecodeError, ProtocolError } from '../../../../lib/core/errors.ts';
import { MAX_PEERS } from '../../../../lib/core/limits.ts';
import { formatPeerName, type PeerName, parsePeerName } from '../../../../lib/core/peer-name.ts';
import { decodeTopology, encodeTopology } from '../../../../mesh/topology/legacy-topology-codec.ts';
import type { PeerEntry } from '../../../../mesh/topology/peer-entry.ts';
import { PeerTable } from '../../../../mesh/topology/peer-table.ts';
import { fc } from '../../../support/fast-check.ts';
import {
  comparable,
  entry,
  fromVector,
  link,
  linkMap,
  seededRandom,
  type VectorPeer,
} from '../../../support/topology.ts';
import { loadVectors } from '../../../support/vectors.ts';

interface ApplyVectors {
  readonly cases: readonly {
    readonly name: string;
    readonly self: string;
    readonly peers_before: readonly VectorPeer[];
    readonly steps: readonly {
      readonly update_hex: string;
      readonly received_names: readonly string[];
      readonly improved_names: readonly string[];
      readonly error: boolean;
      readonly peers_after: readonly VectorPeer[];
    }[];
    readonly short_id_invalidations: number;
    readonly removed_by_gc: readonly string[];
    readonly peers_after_gc: readonly VectorPeer[];
  }[];
  readonly short_id_ownership: {
    readonly self: string;
    readonly self_short_id: number;
    readonly steps: readonly {
      readonly name: string;
      readonly update_hex: string;
      readonly owners_after: Readonly<Record<string, string>>;
      readonly invalidations: number;
    }[];
  };
}

const vectors = loadVectors<ApplyVectors>('topology-apply.json');

function newTopology(self: Partial<PeerEntry> = {}): PeerTable {
  const { name, nickname, uid, shortId } = entry(1, { uid: 100n, ...self });
  return new PeerTable(
    { localPeer: { name, nickname, uid, shortId } },
    { random: seededRandom(1) },
  );
}

/** Builds a peer table with the given entries, using only its public methods. */
function topologyOf(self: PeerName, peers: readonly PeerEntry[]): PeerTable {
  const own = peers.find((peer) => peer.name === self)!;
  const topology = newTopology(own);
  topology.applyUpdate(encodeTopology(peers.filter((peer) => peer !== own)));
  for (const item of own.connections.values()) {
    topology.addConnection(item);
    if (item.established) topology.setEstablished(item.remotePeer, true);
  }
  if (topology.self.version < own.version) {
    const former = { ...own, uid: own.uid + 1n, version: own.version - 1n };
    topology.applyUpdate(encodeTopology([former]));
  }
  assert.deepEqual(comparable(topology.peers.values()), comparable(peers));
  return topology;
}

const texts = (names: Iterable<PeerName>) => [...names].sort((a, b) => a - b).map(formatPeerName);

for (const item of vectors.cases) {
  test(`merges topology updates the same way as Weave Net 2: ${item.name}`, () => {
    const self = parsePeerName(item.self);
    const topology = topologyOf(self, item.peers_before.map(fromVector));
    // Weave Net 2 accepts this truncated update, but v3 rejects it (C4).
    const strict = item.name === 'truncated_between_summary_and_connections';
    const randomShortId = item.name === 'collision_lower_name';
    for (const step of item.steps) {
      const payload = Uint8Array.fromHex(step.update_hex);
      if (step.error || strict) {
        const before = comparable(topology.peers.values());
        assert.throws(() => topology.applyUpdate(payload), DecodeError);
        assert.deepEqual(comparable(topology.peers.values()), before);
        continue;
      }
      const result = topology.applyUpdate(payload);
      assert.deepEqual(texts(result.receivedPeers), step.received_names);
      assert.deepEqual(texts(result.updatedPeers), step.improved_names);
      const after = step.peers_after.map(fromVector).map((peer) => {
        // Unlike Weave Net 2, v3 raises its own version to override a forged entry about itself.
        if (item.name === 'own_same_uid_higher_version' && peer.name === self) {
          assert.ok(topology.self.version > peer.version);
          return { ...peer, version: topology.self.version };
        }
        if (!randomShortId || peer.name !== self) return peer;
        assert.notEqual(topology.self.shortId, fromVector(item.peers_before[0]!).shortId);
        return { ...peer, shortId: topology.self.shortId };
      });
      assert.deepEqual(comparable(topology.peers.values()), comparable(after));
    }
    if (strict) return;
    assert.deepEqual(texts(topology.collectGarbage().removed), item.removed_by_gc);
    const names = item.peers_after_gc.map((peer) => parsePeerName(peer.name));
    assert.deepEqual(texts(topology.peers.keys()), texts(names));
  });
}

test('short peer ID collisions are resolved as in the Weave Net 2 test vectors', () => {
  const { self, self_short_id: shortId, steps } = vectors.short_id_ownership;
  const topology = newTopology({ name: parsePeerName(self), shortId });
  for (const step of steps) {
    topology.applyUpdate(Uint8Array.fromHex(step.update_hex));
    for (const [id, owner] of Object.entries(step.owners_after)) {
      const found = topology.shortIds.ownerOf(Number(id));
      assert.equal(found === null ? '' : formatPeerName(found), owner, `${step.name}: ${id}`);
    }
  }
});

test('the version of the local topology entry is incremented when a connection is added, established or removed', () => {
  const topology = newTopology();
  topology.addFromHandshake(2 as PeerName, 'two', 7n, 9);
  topology.addConnection(link(2));
  assert.equal(topology.self.version, 1n);
  assert.equal(topology.self.connections.get(2 as PeerName)?.established, false);
  assert.equal(topology.setEstablished(2 as PeerName, true), true);
  assert.equal(topology.setEstablished(2 as PeerName, true), false);
  assert.equal(topology.self.version, 2n);
  assert.equal(topology.self.connections.get(2 as PeerName)?.established, true);
  assert.equal(topology.removeConnection(2 as PeerName), true);
  assert.equal(topology.removeConnection(2 as PeerName), false);
  assert.equal(topology.setEstablished(2 as PeerName, true), false);
  assert.equal(topology.self.version, 3n);
});

test('a handshake adds a peer to the topology but does not overwrite an existing complete entry', () => {
  const topology = newTopology();
  const created = topology.addFromHandshake(2 as PeerName, 'two', 7n, 9);
  assert.equal(created, false, 'whether the UID has changed');
  assert.equal(topology.peers.get(2 as PeerName)?.version, 0n);
  const again = topology.addFromHandshake(2 as PeerName, 'renamed', 8n, 10);
  assert.equal(again, true, 'whether the UID has changed');
  assert.equal(topology.peers.get(2 as PeerName)?.nickname, 'two');

  topology.applyUpdate(encodeTopology([entry(2, { connections: linkMap([link(3)]) })]));
  assert.equal(topology.peers.get(3 as PeerName)?.uid, 0n);
  const filled = topology.addFromHandshake(3 as PeerName, 'three', 5n, 11);
  assert.equal(filled, true, 'whether the UID has changed');
  assert.equal(topology.peers.get(3 as PeerName)?.nickname, 'three');
  assert.equal(topology.shortIds.ownerOf(11), 3);
});

test('a nickname from a handshake is truncated to the maximum length', () => {
  const topology = newTopology();
  topology.addFromHandshake(2 as PeerName, 'n'.repeat(60_000), 7n, null);
  assert.equal(topology.peers.get(2 as PeerName)?.nickname.length, 253);
});

test('the local peer picks a new short ID when a peer with a lower name uses the same ID', () => {
  const topology = newTopology({ name: 5 as PeerName, shortId: 70 });
  topology.addFromHandshake(2 as PeerName, 'two', 7n, 70);
  assert.notEqual(topology.self.shortId, 70);
  assert.equal(topology.self.version, 1n);
  assert.equal(topology.shortIds.ownerOf(topology.self.shortId!), 5);
});

test('when no short ID is free, a peer keeps its conflicting short ID until another becomes available', () => {
  const topology = newTopology({ name: 9999 as PeerName, shortId: 0 });
  const peers = Array.from({ length: 4096 }, (_, id) => entry(id + 1, { shortId: id }));
  const update = topology.applyUpdate(encodeTopology(peers));
  assert.equal(update.hasOwnEntryChanged, false);
  assert.equal(topology.self.shortId, 0);
  topology.addConnection(link(1));
  const collected = topology.collectGarbage();
  assert.equal(collected.removed.length, 4095);
  assert.equal(collected.hasOwnEntryChanged, true);
  assert.ok(topology.shortIds.owns(9999 as PeerName, topology.self.shortId));
});

test('topology garbage collection keeps neighbours and every peer reachable through them', () => {
  const topology = newTopology();
  const peers = [
    entry(2, { connections: linkMap([link(3, { established: false })]) }),
    entry(3),
    entry(4, { connections: linkMap([link(5)]) }),
    entry(6, { connections: linkMap([link(1)]) }),
  ];
  topology.applyUpdate(encodeTopology(peers));
  topology.addConnection(link(2));
  topology.addConnection(link(4));
  assert.deepEqual(topology.collectGarbage().removed, [6]);
  assert.deepEqual(topology.collectGarbage().removed, []);
  topology.removeConnection(4 as PeerName);
  assert.deepEqual([...topology.collectGarbage().removed].sort(), [4, 5]);
  topology.removeConnection(2 as PeerName);
  assert.deepEqual([...topology.collectGarbage().removed].sort(), [2, 3]);
  assert.deepEqual([...topology.peers.keys()], [1]);
});

test('encoding a topology update omits unknown peers and yields no bytes if all are unknown', () => {
  const topology = newTopology();
  assert.equal(topology.encode([7 as PeerName]).length, 0);
  const decoded = decodeTopology(topology.encode([7 as PeerName, 1 as PeerName]));
  assert.deepEqual(comparable(decoded), comparable([topology.self]));
});

test('short IDs wider than 12 bits are relayed unchanged', () => {
  const topology = newTopology();
  topology.applyUpdate(encodeTopology([entry(2, { shortId: 60000 })]));
  assert.equal(decodeTopology(topology.encode([2 as PeerName]))[0]?.shortId, 60000);
});

test('the version of the local topology entry does not overflow at 2^64 - 1', () => {
  const topology = newTopology();
  const former = entry(1, { uid: 5n, version: 2n ** 64n - 1n });
  topology.applyUpdate(encodeTopology([former]));
  assert.equal(topology.self.version, 2n ** 64n - 1n);
  topology.addConnection(link(2));
  assert.equal(topology.self.version, 2n ** 64n - 1n);
});

for (const [what, made] of [
  ['a newer version', { uid: 100n, version: 1_000n }],
  ['the maximum version', { uid: 100n, version: 2n ** 64n - 1n }],
  ['the maximum version and a higher UID', { uid: 2n ** 63n, version: 2n ** 64n - 1n }],
] as const) {
  for (const isShort of [false, true]) {
    const form = isShort ? 'compact' : 'legacy';
    test(`a peer overrides a forged copy of its own topology entry that has ${what} (${form} encoding)`, () => {
      const local = newTopology();
      const other = newTopology({ name: 2 as PeerName, uid: 7n });
      const ownName = 1 as PeerName;
      const ownEntry = (): unknown => other.peers.get(1 as PeerName);
      other.applyUpdate(encodeTopology([entry(1, made)]));
      const told = isShort ? other.encodeCompact([ownName], true) : other.encode([ownName]);
      assert.equal(local.applyUpdate(told).hasOwnEntryChanged, true);
      assert.equal(
        local.applyUpdate(told).hasOwnEntryChanged,
        false,
        'the entry is overridden only once',
      );
      for (const target of [2, 3]) {
        local.addConnection(link(target));
        other.applyUpdate(isShort ? local.encodeCompact([ownName], true) : local.encode([ownName]));
        const seen = ownEntry() as PeerEntry;
        assert.ok(seen.connections.has(target as PeerName), `the link to ${target} is accepted`);
      }
    });
  }
}

test('a topology update that exceeds the peer limit is rejected as a whole', () => {
  const topology = newTopology();
  const targets = Array.from({ length: MAX_PEERS - 1 }, (_, i) => link(1000 + i));
  const update = encodeTopology([entry(2, { connections: linkMap(targets) })]);
  assert.throws(() => topology.applyUpdate(update), { code: 'too-many-peers' });
  assert.equal(topology.peers.size, 1);
  assert.equal(topology.counters['topology-updates-refused'], 1);
  const fitting = encodeTopology([entry(2, { connections: linkMap(targets.slice(1)) })]);
  topology.applyUpdate(fitting);
  assert.equal(topology.isFull, true);
  assert.throws(() => topology.addFromHandshake(3 as PeerName, '', 1n, null), ProtocolError);
});

test("a name conflict is reported if a newer topology entry has this peer's name but a different UID", () => {
  const topology = newTopology();
  const rival = (version: bigint) => encodeTopology([entry(1, { uid: 5n, version })]);
  assert.equal(
    topology.applyUpdate(rival(topology.self.version + 1n)).conflictingOwnEntry?.uid,
    5n,
  );
  assert.equal(topology.applyUpdate(rival(topology.self.version - 1n)).conflictingOwnEntry, null);
});

/** Random sequences of updates for peers 2 to 5. The local peer is 1. */
const updates = fc.array(
  fc.array(
    fc.record({
      name: fc.integer({ min: 2, max: 5 }),
      version: fc.bigInt({ min: 1n, max: 6n }),
    }),
    { maxLength: 4 },
  ),
  { maxLength: 5 },
);

/**
 * Encodes entries whose content is derived from their name and version, so that equal versions
 * never conflict.
 */
function payloadOf(records: readonly { name: number; version: bigint }[]) {
  const peers = records.map(({ name, version }) => {
    const targets = [1, 2, 3, 4, 5, 6].filter(
      (target) => target !== name && (Number(version) * 7 + name * 3 + target) % 3 === 0,
    );
    const shortId = Number(version) % 3 === 0 ? null : (name + Number(version)) % 4;
    return entry(name, { version, shortId, connections: linkMap(targets.map((t) => link(t))) });
  });
  return encodeTopology(peers);
}

const others = (topology: PeerTable) =>
  comparable([...topology.peers.values()].filter((peer) => peer.name !== topology.self.name));

test('topology updates are idempotent and independent of order', async () => {
  await fc.assert(
    fc.property(updates, fc.integer(), (list, seed) => {
      const payloads = list.map(payloadOf);
      const forward = newTopology({ shortId: 3 });
      for (const payload of payloads) forward.applyUpdate(payload);
      for (const payload of payloads) {
        const before = comparable(forward.peers.values());
        const again = forward.applyUpdate(payload);
        assert.equal(again.updatedPeers.size, 0);
        assert.deepEqual(comparable(forward.peers.values()), before);
      }
      const random = seededRandom(seed);
      const shuffled = payloads.map((p) => [random.float(), p] as const).sort(([a], [b]) => a - b);
      const other = newTopology({ shortId: 3 });
      for (const [, payload] of shuffled) other.applyUpdate(payload);
      // Placeholders created by a superseded version remain until garbage collection.
      forward.addConnection(link(2));
      other.addConnection(link(2));
      forward.addFromHandshake(2 as PeerName, '', 1n, null);
      other.addFromHandshake(2 as PeerName, '', 1n, null);
      forward.collectGarbage();
      other.collectGarbage();
      assert.deepEqual(others(forward), others(other));
      for (const id of [0, 1, 2]) {
        assert.equal(forward.shortIds.ownerOf(id), other.shortIds.ownerOf(id));
      }
      assert.ok(forward.shortIds.owns(1 as PeerName, forward.self.shortId));
    }),
    { numRuns: 300 },
  );
});

test('two peer tables converge after exchanging their full state', async () => {
  await fc.assert(
    fc.property(updates, updates, (left, right) => {
      const a = newTopology();
      const b = newTopology({ name: 6 as PeerName });
      for (const payload of left.map(payloadOf)) a.applyUpdate(payload);
      for (const payload of right.map(payloadOf)) b.applyUpdate(payload);
      b.applyUpdate(a.encode(a.peers.keys()));
      a.applyUpdate(b.encode(b.peers.keys()));
      assert.deepEqual(comparable(a.peers.values()), comparable(b.peers.values()));
      a.collectGarbage();
      for (const peer of a.peers.values()) {
        for (const target of peer.connections.keys()) assert.ok(a.peers.has(target));
      }
    }),
    { numRuns: 200 },
  );
});
