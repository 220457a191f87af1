/**
 * Chooses which ring to keep when peers in one network have created several. In order of
 * precedence:
 *
 *  1. A ring used by legacy peers, which cannot switch rings.
 *  2. The ring used by the most peers.
 *  3. The ring of a host with workloads, which would otherwise need new addresses.
 *  4. The ring of the host that was dialled, since the dialler is the one joining.
 *  5. The ring with the higher ID.
 *
 * Connected peers have the same inputs, so they reach the same result without a vote.
 */

/**
 * Weights for the score that says how willing a host is to discard its IPAM ring and adopt another
 * peer's ring. The score is the sum of the weights whose condition applies to the host. It is
 * always 0 if the host already shares its ring with other range owners.
 */
export const RING_DISCARD_SCORE_WEIGHTS = { wasToldToConnect: 1, hasNoWorkloads: 2 } as const;

/**
 * Returns the ID of the IPAM ring to keep, or null if no peer has a ring.
 * @param rings The ring ID of each connected peer, including the local peer. 0 means no ring.
 * @param legacyRings The rings that legacy peers are known to use.
 * @param readiness How willing each ring's owners are to give it up. Defaults to 0.
 */
export function chooseIpamRingToKeep(
  rings: readonly bigint[],
  legacyRings: ReadonlySet<bigint>,
  readiness: ReadonlyMap<bigint, number> = new Map(),
): bigint | null {
  const peerCountByRingId = new Map<bigint, number>();
  for (const ring of rings)
    if (ring !== 0n) peerCountByRingId.set(ring, (peerCountByRingId.get(ring) ?? 0) + 1);
  const compare = (a: bigint, b: bigint): number =>
    Number(legacyRings.has(b)) - Number(legacyRings.has(a)) ||
    (peerCountByRingId.get(b) ?? 0) - (peerCountByRingId.get(a) ?? 0) ||
    (readiness.get(a) ?? 0) - (readiness.get(b) ?? 0) ||
    Number(b - a);
  return [...peerCountByRingId.keys()].sort(compare)[0] ?? null;
}
