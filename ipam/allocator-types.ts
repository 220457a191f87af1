/**
 * Defines the allocator's inputs and outputs. The state machine is `Allocator` in allocator.ts.
 *
 * The caller provides the clock, storage and sockets. After every input, including gossip, it must
 * call `pollAction` until that returns null, and finish each action before polling the next. A
 * `persist` action precedes every action that depends on it, so a crash between two actions can
 * never leave an address allocated twice. Error and status messages use the same wording as their
 * Weave Net 2 equivalents.
 * Source: spec/weave-net-2/ipam.md 7, 8, 10 to 13, 16.
 */

import type { LogFields } from '../lib/core/log.ts';
import type { Mac } from '../lib/core/mac.ts';
import type { Ipv4, NumericIpv4Cidr } from '../lib/core/numeric-ipv4.ts';
import type { PeerName } from '../lib/core/peer-name.ts';
import type { RangeOwnerStatus } from '../lib/core/protocol-status.ts';
import type { Random } from '../lib/core/random.ts';
import type { GossipData } from '../mesh/gossip/gossip-channel.ts';
import type { MemberKeyring, SignatureVerifier } from '../mesh/members/keyring.ts';

/** Name of the IPAM gossip channel, as defined by Weave Net 2. */
export const IPAM_CHANNEL = 'IPallocation';
/**
 * The owner ID to pass when the caller does not know which workload an address is for. The
 * allocator then uses the IP address itself as the owner ID.
 */
export const ANONYMOUS_OWNER_ID = '_';
/**
 * The owner ID under which IPAM records the host's own addresses on the bridge, such as those added
 * by `weave expose`.
 */
export const EXPOSED_HOST_OWNER_ID = 'weave:expose';
/**
 * Prefix of the owner ID under which IPAM records a virtual machine's addresses. The prefix is
 * followed by the VM's MAC address, which stays the same when the VM migrates to another host.
 */
export const VM_OWNER_ID_PREFIX = 'mac:';

/** How the allocation range is initially divided among peers. */
export type IpamInitMode =
  /**
   * Peers use Paxos to agree on how to divide the range. `peers` is the expected number of peers.
   * If `peers` is null or 0, the number is estimated from the list of hosts that this router was
   * told to connect to.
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
   * A random, non-zero ID that identifies this peer in Paxos votes. It is ignored if the state
   * loaded from disk already contains a UID.
   */
  readonly uid: bigint;
  /**
   * The allocation range (`--ipalloc-range`): a network of at least 4 addresses with no host bits
   * set. See `parseSubnet`.
   */
  readonly universe: NumericIpv4Cidr;
  /**
   * The subnet to allocate from when a request does not name one. It is the value of
   * `--ipalloc-default-subnet`, and defaults to the whole allocation range. It must overlap the
   * allocation range, and may be larger than that range.
   */
  readonly defaultSubnet: NumericIpv4Cidr;
  readonly init: IpamInitMode;
  /**
   * How long a peer must be unreachable before a majority may take over its ranges automatically
   * (`--ipalloc-reclaim-after`, at least 5 minutes). Null disables automatic takeover.
   */
  readonly reclaimAfterMs: number | null;
  /**
   * Whether an outside authority, such as the Kubernetes API server, knows all hosts. A peer that
   * starts without a ring then uses no range from its former life before the `verified` verdict.
   */
  readonly hasAuthority?: boolean;
}

/** What an outside authority has found out about this peer's ranges. */
export type RangeVerdict =
  /** This peer is to create the ring, and owns the whole allocation range. */
  | 'founder'
  /** No other peer has taken over this peer's ranges. */
  | 'not-taken-over'
  /** Another peer may have taken over this peer's ranges, so they are unverified again. */
  | 'doubtful'
  /** Every running host is connected, so none can hold a transfer that this peer has missed. */
  | 'verified';

