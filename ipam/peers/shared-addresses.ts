/**
 * Tracks the addresses that other peers are using, regardless of who owns the range. These
 * addresses are excluded from local allocation, and are reported as duplicates if they are also in
 * use here. Before an address outside the allocation range is assigned, all peers are asked whether
 * they use it.
 */
import type { Ipv4 } from '../../core/ipv4.js';
import type { PeerName } from '../../core/peer-name.js';
import { type AddressRange, rangeSize, rangesOverlap } from '../space/range.js';
import { RangeSet } from '../space/range-set.js';
import type { AddressWithOwnerId } from './codec.js';
import type { LocalRangeState, PeerHandshakeState, PeerRangeClaims } from './range-claims.js';

/**
 * The minimum time to wait for peers to report whether they are using an address. It has no timer
 * of its own, so a silent peer can delay a request until the allocator's next periodic tick.
 */
const INQUIRY_MS = 2_000;

export interface RemoteAddressUsageTrackerDeps {
  readonly localState: () => LocalRangeState;
  /** Returns all addresses in use on this host. */
  readonly used: () => readonly AddressRange[];
  /** Returns the ID of the local workload that uses the address, or undefined if there is none. */
  readonly findOwner: (address: Ipv4) => string | undefined;
}

/** An address that is in use both on this host and on another peer. */
export interface AddressUsedByPeer {
  readonly address: Ipv4;
  readonly peer: PeerName;
  /** Identifier of the remote workload that uses the address, or empty if it is not known yet. */
  readonly ident: string;
}

export class RemoteAddressUsageTracker {
  readonly #localPeer: PeerName;
  readonly #claims: PeerRangeClaims;
  readonly #deps: RemoteAddressUsageTrackerDeps;
  /**
   * Asks all v3 peers which addresses they use. Returns the sequence number of the message sent to
   * each peer.
   */
  readonly #askAll: (nowMs: number) => ReadonlyMap<PeerName, bigint>;
  #blocked: { readonly revision: number; readonly ranges: readonly AddressRange[] } | null = null;
  /**
   * The addresses for which this host is currently asking its peers whether they use them. Only
   * addresses outside the allocation range need this check. The size is limited by the number of
   * pending requests.
   */
  readonly #inquiries = new Map<Ipv4, { atMs: number; asked: ReadonlyMap<PeerName, bigint> }>();

  constructor(
    localPeer: PeerName,
    claims: PeerRangeClaims,
    deps: RemoteAddressUsageTrackerDeps,
    askAll: (nowMs: number) => ReadonlyMap<PeerName, bigint>,
  ) {
    this.#localPeer = localPeer;
    this.#claims = claims;
    this.#deps = deps;
    this.#askAll = askAll;
  }

  /**
   * Ranges that this peer must not allocate from. They include the addresses that other peers are
   * using. If another peer is configured with a smaller allocation range that overlaps the local
   * one, that whole range is included too.
   */
  get blocked(): readonly AddressRange[] {
    const { revision } = this.#claims;
    if (this.#blocked?.revision !== revision) {
      this.#blocked = { revision, ranges: this.#computeBlocked() };
    }
    return this.#blocked.ranges;
  }

