/**
 * Wraps the allocator's gossip channel so that only persisted state is gossiped. Gossip is encoded
 * at send time, possibly while a disk write is in progress. In that case the last persisted state
 * is sent instead, so that peers never depend on a change that a power failure could undo.
 */
import type { PeerName } from '../../core/peer-name.js';
import type { DigestSyncState, GossipChannel, GossipData } from '../../mesh/gossip-channel.js';
import { RelayedIpamBroadcast } from '../ring-gossip.js';

export class PersistedStateGossipChannel implements GossipChannel {
  readonly parts: DigestSyncState | undefined;
  readonly #channel: GossipChannel;
  readonly #run: <T>(input: () => T) => T | undefined;
  /** The IPAM state that was last written to disk, encoded as gossip payloads. */
  #durable: readonly Uint8Array[] = [];
  #isAhead = false;

  /**
   * Creates a wrapper around the allocator's gossip channel.
   * @param run Wraps every call into the allocator. It makes the call, and then performs the disk
   *   writes and other actions that the allocator has queued.
   */
  constructor(channel: GossipChannel, run: <T>(input: () => T) => T | undefined) {
    this.#channel = channel;
    this.#run = run;
    const { parts } = channel;
    if (parts === undefined) return;
    this.parts = {
      digests: () => parts.digests(),
      stateOf: (keys) => this.wrap(parts.stateOf(keys)),
    };
  }

  get name(): string {
    return this.#channel.name;
  }

  onGossip(payload: Uint8Array, sender: PeerName, nowMs: number): GossipData | null {
    return this.wrap(this.#run(() => this.#channel.onGossip(payload, sender, nowMs)) ?? null);
  }

  onGossipBroadcast(payload: Uint8Array, source: PeerName, nowMs: number): GossipData | null {
    const update = this.#run(() => this.#channel.onGossipBroadcast(payload, source, nowMs));
    return this.wrap(update ?? null);
  }

  onGossipUnicast(payload: Uint8Array, source: PeerName, nowMs: number): void {
    this.#run(() => this.#channel.onGossipUnicast(payload, source, nowMs));
  }

  completeState(): GossipData | null {
    return this.wrap(this.#channel.completeState());
  }

  /** Encodes the allocator's current state, including changes that have not been persisted. */
  encodeNow(): readonly Uint8Array[] {
    return [...(this.#channel.completeState()?.encode() ?? [])];
  }

  noteDurable(encoded: readonly Uint8Array[]): void {
    this.#durable = encoded;
  }

  /** Sets whether the allocator has changes that are not on disk yet. */
  setAhead(isAhead: boolean): void {
    this.#isAhead = isAhead;
  }

  wrap(data: GossipData | null): GossipData | null {
    return data === null ? null : new DurableGossipData(data, this);
  }

  /**
   * Returns the gossip payloads to send for `data`. While a disk write is in progress, it returns
   * the last saved state instead, so that peers never see unsaved changes.
   */
  payloadsOf(data: GossipData): Iterable<Uint8Array> {
    // A relayed broadcast contains no local state, and its source has already persisted it.
    if (data instanceof RelayedIpamBroadcast) return data.encode();
    return this.#isAhead ? this.#durable : data.encode();
  }
}

class DurableGossipData implements GossipData {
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
    if (!(other instanceof DurableGossipData))
      throw new Error('cannot merge IPAM gossip with data from another channel');
    return new DurableGossipData(this.#data.merge(other.#data), this.#gossip);
  }

  get heldBytes(): number {
    return this.#data.heldBytes ?? 0;
  }
}
