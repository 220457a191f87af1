/**
 * Answers `/readyz` (can this router carry traffic?) and `/livez` (should this process keep
 * running?). An established connection proves that the data path works, since it depends on
 * heartbeats that are sent over it. Without any peer, a probe frame through the TAP device serves
 * as proof.
 */
import { codeOf, type FaultCode, faultOf } from '../../api/faults.js';
import type { MeshStatus } from '../../mesh/status.js';
import { refusalOf } from '../peers/warnings.js';

export interface ProbeResult {
  readonly ok: boolean;
  /** One sentence. */
  readonly text: string;
}

export interface ReadinessDeps {
  /** All components are started. */
  readonly started: () => boolean;
  readonly mesh: () => Pick<MeshStatus, 'name' | 'peers' | 'connections'>;
  readonly loopAgeMs: () => number;
  /** Why network policies do not hold, in a sentence; null: they do, or are not expected to. */
  readonly policyFault: () => string | null;
  /** Why the programs of this host do not find the router, in a sentence; null: they do. */
  readonly socketFault: () => string | null;
  /** `addresses conflict with HOST: …`, or null. */
  readonly addressFault: () => string | null;
  /** Resolves to whether a frame came through the TAP device to the data plane. */
  readonly probeDevice: () => Promise<boolean>;
}

/** Each loop of the data plane runs at least once a second; after this long it counts as hung. */
export const MAX_LOOP_AGE_MS = 10_000;

/** These routers run, so this one is cut off from its network, or does not encrypt as they do. */
const OTHER_PASSWORD: ReadonlySet<FaultCode> = new Set([
  ...(['wrong-password', 'password-only-ours', 'password-only-theirs'] as const),
]);
const UNDECIDED = new Set(['pending', 'connecting', 'waiting']);

export class Readiness {
  readonly #deps: ReadinessDeps;
  /** Shared by concurrent requests. */
  #probe: Promise<boolean> | null = null;

  constructor(deps: ReadinessDeps) {
    this.#deps = deps;
  }

  live(): ProbeResult {
    const ageMs = this.#deps.loopAgeMs();
    if (ageMs < MAX_LOOP_AGE_MS) return { ok: true, text: 'ok' };
    const seconds = Math.round(ageMs / 1000);
    const text = Number.isFinite(ageMs) ? `has not responded for ${seconds} s` : 'does not respond';
    return { ok: false, text: `the data plane ${text}` };
  }

  /** Whether it serves its own host. What other routers do changes nothing about that. */
  serves(): ProbeResult {
    const live = this.live();
    if (!live.ok) return live;
    if (!this.#deps.started()) return { ok: false, text: 'the router is starting' };
    const missing = this.#deps.socketFault();
    if (missing !== null) return { ok: false, text: missing };
    const fault = this.#deps.policyFault();
    if (fault !== null) return { ok: false, text: `network policies are not enforced: ${fault}` };
    return { ok: true, text: 'ok' };
  }

  async ready(): Promise<ProbeResult> {
    const own = this.serves();
    if (!own.ok) return own;
    const conflict = this.#deps.addressFault();
    if (conflict !== null) return { ok: false, text: conflict };
    const { name, peers, connections } = this.#deps.mesh();
    const carried = connections.filter(({ state }) => state === 'established').length;
    if (carried > 0) {
      const connections = carried === 1 ? '1 connection' : `${carried} connections`;
      return { ok: true, text: `ok: receiving heartbeats over ${connections}` };
    }
    const others = peers.filter((peer) => peer.name !== name).length;
    const undecided = connections.filter(({ state }) => UNDECIDED.has(state)).length;
    if (others + undecided > 0) {
      return { ok: false, text: 'no heartbeat has been received over the data path from any peer' };
    }
    const refusal = refusalOf({ connections });
    if (refusal !== null) return { ok: false, text: refusal.fault };
    for (const { outbound, lastError, address } of connections) {
      const code = codeOf(lastError?.code);
      if (!outbound || code === null || !OTHER_PASSWORD.has(code)) continue;
      return { ok: false, text: `no connection with ${address}: ${faultOf(code).text}` };
    }
    this.#probe ??= this.#deps.probeDevice().finally(() => {
      this.#probe = null;
    });
    if (await this.#probe)
      return { ok: true, text: 'ok: no other peer; the probe frame passed the TAP device' };
    return { ok: false, text: 'no other peer, and the probe frame did not pass the TAP device' };
  }
}
