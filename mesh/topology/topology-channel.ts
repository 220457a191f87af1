/**
 * The `topology` gossip channel. A pending update is a set of peer names. Their entries are encoded
 * at send time, so a message always contains the latest versions.
 * Source: spec/weave-net-2/wire-protocol.md 6.4, C31.
 */
import { DecodeError, ProtocolError } from '../../lib/core/errors.ts';
import { splitGobValues } from '../../lib/core/gob/split-stream.ts';
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.ts';
import type { DigestSyncState, GossipChannel, GossipData } from '../gossip/gossip-channel.ts';
import { isCompactTopologyUpdate, TOPOLOGY_UPDATE_CHUNK_BYTES } from './compact-topology-codec.ts';
import type { PeerTable, TopologyUpdateResult } from './peer-table.ts';

export const TOPOLOGY_CHANNEL = 'topology';

/** Updates up to this size are sent as a single message, as in Weave Net 2. */
const MAX_MESSAGE_BYTES = 8 * 1024 * 1024;
/** Larger updates are sent in pieces of this size, because encoding blocks the event loop. */
const PIECE_BYTES = 1024 * 1024;
/** Chunk size for processing gob updates from legacy peers, whose encoding is less compact. */
const LEGACY_CHUNK_BYTES = 32 * 1024;
/**
 * Maximum size of a received topology update in the compact encoding. It is much larger than the
 * usual chunk size, because the last entry in a chunk may have a link to every peer.
 */
const MAX_CHANGES_BYTES = 384 * 1024;

/**
 * The approximate number of bytes that one peer name occupies in a Set. It is used to estimate the
 * size of a queued update.
 */
const BYTES_PER_NAME = 40;
/**
 * Thresholds above which a topology update counts as large: one for changed peers and one for new
 * peers. Neighbours probably receive most of a large update from other peers too. If a neighbour
 * supports digest comparison, this router therefore compares digests instead of sending the update.
 */
const MAX_CHANGED_PEERS = 32;
const MAX_NEW_PEERS = 8;

/** For each topology entry, the neighbours from which its current version has been received. */
export type TopologyEntrySenders = ReadonlyMap<PeerName, ReadonlySet<PeerName>>;

/**
 * A topology update that is waiting to be sent. It stores only the names of the affected peers, so
 * its size is limited by the number of known peers.
 */
class TopologyUpdate implements GossipData {
  /**
   * Whether this is an advance copy of the update, which is sent to one neighbour before the update
   * is announced to all neighbours.
   */
  isEarly = false;
  readonly #topology: PeerTable;
  readonly #names: ReadonlySet<PeerName>;
  /**
   * A writable reference to `#names`, which lets `merge` add names without copying the set. It is
   * null if the set may be shared with other objects and must not be modified.
   */
  #mutableNames: Set<PeerName> | null = null;
  #encoded: readonly Uint8Array[] = [];
  #encodedRevision = -1;
  /** Whether to send complete entries instead of deltas. */
  #isComplete: boolean;
  readonly #receivedFrom: TopologyEntrySenders;

  constructor(
    topology: PeerTable,
    names: ReadonlySet<PeerName>,
    isComplete: boolean,
    receivedFrom: TopologyEntrySenders = new Map(),
  ) {
    this.#topology = topology;
    this.#names = names;
    this.#isComplete = isComplete;
    this.#receivedFrom = receivedFrom;
  }

