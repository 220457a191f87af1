/**
 * Finds the addresses that are in use both on this host and on another peer. Before an address
 * outside the allocation range is assigned, it also tracks the inquiry whether any peer uses it.
 */
import type { Ipv4 } from '../../lib/core/numeric-ipv4.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { AddressRange } from '../space/address-range.ts';
import type { AddressWithOwnerId } from './message-codec.ts';
import type { RangeEvidence } from './range-ownership-evidence.ts';

/**
 * The minimum time to wait for peers to report whether they are using an address. It has no timer
 * of its own, so a silent peer can delay a request until the allocator's next periodic tick.
 */
const INQUIRY_MS = 2_000;

/** An address that is in use both on this host and on another peer. */
export interface AddressUsedByPeer {
  readonly address: Ipv4;
  readonly peer: PeerName;
  /** Identifier of the remote workload that uses the address, or empty if it is not known yet. */
  readonly ident: string;
}

export class RemoteAddressUsageTracker {
  readonly #evidence: RangeEvidence;
  /**
   * The addresses for which this host is currently asking its peers whether they use them. Only
   * addresses outside the allocation range need this check. The size is limited by the number of
   * pending requests. `asked` holds the sequence number of the query to each peer.
   */
  readonly #inquiries = new Map<Ipv4, { atMs: number; asked: Map<PeerName, bigint> }>();

  constructor(evidence: RangeEvidence) {
    this.#evidence = evidence;
  }

  /**
   * Yields the addresses that each remote peer is using outside its own ranges. If the local peer
   * owns such an address, it can transfer the address to that peer. Peers that use a different IPAM
   * ring are skipped.
   */
  *listUsedOutsideOwnRanges(): Iterable<{
    readonly peer: PeerName;
    readonly ranges: readonly AddressRange[];
  }> {
    const { localRanges, claims } = this.#evidence;
    for (const peer of claims.peersWithForeignAddresses) {
      const { ringId, usedAddresses } = claims.reportOf(peer);
      if (ringId === localRanges.ringId && usedAddresses.size > 0)
        yield { peer, ranges: usedAddresses.ranges };
    }
  }

  /** Returns the addresses that are in use both on this host and on another peer. */
  listDuplicates(): AddressUsedByPeer[] {
    const { claims } = this.#evidence;
    return [...claims.peersWithForeignAddresses].flatMap((peer) => {
      const names = new Map(
        claims.reportOf(peer).duplicateAddresses.map(({ address, ident }) => [address, ident]),
      );
      const found = this.findSharedWith(peer, []);
      return found.map(({ address }) => ({ address, peer, ident: names.get(address) ?? '' }));
    });
  }

  /**
   * Returns the addresses in use on this host that the peer also uses or wants.
   * @param wanted The addresses that the peer is about to use.
   */
  findSharedWith(
    peer: PeerName,
    wanted = this.#evidence.claims.reportOf(peer).wantedAddresses,
  ): AddressWithOwnerId[] {
    const { localRanges, claims } = this.#evidence;
    const { usedAddresses, duplicateAddresses } = claims.reportOf(peer);
    const found = new Map<Ipv4, string>();
    const note = (address: Ipv4): void => {
      const ident = localRanges.findExclusiveOwner(address);
      if (ident !== undefined) found.set(address, ident);
    };
    // Iterate over the local addresses, so that a peer claiming a huge range cannot make this loop
    // expensive.
    if (usedAddresses.size > 0) {
      for (const { start, end } of localRanges.usedRanges.flatMap((range) => [
        ...usedAddresses.within(range),
      ])) {
        for (let address = start; address < end; address++) note(address as Ipv4);
      }
    }
    for (const { start } of wanted) {
      const address = start as Ipv4;
      // If both peers want the address, the peer with the lower name wins.
      const localPeerWins =
        this.#inquiries.has(address) && !usedAddresses.has(address) && localRanges.localPeer < peer;
      if (localPeerWins) found.set(address, '');
      note(address);
    }
    for (const { address } of duplicateAddresses) note(address);
    return [...found].map(([address, ident]) => ({ address, ident }));
  }

  /** Returns a peer that uses the address although it does not own it, or null if there is none. */
  findUser(address: Ipv4): PeerName | null {
    const { claims } = this.#evidence;
    return (
      [...claims.peersWithForeignAddresses].find((peer) =>
        claims.reportOf(peer).usedAddresses.has(address),
      ) ?? null
    );
  }

  /** Returns whether there are duplicate addresses that the peer has not reported itself. */
  hasNewDuplicates(peer: PeerName): boolean {
    const reported = new Set(
      this.#evidence.claims.reportOf(peer).duplicateAddresses.map(({ address }) => address),
    );
    return this.findSharedWith(peer).some(({ address }) => !reported.has(address));
  }

  /** Addresses outside the allocation range that this host is about to use. */
  get wantedAddresses(): readonly AddressRange[] {
    return [...this.#inquiries.keys()].map((start) => ({ start, end: start + 1 }));
  }

  /** Adds an address to `wantedAddresses`. Returns false if its inquiry is already in progress. */
  beginInquiry(address: Ipv4, nowMs: number): boolean {
    if (this.#inquiries.has(address)) return false;
    this.#inquiries.set(address, { atMs: nowMs, asked: new Map() });
    return true;
  }

  noteAsked(address: Ipv4, peer: PeerName, sequenceNumber: bigint): void {
    this.#inquiries.get(address)?.asked.set(peer, sequenceNumber);
  }

  /** Returns the address's remote user, null if it has none, or undefined if that is not known. */
  inquiryResult(address: Ipv4, nowMs: number): AddressUsedByPeer | null | undefined {
    const { claims, handshakes } = this.#evidence;
    const inquiry = this.#inquiries.get(address);
    if (inquiry === undefined) return undefined;
    const isLate = nowMs - inquiry.atMs >= INQUIRY_MS;
    let isComplete = true;
    for (const [peer, number] of inquiry.asked) {
      const handshake = handshakes.get(peer);
      if (handshake === undefined) continue;
      // The peer has not answered this query yet, and its earlier report may be stale.
      if (handshake.acknowledgedSequence < number && !isLate) {
        isComplete = false;
        continue;
      }
      const { duplicateAddresses, usedAddresses } = claims.reportOf(peer);
      const user = duplicateAddresses.find((entry) => entry.address === address);
      if (user !== undefined || usedAddresses.has(address))
        return { address, peer, ident: user?.ident ?? '' };
    }
    return isComplete ? null : undefined;
  }

  endInquiry(address: Ipv4): void {
    this.#inquiries.delete(address);
  }
}
