/**
 * What the allocator takes and gives; the host side (persistence, API, workloads, the mesh) builds
 * on these shapes alone. The class `Allocator` in allocator.ts implements `IpamMachine`.
 *
 * The caller owns time, files and sockets. After every input, gossip included, it takes actions
 * until `pollAction` answers null and carries each out before it takes the next: `persist` comes
 * before all that depends on what it stores, so that a crash between any two actions leaves no
 * address in two hands. Texts of errors and pages are the original's where it had them.
 * Source: docs/reference/ipam.md 7, 8, 10 to 13, 16, 17.
 */
import type { Timeout } from '../core/clock.js';
import type { Cidr, Ipv4 } from '../core/ipv4.js';
import type { LogFields } from '../core/log.js';
import type { Mac } from '../core/mac.js';
import type { PeerName } from '../core/peer-name.js';
import type { Random } from '../core/random.js';
import type { GossipChannel, GossipData } from '../mesh/gossip-channel.js';
import type { KeyBook, SignatureCheck } from '../mesh/members/key-book.js';

/** Name of the gossip channel, as the original has it. */
export const IPAM_CHANNEL = 'IPallocation';
/** Identifier of a caller that does not know its workload: the address itself is stored. */
export const ANONYMOUS_IDENT = '_';
/** Identifier of the host's own addresses on the bridge. */
export const EXPOSE_IDENT = 'weave:expose';
/** Start of the identifiers of virtual machines, before the MAC address. They can move. */
export const MACHINE_PREFIX = 'mac:';

/** How the address range gets its first owners. */
export type IpamInit =
  /** By vote. `peers` is how many the user expects; null or 0: guessed from the targets. */
  | { readonly mode: 'consensus'; readonly peers: number | null }
  /** Without contact: every peer divides the range among the same names. */
  | { readonly mode: 'seed'; readonly peers: readonly PeerName[] }
  /** By others; this peer has no vote. */
  | { readonly mode: 'observer' };

export interface IpamOptions {
  readonly localPeer: PeerName;
  readonly nickname: string;
  /** Random, not 0, new at each start unless a snapshot brings one along. */
  readonly uid: bigint;
  /** `--ipalloc-range`, a clean network of at least 4 addresses; see `parseSubnet`. */
  readonly universe: Cidr;
  /** `--ipalloc-default-subnet`, or the range. Overlaps the range, may be larger. */
  readonly defaultSubnet: Cidr;
  readonly init: IpamInit;
  /**
   * `--ipalloc-reclaim-after`: ranges of a peer that has been unreachable for so long pass to
   * others when a majority agrees. null: only by `takeOver`. At least 5 minutes.
   */
  readonly reclaimAfterMs: number | null;
}

/** A peer as the topology has it. */
export interface KnownPeer {
  readonly name: PeerName;
  readonly nickname: string;
}

/** What the allocator asks the mesh, at any time. */
export interface IpamMeshView {
  /** All peers of the topology, ourselves included. */
  peers(): Iterable<KnownPeer>;
  /** Another one each time that the peer's router starts; 0: not known. */
  uidOf(peer: PeerName): bigint;
  /** Reachable by a unicast right now. True for ourselves. */
  isReachable(peer: PeerName): boolean;
  /** Targets of the router (command line, connect) that are not ourselves: guess of the quorum. */
  targetCount(): number;
  /** Another living host may have our name. */
  isCloned(): boolean;
  /** The router of an absent peer was stopped in order a short time ago, or the peer has left. */
  isExcused(peer: PeerName): boolean;
  /** Routers without a key may be of Weave Net 2. */
  admitsOriginals(): boolean;
}

export interface IpamModules {
  readonly random: Random;
  readonly mesh: IpamMeshView;
  /**
   * The workload has ended, and its addresses are about to be freed: others may claim those outside
   * of the range now. Default: never.
   */
  readonly hasEnded?: (ident: string) => boolean;
  /** null: the network has no password, and so no keys: everybody is believed. */
  readonly keys?: KeyBook | null | undefined;
  readonly isSigned?: SignatureCheck | undefined;
}

/** How sure it is that a peer is dead; see peers/rmpeer-check.ts. */
export interface RemovalOptions {
  /** The user knows more than this host can see: nobody needs to be asked. */
  readonly force: boolean;
  /** It was deleted where hosts are managed, as a node in Kubernetes: no need to wait. */
  readonly isDeleted?: boolean;
}

/** Identifies a request until its `complete` action. Positive, never used again. */
export type RequestId = number;

