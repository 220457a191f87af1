/**
 * Reports policies that are not enforced as written, as health warnings and as Kubernetes events.
 *
 * Every node finds the same problems. The name of an event is therefore a hash of the problem, so
 * the first node creates the event and the API server rejects the duplicates from the other nodes.
 */

import { createHash } from 'node:crypto';
import type { Env } from '../../../lib/core/env.js';
import { errorText } from '../../../lib/core/errors.js';
import type { Problem } from '../../../lib/core/problem.js';
import { KubernetesApiError, type KubernetesClient } from '../client/client.js';
import { createEvent, type ObjectReference } from '../client/events.js';
import { POLICY_NOT_ENFORCED } from '../problems.js';

export interface PolicyWarning {
  /**
   * The affected policy object, or null if the warning applies to an entire resource kind. A
   * Kubernetes event is created only if there is an object.
   */
  readonly object: ObjectReference | null;
  readonly message: string;
  /** Whether the policy has no effect at all, so traffic that it denies may pass. */
  readonly isIgnored: boolean;
}

const MAX_HEALTH_WARNINGS = 5;
/** How often to recreate a warning's event. By default, Kubernetes deletes events after an hour. */
const REPEAT_MS = 15 * 60_000;
/** How long to pause before creating more Kubernetes events after an API request has failed. */
const RETRY_MS = 60_000;
const CONFLICT = 409;

/** Returns problems for the first few warnings. Their order of arrival makes no difference. */
export function describePolicyWarnings(warnings: readonly PolicyWarning[]): Problem[] {
  const shown = warnings
    .toSorted(
      (a, b) => Number(b.isIgnored) - Number(a.isIgnored) || (a.message < b.message ? -1 : 1),
    )
    .slice(0, MAX_HEALTH_WARNINGS)
    .map((warning) => POLICY_NOT_ENFORCED.create(`policies/${nameOf(warning)}`, warning.message));
  const hidden = warnings.length - shown.length;
  const summary = `${hidden} more network policies are not enforced as written`;
  return hidden === 0 ? shown : [...shown, POLICY_NOT_ENFORCED.create('policies', summary)];
}

export class PolicyWarningReporter {
  readonly #nodeName: string;
  readonly #env: Env;
  /** When each current warning's event was last sent, keyed by `warningKey`. */
  readonly #sentAtMs = new Map<string, number>();
  #retryAtMs = Number.NEGATIVE_INFINITY;

  constructor(nodeName: string, env: Env) {
    this.#nodeName = nodeName;
    this.#env = env;
  }

  /** Sends at most one event. Call this every second. */
  async report(
    warnings: readonly PolicyWarning[],
    client: Pick<KubernetesClient, 'requestJson'>,
  ): Promise<void> {
    const { clock, log } = this.#env;
    const nowMs = clock.nowMs();
    const current = new Set(warnings.map(warningKey));
    for (const [key, sentMs] of this.#sentAtMs) {
      if (!current.has(key) || nowMs - sentMs >= REPEAT_MS) this.#sentAtMs.delete(key);
    }
    const unsent = warnings.find(
      (warning) => warning.object !== null && !this.#sentAtMs.has(warningKey(warning)),
    );
    if (unsent?.object == null || nowMs < this.#retryAtMs) return;
    const key = warningKey(unsent);
    // Mark the event as sent before the request, so that an event that keeps failing cannot block
    // the others.
    this.#sentAtMs.set(key, nowMs);
    try {
      await createEvent(client, {
        name: `weave-net.${createHash('sha256').update(key).digest('hex').slice(0, 32)}`,
        object: unsent.object,
        type: 'Warning',
        reason: 'PolicyNotEnforced',
        message: unsent.message,
        nodeName: this.#nodeName,
      });
    } catch (error) {
      if (error instanceof KubernetesApiError && error.status === CONFLICT) return;
      this.#retryAtMs = nowMs + RETRY_MS;
      log.warn('failed to create an event for a network policy', { error: errorText(error) });
    }
  }
}

const warningKey = ({ object, message }: PolicyWarning): string => `${object?.uid} ${message}`;

/** Names the policy. A warning about an entire kind has only its message to identify it. */
const nameOf = ({ object, message }: PolicyWarning): string =>
  object === null ? message : `${object.kind} ${object.namespace}/${object.name}`;
