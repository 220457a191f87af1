/**
 * The IPAM state machine. It allocates workload addresses from a range that all peers share without
 * a central database. This file wires the components together:
 *
 *    requests ── allocation state (ring, space, owners) ── ring gossip <──> other peers
 *        │            │                 │                       │
 *    pause         election        departures           range handshakes
 *
 * Source: spec/weave-net-2/ipam.md.
 */

import { strict as assert } from 'node:assert';
import { RequestError } from '../lib/core/errors.ts';
import { formatMac } from '../lib/core/mac.ts';
import { formatIpv4, type Ipv4, type NumericIpv4Cidr } from '../lib/core/numeric-ipv4.ts';
import type { PeerName } from '../lib/core/peer-name.ts';
import type { Problem } from '../lib/core/problem.ts';
import type { DigestSyncState, GossipChannel, GossipData } from '../mesh/gossip/gossip-channel.ts';
import { IpamActionQueue } from './action-queue.ts';
import { AddressConflictCheck } from './address-conflict-check.ts';
import { AllocationState } from './allocation/allocation-state.ts';
import { PendingAddressRequests } from './allocation/pending-requests.ts';
import { AllocationPauseTracker } from './allocation-pause-tracker.ts';
import {
  type AllocateAddressRequest,
  ANONYMOUS_OWNER_ID,
  type ClaimAddressRequest,
  type ExistingAllocation,
  IPAM_CHANNEL,
  type IpamAction,
  type IpamDeps,
  type IpamOptions,
  type IpamRequestId,
  type IpamSnapshot,
  type IpamStateDelta,
  type IpamStatus,
  type LocalConflictStatus,
  type OwnedAddresses,
  type PeerRemovalOptions,
  type RangeState,
  type RangeVerdict,
  type SnapshotRestoreOutcome,
  type UnmanagedAddressStatus,
} from './allocator-types.ts';
import {
  buildIpamStatus,
  buildLocalConflictStatus,
  countFreeSpace,
  describeAddressConflict,
  type IpamStatusInputs,
  listLocalAddressesInPeerRanges,
} from './build-ipam-status.ts';
import { explainIpamProblems, listSubnetsOfAbsentOwners } from './explain-problems.ts';
import { RingConflictReporter } from './peers/conflict-reporter.ts';
import { InitialRingConsensus } from './peers/initial-ring-consensus.ts';
import { LocalRanges } from './peers/local-ranges.ts';
import { MAX_RING_ENTRIES } from './peers/message-codec.ts';
import { IpamMessageSender } from './peers/message-sender.ts';
import { IpamSignatures } from './peers/message-signatures.ts';
import { IpamPeerTable } from './peers/peer-table.ts';
import { ClaimTable } from './peers/range-claim-table.ts';
import { RangeHandshakeManager } from './peers/range-handshake.ts';
import { isRingAgreed } from './peers/ring-preference.ts';
import { PeerDepartureHandler } from './removal/departure-handler.ts';
import { IpamGossipUpdate, RingGossip } from './ring-gossip.ts';
import {
  type IpamSnapshotInputs,
  restoreIpamSnapshot,
  snapshotWithoutAllocations,
  takeIpamSnapshot,
} from './snapshot.ts';
import {
  type AddressRange,
  cidrToHostRange,
  cidrToRange,
  rangeContains,
} from './space/address-range.ts';
import { UnmanagedAddresses } from './space/unmanaged-addresses.ts';
import { DEFAULT_IPAM_TUNING, IPAM_TICK_INTERVAL_MS, type IpamTuning } from './tuning.ts';

/** The allocator's public members, for which tests can substitute a fake. */
export type IpamStateMachine = Omit<Allocator, keyof GossipChannel> & GossipChannel;

