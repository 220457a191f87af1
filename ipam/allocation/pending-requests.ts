/**
 * Tracks pending address requests and fulfils them, either from local free space or by requesting
 * space from another peer. Source: spec/weave-net-2/ipam.md 7, 8.3.
 *
 *    allocate ── local space? ── no ──> ask a peer with space ──> granted: ring update, retry
 *    claim ───── local range? ── no ──> ask the owner          └> denied: ask the next peer
 */
import {
  formatIpv4,
  formatIpv4Cidr,
  type Ipv4,
  type NumericIpv4Cidr,
} from '../../lib/core/numeric-ipv4.ts';
import { formatPeerName, type PeerName, UNKNOWN_PEER } from '../../lib/core/peer-name.ts';
import type { Random } from '../../lib/core/random.ts';
import type { IpamActionQueue } from '../action-queue.ts';
import type { AllocationPauseTracker } from '../allocation-pause-tracker.ts';
import {
  type AllocateAddressRequest,
  ANONYMOUS_OWNER_ID,
  type ClaimAddressRequest,
  type IpamRequestId,
  type IpamResult,
} from '../allocator-types.ts';
import type { InitialRingConsensus } from '../peers/initial-ring-consensus.ts';
import type { LocalRanges } from '../peers/local-ranges.ts';
import { encodeIpamUnicast } from '../peers/message-codec.ts';
import type { IpamPeerTable } from '../peers/peer-table.ts';
import type { RangeHandshakeManager } from '../peers/range-handshake.ts';
import {
  type AddressRange,
  cidrToHostRange,
  cidrToRange,
  formatRangeAsCidr,
  intersectRanges,
  isSameRange,
  rangeSize,
  rangesOverlap,
} from '../space/address-range.ts';
import { isAddressInRanges } from '../space/local-address-space.ts';
import { IPAM_TICK_INTERVAL_MS, type IpamTuning } from '../tuning.ts';
import type { AllocationState } from './allocation-state.ts';
import {
  findLegacyRequestRange,
  findPeersWithSurplus,
  findSpareDonors,
  nextBlockSize,
  reserveSize,
} from './blocks.ts';
import { FreeSpaceRequestTracker } from './free-space-request-tracker.ts';

const MAX_REQUESTS = 20_000;
/**
 * Maximum number of attempts to claim a specific address while the peer that owns it is
 * unreachable, or while another peer still uses it. After that, the request fails.
 */
const MAX_CLAIM_TRIES = 6;
/**
 * Maximum number of address transfer requests to send per allocator tick. A transfer is requested
 * when a local workload uses an address in a range that another peer owns.
 */
const MAX_STRANDED_REQUESTS_PER_TICK = 64;
const MAX_LOW_SUBNETS = 64;
const MAX_REFUSED_SUBNETS = 8;
/** How long a subnet stays reported after a refusal. By then, its absent owner is reported. */
const REFUSAL_REPORTED_MS = 10 * 60_000;

export interface PendingAllocationRequest extends AllocateAddressRequest {
  readonly subnet: NumericIpv4Cidr;
}

export interface PendingClaimRequest extends ClaimAddressRequest {
  /**
   * Number of attempts made so far to claim the address. It is incremented every
   * IPAM_TICK_INTERVAL_MS.
   */
  attemptCount: number;
  askedAtMs: number;
}

export interface PendingAddressRequestsDeps {
  readonly allocationState: AllocationState;
  readonly peers: IpamPeerTable;
  readonly outbox: IpamActionQueue;
  readonly handshakes: RangeHandshakeManager;
  readonly random: Random;
  /** The vote that divides the allocation range. It is started by the first request. */
  readonly ringConsensus: Pick<InitialRingConsensus, 'start'>;
  readonly pauseTracker: Pick<AllocationPauseTracker, 'reason'>;
  readonly localRanges: Pick<LocalRanges, 'isLeaving' | 'localPeer'>;
  readonly tuning: Pick<IpamTuning, 'blocksEnabled'>;
  /** Returns the range that may be allocated from although allocation is paused, or null. */
  readonly rangeExemptFromPause: () => AddressRange | null;
  /** Returns whether to ask another peer for space although allocation is paused. */
  readonly mayRequestSpaceWhilePaused: () => boolean;
  /** Returns whether the workload has exited and its addresses are about to be released. */
  readonly hasWorkloadExited: (ident: string) => boolean;
  readonly countEvent: (event: string) => void;
}

