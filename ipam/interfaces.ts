/**
 * Defines the allocator's inputs and outputs. Persistence, the API, workloads and the mesh depend
 * only on these types. `Allocator` in allocator.ts implements `IpamStateMachine`.
 *
 * The caller provides the clock, storage and sockets. After every input, including gossip, it must
 * call `pollAction` until that returns null, and finish each action before polling the next. A
 * `persist` action precedes every action that depends on it, so a crash between two actions can
 * never leave an address allocated twice. Error and status texts match those of Weave Net 2 where
 * it has them.
 * Source: docs/reference/ipam.md 7, 8, 10 to 13, 16, 17.
 */
import type { TimerDeadline } from '../core/clock.js';
import type { Ipv4, NumericIpv4Cidr } from '../core/ipv4.js';
import type { LogFields } from '../core/log.js';
import type { Mac } from '../core/mac.js';
import type { PeerName } from '../core/peer-name.js';
import type { Random } from '../core/random.js';
import type { GossipChannel, GossipData } from '../mesh/gossip-channel.js';
import type { MemberKeyring, SignatureVerifier } from '../mesh/members/keyring.js';

/** Name of the IPAM gossip channel, as defined by Weave Net 2. */
export const IPAM_CHANNEL = 'IPallocation';
/**
 * The identifier to use when the caller does not know which workload an address is for. Such an
 * allocation is stored with the IP address as its identifier.
 */
export const ANONYMOUS_OWNER_ID = '_';
/** Identifier of the host's own addresses on the bridge. */
export const EXPOSED_HOST_OWNER_ID = 'weave:expose';
/**
 * Prefix of a virtual machine's identifier. The rest of the identifier is the VM's MAC address,
 * which stays the same when the VM migrates to another host.
 */
export const VM_OWNER_ID_PREFIX = 'mac:';

/** How the allocation range is initially divided among peers. */
export type IpamInitMode =
  /**
   * Peers use Paxos to agree on how to divide the range. `peers` is the expected number of peers.
   * If that is null or 0, the number is estimated from the connection targets.
   */
  | { readonly mode: 'consensus'; readonly peers: number | null }
  /** Every peer divides the range among the same fixed list of peers, without communicating. */
  | { readonly mode: 'seed'; readonly peers: readonly PeerName[] }
  /** This peer does not vote, and waits for other peers to divide the range. */
  | { readonly mode: 'observer' };

export interface IpamOptions {
  readonly localPeer: PeerName;
  readonly nickname: string;
  /**
   * A random, non-zero ID that identifies this peer in Paxos. A UID restored from a snapshot takes
   * precedence.
   */
  readonly uid: bigint;
  /**
   * The allocation range (`--ipalloc-range`): a network of at least 4 addresses with no host bits
   * set. See `parseSubnet`.
   */
  readonly universe: NumericIpv4Cidr;
  /**
   * The default subnet (`--ipalloc-default-subnet`, or else the allocation range). It must overlap
   * the allocation range and may be larger.
   */
  readonly defaultSubnet: NumericIpv4Cidr;
  readonly init: IpamInitMode;
  /**
   * How long a peer must be unreachable before a majority may take over its ranges automatically
   * (`--ipalloc-reclaim-after`, at least 5 minutes). Null disables automatic takeover.
   */
  readonly reclaimAfterMs: number | null;
}

/** A peer in the mesh topology. */
export interface IpamPeerInfo {
  readonly name: PeerName;
  readonly nickname: string;
}

/** The allocator's read-only view of the mesh. Its methods may be called at any time. */
export interface IpamMeshView {
  /** Returns all peers in the topology, including the local peer. */
  peers(): Iterable<IpamPeerInfo>;
  /** Returns the peer's UID, which changes whenever its router restarts, or 0 if it is unknown. */
  uidOf(peer: PeerName): bigint;
  /**
   * Returns whether a unicast can currently be routed to the peer. Always true for the local peer.
   */
  isReachable(peer: PeerName): boolean;
  /**
   * Returns the number of peers that this router is configured to connect to, excluding itself. The
   * Paxos quorum is estimated from this number.
   */
  targetCount(): number;
  /** Returns whether another live host may have the same peer name. */
  isCloned(): boolean;
  /**
   * Returns whether a peer's absence is expected, because it recently shut down cleanly or has left
   * the network.
   */
  isAbsenceExpected(peer: PeerName): boolean;
  /** Returns whether the mesh accepts Weave Net 2 peers, which have no host key. */
  admitsLegacyPeers(): boolean;
}

