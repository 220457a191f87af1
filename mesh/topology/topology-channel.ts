/**
 * The `topology` gossip channel. Pending updates are sets of peer names; their entries are encoded
 * only when they are sent, so a message always contains the newest ones (C31).
 * Source: docs/reference/wire-protocol.md 6.4.
 */
import { DecodeError, ProtocolError } from '../../core/errors.js';
import { cutValues } from '../../core/gob/cut.js';
import { formatPeerName, type PeerName } from '../../core/peer-name.js';
import type { GossipChannel, GossipData, StateParts } from '../gossip-channel.js';
import { isChangesPayload, PART_BYTES } from './changes-codec.js';
import type { PeerTable, UpdateResult } from './peer-table.js';

export const TOPOLOGY_CHANNEL = 'topology';

/** Updates up to this size are sent in one message, as by the original. */
const MAX_MESSAGE_BYTES = 8 * 1024 * 1024;
/** Larger updates are sent in pieces of this size, because encoding blocks the event loop. */
const PIECE_BYTES = 1024 * 1024;
/** What originals send is cut into parts of this size. Their links take more bytes than ours. */
const ORIGINAL_PART_BYTES = 32 * 1024;
/** A part may end with an entry that has a link to every peer. */
const MAX_CHANGES_BYTES = 384 * 1024;

/** Approximate memory of one name in a set. */
const BYTES_PER_NAME = 40;
/**
 * With more peers, or more that are new to us, neighbours are asked first what they know: others
 * tell them the same.
 */
const MAX_CHANGED_PEERS = 32;
const MAX_NEW_PEERS = 8;

/** Which neighbours have told us the present version of an entry. */
export type ToldBy = ReadonlyMap<PeerName, ReadonlySet<PeerName>>;

/** A pending update: the names of peers. BOUNDED by the number of known peers. */
class TopologyNews implements GossipData {
  /** All neighbours are told shortly. */
  isEarly = false;
  readonly #topology: PeerTable;
  readonly #names: ReadonlySet<PeerName>;
  /** The same set if it is the result of a merge and not shared: the next merge may add to it. */
  #own: Set<PeerName> | null = null;
  #encoded: readonly Uint8Array[] = [];
  #encodedRevision = -1;
  /** Of some entries the receivers may know nothing. */
  #isComplete: boolean;
  readonly #toldBy: ToldBy;

  constructor(
    topology: PeerTable,
    names: ReadonlySet<PeerName>,
    isComplete: boolean,
    toldBy: ToldBy = new Map(),
  ) {
    this.#topology = topology;
    this.#names = names;
    this.#isComplete = isComplete;
    this.#toldBy = toldBy;
  }

