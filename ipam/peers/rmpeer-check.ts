/**
 * Whether a peer may be removed on a user's word. Who takes over the ranges of a living peer gives
 * its addresses to others, so the word alone is not enough: commands are pasted minutes after they
 * were printed, and on other hosts. The advice in explain-problems.ts follows the same rule.
 */
import type { PeerName } from '../../core/peer-name.js';
import { MIN_RECLAIM_MS, type Peers } from './peers.js';

/** A host that restarts, or whose cable is changed, is back by then. */
export const MIN_ABSENCE_MS = MIN_RECLAIM_MS;
/** Later, so that the advice also works on a host that has missed the peer for a shorter time. */
const ADVISED_ABSENCE_MS = 2 * MIN_ABSENCE_MS;

export interface RemovalView {
  readonly peers: Peers;
  /** Of ranges. */
  readonly owners: ReadonlySet<PeerName>;
}

export type Doubt =
  /** We reach nobody, so it is probably we who are cut off. */
  | { readonly kind: 'alone' }
  /** It was there a moment ago. */
  | { readonly kind: 'recent'; readonly absentMs: number }
  /** Most owners of ranges may be together elsewhere, the peer among them. */
  | { readonly kind: 'minority'; readonly reached: number; readonly owners: number };

/** Whether to advise the removal: as `doubtAbout`, for whoever pastes it. */
export function doubtAboutAdvice(target: PeerName, view: RemovalView, nowMs: number): Doubt | null {
  const absentMs = view.peers.goneMs(target, nowMs);
  const isRecent = absentMs < ADVISED_ABSENCE_MS;
  return isRecent ? { kind: 'recent', absentMs } : doubtAbout(target, view, false, nowMs);
}

/**
 * @param force the user knows more than this host can see
 * @returns null: nothing speaks against it
 */
export function doubtAbout(
  target: PeerName,
  { peers, owners }: RemovalView,
  force: boolean,
  nowMs: number,
): Doubt | null {
  if (!force && peers.known.size <= 1) return { kind: 'alone' };
  const absentMs = peers.goneMs(target, nowMs);
  if (absentMs < MIN_ABSENCE_MS) return { kind: 'recent', absentMs };
  const reached = [...owners].filter((peer) => peers.known.has(peer)).length;
  if (force || 2 * reached > owners.size) return null;
  return { kind: 'minority', reached, owners: owners.size };
}
