/**
 * Works out what a received IPAM ring means for this peer, without changing anything. It discards
 * the entries that the peers' claims contradict, merges the rest (ring/ring-merge.ts), and returns
 * the consequences. ring-gossip.ts applies them.
 */
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { RingEntry, RingState } from '../allocator-types.ts';
import { findOwnerInRing, PEER_LEAVE_VERSION_INCREMENT, type RingView } from '../ring/ring.ts';
import {
  breakTieByFreeAddressCount,
  mergeRings,
  type RingConflict,
  type RingConflictResolution,
} from '../ring/ring-merge.ts';
import type { LocalAddressSpace } from '../space/local-address-space.ts';
import type { IpamTuning } from '../tuning.ts';
import { MAX_RING_ENTRIES } from './message-codec.ts';
import { type OwnershipSupport, tallySupport } from './ownership-votes.ts';
import { createTransferCheck, isClaimedBy, type ProposedTransfer } from './range-claim-checks.ts';
import type { RangeEvidence } from './range-ownership-evidence.ts';
import type { PeerRange } from './range-transfer-ledger.ts';

export interface RingMergeInputs {
  readonly evidence: RangeEvidence;
  readonly space: Pick<LocalAddressSpace, 'isInUse'>;
  readonly v3Peers: ReadonlySet<PeerName>;
  readonly tuning: Pick<IpamTuning, 'resolveRingConflict'>;
}

/** A conflict over a local range, and how it is resolved. */
export interface ResolvedRingConflict {
  readonly conflict: RingConflict;
  readonly resolution: RingConflictResolution;
  /**
   * The rule that applies:
   * - `supported`: most owners support the local claim.
   * - `undecided`: too few owners have voted.
   * - `between-v3-peers`: the local claim lacks support, so versions and peer names decide.
   * - `legacy-takeover`: a legacy peer took the range over, and will allocate from it in any case.
   * - `quarantined`: any other conflict with a legacy peer. This peer stops using the range.
   */
  readonly rule: 'supported' | 'undecided' | 'between-v3-peers' | 'legacy-takeover' | 'quarantined';
}

export interface RingMergePlan {
  /** The ring to install, or null if the local ring stays as it is. */
  readonly mergedRing: Pick<RingState, 'entries' | 'seeds'> | null;
  /** Whether the merge is abandoned because its result would exceed MAX_RING_ENTRIES. */
  readonly isTooLarge: boolean;
  /**
   * Whether another peer claims, or recently owned, an address range that this peer owns. If so,
   * the connected peers must confirm this peer's ownership again before it allocates addresses.
   */
  readonly isDisputed: boolean;
  readonly conflicts: readonly ResolvedRingConflict[];
  /** The transfers that were discarded because the owner still claims the address. */
  readonly rejectedTransfers: readonly ProposedTransfer[];
  /** The ranges that change owner in `mergedRing`, with their new owners. */
  readonly reassignedRanges: readonly PeerRange[];
}

/** Plans the merge of a ring that has passed `checkRingsMergeable`. */
export function planRingMerge(
  received: RingState,
  inputs: RingMergeInputs,
  nowMs: number,
): RingMergePlan {
  const { evidence, space } = inputs;
  const { localPeer, ring } = evidence.localRanges;
  const support = tallySupport(evidence, nowMs);
  const checkTransfer = createTransferCheck(evidence, nowMs);
  const rejectedTransfers: ProposedTransfer[] = [];
  const credible = received.entries.filter(({ token, peer }) => {
    const owner = ring.isEmpty ? peer : ring.ownerOf(token);
    if (owner === peer || owner === localPeer) return true;
    const transfer = { owner, recipient: peer, address: token };
    const verdict = checkTransfer(transfer);
    if (verdict === 'claimed') rejectedTransfers.push(transfer);
    return verdict === 'credible';
  });
  const conflicts: ResolvedRingConflict[] = [];
  const { entries, seeds, hasChanged, hasRaisedOwnVersion } = mergeRings(
    localPeer,
    ring.state,
    { ...received, entries: credible },
    {
      isInUse: (range) => support !== 'few' || space.isInUse(range),
      resolve: (conflict) => {
        const judged = judgeConflict(conflict, support, inputs);
        conflicts.push(judged);
        return judged.resolution;
      },
      breakTie: (ours, theirs) => breakTie(ours, theirs, inputs),
    },
  );
  // If `hasRaisedOwnVersion` is set, the sender had a newer version of one of this peer's own IPAM ring entries.
  // That should not happen, so either this peer loaded stale state or the entry is forged.
  const isDisputed =
    (conflicts.length > 0 && support === 'few') ||
    (hasRaisedOwnVersion && support !== 'most') ||
    inheritsFromLeavingPeer(localPeer, ring, entries);
  const isTooLarge = (hasChanged || hasRaisedOwnVersion) && entries.length > MAX_RING_ENTRIES;
  const mergedRing = (hasChanged || hasRaisedOwnVersion) && !isTooLarge ? { entries, seeds } : null;
  const reassignedRanges = mergedRing === null || ring.isEmpty ? [] : findReassigned(ring, entries);
  return { mergedRing, isTooLarge, isDisputed, conflicts, rejectedTransfers, reassignedRanges };
}

