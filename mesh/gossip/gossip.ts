/**
 * The gossip layer: dispatches received messages to registered channels, relays them, and queues
 * outgoing messages (spec/weave-net-2/wire-protocol.md 5). It does no I/O. The owner calls
 * `next(connId)` to get the next message when a connection is writable.
 */
import { MAX_CONTROL_FRAME_BYTES } from '../../lib/core/limits.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { TokenBucket } from '../../lib/core/rate-limits.ts';
import type { GossipMessage } from './control-message.ts';
import {
  bucketsFor,
  createDigestSyncRequest,
  createRemainingChannelsSyncRequest,
  createStateRequestForKeys,
  DIGEST_CHANNEL_NAME,
  hasStateToCompare,
  respondToDigests,
} from './digest-sync.ts';
import type { GossipData, PartialGossipChannel, TopologyGossipSender } from './gossip-channel.ts';
import { InitialSyncTracker } from './initial-sync-tracker.ts';
import { LARGE_GOSSIP_THRESHOLD_BYTES, LargeMessageQueue } from './large-message-queue.ts';
import { RELAY_DEDUP_WINDOW_MS, RelayOnlyGossipChannel } from './relay-only-channel.ts';
import { GossipSendQueue } from './send-queue.ts';

/**
 * Maximum number of gossip channels that this router relays for other peers without implementing
 * them itself. In practice, a network has at most two such channels.
 */
export const MAX_RELAY_ONLY_CHANNELS = 32;
/** Maximum length of a channel name. Messages with longer names are dropped. */
const MAX_CHANNEL_NAME_LENGTH = 256;
/** Memory limit for the pending data of all connections combined (see `shedExcess`). */
const MAX_PENDING_GOSSIP_BYTES = 256 * 1024 * 1024;
/** How often the complete state of all channels is sent to random neighbours. */
export const GOSSIP_INTERVAL_MS = 30_000;
/**
 * Number of neighbours with which this router compares digests during each periodic state
 * synchronisation. Those neighbours relay any new state to the rest of the mesh.
 */
const COMPARED_NEIGHBOURS = 4;
/** Per-neighbour rate limit on digest replies, which can be as large as the complete state. */
const DIGEST_REPLY_RATE = { capacity: 64, refillMs: 100 } as const;
/**
 * The number of bytes to allow for a gossip message's overhead when checking it against the maximum
 * frame size. The overhead consists of the message tag, peer names, gob type information and
 * authentication tag.
 */
const ENVELOPE_BYTES = 1024;

/**
 * Routing lookups for gossip. Gossip may use any control connection, even one over which data
 * traffic cannot flow yet.
 */
export interface GossipRoutes {
  /**
   * Returns the next hop to the peer, or undefined if there is no route.
   * @param isOwn Whether this router created the message. If so, fully established connections are
   *   preferred. Relayed messages do not get this preference, because it could create routing
   *   loops.
   */
  unicastHop(destination: PeerName, isOwn?: boolean): PeerName | undefined;
  /** Returns the neighbours to which this router relays broadcasts from `source`. */
  broadcastHops(source: PeerName): readonly PeerName[];
  /** Returns random neighbours, weighted by the number of peers reachable through each. */
  randomNeighbours(exclude: PeerName | null): readonly PeerName[];
}

export interface GossipDeps {
  /** Returns the current routes, recalculating them if the topology has changed. */
  routes(): GossipRoutes;
  /**
   * Returns the neighbours that have few connections. Gossip is always sent to them, because they
   * could easily be missed when recipients are chosen at random.
   */
  poorlyConnectedNeighbours(): readonly PeerName[];
  /** Returns the ID of the admitted connection to a neighbour. */
  connIdOf(peer: PeerName): number | undefined;
  /** Called when a channel throws while processing a message. */
  onError(connId: number, message: GossipMessage, error: unknown, nowMs: number): void;
}

