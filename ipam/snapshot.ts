/**
 * Converts the allocator's state to and from the snapshot stored on disk. Source:
 * spec/weave-net-2/ipam.md 11.
 */
import { DecodeError, ProtocolError } from '../lib/core/errors.ts';
import type { Ipv4 } from '../lib/core/numeric-ipv4.ts';
import { type PeerName, peerNameFromNumber } from '../lib/core/peer-name.ts';
import type { AllocationState } from './allocation/allocation-state.ts';
import type {
  IpamSnapshot,
  IpamStateDelta,
  SnapshotRestoreOutcome,
  StoredAllocation,
} from './allocator-types.ts';
import { type AddressRange, isSameRange } from './space/address-range.ts';

export interface IpamSnapshotInputs {
  readonly localPeer: PeerName;
  readonly uid: bigint;
  readonly allocationState: AllocationState;
  readonly vote: string | null;
  readonly reclaimAfterMs: number | null;
  readonly releaseVotes: NonNullable<IpamSnapshot['releaseVotes']>;
  readonly isUnverified: boolean;
}

export function takeIpamSnapshot(inputs: IpamSnapshotInputs): IpamSnapshot {
  return {
    ...snapshotWithoutAllocations(inputs),
    owned: inputs.allocationState.allocations.snapshot(),
  };
}

/** Returns a snapshot of everything except the allocations. */
export function snapshotWithoutAllocations(
  inputs: IpamSnapshotInputs,
): Omit<IpamSnapshot, 'owned'> {
  const { ring } = inputs.allocationState;
  return {
    localPeer: inputs.localPeer,
    universe: { start: ring.range.start, end: ring.range.end },
    ring: {
      seeds: ring.seeds,
      entries: ring.entries.map(({ token, peer, version, free }) => [token, peer, version, free]),
    },
    vote: inputs.vote,
    uid: inputs.uid.toString(),
    reclaimAfterMs: inputs.reclaimAfterMs,
    ...(inputs.releaseVotes.length > 0 && { releaseVotes: inputs.releaseVotes }),
    ...(inputs.isUnverified && { isUnverified: true }),
  };
}

/**
 * Combines two changes into one. `earlier` is modified in place, to avoid repeated copying during a
 * burst of changes, and must not be used afterwards.
 */
export function mergeIpamChanges(
  earlier: IpamStateDelta | null,
  later: IpamStateDelta,
): IpamStateDelta {
  if (earlier === null) return later;
  const changedAllocations = earlier.changedAllocations as Map<string, StoredAllocation | null>;
  for (const [ident, allocation] of later.changedAllocations)
    changedAllocations.set(ident, allocation);
  return {
    stateWithoutAllocations: later.stateWithoutAllocations ?? earlier.stateWithoutAllocations,
    changedAllocations,
    snapshot: later.snapshot,
  };
}

/**
 * Loads a snapshot into the allocation state. Nothing is loaded unless the result is `restored`.
 */
export function restoreIpamSnapshot(
  snapshot: IpamSnapshot | null,
  localPeer: PeerName,
  universe: AddressRange,
  allocationState: AllocationState,
): SnapshotRestoreOutcome {
  if (snapshot === null) return 'empty';
  if (snapshot.localPeer !== localPeer) return 'other-peer';
  if (!isSameRange(snapshot.universe, universe)) return 'other-range';
  try {
    const entries = snapshot.ring.entries.map(([token, peer, version, free]) => ({
      token: token as Ipv4,
      peer: peerNameFromNumber(peer),
      version,
      free,
    }));
    const seeds = snapshot.ring.seeds.map(peerNameFromNumber);
    allocationState.restore({ entries, seeds }, snapshot.owned);
  } catch (error) {
    if (error instanceof ProtocolError || error instanceof DecodeError) return 'damaged';
    throw error;
  }
  return 'restored';
}