export interface AllocateRequest {
  readonly ident: string;
  /** Clean, at least 4 addresses, overlapping the range. null: the default subnet. */
  readonly subnet: Cidr | null;
  /** The identifier names a workload whose end we are told of: release its addresses then. */
  readonly watched: boolean;
}

export interface ClaimRequest {
  readonly ident: string;
  readonly cidr: Cidr;
  readonly watched: boolean;
  /**
   * Report success before the owner of the address has agreed, if it is unknown or unreachable.
   * The claim stays pending after that; a later refusal shows in `explain` and the metrics.
   */
  readonly optimistic: boolean;
  /** Others may use the address, too: nobody is asked or told. Only outside of the range. */
  readonly anycast?: boolean;
}

/**
 * Why a request failed. Codes: `ipam-cancelled`, `ipam-out-of-range`, `ipam-address-in-use`,
 * `ipam-not-free`, `ipam-owned-by-peer`, `ipam-unreachable-owner`, `ipam-leaving`,
 * `ipam-too-many-requests`, `ipam-take-over-refused`, `ipam-anycast-in-range`.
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
      readonly cidr: Cidr;
      /** False: the identifier had it before. True: free it if nobody can be told any more. */
      readonly fresh: boolean;
    }
  | { readonly status: 'granted'; readonly request: 'claim'; readonly fresh: boolean }
  | { readonly status: 'granted'; readonly request: 'prime' }
  | {
      readonly status: 'granted';
      readonly request: 'take-over';
      /** Addresses that passed to us; 0 for a peer that owns nothing or is not known. */
      readonly addresses: number;
    }
  | IpamFailure;

export type IpamAction =
  /** Store it durably, replacing what was stored. If that fails the router must stop. */
  | { readonly type: 'persist'; readonly change: IpamChange }
  /** By the channel's `GossipSender`; losing it does no harm. */
  | { readonly type: 'unicast'; readonly destination: PeerName; readonly payload: Uint8Array }
  | { readonly type: 'broadcast'; readonly data: GossipData }
  | { readonly type: 'complete'; readonly id: RequestId; readonly result: IpamResult }
  /**
   * This host was alone and has compared its addresses with those that it met: see arrival-gate.ts.
   * `strays` are in use here, belong to others, and are to be replaced before data flows.
   */
  | { readonly type: 'arrived'; readonly strays: readonly StrandedStatus[] }
  | {
      readonly type: 'log';
      readonly level: 'warn' | 'info' | 'debug';
      readonly text: string;
      readonly fields: LogFields;
    };

/** An address that somebody holds. */
export interface OwnedAddresses {
  readonly ident: string;
  readonly watched: boolean;
  /** In order of their coming. */
  readonly cidrs: readonly Cidr[];
}

export interface RingEntry {
  /** Start of a range that ends at the next entry's token, around the end of the ring. */
  readonly token: Ipv4;
  readonly peer: PeerName;
  /** u32, raised with every change. */
  readonly version: number;
  /** Free addresses in the range as its owner said last; a hint. */
  readonly free: number;
}

export interface RingState {
  readonly start: Ipv4;
  /** Behind the last address: up to 2^32. */
  readonly end: number;
  /** By token. Empty: nobody owns anything yet. */
  readonly entries: readonly RingEntry[];
  /** First owners, ascending. Rings of different seeds don't mix. */
  readonly seeds: readonly PeerName[];
}

/**
 * All that must outlive a restart. Plain data without bigints, fit for JSON; readers must accept
 * unknown keys. Peer names are in their number form.
 */
export interface IpamSnapshot {
  readonly localPeer: number;
  readonly universe: { readonly start: number; readonly end: number };
  readonly ring: {
    readonly seeds: readonly number[];
    /** token, peer, version, free */
    readonly entries: readonly (readonly [number, number, number, number])[];
  };
  readonly owned: readonly {
    readonly ident: string;
    readonly watched: boolean;
    /** address, prefix length */
    readonly cidrs: readonly (readonly [number, number])[];
    /** Those of `cidrs` whose range another peer has: they are claimed back. */
    readonly stranded: readonly number[];
    /** Those of `cidrs` that others may use, too. */
    readonly anycast?: readonly number[] | undefined;
  }[];
  /** A voter must not forget its promises; null before the first vote and once there is a ring. */
  readonly vote: string | null;
  /** UID in decimal, so that a restarted voter is the same voter. */
  readonly uid: string;
  /** The shortest time known of after which peers take over: see IpamOptions.reclaimAfterMs. */
  readonly reclaimAfterMs: number | null;
}

