/**
 * Tests incremental topology updates, and the fallback to a complete entry when a delta cannot be
 * applied.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { DecodeError } from '../../../../lib/core/errors.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import {
  decodeCompactTopology,
  type TopologyEntryUpdate,
} from '../../../../mesh/topology/compact-topology-codec.ts';
import { PeerTable } from '../../../../mesh/topology/peer-table.ts';
import { forSeeds, type SeededRandom } from '../../../sim/world/seeded-random.ts';
import {
  comparable,
  encodeCompactTopology,
  entry,
  link,
  linkMap,
  seededRandom,
} from '../../../support/topology.ts';

const OWNER = 1 as PeerName;
const READER = 900 as PeerName;

const tableOf = (name: PeerName, uid = 5n): PeerTable =>
  new PeerTable(
    { localPeer: { name, nickname: `n${name}`, uid, shortId: name } },
    { random: seededRandom(1) },
  );

function changeLink(table: PeerTable, random: SeededRandom): void {
  const remotePeer = (2 + random.below(30)) as PeerName;
  const kind = random.below(3);
  if (kind === 0) table.removeConnection(remotePeer);
  else if (kind === 1) table.setEstablished(remotePeer, random.chance(0.8));
  else {
    const remoteTcpAddr = random.chance(0.2) ? '[fd00::1]:1' : `10.0.0.${remotePeer}:6783`;
    table.addConnection({ remotePeer, remoteTcpAddr, outbound: random.chance(0.5) });
  }
}

test('full topology entries and deltas survive a round trip, while corrupt ones throw only DecodeError', () => {
  const changedLinks = [
    link(7, { remoteTcpAddr: '192.0.2.1:6783' }),
    link(8, { remoteTcpAddr: '[fd00::1]:6783', established: false }),
    link(2 ** 47 + 5, { remoteTcpAddr: '', outbound: false }),
  ];
  const complete = entry(3, {
    nickname: 'drei%20%E2%82%AC',
    shortId: null,
    connections: linkMap(changedLinks),
  });
  const { name } = complete;
  const updates: TopologyEntryUpdate[] = [
    { kind: 'complete', entry: complete },
    {
      kind: 'changes',
      name,
      truncatedUid: 65_535,
      version: 2n ** 64n - 1n,
      baseVersion: 7n,
      changedLinks,
      removedLinks: [9 as PeerName],
      checksum: 2 ** 32 - 1,
    },
  ];
  const payload = encodeCompactTopology(updates);
  assert.deepEqual(decodeCompactTopology(payload), updates);
  const random = seededRandom(3);
  for (let i = 0; i < 3000; i++) {
    const bytes = payload.slice(0, 1 + Math.floor(random.float() * payload.length));
    bytes[1 + Math.floor(random.float() * (bytes.length - 1))] = Math.floor(random.float() * 256);
    try {
      decodeCompactTopology(bytes);
    } catch (error) {
      assert.ok(error instanceof DecodeError, String(error));
    }
  }
});

test('the topology decoder can skip an entry that it already has and still decode references to that entry', () => {
  forSeeds(9400, 200, (random) => {
    const updates = Array.from({ length: 8 }, (_, index): TopologyEntryUpdate => {
      const links = Array.from({ length: random.below(6) }, () => {
        const remotePeer = 1 + random.below(9);
        const host = random.chance(0.8) ? `10.0.0.${remotePeer}` : `[fd00::${random.below(9)}]`;
        const remoteTcpAddr = `${host}:${random.chance(0.7) ? 6783 : random.below(65_536)}`;
        return link(remotePeer, { remoteTcpAddr, outbound: random.chance(0.5) });
      });
      const connections = linkMap(links);
      const name = (1 + index) as PeerName;
      if (random.chance(0.5)) return { kind: 'complete', entry: entry(name, { connections }) };
      const removedLinks = [(20 + random.below(9)) as PeerName].filter(() => random.chance(0.5));
      const change = { truncatedUid: 1, version: 9n, baseVersion: 7n, checksum: 5 };
      return {
        kind: 'changes',
        name,
        ...change,
        changedLinks: [...connections.values()],
        removedLinks,
      };
    });
    const nameOf = (update: TopologyEntryUpdate) =>
      update.kind === 'complete' ? update.entry.name : update.name;
    const known = new Set(updates.map(nameOf).filter(() => random.chance(0.5)));
    const rest = decodeCompactTopology(encodeCompactTopology(updates), ({ name }) =>
      known.has(name),
    );
    const expected = updates.filter((update) => !known.has(nameOf(update)));
    assert.deepEqual(rest, expected);
  });
});

test('a peer either applies a topology delta correctly or requests the complete entry', () => {
  let applied = 0;
  let asked = 0;
  let bytes = 0;
  let whole = 0;
  forSeeds(9300, 40, (random) => {
    const owner = tableOf(OWNER);
    const reader = tableOf(READER);
    for (let remote = 2; remote < 32; remote++) {
      const remoteTcpAddr = `10.0.0.${remote}:6783`;
      owner.addConnection({ remotePeer: remote as PeerName, remoteTcpAddr, outbound: true });
    }
    for (let round = 0; round < 40; round++) {
      for (let i = random.below(4); i >= 0; i--) changeLink(owner, random);
      owner.noteAnnounced([OWNER], 0);
      if (random.chance(0.3)) continue;
      const payload = owner.encodeCompact([OWNER], false);
      const { peersNeedingFullEntry } = reader.applyUpdate(payload);
      bytes += payload.length;
      whole += owner.encode([OWNER]).length;
      if (peersNeedingFullEntry.size > 0) {
        asked++;
        assert.deepEqual(peersNeedingFullEntry, new Set([OWNER]));
        reader.applyUpdate(owner.encodeCompact([OWNER], true));
      } else applied++;
      const there = owner.self;
      const here = reader.peers.get(OWNER);
      assert.deepEqual(comparable([here as typeof there]), comparable([there]));
    }
  });
  assert.ok(asked > 0 && asked < applied / 10, `${asked} asked, ${applied} applied`);
  assert.ok(bytes < whole / 5, `${bytes} bytes instead of ${whole}`);
});

test("a topology delta sent before a peer restarted is not applied to the peer's current entry", () => {
  const before = tableOf(OWNER, 5n);
  const after = tableOf(OWNER, 6n);
  const reader = tableOf(READER);
  for (const table of [before, after]) {
    for (let remote = 2; remote < 12; remote++) {
      const remoteTcpAddr = `10.0.0.${remote}:${table === after ? 1 : 2}`;
      table.addConnection({ remotePeer: remote as PeerName, remoteTcpAddr, outbound: true });
      table.noteAnnounced([OWNER], 0);
    }
  }
  reader.applyUpdate(after.encodeCompact([OWNER], true));
  before.removeConnection(5 as PeerName);
  before.noteAnnounced([OWNER], 0);
  const { peersNeedingFullEntry, updatedPeers } = reader.applyUpdate(
    before.encodeCompact([OWNER], false),
  );
  assert.deepEqual([peersNeedingFullEntry.size, updatedPeers.size], [1, 0]);
  assert.equal(reader.peers.get(OWNER)?.connections.size, 10);
});

function connect(table: PeerTable, ...peers: readonly number[]): void {
  for (const peer of peers) {
    const remotePeer = peer as PeerName;
    table.addConnection({ remotePeer, remoteTcpAddr: '10.0.0.1:6783', outbound: true });
  }
}

test('a new nickname reaches the peers behind a relay', () => {
  const owner = tableOf(OWNER);
  const relay = tableOf(800 as PeerName);
  const reader = tableOf(READER);
  const announce = (): void => {
    for (const [from, to] of [
      [owner, relay],
      [relay, reader],
    ] as const) {
      from.noteAnnounced([OWNER], 0);
      to.applyUpdate(from.encodeCompact([OWNER], false));
    }
  };
  connect(owner, 2, 3, 4);
  announce();
  owner.rename('renamed');
  announce();
  assert.equal(reader.peers.get(OWNER)?.nickname, 'renamed');
});

test('a dead peer that only an outdated entry links to does not stay in the table', () => {
  const owner = tableOf(OWNER);
  const reader = tableOf(READER);
  connect(reader, OWNER);
  connect(owner, READER, 7);
  const outdated = owner.encode([OWNER]);
  owner.removeConnection(7 as PeerName);
  for (const payload of [owner.encode([OWNER]), outdated]) {
    reader.applyUpdate(payload);
    reader.collectGarbage();
  }
  assert.deepEqual([...reader.peers.keys()], [READER, OWNER]);
});

test('an update cannot make the table copy the same large entry many times', () => {
  const owner = tableOf(OWNER);
  const reader = tableOf(READER);
  connect(owner, 2, 3, 4);
  owner.noteAnnounced([OWNER], 0);
  reader.applyUpdate(owner.encodeCompact([OWNER], true));
  connect(owner, 5);
  owner.noteAnnounced([OWNER], 0);
  const repeated = owner.encodeCompact([OWNER, OWNER], false);
  assert.throws(() => reader.applyUpdate(repeated), { code: 'delta-repeated' });
});
