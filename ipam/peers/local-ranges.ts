/**
 * Presents the local allocation state as other peers are told it, and numbers the claims and
 * handshake messages that carry it.
 */
import type { Ipv4 } from '../../lib/core/numeric-ipv4.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { EXPOSED_HOST_OWNER_ID, type IpamMeshView } from '../allocator-types.ts';
import { RING_DISCARD_SCORE_WEIGHTS } from '../ring/choose-ring.ts';
import type { RingView } from '../ring/ring.ts';
import { type AddressRange, isSameRange } from '../space/address-range.ts';
import type { AllocationTable } from '../space/allocation-table.ts';
import { type LocalAddressSpace, subtractRanges } from '../space/local-address-space.ts';
import type { RangeClaim } from './message-codec.ts';
import type { UnresolvedRingConflicts } from './unresolved-conflicts.ts';

/** The parts of `AllocationState` that peers are told about. */
interface LocalState {
  readonly ring: RingView;
  readonly space: Pick<LocalAddressSpace, 'usedRanges'>;
  readonly allocations: Pick<
    AllocationTable,
    'usedOutsideOwnRanges' | 'idents' | 'isAnycast' | 'findOwner'
  >;
  readonly conflicts: Pick<UnresolvedRingConflicts, 'size' | 'disputedRanges'>;
}

type LocalMeshView = Pick<IpamMeshView, 'uidOf' | 'targetCount'>;

export type LocalRangesView = Omit<
  LocalRanges,
  'updateClaim' | 'nextSequenceNumber' | 'markLeaving'
>;

export class LocalRanges {
  readonly localPeer: PeerName;
  readonly #state: LocalState;
  readonly #mesh: LocalMeshView;
  #claim: RangeClaim = { uid: 0n, version: 0n, ring: 0n, owns: [] };
  /**
   * The last sequence number sent to any peer. All peers share one counter. A per-peer counter
   * would restart when the peer's state is dropped, and the peer would then discard new messages as
   * stale.
   */
  #sequence = 0n;
  /** The value of #sequence when the claim last gained addresses. */
  #sequenceAtLastGrowth = 0n;
  #isLeaving = false;

  constructor(peer: PeerName, state: LocalState, mesh: LocalMeshView) {
    this.localPeer = peer;
    this.#state = state;
    this.#mesh = mesh;
  }

  get ring(): RingView {
    return this.#state.ring;
  }

  /**
   * The ID of the local IPAM ring, or 0 if there is none. A leaving peer also reports 0, which
   * stops other peers from transferring addresses back to it. They still avoid those that it uses.
   */
  get ringId(): bigint {
    return this.#isLeaving ? 0n : this.ring.id;
  }

  get universe(): AddressRange {
    return this.ring.range;
  }

  get isLeaving(): boolean {
    return this.#isLeaving;
  }

  /** The local ranges, except for those that are disputed with a legacy peer. */
  get ownedRanges(): readonly AddressRange[] {
    const { ring, conflicts } = this.#state;
    const ranges = ring.localRanges();
    return conflicts.size > 0 ? subtractRanges(ranges, conflicts.disputedRanges) : ranges;
  }

  /** Addresses that are in use on this host but are outside the ranges that it owns. */
  get usedOutsideOwnRanges(): readonly AddressRange[] {
    return this.#state.allocations.usedOutsideOwnRanges();
  }

  /** All addresses in use on this host. */
  get usedRanges(): readonly AddressRange[] {
    return [...this.#state.space.usedRanges(), ...this.usedOutsideOwnRanges];
  }

  /** A score for how willing this host is to adopt another IPAM ring. See choose-ring.ts. */
  get ringDiscardScore(): number {
    const { ring, allocations } = this.#state;
    const owners = ring.owners();
    if (owners.size !== 1 || !owners.has(this.localPeer)) return 0;
    const hasWorkloads = [...allocations.idents()].some((ident) => ident !== EXPOSED_HOST_OWNER_ID);
    const { wasToldToConnect, hasNoWorkloads } = RING_DISCARD_SCORE_WEIGHTS;
    return (
      (this.#mesh.targetCount() > 0 ? wasToldToConnect : 0) + (hasWorkloads ? 0 : hasNoWorkloads)
    );
  }

  /** Returns the ID of the local workload that uses the address, unless it is anycast. */
  findExclusiveOwner(address: Ipv4): string | undefined {
    const { allocations } = this.#state;
    return allocations.isAnycast(address) ? undefined : allocations.findOwner(address);
  }

  /** Returns whether the message with this sequence number listed every range in the claim. */
  isCoveredBy(sequenceNumber: bigint): boolean {
    return sequenceNumber > this.#sequenceAtLastGrowth;
  }

  /** Returns the local range claim, with a new version if its contents have changed. */
  updateClaim(): RangeClaim {
    const { ringId, ownedRanges } = this;
    const uid = this.#mesh.uidOf(this.localPeer);
    const before = this.#claim;
    if (before.uid === uid && before.ring === ringId && isSameList(before.owns, ownedRanges))
      return before;
    if (subtractRanges(ownedRanges, before.owns).length > 0)
      this.#sequenceAtLastGrowth = this.#sequence;
    this.#claim = { uid, version: before.version + 1n, ring: ringId, owns: ownedRanges };
    return this.#claim;
  }

  nextSequenceNumber(): bigint {
    return ++this.#sequence;
  }

  markLeaving(): void {
    this.#isLeaving = true;
  }
}

const isSameList = (a: readonly AddressRange[], b: readonly AddressRange[]): boolean =>
  a === b ||
  (a.length === b.length && a.every((range, i) => isSameRange(range, b[i] as AddressRange)));