export type StoredHolder = IpamSnapshot['owned'][number];

/**
 * What is different from the state stored before, so that the cost of a change does not depend on
 * how much is there.
 */
export interface IpamChange {
  /** All but who holds what; null: as before. */
  readonly head: Omit<IpamSnapshot, 'owned'> | null;
  /** Holders that changed, by identifier; null: holds nothing any more. */
  readonly holders: ReadonlyMap<string, StoredHolder | null>;
  /** The whole state at the moment of the call, which may hold later changes, too. */
  snapshot(): IpamSnapshot;
}

/** An address of a workload or the host that was there before us; `null` ident: unknown. */
export interface PreClaim {
  readonly ident: string | null;
  readonly cidr: Cidr;
  readonly watched: boolean;
}

/** What became of the stored data: all but the first two are to be set aside, not overwritten. */
export type RestoreOutcome = 'restored' | 'empty' | 'other-peer' | 'other-range' | 'damaged';

/** Ranges of one owner. */
export interface OwnerStatus {
  readonly peer: PeerName;
  readonly nickname: string;
  readonly addresses: number;
  /** Of those, free as the owner said last. */
  readonly free: number;
  readonly reachable: boolean;
  /** Milliseconds since it was last reachable, as far as this run knows; 0 if it is. */
  readonly unreachableMs: number;
  /** It is absent, and that is no fault. */
  readonly isExcused: boolean;
}

/** A range over which peers contradict each other and that is therefore not handed out. */
export interface ConflictStatus {
  readonly start: Ipv4;
  readonly end: number;
  readonly ours: PeerName;
  readonly theirs: PeerName;
  readonly sinceMs: number;
  /** One sentence. */
  readonly reason: string;
}

/** An address in use here whose range belongs to another peer. */
export interface StrandedStatus {
  readonly ident: string;
  readonly cidr: Cidr;
  readonly owner: PeerName;
}

/** An address in use here and at another peer. */
export interface DuplicateStatus {
  readonly cidr: Cidr;
  /** What uses it here. */
  readonly ident: string;
  /** `UNKNOWN_PEER`: somebody answers for it whom no allocator knows. */
  readonly peer: PeerName;
  /** What uses it there; empty: not known. */
  readonly peerIdent: string;
}

/** An address of ours that is free for all we know, and that somebody uses. */
export interface StrangerStatus {
  readonly address: Ipv4;
  readonly mac: Mac;
}

/** See may-allocate.ts. */
export type Held = 'starting' | 'checking' | 'isolated' | 'cloned';

export interface IpamStatus {
  /** Text behind `Status: ` of the status page. */
  readonly summary: string;
  readonly universe: Cidr;
  readonly universeAddresses: number;
  readonly defaultSubnet: Cidr;
  /** Addresses handed out of our own ranges. */
  readonly activeAddresses: number;
  /** Non-null while a vote is awaited. */
  readonly vote: {
    readonly elector: boolean;
    readonly knownNodes: number;
    readonly quorum: number;
  } | null;
  /** In ring order; a range around the end is two. Empty without a ring. */
  readonly entries: readonly {
    readonly token: Ipv4;
    readonly size: number;
    readonly peer: PeerName;
    readonly nickname: string;
    readonly known: boolean;
    readonly version: number;
  }[];
  /** Ours first, then by name. */
  readonly owners: readonly OwnerStatus[];
  readonly pendingClaims: readonly { readonly ident: string; readonly cidr: Cidr }[];
  readonly pendingAllocates: readonly { readonly ident: string; readonly subnet: Cidr }[];
  readonly conflicts: readonly ConflictStatus[];
  readonly stranded: readonly StrandedStatus[];
  readonly duplicates: readonly DuplicateStatus[];
  /** The same of virtual machines that have just moved from one of the two to the other. */
  readonly moved: readonly DuplicateStatus[];
  readonly strangers: readonly StrangerStatus[];
  /** `addresses conflict with HOST: …`; null: they do not. */
  readonly conflict: string | null;
  /** Why new addresses wait although there are some; null: they do not. See may-allocate.ts. */
  readonly held: Held | null;
}

/** Values of the metrics; the first six are the original's. */
export interface IpamGauges {
  readonly localUsed: number;
  readonly max: number;
  /** Peers that own ranges and are not in the topology. */
  readonly unreachableCount: number;
  /** Of the range's addresses, 0 to 100. */
  readonly unreachablePercentage: number;
  readonly pendingAllocates: number;
  readonly pendingClaims: number;
  readonly conflicts: number;
  readonly stranded: number;
  readonly duplicates: number;
  readonly ringEntries: number;
}