  filterForNeighbour(neighbour: PeerName): GossipData | null {
    const names = [...this.#names].filter((name) => !this.#receivedFrom.get(name)?.has(neighbour));
    if (names.length === this.#names.size) return this;
    return names.length === 0
      ? null
      : new TopologyUpdate(this.#topology, new Set(names), this.#isComplete);
  }

  get isBulk(): boolean {
    if (this.#isComplete) return false;
    const isLarge = this.#names.size > MAX_CHANGED_PEERS;
    return isLarge || this.#topology.countNew(this.#names) > MAX_NEW_PEERS;
  }

  *encodeCompact(): Iterable<Uint8Array> {
    const names = this.#names.values();
    for (;;) {
      const options = { maxBytes: TOPOLOGY_UPDATE_CHUNK_BYTES, isEarly: this.isEarly };
      const payload = this.#topology.encodeCompact(names, this.#isComplete, options);
      if (payload.length === 0) return;
      yield payload;
    }
  }

  /**
   * Encodes the update as gob. Returns no messages if all of its peers have since left the table.
   * An update that fits in one message is cached, because it usually goes to several neighbours.
   * Larger updates are encoded lazily, so that only one piece is in memory at a time.
   */
  encode(): Iterable<Uint8Array> {
    const topology = this.#topology;
    const { revision } = topology;
    if (this.#encodedRevision !== revision) {
      const batches = topology.splitIntoBatches(this.#names, MAX_MESSAGE_BYTES);
      const first = batches.next();
      const second = batches.next();
      if (!second.done) return this.#encodeChunks();
      this.#encoded = first.done ? [] : [topology.encode(first.value)];
      this.#encodedRevision = revision;
    }
    return this.#encoded;
  }

  *#encodeChunks(): Iterable<Uint8Array> {
    const topology = this.#topology;
    for (const names of topology.splitIntoBatches(this.#names, PIECE_BYTES)) {
      const payload = topology.encode(names);
      if (payload.length > 0) yield payload;
    }
  }

  /**
   * Merges another topology update into this one. The original object may be shared by several
   * neighbours' queues, so the first merge returns a private copy. Later merges modify that copy in
   * place.
   */
  merge(other: GossipData): GossipData {
    if (!(other instanceof TopologyUpdate))
      throw new Error('cannot merge gossip data from a different channel');
    this.isEarly &&= other.isEarly;
    if (this.#mutableNames === null) {
      const names = this.#names.union(other.#names);
      const isComplete = this.#isComplete || other.#isComplete;
      const merged = new TopologyUpdate(this.#topology, names, isComplete);
      merged.#mutableNames = names;
      return merged;
    }
    for (const name of other.#names) this.#mutableNames.add(name);
    this.#isComplete ||= other.#isComplete;
    this.#encodedRevision = -1;
    return this;
  }

  get bufferedBytes(): number {
    return this.#names.size * BYTES_PER_NAME;
  }
}

export interface TopologyChannelDeps {
  readonly topology: PeerTable;
  /**
   * Called after each update is merged and before it is relayed.
   * @param sender The neighbour that sent the update, or the origin of a broadcast.
   */
  readonly onUpdate: (result: TopologyUpdateResult, sender: PeerName, nowMs: number) => void;
}

export class TopologyChannel implements GossipChannel {
  readonly name = TOPOLOGY_CHANNEL;
  readonly startsOwnDigestSync = true;
  /**
   * Lets neighbours compare their topologies efficiently. There is one digest for each peer's
   * entry.
   */
  readonly digestSync: DigestSyncState;
  readonly #deps: TopologyChannelDeps;

  constructor(deps: TopologyChannelDeps) {
    this.#deps = deps;
    this.digestSync = {
      digests: () => deps.topology.digests(),
      stateOf: (keys) => {
        const { peers } = deps.topology;
        return this.#state(new Set(([...keys] as PeerName[]).filter((name) => peers.has(name))));
      },
    };
  }

  /** Returns an update with the recent changes to these peers, or null if `names` is empty. */
  deltaUpdate(
    names: ReadonlySet<PeerName>,
    receivedFrom?: TopologyEntrySenders,
  ): GossipData | null {
    return names.size === 0
      ? null
      : new TopologyUpdate(this.#deps.topology, names, false, receivedFrom);
  }

  /**
   * Returns an update with the local entry, for a neighbour that needs it before the regular
   * announcement.
   */
  earlyUpdate(): GossipData {
    const { topology } = this.#deps;
    const update = new TopologyUpdate(topology, new Set([topology.self.name]), false);
    update.isEarly = true;
    return update;
  }

  splitPayload(payload: Uint8Array): Iterable<Uint8Array> {
    // Updates in the compact encoding are already small enough. In a gob update, each peer is
    // encoded as a pair of values: a summary and a list of links. Split the update only between
    // pairs.
    return isCompactTopologyUpdate(payload)
      ? [payload]
      : splitGobValues(payload, LEGACY_CHUNK_BYTES, 2);
  }

  /**
   * Merges a topology update.
   * @throws {DecodeError} If the update is invalid. The table is unchanged in that case.
   */
  onGossip(payload: Uint8Array, sender: PeerName, nowMs: number): GossipData | null {
    // Return null, because topology.ts batches new entries and relays them itself.
    this.#apply(payload, sender, nowMs);
    return null;
  }

  /**
   * Merges a topology broadcast. This router never broadcasts topology updates, but older Weave Net
   * releases do.
   * @throws {DecodeError} If the update is invalid.
   */
  onGossipBroadcast(payload: Uint8Array, source: PeerName, nowMs: number): GossipData | null {
    return this.deltaUpdate(this.#apply(payload, source, nowMs).receivedPeers);
  }

  /**
   * Rejects unicasts, which are invalid on this channel.
   * @throws {ProtocolError} Always, with code `topology-unicast`.
   */
  onGossipUnicast(_payload: Uint8Array, source: PeerName): void {
    throw new ProtocolError(
      'topology-unicast',
      `unexpected topology gossip unicast from ${formatPeerName(source)}`,
    );
  }

  completeState(): GossipData | null {
    return this.#state(new Set(this.#deps.topology.peers.keys()));
  }

  #state(names: ReadonlySet<PeerName>): GossipData | null {
    return names.size === 0 ? null : new TopologyUpdate(this.#deps.topology, names, true);
  }

  #apply(payload: Uint8Array, sender: PeerName, nowMs: number): TopologyUpdateResult {
    if (isCompactTopologyUpdate(payload) && payload.length > MAX_CHANGES_BYTES) {
      throw new DecodeError(
        'topology-too-large',
        `topology update is too large (${payload.length} bytes)`,
      );
    }
    const result = this.#deps.topology.applyUpdate(payload);
    this.#deps.onUpdate(result, sender, nowMs);
    return result;
  }
}
