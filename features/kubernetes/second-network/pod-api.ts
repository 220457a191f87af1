/** Writes pod status conditions for the second network to the API server. */

import { errorText } from '../../../lib/core/errors.ts';
import { hasStatus, type KubernetesClient } from '../client/client.ts';
import { formatNow, podsPath } from '../client/object-fields.ts';
import type { PodCondition } from '../client/second-network-annotation.ts';
import type { LocalPod } from './local-pod-cache.ts';

/**
 * Maximum number of concurrent requests to the API server. A node may start a hundred pods after a
 * reboot.
 */
export const MAX_CONCURRENT_API_REQUESTS = 8;
const NOT_FOUND = 404;
const CONFLICT = 409;
const INVALID = 422;

/**
 * Sets a condition in a pod's status. This has no effect if the pod was deleted or replaced.
 * @throws {KubernetesApiError} If the API server rejects the request for another reason.
 */
export async function setPodCondition(
  client: KubernetesClient,
  { namespace, name, uid }: LocalPod,
  condition: PodCondition,
): Promise<void> {
  const lastTransitionTime = formatNow();
  const conditions = [{ ...condition, lastTransitionTime }];
  const call = client.requestJson({
    method: 'PATCH',
    path: `${podsPath(namespace)}/${encodeURIComponent(name)}/status`,
    permission: 'patch pods/status',
    body: {
      type: 'application/strategic-merge-patch+json',
      value: { metadata: { uid }, status: { conditions } },
    },
  });
  await call.catch((error: unknown) => {
    // The API server treats the UID of a replaced pod as an attempt to change that field.
    const isReplaced = hasStatus(error, INVALID) && errorText(error).includes('metadata.uid');
    if (!hasStatus(error, NOT_FOUND, CONFLICT) && !isReplaced) throw error;
  });
}

/**
 * Runs `work` on every item, with at most `limit` calls in progress at a time.
 * @throws The first error, after all items have been processed.
 */
export async function runWithConcurrencyLimit<T>(
  items: readonly T[],
  limit: number,
  work: (item: T) => Promise<void>,
): Promise<void> {
  const queue = [...items];
  const errors: unknown[] = [];
  const run = async (): Promise<void> => {
    for (let item = queue.shift(); item !== undefined; item = queue.shift()) {
      await work(item).catch((error: unknown) => errors.push(error));
    }
  };
  await Promise.all(Array.from({ length: limit }, run));
  if (errors.length > 0) throw errors[0];
}