/** Behind an interface so that the API can be tested without a ring. */
export interface IpamMachine extends GossipChannel {
  /**
   * Call once, before any other input and before the channel is registered.
   * @param snapshot as the last `persist` action had it, or null. One of another peer or another
   *   range is not used; the outcome tells, so that the caller can set the file aside.
   * @param preClaims addresses found in use, e.g. on the bridge
   */
  start(
    snapshot: IpamSnapshot | null,
    preClaims: readonly PreClaim[],
    nowMs: number,
  ): RestoreOutcome;

  /** All four end with one `complete` action, now or later. */
  allocate(request: AllocateRequest, nowMs: number): RequestId;
  claim(request: ClaimRequest, nowMs: number): RequestId;
  /** Completes when the range has owners, and makes that happen. */
  prime(nowMs: number): RequestId;
  /**
   * The ranges of a dead peer become ours, if all that can be asked agree that it is dead.
   * @param peer nickname or name in text form
   * Never while the peer is in the topology.
   */
  takeOver(peer: string, options: RemovalOptions, nowMs: number): RequestId;
  /** The caller is gone: the request completes as cancelled unless it is complete. */
  cancel(id: RequestId, nowMs: number): void;

  /** An address that nobody holds here is in use: it is held now, whoever owns its range. */
  adopt(found: PreClaim, nowMs: number): void;
  /** Never waits. @throws {RequestError} `ipam-not-found`, with the original's text */
  free(ident: string, address: Ipv4, nowMs: number): void;
  /** All of an identifier. @throws {RequestError} `ipam-not-found`, with the original's text */
  freeAll(ident: string, nowMs: number): void;
  /** Addresses of an identifier within a subnet (null: the default), first and last excluded. */
  lookup(ident: string, subnet: Cidr | null): readonly Cidr[];
  list(): readonly OwnedAddresses[];
  /** The identifier an address is held under; null: nobody holds it here. */
  holderOf(address: Ipv4): string | null;

  /** Free addresses of ours behind this one: what will be handed out next. */
  nextFree(after: Ipv4, count: number): readonly Ipv4[];
  /**
   * Somebody answers for an address who did not get it from an allocator.
   * @returns false if that can't be believed: everything seems to be in use
   */
  noteStranger(stranger: StrangerStatus, nowMs: number): boolean;
  /** All that were noted, and are to be looked for again from time to time. */
  strangers(): readonly StrangerStatus[];
  /** Nobody answers for the address any more. */
  forgetStranger(address: Ipv4, nowMs: number): void;

  /** A workload has ended: what it waits for is cancelled, what it holds stays for now. */
  cancelOf(ident: string, nowMs: number): void;
  /** It does not come back: all that it holds is free, if it was `watched`. */
  workloadGone(ident: string, nowMs: number): void;

  /**
   * We leave for good: requests are cancelled, our ranges pass to an heir. What was allocated is
   * given away too. Later requests fail with `ipam-leaving`.
   */
  leave(nowMs: number): void;
  /** The topology changed: peers came or went. Cheap; call it after every change. */
  handlePeersChanged(nowMs: number): void;

  /**
   * This process, or the whole host, stood still for longer than its peers may have waited for it:
   * nothing is handed out until another owner has confirmed what is ours.
   * @param isCertain false: a clock was set; then we wait for others for a short time only
   */
  handleStandstill(nowMs: number, isCertain: boolean): void;

  handleTimeout(nowMs: number): void;
  nextTimeout(): Timeout | null;
  /** See the head of this file. */
  pollAction(): IpamAction | null;

  status(nowMs: number): IpamStatus;
  gauges(): IpamGauges;
  /** Events by stable name, for metrics. */
  readonly counters: Readonly<Record<string, number>>;
  /** Addresses in use here are still being compared, so no data may leave this host. */
  readonly isArriving: boolean;
  /** `weave ipam check`: what is wrong or waits, and why. */
  explain(nowMs: number): readonly IpamFinding[];
}

/** With a remedy in api/faults.ts. */
export type IpamFaultCode =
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
  /** null: it ends by itself. */
  readonly code: IpamFaultCode | null;
  /** A sentence without full stop. */
  readonly text: string;
  /** What the remedy is about, such as a host; empty: nothing else than this host. */
  readonly subject: string;
}
