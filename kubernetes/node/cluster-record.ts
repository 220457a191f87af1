/**
 * Reads and writes the cluster record, which all nodes share through the annotations of one
 * ConfigMap. It lists which peer runs on which node, and which peer is reclaiming a deleted peer's
 * address ranges. The format is that of Weave Net 2, so nodes of both versions can share it.
 * Source: docs/reference/kubernetes.md 7.
 */
import { z } from 'zod';

const PREFIX = 'kube-peers.weave.works/';
const PEERS = `${PREFIX}peers`;
/** Annotations added in version 3. Weave Net 2 ignores and preserves them. */
const ENCRYPTED = 'weave-net/encrypted';
const FORMER = 'weave-net/former';
/** Maximum number of former peers that the record keeps. */
const MAX_FORMER = 256;

export interface ClusterPeer {
  /** The peer name, formatted as a MAC address. */
  readonly peer: string;
  readonly node: string;
}

export interface ClusterRecord {
  readonly peers: readonly ClusterPeer[];
  /** Maps each deleted peer to the peer that is reclaiming its address ranges. */
  readonly reclaimers: ReadonlyMap<string, string>;
  /**
   * Maps recently removed peers to their node names, oldest first. These peers are checked again
   * later for IP address ranges. A host that was offline may report additional ranges of theirs, or
   * a removed peer may have come back and acquired new ranges.
   */
  readonly former: ReadonlyMap<string, string>;
  /** Whether any node in the cluster has used a network password. */
  readonly isEncrypted: boolean;
}

export type Annotations = Readonly<Record<string, string>>;

/**
 * Peer names are validated because they become part of an annotation key, and must not collide with
 * other keys.
 */
const peerName = z.string().regex(/^[0-9a-f]{2}(:[0-9a-f]{2}){5}$/i);
const peersSchema = z.object({
  Peers: z.array(z.object({ PeerName: peerName, NodeName: z.string() })).nullish(),
});

const formerSchema = z.record(peerName, z.string());

/**
 * Returns the key of the annotation that records which node is reclaiming a peer's address ranges.
 * Characters that are invalid in an annotation key are replaced.
 */
const markerKey = (peer: string): string => PREFIX + peer.replace(/[^A-Za-z0-9\-_./]/g, '_');

/**
 * Parses the cluster record from the ConfigMap's annotations.
 * @throws {SyntaxError | z.ZodError} If the peer list is corrupt.
 */
export function decodeClusterRecord(annotations: Annotations): ClusterRecord {
  const text = annotations[PEERS] ?? '{"Peers":[]}';
  const { Peers } = peersSchema.parse(JSON.parse(text));
  const peers = (Peers ?? []).map(({ PeerName, NodeName }) => ({ peer: PeerName, node: NodeName }));
  const activeReclaimers = new Map<string, string>();
  for (const { peer } of peers) {
    const reclaimer = annotations[markerKey(peer)];
    if (reclaimer !== undefined) activeReclaimers.set(peer, reclaimer);
  }
  const former = new Map(
    Object.entries(formerSchema.parse(JSON.parse(annotations[FORMER] ?? '{}'))),
  );
  // Weave Net 2 does not remove a returning peer from the list of former peers, so do that here.
  for (const { peer } of peers) former.delete(peer);
  return {
    peers,
    reclaimers: activeReclaimers,
    former,
    isEncrypted: ENCRYPTED in annotations,
  };
}

/**
 * Encodes the cluster record as annotations. Stale reclaim markers are dropped, and unrelated
 * annotations are kept.
 */
export function encodeClusterRecord(annotations: Annotations, record: ClusterRecord): Annotations {
  const kept = Object.entries(annotations).filter(
    ([key]) => !key.startsWith(PREFIX) && key !== FORMER,
  );
  const list = record.peers.map(({ peer, node }) => ({ PeerName: peer, NodeName: node }));
  const markers = [...record.reclaimers].map(([peer, reclaimer]): [string, string] => [
    markerKey(peer),
    reclaimer,
  ]);
  const encrypted = record.isEncrypted ? [[ENCRYPTED, 'true'] as const] : [];
  const peers = [PEERS, JSON.stringify({ Peers: list })] as const;
  const latest = Object.fromEntries([...record.former].slice(-MAX_FORMER));
  const former = record.former.size > 0 ? [[FORMER, JSON.stringify(latest)] as const] : [];
  return Object.fromEntries([...kept, peers, ...markers, ...former, ...encrypted]);
}

export const addPeerToClusterRecord = (
  record: ClusterRecord,
  { peer, node }: ClusterPeer,
): ClusterRecord => ({
  ...record,
  peers: [...record.peers.filter((entry) => entry.peer !== peer), { peer, node }],
  former: new Map([...record.former].filter(([one]) => one !== peer)),
});

export const reserveRangeTakeover = (
  record: ClusterRecord,
  removedPeer: string,
  reclaimer: string,
): ClusterRecord => ({
  ...record,
  reclaimers: new Map([...record.reclaimers, [removedPeer, reclaimer]]),
});

/**
 * Moves a peer to the list of former peers. Also releases any address range takeovers that the peer
 * had reserved, so that other nodes can complete them.
 */
export function removePeerFromClusterRecord(
  record: ClusterRecord,
  removedPeer: string,
): ClusterRecord {
  const peers = record.peers.filter(({ peer }) => peer !== removedPeer);
  const activeReclaimers = [...record.reclaimers].filter(
    ([peer, reclaimer]) => peer !== removedPeer && reclaimer !== removedPeer,
  );
  const removedEntries = record.peers.filter(({ peer }) => peer === removedPeer);
  const former = [
    ...record.former,
    ...removedEntries.map(({ peer, node }) => [peer, node] as const),
  ];
  return { ...record, peers, reclaimers: new Map(activeReclaimers), former: new Map(former) };
}

/**
 * Removes a peer from the list of former peers. Call this once the peer owns no more address
 * ranges.
 */
export function removeFormerPeerFromClusterRecord(
  record: ClusterRecord,
  removedPeer: string,
): ClusterRecord {
  return {
    ...record,
    former: new Map([...record.former].filter(([peer]) => peer !== removedPeer)),
  };
}

/**
 * Releases the reservation on a deleted peer's address ranges, so that another node can take them
 * over.
 */
export function releaseRangeTakeover(record: ClusterRecord, removedPeer: string): ClusterRecord {
  const activeReclaimers = [...record.reclaimers].filter(([peer]) => peer !== removedPeer);
  return { ...record, reclaimers: new Map(activeReclaimers) };
}

/**
 * Returns the peers whose IP address ranges this node may reclaim. These are the peers on deleted
 * nodes, and any peer that previously ran on this node under a different peer name.
 */
export function listReclaimablePeers(
  record: ClusterRecord,
  self: ClusterPeer,
  nodes: ReadonlySet<string>,
): readonly ClusterPeer[] {
  return record.peers.filter(
    ({ peer, node }) => peer !== self.peer && (node === self.node || !nodes.has(node)),
  );
}
