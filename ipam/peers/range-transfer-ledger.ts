/**
 * Tracks range transfers until their recipients have acknowledged and claimed them, and the space
 * requests that are waiting. Only `RangeHandshakeManager` changes the ledger. Each map holds at
 * most one entry per peer that has a `PeerHandshake`.
 */
import type { PeerName } from '../../lib/core/peer-name.ts';
import { type AddressRange, rangeContains } from '../space/address-range.ts';
import { MIN_DOWNTIME_BEFORE_REMOVAL_MS } from './rmpeer-check.ts';

/**
 * How long a peer's new range is protected before the peer has claimed it. Peers send a changed
 * range claim within five seconds.
 */
const CLAIM_GRACE_MS = 15_000;
const MAX_UNCLAIMED_RANGES = 8;

export interface PeerRange {
  readonly peer: PeerName;
  readonly range: AddressRange;
}

interface ProtectedRange {
  readonly range: AddressRange;
  readonly untilMs: number;
}

export class TransferLedger {
  readonly #donatedByPeer = new Map<PeerName, AddressRange>();
  readonly #receivedByPeer = new Map<PeerName, AddressRange>();
  /** The ranges that each peer has gained since its last claim, at most MAX_UNCLAIMED_RANGES. */
  readonly #unclaimedByPeer = new Map<PeerName, readonly ProtectedRange[]>();
  readonly #deferredRequests = new Map<PeerName, AddressRange>();

  /** Returns the last range donated to the peer, or null once the peer has acknowledged it. */
  donatedTo(peer: PeerName): AddressRange | null {
    return this.#donatedByPeer.get(peer) ?? null;
  }

  /** Returns the peer's last donation, if the next message is to acknowledge it. */
  receivedFrom(peer: PeerName): AddressRange | null {
    return this.#receivedByPeer.get(peer) ?? null;
  }

  /** Returns whether the peer has only just gained the address, and has yet to claim it. */
  isUnclaimed(peer: PeerName, address: number, nowMs: number): boolean {
    return (this.#unclaimedByPeer.get(peer) ?? []).some(
      ({ range, untilMs }) => nowMs < untilMs && rangeContains(range, address),
    );
  }

  hasDeferredRequest(peer: PeerName): boolean {
    return this.#deferredRequests.has(peer);
  }

  noteDonated(peer: PeerName, range: AddressRange): void {
    this.#donatedByPeer.set(peer, range);
  }

  noteAcknowledged(peer: PeerName): void {
    this.#donatedByPeer.delete(peer);
  }

  setReceived(peer: PeerName, range: AddressRange | null): void {
    if (range === null) this.#receivedByPeer.delete(peer);
    else this.#receivedByPeer.set(peer, range);
  }

  /** Protects a peer's new range from forged transfers, until `noteClaimed` or a timeout. */
  noteUnclaimed(peer: PeerName, range: AddressRange, nowMs: number): void {
    // Only the donor can be sure that the stored claim predates the transfer, so it waits longer.
    const isDonor = this.#donatedByPeer.get(peer)?.start === range.start;
    const untilMs = nowMs + (isDonor ? MIN_DOWNTIME_BEFORE_REMOVAL_MS : CLAIM_GRACE_MS);
    const ranges = [...(this.#unclaimedByPeer.get(peer) ?? []), { range, untilMs }];
    this.#unclaimedByPeer.set(peer, ranges.slice(-MAX_UNCLAIMED_RANGES));
  }

  noteClaimed(peer: PeerName): void {
    this.#unclaimedByPeer.delete(peer);
  }

  deferRequest(peer: PeerName, range: AddressRange): void {
    this.#deferredRequests.set(peer, range);
  }

  /** Removes and returns the deferred requests of the peers for which `isReady` returns true. */
  takeRequests(isReady: (peer: PeerName) => boolean): PeerRange[] {
    const ready: PeerRange[] = [];
    for (const [peer, range] of this.#deferredRequests) {
      if (!isReady(peer)) continue;
      ready.push({ peer, range });
      this.#deferredRequests.delete(peer);
    }
    return ready;
  }

  forget(peer: PeerName): void {
    this.#donatedByPeer.delete(peer);
    this.#receivedByPeer.delete(peer);
    this.#unclaimedByPeer.delete(peer);
    this.#deferredRequests.delete(peer);
  }
}
