/**
 * Encodes and decodes the cluster record, which is the state that all nodes share in the
 * annotations of the `weave-net` ConfigMap. The record lists which peer runs on which node. For
 * each deleted node, it also names the peer that is reclaiming that node's address ranges. The
 * format extends that of Weave Net 2, so nodes of both versions can share the ConfigMap.
 * Kubernetes limits annotations to 256 KiB, so a long peer list continues in the ConfigMap's data.
 * Source: spec/weave-net-2/kubernetes.md 7.
 */
import * as z from 'zod';
import { sh } from '../../../lib/core/shell.ts';

const PREFIX = 'kube-peers.weave.works/';
const PEERS = `${PREFIX}peers`;
/**
 * The keys of the ConfigMap annotations that were introduced in Weave Net 3. Nodes that run Weave
 * Net 2 leave these annotations unchanged.
 */
const ENCRYPTED = 'weave-net/encrypted';
const REMOVED_PEERS = 'weave-net/removed-peers';
/**
 * The network's identity: the time of its founding in ISO 8601, and a random suffix. A later
 * network therefore sorts after an earlier one. A network from Weave Net 2 is `0`.
 */
export const NETWORK = 'weave-net/network';
/**
 * The permission to found a network. The first node of a new cluster sets it to `NEW_CLUSTER`. An
 * operator sets it to the identity of the network to abandon, so repeating that has no effect.
 */
export const START_OVER = 'weave-net/start-over';
export const NEW_CLUSTER = 'new';
/** Set by the first node of a new cluster, which has no Weave Net 2 routers to connect to. */
export const REFUSES_LEGACY = 'weave-net/refuses-weave-net-2';
/** Maximum number of removed peers to list in the `weave-net/removed-peers` annotation. */
const MAX_REMOVED_PEERS = 256;
/** The key in the ConfigMap's `data` for the peers that do not fit into the annotation. */
export const MORE_PEERS = 'more-peers';
/** The API server's limit for the keys and values of an object's annotations. */
const MAX_ANNOTATION_BYTES = 256 * 1024;
/** The size up to which the annotation takes new peers. The other annotations need the rest. */
const MAX_PEERS_BYTES = 224 * 1024;

export interface ClusterPeer {
  /** The peer name, formatted as a MAC address. */
  readonly peer: string;
  readonly node: string;
  /**
   * The UID of the Node object. It is missing after Weave Net 2 has rewritten the peer list, and
   * the entry then matches any Node of that name.
   */
  readonly nodeUid?: string | undefined;
}

/** The UIDs of the cluster's Node objects, keyed by node name. */
export type NodeUids = ReadonlyMap<string, string | undefined>;

export interface ClusterRecord {
  /** The peers in the order in which they registered. */
  readonly peers: readonly ClusterPeer[];
  /** Maps each deleted peer to the peer that is reclaiming its address ranges. */
  readonly reclaimers: ReadonlyMap<string, string>;
  /**
   * Maps the names of recently removed peers to their node names, oldest first. Each of these peers
   * is checked again later, because it may turn out to own more IP address ranges. For example, the
   * peer may have briefly rejoined the network and acquired new ranges.
   */
  readonly removedPeers: ReadonlyMap<string, string>;
  /** Whether any node in the cluster has used a network password. */
  readonly isEncrypted: boolean;
}

/** The ConfigMap's annotations, and the entry `MORE_PEERS` of its data if there is one. */
export type Annotations = Readonly<Record<string, string>>;

/**
 * The schema of a peer name, which is formatted as a MAC address. Peer names are used in annotation
 * keys, so an arbitrary string could overwrite an unrelated annotation.
 */
export const peerNameSchema = z.string().regex(/^[0-9a-f]{2}(:[0-9a-f]{2}){5}$/i);
const peersSchema = z.object({
  Peers: z
    .array(
      z.object({
        PeerName: peerNameSchema,
        NodeName: z.string(),
        NodeUID: z.string().optional(),
        /** Used only in `MORE_PEERS`, whose peers have no annotations of their own. */
        Reclaimer: z.string().optional(),
      }),
    )
    .nullish(),
});
type StoredPeer = NonNullable<z.infer<typeof peersSchema>['Peers']>[number];