/**
 * Compares a neighbour's IPAM ring with the local one, for the addresses that two live remote peers
 * both claim. Returns the local entries with the neighbour's choice of owners, or null if the two
 * rings agree.
 */
export function findNeighbourCorrection(
  received: RingState,
  evidence: RangeEvidence,
): RingEntry[] | null {
  const { localPeer, ring } = evidence.localRanges;
  const entries = ring.entries.map((entry) => {
    const { token, peer: ours } = entry;
    const theirs = findOwnerInRing(received, token);
    const isContested =
      ours !== theirs &&
      ours !== localPeer &&
      theirs !== localPeer &&
      isClaimedBy(evidence, ours, token) &&
      isClaimedBy(evidence, theirs, token);
    return isContested ? { ...entry, peer: theirs } : entry;
  });
  return entries.some((entry, i) => entry !== ring.entries[i]) ? entries : null;
}

function judgeConflict(
  conflict: RingConflict,
  support: OwnershipSupport,
  { v3Peers, tuning }: RingMergeInputs,
): ResolvedRingConflict {
  if (support === 'most') return { conflict, rule: 'supported', resolution: 'counter' };
  if (support === 'unknown') return { conflict, rule: 'undecided', resolution: 'keep' };
  if (v3Peers.has(conflict.ours.peer) && v3Peers.has(conflict.theirs.peer)) {
    return { conflict, rule: 'between-v3-peers', resolution: tuning.resolveRingConflict(conflict) };
  }
  return conflict.kind === 'newer'
    ? { conflict, rule: 'legacy-takeover', resolution: 'take' }
    : { conflict, rule: 'quarantined', resolution: 'keep' };
}

function breakTie(
  ours: RingEntry,
  theirs: RingEntry,
  { evidence, v3Peers }: RingMergeInputs,
): RingConflictResolution {
  if (isClaimedBy(evidence, theirs.peer, theirs.token)) return 'take';
  const areBothV3 = v3Peers.has(ours.peer) && v3Peers.has(theirs.peer);
  if (!areBothV3) return breakTieByFreeAddressCount(ours, theirs);
  return theirs.peer < ours.peer ? 'take' : 'keep';
}

/**
 * Returns whether the merged entries give this peer the address ranges of a peer that is leaving
 * the network. Such ranges are not safe to allocate from yet, because workloads on the leaving peer
 * may still use addresses in them. The message that lists those addresses may have been lost.
 */
function inheritsFromLeavingPeer(
  localPeer: PeerName,
  ring: RingView,
  merged: readonly RingEntry[],
): boolean {
  return merged.some(({ token, peer, version }) => {
    if (peer !== localPeer) return false;
    const old = ring.entryAt(token);
    if (old?.peer === localPeer) return false;
    return version >= (old?.version ?? 0) + PEER_LEAVE_VERSION_INCREMENT;
  });
}

function findReassigned(ring: RingView, merged: readonly RingEntry[]): PeerRange[] {
  const reassigned: PeerRange[] = [];
  for (const [i, { token, peer }] of merged.entries()) {
    if (ring.ownerOf(token) === peer) continue;
    reassigned.push({ peer, range: { start: token, end: merged[i + 1]?.token ?? ring.range.end } });
  }
  return reassigned;
}
