/**
 * Implements the `/readyz` and `/livez` health probes. Readiness requires evidence that frames can
 * be forwarded. One established peer connection is enough, because a connection stays in the
 * `established` state only as long as heartbeats pass over the data path. A host without peers
 * sends a test frame through its TAP device instead.
 */

import type { PolicyService } from '../../features/kubernetes/network-policy/index.ts';
import { findNetworkRejectionReason } from '../../features/membership/index.ts';
import {
  CONNECTION_ERRORS,
  type ConnectionError,
  toConnectionError,
} from '../../lib/health/connection-problems.ts';
import type { FeatureContext } from '../../workloads/context.ts';
import type { DataPlaneFeature } from '../data-plane/index.ts';
import type { RouterHttpApi } from '../http/index.ts';

export interface HealthProbeResult {
  readonly ok: boolean;
  /** A one-line explanation of the result. */
  readonly text: string;
  /** Whether the cause of the failure is normally in the list of problems in its own right. */
  readonly isCauseReportedElsewhere?: boolean;
}

/** The services, besides those in the context, on which the router's health depends. */
export interface HealthSources {
  readonly dataPlane: DataPlaneFeature;
  /** The network policies, or null if they are disabled. */
  readonly policies: PolicyService | null;
  readonly api: RouterHttpApi;
}

/**
 * A data plane thread is considered hung if its loop has not run for this long. Each loop normally
 * runs at least once a second.
 */
export const DATA_PLANE_STALL_TIMEOUT_MS = 10_000;

/**
 * The error codes for connections that failed because the two hosts have different network
 * passwords. If this is why a host has no connections, the host is reported as not ready.
 */
const PASSWORD_MISMATCH: ReadonlySet<ConnectionError> = new Set([
  ...(['wrong-password', 'password-only-local', 'password-only-remote'] as const),
]);
const IN_PROGRESS = new Set(['pending', 'connecting', 'waiting']);

export class HealthProbeHandler {
  readonly #context: FeatureContext;
  readonly #sources: HealthSources;
  /**
   * The result of the TAP device test that is currently running, or null if none is. Concurrent
   * readiness requests share one test.
   */
  #pendingTapProbe: Promise<boolean> | null = null;
  #wasProbeLost = false;

  constructor(context: FeatureContext, sources: HealthSources) {
    this.#context = context;
    this.#sources = sources;
  }

  checkLiveness(): HealthProbeResult {
    const ageMs = this.#sources.dataPlane.sleeve.loopAgeMs();
    if (ageMs < DATA_PLANE_STALL_TIMEOUT_MS) return { ok: true, text: 'ok' };
    const seconds = Math.round(ageMs / 1000);
    const text = Number.isFinite(ageMs)
      ? `the data plane has not responded for ${seconds} s`
      : 'the data plane is not responding';
    return { ok: false, text };
  }

  /**
   * Performs the readiness checks that don't involve peers: the data plane responds, startup has
   * finished, the API socket exists, and network policies are enforced.
   */
  checkLocalReadiness(): HealthProbeResult {
    const live = this.checkLiveness();
    if (!live.ok) return live;
    if (!this.#context.isReady()) return { ok: false, text: 'the router is starting' };
    const missing = this.#sources.api.socketError();
    if (missing !== null) return { ok: false, text: missing };
    const fault = this.#sources.policies?.fault() ?? null;
    if (fault !== null) return { ok: false, text: `network policies are not enforced: ${fault}` };
    return { ok: true, text: 'ok' };
  }

  /**
   * Success does not prove that other hosts reach this one, because a host whose dials have all
   * failed may be the last survivor.
   * @param awaitsPeers Whether to fail during the first dials, and while no session has heartbeats.
   */
  checkReadiness(awaitsPeers = true): Promise<HealthProbeResult> {
    return this.#check(true, awaitsPeers);
  }

  /** Sends a test frame only if the last one was lost, because reports are frequent. */
  checkReadinessWithoutProbe(): Promise<HealthProbeResult> {
    return this.#check(this.#wasProbeLost);
  }

  async #check(shouldProbe: boolean, awaitsPeers = true): Promise<HealthProbeResult> {
    const local = this.checkLocalReadiness();
    if (!local.ok) return local;
    const conflict = this.#context.ipam?.client.localConflicts().conflict ?? null;
    if (conflict !== null) return { ok: false, text: conflict, isCauseReportedElsewhere: true };
    const { name, peers, connections } = this.#context.runner.status();
    const establishedCount = connections.filter(({ state }) => state === 'established').length;
    if (establishedCount > 0) {
      const connections =
        establishedCount === 1 ? '1 connection' : `${establishedCount} connections`;
      return { ok: true, text: `ok: receiving heartbeats over ${connections}` };
    }
    const others = peers.filter((peer) => peer.name !== name).length;
    const pendingCount = connections.filter(({ state }) => IN_PROGRESS.has(state)).length;
    if (awaitsPeers && others + pendingCount > 0) {
      return {
        ok: false,
        text: 'no heartbeat has been received over the data path from any peer',
        isCauseReportedElsewhere: true,
      };
    }
    const refusal = findNetworkRejectionReason({ connections });
    if (refusal !== null)
      return { ok: false, text: refusal.message, isCauseReportedElsewhere: true };
    for (const { outbound, lastError, address } of connections) {
      const code = toConnectionError(lastError?.code);
      if (!outbound || code === null || !PASSWORD_MISMATCH.has(code)) continue;
      return {
        ok: false,
        text: `cannot connect to ${address}: ${CONNECTION_ERRORS[code].message}`,
        isCauseReportedElsewhere: true,
      };
    }
    if (!shouldProbe) return { ok: true, text: 'ok: no peers' };
    this.#pendingTapProbe ??= this.#sources.dataPlane.probeTapDevice().finally(() => {
      this.#pendingTapProbe = null;
    });
    this.#wasProbeLost = !(await this.#pendingTapProbe);
    if (!this.#wasProbeLost)
      return { ok: true, text: 'ok: no peers; the TAP device probe succeeded' };
    return { ok: false, text: 'there are no peers, and the TAP device probe failed' };
  }
}
