/**
 * Safety checks for `weave rmpeer`. Taking over a live peer's ranges causes duplicate addresses,
 * and the command may be run long after it was suggested, or on a different host. The checks
 * therefore run again when the command does. The advice in explain-problems.ts uses the same rules.
 */
import type { PeerName } from '../../core/peer-name.js';
import { type IpamPeerTable, MIN_RECLAIM_MS } from './peers.js';

/** Minimum absence before a peer can be removed. It allows time for a reboot or a cable swap. */
export const MIN_ABSENCE_MS = MIN_RECLAIM_MS;
/**
 * Minimum absence before removal is suggested. It is longer, so that the command also works on a
 * host that lost the peer later.
 */
const ADVISED_ABSENCE_MS = 2 * MIN_ABSENCE_MS;

export interface PeerRemovalInputs {
  readonly peers: IpamPeerTable;
  /** Peers that own ranges. */
  readonly owners: ReadonlySet<PeerName>;
}

export type RemovalObjection =
  /** No other peer is reachable, so this host is probably the one that is disconnected. */
  | { readonly kind: 'alone' }
  /** The peer was reachable too recently. */
  | { readonly kind: 'recent'; readonly absentMs: number }
  /**
   * This host cannot reach a majority of range owners, so the peer may be alive on the other side
   * of a partition.
   */
  | { readonly kind: 'minority'; readonly reached: number; readonly owners: number };

/** Returns the reason not to suggest removing a peer, or null if removal can be suggested. */
export function checkPeerRemovalAdvice(
  target: PeerName,
  view: PeerRemovalInputs,
  nowMs: number,
): RemovalObjection | null {
  const absentMs = view.peers.goneMs(target, nowMs);
  const isRecent = absentMs < ADVISED_ABSENCE_MS;
  return isRecent ? { kind: 'recent', absentMs } : checkPeerRemoval(target, view, false, nowMs);
}

/**
 * Returns the reason not to remove a peer, or null if removal is safe.
 * @param force Whether to skip the isolation and majority checks. The minimum absence still
 *   applies.
 */
export function checkPeerRemoval(
  target: PeerName,
  { peers, owners }: PeerRemovalInputs,
  force: boolean,
  nowMs: number,
): RemovalObjection | null {
  if (!force && peers.known.size <= 1) return { kind: 'alone' };
  const absentMs = peers.goneMs(target, nowMs);
  if (absentMs < MIN_ABSENCE_MS) return { kind: 'recent', absentMs };
  const reached = [...owners].filter((peer) => peers.known.has(peer)).length;
  if (force || 2 * reached > owners.size) return null;
  return { kind: 'minority', reached, owners: owners.size };
}