  newTo(neighbour: PeerName): GossipData | null {
    const names = [...this.#names].filter((name) => !this.#toldBy.get(name)?.has(neighbour));
    if (names.length === this.#names.size) return this;
    return names.length === 0
      ? null
      : new TopologyNews(this.#topology, new Set(names), this.#isComplete);
  }

  get isBulk(): boolean {
    if (this.#isComplete) return false;
    const isLarge = this.#names.size > MAX_CHANGED_PEERS;
    return isLarge || this.#topology.countNew(this.#names) > MAX_NEW_PEERS;
  }

  *encodeShort(): Iterable<Uint8Array> {
    const names = this.#names.values();
    for (;;) {
      const options = { maxBytes: PART_BYTES, isEarly: this.isEarly };
      const payload = this.#topology.encodeNews(names, this.#isComplete, options);
      if (payload.length === 0) return;
      yield payload;
    }
  }

  /**
   * Returns no message if none of the peers is known any more. The same update usually goes to
   * several neighbours, so a single message is encoded once for all of them. Larger updates are
   * encoded piece by piece, so that only one piece is in memory at a time.
   */
  encode(): Iterable<Uint8Array> {
    const topology = this.#topology;
    const { revision } = topology;
    if (this.#encodedRevision !== revision) {
      const batches = topology.batches(this.#names, MAX_MESSAGE_BYTES);
      const first = batches.next();
      const second = batches.next();
      if (!second.done) return this.#pieces();
      this.#encoded = first.done ? [] : [topology.encode(first.value)];
      this.#encodedRevision = revision;
    }
    return this.#encoded;
  }

  *#pieces(): Iterable<Uint8Array> {
    const topology = this.#topology;
    for (const names of topology.batches(this.#names, PIECE_BYTES)) {
      const payload = topology.encode(names);
      if (payload.length > 0) yield payload;
    }
  }

  /** Several neighbours may share an object, so the first merge copies it; later ones only add. */
  merge(other: GossipData): GossipData {
    if (!(other instanceof TopologyNews)) throw new Error('merged with data of another channel');
    this.isEarly &&= other.isEarly;
    if (this.#own === null) {
      const names = new Set([...this.#names, ...other.#names]);
      const isComplete = this.#isComplete || other.#isComplete;
      const merged = new TopologyNews(this.#topology, names, isComplete);
      merged.#own = names;
      return merged;
    }
    for (const name of other.#names) this.#own.add(name);
    this.#isComplete ||= other.#isComplete;
    this.#encodedRevision = -1;
    return this;
  }

  get heldBytes(): number {
    return this.#names.size * BYTES_PER_NAME;
  }
}

export interface TopologyChannelModules {
  readonly topology: PeerTable;
  /**
   * Called after each merged update, before it is relayed.
   * @param sender the neighbour that sent it, or the author of a broadcast
   */
  readonly onUpdate: (result: UpdateResult, sender: PeerName, nowMs: number) => void;
}

export class TopologyChannel implements GossipChannel {
  readonly name = TOPOLOGY_CHANNEL;
  readonly greets = true;
  /** One for each peer. */
  readonly parts: StateParts;
  readonly #modules: TopologyChannelModules;

  constructor(modules: TopologyChannelModules) {
    this.#modules = modules;
    this.parts = {
      digests: () => modules.topology.digests(),
      stateOf: (keys) => {
        const { peers } = modules.topology;
        return this.#state(new Set(([...keys] as PeerName[]).filter((name) => peers.has(name))));
      },
    };
  }

  /** What changed of these peers. @returns null if there are no names. */
  news(names: ReadonlySet<PeerName>, toldBy?: ToldBy): GossipData | null {
    return names.size === 0 ? null : new TopologyNews(this.#modules.topology, names, false, toldBy);
  }

  /** Our own entry, for a neighbour that needs it before all others. */
  earlyNews(): GossipData {
    const { topology } = this.#modules;
    const news = new TopologyNews(topology, new Set([topology.self.name]), false);
    news.isEarly = true;
    return news;
  }

  cut(payload: Uint8Array): Iterable<Uint8Array> {
    // Of each peer a summary and its links. Routers of ours send parts already.
    return isChangesPayload(payload) ? [payload] : cutValues(payload, ORIGINAL_PART_BYTES, 2);
  }

  /** @throws {DecodeError} the table is unchanged then. */
  onGossip(payload: Uint8Array, sender: PeerName, nowMs: number): GossipData | null {
    // topology.ts relays what is new, together with what else comes in the next moment.
    this.#apply(payload, sender, nowMs);
    return null;
  }

  /** We never send these, but older releases do. @throws {DecodeError} as onGossip. */
  onGossipBroadcast(payload: Uint8Array, source: PeerName, nowMs: number): GossipData | null {
    return this.news(this.#apply(payload, source, nowMs).received);
  }

  /** @throws {ProtocolError} `topology-unicast`, always. */
  onGossipUnicast(_payload: Uint8Array, source: PeerName): void {
    throw new ProtocolError(
      'topology-unicast',
      `unexpected topology gossip unicast from ${formatPeerName(source)}`,
    );
  }

  completeState(): GossipData | null {
    return this.#state(new Set(this.#modules.topology.peers.keys()));
  }

  #state(names: ReadonlySet<PeerName>): GossipData | null {
    return names.size === 0 ? null : new TopologyNews(this.#modules.topology, names, true);
  }

  #apply(payload: Uint8Array, sender: PeerName, nowMs: number): UpdateResult {
    if (isChangesPayload(payload) && payload.length > MAX_CHANGES_BYTES) {
      throw new DecodeError('topology-too-large', `${payload.length} bytes of topology changes`);
    }
    const result = this.#modules.topology.applyUpdate(payload);
    this.#modules.onUpdate(result, sender, nowMs);
    return result;
  }
}
