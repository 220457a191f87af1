/**
 * Decides from the peers' reports which IPAM ring to keep if there are several. ring/choose-ring.ts
 * ranks the rings; this file decides which peers count, and when enough of them have reported.
 */
import type { PeerName } from '../../core/peer-name.js';
import { chooseIpamRingToKeep } from '../ring/choose-ring.js';
import { isSameRange } from '../space/address-range.js';
import { FIRST_IPAM_MESSAGE_TIMEOUT_MS } from './peer-handshake-state.js';
import { isConsistent, matchesRing } from './range-claim-checks.js';
import type { RangeEvidence } from './range-ownership-evidence.js';

/**
 * Returns whether the peer is taken into account when choosing between several IPAM rings. Two
 * checks exclude fake peers. First, the peer must be in the topology, because any host can send
 * messages under a fake name. Second, it must have a host key, because any member can add fake
 * peers to the topology. The second check is skipped if the network admits Weave Net 2 peers,
 * which have no keys.
 */
export function countsForRingChoice(evidence: RangeEvidence, peer: PeerName): boolean {
  const { claims, mesh, signatures } = evidence;
  return claims.known.has(peer) && (mesh.admitsLegacyPeers() || signatures.hasKey(peer));
}

/**
 * Returns the ID of the IPAM ring that all connected peers should use. Returns null if no peer has
 * a ring, or if some peers have not reported their ring yet.
 */
export function preferredRing(evidence: RangeEvidence, nowMs: number): bigint | null {
  const { local, claims, handshakes } = evidence;
  const rings = [local.ringId];
  const readiness = new Map([[local.ringId, local.readiness]]);
  let isComplete = true;
  for (const [peer, { waitingSinceMs }] of handshakes) {
    if (!claims.known.has(peer)) continue;
    const { ring, universe, readiness: theirs } = claims.of(peer);
    if (ring === null && nowMs - waitingSinceMs < FIRST_IPAM_MESSAGE_TIMEOUT_MS) isComplete = false;
    if (ring === null || !countsForRingChoice(evidence, peer)) continue;
    if (universe !== null && !isSameRange(universe, local.universe)) continue;
    rings.push(ring);
    readiness.set(ring, Math.min(theirs, readiness.get(ring) ?? theirs));
  }
  const best = chooseIpamRingToKeep(rings, claims.legacyRings, readiness);
  if (best === null) return null;
  // Decide once every peer has reported its IPAM ring. Decide earlier if this peer has no ring, or
  // if Weave Net 2 peers use the best ring. Those peers close the connection when they receive a
  // different ring.
  const isDecided = isComplete || local.ringId === 0n || claims.legacyRings.has(best);
  return isDecided ? best : null;
}

/**
 * Returns whether to request the peer's IPAM ring. The ring is needed if it may be newer than the
 * local copy, or if it should replace the local ring.
 */
export function needsRingOf(evidence: RangeEvidence, peer: PeerName, nowMs: number): boolean {
  const { local, claims } = evidence;
  const { ring, universe } = claims.of(peer);
  if (ring === null || ring === 0n) return false;
  if (universe !== null && !isSameRange(universe, local.universe)) return false;
  if (ring === local.ringId) return !isConsistent(evidence, peer) || !matchesRing(evidence, peer);
  return ring === preferredRing(evidence, nowMs);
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
  const { local, claims, handshakes, peers } = evidence;
  const remotePeers = [...handshakes.keys()];
  const mayHaveOtherRing = (peer: PeerName): boolean => {
    const { ring, universe } = claims.of(peer);
    const mayDiffer = ring === null ? peers.isV3Peer(peer) : ring !== 0n && ring !== local.ringId;
    return mayDiffer && isSameRange(universe ?? local.universe, local.universe);
  };
  if (!remotePeers.some(mayHaveOtherRing)) return true;
  const isShared = remotePeers.some((peer) => claims.of(peer).ring === local.ringId);
  return isShared && (preferredRing(evidence, nowMs) ?? local.ringId) === local.ringId;
}
