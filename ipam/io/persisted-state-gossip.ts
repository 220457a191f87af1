/**
 * Wraps the allocator's gossip channel so that only persisted state is gossiped. Gossip is encoded
 * at send time, possibly while a disk write is in progress. In that case the last persisted state
 * is sent instead, so that peers never depend on a change that a power failure could undo.
 */
import type { PeerName } from '../../lib/core/peer-name.ts';
import type {
  DigestSyncState,
  GossipChannel,
  GossipData,
} from '../../mesh/gossip/gossip-channel.ts';
import { RelayedIpamBroadcast } from '../ring-gossip.ts';

export class PersistedStateGossipChannel implements GossipChannel {
  readonly digestSync: DigestSyncState | undefined;
  readonly #channel: GossipChannel;
  readonly #runInAllocator: <T>(input: () => T) => T | undefined;
  /** The IPAM state that was last written to disk, encoded as gossip payloads. */
  #persistedPayloads: readonly Uint8Array[] = [];
  #hasUnsavedChanges = false;

  /**
   * Creates a wrapper around the allocator's gossip channel.
   * @param run Wraps every call into the allocator. It makes the call, and then performs the disk
   *   writes and other actions that the allocator has queued.
   */
  constructor(channel: GossipChannel, run: <T>(input: () => T) => T | undefined) {
    this.#channel = channel;
    this.#runInAllocator = run;
    const { digestSync } = channel;
    if (digestSync === undefined) return;
    this.digestSync = {
      digests: () => digestSync.digests(),
      stateOf: (keys) => this.wrap(digestSync.stateOf(keys)),
    };
  }

  get name(): string {
    return this.#channel.name;
  }

  onGossip(payload: Uint8Array, sender: PeerName, nowMs: number): GossipData | null {
    return this.wrap(
      this.#runInAllocator(() => this.#channel.onGossip(payload, sender, nowMs)) ?? null,
    );
  }

  onGossipBroadcast(payload: Uint8Array, source: PeerName, nowMs: number): GossipData | null {
    const update = this.#runInAllocator(() =>
      this.#channel.onGossipBroadcast(payload, source, nowMs),
    );
    return this.wrap(update ?? null);
  }

  onGossipUnicast(payload: Uint8Array, source: PeerName, nowMs: number): void {
    this.#runInAllocator(() => this.#channel.onGossipUnicast(payload, source, nowMs));
  }

  completeState(): GossipData | null {
    return this.wrap(this.#channel.completeState());
  }

  /** Encodes the allocator's current state, including changes that have not been persisted. */
  encodeCurrentState(): readonly Uint8Array[] {
    return [...(this.#channel.completeState()?.encode() ?? [])];
  }

  notePersisted(encoded: readonly Uint8Array[]): void {
    this.#persistedPayloads = encoded;
  }

  /** Sets whether the allocator has changes that are not on disk yet. */
  setHasUnsavedChanges(isAhead: boolean): void {
    this.#hasUnsavedChanges = isAhead;
  }

  wrap(data: GossipData | null): GossipData | null {
    return data === null ? null : new PersistedGossipData(data, this);
  }

  /**
   * Returns the gossip payloads to send for `data`. While a disk write is in progress, it returns
   * the last saved state instead, so that peers never see unsaved changes.
   */
  payloadsOf(data: GossipData): Iterable<Uint8Array> {
    // A relayed broadcast contains no local state, and its source has already persisted it.
    if (data instanceof RelayedIpamBroadcast) return data.encode();
    return this.#hasUnsavedChanges ? this.#persistedPayloads : data.encode();
  }
}

class PersistedGossipData implements GossipData {
  readonly #data: GossipData;
  readonly #gossip: PersistedStateGossipChannel;

  constructor(data: GossipData, gossip: PersistedStateGossipChannel) {
    this.#data = data;
    this.#gossip = gossip;
  }

  encode(): Iterable<Uint8Array> {
    return this.#gossip.payloadsOf(this.#data);
  }

  merge(other: GossipData): GossipData {
    if (!(other instanceof PersistedGossipData))
      throw new Error('cannot merge IPAM gossip with data from another channel');
    return new PersistedGossipData(this.#data.merge(other.#data), this.#gossip);
  }

  get bufferedBytes(): number {
    return this.#data.bufferedBytes ?? 0;
  }
}
