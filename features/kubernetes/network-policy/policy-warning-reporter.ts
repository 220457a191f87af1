/**
 * Reports policies that are not enforced as written, as health warnings and as Kubernetes events.
 *
 * Every node finds the same problems. The name of an event is therefore a hash of the problem, so
 * the first node creates the event and the API server rejects the duplicates from the other nodes.
 */
import { hash } from 'node:crypto';
import * as z from 'zod';
import type { Env } from '../../../lib/core/env.ts';
import { errorText } from '../../../lib/core/errors.ts';
import type { Problem } from '../../../lib/core/problem.ts';
import { listApiVersions, listResources } from '../client/api-discovery.ts';
import { hasStatus, type JsonClient, listItems } from '../client/client.ts';
import { createEvent, type ObjectReference } from '../client/events.ts';
import { POLICY_NOT_ENFORCED } from '../problems.ts';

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

/** The API of ClusterNetworkPolicy. A cluster has it only if its CRD has been installed. */
export const CLUSTER_POLICY_API = {
  group: 'policy.networking.k8s.io',
  apiVersion: 'policy.networking.k8s.io/v1beta1',
  resource: 'clusternetworkpolicies',
} as const;

/** Maximum number of objects of one kind that are reported. */
const MAX_OBJECTS = 100;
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
  async report(warnings: readonly PolicyWarning[], client: JsonClient): Promise<void> {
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
        name: `weave-net.${hash('sha256', key).slice(0, 32)}`,
        object: unsent.object,
        type: 'Warning',
        reason: 'PolicyNotEnforced',
        message: unsent.message,
        nodeName: this.#nodeName,
      });
    } catch (error) {
      if (hasStatus(error, CONFLICT)) return;
      this.#retryAtMs = nowMs + RETRY_MS;
      log.warn('failed to create an event for a network policy', { error: errorText(error) });
    }
  }
}

const warningKey = ({ object, message }: PolicyWarning): string => `${object?.uid} ${message}`;

/** Names the policy. A warning about an entire kind has only its message to identify it. */
const nameOf = ({ object, message }: PolicyWarning): string =>
  object === null ? message : `${object.kind} ${object.namespace}/${object.name}`;

const metadataSchema = z.object({
  name: z.string(),
  namespace: z.string().default(''),
  uid: z.string().default(''),
});
const objectSchema = z.object({ metadata: metadataSchema });

interface ServedKind {
  readonly apiVersion: string;
  readonly kind: string;
  readonly resource: string;
}

/**
 * Finds objects of the Kubernetes policy API that Weave Net does not enforce at all, such as
 * AdminNetworkPolicy objects, or ClusterNetworkPolicy objects whose CRD doesn't serve the supported
 * version. The kinds come from API discovery, so future kinds and versions are found too. A scan
 * costs one request if the API group is not installed.
 *
 * Returns a warning for each object that is not enforced, and for each kind that the router is not
 * allowed to list.
 * @throws If the API server is unavailable.
 */
export async function findUnenforcedPolicies(client: JsonClient): Promise<PolicyWarning[]> {
  const warnings: PolicyWarning[] = [];
  for (const kind of await findUnenforcedKinds(client)) {
    warnings.push(...(await listObjects(client, kind)));
  }
  return warnings;
}

async function findUnenforcedKinds(client: JsonClient): Promise<ServedKind[]> {
  const { group, apiVersion: supported, resource: enforced } = CLUSTER_POLICY_API;
  const served: ServedKind[] = [];
  for (const apiVersion of await listApiVersions(client, group)) {
    for (const { name, kind } of await listResources(client, `/apis/${apiVersion}`)) {
      served.push({ apiVersion, kind, resource: name });
    }
  }
  // All versions of a resource show the same objects, so one version of each is enough.
  const isSupported = served.some(
    (kind) => kind.apiVersion === supported && kind.resource === enforced,
  );
  return served.filter(
    ({ resource }, index) =>
      !(isSupported && resource === enforced) &&
      served.findIndex((other) => other.resource === resource) === index,
  );
}

async function listObjects(
  client: JsonClient,
  { apiVersion, kind, resource }: ServedKind,
): Promise<PolicyWarning[]> {
  try {
    // Resource version 0 lets the API server answer from its cache instead of from etcd.
    const objects = await listItems(client, objectSchema, `/apis/${apiVersion}/${resource}`, {
      resourceVersion: '0',
    });
    return objects.slice(0, MAX_OBJECTS).map(({ metadata }) => ({
      object: { apiVersion, kind, ...metadata },
      message: `${kind} ${metadata.name} is not enforced, because Weave Net does not support that kind in ${apiVersion}; replace it with a ClusterNetworkPolicy of ${CLUSTER_POLICY_API.apiVersion}`,
      isIgnored: true,
    }));
  } catch (error) {
    if (!hasStatus(error, 403)) throw error;
    const message = `the cluster may have ${kind} objects, which Weave Net does not enforce; to check, it needs permission to list ${resource} in its ClusterRole`;
    return [{ object: null, message, isIgnored: true }];
  }
}
