/**
 * Decides whether a pod that has handed over to a new router should restart its own. Until the
 * kubelet terminates it, the old pod is the node's fallback, so a broken image does not take down
 * the node's network.
 */

/** The observed state of the router that took over. `ended` means that no router is running. */
export type ReplacementRouterState = 'ended' | 'silent' | 'not-ready' | 'ready';

/**
 * How long the new router may be stopped before this pod restarts its router. The timeout allows
 * enough time for a restart after a crash.
 */
const ABSENT_TIMEOUT_MS = 2_000;
/**
 * How long the new router may be unresponsive before this pod restarts its router. The timeout is
 * generous, because the new router may just be busy.
 */
const UNRESPONSIVE_TIMEOUT_MS = 15_000;
/**
 * How long the new router may take to become ready. This allows for slow connections in a busy
 * cluster.
 */
const READY_TIMEOUT_MS = 60_000;

export class StandbyFailoverMonitor {
  /**
   * The time at which the new router stopped answering probes, or null if it is responding. This is
   * the time of the first unanswered probe. The time of the last response would be misleading if
   * this container had been paused since then.
   */
  #silentSinceMs: number | null;
  #endedSinceMs: number | null = null;
  readonly #readyByMs: number;
  /**
   * Whether the new router is exempt from the readiness deadline. If so, it only has to keep
   * responding to probes.
   */
  #wasReady: boolean;

  /**
   * Starts monitoring the new router.
   * @param isReady Whether this pod was ready before the handover. If not, its router would do no
   *   better, and the readiness deadline is skipped so that the two don't keep swapping.
   * @param nowMs The time at which the new router took over.
   */
  constructor(isReady: boolean, nowMs: number) {
    this.#wasReady = !isReady;
    this.#silentSinceMs = nowMs;
    this.#readyByMs = nowMs + READY_TIMEOUT_MS;
  }

  /**
   * Handles a probe result. Returns the reason for restarting this pod's router, or null to stay on
   * standby.
   */
  handleProbe(state: ReplacementRouterState, nowMs: number): string | null {
    this.#endedSinceMs = state === 'ended' ? (this.#endedSinceMs ?? nowMs) : null;
    this.#silentSinceMs = state === 'silent' ? (this.#silentSinceMs ?? nowMs) : null;
    if (state === 'ready') this.#wasReady = true;
    if (nowMs - (this.#endedSinceMs ?? nowMs) >= ABSENT_TIMEOUT_MS)
      return 'the replacement router has exited';
    const silentMs = nowMs - (this.#silentSinceMs ?? nowMs);
    if (silentMs >= UNRESPONSIVE_TIMEOUT_MS) return 'the replacement router is not responding';
    // Once the new router has been ready, ignore later readiness failures, because they would
    // affect this router too.
    if (!this.#wasReady && nowMs >= this.#readyByMs) {
      return 'the replacement router has not become ready since the handover';
    }
    return null;
  }
}
