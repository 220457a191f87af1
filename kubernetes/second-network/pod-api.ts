/** What the second network tells the API server about pods of this node. */

import type { ApiClient } from '../client/client.js';
import type { PodCondition } from '../client/second-network-annotation.js';
import type { NodePod } from './node-pods.js';

/** To the API server at once. A node may start a hundred pods after a boot. */
export const MAX_CALLS = 8;
const COMPONENT = 'weave-net';
const NOT_FOUND = 404;
const CONFLICT = 409;

export class PodApi {
  readonly #client: ApiClient;
  readonly #nodeName: string;

  constructor(client: ApiClient, nodeName: string) {
    this.#client = client;
    this.#nodeName = nodeName;
  }

  /** Without effect if there is another pod of that name now. @throws {ApiFailure} */
  async setCondition({ namespace, name, uid }: NodePod, condition: PodCondition): Promise<void> {
    const lastTransitionTime = now();
    const conditions = [{ ...condition, lastTransitionTime }];
    const call = this.#client.json({
      method: 'PATCH',
      path: `${podsPath(namespace)}/${encodeURIComponent(name)}/status`,
      right: 'patch pods/status',
      body: {
        type: 'application/strategic-merge-patch+json',
        value: { metadata: { uid }, status: { conditions } },
      },
    });
    await call.catch((error: unknown) => {
      const { status } = error as { readonly status?: number };
      if (status !== NOT_FOUND && status !== CONFLICT) throw error;
    });
  }

  /** For the owner of the pod: `kubectl describe pod` shows it. @throws {ApiFailure} */
  async addEvent(pod: NodePod, type: 'Normal' | 'Warning', reason: string, message: string) {
    const { namespace, name, uid } = pod;
    const time = now();
    await this.#client.json({
      method: 'POST',
      path: `/api/v1/namespaces/${encodeURIComponent(namespace)}/events`,
      right: 'create events',
      body: {
        type: 'application/json',
        value: {
          apiVersion: 'v1',
          kind: 'Event',
          type,
          reason,
          message,
          count: 1,
          metadata: { generateName: `${name}.`, namespace },
          involvedObject: { apiVersion: 'v1', kind: 'Pod', namespace, name, uid },
          source: { component: COMPONENT, host: this.#nodeName },
          firstTimestamp: time,
          lastTimestamp: time,
        },
      },
    });
  }
}

const podsPath = (namespace: string): string =>
  `/api/v1/namespaces/${encodeURIComponent(namespace)}/pods`;

const now = (): string => new Date().toISOString().replace(/\.\d+Z$/, 'Z');