export interface IpamDeps {
  readonly random: Random;
  readonly mesh: IpamMeshView;
  /**
   * Returns whether the workload has exited and its addresses are about to be released. Other
   * workloads may then claim its addresses that are outside the allocation range. Defaults to
   * false.
   */
  readonly hasEnded?: (ident: string) => boolean;
  /**
   * The members' host keys. Null if the network has no password, in which case every peer is
   * trusted.
   */
  readonly keys?: MemberKeyring | null | undefined;
  readonly isSigned?: SignatureVerifier | undefined;
}

/** Options that relax the safety checks for removing a dead peer. See peers/rmpeer-check.ts. */
export interface PeerRemovalOptions {
  /** Whether to proceed without agreement from a majority of range owners. */
  readonly force: boolean;
  /**
   * Whether an orchestrator such as Kubernetes has deleted the host. If so, the peer can be removed
   * without waiting for it to have been unreachable for the minimum time.
   */
  readonly isDeleted?: boolean;
}

/**
 * Identifies an allocator request, and matches it to the `complete` action that carries its result.
 * IDs are positive and never reused.
 */
export type IpamRequestId = number;

export interface AllocateRequest {
  readonly ident: string;
  /**
   * The subnet to allocate from, or null for the default subnet. It must have at least 4 addresses,
   * have no host bits set, and overlap the allocation range.
   */
  readonly subnet: NumericIpv4Cidr | null;
  /**
   * Whether the identifier names a monitored workload, whose addresses are released when it exits.
   */
  readonly watched: boolean;
}

export interface ClaimRequest {
  readonly ident: string;
  readonly cidr: NumericIpv4Cidr;
  readonly watched: boolean;
  /**
   * Whether to report success immediately if the peer that owns the address is unknown or
   * unreachable. The allocator keeps requesting the address. If the owner later refuses, the
   * conflict is reported by `explain` and in the metrics.
   */
  readonly optimistic: boolean;
  /**
   * Whether other workloads may use the same address. If so, the check for duplicates is skipped.
   * Anycast addresses must be outside the allocation range.
   */
  readonly anycast?: boolean;
}

/**
 * The result of a failed request. Codes: `ipam-cancelled`, `ipam-out-of-range`,
 * `ipam-address-in-use`, `ipam-not-free`, `ipam-owned-by-peer`, `ipam-unreachable-owner`,
 * `ipam-leaving`, `ipam-too-many-requests`, `ipam-take-over-refused`, `ipam-anycast-in-range`.
 */
export interface IpamFailure {
  readonly status: 'failed';
  readonly code: string;
  readonly text: string;
}

export type IpamResult =
  | {
      readonly status: 'granted';
      readonly request: 'allocate';
      readonly cidr: NumericIpv4Cidr;
      /**
       * Whether the address was newly allocated. If so, and the API client has already
       * disconnected, the caller must free the address.
       */
      readonly fresh: boolean;
    }
  | { readonly status: 'granted'; readonly request: 'claim'; readonly fresh: boolean }
  | { readonly status: 'granted'; readonly request: 'prime' }
  | {
      readonly status: 'granted';
      readonly request: 'take-over';
      /** Number of addresses taken over. 0 if the peer is unknown or owns none. */
      readonly addresses: number;
    }
  | IpamFailure;

export type IpamAction =
  /** Writes the change to disk. No later action may run until the write has succeeded. */
  | { readonly type: 'persist'; readonly change: IpamChange }
  /** Sends a message through the channel's `GossipSender`. Delivery is best-effort. */
  | { readonly type: 'unicast'; readonly destination: PeerName; readonly payload: Uint8Array }
  | { readonly type: 'broadcast'; readonly data: GossipData }
  | { readonly type: 'complete'; readonly id: IpamRequestId; readonly result: IpamResult }
  /**
   * Reports that this previously isolated host has finished its address conflict check (see
   * arrival-gate.ts). `strays` are addresses in use here that other peers own. They must be
   * replaced before traffic flows.
   */
  | { readonly type: 'arrived'; readonly strays: readonly StrandedAddressStatus[] }
  | {
      readonly type: 'log';
      readonly level: 'warn' | 'info' | 'debug';
      readonly text: string;
      readonly fields: LogFields;
    };