export class Allocator implements GossipChannel {
  readonly name = IPAM_CHANNEL;
  /**
   * Provides a hash of the IPAM state. Neighbours compare hashes, and only exchange the state if
   * the hashes differ. There is only one hash, because the IPAM ring is always sent as a whole.
   */
  readonly digestSync: DigestSyncState = {
    digests: () => new Map([[0, this.#sender.digestState()]]),
    stateOf: () => this.#gossipData,
  };
  /** Event counters for metrics, keyed by a stable name. */
  readonly counters: Record<string, number> = {};
  readonly #options: IpamOptions;
  readonly #peers: IpamPeerTable;
  readonly #allocationState: AllocationState;
  readonly #requests: PendingAddressRequests;
  readonly #departures: PeerDepartureHandler;
  readonly #localRanges: LocalRanges;
  readonly #sender: IpamMessageSender;
  readonly #handshakes: RangeHandshakeManager;
  readonly #pauseTracker: AllocationPauseTracker;
  readonly #conflictCheck = new AddressConflictCheck();
  readonly #unmanagedAddresses = new UnmanagedAddresses();
  readonly #tuning: IpamTuning;
  readonly #outbox: IpamActionQueue;
  readonly #ringGossip: RingGossip;
  readonly #gossipData: GossipData;
  readonly #ringConsensus: InitialRingConsensus;
  #uid: bigint;
  /**
   * The shortest `--ipalloc-reclaim-after` delay that peers may have on record for this peer. After
   * the option is raised or removed, the former value applies until they have heard the new one.
   */
  #announcedReclaimMs: number | null;
  #nextRequestId = 1;
  #tickAtMs: number | null = null;
  #nowMs = 0;
  /**
   * Whether pending requests should be retried, because a peer's message has arrived or an address
   * has been released since the last attempt.
   */
  #shouldRetryRequests = false;
  /** The last results of #rangeExemptFromPause and #mayRequestSpaceWhilePaused. */
  #lastPauseExemptions: { range: AddressRange | null; asks: boolean } = {
    range: null,
    asks: false,
  };
  /** The address conflict that was last logged, or null if there is none. */
  #loggedConflict: string | null = null;
  /**
   * A string that summarises the last state written to disk, excluding the individual allocations.
   * It is compared with the current state to find out whether another write is needed.
   */
  #storedStateFingerprint = '';

  constructor(options: IpamOptions, deps: IpamDeps, tuning: IpamTuning = DEFAULT_IPAM_TUNING) {
    this.#options = options;
    this.#uid = options.uid;
    this.#announcedReclaimMs = options.reclaimAfterMs;
    const { localPeer } = options;
    const countEvent = (event: string): void => {
      this.counters[event] = (this.counters[event] ?? 0) + 1;
    };
    this.#gossipData = new IpamGossipUpdate(() => this.#sender.encodeState(this.#nowMs));
    this.#outbox = new IpamActionQueue(this.#gossipData, () => this.#takeChange());
    this.#tuning = tuning;
    // Each component only calls those that are constructed before it, or this class's callbacks.
    const { random, mesh } = deps;
    const outbox = this.#outbox;
    const universe = cidrToRange(options.universe);
    const signatures = new IpamSignatures(localPeer, deps);
    const peers = new IpamPeerTable(options, mesh, deps.membership);
    const claims = new ClaimTable(universe);
    const pauseTracker = new AllocationPauseTracker(localPeer);
    const ringConsensus = new InitialRingConsensus(options, {
      peers,
      outbox,
      nowMs: () => this.#nowMs,
      onAgreed: (owners) => this.#createRing(owners),
    });
    const allocationState = new AllocationState(
      { localPeer, universe, tuning },
      { claims, unmanagedAddresses: this.#unmanagedAddresses, outbox, countEvent },
    );
    const { ring, conflicts } = allocationState;
    const conflictReporter = new RingConflictReporter({
      ring,
      conflicts,
      peers,
      outbox,
      countEvent,
    });
    const localRanges = new LocalRanges(localPeer, allocationState, mesh);
    const sender = new IpamMessageSender({
      localRanges,
      peers,
      claims,
      ringConsensus,
      signatures,
      outbox,
      tuning,
    });
    const departures = new PeerDepartureHandler(
      { localPeer, takeoverVersionIncrement: tuning.takeoverVersionIncrement },
      {
        peers,
        allocationState,
        outbox,
        random,
        signatures,
        sender,
        onRangesTakenOver: () => this.#handleRingChanged(this.#nowMs, true),
      },
    );
    const handshakes = new RangeHandshakeManager(tuning, {
      random,
      mesh,
      localRanges,
      claims,
      peers,
      signatures,
      departures: departures.votes,
      sender,
      conflictReporter,
    });
    const requests = new PendingAddressRequests({
      allocationState,
      peers,
      outbox,
      handshakes,
      random,
      ringConsensus,
      pauseTracker,
      localRanges,
      tuning,
      rangeExemptFromPause: () => this.#rangeExemptFromPause(),
      mayRequestSpaceWhilePaused: () => this.#mayRequestSpaceWhilePaused(),
      hasWorkloadExited: deps.hasWorkloadExited ?? (() => false),
      countEvent,
    });
    this.#ringGossip = new RingGossip(localPeer, {
      peers,
      allocationState,
      ringConsensus,
      requests,
      outbox,
      handshakes,
      signatures,
      sender,
      departures,
      conflictReporter,
      pauseTracker,
      tuning,
      onRingChanged: (nowMs, isDisputed) => this.#handleRingChanged(nowMs, isDisputed),
      countEvent,
    });
    this.#peers = peers;
    this.#pauseTracker = pauseTracker;
    this.#ringConsensus = ringConsensus;
    this.#allocationState = allocationState;
    this.#localRanges = localRanges;
    this.#sender = sender;
    this.#departures = departures;
    this.#handshakes = handshakes;
    this.#requests = requests;
  }

  /**
   * Starts the allocator. Call this once, before any other input and before registering the
   * channel.
   * @param snapshot The last persisted state, or null. A snapshot from another peer or allocation
   *   range is ignored, and the return value says so.
   * @param preClaims Addresses that are already in use, for example on the bridge.
   */
  start(
    snapshot: IpamSnapshot | null,
    preClaims: readonly ExistingAllocation[],
    nowMs: number,
  ): SnapshotRestoreOutcome {
    assert(this.#tickAtMs === null, 'the allocator has already been started');
    this.#nowMs = nowMs;
    this.#tickAtMs = nowMs + IPAM_TICK_INTERVAL_MS;
    const { localPeer, init, universe } = this.#options;
    const outcome = restoreIpamSnapshot(
      snapshot,
      localPeer,
      cidrToRange(universe),
      this.#allocationState,
    );
    if (snapshot !== null && outcome === 'restored') {
      this.#uid = BigInt(snapshot.uid);
      this.#departures.votes.restoreReleaseVotes(snapshot.releaseVotes ?? [], nowMs);
      if ((snapshot.reclaimAfterMs ?? Infinity) < (this.#announcedReclaimMs ?? Infinity))
        this.#announcedReclaimMs = snapshot.reclaimAfterMs;
      else if (snapshot.reclaimAfterMs !== this.#announcedReclaimMs) this.#outbox.requestSave();
    }
    this.#ringConsensus.initPaxosNode(
      this.#uid,
      outcome === 'restored' ? (snapshot?.vote ?? null) : null,
    );
    const restored = !this.#allocationState.ring.isEmpty;
    if (this.#options.hasAuthority)
      this.#pauseTracker.isUnverified = !restored || snapshot?.isUnverified === true;
    if (restored) this.#ringConsensus.end();
    else if (init.mode === 'seed' && init.peers.length > 0) this.#createRing(init.peers);
    this.#pauseTracker.start(nowMs);
    if (restored) this.#pauseTracker.requireConfirmation(nowMs, this.#tuning.startHoldMs);
    for (const { ident, cidr, watched } of preClaims) {
      this.#allocationState.adoptAddress(ident ?? ANONYMOUS_OWNER_ID, cidr, watched);
    }
    if (preClaims.length > 0) this.#outbox.requestSave();
    this.handlePeersChanged(nowMs);
    return outcome;
  }

  /**
   * Requests a free address, and returns the ID of the request. The result arrives later, when
   * `pollAction` returns a `complete` action with that ID. `claim`, `prime` and `takeOver` deliver
   * their results in the same way.
   */
  allocate(request: AllocateAddressRequest, nowMs: number): IpamRequestId {
    const subnet = request.subnet ?? this.#options.defaultSubnet;
    const what = `Allocate request for ${request.ident}`;
    return this.#startRequest(what, nowMs, (id) =>
      this.#requests.allocate(id, { ...request, subnet }, nowMs),
    );
  }

  claim(request: ClaimAddressRequest, nowMs: number): IpamRequestId {
    const what = `Claim request for ${request.ident}`;
    const { address } = request.cidr;
    // If the address is already allocated, the unmanaged device is a duplicate and stays reported.
    if (this.findOwner(address) === null) this.#unmanagedAddresses.forget(address);
    return this.#startRequest(what, nowMs, (id) => this.#requests.claim(id, request, nowMs));
  }

  /**
   * Records an address that was found in use on this host, regardless of which peer owns its range.
   */
  adopt({ ident, cidr, watched }: ExistingAllocation, nowMs: number): void {
    this.#nowMs = nowMs;
    this.#unmanagedAddresses.forget(cidr.address);
    this.#allocationState.adoptAddress(ident ?? ANONYMOUS_OWNER_ID, cidr, watched);
    this.#outbox.requestSave();
    this.#requests.claimStranded(nowMs);
    this.#finishInput(nowMs);
  }

  /**
   * Starts the vote that divides the allocation range among peers, if it is still needed. The
   * request completes once the range has been divided.
   */
  prime(nowMs: number): IpamRequestId {
    return this.#startRequest('Prime request', nowMs, (id) => this.#requests.prime(id));
  }

  /**
   * Takes over the ranges of a dead peer, provided that all reachable v3 peers agree that it is
   * dead. Always fails while the peer is in the topology.
   * @param peer The peer's nickname or formatted peer name.
   */
  takeOver(peer: string, options: PeerRemovalOptions, nowMs: number): IpamRequestId {
    this.handlePeersChanged(nowMs);
    return this.#startRequest('Takeover', nowMs, (id) =>
      this.#departures.takeOver(peer, id, options, nowMs),
    );
  }

  /** Cancels a request. Does nothing if the request has already completed. */
  cancel(id: IpamRequestId, nowMs: number): void {
    this.#nowMs = nowMs;
    this.#requests.cancel(id);
  }

  /**
   * Releases one address immediately.
   * @throws {RequestError} `ipam-not-found` if the address is not allocated to the workload
   *   `ident`.
   */
  free(ident: string, address: Ipv4, nowMs: number): void {
    const key = ident === ANONYMOUS_OWNER_ID ? formatIpv4(address) : ident;
    if (!this.#allocationState.release(key, address)) {
      const text = `Free: address ${formatIpv4(address)} not found for ${ident}`;
      throw new RequestError('ipam-not-found', text);
    }
    this.#handleAddressesReleased(nowMs);
  }

  /**
   * Releases all addresses that are allocated to the workload `ident`.
   * @throws {RequestError} `ipam-not-found` if the workload has no addresses.
   */
  freeAll(ident: string, nowMs: number): void {
    if (this.#allocationState.allocations.cidrsOf(ident).length === 0) {
      throw new RequestError('ipam-not-found', `Delete: no addresses for ${ident}`);
    }
    this.#releaseAll(ident);
    this.#handleAddressesReleased(nowMs);
  }

  /**
   * Returns the addresses of the workload `ident` that are within `subnet`. If `subnet` is null,
   * the default subnet is used. The subnet's network and broadcast addresses are never returned.
   */
  lookup(ident: string, subnet: NumericIpv4Cidr | null): readonly NumericIpv4Cidr[] {
    const range = cidrToHostRange(subnet ?? this.#options.defaultSubnet);
    return this.#allocationState.allocations
      .cidrsOf(ident)
      .filter(({ address }) => rangeContains(range, address));
  }

  list(): readonly OwnedAddresses[] {
    return this.#allocationState.allocations.list();
  }

  /**
   * Returns the ID of the local workload that the address is allocated to, or null if the address
   * is not allocated on this host.
   */
  findOwner(address: Ipv4): string | null {
    return this.#allocationState.allocations.findOwner(address) ?? null;
  }

  /**
   * Returns up to `count` free addresses in this peer's address ranges that are higher than
   * `after`. These addresses are likely to be allocated next.
   */
  nextFree(after: Ipv4, count: number): readonly Ipv4[] {
    return this.#allocationState.space.nextFree(after, count);
  }

  /**
   * Records that a device answers ARP requests for an address that no allocator assigned to it.
   * Returns false if the report is ignored because too many such addresses are already recorded.
   */
  recordUnmanaged(unmanaged: UnmanagedAddressStatus, nowMs: number): boolean {
    const isNew = !this.#unmanagedAddresses.list.some(
      ({ address }) => address === unmanaged.address,
    );
    const isCredible = this.#unmanagedAddresses.record(unmanaged, nowMs);
    if (!isNew) return isCredible;
    const fields = { address: formatIpv4(unmanaged.address), mac: formatMac(unmanaged.mac) };
    if (isCredible) {
      this.#outbox.log(
        'warn',
        'address is in use by a device that Weave Net does not manage',
        fields,
      );
    } else
      this.#outbox.log(
        'debug',
        'ignoring ARP reply: the table of addresses used by unmanaged devices is full',
        fields,
      );
    return isCredible;
  }

  /**
   * Returns the addresses that devices were found to be using although IPAM did not assign them.
   * The caller should probe these addresses again periodically.
   */
  unmanagedAddresses(): readonly UnmanagedAddressStatus[] {
    return this.#unmanagedAddresses.list;
  }

  /** Forgets an unmanaged address that no longer answers ARP requests. */
  forgetUnmanaged(address: Ipv4, nowMs: number): void {
    this.#unmanagedAddresses.forget(address);
    this.#requests.retry(nowMs);
    this.#finishInput(nowMs);
  }

  /**
   * Cancels the pending requests of a workload that has exited. Its addresses stay allocated for
   * now.
   */
  cancelRequestsFor(ident: string, nowMs: number): void {
    this.#requests.cancelRequestsFor(ident);
    this.#finishInput(nowMs);
  }

  /**
   * Handles the permanent removal of a workload. Its addresses are released if they were requested
   * with the `watched` option.
   */
  handleWorkloadRemoved(ident: string, nowMs: number): void {
    this.#requests.cancelRequestsFor(ident);
    if (!this.#allocationState.allocations.isWatched(ident)) return;
    this.#releaseAll(ident);
    this.#handleAddressesReleased(nowMs);
  }

  /**
   * Leaves the network permanently. Cancels pending requests and transfers all of this peer's
   * address ranges, including allocated addresses, to another peer. Later requests fail with
   * `ipam-leaving`.
   */
  leave(nowMs: number): void {
    this.#nowMs = nowMs;
    this.#localRanges.markLeaving();
    this.#requests.cancelAll();
    this.#announceHandOver(this.#departures.leave(nowMs), nowMs);
  }

  /**
   * Hands on the ranges that reach this peer after it has left. The successor must be connected and
   * report the same ring. A leaving peer reports none, so two such peers never trade a range.
   */
  #handOverLateRanges(nowMs: number): void {
    const { ring } = this.#allocationState;
    if (!ring.hasOwner(this.#options.localPeer)) return;
    // The donor does not believe a further transfer until the claim has changed.
    this.#localRanges.updateClaim();
    const { claims } = this.#handshakes.evidence;
    const isStaying = (peer: PeerName): boolean =>
      claims.knownPeers.has(peer) && claims.reportOf(peer).ringId === ring.id;
    this.#announceHandOver(this.#departures.leave(nowMs, isStaying), nowMs);
  }

  #announceHandOver(successor: PeerName | null, nowMs: number): void {
    if (successor === null) return;
    this.#outbox.requestSave();
    // Tell the successor which addresses are still in use before it learns of its new ranges.
    this.#handshakes.sendToAll(nowMs);
    this.#outbox.broadcast();
    this.#outbox.log('info', 'transferred local IP ranges to another peer', {
      peer: this.#peers.describe(successor),
    });
  }

