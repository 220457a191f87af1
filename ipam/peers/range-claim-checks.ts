/** Decides whether to confirm a peer's range claim, and whether to believe a change of owner. */
import type { PeerName } from '../../lib/core/peer-name.ts';
import { isSameRange } from '../space/address-range.ts';
import { subtractRanges } from '../space/local-address-space.ts';
import { RangeSet } from '../space/range-set.ts';
import { FIRST_IPAM_MESSAGE_TIMEOUT_MS, waitedMs } from './range-handshake-state.ts';
import type { RangeEvidence } from './range-ownership-evidence.ts';

/**
 * Checks a peer's claim against the local ranges. Returns false if they overlap, or if the two
 * peers have the same allocation range but different IPAM rings.
 */
export function isConsistent({ localRanges, claims }: RangeEvidence, peer: PeerName): boolean {
  const { ringId, universe, ownedRanges } = claims.reportOf(peer);
  if (ringId === 0n || localRanges.ringId === 0n) return true;
  if (universe !== null && !isSameRange(universe, localRanges.universe)) return true;
  if (ringId !== localRanges.ringId) return false;
  return localRanges.ownedRanges.every((range) => ownedRanges.countWithin(range) === 0);
}

/**
 * Checks a peer's claim against the local IPAM ring. Returns false if the ring assigns any of the
 * ranges to another peer. This detects a peer that was restored from an old backup, even if the
 * real owner is unreachable.
 */
export function matchesRing({ localRanges, claims }: RangeEvidence, peer: PeerName): boolean {
  const { ringId, ownedRanges } = claims.reportOf(peer);
  const isSameRing = ringId !== 0n && ringId === localRanges.ringId;
  return (
    !isSameRing || subtractRanges(ownedRanges.ranges, localRanges.ring.rangesOf(peer)).length === 0
  );
}

/** Returns whether to confirm a peer's claim, which is a promise not to allocate from it. */
export function isConfirmable(evidence: RangeEvidence, peer: PeerName): boolean {
  const isValid = isConsistent(evidence, peer) && matchesRing(evidence, peer);
  return isValid && evidence.departures.mayConfirm(peer);
}

/**
 * Returns whether the peer itself claims to own the address. The result can only be true for a peer
 * that is connected, or that disconnected so recently that it may be restarting. If such a peer has
 * not announced its ranges yet, it is assumed to claim the address.
 */
export function isClaimedBy(evidence: RangeEvidence, peer: PeerName, address: number): boolean {
  const { claims, handshakes, departures } = evidence;
  if (!departures.mayConfirm(peer)) return false;
  if (!handshakes.has(peer) || !claims.knownPeers.has(peer)) {
    const last = claims.departedClaims.get(peer);
    return last !== undefined && (last.ownedRanges?.has(address) ?? true);
  }
  const { ringId, ownedRanges } = claims.reportOf(peer);
  return ringId === null || ownedRanges.has(address);
}

/** A change of an address's owner that a received IPAM ring proposes. */
export interface ProposedTransfer {
  /** The owner according to the local ring. */
  readonly owner: PeerName;
  readonly recipient: PeerName;
  readonly address: number;
}

/**
 * Returns a function that judges a transfer away from a remote owner. It caches the claims, so
 * create a new one for each merge. The results are:
 * - `claimed`: the owner still claims the address. A real transfer is sent with a newer claim.
 * - `forged`: the owner has just received the address and its claim has not arrived yet, or the
 *   recipient has never responded and another connected peer claims the address.
 * - `credible`: neither applies.
 */
export function createTransferCheck(
  evidence: RangeEvidence,
  nowMs: number,
): (transfer: ProposedTransfer) => 'credible' | 'claimed' | 'forged' {
  const { localRanges, claims, handshakes, transfers, departures } = evidence;
  const hasNeverResponded = (peer: PeerName): boolean =>
    claims.reportOf(peer).ringId === null &&
    waitedMs(handshakes.get(peer)?.state, nowMs) >= FIRST_IPAM_MESSAGE_TIMEOUT_MS;
  let allClaims: RangeSet | undefined;
  return ({ owner, recipient, address }) => {
    if (isClaimedBy(evidence, owner, address)) {
      // Without this exception, a fake owner that never responds would keep its ranges forever.
      const isChallenged =
        claims.knownPeers.has(recipient) && claims.reportOf(recipient).ownedRanges.has(address);
      return isChallenged && hasNeverResponded(owner) ? 'credible' : 'claimed';
    }
    // A donor may pass on a range that it has only just received. Don't delay such a donation.
    if (recipient === localRanges.localPeer) return 'credible';
    if (transfers.isUnclaimed(owner, address, nowMs) && departures.mayConfirm(owner)) {
      return 'forged';
    }
    if (!hasNeverResponded(recipient)) return 'credible';
    allClaims ??= RangeSet.of(
      [...claims.knownPeers].flatMap((peer) => claims.reportOf(peer).ownedRanges.ranges),
    );
    return allClaims.has(address) ? 'forged' : 'credible';
  };
}
