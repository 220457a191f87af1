/**
 * The record that all nodes of a cluster share, in annotations of one ConfigMap: which peer runs on
 * which node, and which peer is taking over the addresses of a deleted one. The format is that of
 * Weave Net 2, so that nodes of both versions can share it. Source: docs/reference/kubernetes.md 7.
 */
import { z } from 'zod';

const PREFIX = 'kube-peers.weave.works/';
const PEERS = `${PREFIX}peers`;
/** Unknown to Weave Net 2, which leaves them alone. */
const ENCRYPTED = 'weave-net/encrypted';
const FORMER = 'weave-net/former';
/** Former peers that are remembered. */
const MAX_FORMER = 256;

export interface ClusterPeer {
  /** MAC form. */
  readonly peer: string;
  readonly node: string;
}

export interface ClusterRecord {
  readonly peers: readonly ClusterPeer[];
  /** For each deleted peer, the peer that is taking over its addresses. */
  readonly takers: ReadonlyMap<string, string>;
  /**
   * Nodes of peers that were removed a moment ago, oldest first. A host that was down meanwhile may
   * know of more that such a peer owned, or it came back and got addresses again.
   */
  readonly former: ReadonlyMap<string, string>;
  /** Its nodes have had a password. */
  readonly isEncrypted: boolean;
}

export type Annotations = Readonly<Record<string, string>>;

/** Checked, because a name becomes part of an annotation's key and must not match another key. */
const peerName = z.string().regex(/^[0-9a-f]{2}(:[0-9a-f]{2}){5}$/i);
const peersSchema = z.object({
  Peers: z.array(z.object({ PeerName: peerName, NodeName: z.string() })).nullish(),
});

const formerSchema = z.record(peerName, z.string());

/** Only these characters are allowed in the key of an annotation. */
const keyOf = (peer: string): string => PREFIX + peer.replace(/[^A-Za-z0-9\-_./]/g, '_');

/** @throws {SyntaxError | z.ZodError} if the list of peers is damaged. */
export function readRecord(annotations: Annotations): ClusterRecord {
  const text = annotations[PEERS] ?? '{"Peers":[]}';
  const { Peers } = peersSchema.parse(JSON.parse(text));
  const peers = (Peers ?? []).map(({ PeerName, NodeName }) => ({ peer: PeerName, node: NodeName }));
  const takers = new Map<string, string>();
  for (const { peer } of peers) {
    const taker = annotations[keyOf(peer)];
    if (taker !== undefined) takers.set(peer, taker);
  }
  const former = new Map(
    Object.entries(formerSchema.parse(JSON.parse(annotations[FORMER] ?? '{}'))),
  );
  // Weave Net 2 leaves it there when the peer comes back.
  for (const { peer } of peers) former.delete(peer);
  return {
    peers,
    takers,
    former,
    isEncrypted: ENCRYPTED in annotations,
  };
}

/** Removes markers of peers that are not in the record. Keeps annotations of other programs. */
export function writeRecord(annotations: Annotations, record: ClusterRecord): Annotations {
  const kept = Object.entries(annotations).filter(
    ([key]) => !key.startsWith(PREFIX) && key !== FORMER,
  );
  const list = record.peers.map(({ peer, node }) => ({ PeerName: peer, NodeName: node }));
  const markers = [...record.takers].map(([peer, taker]): [string, string] => [keyOf(peer), taker]);
  const encrypted = record.isEncrypted ? [[ENCRYPTED, 'true'] as const] : [];
  const peers = [PEERS, JSON.stringify({ Peers: list })] as const;
  const latest = Object.fromEntries([...record.former].slice(-MAX_FORMER));
  const former = record.former.size > 0 ? [[FORMER, JSON.stringify(latest)] as const] : [];
  return Object.fromEntries([...kept, peers, ...markers, ...former, ...encrypted]);
}

export const withPeer = (record: ClusterRecord, { peer, node }: ClusterPeer): ClusterRecord => ({
  ...record,
  peers: [...record.peers.filter((entry) => entry.peer !== peer), { peer, node }],
  former: new Map([...record.former].filter(([one]) => one !== peer)),
});

export const withTaker = (record: ClusterRecord, gone: string, taker: string): ClusterRecord => ({
  ...record,
  takers: new Map([...record.takers, [gone, taker]]),
});

/** Also removes its markers, so that others can finish its take-overs. */
export function withoutPeer(record: ClusterRecord, gone: string): ClusterRecord {
  const peers = record.peers.filter(({ peer }) => peer !== gone);
  const takers = [...record.takers].filter(([peer, taker]) => peer !== gone && taker !== gone);
  const left = record.peers.filter(({ peer }) => peer === gone);
  const former = [...record.former, ...left.map(({ peer, node }) => [peer, node] as const)];
  return { ...record, peers, takers: new Map(takers), former: new Map(former) };
}

/** What it had after its removal has been taken over, too. */
export function withoutFormer(record: ClusterRecord, gone: string): ClusterRecord {
  return { ...record, former: new Map([...record.former].filter(([peer]) => peer !== gone)) };
}

/** Somebody else may take its addresses. */
export function withoutTaker(record: ClusterRecord, gone: string): ClusterRecord {
  const takers = [...record.takers].filter(([peer]) => peer !== gone);
  return { ...record, takers: new Map(takers) };
}

/**
 * Peers whose addresses are no longer in use, because their node was deleted or has another peer
 * name now. Only the node itself can tell the latter.
 */
export function gonePeers(
  record: ClusterRecord,
  self: ClusterPeer,
  nodes: ReadonlySet<string>,
): readonly ClusterPeer[] {
  return record.peers.filter(
    ({ peer, node }) => peer !== self.peer && (node === self.node || !nodes.has(node)),
  );
}