  /** Handles peers joining or leaving. It is cheap enough to call after every topology change. */
  handlePeersChanged(nowMs: number): void {
    this.#nowMs = nowMs;
    const owners = this.#allocationState.ring.owners();
    this.#peers.refresh(owners, nowMs);
    this.#peers.prune(owners);
    this.#handshakes.updateTopology(this.#peers.knownPeers, nowMs);
    this.#updatePause(nowMs);
    this.#releaseRevokedRanges(nowMs);
  }

  /**
   * Pauses allocation after the process has stalled or the host has been suspended. Other peers may
   * have taken over this peer's address ranges in the meantime. Allocation resumes when another
   * range owner confirms that they have not.
   * @param isCertain False if the only evidence of a stall is a jump in the wall clock. In that
   *   case, the pause has a short timeout.
   */
  handleStall(nowMs: number, isCertain: boolean): void {
    this.#nowMs = nowMs;
    this.#outbox.log('warn', 'process was stalled or suspended; reconfirming IP ranges with peers');
    const { stallHoldMs, startHoldMs } = this.#tuning;
    this.#pauseTracker.requireConfirmation(nowMs, isCertain ? stallHoldMs : startHoldMs);
    this.#handshakes.restartAllHandshakes(nowMs);
    this.#finishInput(nowMs);
  }