/** The addresses allocated to one identifier. */
export interface OwnedAddresses {
  readonly ident: string;
  readonly watched: boolean;
  /** Addresses in the order in which they were allocated. */
  readonly cidrs: readonly NumericIpv4Cidr[];
}

export interface RingEntry {
  /**
   * First address of the entry's range. The range extends to the next entry's token, wrapping
   * around the ring.
   */
  readonly token: Ipv4;
  readonly peer: PeerName;
  /** The entry's 32-bit version number, incremented on every change. */
  readonly version: number;
  /** Number of free addresses that the owner last reported. This is only a hint. */
  readonly free: number;
}

export interface RingState {
  readonly start: Ipv4;
  /** Exclusive end of the allocation range, at most 2^32. */
  readonly end: number;
  /** Entries sorted by token. Empty until the range has been divided. */
  readonly entries: readonly RingEntry[];
  /**
   * The peers among which the range was initially divided, sorted by name. Rings with different
   * seeds cannot be merged.
   */
  readonly seeds: readonly PeerName[];
}

/**
 * The allocator state that must survive a restart. It is JSON-serialisable (no bigints), with peer
 * names stored as numbers. Readers must accept unknown keys.
 */
export interface IpamSnapshot {
  readonly localPeer: number;
  readonly universe: { readonly start: number; readonly end: number };
  readonly ring: {
    readonly seeds: readonly number[];
    /** Ring entries as [token, peer, version, free] tuples. */
    readonly entries: readonly (readonly [number, number, number, number])[];
  };
  readonly owned: readonly {
    readonly ident: string;
    readonly watched: boolean;
    /** Allocations as [address, prefix length] tuples. */
    readonly cidrs: readonly (readonly [number, number])[];
    /** The addresses in `cidrs` that are in another peer's range and must be claimed back. */
    readonly stranded: readonly number[];
    /** The addresses in `cidrs` that are anycast addresses. */
    readonly anycast?: readonly number[] | undefined;
  }[];
  /** This peer's encoded Paxos promises. Null before the first vote and once a ring exists. */
  readonly vote: string | null;
  /** The Paxos UID in decimal, stored so that a voter keeps its identity across restarts. */
  readonly uid: string;
  /**
   * The shortest delay before automatic takeover that is configured on any known peer. See
   * `IpamOptions.reclaimAfterMs`.
   */
  readonly reclaimAfterMs: number | null;
}

export type StoredAllocation = IpamSnapshot['owned'][number];

/**
 * A delta against the previously stored state. Storing deltas keeps the cost of a write independent
 * of the number of allocations.
 */
export interface IpamChange {
  /** The state other than allocations, or null if it is unchanged. */
  readonly head: Omit<IpamSnapshot, 'owned'> | null;
  /**
   * Changed allocations, by identifier. A null value means that the identifier has no addresses
   * left.
   */
  readonly holders: ReadonlyMap<string, StoredAllocation | null>;
  /** Returns the complete current state, which may include later changes. */
  snapshot(): IpamSnapshot;
}

/**
 * A workload or host address that was already in use before the allocator saw it. `ident` is null
 * if the owner is unknown.
 */
export interface ExistingAllocation {
  readonly ident: string | null;
  readonly cidr: NumericIpv4Cidr;
  readonly watched: boolean;
}

/**
 * The result of restoring a snapshot. For outcomes other than `restored` and `empty`, the caller
 * must move the stored file aside instead of overwriting it.
 */
export type SnapshotRestoreOutcome =
  | 'restored'
  | 'empty'
  | 'other-peer'
  | 'other-range'
  | 'damaged';

/** Summary of the ranges that one peer owns. */
export interface RangeOwnerStatus {
  readonly peer: PeerName;
  readonly nickname: string;
  readonly addresses: number;
  /** Number of free addresses that the owner last reported. */
  readonly free: number;
  readonly reachable: boolean;
  /**
   * Milliseconds for which the peer has been unreachable during this run, or 0 if it is reachable.
   */
  readonly unreachableMs: number;
  /** Whether the peer's absence is expected, for example after a clean shutdown. */
  readonly isAbsenceExpected: boolean;
}

/** A range that two peers both claim to own. No addresses are allocated from it. */
export interface RangeConflictStatus {
  readonly start: Ipv4;
  readonly end: number;
  readonly ours: PeerName;
  readonly theirs: PeerName;
  readonly sinceMs: number;
  /** One-sentence description of the conflict. */
  readonly reason: string;
}