export class Gossip {
  readonly #localPeer: PeerName;
  readonly #deps: GossipDeps;
  /**
   * Registered channels by name. The size of the map is limited by the number of components that
   * use gossip.
   */
  readonly #channels = new Map<string, PartialGossipChannel>();
  /**
   * Channels that this router relays but does not implement, keyed by name. The map holds at most
   * MAX_RELAY_ONLY_CHANNELS entries.
   */
  readonly #relayOnlyChannels = new Map<string, RelayOnlyGossipChannel>();
  /**
   * Outgoing queues by connection ID. The size of the map is limited by the number of admitted
   * connections.
   */
  readonly #queues = new Map<number, GossipSendQueue>();
  /**
   * Rate limiters for digest replies, keyed by connection ID. Only connections that support digests
   * have an entry. The size of the map is limited by the number of admitted connections.
   */
  readonly #digestReplyLimiters = new Map<number, TokenBucket>();
  /**
   * IDs of the connections that have gossip waiting to be sent. The size of the set is limited by
   * the number of admitted connections.
   */
  readonly #pendingConnIds = new Set<number>();
  readonly #largeMessages = new LargeMessageQueue();
  /**
   * The keys of the parts that have differed in every comparison since `pollMatch` started one, by
   * connection ID and channel. It has at most COMPARED_NEIGHBOURS connections.
   */
  readonly #unmatchedParts = new Map<number, Map<string, readonly number[]>>();
  readonly #initialSync = new InitialSyncTracker();
  readonly counters = {
    'gossip-received': 0,
    'gossip-broadcasts-received': 0,
    'gossip-unicasts-received': 0,
    'gossip-unicasts-relayed': 0,
    'gossip-unicasts-no-route': 0,
    'gossip-unicasts-turned-back': 0,
    'gossip-unicasts-queue-full': 0,
    'gossip-too-large': 0,
    'gossip-large-dropped': 0,
    'gossip-surrogate-refused': 0,
    'gossip-channel-name-too-long': 0,
    'gossip-shed': 0,
    'gossip-sent': 0,
    'gossip-digests-received': 0,
    'gossip-digests-different': 0,
    'gossip-digests-too-often': 0,
  };

  constructor(localPeer: PeerName, deps: GossipDeps) {
    this.#localPeer = localPeer;
    this.#deps = deps;
  }

