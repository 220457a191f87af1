/**
 * Lets a host allocate from a donated range before its own handshakes have finished.
 *
 * A peer donates only addresses that it could allocate at that moment. It lists the peers that have
 * confirmed its ranges, and the recipient does not wait for them again. The list says nothing about
 * the recipient's other ranges, which may come from a stale disk.
 */
import type { PeerName } from '../../core/peer-name.js';
import { type AddressRange, rangesOverlap } from '../space/range.js';

export class ConfirmedDonation {
  /** The peer that was last asked for space, and the ranges that this host owned at that time. */
  #request: { readonly donor: PeerName; readonly owned: readonly AddressRange[] } | null = null;
  #donation: { readonly range: AddressRange; readonly atMs: number } | null = null;
  /** The peers whose confirmation the donor passed on. Holds at most MAX_PEERS entries. */
  #confirmedBy = new Set<PeerName>();
  readonly #missing = new Set<PeerName>();

  /** The donated range, or null if there is none or a confirmation for it is missing. */
  get usableRange(): AddressRange | null {
    return this.#missing.size === 0 ? (this.#donation?.range ?? null) : null;
  }

  /** The peers that have not confirmed this host's ranges, and are not in the donor's list. */
  get missing(): ReadonlySet<PeerName> {
    return this.#missing;
  }

  noteRequest(donor: PeerName, owned: readonly AddressRange[]): void {
    this.#request = { donor, owned };
  }

  /**
   * Records a donation. It is ignored unless it answers the last request and consists of new
   * addresses, so that no peer can exempt this host's other ranges from the handshake.
   */
  accept(
    offer: { donor: PeerName; range: AddressRange; confirmedBy: readonly PeerName[] },
    awaited: ReadonlySet<PeerName>,
    nowMs: number,
  ): void {
    const { donor, range, confirmedBy } = offer;
    if (this.#request?.donor !== donor) return;
    if (this.#request.owned.some((owned) => rangesOverlap(owned, range))) return;
    this.clear();
    this.#donation = { range, atMs: nowMs };
    this.#confirmedBy = new Set(confirmedBy);
    for (const peer of awaited) this.noteAwaited(peer);
  }

  noteAwaited(peer: PeerName): void {
    if (this.#donation !== null && !this.#confirmedBy.has(peer)) this.#missing.add(peer);
  }

  /**
   * Removes a peer from the donor's list and from `missing`, because the peer has replied directly,
   * timed out or left.
   */
  forget(peer: PeerName): void {
    this.#confirmedBy.delete(peer);
    this.#missing.delete(peer);
  }

  /** Drops the listed peers that are not in `known`, if the list arrived before `beforeMs`. */
  forgetUnknown(known: ReadonlySet<PeerName>, beforeMs: number): void {
    if (this.#donation === null || this.#donation.atMs >= beforeMs) return;
    for (const peer of this.#confirmedBy) if (!known.has(peer)) this.#confirmedBy.delete(peer);
  }

  clear(): void {
    this.#request = null;
    this.#donation = null;
    this.#confirmedBy.clear();
    this.#missing.clear();
  }
}
