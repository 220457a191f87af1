/**
 * The interface between the gossip layer and the components that replicate state through it.
 * Components such as IPAM and DNS implement `GossipChannel` and are given a `GossipSender`.
 * Source: spec/weave-net-2/wire-protocol.md 5.
 */
import type { PeerName } from '../../lib/core/peer-name.ts';

/**
 * State to be sent to a neighbour. It is encoded only when the connection is ready to send, so that
 * updates behind a slow connection merge instead of queueing.
 */
export interface GossipData {
  /**
   * Encodes the data at send time. Each element becomes a separate message. The next element is
   * requested only when the connection is ready, so large data can be encoded incrementally.
   */
  encode(): Iterable<Uint8Array>;
  /**
   * Encodes the data in a more compact format. This format is used only for neighbours that support
   * digest comparison, because they can request any state that they are missing.
   */
  encodeCompact?(): Iterable<Uint8Array>;
  /**
   * Whether this is a large update, most of which the neighbours probably have already. If a
   * neighbour supports digest comparison, the two routers compare hashes of their state instead of
   * sending such an update.
   */
  readonly isBulk?: boolean;
  /**
   * Whether the update is sent even while the router is downloading the channel's state
   * (gossip/initial-sync-tracker.ts). This has no effect on a bulk update.
   */
  readonly isUrgent?: boolean;
  /**
   * Returns the data that should be forwarded to the given neighbour, leaving out anything that was
   * received from that neighbour. Returns null if nothing remains.
   */
  filterForNeighbour?(neighbour: PeerName): GossipData | null;
  /** Merges this data with other data from the same channel. May modify and return `this`. */
  merge(other: GossipData): GossipData;
  /**
   * The approximate number of bytes of memory that the data uses while it is queued. Leave this
   * undefined for data that is always small. The gossip layer uses it to limit the total size of
   * its send queues.
   */
  readonly bufferedBytes?: number;
}

/**
 * A channel's state, divided into parts that are hashed separately. For example, each peer's entry
 * is one part of the topology. Neighbours compare these hashes (digests) to find out which parts
 * differ.
 */
export interface DigestSyncState {
  /**
   * Returns a 64-bit hash of each non-empty part of the state. The map key is a 48-bit number that
   * identifies the part, such as a peer name. Hashes must be uniformly distributed, and equal parts
   * must have equal hashes on all peers.
   */
  digests(): ReadonlyMap<number, bigint>;
  /**
   * Returns the parts of the state that have the given keys, or null if there is nothing to send.
   */
  stateOf(keys: ReadonlySet<number>): GossipData | null;
  /**
   * Returns the number of parts. Steady growth indicates a download
   * (gossip/initial-sync-tracker.ts).
   */
  partCount?(): number;
  /** Called when a neighbour's digests show that it has the same state as this router. */
  onDigestsMatch?(): void;
}

export interface GossipChannel {
  /** The channel name on the wire, such as `IPallocation`. */
  readonly name: string;
  /**
   * Merges received gossip into the local state. Returns the information that was new, which is
   * then relayed to other neighbours, or null if nothing was new.
   * @throws {DecodeError | ProtocolError} If the payload is invalid. The message is then counted
   *   and dropped. The connection stays open, because the neighbour may only have relayed the
   *   message. The exception is the topology channel, where an invalid message closes the
   *   connection.
   */
  onGossip(payload: Uint8Array, sender: PeerName, nowMs: number): GossipData | null;
  /**
   * Merges a received broadcast in the same way as `onGossip`. Returns the data to relay along the
   * source's broadcast tree.
   */
  onGossipBroadcast(payload: Uint8Array, source: PeerName, nowMs: number): GossipData | null;
  onGossipUnicast(payload: Uint8Array, source: PeerName, nowMs: number): void;
  /**
   * Splits a payload of at least LARGE_GOSSIP_THRESHOLD_BYTES into smaller payloads that each take
   * at most a few milliseconds to process. Channels whose payloads are always small omit this
   * function.
   */
  readonly splitPayload?: (payload: Uint8Array) => Iterable<Uint8Array>;
  /** Returns the complete state, for periodic gossip and new connections. */
  completeState(): GossipData | null;
  /**
   * Gives access to the channel's state in separately hashed parts, so that neighbours can exchange
   * only the parts that differ. If this is undefined, the complete state is always sent.
   */
  readonly digestSync?: DigestSyncState | undefined;
  /**
   * Whether the channel decides for itself when to compare state hashes (digests) with a new
   * neighbour. By default, the gossip layer starts the comparison as soon as the neighbour
   * connects.
   */
  readonly startsOwnDigestSync?: boolean;
}

/** A channel with optional handlers. Messages that have no handler are ignored. */
export type PartialGossipChannel = Pick<GossipChannel, 'name'> & Partial<GossipChannel>;

/** Sends messages on a gossip channel. Returned when the channel is registered. */
export interface GossipSender {
  /**
   * Sends a payload to one peer, through relays if necessary. Returns false if the message was
   * dropped because there is no route or the queue is full.
   */
  unicast(destination: PeerName, payload: Uint8Array): boolean;
  broadcast(data: GossipData): void;
  /** Sends data to a random subset of neighbours. */
  sendToRandomNeighbours(data: GossipData): void;
}

/** A no-op sender for channels that are not registered yet. */
export const NOOP_GOSSIP_SENDER: GossipSender = {
  unicast: () => false,
  broadcast: () => {},
  sendToRandomNeighbours: () => {},
};

/** A gossip sender with the additional operations that the topology channel needs. */
export interface TopologyGossipSender extends GossipSender {
  /**
   * Sends data to one neighbour over its control connection. This works even before data traffic
   * can flow to that neighbour.
   */
  sendToNeighbour(peer: PeerName, data: GossipData): void;
  /**
   * Sends data to random neighbours. A large update (see `GossipData.isBulk`) is not sent to
   * neighbours that support digest comparison. Instead, this router compares digests with at most
   * `count` of those neighbours, which avoids transferring data that they already have.
   */
  spreadLimited(data: GossipData, count: number): void;
  /**
   * Starts a digest comparison with the given neighbours, or with all neighbours if `peers` is
   * null.
   */
  compareDigests(peers: Iterable<PeerName> | null): void;
  /**
   * Asks a neighbour for the state parts with the given keys (see `DigestSyncState`). The
   * neighbour must support digest comparison.
   */
  requestStateParts(peer: PeerName, keys: ReadonlySet<number>): void;
}