/** An address in use here whose range belongs to another peer. */
export interface StrandedAddressStatus {
  readonly ident: string;
  readonly cidr: NumericIpv4Cidr;
  readonly owner: PeerName;
}

/** An address that is in use both on this host and on another peer. */
export interface DuplicateAddressStatus {
  readonly cidr: NumericIpv4Cidr;
  /** Identifier of the local workload that uses the address. */
  readonly ident: string;
  /**
   * The other peer, or `UNKNOWN_PEER` if an unmanaged device answers ARP requests for the address.
   */
  readonly peer: PeerName;
  /** Identifier of the remote workload that uses the address, or empty if unknown. */
  readonly peerIdent: string;
}

/** An address that a device is using although no allocator assigned it. */
export interface UnmanagedAddressStatus {
  readonly address: Ipv4;
  readonly mac: Mac;
}

/** The reason why allocation is paused. See may-allocate.ts. */
export type AllocationPauseReason = 'starting' | 'checking' | 'isolated' | 'cloned';

export interface IpamStatus {
  /** The text shown after `Status: ` in `weave status`. */
  readonly summary: string;
  readonly universe: NumericIpv4Cidr;
  readonly universeAddresses: number;
  readonly defaultSubnet: NumericIpv4Cidr;
  /** Number of addresses allocated from local ranges. */
  readonly activeAddresses: number;
  /**
   * Progress of the Paxos vote on the initial division of the range, or null if this peer is not
   * waiting for that vote.
   */
  readonly vote: {
    readonly elector: boolean;
    readonly knownNodes: number;
    readonly quorum: number;
  } | null;
  /**
   * The ranges in ring order. A range that wraps around is listed as two. Empty if there is no
   * ring.
   */
  readonly entries: readonly {
    readonly token: Ipv4;
    readonly size: number;
    readonly peer: PeerName;
    readonly nickname: string;
    readonly known: boolean;
    readonly version: number;
  }[];
  /** Range owners, with the local peer first and the rest sorted by peer name. */
  readonly owners: readonly RangeOwnerStatus[];
  readonly pendingClaims: readonly { readonly ident: string; readonly cidr: NumericIpv4Cidr }[];
  readonly pendingAllocates: readonly {
    readonly ident: string;
    readonly subnet: NumericIpv4Cidr;
  }[];
  readonly conflicts: readonly RangeConflictStatus[];
  readonly stranded: readonly StrandedAddressStatus[];
  readonly duplicates: readonly DuplicateAddressStatus[];
  /**
   * Addresses that appear on two hosts only because a virtual machine has just migrated between
   * them.
   */
  readonly moved: readonly DuplicateAddressStatus[];
  readonly unmanaged: readonly UnmanagedAddressStatus[];
  /**
   * Summary of current conflicts (`addresses conflict with HOST: …`), or null if there are none.
   */
  readonly conflict: string | null;
  /** The reason why allocation is paused, or null if it is not. See may-allocate.ts. */
  readonly pauseReason: AllocationPauseReason | null;
}

/** Values of the IPAM gauge metrics. The first six fields correspond to metrics of Weave Net 2. */
export interface IpamGauges {
  readonly localUsed: number;
  readonly max: number;
  /** Number of peers that own ranges but are not in the topology. */
  readonly unreachableCount: number;
  /** Percentage of the allocation range that unreachable peers own, from 0 to 100. */
  readonly unreachablePercentage: number;
  readonly pendingAllocates: number;
  readonly pendingClaims: number;
  readonly conflicts: number;
  readonly stranded: number;
  readonly duplicates: number;
  readonly ringEntries: number;
}

/**
 * The allocator's state machine. It is declared as an interface so that API tests can substitute a
 * fake allocator.
 */
