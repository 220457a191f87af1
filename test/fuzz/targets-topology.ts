/** Fuzzes topology updates against the peer table, route computation and the dialer. */
import { ByteReader } from '../../lib/core/bytes.ts';
import { DecodeError } from '../../lib/core/errors.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { Dialer } from '../../mesh/dial/dialer.ts';
import { TopologyVersionLimits } from '../../mesh/topology/entry-version-limits.ts';
import { encodeTopology } from '../../mesh/topology/legacy-topology-codec.ts';
import { PeerTable } from '../../mesh/topology/peer-table.ts';
import {
  computeRoutes,
  encodeCompactTopology,
  entry,
  link,
  linkMap,
  seededRandom,
} from '../support/topology.ts';
import type { FuzzTarget } from './target.ts';

const SELF = 1 as PeerName;

const OWNER = 5 as PeerName;
const members = new TopologyVersionLimits({
  localPeer: SELF,
  records: { subscribe: () => {}, publish: () => {} },
  hasKey: (name) => name === OWNER,
  onLimitChanged: () => {},
});

function newTable(): PeerTable {
  const topology = new PeerTable(
    { localPeer: { name: SELF, nickname: 'self', uid: 100n, shortId: 7 } },
    { random: seededRandom(1), versionLimits: members },
  );
  topology.addFromHandshake(2 as PeerName, 'two', 200n, 8);
  topology.addConnection(link(2));
  return topology;
}

/** Checks the peer table invariants that must hold after any update. */
function check(topology: PeerTable): void {
  if (topology.self.uid !== 100n) throw new Error('an update changed our UID');
  if (topology.self.connections.size !== 1) throw new Error('an update changed our connections');
  const { shortId } = topology.self;
  if (!topology.shortIds.owns(SELF, shortId))
    throw new Error('the local short ID belongs to another peer');
  const owner = topology.peers.get(OWNER);
  if ((owner?.version ?? 0n) > 2n ** 32n) throw new Error('a forged entry was accepted');
  topology.collectGarbage();
  for (const peer of topology.peers.values()) {
    for (const target of peer.connections.keys()) {
      if (!topology.peers.has(target)) throw new Error('a listed peer has no entry');
    }
  }
}

function applyAndUse(payloads: readonly Uint8Array[]): void {
  const topology = newTable();
  const dialer = new Dialer(
    { ownPort: 6783, discovery: true, connLimit: 0 },
    {
      random: seededRandom(2),
      meshState: () => ({
        connections: [],
        peers: topology.peers,
        localPeer: SELF,
        connectedPeers: new Set([2 as PeerName]),
        connectionCount: 1,
        linkSelection: {
          hashRingNeighbours: new Set(),
          selectedPeers: new Set<PeerName>(),
          peersWithTraffic: new Set<PeerName>(),
          isFullMesh: true,
        },
        peerState: () => 'missing',
        keyIdOf: () => null,
      }),
    },
  );
  for (const [index, payload] of payloads.entries()) {
    try {
      topology.applyUpdate(payload);
    } catch (error) {
      if (!(error instanceof DecodeError)) throw error;
    }
    check(topology);
    const routes = computeRoutes(topology, SELF);
    for (const source of topology.peers.keys()) routes.gossipBroadcastHops(source);
    routes.randomNeighbours(null, seededRandom(index));
    dialer.refreshTargets(index);
    const again = topology.applyUpdate(topology.encode(topology.peers.keys()));
    if (again.updatedPeers.size > 0) throw new Error('reapplying the local table changed it');
  }
}

/** Splits the input into updates, each with a 16-bit length prefix. */
function splitUpdates(input: Uint8Array): Uint8Array[] {
  const reader = new ByteReader(input);
  const payloads: Uint8Array[] = [];
  while (reader.remainingBytes >= 2) {
    const wanted = reader.u16be();
    payloads.push(reader.bytes(Math.min(wanted, reader.remainingBytes)));
  }
  return payloads;
}

const updates = [
  encodeTopology([entry(2, { shortId: 7, connections: linkMap([link(1), link(3)]) }), entry(3)]),
  encodeTopology([entry(1, { uid: 9n, version: 40n }), entry(2, { version: 3n, shortId: 60000 })]),
  encodeTopology([entry(OWNER, { version: 2n ** 32n, connections: linkMap([link(2)]) })]),
  encodeTopology([entry(4, { connections: linkMap([link(2, { outbound: false })]) })]),
];

/** Updates in the v3 format: a complete entry, followed by a delta to that entry. */
const changes = [
  encodeCompactTopology([
    { kind: 'complete', entry: entry(3, { connections: linkMap([link(1)]) }) },
  ]),
  encodeCompactTopology([
    {
      kind: 'changes',
      name: 3 as PeerName,
      truncatedUid: 1,
      version: 2n,
      baseVersion: 1n,
      changedLinks: [],
      removedLinks: [1 as PeerName],
      checksum: 0,
    },
  ]),
];

function joined(parts: readonly Uint8Array[]): Uint8Array {
  const bytes = parts.flatMap((part) => [part.length >> 8, part.length & 255, ...part]);
  return Uint8Array.from(bytes);
}

export const targets: FuzzTarget[] = [
  { name: 'topology-update', seeds: updates, run: (input) => applyAndUse([input]) },
  {
    name: 'topology-updates',
    seeds: [joined(updates)],
    run: (input) => applyAndUse(splitUpdates(input)),
  },
  {
    name: 'topology-changes',
    seeds: [joined(changes)],
    run: (input) => applyAndUse(splitUpdates(input)),
  },
];