export class PendingAddressRequests {
  readonly #deps: PendingAddressRequestsDeps;
  /**
   * The pending requests, in arrival order. The three collections together hold at most
   * MAX_REQUESTS entries:
   * - `primeRequests`: requests that wait for the allocation range to be divided among peers.
   * - `claimRequests`: requests for a specific address.
   * - `allocateRequests`: requests for any free address.
   */
  readonly primeRequests = new Set<IpamRequestId>();
  readonly claimRequests = new Map<IpamRequestId, PendingClaimRequest>();
  readonly allocateRequests = new Map<IpamRequestId, PendingAllocationRequest>();
  readonly #searches = new FreeSpaceRequestTracker();
  /**
   * The CIDRs of the subnets in use that have less than the reserve free. It is rebuilt on every
   * tick, and holds at most MAX_LOW_SUBNETS entries.
   */
  readonly #lowSubnets = new Set<string>();
  /**
   * The subnets in which `refuse` has recently failed requests, keyed by CIDR. Holds at most
   * MAX_REFUSED_SUBNETS entries.
   */
  readonly #refusedSubnets = new Map<string, { subnet: NumericIpv4Cidr; atMs: number }>();
  /** The last request that asked a Weave Net 2 peer for only a part of a subnet. */
  #legacyRequest: { peer: PeerName; part: AddressRange; subnet: AddressRange } | null = null;
  /**
   * The number of addresses that this peer owned when `retry` last ran. An increase shows that
   * another peer has donated addresses.
   */
  #ownedAddressCount = 0;
  #hasReceivedSpace = false;

  constructor(deps: PendingAddressRequestsDeps) {
    this.#deps = deps;
  }

  get size(): number {
    return this.primeRequests.size + this.claimRequests.size + this.allocateRequests.size;
  }

  /** Whether this peer has gained addresses while one of its space requests was outstanding. */
  get hasReceivedSpace(): boolean {
    return this.#hasReceivedSpace;
  }