  register(channel: PartialGossipChannel): TopologyGossipSender {
    this.#channels.set(channel.name, channel);
    this.#relayOnlyChannels.delete(channel.name);
    return {
      unicast: (destination, payload) =>
        this.#sendUnicast(channel.name, this.#localPeer, destination, payload, null),
      broadcast: (data) => this.#spreadBroadcast(channel.name, this.#localPeer, data),
      sendToRandomNeighbours: (data) => this.#spreadGossip(channel.name, null, data),
      sendToNeighbour: (peer, data) => this.#queueTo(peer)?.offerGossip(channel.name, data),
      spreadLimited: (data, count) => this.#spreadGossip(channel.name, null, data, count),
      compareDigests: (peers) => {
        const chosen = peers === null ? null : [...peers].map(this.#deps.connIdOf);
        for (const connId of chosen ?? this.#digestReplyLimiters.keys()) {
          if (connId !== undefined && this.#digestReplyLimiters.has(connId))
            this.#startDigestSync(connId, channel);
        }
      },
      requestStateParts: (peer, keys) => {
        const connId = this.#deps.connIdOf(peer);
        if (connId === undefined || !this.#digestReplyLimiters.has(connId)) return;
        this.#queueStateForConnection(
          connId,
          DIGEST_CHANNEL_NAME,
          createStateRequestForKeys(channel, keys),
        );
      },
    };
  }

  /**
   * Starts queueing messages for a newly admitted connection.
   * @param comparesDigests Whether both ends support digest comparison (see digest-sync.ts).
   */
  addConnection(connId: number, comparesDigests: boolean, nowMs: number): void {
    if (this.#queues.size === 0) this.#initialSync.start(nowMs);
    this.#queues.set(connId, new GossipSendQueue(this.#localPeer, comparesDigests));
    if (comparesDigests)
      this.#digestReplyLimiters.set(connId, new TokenBucket(DIGEST_REPLY_RATE, nowMs));
  }

  /** Removes a connection and drops its pending data. */
  removeConnection(connId: number): void {
    this.#queues.delete(connId);
    this.#digestReplyLimiters.delete(connId);
    this.#unmatchedParts.delete(connId);
    this.#pendingConnIds.delete(connId);
    this.#largeMessages.forget(connId);
  }

  /**
   * Synchronises the state of every gossip channel with a newly connected neighbour. If both
   * routers support digest comparison, only the router that dialled starts it, because a single
   * comparison updates both sides.
   * @param needsFullState Whether the neighbour was previously unreachable or has restarted.
   */
  syncNewConnection(connId: number, isInitiator: boolean, needsFullState: boolean): void {
    const compares = this.#digestReplyLimiters.has(connId);
    const compared: string[] = [];
    for (const channel of this.#channels.values()) {
      if (compares && channel.digestSync !== undefined) {
        if (channel.startsOwnDigestSync !== true && !hasStateToCompare(channel)) continue;
        compared.push(channel.name);
        if (isInitiator && channel.startsOwnDigestSync !== true)
          this.#startDigestSync(connId, channel);
      } else if (needsFullState)
        this.#queueStateForConnection(connId, channel.name, channel.completeState?.() ?? null);
    }
    if (compares && isInitiator)
      this.#queueStateForConnection(
        connId,
        DIGEST_CHANNEL_NAME,
        createRemainingChannelsSyncRequest(compared),
      );
  }

  /**
   * Synchronises every channel with random neighbours. Call this periodically to recover from lost
   * updates.
   */
  spreadCompleteState(): void {
    let compared = 0;
    const states = new Map<PartialGossipChannel, GossipData | null>();
    for (const peer of this.#deps.routes().randomNeighbours(null)) {
      const connId = this.#deps.connIdOf(peer);
      if (connId === undefined) continue;
      const compares = this.#digestReplyLimiters.has(connId);
      if (compares && compared++ >= COMPARED_NEIGHBOURS) continue;
      for (const channel of this.#channels.values()) {
        if (compares) this.#startDigestSync(connId, channel);
        else {
          const state = states.get(channel) ?? channel.completeState?.() ?? null;
          states.set(channel, state);
          this.#queueStateForConnection(connId, channel.name, state);
        }
      }
    }
  }

  /**
   * Returns true if every part that the first few neighbours have in these channels has matched
   * this router's copy. Otherwise, it starts another comparison. The parts need not match at the
   * same time, which they may never do in a busy network.
   */
  pollMatch(channels: readonly PartialGossipChannel[]): boolean {
    let isMatch = true;
    for (const connId of [...this.#digestReplyLimiters.keys()].slice(0, COMPARED_NEIGHBOURS)) {
      const unmatched = this.#unmatchedParts.getOrInsertComputed(connId, () => new Map());
      for (const channel of channels) {
        if (unmatched.get(channel.name)?.length === 0) continue;
        isMatch = false;
        if (this.#initialSync.isDownloading(channel.name)) continue;
        const request = createDigestSyncRequest(channel, Math.max(2, bucketsFor(channel)));
        this.#queueStateForConnection(connId, DIGEST_CHANNEL_NAME, request);
      }
    }
    if (isMatch) this.#unmatchedParts.clear();
    return isMatch;
  }

  /** Processes a received message. Takes ownership of the payload, which may be queued. */
  handleMessage(connId: number, message: GossipMessage, nowMs: number): void {
    const { kind, channel, payload } = message;
    const isLarge = payload.length >= LARGE_GOSSIP_THRESHOLD_BYTES && kind !== 'unicast';
    const cut = isLarge ? this.#channels.get(channel)?.splitPayload : undefined;
    if (cut === undefined) this.#process(connId, message, () => message, nowMs);
    else if (!this.#largeMessages.add(connId, message, cut))
      this.counters['gossip-large-dropped']++;
  }

  /** Whether chunks of large messages are waiting to be processed by `handleTimeout`. */
  get hasUnprocessedChunks(): boolean {
    return !this.#largeMessages.isEmpty;
  }

  nextTimeoutMs(nowMs: number): number {
    return this.hasUnprocessedChunks ? nowMs : this.#initialSync.nextFinishAtMs;
  }

  /** Starts the comparisons that are due, and processes the next chunk of a large message. */
  handleTimeout(nowMs: number): void {
    for (const name of this.#initialSync.takeFinished(nowMs)) {
      const channel = this.#channels.get(name) as PartialGossipChannel;
      for (const connId of this.#digestReplyLimiters.keys()) this.#startDigestSync(connId, channel);
    }
    const next = this.#largeMessages.takeNextChunk();
    if (next !== null) this.#process(next.connId, next.message, next.read, nowMs);
  }

  /** Dispatches the message or chunk that `read` returns, and reports any error to `onError`. */
  #process(
    connId: number,
    message: GossipMessage,
    read: () => GossipMessage | null,
    nowMs: number,
  ): void {
    try {
      const part = read();
      if (part !== null) this.#dispatch(connId, part, nowMs);
    } catch (error) {
      this.#deps.onError(connId, message, error, nowMs);
    }
  }

  #dispatch(connId: number, message: GossipMessage, nowMs: number): void {
    const { channel, source, payload } = message;
    // Limit the length of channel names. Every queued message stores its channel name, so long
    // names could be used to waste memory.
    if (channel.length > MAX_CHANNEL_NAME_LENGTH) {
      this.counters['gossip-channel-name-too-long']++;
      return;
    }
    if (channel === DIGEST_CHANNEL_NAME) {
      // Ignore digest messages that were relayed by another peer. Their digests would be mistaken
      // for those of the neighbour that relayed them.
      if (message.kind === 'gossip') this.#handleDigests(connId, payload, nowMs);
    } else if (message.kind === 'unicast') {
      this.#handleUnicast(connId, channel, source, message.destination, payload, nowMs);
    } else if (message.kind === 'gossip') this.#handleGossip(channel, source, payload, nowMs);
    else this.#handleBroadcast(channel, source, payload, nowMs);
  }

  /** Returns whether the connection's neighbour compares digests. */
  comparesDigests(connId: number): boolean {
    return this.#digestReplyLimiters.has(connId);
  }

  /** Returns the connections for which `takeNextMessage` may return a message. */
  pendingConnections(): IterableIterator<number> {
    return this.#pendingConnIds.values();
  }

  /** Returns the next message to send on the connection, or null if there is none. */
  takeNextMessage(connId: number): GossipMessage | null {
    const queue = this.#queues.get(connId);
    if (queue === undefined) return null;
    for (;;) {
      const message = queue.takeNextMessage();
      if (message === null) {
        this.#pendingConnIds.delete(connId);
        return null;
      }
      const bytes = message.payload.length + Buffer.byteLength(message.channel) + ENVELOPE_BYTES;
      if (bytes <= MAX_CONTROL_FRAME_BYTES) {
        this.counters['gossip-sent']++;
        return message;
      }
      // Drop the oversized message. Sending it would close this session, and would do so again
      // after every reconnect.
      this.counters['gossip-too-large']++;
    }
  }

  /**
   * Enforces the memory limit on pending data. Call this once nothing more can be sent, so that
   * only the queues of blocked sockets still hold data. The connections with the largest queues
   * drop their oldest data, so that stalled or hostile peers cannot exhaust memory or displace
   * other peers' messages.
   */
  shedExcess(): void {
    let total = 0;
    for (const connId of this.#pendingConnIds)
      total += this.#queues.get(connId)?.bufferedBytes ?? 0;
    while (total > MAX_PENDING_GOSSIP_BYTES) {
      let most: GossipSendQueue | undefined;
      for (const connId of this.#pendingConnIds) {
        const queue = this.#queues.get(connId);
        if (queue !== undefined && queue.bufferedBytes > (most?.bufferedBytes ?? 0)) most = queue;
      }
      const before = most?.bufferedBytes ?? 0;
      if (most?.dropOldest() !== true) return;
      this.counters['gossip-shed']++;
      total -= before - most.bufferedBytes;
    }
  }

  #startDigestSync(connId: number, channel: PartialGossipChannel): void {
    if (channel.digestSync === undefined) {
      this.#queueStateForConnection(connId, channel.name, channel.completeState?.() ?? null);
    } else if (!this.#initialSync.isDownloading(channel.name) && hasStateToCompare(channel)) {
      this.#queueStateForConnection(connId, DIGEST_CHANNEL_NAME, createDigestSyncRequest(channel));
    }
  }

  #queueStateForConnection(connId: number, name: string, data: GossipData | null): void {
    if (data !== null) this.#queueOf(connId)?.offerGossip(name, data);
  }

  #handleDigests(connId: number, payload: Uint8Array, nowMs: number): void {
    if (!this.#digestReplyLimiters.has(connId)) return;
    this.counters['gossip-digests-received']++;
    if (this.#digestReplyLimiters.get(connId)?.tryTake(nowMs) !== true) {
      this.counters['gossip-digests-too-often']++;
      return;
    }
    const unmatched = this.#unmatchedParts.get(connId);
    for (const { channel, state, reply, wanted } of respondToDigests(payload, this.#channels)) {
      if (wanted !== undefined && unmatched !== undefined) {
        // The neighbour's copy of this router's own part is out of date whenever that part is busy.
        const isOpen = (key: number): boolean => wanted.has(key) && key !== this.#localPeer;
        unmatched.set(channel, (unmatched.get(channel) ?? [...wanted]).filter(isOpen));
      }
      if (state !== null) this.counters['gossip-digests-different']++;
      this.#queueStateForConnection(connId, channel, state);
      this.#queueStateForConnection(connId, DIGEST_CHANNEL_NAME, reply);
    }
  }

  #handleGossip(name: string, sender: PeerName, payload: Uint8Array, nowMs: number): void {
    this.counters['gossip-received']++;
    const channel = this.#findChannel(name, nowMs);
    const partCount = channel?.digestSync?.partCount?.();
    const update = channel?.onGossip?.(payload, sender, nowMs) ?? null;
    if (channel?.digestSync?.partCount?.() !== partCount) this.#initialSync.noteUpdate(name, nowMs);
    if (update !== null) this.#spreadGossip(name, sender, update);
  }

  #handleBroadcast(name: string, source: PeerName, payload: Uint8Array, nowMs: number): void {
    this.counters['gossip-broadcasts-received']++;
    const update =
      this.#findChannel(name, nowMs)?.onGossipBroadcast?.(payload, source, nowMs) ?? null;
    if (update !== null) this.#spreadBroadcast(name, source, update);
  }

  #handleUnicast(
    connId: number,
    name: string,
    source: PeerName,
    destination: PeerName,
    payload: Uint8Array,
    nowMs: number,
  ): void {
    this.counters['gossip-unicasts-received']++;
    if (destination === this.#localPeer) {
      this.#findChannel(name, nowMs)?.onGossipUnicast?.(payload, source, nowMs);
      return;
    }
    const sent = this.#sendUnicast(name, source, destination, payload, connId);
    if (sent) this.counters['gossip-unicasts-relayed']++;
  }

  /**
   * Queues data for a random subset of neighbours, and for every neighbour that has few
   * connections.
   *
   * Large updates (`GossipData.isBulk`) are not queued for neighbours that support digest
   * comparison. This router starts a comparison with those neighbours instead.
   * @param maxCompared The maximum number of digest comparisons to start.
   */
  #spreadGossip(
    name: string,
    exclude: PeerName | null,
    data: GossipData,
    maxCompared = Number.POSITIVE_INFINITY,
  ): void {
    const chosen = new Set(this.#deps.poorlyConnectedNeighbours());
    for (const peer of this.#deps.routes().randomNeighbours(exclude)) chosen.add(peer);
    if (exclude !== null) chosen.delete(exclude);
    const isPostponed = data.isUrgent !== true && this.#initialSync.isDownloading(name);
    const isBulk = data.isBulk === true || isPostponed;
    const channel = isBulk ? this.#channels.get(name) : undefined;
    let compared = 0;
    for (const peer of chosen) {
      const connId = this.#deps.connIdOf(peer);
      if (connId === undefined) continue;
      if (channel !== undefined && this.#digestReplyLimiters.has(connId)) {
        if (compared++ < maxCompared) this.#startDigestSync(connId, channel);
      } else
        this.#queueStateForConnection(
          connId,
          name,
          data.filterForNeighbour === undefined ? data : data.filterForNeighbour(peer),
        );
    }
  }

  #spreadBroadcast(name: string, source: PeerName, data: GossipData): void {
    for (const peer of this.#deps.routes().broadcastHops(source)) {
      this.#queueTo(peer)?.offerBroadcast(name, source, data);
    }
  }