export interface IpamStateMachine extends GossipChannel {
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
  ): SnapshotRestoreOutcome;

  /**
   * Requests an address. The result is delivered later in exactly one `complete` action, as it is
   * for `claim`, `prime` and `takeOver`.
   */
  allocate(request: AllocateRequest, nowMs: number): IpamRequestId;
  claim(request: ClaimRequest, nowMs: number): IpamRequestId;
  /** Starts the initial consensus if necessary, and completes once the range has been divided. */
  prime(nowMs: number): IpamRequestId;
  /**
   * Takes over the ranges of a dead peer, provided that all reachable v3 peers agree that it is
   * dead. Always fails while the peer is in the topology.
   * @param peer The peer's nickname or formatted peer name.
   */
  takeOver(peer: string, options: PeerRemovalOptions, nowMs: number): IpamRequestId;
  /** Cancels a request. Does nothing if the request has already completed. */
  cancel(id: IpamRequestId, nowMs: number): void;

  /**
   * Records an address that was found in use on this host, regardless of which peer owns its range.
   */
  adopt(found: ExistingAllocation, nowMs: number): void;
  /**
   * Releases one address immediately.
   * @throws {RequestError} `ipam-not-found` if the identifier does not have the address.
   */
  free(ident: string, address: Ipv4, nowMs: number): void;
  /**
   * Releases all addresses of an identifier.
   * @throws {RequestError} `ipam-not-found` if the identifier has no addresses.
   */
  freeAll(ident: string, nowMs: number): void;
  /**
   * Returns an identifier's addresses within a subnet (the default subnet if null), excluding the
   * network and broadcast addresses.
   */
  lookup(ident: string, subnet: NumericIpv4Cidr | null): readonly NumericIpv4Cidr[];
  list(): readonly OwnedAddresses[];
  /**
   * Returns the identifier that an address is allocated to on this host, or null if it is not
   * allocated.
   */
  holderOf(address: Ipv4): string | null;

  /**
   * Returns up to `count` free addresses in the local ranges that are higher than `after`. These
   * addresses are likely to be allocated next.
   */
  nextFree(after: Ipv4, count: number): readonly Ipv4[];
  /**
   * Records that a device answers ARP requests for an address that no allocator assigned to it.
   * Returns false if the report is ignored because too many such addresses are already recorded.
   */
  recordUnmanaged(unmanaged: UnmanagedAddressStatus, nowMs: number): boolean;
  /** Returns all recorded unmanaged addresses. The caller should probe them again periodically. */
  unmanagedAddresses(): readonly UnmanagedAddressStatus[];
  /** Forgets an unmanaged address that no longer answers ARP requests. */
  forgetUnmanaged(address: Ipv4, nowMs: number): void;

  /**
   * Cancels the pending requests of a workload that has exited. Its addresses stay allocated for
   * now.
   */
  cancelRequestsFor(ident: string, nowMs: number): void;
  /** Handles the permanent removal of a workload. Releases its addresses if it was `watched`. */
  workloadGone(ident: string, nowMs: number): void;

  /**
   * Leaves the network permanently. Cancels pending requests and transfers all local ranges,
   * including allocated addresses, to another peer. Later requests fail with `ipam-leaving`.
   */
  leave(nowMs: number): void;
  /** Handles peers joining or leaving. It is cheap enough to call after every topology change. */
  handlePeersChanged(nowMs: number): void;

  /**
   * Handles a process stall or host suspend that lasted long enough for peer connections to time
   * out. Allocation pauses until another range owner confirms the local ranges.
   * @param isCertain False if the only evidence of a stall is a jump in the wall clock. In that
   *   case the pause has a short timeout.
   */
  handleStall(nowMs: number, isCertain: boolean): void;

  handleTimeout(nowMs: number): void;
  nextTimeout(): TimerDeadline | null;
  /**
   * Returns the next action, or null if there is none. The file header describes the ordering
   * rules.
   */
  pollAction(): IpamAction | null;

  status(nowMs: number): IpamStatus;
  gauges(): IpamGauges;
  /** Event counters for metrics, keyed by a stable name. */
  readonly counters: Readonly<Record<string, number>>;
  /**
   * Whether the address conflict check is still running. The host must not send traffic until it
   * finishes.
   */
  readonly isArriving: boolean;
  /**
   * Returns the findings for `weave ipam check`: problems and blocked requests, with their causes.
   */
  explain(nowMs: number): readonly IpamFinding[];
}

/** IPAM problems for which api/faults.ts suggests a fix. */
export type IpamProblemCode =
  | 'no-owners'
  | 'not-told'
  | 'cut-off'
  | 'owner-gone'
  | 'none-free'
  | 'range-disputed'
  | 'ranges-differ'
  | 'used-twice'
  | 'stranger';

export interface IpamFinding {
  /** The problem code, or null if the problem resolves automatically. */
  readonly code: IpamProblemCode | null;
  /** One-sentence description, without a trailing full stop. */
  readonly text: string;
  /**
   * The host or address that the suggested fix refers to. Empty if the fix concerns only this host.
   */
  readonly subject: string;
}