const parsePeers = (text = '{}'): StoredPeer[] => peersSchema.parse(JSON.parse(text)).Peers ?? [];

const removedPeersSchema = z.record(peerNameSchema, z.string());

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
  const first = parsePeers(annotations[PEERS]);
  // Weave Net 2 does not read `MORE_PEERS`, so a node that returns to it registers a second time.
  const names = new Set(first.map(({ PeerName }) => PeerName));
  const more = parsePeers(annotations[MORE_PEERS]).filter(({ PeerName }) => !names.has(PeerName));
  const stored = [...first, ...more];
  const peers = stored.map(({ PeerName, NodeName, NodeUID }) => ({
    peer: PeerName,
    node: NodeName,
    ...(NodeUID !== undefined && { nodeUid: NodeUID }),
  }));
  const activeReclaimers = new Map<string, string>();
  for (const { PeerName, Reclaimer } of stored) {
    const reclaimer = Reclaimer ?? annotations[markerKey(PeerName)];
    if (reclaimer !== undefined) activeReclaimers.set(PeerName, reclaimer);
  }
  const removedPeers = new Map(
    Object.entries(removedPeersSchema.parse(JSON.parse(annotations[REMOVED_PEERS] ?? '{}'))),
  );
  // If a removed peer has rejoined the cluster, it no longer counts as removed. Correct that here,
  // because Weave Net 2 nodes don't update the list of removed peers when they rejoin.
  for (const { peer } of peers) removedPeers.delete(peer);
  return {
    peers,
    reclaimers: activeReclaimers,
    removedPeers,
    isEncrypted: ENCRYPTED in annotations,
  };
}

/**
 * Returns the new annotations for the `weave-net` ConfigMap. The annotations that store the peer
 * list and the pending address takeovers are rebuilt from `record`. Unrelated annotations are
 * copied unchanged.
 */
export function encodeClusterRecord(annotations: Annotations, record: ClusterRecord): Annotations {
  const kept = Object.entries(annotations).filter(
    ([key]) => !key.startsWith(PREFIX) && key !== REMOVED_PEERS && key !== MORE_PEERS,
  );
  const list = record.peers.map(({ peer, node, nodeUid }) => ({
    PeerName: peer,
    NodeName: node,
    NodeUID: nodeUid,
  }));
  const encoded = Object.fromEntries(kept);
  const removed = [...record.removedPeers].slice(-MAX_REMOVED_PEERS);
  if (removed.length > 0) encoded[REMOVED_PEERS] = JSON.stringify(Object.fromEntries(removed));
  if (record.isEncrypted) encoded[ENCRYPTED] = 'true';
  const markers = [...record.reclaimers].map(([peer, reclaimer]) => [markerKey(peer), reclaimer]);
  const otherText = [...Object.entries(encoded), ...markers, PEERS, '{"Peers":[]}'].flat().join('');
  const freeBytes = MAX_ANNOTATION_BYTES - Buffer.byteLength(otherText);
  const first = list.slice(0, countAnnotatedPeers(list, freeBytes));
  const more = list
    .slice(first.length)
    .map((entry) => ({ ...entry, Reclaimer: record.reclaimers.get(entry.PeerName) }));
  for (const { PeerName } of first) {
    const reclaimer = record.reclaimers.get(PeerName);
    if (reclaimer !== undefined) encoded[markerKey(PeerName)] = reclaimer;
  }
  encoded[PEERS] = JSON.stringify({ Peers: first });
  if (more.length > 0) encoded[MORE_PEERS] = JSON.stringify({ Peers: more });
  return encoded;
}

/**
 * Returns how many peers, from the start of the list, belong in the annotation. Weave Net 2's
 * entries, which have no UID, may fill it completely, because those routers read nothing else.
 */