  get refusedSubnets(): NumericIpv4Cidr[] {
    return [...this.#refusedSubnets.values()].map(({ subnet }) => subnet);
  }

  get isFull(): boolean {
    return this.size >= MAX_REQUESTS;
  }

  allocate(id: IpamRequestId, request: PendingAllocationRequest, nowMs: number): void {
    const { subnet } = request;
    const { ring } = this.#deps.allocationState;
    if (!rangesOverlap(cidrToRange(subnet), ring.range)) {
      const universe = formatRangeAsCidr(ring.range);
      const text = `range ${formatIpv4Cidr(subnet)} out of bounds: ${universe}`;
      this.#fail(id, 'ipam-out-of-range', text);
      return;
    }
    this.allocateRequests.set(id, request);
    this.#tryAllocate(id, request, nowMs);
  }

  claim(id: IpamRequestId, request: ClaimAddressRequest, nowMs: number): void {
    const pending = { ...request, attemptCount: 1, askedAtMs: Number.NEGATIVE_INFINITY };
    this.claimRequests.set(id, pending);
    this.#tryClaim(id, pending, nowMs);
  }

  prime(id: IpamRequestId): void {
    this.primeRequests.add(id);
    this.#tryPrime(id);
  }

  cancel(id: IpamRequestId): void {
    const allocate = this.allocateRequests.get(id);
    const claim = this.claimRequests.get(id);
    if (allocate !== undefined)
      this.#completeAsCancelled(id, `Allocate request for ${allocate.ident}`);
    else if (claim !== undefined) this.#completeAsCancelled(id, `Claim request for ${claim.ident}`);
    else if (this.primeRequests.has(id)) this.#completeAsCancelled(id, 'Prime request');
  }

  cancelRequestsFor(ident: string): void {
    for (const [id, request] of this.allocateRequests) if (request.ident === ident) this.cancel(id);
    for (const [id, request] of this.claimRequests) if (request.ident === ident) this.cancel(id);
  }

  /** Fails the requests in a subnet whose free addresses all belong to absent peers. */
  refuse(subnet: NumericIpv4Cidr, text: string, nowMs: number): void {
    const key = formatIpv4Cidr(subnet);
    if (this.#refusedSubnets.size < MAX_REFUSED_SUBNETS)
      this.#refusedSubnets.set(key, { subnet, atMs: nowMs });
    for (const [id, request] of this.allocateRequests) {
      if (formatIpv4Cidr(request.subnet) === key) this.#fail(id, 'ipam-owner-absent', text);
    }
  }

  forgetRefusal(subnet: NumericIpv4Cidr): void {
    this.#refusedSubnets.delete(formatIpv4Cidr(subnet));
  }

  cancelAll(): void {
    for (const id of [
      ...this.primeRequests,
      ...this.claimRequests.keys(),
      ...this.allocateRequests.keys(),
    ]) {
      this.cancel(id);
    }
  }

  /**
   * Retries all pending requests. Call this when the IPAM ring, the free space or peer reachability
   * changes.
   */
  retry(nowMs: number): void {
    const { usedCount, freeCount } = this.#deps.allocationState.space;
    // If this peer owns more addresses than before, another peer has granted its request for
    // address space. Forget the outstanding space requests, so that a new one can be sent without
    // delay.
    if (usedCount + freeCount > this.#ownedAddressCount) {
      this.#hasReceivedSpace ||= Number.isFinite(this.#searches.nextRepeatMs());
      this.#searches.clear();
    }
    this.#ownedAddressCount = usedCount + freeCount;
    for (const id of this.primeRequests) this.#tryPrime(id);
    for (const [id, claim] of this.claimRequests) this.#tryClaim(id, claim, nowMs);
    // Once a subnet is exhausted locally, skip the remaining requests for that subnet.
    const exhausted = new Set<string>();
    for (const [id, request] of this.allocateRequests) {
      const key = formatIpv4Cidr(request.subnet);
      if (exhausted.has(key) && !this.#hasAddress(request)) continue;
      if (!this.#tryAllocate(id, request, nowMs)) exhausted.add(key);
    }
    this.#dropSearches();
  }

  /** Resends requests for free address space that other peers have not answered in time. */
  handleTimeout(nowMs: number): void {
    if (this.#searches.nextRepeatMs() > nowMs) return;
    this.retry(nowMs);
    this.#searches.clearOverdueRequests(nowMs);
  }

  /** Returns the time at which a request for address space must next be resent. */
  nextTimeoutMs(): number {
    return this.#searches.nextRepeatMs();
  }

  /**
   * Retries all pending requests. It is called every IPAM_TICK_INTERVAL_MS. Peers that refused to
   * donate addresses earlier are asked again, because they may have free addresses by now.
   */
  handleTick(nowMs: number): void {
    this.#searches.forgetDenials();
    for (const claim of this.claimRequests.values()) claim.attemptCount++;
    this.retry(nowMs);
    this.claimStranded(nowMs);
    for (const [key, { atMs }] of this.#refusedSubnets)
      if (nowMs - atMs >= REFUSAL_REPORTED_MS) this.#refusedSubnets.delete(key);
    this.#lowSubnets.clear();
    for (const subnet of this.#listSubnetsInUse()) this.#checkReserve(subnet, nowMs);
  }

  /** Asks for unused subnets ahead of need, so that a new subnet does not depend on their donor. */
  requestSpareSubnets(nowMs: number): void {
    const { allocationState, peers, localRanges, tuning, random } = this.#deps;
    const { ring, space } = allocationState;
    if (!tuning.blocksEnabled || this.#isPaused || localRanges.isLeaving || this.size > 0) return;
    const donors = findSpareDonors(ring, space.freeRanges, random);
    const donor = donors.find((peer) => peers.isReachable(peer));
    if (donor !== undefined) this.#requestBlockFrom(donor, ring.range, nowMs);
  }

  /** Returns whether a peer has refused to donate addresses for the requests in a subnet. */
  hasDenied(subnet: NumericIpv4Cidr, peer: PeerName): boolean {
    return this.#searches.hasDenied(cidrToRange(subnet), peer);
  }

  /** Returns whether this peer is trying to refill its reserve in a subnet. */
  isRunningLow(subnet: NumericIpv4Cidr): boolean {
    const range = cidrToRange(subnet);
    return this.#lowSubnets.has(formatRangeAsCidr(range)) && !this.#hasReserve(range);
  }

  handleDenied(range: AddressRange, peer: PeerName, nowMs: number): void {
    const { allocationState } = this.#deps;
    const asked = this.#legacyRequest;
    if (asked?.peer === peer && isSameRange(asked.part, range)) {
      this.#legacyRequest = null;
      this.#requestSpaceFrom(peer, asked.subnet, nowMs);
      return;
    }
    this.#searches.handleDenied(range, peer);
    if (rangeSize(range) === 1 && allocationState.ring.ownerOf(range.start) === peer) {
      for (const [id, { cidr }] of this.claimRequests) {
        if (cidr.address === range.start) this.#failClaim(id, cidr, peer, '');
      }
      this.#noteDuplicate(range.start as Ipv4, peer);
    }
    this.retry(nowMs);
  }

  /**
   * Handles addresses that are in use on this host but are owned by other peers, by asking each
   * owner to transfer them to this peer. A v3 peer is sent a single handshake message that lists
   * the addresses. A Weave Net 2 peer is sent one request per address.
   */
  claimStranded(nowMs: number): void {
    const { allocationState, peers, handshakes, localRanges } = this.#deps;
    const { addressesInPeerRanges } = allocationState.allocations;
    if (addressesInPeerRanges.size === 0) return;
    if (allocationState.ring.isEmpty) this.#deps.ringConsensus.start();
    const v3Owners = new Set<PeerName>();
    let asked = 0;
    for (const [address, { duplicate, askedAtMs }] of addressesInPeerRanges) {
      const owner = allocationState.ring.ownerOf(address);
      const pauseMs = duplicate ? 12 * IPAM_TICK_INTERVAL_MS : IPAM_TICK_INTERVAL_MS;
      if (owner === UNKNOWN_PEER || nowMs - askedAtMs < pauseMs || !peers.isReachable(owner))
        continue;
      if (handshakes.isEnabled && peers.v3Peers.has(owner)) {
        v3Owners.add(owner);
        continue;
      }
      // A leaving peer would take the transferred addresses with it.
      if (localRanges.isLeaving || this.#isPaused || asked >= MAX_STRANDED_REQUESTS_PER_TICK)
        continue;
      allocationState.allocations.noteAsked(address, nowMs);
      this.#requestSpaceFrom(owner, { start: address, end: address + 1 }, nowMs);
      asked++;
    }
    for (const owner of v3Owners) handshakes.resendTo(owner, nowMs);
  }

  get #isPaused(): boolean {
    return this.#deps.pauseTracker.reason !== null;
  }

  #tryPrime(id: IpamRequestId): void {
    if (this.#deps.allocationState.ring.isEmpty) this.#deps.ringConsensus.start();
    if (this.#deps.allocationState.ring.isEmpty || !this.primeRequests.has(id)) return;
    this.#complete(id, { status: 'granted', request: 'prime' });
  }

  #hasAddress({ ident, subnet }: PendingAllocationRequest): boolean {
    const { allocations } = this.#deps.allocationState;
    return (
      ident !== ANONYMOUS_OWNER_ID && allocations.find(ident, cidrToRange(subnet)) !== undefined
    );
  }

  /**
   * Tries to allocate an address for a pending request. Returns true if the request has completed.
   * Returns false if it must keep waiting, in which case other requests for the same subnet must
   * wait too.
   */
  #tryAllocate(id: IpamRequestId, request: PendingAllocationRequest, nowMs: number): boolean {
    const { allocationState, outbox } = this.#deps;
    const { ident, subnet, watched } = request;
    const { prefixLength } = subnet;
    const known = allocationState.allocations.find(ident, cidrToRange(subnet));
    if (ident !== ANONYMOUS_OWNER_ID && known !== undefined) {
      if (watched) this.#markWorkloadWatched(ident);
      const cidr = { address: known.address, prefixLength };
      this.#complete(id, { status: 'granted', request: 'allocate', cidr, fresh: false });
      return true;
    }
    if (allocationState.ring.isEmpty) this.#deps.ringConsensus.start();
    // The election may have reached consensus synchronously and completed this request.
    if (!this.allocateRequests.has(id)) return true;
    if (allocationState.ring.isEmpty) return false;
    const isPaused = this.#isPaused;
    const usable = this.#usablePart(cidrToHostRange(subnet));
    const avoided = request.avoided?.map(cidrToRange);
    const cidr = usable && allocationState.allocate(request, usable, prefixLength, avoided);
    if (cidr === null) {
      if (!isPaused || this.#deps.mayRequestSpaceWhilePaused())
        this.#searchForFreeSpace(cidrToRange(subnet), nowMs);
      return false;
    }
    if (isPaused) this.#deps.countEvent('ipam-allocations-confirmed-by-donor');
    outbox.requestSave();
    this.#complete(id, { status: 'granted', request: 'allocate', cidr, fresh: true });
    this.#checkReserve(cidrToRange(subnet), nowMs);
    return true;
  }

  #listSubnetsInUse(): Iterable<AddressRange> {
    const { allocationState } = this.#deps;
    const subnets = allocationState.allocations
      .list()
      .flatMap(({ cidrs }) => cidrs.filter(({ address }) => allocationState.isInUniverse(address)))
      .map(cidrToRange);
    return new Map(subnets.map((subnet) => [formatRangeAsCidr(subnet), subnet])).values();
  }

  #hasReserve(subnet: AddressRange): boolean {
    const { ring, space } = this.#deps.allocationState;
    return space.countFree(subnet) >= reserveSize(ring, subnet);
  }

  /** Requests space if the reserve is low, at most once per subnet and tick. */
  #checkReserve(subnet: AddressRange, nowMs: number): void {
    if (!this.#deps.tuning.blocksEnabled) return;
    const key = formatRangeAsCidr(subnet);
    if (this.#hasReserve(subnet)) this.#lowSubnets.delete(key);
    else if (!this.#lowSubnets.has(key) && this.#lowSubnets.size < MAX_LOW_SUBNETS) {
      // A waiting request asks for space itself, and checks the reserve when it is granted.
      if (this.#isAwaited(subnet)) return;
      this.#lowSubnets.add(key);
      this.#requestReserve(subnet, nowMs);
    }
  }

  /**
   * Asks for a block ahead of need. Only a peer with a surplus is asked, because hosts would
   * otherwise keep taking the last free addresses from each other.
   */
  #requestReserve(subnet: AddressRange, nowMs: number): void {
    const { allocationState, peers, random, localRanges } = this.#deps;
    if (this.#isPaused || localRanges.isLeaving) return;
    const donors = findPeersWithSurplus(allocationState.ring, subnet, random).all;
    const donor = donors.find((peer) => peers.isReachable(peer));
    if (donor !== undefined) this.#requestBlockFrom(donor, subnet, nowMs);
  }

  #isAwaited(range: AddressRange): boolean {
    for (const { subnet } of this.allocateRequests.values())
      if (isSameRange(cidrToRange(subnet), range)) return true;
    return false;
  }

  #markWorkloadWatched(ident: string): void {
    const { allocationState, outbox } = this.#deps;
    if (allocationState.allocations.isWatched(ident)) return;
    allocationState.allocations.markWatched(ident);
    outbox.requestSave();
  }

  /** Returns the part of a range in which allocation is not paused, or null if there is none. */
  #usablePart(range: AddressRange): AddressRange | null {
    if (!this.#isPaused) return range;
    const exempt = this.#deps.rangeExemptFromPause();
    if (exempt === null || !rangesOverlap(exempt, range)) return null;
    return intersectRanges(range, exempt);
  }

  /**
   * Asks another peer to donate free addresses within the range. Only one peer is asked at a time.
   */
  #searchForFreeSpace(range: AddressRange, nowMs: number): void {
    const { allocationState, peers, random, tuning } = this.#deps;
    const { ring } = allocationState;
    const candidates = {
      isReachable: (peer: PeerName) => peers.isReachable(peer),
      rank: () => {
        const surplus = tuning.blocksEnabled ? findPeersWithSurplus(ring, range, random) : null;
        const all = [...new Set([...(surplus?.all ?? []), ...ring.peersToAsk(range, random)])];
        return { all, preferred: surplus?.withReclaimedBlock ?? [] };
      },
    };
    const peer = this.#searches.chooseDonor(range, candidates, nowMs);
    if (peer !== null) this.#requestBlockFrom(peer, range, nowMs);
  }

  /** A v3 donor chooses the block's size. For a legacy donor, the requested range limits it. */
  #requestBlockFrom(peer: PeerName, subnet: AddressRange, nowMs: number): void {
    const { allocationState, peers, localRanges, tuning } = this.#deps;
    const { ring } = allocationState;
    const size = nextBlockSize(ring, subnet, localRanges.localPeer);
    const isLegacy = tuning.blocksEnabled && !peers.v3Peers.has(peer);
    const part = isLegacy ? findLegacyRequestRange(ring, subnet, peer, size) : null;
    if (part !== null) this.#legacyRequest = { peer, part, subnet };
    this.#requestSpaceFrom(peer, part ?? subnet, nowMs);
  }

  #requestSpaceFrom(peer: PeerName, range: AddressRange, nowMs: number): void {
    this.#deps.handshakes.prepareSpaceRequest(peer, nowMs);
    this.#deps.countEvent('ipam-space-requests-sent');
    this.#deps.outbox.unicast(peer, encodeIpamUnicast({ type: 'space-request', range }));
  }

  #tryClaim(id: IpamRequestId, claim: PendingClaimRequest, nowMs: number): void {
    const { allocationState } = this.#deps;
    const { cidr, optimistic } = claim;
    const { address } = cidr;
    if (this.#tryAlreadyAllocated(id, claim)) return;
    if (!allocationState.isInUniverse(address)) {
      this.#tryClaimOutsideUniverse(id, claim, nowMs);
      return;
    }
    if (claim.anycast === true) {
      const universe = formatRangeAsCidr(allocationState.ring.range);
      const text = `cannot use ${formatIpv4Cidr(cidr)} as an anycast address because it is inside the allocation range ${universe}; choose an address outside that range`;
      this.#fail(id, 'ipam-anycast-in-range', text);
      return;
    }
    if (allocationState.ring.isEmpty) this.#deps.ringConsensus.start();
    if (!this.claimRequests.has(id)) return;
    const owner = allocationState.ring.ownerOf(address);
    if (owner === UNKNOWN_PEER) {
      if (optimistic) this.#grantOptimistically(id, claim);
    } else if (!allocationState.space.owns(address)) {
      this.#askForClaim(id, claim, owner, nowMs);
    } else if (this.#usablePart({ start: address, end: address + 1 }) !== null) {
      this.#tryClaimInOwnRange(id, claim);
    }
  }

  /** Tries to claim an address in a range that this peer owns and may allocate from. */
  #tryClaimInOwnRange(id: IpamRequestId, claim: PendingClaimRequest): void {
    const { allocationState, handshakes, peers } = this.#deps;
    const { cidr } = claim;
    const { address } = cidr;
    const user = handshakes.remoteUsage.findUser(address);
    if (user !== null) {
      // The peer may be leaving, or its report may be a few seconds old, so wait before failing.
      if (claim.attemptCount < MAX_CLAIM_TRIES) return;
      const text = `address ${formatIpv4Cidr(cidr)} already in use at ${peers.describe(user)}; detach it there first`;
      this.#fail(id, 'ipam-address-in-use', text);
    } else if (
      !claim.optimistic &&
      isAddressInRanges(allocationState.conflicts.disputedRanges, address)
    ) {
      const text = `address ${formatIpv4Cidr(cidr)} is in a range that another peer also claims to own; see 'weave ipam check'`;
      this.#fail(id, 'ipam-not-free', text);
    } else if (allocationState.claimInOwnRange(claim, cidr)) {
      this.#completeClaim(id);
    } else {
      const text = `Address ${formatIpv4(address)} is not free to claim`;
      this.#fail(id, 'ipam-not-free', text);
    }
  }

  /**
   * Tries to claim an address outside the allocation range. No peer owns such an address, so all
   * peers are asked whether they use it.
   */
  #tryClaimOutsideUniverse(id: IpamRequestId, claim: PendingClaimRequest, nowMs: number): void {
    const { handshakes, peers } = this.#deps;
    const isShared = claim.anycast === true;
    const user = isShared ? null : handshakes.findRemoteUser(claim.cidr.address, nowMs);
    if (user === undefined) return;
    handshakes.endInquiry(claim.cidr.address);
    if (user === null) {
      this.#deps.allocationState.claimOutsideOwnRanges(claim, claim.cidr);
      this.#completeClaim(id);
      return;
    }
    // Docker's addresses have no named owner, and stay reserved while their containers are stopped.
    const detail =
      user.ident === formatIpv4(claim.cidr.address)
        ? '; remove the container that has it there, even if it is stopped'
        : `${user.ident && ` by ${user.ident}`}; detach it there first, or set the anycast option on both workloads to share it`;
    const text = `address ${formatIpv4Cidr(claim.cidr)} already in use at ${peers.describe(user.peer)}${detail}`;
    this.#fail(id, 'ipam-address-in-use', text);
  }

  /**
   * Handles a claim for an address that is already allocated on this host. The claim is granted if
   * it comes from the workload that already has the address, or if it names no workload. Otherwise
   * it is rejected. Returns true if the claim was granted or rejected.
   *
   * Returns false if the address is not allocated, so that the claim can proceed. If the address is
   * outside the allocation range and its workload has exited, this method releases the address and
   * also returns false.
   */
  #tryAlreadyAllocated(id: IpamRequestId, { ident, cidr, watched }: PendingClaimRequest): boolean {
    const { allocationState } = this.#deps;
    const currentOwner = allocationState.allocations.findOwner(cidr.address);
    if (currentOwner === undefined) return false;
    const inside = allocationState.isInUniverse(cidr.address);
    const anonymous = currentOwner === formatIpv4(cidr.address);
    if (currentOwner === ident || ident === ANONYMOUS_OWNER_ID) {
      if (watched && currentOwner === ident) this.#markWorkloadWatched(ident);
      this.#complete(id, { status: 'granted', request: 'claim', fresh: false });
      return true;
    }
    if (!inside && this.#deps.hasWorkloadExited(currentOwner)) {
      allocationState.release(currentOwner, cidr.address);
      return false;
    }
    const used = `address ${formatIpv4Cidr(cidr)} already in use`;
    const text = !inside
      ? `${used} by ${currentOwner}`
      : anonymous
        ? used
        : `address ${formatIpv4Cidr(cidr)} is already owned by ${currentOwner}`;
    this.#fail(id, 'ipam-address-in-use', text);
    return true;
  }