  get rangeState(): RangeState {
    const { isUnverified, reason } = this.#pauseTracker;
    return { hasRing: !this.#allocationState.ring.isEmpty, isUnverified, pauseReason: reason };
  }

  /**
   * Applies the verdict of an outside authority.
   * @param asOfMs The time before the authority was asked.
   */
  handleVerdict(verdict: RangeVerdict, asOfMs: number, nowMs: number): void {
    // The peers on which the verdict relies must be awaited before the pause ends.
    this.handlePeersChanged(nowMs);
    if (verdict === 'founder') {
      if (this.#allocationState.ring.isEmpty) this.#createRing([this.#options.localPeer]);
    } else if (verdict === 'not-taken-over') {
      this.#pauseTracker.shortenConfirmation(asOfMs, this.#tuning.startHoldMs);
    } else {
      this.#pauseTracker.isUnverified = verdict === 'doubtful';
      this.#outbox.requestSave();
    }
    this.#finishInput(nowMs);
  }

  onGossip(payload: Uint8Array, sender: PeerName, nowMs: number): GossipData | null {
    this.#nowMs = nowMs;
    this.#ringGossip.handleGossip(payload, sender, nowMs);
    this.#finishInput(nowMs);
    return null;
  }

  onGossipBroadcast(payload: Uint8Array, source: PeerName, nowMs: number): GossipData | null {
    this.#nowMs = nowMs;
    const relayed = this.#ringGossip.handleBroadcast(payload, source, nowMs);
    this.#finishInput(nowMs);
    return relayed ?? this.#gossipData;
  }

  onGossipUnicast(payload: Uint8Array, source: PeerName, nowMs: number): void {
    this.#nowMs = nowMs;
    this.#ringGossip.handleUnicast(payload, source, nowMs);
    this.#finishInput(nowMs);
  }

  completeState(): GossipData {
    return this.#gossipData;
  }

  handleTimeout(nowMs: number): void {
    if (this.#tickAtMs === null) return;
    this.#nowMs = nowMs;
    this.#requests.handleTimeout(nowMs);
    this.#ringConsensus.handleTimeout(nowMs);
    this.#handshakes.handleTimeout(nowMs);
    this.#updatePause(nowMs);
    this.#releaseRevokedRanges(nowMs);
    if (nowMs < this.#tickAtMs) return;
    this.#tickAtMs = nowMs + IPAM_TICK_INTERVAL_MS;
    this.handlePeersChanged(nowMs);
    const { conflicts } = this.#allocationState;
    conflicts.expire(nowMs, (peer) => this.#peers.isAbsenceExpected(peer));
    this.#unmanagedAddresses.expire(nowMs);
    if (this.#ringConsensus.isAwaitingResult) this.#ringConsensus.proposeAgain();
    this.#requests.handleTick(nowMs);
    for (const subnet of this.#requests.refusedSubnets) {
      const { obtainable, unreachable } = countFreeSpace(this.#statusInputs(), subnet);
      if (obtainable > 0 || unreachable.length === 0) this.#requests.forgetRefusal(subnet);
    }
    for (const { subnet, text } of listSubnetsOfAbsentOwners(this.#statusInputs(), nowMs))
      this.#requests.refuse(subnet, text, nowMs);
    if (this.#options.init.mode !== 'observer' && !this.#isEphemeral)
      this.#requests.requestSpareSubnets(nowMs);
    this.#departures.votes.handleTick(nowMs);
    this.#handshakes.handleTick(nowMs);
    this.#reportConflict();
    this.#finishInput(nowMs);
  }

  nextTimeoutMs(): number {
    if (this.#tickAtMs === null) return Infinity;
    return Math.min(
      this.#tickAtMs,
      this.#ringConsensus.nextRepeatMs,
      this.#handshakes.nextTimeoutMs(),
      this.#departures.releaser.nextTimeoutMs(),
      this.#requests.nextTimeoutMs(),
      this.#conflictCheck.nextTimeoutMs(),
    );
  }

  /**
   * Returns the next action for the caller to perform, such as a disk write or a message to send.
   * Returns null if there is none. The caller must finish each action before it polls for the next.
   */
  pollAction(): IpamAction | null {
    return this.#outbox.poll();
  }

  status(nowMs: number): IpamStatus {
    return buildIpamStatus(this.#statusInputs(), nowMs);
  }

  localConflicts(): LocalConflictStatus {
    return buildLocalConflictStatus(this.#statusInputs());
  }

  /**
   * Whether the address conflict check is still running. The host must not send traffic until it
   * finishes.
   */
  get isCheckingConflicts(): boolean {
    const { allocations, ring } = this.#allocationState;
    return !this.#conflictCheck.isFinished && allocations.allocatedWithin([ring.range]).length > 0;
  }

  /**
   * Returns all problems and blocked requests, with their causes.
   */
  listProblems(nowMs: number): readonly Problem[] {
    return explainIpamProblems(this.#statusInputs(), this.status(nowMs), nowMs);
  }

  get #isEphemeral(): boolean {
    return this.#peers.isEphemeral(this.#options.localPeer);
  }

  #takeChange(): IpamStateDelta {
    const parts = this.#snapshotInputs();
    const key = `${this.#allocationState.ring.revision} ${parts.vote} ${parts.uid} ${parts.reclaimAfterMs} ${parts.releaseVotes} ${parts.isUnverified}`;
    const isChanged = key !== this.#storedStateFingerprint;
    this.#storedStateFingerprint = key;
    return {
      stateWithoutAllocations: isChanged ? snapshotWithoutAllocations(parts) : null,
      changedAllocations: this.#allocationState.allocations.takeChanged(),
      snapshot: () => takeIpamSnapshot(this.#snapshotInputs()),
    };
  }

  #snapshotInputs(): IpamSnapshotInputs {
    return {
      localPeer: this.#options.localPeer,
      uid: this.#uid,
      allocationState: this.#allocationState,
      vote: this.#ringConsensus.encodedVotes,
      releaseVotes: this.#departures.votes.listReleaseVotes(),
      reclaimAfterMs: this.#announcedReclaimMs,
      isUnverified: this.#pauseTracker.isUnverified,
    };
  }

  #statusInputs(): IpamStatusInputs {
    return {
      options: this.#options,
      peers: this.#peers,
      allocationState: this.#allocationState,
      requests: this.#requests,
      ringConsensus: this.#ringConsensus,
      pauseTracker: this.#pauseTracker,
      handshakes: this.#handshakes,
      unmanagedAddresses: this.#unmanagedAddresses,
    };
  }

  #startRequest(what: string, nowMs: number, run: (id: IpamRequestId) => void): IpamRequestId {
    this.#nowMs = nowMs;
    const id = this.#nextRequestId++;
    if (this.#localRanges.isLeaving)
      this.#outbox.failRequest(id, 'ipam-leaving', `${what} cancelled`);
    else if (this.#requests.isFull) {
      this.#outbox.failRequest(
        id,
        'ipam-too-many-requests',
        `${what} rejected: too many pending requests`,
      );
    } else run(id);
    this.#finishInput(nowMs);
    return id;
  }

  #createRing(peers: readonly PeerName[]): void {
    this.#allocationState.createRing(peers);
    this.#handleRingChanged(this.#nowMs, true);
    this.#outbox.broadcast();
  }

  /**
   * Saves the IPAM ring after it has changed, and retries the work that depends on it. If
   * `isDisputed` is true, the connected peers are asked to confirm again that this peer owns its
   * address ranges.
   */
  #handleRingChanged(nowMs: number, isDisputed: boolean): void {
    this.#ringConsensus.end();
    this.#outbox.requestSave();
    const owners = this.#allocationState.ring.owners();
    this.#peers.refresh(owners, nowMs);
    this.#peers.prune(owners);
    this.#departures.votes.handleRingChanged();
    if (isDisputed) this.#handshakes.restartAllHandshakes(nowMs);
    else this.#handshakes.retryUnfinished(nowMs);
    // A host that returns after an expiry may learn of the loss of its ranges only after its check.
    const hasStranded = this.#allocationState.allocations.addressesInPeerRanges.size > 0;
    if (isDisputed && hasStranded && this.#isEphemeral) this.#conflictCheck.reopen();
    this.#updatePause(nowMs);
    // The owners of stranded addresses must receive this host's claims before the conflict check
    // times out.
    if (isDisputed && this.#handshakes.isLargeNetwork) this.#requests.claimStranded(nowMs);
    this.#requests.retry(nowMs);
  }

  /**
   * Re-evaluates whether allocation is paused. Call this after every timer, topology change, IPAM
   * ring change or message.
   */
  #updatePause(nowMs: number): void {
    const peers = this.#peers;
    if (this.#handshakes.takeHasUpdates()) this.#shouldRetryRequests = true;
    const isChanged = this.#pauseTracker.update(
      {
        isCloned: peers.isCloned(),
        rangeOwners: peers.votingOwners(this.#allocationState.ring.owners()),
        reclaimAfterMs: this.#announcedReclaimMs,
        unconfirmedPeers: this.#handshakes.unconfirmedPeers,
        hasConfirmed: (peer) => this.#handshakes.hasConfirmed(peer),
        knownPeers: peers.knownPeers,
        goneSinceMs: (peer) => peers.goneSinceMs(peer),
        takeoverVoters: (lostAtMs) => peers.takeoverVoters(lostAtMs),
      },
      nowMs,
    );
    const { reason } = this.#pauseTracker;
    if (reason === null && this.#announcedReclaimMs !== peers.reclaimAfterMs) {
      this.#announcedReclaimMs = peers.reclaimAfterMs;
      this.#outbox.requestSave();
    }
    // Other peers may be using addresses that this peer owns. Transfer those addresses to them
    // before retrying local requests, which could otherwise allocate the same addresses.
    if (reason === null && this.#shouldRetryRequests) this.#transferUsedAddresses();
    if (isChanged && reason === null) this.#requests.retry(nowMs);
    // Log a warning when allocation pauses, unless the reason is 'checking'. That pause occurs
    // whenever a peer connects, and normally lasts only milliseconds. Every founder passes through
    // 'unverified'.
    if (isChanged && reason !== null && reason !== 'checking' && reason !== 'unverified') {
      this.#outbox.log('warn', 'address allocation paused', { why: reason });
    }
    if (reason === null && this.#shouldRetryRequests) {
      this.#shouldRetryRequests = false;
      this.#ringGossip.answerDeferredSpaceRequests(nowMs);
      this.#requests.retry(nowMs);
    }
    this.#serveWhilePaused(nowMs);
    if (!this.#conflictCheck.isFinished || this.#peers.knownPeers.size === 1)
      this.#updateConflictCheck(nowMs);
  }

  /**
   * Retries pending requests while allocation is paused for handshakes, if a donated range has
   * become usable or this host may now ask for one.
   */
  #serveWhilePaused(nowMs: number): void {
    const before = this.#lastPauseExemptions;
    const range = this.#rangeExemptFromPause();
    const asks = this.#mayRequestSpaceWhilePaused();
    this.#lastPauseExemptions = { range, asks };
    if (this.#requests.size === 0) return;
    this.#handshakes.skipInitialDelay(nowMs);
    if (range !== before.range || asks !== before.asks) this.#requests.retry(nowMs);
  }

  /** Returns the donated range that is usable before all handshakes have finished, or null. */
  #rangeExemptFromPause(): AddressRange | null {
    return this.#pauseTracker.reason === 'checking' ? this.#handshakes.confirmedDonation : null;
  }

  /**
   * Returns whether a restarted host should ask for new space, which it can use immediately, rather
   * than keep waiting for all peers to confirm its stored ranges. Donations permanently add entries
   * to the IPAM ring, so a host takes only one, and only while the ring has plenty of room.
   */
  #mayRequestSpaceWhilePaused(): boolean {
    return (
      this.#handshakes.isLargeNetwork &&
      this.#nowMs >= this.#pauseTracker.firstCheckSinceMs + this.#tuning.askInsteadAfterMs &&
      !this.#requests.hasReceivedSpace &&
      this.#allocationState.ring.entries.length < MAX_RING_ENTRIES / 4
    );
  }

  #updateConflictCheck(nowMs: number): void {
    const { allocations, ring } = this.#allocationState;
    const shared = new Set(
      this.#handshakes.remoteUsage.listDuplicates().map(({ address }) => address),
    );
    const undecided = [...allocations.addressesInPeerRanges].filter(
      ([address, { duplicate }]) => !duplicate && !shared.has(address),
    );
    const isPermanentConfirmer = (peer: PeerName): boolean =>
      this.#handshakes.hasConfirmed(peer) && !this.#peers.isEphemeral(peer);
    const isOver = this.#conflictCheck.update(
      {
        otherPeerCount: this.#peers.knownPeers.size - 1,
        isRingAgreed: () =>
          !this.#handshakes.isVoteOpen && isRingAgreed(this.#handshakes.evidence, nowMs),
        isConfirmed: this.#handshakes.unconfirmedPeers.size === 0,
        needsPermanentPeer:
          this.#isEphemeral && ![...this.#peers.knownPeers].some(isPermanentConfirmer),
        pendingTransferCount: undecided.length,
      },
      nowMs,
    );
    if (!isOver) return;
    // Report the addresses that local workloads must replace because other peers own them. If there
    // is no IPAM ring yet, no peer owns any address, so the list is empty.
    this.#outbox.reportConflictCheckDone(
      ring.isEmpty ? [] : listLocalAddressesInPeerRanges(this.#allocationState),
    );
  }

  /** Logs an address conflict once when it starts and once when it ends. */
  #reportConflict(): void {
    const conflict = describeAddressConflict(this.#statusInputs());
    if ((conflict === null) === (this.#loggedConflict === null)) return;
    this.#loggedConflict = conflict;
    if (conflict === null) this.#outbox.log('info', 'address conflict resolved');
    else this.#outbox.log('warn', 'address conflict detected', { reason: conflict });
  }

  /**
   * Transfers ownership of addresses from this peer to the peers whose workloads are already using
   * them. Addresses that are also allocated on this host are not transferred.
   */
  #transferUsedAddresses(): void {
    const given = [...this.#handshakes.remoteUsage.listUsedOutsideOwnRanges()].flatMap(
      ({ peer, ranges }) =>
        this.#allocationState.transferUsedAddresses(peer, ranges) ? [peer] : [],
    );
    if (given.length === 0) return;
    this.#outbox.requestSave();
    this.#outbox.broadcast();
    // Also send the IPAM ring by unicast, because a broadcast may not reach a newly connected peer
    // yet.
    for (const peer of given) this.#sender.sendRing(peer, this.#nowMs);
  }

  #releaseAll(ident: string): void {
    for (const { address } of [...this.#allocationState.allocations.cidrsOf(ident)]) {
      this.#allocationState.release(ident, address);
    }
  }

  /**
   * Handles the release of addresses: persists the change, notifies peers and retries pending
   * requests.
   */
  #handleAddressesReleased(nowMs: number): void {
    this.#nowMs = nowMs;
    // Another peer may also be using one of the released addresses. Set this flag so that ownership
    // of such an address is transferred to that peer.
    this.#shouldRetryRequests = true;
    this.#outbox.requestSave();
    this.#handshakes.notifyDuplicateOwners(nowMs);
    this.#requests.retry(nowMs);
    this.#finishInput(nowMs);
  }

  #releaseRevokedRanges(nowMs: number): void {
    const isRingCurrent =
      this.#pauseTracker.reason === null && this.#handshakes.unconfirmedPeers.size === 0;
    this.#departures.releaser.poll(isRingCurrent && !this.#localRanges.isLeaving, nowMs);
  }

  #finishInput(nowMs: number): void {
    this.#updatePause(nowMs);
    this.#releaseRevokedRanges(nowMs);
    if (this.#localRanges.isLeaving) this.#handOverLateRanges(nowMs);
    else if (this.#allocationState.updateFreeCounts(nowMs)) this.#outbox.requestSave();
  }
}