/** What an outside authority needs to know in order to reach a verdict. */
export interface RangeState {
  readonly hasRing: boolean;
  readonly isUnverified: boolean;
  readonly pauseReason: AllocationPauseReason | null;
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
  /** Replaces an unauthenticated nickname with the peer's certified host name, if it has one. */
  displayName?(peer: PeerName, nickname: string): string;
  /** Returns the peer's UID, which changes whenever its router restarts, or 0 if it is unknown. */
  uidOf(peer: PeerName): bigint;
  /**
   * Returns whether the mesh currently has a route for sending a message to the peer. Always
   * returns true for the local peer.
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
  /** Returns whether a peer is expected to disappear, so that it must not hold much free space. */
  isEphemeral?(peer: PeerName): boolean;
  /** Returns whether the mesh accepts Weave Net 2 peers, which have no host key. */
  admitsLegacyPeers(): boolean;
}

/** The allocator's read-only view of the trust store. Call `handlePeersChanged` if it changes. */
export interface IpamMembershipView {
  /** Returns whether an admin has removed the host, and the host has not joined again. */
  isRevoked(peer: PeerName): boolean;
  /** Returns the admins, including offline ones, unless they are known to be permanently gone. */
  admins(): readonly PeerName[];
  /** Returns the admin that certified a current or former member, or null if it is unknown. */
  admitterOf(peer: PeerName): PeerName | null;
}

export interface IpamDeps {
  readonly random: Random;
  readonly mesh: IpamMeshView;
  /** The trust store, or null if the network has no password. */
  readonly membership?: IpamMembershipView | null | undefined;
  /**
   * Returns whether the workload has exited and its addresses are about to be released. If such a
   * workload has an address outside the allocation range, another workload may claim that address
   * immediately. If this callback is omitted, all workloads are assumed to be running.
   */
  readonly hasWorkloadExited?: (ident: string) => boolean;
  /**
   * The host keys that are used to sign and verify IPAM messages. Null if the network has no
   * password, in which case every peer is trusted.
   */
  readonly keys?: MemberKeyring | null | undefined;
  readonly verifySignature?: SignatureVerifier | undefined;
}

/** Options that relax the safety checks for removing a dead peer. See peers/rmpeer-check.ts. */
export interface PeerRemovalOptions {
  /** Whether to proceed without agreement from a majority of range owners. */
  readonly force: boolean;
  /**
   * Whether an orchestrator such as Kubernetes has deleted the host. If so, the peer can be removed
   * immediately. Otherwise, it must first have been unreachable for several minutes.
   */
  readonly isDeleted?: boolean;
}

/**
 * Identifies an allocator request, and matches it to the `complete` action that carries its result.
 * IDs are positive and never reused.
 */
export type IpamRequestId = number;

export interface AllocateAddressRequest {
  readonly ident: string;
  /**
   * The subnet to allocate from, or null for the default subnet. It must have at least 4 addresses,
   * have no host bits set, and overlap the allocation range.
   */
  readonly subnet: NumericIpv4Cidr | null;
  /** Parts of the subnet to use only if this peer has no free address in the rest. */
  readonly avoided?: readonly NumericIpv4Cidr[];
  /**
   * Whether `ident` refers to a workload that the router monitors. The addresses of such a workload
   * are released automatically after it exits.
   */
  readonly watched: boolean;
}

export interface ClaimAddressRequest {
  readonly ident: string;
  readonly cidr: NumericIpv4Cidr;
  readonly watched: boolean;
  /**
   * Whether to report success immediately if the peer that owns the address is unknown or
   * unreachable. The allocator then keeps asking that peer for the address in the background. If
   * the peer refuses, the conflict appears in `weave ipam check` and in the metrics.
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
 * `ipam-leaving`, `ipam-too-many-requests`, `ipam-take-over-refused`, `ipam-anycast-in-range`,
 * `ipam-owner-absent`.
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
       * Whether this request allocated a new address, rather than returning one that the workload
       * already had. If this is true and the API client has disconnected in the meantime, the
       * caller must release the address.
       */
      readonly fresh: boolean;
    }
  | { readonly status: 'granted'; readonly request: 'claim'; readonly fresh: boolean }
  | { readonly status: 'granted'; readonly request: 'prime' }
  | {
      readonly status: 'granted';
      readonly request: 'take-over';
      /**
       * Number of addresses taken over from the removed peer. It is 0 if that peer is unknown or
       * owns no addresses.
       */
      readonly addresses: number;
    }
  | IpamFailure;

