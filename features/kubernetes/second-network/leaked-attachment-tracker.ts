/**
 * Finds pod addresses that have leaked because no CNI DEL arrived. An address counts as leaked if
 * it has no interface and the container runtime does not list its pod. There is a grace period,
 * because the runtime does not list a pod that is still starting.
 */
import { parseCniAttachmentId } from '../../../lib/api/cni-endpoint.js';

const GRACE_PERIOD_MS = 60_000;

export class LeakedAttachmentTracker {
  /**
   * Maps the ID of each possibly leaked CNI attachment to the time at which its pod was first found
   * to be missing. Holds at most one entry for each local pod address.
   */
  #lostSinceMs = new Map<string, number>();

  /**
   * Returns the IDs of the CNI attachments whose addresses should be released. An attachment
   * qualifies once it has had neither an interface nor a running pod for GRACE_PERIOD_MS.
   * @param lost The IDs of the attachments that have no interface.
   * @param running The IDs of the running pod sandboxes.
   */
  findLeaked(
    lost: readonly string[],
    running: ReadonlySet<string>,
    nowMs: number,
  ): readonly string[] {
    const gone = lost.filter(
      (ident) => !running.has(parseCniAttachmentId(ident)?.containerId ?? ''),
    );
    this.#lostSinceMs = new Map(
      gone.map((ident) => [ident, this.#lostSinceMs.get(ident) ?? nowMs]),
    );
    return gone.filter(
      (ident) => nowMs - (this.#lostSinceMs.get(ident) ?? nowMs) >= GRACE_PERIOD_MS,
    );
  }
}
