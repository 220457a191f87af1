/**
 * Safety checks for `weave rmpeer`. Taking over a live peer's ranges causes duplicate addresses.
 * explain-problems.ts applies these checks before it suggests the command. The command applies them
 * again, because it may be run much later or on a different host.
 */
import type { PeerName } from '../../lib/core/peer-name.ts';
import { type IpamPeerTable, MIN_AUTO_TAKEOVER_DELAY_MS } from './peer-table.ts';

/**
 * How long a peer must be unreachable before it can be removed. This allows time for a reboot or a
 * cable swap.
 */
export const MIN_DOWNTIME_BEFORE_REMOVAL_MS = MIN_AUTO_TAKEOVER_DELAY_MS;
/**
 * How long a peer must be unreachable before `weave rmpeer` is suggested to the user. This is
 * longer than the minimum that the command enforces. The user may run the command on another host,
 * which may have noticed the peer's absence later.
 */
const ADVISED_ABSENCE_MS = 2 * MIN_DOWNTIME_BEFORE_REMOVAL_MS;

export interface PeerRemovalInputs {
  readonly peers: IpamPeerTable;
  /** Peers that own ranges. */
  readonly rangeOwners: ReadonlySet<PeerName>;
}

export type PeerRemovalRefusalReason =
  /** No other peer is reachable, so this host is probably the one that is disconnected. */
  | { readonly kind: 'alone' }
  /** The peer has not been unreachable for long enough to be removed. */
  | { readonly kind: 'recent'; readonly absentMs: number }
  /**
   * This host cannot reach a majority of range owners, so the peer may be alive on the other side
   * of a partition.
   */
  | { readonly kind: 'minority'; readonly reached: number; readonly owners: number };

/**
 * Checks whether to advise the user to run `weave rmpeer` for the peer. Returns null if removal is
 * advisable, or otherwise the reason why it is not.
 */
export function findReasonNotToSuggestRemoval(
  target: PeerName,
  view: PeerRemovalInputs,
  nowMs: number,
): PeerRemovalRefusalReason | null {
  const absentMs = view.peers.absentForMs(target, nowMs);
  const isRecent = absentMs < ADVISED_ABSENCE_MS;
  return isRecent
    ? { kind: 'recent', absentMs }
    : findReasonToRefusePeerRemoval(target, view, false, nowMs);
}

/**
 * Checks whether it is safe to remove a peer. Returns null if it is, or otherwise the reason why it
 * is not.
 * @param force Whether to allow the removal even if this host cannot reach a majority of range
 *   owners. The peer must still have been unreachable for the minimum time.
 */
export function findReasonToRefusePeerRemoval(
  target: PeerName,
  { peers, rangeOwners }: PeerRemovalInputs,
  force: boolean,
  nowMs: number,
): PeerRemovalRefusalReason | null {
  if (!force && peers.knownPeers.size <= 1) return { kind: 'alone' };
  const absentMs = peers.absentForMs(target, nowMs);
  if (absentMs < MIN_DOWNTIME_BEFORE_REMOVAL_MS) return { kind: 'recent', absentMs };
  const voters = peers.votingOwners(rangeOwners);
  const reached = voters.intersection(peers.knownPeers).size;
  if (force || 2 * reached > voters.size) return null;
  return { kind: 'minority', reached, owners: voters.size };
}