export type IpamAction =
  /**
   * Tells the caller to write a state change to disk. The caller must not perform any later action
   * until the write has succeeded.
   */
  | { readonly type: 'persist'; readonly change: IpamStateDelta }
  /**
   * Tells the caller to send a message to one peer over the IPAM gossip channel. Delivery is
   * best-effort.
   */
  | { readonly type: 'unicast'; readonly destination: PeerName; readonly payload: Uint8Array }
  | { readonly type: 'broadcast'; readonly data: GossipData }
  | { readonly type: 'complete'; readonly id: IpamRequestId; readonly result: IpamResult }
  /**
   * Reports that this host has connected to other peers and has finished checking for address
   * conflicts (see address-conflict-check.ts). `strays` lists the addresses that this host uses but
   * other peers own. The caller must replace those addresses before it allows traffic.
   */
  | { readonly type: 'arrived'; readonly strays: readonly AddressInPeerRangeStatus[] }
  | {
      readonly type: 'log';
      readonly level: 'warn' | 'info' | 'debug';
      readonly text: string;
      readonly fields: LogFields;
    };

/** The addresses allocated to one owner, such as a container or VM. `ident` is the owner's ID. */
export interface OwnedAddresses {
  readonly ident: string;
  readonly watched: boolean;
  /** Addresses in the order in which they were allocated. */
  readonly cidrs: readonly NumericIpv4Cidr[];
}

export interface RingEntry {
  /**
   * First address of the range that this IPAM ring entry describes. The range ends just before the
   * next entry's `token`. The range of the last entry wraps around to the start of the allocation
   * range.
   */
  readonly token: Ipv4;
  readonly peer: PeerName;
  /** The entry's 32-bit version number, incremented on every change. */
  readonly version: number;
  /**
   * Number of free addresses in this entry's range, as last reported by the peer that owns it. The
   * value may be out of date.
   */
  readonly free: number;
}

export interface RingState {
  readonly start: Ipv4;
  /** Exclusive end of the allocation range, at most 2^32. */
  readonly end: number;
  /**
   * The IPAM ring's entries, sorted by the first address of their range. The list is empty until
   * the allocation range has been divided among peers.
   */
  readonly entries: readonly RingEntry[];
  /**
   * The peers among which the allocation range was first divided, sorted by name. Two IPAM rings
   * can only be merged if they have the same list.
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
    /**
     * The addresses in `cidrs` that are in a range owned by another peer. They serve only for
     * diagnosis, because a restore derives them from the ring.
     */
    readonly stranded: readonly number[];
    /** The addresses in `cidrs` that are anycast addresses. */
    readonly anycast?: readonly number[] | undefined;
  }[];
  /**
   * This peer's Paxos state for the initial division of the allocation range among peers, encoded
   * as hex. Null if this peer has not voted yet, or if the range has already been divided.
   */
  readonly vote: string | null;
  /**
   * The UID that identifies this peer in Paxos votes, as a decimal string. It is stored so that the
   * peer keeps its identity across restarts.
   */
  readonly uid: string;
  /**
   * The shortest `IpamOptions.reclaimAfterMs` value that other peers may have on record for this
   * peer, or null if it has not permitted automatic takeover.
   */
  readonly reclaimAfterMs: number | null;
  /**
   * This peer's votes for unfinished takeovers of revoked hosts, as [target, candidate] tuples.
   * Omitted if there are none.
   */
  readonly releaseVotes?: readonly (readonly [number, number])[] | undefined;
  /** Whether the ranges await the `verified` verdict. See `IpamOptions.hasAuthority`. */
  readonly isUnverified?: true | undefined;
}

