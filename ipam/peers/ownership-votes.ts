/** Counts the votes that decide who keeps an address range that two peers claim. */
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { PeerHandshakeView } from './range-handshake-state.ts';
import type { RangeEvidence } from './range-ownership-evidence.ts';

/**
 * How long to wait for more peers to reconnect after one peer has connected, because peers tend to
 * reconnect together when a network partition ends.
 */
const GATHERING_MS = 500;

/**
 * The other range owners' support for the local range claim:
 * - `most`: a majority agree.
 * - `few`: at least half disagree, or there are no other voters.
 * - `unknown`: too few have replied to decide.
 */
export type OwnershipSupport = 'most' | 'few' | 'unknown';

/**
 * Tallies the range owners' votes on the local claim. For GATHERING_MS after any peer connects,
 * unreachable owners count as voters. At other times, only reachable owners do.
 */
export function tallySupport(evidence: RangeEvidence, nowMs: number): OwnershipSupport {
  const { localRanges, claims, handshakes, peers, signatures } = evidence;
  const isGathering = nowMs - claims.lastConnectMs < GATHERING_MS;
  let voters = 1;
  let agree = 1;
  let disagree = 0;
  for (const peer of peers.votingOwners(localRanges.ring.owners())) {
    if (peer === localRanges.localPeer) continue;
    const handshake = handshakes.get(peer);
    const isSilent = handshake?.state.kind === 'expired' && handshake.state.isSilent;
    const isPresent = handshake !== undefined && claims.knownPeers.has(peer) && !isSilent;
    if (!isPresent && !isGathering) continue;
    // Legacy peers do not count as voters, because they never answer handshakes. A peer with a
    // host key is not a legacy peer, even if this host has not heard from it yet.
    const mayVote = peers.isV3Peer(peer) || signatures.hasKey(peer);
    if (isPresent && handshake.remoteEpoch === 0n && !mayVote) continue;
    voters++;
    if (isPresent && handshake.vote === 'agrees' && hasVoted(evidence, handshake)) agree++;
    if (isPresent && handshake.vote === 'rejects') disagree++;
  }
  if (agree > 1 && 2 * agree > voters) return 'most';
  return voters === 1 || 2 * disagree >= voters ? 'few' : 'unknown';
}

/** Returns whether a peer has voted on the local claim since that claim last gained addresses. */
export function hasVoted({ localRanges }: RangeEvidence, handshake: PeerHandshakeView): boolean {
  return handshake.vote !== 'none' && localRanges.isCoveredBy(handshake.acknowledgedSequence);
}

/**
 * Returns whether most neighbours disagree with the local IPAM ring about who owns a disputed
 * range. If so, this host probably received its ring from a dishonest peer.
 */
export function isMisled(objections: ReadonlyMap<PeerName, boolean>): boolean {
  const objecting = [...objections.values()].filter((objects) => objects).length;
  return objecting > 1 && 2 * objecting > objections.size;
}
