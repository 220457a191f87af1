/**
 * Decides whether an old Weave Net pod should restart its router after it has handed the node over
 * to a new pod. The old pod stays on standby until the kubelet terminates it. If the new pod's
 * image is broken, the old pod can therefore keep the node's network running.
 */

/**
 * The state of the router in the pod that replaced this one. `ended` means that its process is not
 * running. `silent` means that it is running but does not answer API requests.
 */
export type ReplacementRouterState = 'ended' | 'silent' | 'not-ready' | 'ready';

/**
 * How long the replacement pod's router may be down before this pod starts its own router again.
 * The timeout is long enough for the replacement router to restart after a crash.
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
   * The time of the first probe that the replacement router failed to answer, or null if it is
   * responding. The timeout is not measured from the last successful probe, because this container
   * may have been paused since then.
   */
  #silentSinceMs: number | null;
  #exitedSinceMs: number | null = null;
  readonly #readyDeadlineMs: number;
  /**
   * Whether the replacement router is exempt from READY_TIMEOUT_MS. It is exempt once it has become
   * ready, or if this pod was not ready either when it handed over the node.
   */
  #wasReady: boolean;

  /**
   * Starts monitoring the router that has replaced this pod's router.
   * @param isReady Whether this pod was ready before the take-over. If it was not, the new router
   * is
   *   not required to become ready either. This keeps two unready routers from replacing each other
   *   in turn.
   * @param nowMs The time at which the new router took over.
   */
  constructor(isReady: boolean, nowMs: number) {
    this.#wasReady = !isReady;
    this.#silentSinceMs = nowMs;
    this.#readyDeadlineMs = nowMs + READY_TIMEOUT_MS;
  }

  /**
   * Processes the result of probing the replacement router. If that router has failed, it returns a
   * description of the failure, and the caller should restart this pod's router. Otherwise it
   * returns null.
   */
  handleProbe(state: ReplacementRouterState, nowMs: number): string | null {
    this.#exitedSinceMs = state === 'ended' ? (this.#exitedSinceMs ?? nowMs) : null;
    this.#silentSinceMs = state === 'silent' ? (this.#silentSinceMs ?? nowMs) : null;
    if (state === 'ready') this.#wasReady = true;
    if (nowMs - (this.#exitedSinceMs ?? nowMs) >= ABSENT_TIMEOUT_MS)
      return 'the replacement router has exited';
    const silentMs = nowMs - (this.#silentSinceMs ?? nowMs);
    if (silentMs >= UNRESPONSIVE_TIMEOUT_MS) return 'the replacement router is not responding';
    // The replacement router only has to become ready once. If it becomes unready later, switching
    // back would not help, because the cause would most likely affect this pod's router as well.
    if (!this.#wasReady && nowMs >= this.#readyDeadlineMs) {
      return 'the replacement router has not become ready since the take-over';
    }
    return null;
  }
}