export type StoredAllocation = IpamSnapshot['owned'][number];

/**
 * A delta against the previously stored state. Storing deltas keeps the cost of a write independent
 * of the number of allocations.
 */
export interface IpamStateDelta {
  /**
   * The new allocator state apart from the individual allocations, or null if that part of the
   * state has not changed.
   */
  readonly stateWithoutAllocations: Omit<IpamSnapshot, 'owned'> | null;
  /**
   * The allocations that have changed, keyed by owner ID (for example, a container ID). A null
   * value means that the owner has no addresses left.
   */
  readonly changedAllocations: ReadonlyMap<string, StoredAllocation | null>;
  /**
   * Returns the allocator's complete state at the time of the call. The result may include changes
   * that were made after this `IpamStateDelta` was created.
   */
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
 * The result of loading the saved allocator state. Any result other than `restored` or `empty`
 * means that the state is unusable, and the caller must rename the state file so that it is not
 * overwritten.
 */
export type SnapshotRestoreOutcome =
  'restored' | 'empty' | 'other-peer' | 'other-range' | 'damaged';

/** A range that two peers both claim to own. No addresses are allocated from it. */
export interface RangeConflictStatus {
  readonly start: Ipv4;
  readonly theirs: PeerName;
  readonly sinceMs: number;
  /** One-sentence description of the conflict. */
  readonly reason: string;
}

/** An address that is in use on this host but is in a range that another peer owns. */
export interface AddressInPeerRangeStatus {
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

/**
 * An address that a device on the overlay is using although IPAM did not assign it, for example
 * because it was configured manually.
 */
export interface UnmanagedAddressStatus {
  readonly address: Ipv4;
  readonly mac: Mac;
}

/** The reason why allocation is paused. See allocation-pause-tracker.ts. */
export type AllocationPauseReason = 'starting' | 'checking' | 'isolated' | 'cloned' | 'unverified';

export interface IpamStatus {
  /** The text shown after `Status: ` in `weave status`. */
  readonly summary: string;
  readonly universe: NumericIpv4Cidr;
  readonly universeAddresses: number;
  readonly defaultSubnet: NumericIpv4Cidr;
  /** Number of allocated addresses within the ranges that this peer owns. */
  readonly activeAddresses: number;
  /**
   * Progress of the Paxos vote that first divides the allocation range among peers. Null if this
   * peer is not waiting for that vote.
   */
  readonly vote: {
    readonly elector: boolean;
    readonly knownNodes: number;
    readonly quorum: number;
  } | null;
  /**
   * The address ranges in the IPAM ring and their owners, in address order. A range that wraps
   * around the end of the allocation range is listed as two ranges. The list is empty if there is
   * no ring yet.
   */
  readonly entries: readonly (RingEntry & {
    readonly size: number;
    readonly nickname: string;
    readonly known: boolean;
  })[];
  /** Range owners, with the local peer first and the rest sorted by peer name. */
  readonly owners: readonly RangeOwnerStatus[];
  readonly pendingClaims: readonly { readonly ident: string; readonly cidr: NumericIpv4Cidr }[];
  readonly pendingAllocates: readonly {
    readonly ident: string;
    readonly subnet: NumericIpv4Cidr;
  }[];
  readonly conflicts: readonly RangeConflictStatus[];
  readonly stranded: readonly AddressInPeerRangeStatus[];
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
  /** The reason why allocation is paused, or null if it is not. See allocation-pause-tracker.ts. */
  readonly pauseReason: AllocationPauseReason | null;
}

/**
 * The conflicts that involve this host. Unlike the full status, it does not list the ring, so it is
 * cheap enough to poll in a large network.
 */
export type LocalConflictStatus = Pick<
  IpamStatus,
  'stranded' | 'duplicates' | 'moved' | 'conflict'
>;