  #askForClaim(
    id: IpamRequestId,
    claim: PendingClaimRequest,
    owner: PeerName,
    nowMs: number,
  ): void {
    const { address } = claim.cidr;
    if (!this.#deps.peers.isReachable(owner)) {
      const reason = ` - unknown relay destination: ${formatPeerName(owner)}`;
      if (claim.optimistic) this.#grantOptimistically(id, claim);
      else if (claim.attemptCount >= MAX_CLAIM_TRIES)
        this.#failClaim(id, claim.cidr, owner, reason);
      return;
    }
    if (nowMs - claim.askedAtMs < IPAM_TICK_INTERVAL_MS) return;
    claim.askedAtMs = nowMs;
    this.#requestSpaceFrom(owner, { start: address, end: address + 1 }, nowMs);
  }

  #failClaim(id: IpamRequestId, cidr: NumericIpv4Cidr, owner: PeerName, reason: string): void {
    const nickname = this.#deps.peers.nicknameOf(owner);
    const who = formatPeerName(owner) + (nickname === '' ? '' : ` (${nickname})`);
    const text = `address ${formatIpv4Cidr(cidr)} is owned by other peer ${who}${reason}`;
    const code = reason === '' ? 'ipam-owned-by-peer' : 'ipam-unreachable-owner';
    this.#fail(id, code, text);
  }

  #completeClaim(id: IpamRequestId): void {
    this.#deps.outbox.requestSave();
    this.#complete(id, { status: 'granted', request: 'claim', fresh: true });
  }

  /**
   * Grants a request for a specific address without waiting for the peer that owns the address to
   * agree. This peer then keeps asking the owner to transfer the address.
   */
  #grantOptimistically(id: IpamRequestId, claim: PendingClaimRequest): void {
    this.#deps.allocationState.claimOutsideOwnRanges(claim, claim.cidr);
    this.#completeClaim(id);
  }

  #noteDuplicate(address: Ipv4, owner: PeerName): void {
    const { allocationState, outbox, peers, countEvent } = this.#deps;
    const stranded = allocationState.allocations.addressesInPeerRanges.get(address);
    if (stranded === undefined || stranded.duplicate) return;
    allocationState.allocations.markDuplicate(address);
    countEvent('ipam-duplicates');
    outbox.log('warn', 'duplicate address: also in use on another peer', {
      address: formatIpv4(address),
      ident: allocationState.allocations.findOwner(address),
      peer: peers.describe(owner),
    });
  }

  /** Stops asking other peers for addresses in subnets that no pending request needs any more. */
  #dropSearches(): void {
    const wanted = new Set(
      [...this.allocateRequests.values()].map(({ subnet }) =>
        formatRangeAsCidr(cidrToRange(subnet)),
      ),
    );
    this.#searches.retainSearches((key) => wanted.has(key));
  }

  #completeAsCancelled(id: IpamRequestId, what: string): void {
    this.#fail(id, 'ipam-cancelled', `${what} cancelled`);
  }

  #fail(id: IpamRequestId, code: string, text: string): void {
    this.#complete(id, { status: 'failed', code, text });
  }

  #complete(id: IpamRequestId, result: IpamResult): void {
    const claim = this.claimRequests.get(id);
    if (claim !== undefined) this.#deps.handshakes.endInquiry(claim.cidr.address);
    this.primeRequests.delete(id);
    this.claimRequests.delete(id);
    this.allocateRequests.delete(id);
    this.#deps.outbox.completeRequest(id, result);
  }
}
