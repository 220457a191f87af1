/**
 * The guards of the data plane are off in a network without workers. A worker's removal is known
 * before its link has closed, and before every relay refuses it, so they must outlast that moment.
 */
import type { Clock } from '../../../lib/core/clock.ts';
import { derive, type Fact } from '../../../lib/core/facts.ts';
import { hasPassed } from '../../../lib/core/io/deadlines.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import type { Grants } from '../../../mesh/members/grants.ts';

/** Far longer than a removal takes to reach the relays. Guards don't hinder the remaining hosts. */
export const GUARD_AFTER_LAST_WORKER_MS = 120_000;

/**
 * Returns whether a guard is needed. A follower must read it, so that it sees each worker.
 * @param restricts Whether the guard applies to a worker.
 */
export function deriveNeedsGuard(
  clock: Clock,
  members: { readonly grants: Grants },
  restricts: (worker: PeerName) => boolean = () => true,
): Fact<boolean> {
  let workers: readonly PeerName[] = [];
  let untilMs = -Infinity;
  return derive(() => {
    const { grants } = members;
    if (workers.some((worker) => grants.subjectsOf(worker) === null))
      untilMs = clock.nowMs() + GUARD_AFTER_LAST_WORKER_MS;
    workers = [...grants.byWorker.keys().filter(restricts)];
    return workers.length > 0 || !hasPassed(clock, untilMs);
  });
}
