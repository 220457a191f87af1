/**
 * Decides from the peers' reports which IPAM ring to keep if there are several. ring/choose-ring.ts
 * ranks the rings; this file decides which peers count, and when enough of them have reported.
 */
import type { PeerName } from '../../lib/core/peer-name.ts';
import { chooseIpamRingToKeep } from '../ring/choose-ring.ts';
import { isSameRange } from '../space/address-range.ts';
import { isConsistent, matchesRing } from './range-claim-checks.ts';
import { FIRST_IPAM_MESSAGE_TIMEOUT_MS, waitedMs } from './range-handshake-state.ts';
import type { RangeEvidence } from './range-ownership-evidence.ts';

/**
 * Returns whether the peer is taken into account when choosing between several IPAM rings. Two
 * checks exclude fake peers. First, the peer must be in the topology, because any host can send
 * messages under a fake name. Second, it must have a host key, because any member can add fake
 * peers to the topology. The second check is skipped if the network admits Weave Net 2 peers,
 * which have no keys.
 */
export function countsForRingChoice(evidence: RangeEvidence, peer: PeerName): boolean {
  const { claims, mesh, signatures } = evidence;
  return claims.knownPeers.has(peer) && (mesh.admitsLegacyPeers() || signatures.hasKey(peer));
}

/**
 * Returns the ID of the IPAM ring that all connected peers should use. Returns null if no peer has
 * a ring, or if some peers have not reported their ring yet.
 */
export function preferredRing(evidence: RangeEvidence, nowMs: number): bigint | null {
  const { localRanges, claims, handshakes } = evidence;
  const rings = [localRanges.ringId];
  const readiness = new Map([[localRanges.ringId, localRanges.ringDiscardScore]]);
  let isComplete = true;
  for (const [peer, { state }] of handshakes) {
    if (!claims.knownPeers.has(peer)) continue;
    const { ringId, universe, ringDiscardScore: theirs } = claims.reportOf(peer);
    if (ringId === null && waitedMs(state, nowMs) < FIRST_IPAM_MESSAGE_TIMEOUT_MS)
      isComplete = false;
    if (ringId === null || !countsForRingChoice(evidence, peer)) continue;
    if (universe !== null && !isSameRange(universe, localRanges.universe)) continue;
    rings.push(ringId);
    readiness.set(ringId, Math.min(theirs, readiness.get(ringId) ?? theirs));
  }
  const best = chooseIpamRingToKeep(rings, claims.legacyRingIds, readiness);
  if (best === null) return null;
  // Decide once every peer has reported its IPAM ring. Decide earlier if this peer has no ring, or
  // if Weave Net 2 peers use the best ring. Those peers close the connection when they receive a
  // different ring.
  const isDecided = isComplete || localRanges.ringId === 0n || claims.legacyRingIds.has(best);
  return isDecided ? best : null;
}

/**
 * Returns whether to request the peer's IPAM ring. The ring is needed if it may be newer than the
 * local copy, or if it should replace the local ring.
 */
export function needsRingOf(evidence: RangeEvidence, peer: PeerName, nowMs: number): boolean {
  const { localRanges, claims } = evidence;
  const { ringId, universe } = claims.reportOf(peer);
  if (ringId === null || ringId === 0n) return false;
  if (universe !== null && !isSameRange(universe, localRanges.universe)) return false;
  if (ringId === localRanges.ringId)
    return !isConsistent(evidence, peer) || !matchesRing(evidence, peer);
  return ringId === preferredRing(evidence, nowMs);
}

/**
 * Returns whether this peer is certain to keep its IPAM ring, rather than switch to another peer's
 * ring. This is true in two cases:
 * - No connected peer has a different ring.
 * - `preferredRing` selects the local ring, and at least one other peer already uses it. Without
 *   that second condition, two hosts could briefly both conclude that they will keep their own
 *   ring.
 */
export function isRingAgreed(evidence: RangeEvidence, nowMs: number): boolean {
  const { localRanges, claims, handshakes, peers } = evidence;
  const remotePeers = [...handshakes.keys()];
  const mayHaveOtherRing = (peer: PeerName): boolean => {
    const { ringId, universe } = claims.reportOf(peer);
    const mayDiffer =
      ringId === null ? peers.isV3Peer(peer) : ringId !== 0n && ringId !== localRanges.ringId;
    return mayDiffer && isSameRange(universe ?? localRanges.universe, localRanges.universe);
  };
  if (!remotePeers.some(mayHaveOtherRing)) return true;
  const isShared = remotePeers.some((peer) => claims.reportOf(peer).ringId === localRanges.ringId);
  return isShared && (preferredRing(evidence, nowMs) ?? localRanges.ringId) === localRanges.ringId;
}
