/** Writes pod status conditions and events for the second network to the API server. */

import { errorText } from '../../../lib/core/errors.js';
import type { KubernetesClient } from '../client/client.js';
import { createEvent } from '../client/events.js';
import type { PodCondition } from '../client/second-network-annotation.js';
import type { LocalPod } from './local-pod-cache.js';

/**
 * Maximum number of concurrent requests to the API server. A node may start a hundred pods after a
 * reboot.
 */
export const MAX_CONCURRENT_API_REQUESTS = 8;
const NOT_FOUND = 404;
const CONFLICT = 409;
const INVALID = 422;

export class PodApi {
  readonly #client: KubernetesClient;
  readonly #nodeName: string;

  constructor(client: KubernetesClient, nodeName: string) {
    this.#client = client;
    this.#nodeName = nodeName;
  }

  /**
   * Sets a condition in a pod's status. This has no effect if the pod was deleted or replaced.
   * @throws {KubernetesApiError} If the API server rejects the request for another reason.
   */
  async setCondition({ namespace, name, uid }: LocalPod, condition: PodCondition): Promise<void> {
    const lastTransitionTime = now();
    const conditions = [{ ...condition, lastTransitionTime }];
    const call = this.#client.requestJson({
      method: 'PATCH',
      path: `${podsPath(namespace)}/${encodeURIComponent(name)}/status`,
      permission: 'patch pods/status',
      body: {
        type: 'application/strategic-merge-patch+json',
        value: { metadata: { uid }, status: { conditions } },
      },
    });
    await call.catch((error: unknown) => {
      const { status } = error as { readonly status?: number };
      // The API server treats the UID of a replaced pod as an attempt to change that field.
      const isReplaced = status === INVALID && errorText(error).includes('metadata.uid');
      if (status !== NOT_FOUND && status !== CONFLICT && !isReplaced) throw error;
    });
  }

  /**
   * Records an event for a pod, which `kubectl describe pod` shows.
   * @throws {KubernetesApiError} If the API server rejects the request.
   */
  async addEvent(pod: LocalPod, type: 'Normal' | 'Warning', reason: string, message: string) {
    const { namespace, name, uid } = pod;
    const object = { apiVersion: 'v1', kind: 'Pod', namespace, name, uid };
    await createEvent(this.#client, { object, type, reason, message, nodeName: this.#nodeName });
  }
}

const podsPath = (namespace: string): string =>
  `/api/v1/namespaces/${encodeURIComponent(namespace)}/pods`;

const now = (): string => new Date().toISOString().replace(/\.\d+Z$/, 'Z');
