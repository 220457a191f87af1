/**
 * Lets a host allocate from an address range that a peer has just donated to it, without waiting
 * for the other peers to confirm which ranges the host owns.
 *
 * This is safe because a donor gives away only addresses that it was entitled to allocate itself.
 * The donor lists the peers that have confirmed its ownership, so the recipient does not need to
 * wait for those peers. The list applies only to the donated range, because the recipient's other
 * ranges may have been loaded from outdated state on disk.
 */
import type { PeerName } from '../../lib/core/peer-name.ts';
import { type AddressRange, rangesOverlap } from '../space/address-range.ts';

export class ConfirmedDonation {
  /**
   * The last request for free addresses: the peer that was asked, and the address ranges that this
   * host owned at the time.
   */
  #request: { readonly donor: PeerName; readonly owned: readonly AddressRange[] } | null = null;
  #donation: { readonly range: AddressRange; readonly atMs: number } | null = null;
  /**
   * The peers that, according to the donor, have confirmed that it owned the donated address range.
   * Holds at most MAX_PEERS entries.
   */
  #confirmedBy = new Set<PeerName>();
  readonly #unconfirmedPeers = new Set<PeerName>();

  /**
   * The donated address range, if this host may allocate from it. Null if no range has been
   * donated, or if some peers still have to confirm its ownership.
   */
  get usableRange(): AddressRange | null {
    return this.#unconfirmedPeers.size === 0 ? (this.#donation?.range ?? null) : null;
  }

  /**
   * The peers that this host must wait for before it allocates from the donated address range. They
   * have confirmed neither this host's ranges nor the donor's.
   */
  get unconfirmedPeers(): ReadonlySet<PeerName> {
    return this.#unconfirmedPeers;
  }

  noteRequest(donor: PeerName, owned: readonly AddressRange[]): void {
    this.#request = { donor, owned };
  }

  /**
   * Records an address range that a peer has donated. The donation is ignored if it is not from the
   * peer that was last asked, or if it overlaps ranges that this host already owned. Otherwise, a
   * peer could use a fake donation to make this host skip the ownership check for those ranges.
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
    if (this.#donation !== null && !this.#confirmedBy.has(peer)) this.#unconfirmedPeers.add(peer);
  }

  /**
   * Stops tracking a peer's confirmation of the donated range. Call this when the peer has replied
   * to this host directly, timed out or left.
   */
  forget(peer: PeerName): void {
    this.#confirmedBy.delete(peer);
    this.#unconfirmedPeers.delete(peer);
  }

  /**
   * Discards the confirmations of peers that are not in `known`. Does nothing unless the donation
   * was received before `beforeMs`.
   */
  forgetUnknown(known: ReadonlySet<PeerName>, beforeMs: number): void {
    if (this.#donation === null || this.#donation.atMs >= beforeMs) return;
    for (const peer of this.#confirmedBy) if (!known.has(peer)) this.#confirmedBy.delete(peer);
  }

  clear(): void {
    this.#request = null;
    this.#donation = null;
    this.#confirmedBy.clear();
    this.#unconfirmedPeers.clear();
  }
}