function countAnnotatedPeers(list: readonly StoredPeer[], freeBytes: number): number {
  let bytes = 0;
  const count = list.findIndex((entry) => {
    bytes += JSON.stringify(entry).length + 1;
    return bytes > freeBytes || (bytes > MAX_PEERS_BYTES && entry.NodeUID !== undefined);
  });
  return count < 0 ? list.length : count;
}

/** Returns whether a node may choose a password and a pod range, and found a network. */
export const isFoundingOpen = ({ [NETWORK]: id, [START_OVER]: abandoned }: Annotations): boolean =>
  abandoned !== undefined && abandoned === (id ?? abandoned);

/** Returns the advice for a node that waits for a network which may no longer exist. */
export const adviseStartingOver = ({ [NETWORK]: id = 'unknown' }: Annotations): string =>
  sh`Only if no node has the network's state any more, not even one that is down, start over with 'kubectl -n kube-system annotate --overwrite configmap weave-net ${`${START_OVER}=${id}`}'`;

/** Returns whether the Node object under which a peer registered still exists. */
export const hasNodeObject = ({ node, nodeUid }: ClusterPeer, nodes: NodeUids): boolean =>
  nodes.has(node) && (nodeUid === undefined || nodeUid === nodes.get(node));

/**
 * Returns the peer that runs on each existing node, keyed by node name. That is the last peer to
 * register under that Node object.
 */
export function listCurrentPeers(
  { peers }: ClusterRecord,
  nodes: NodeUids,
): ReadonlyMap<string, ClusterPeer> {
  return new Map(
    peers.filter((entry) => hasNodeObject(entry, nodes)).map((entry) => [entry.node, entry]),
  );
}

const without = (byPeer: ReadonlyMap<string, string>, omitted: string) =>
  new Map([...byPeer].filter(([peer]) => peer !== omitted));

export const addPeerToClusterRecord = (
  record: ClusterRecord,
  added: ClusterPeer,
): ClusterRecord => ({
  ...record,
  peers: [...record.peers.filter(({ peer }) => peer !== added.peer), added],
  removedPeers: without(record.removedPeers, added.peer),
});

export const reserveAddressRangeTakeover = (
  record: ClusterRecord,
  removedPeer: string,
  reclaimer: string,
): ClusterRecord => ({
  ...record,
  reclaimers: new Map([...record.reclaimers, [removedPeer, reclaimer]]),
});

/**
 * Returns a copy of the cluster record in which a peer has been moved from the active peers to the
 * removed peers. If that peer was itself reclaiming the addresses of other peers, its reservations
 * are cancelled so that another node can finish the work.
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
  const removedPeers = [
    ...record.removedPeers,
    ...removedEntries.map(({ peer, node }) => [peer, node] as const),
  ];
  return {
    ...record,
    peers,
    reclaimers: new Map(activeReclaimers),
    removedPeers: new Map(removedPeers),
  };
}

/**
 * Returns a copy of the cluster record without the given entry in the list of removed peers. Call
 * this after confirming that the peer no longer owns any IP address ranges.
 */
export function removeFormerPeerFromClusterRecord(
  record: ClusterRecord,
  removedPeer: string,
): ClusterRecord {
  return {
    ...record,
    removedPeers: without(record.removedPeers, removedPeer),
  };
}

/**
 * Returns a copy of the cluster record in which no node is assigned to reclaim the given peer's
 * address ranges. Another node can then reclaim them.
 */
export function cancelAddressRangeTakeover(
  record: ClusterRecord,
  removedPeer: string,
): ClusterRecord {
  return { ...record, reclaimers: without(record.reclaimers, removedPeer) };
}

/**
 * Returns the peers whose IP address ranges this node may reclaim. These are the peers on deleted
 * nodes, and any peer that previously ran on this node under a different peer name. A new
 * Node UID is not enough, because the same machine may have registered again and kept its pods.
 */
export function listReclaimablePeers(
  record: ClusterRecord,
  self: ClusterPeer,
  nodes: NodeUids,
): readonly ClusterPeer[] {
  return record.peers.filter(
    ({ peer, node }) => peer !== self.peer && (node === self.node || !nodes.has(node)),
  );
}