  #computeBlocked(): readonly AddressRange[] {
    const { universe } = this.#deps.localState();
    const blocked: AddressRange[] = [];
    for (const peerState of this.#claims.withForeignAddresses.values()) {
      for (const range of peerState.uses.within(universe)) blocked.push(range);
      const theirs = peerState.universe;
      // If two allocation ranges overlap, only the peers that are configured with the smaller range
      // may allocate from it.
      if (theirs === null || !rangesOverlap(theirs, universe)) continue;
      if (rangeSize(theirs) < rangeSize(universe)) blocked.push(theirs);
    }
    return RangeSet.of(blocked).ranges;
  }

  /**
   * Yields the addresses that each remote peer is using outside its own ranges. If the local peer
   * owns such an address, it can transfer the address to that peer. Peers that use a different IPAM
   * ring are skipped.
   */
  *strays(): Iterable<{ readonly peer: PeerName; readonly ranges: readonly AddressRange[] }> {
    const { ring } = this.#deps.localState();
    for (const [peer, peerState] of this.#claims.withForeignAddresses) {
      const { ranges } = peerState.uses;
      if (peerState.ring === ring && ranges.length > 0) yield { peer, ranges };
    }
  }

  /** Returns the addresses that are in use both on this host and on another peer. */
  list(): AddressUsedByPeer[] {
    return [...this.#claims.withForeignAddresses].flatMap(([peer, peerState]) => {
      const names = new Map(peerState.shared.map(({ address, ident }) => [address, ident]));
      const found = this.with(peer, peerState, []);
      return found.map(({ address }) => ({ address, peer, ident: names.get(address) ?? '' }));
    });
  }

  /**
   * Returns the addresses in use on this host that the peer also uses or wants.
   * @param wanted The addresses that the peer is about to use.
   */
  with(
    peer: PeerName,
    peerState: PeerHandshakeState,
    wanted = peerState.wanted,
  ): AddressWithOwnerId[] {
    const { findOwner, used } = this.#deps;
    const found = new Map<Ipv4, string>();
    const { uses } = peerState;
    const note = (address: Ipv4): void => {
      const ident = findOwner(address);
      if (ident !== undefined) found.set(address, ident);
    };
    // Iterate over the local addresses, so that a peer claiming a huge range cannot make this loop
    // expensive.
    for (const range of uses.size === 0 ? [] : used()) {
      for (const { start, end } of uses.within(range)) {
        for (let address = start; address < end; address++) note(address as Ipv4);
      }
    }
    for (const { start } of wanted) {
      const address = start as Ipv4;
      // If both peers want the address, the peer with the lower name wins.
      const localPeerWins =
        this.#inquiries.has(address) && !uses.has(address) && this.#localPeer < peer;
      if (localPeerWins) found.set(address, '');
      note(address);
    }
    for (const { address } of peerState.shared) note(address);
    return [...found].map(([address, ident]) => ({ address, ident }));
  }

  /** Addresses outside the allocation range that this host is about to use. */
  get wanted(): readonly AddressRange[] {
    return [...this.#inquiries.keys()].map((start) => ({ start, end: start + 1 }));
  }

  /**
   * Checks whether any peer uses an address that is outside the allocation range. The first call
   * sends a query to all v3 peers, and later calls check their replies.
   *
   * Returns the peer and workload that use the address, or null if no peer uses it. Returns
   * undefined while replies are still outstanding.
   */
  inquire(address: Ipv4, nowMs: number): AddressUsedByPeer | null | undefined {
    let inquiry = this.#inquiries.get(address);
    if (inquiry === undefined) {
      inquiry = { atMs: nowMs, asked: new Map() };
      // Register the query first, because the outgoing handshake lists all wanted addresses.
      this.#inquiries.set(address, inquiry);
      inquiry.asked = this.#askAll(nowMs);
    }
    const isLate = nowMs - inquiry.atMs >= INQUIRY_MS;
    let isComplete = true;
    for (const [peer, number] of inquiry.asked) {
      const peerState = this.#claims.get(peer);
      if (peerState === undefined) continue;
      // The peer has not answered this query yet, and its earlier report may be stale.
      if (peerState.answered < number && !isLate) {
        isComplete = false;
        continue;
      }
      const shared = peerState.shared.find((one) => one.address === address);
      if (shared !== undefined || peerState.uses.has(address)) {
        return { address, peer, ident: shared?.ident ?? '' };
      }
    }
    return isComplete ? null : undefined;
  }

  /**
   * Stops asking peers whether they use the address. Call this when the request for the address has
   * finished.
   */
  endInquiry(address: Ipv4): void {
    this.#inquiries.delete(address);
  }
}