  /**
   * Queues a unicast for its next hop. Returns false if the message was dropped.
   * @param cameFrom The connection that a relayed message arrived on. The message is never sent
   *   back on it (wire-protocol.md C15).
   */
  #sendUnicast(
    name: string,
    source: PeerName,
    destination: PeerName,
    payload: Uint8Array,
    cameFrom: number | null,
  ): boolean {
    const hop = this.#deps.routes().unicastHop(destination, cameFrom === null);
    const connId = hop === undefined ? undefined : this.#deps.connIdOf(hop);
    const queue = connId === undefined ? undefined : this.#queueOf(connId);
    if (queue === undefined) {
      this.counters['gossip-unicasts-no-route']++;
      return false;
    }
    if (connId === cameFrom) {
      this.counters['gossip-unicasts-turned-back']++;
      return false;
    }
    const taken = queue.offerUnicast(name, source, destination, payload);
    if (!taken) this.counters['gossip-unicasts-queue-full']++;
    return taken;
  }

  #queueTo(peer: PeerName): GossipSendQueue | undefined {
    const connId = this.#deps.connIdOf(peer);
    return connId === undefined ? undefined : this.#queueOf(connId);
  }

  /** Returns a connection's queue and marks the connection as having pending data. */
  #queueOf(connId: number): GossipSendQueue | undefined {
    const queue = this.#queues.get(connId);
    if (queue !== undefined) this.#pendingConnIds.add(connId);
    return queue;
  }

  /**
   * Returns the registered channel with this name. For an unregistered name, returns a channel that
   * only relays messages, and creates it if necessary. Returns undefined if MAX_RELAY_ONLY_CHANNELS
   * has been reached.
   */
  #findChannel(name: string, nowMs: number): PartialGossipChannel | undefined {
    const channel = this.#channels.get(name);
    if (channel !== undefined) return channel;
    if (
      this.#relayOnlyChannels.size >= MAX_RELAY_ONLY_CHANNELS &&
      !this.#relayOnlyChannels.has(name)
    ) {
      // Make room by removing idle relay-only channels. This is safe, because the hashes that they
      // keep for duplicate detection have expired.
      for (const { name: other, lastUsedAtMs } of this.#relayOnlyChannels.values()) {
        if (nowMs - lastUsedAtMs > RELAY_DEDUP_WINDOW_MS) this.#relayOnlyChannels.delete(other);
      }
    }
    let relay = this.#relayOnlyChannels.get(name);
    if (relay === undefined) {
      if (this.#relayOnlyChannels.size >= MAX_RELAY_ONLY_CHANNELS) {
        this.counters['gossip-surrogate-refused']++;
        return undefined;
      }
      relay = new RelayOnlyGossipChannel(name);
      this.#relayOnlyChannels.set(name, relay);
    }
    relay.lastUsedAtMs = nowMs;
    return relay;
  }
}
