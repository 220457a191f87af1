/**
 * Wraps the Kubernetes API requests that a running Weave Net pod makes during a rolling update, so
 * that its replacement pod can be scheduled (see rollout-coordinator.ts).
 */

import * as z from 'zod';
import { type JsonClient, listItems } from '../client/client.ts';
import {
  conditionsSchema,
  isConditionTrue,
  podsPath,
  stringMapSchema,
} from '../client/object-fields.ts';
import { NODES_PATH, POD_LABEL } from './cluster-api.ts';
import { podUsageSchema, quantitiesSchema } from './node-capacity.ts';

/**
 * The label that the DaemonSet's pod anti-affinity rule matches. It must be removed before the old
 * and new Weave Net pods can run on the same node.
 */
export const ANTI_AFFINITY_LABEL = 'weave-net/exclusive';
/** The field selector for pods that the scheduler has not assigned to a node. */
export const UNSCHEDULED = 'spec.nodeName=';
/** The request timeout. It is short because some requests delay the shutdown of the router. */
const TIMEOUT_MS = 3_000;
/** The timeout for listing the Weave Net pods of all nodes. */
const CLUSTER_LIST_TIMEOUT_MS = 30_000;

const nodeTermSchema = z.object({
  matchFields: z.array(z.object({ values: z.array(z.string()) })).nullish(),
});
const affinitySchema = z.object({
  nodeAffinity: z
    .object({
      requiredDuringSchedulingIgnoredDuringExecution: z
        .object({ nodeSelectorTerms: z.array(nodeTermSchema) })
        .nullish(),
    })
    .nullish(),
});
const podFieldsSchema = z.object({
  metadata: z.object({
    name: z.string(),
    namespace: z.string(),
    labels: stringMapSchema,
    deletionTimestamp: z.string().nullish(),
    ownerReferences: z.array(z.object({ kind: z.string(), name: z.string() })).nullish(),
  }),
  spec: z.object({
    nodeName: z.string().nullish(),
    affinity: affinitySchema.nullish(),
  }),
  status: z.object({ conditions: conditionsSchema }),
});
const daemonSetSchema = z.object({ spec: z.object({ minReadySeconds: z.number().default(0) }) });
const rolloutPodSchema = z.unknown().transform(parseRolloutPod);
const nodeSchema = z.object({
  status: z.object({ allocatable: quantitiesSchema, conditions: conditionsSchema }),
});

/** Extracts the fields that a rollout depends on from a Pod object. */
export function parseRolloutPod(object: unknown) {
  const { metadata, spec, status } = podFieldsSchema.parse(object);
  const required = spec.affinity?.nodeAffinity?.requiredDuringSchedulingIgnoredDuringExecution;
  const condition = (wanted: string) => status.conditions?.find(({ type }) => type === wanted);
  const ready = condition('Ready');
  return {
    name: metadata.name,
    namespace: metadata.namespace,
    /** The node on which the pod runs, or for which the DaemonSet controller has created it. */
    nodeName: spec.nodeName || required?.nodeSelectorTerms[0]?.matchFields?.[0]?.values[0],
    daemonSet: metadata.ownerReferences?.find(({ kind }) => kind === 'DaemonSet')?.name,
    hasRouterLabel: `name=${metadata.labels?.['name']}` === POD_LABEL,
    isExclusive: metadata.labels?.[ANTI_AFFINITY_LABEL] !== undefined,
    isTerminating: metadata.deletionTimestamp != null,
    /** The wall-clock time at which the pod became ready, or null if it is not ready. */
    readySinceMs: ready?.status === 'True' ? Date.parse(ready.lastTransitionTime ?? '') : null,
    isUnschedulable: condition('PodScheduled')?.reason === 'Unschedulable',
    usage: podUsageSchema.parse(object),
  };
}
export type RolloutPod = ReturnType<typeof parseRolloutPod>;

export class RolloutApi {
  readonly #client: JsonClient;
  readonly #namespace: string;

  /** @param namespace The namespace of the Weave Net pods. */
  constructor(client: JsonClient, namespace: string) {
    this.#client = client;
    this.#namespace = namespace;
  }

  /** Lists the pods on a node in all namespaces, except those that have succeeded or failed. */
  listPodsOnNode(nodeName: string): Promise<readonly RolloutPod[]> {
    const fieldSelector = `spec.nodeName=${nodeName},status.phase!=Succeeded,status.phase!=Failed`;
    return listItems(this.#client, rolloutPodSchema, '/api/v1/pods', { fieldSelector }, TIMEOUT_MS);
  }

  /** Lists the Weave Net pods of all nodes. */
  listRouterPods(): Promise<readonly RolloutPod[]> {
    const query = { labelSelector: POD_LABEL };
    return listItems(
      this.#client,
      rolloutPodSchema,
      podsPath(this.#namespace),
      query,
      CLUSTER_LIST_TIMEOUT_MS,
    );
  }

  /** Lists the Weave Net pods that are waiting for the scheduler. */
  listUnscheduledRouterPods(): Promise<readonly RolloutPod[]> {
    const query = { labelSelector: POD_LABEL, fieldSelector: UNSCHEDULED };
    return listItems(this.#client, rolloutPodSchema, podsPath(this.#namespace), query, TIMEOUT_MS);
  }

  async node(name: string) {
    const path = `${NODES_PATH}/${encodeURIComponent(name)}`;
    const call = { method: 'GET', path, permission: 'get nodes', timeoutMs: TIMEOUT_MS } as const;
    const { allocatable, conditions } = nodeSchema.parse(
      await this.#client.requestJson(call),
    ).status;
    return { allocatable, isReady: isConditionTrue(conditions, 'Ready') };
  }

  /** Returns how long a pod must be ready before its DaemonSet counts it as available. */
  async minReadyMs({ daemonSet }: RolloutPod): Promise<number> {
    if (daemonSet === undefined) return 0;
    const value = await this.#client.requestJson({
      method: 'GET',
      path: `/apis/apps/v1/namespaces/${encodeURIComponent(this.#namespace)}/daemonsets/${encodeURIComponent(daemonSet)}`,
      permission: `get daemonsets/${daemonSet} in ${this.#namespace}`,
      timeoutMs: TIMEOUT_MS,
    });
    return daemonSetSchema.parse(value).spec.minReadySeconds * 1000;
  }

  /**
   * Adds or removes `ANTI_AFFINITY_LABEL`. The request goes to the status subresource, because the
   * permission to patch the pod itself would also allow replacing its image.
   */
  setAntiAffinityLabel(pod: string, isExclusive: boolean): Promise<void> {
    const labels = { [ANTI_AFFINITY_LABEL]: isExclusive ? 'true' : null };
    return this.#patchStatus(pod, { metadata: { labels } });
  }

  /** Reserves a node's resources for a pending pod, so that lower-priority pods can't use them. */
  nominate(pod: string, nodeName: string): Promise<void> {
    return this.#patchStatus(pod, { status: { nominatedNodeName: nodeName } });
  }

  /**
   * Marks a pod as not ready. If a replacement pod exists, the DaemonSet controller then deletes
   * the old pod.
   */
  retire(pod: string): Promise<void> {
    const conditions = [{ type: 'Ready', status: 'False', reason: 'ReplacedInPlace' }];
    return this.#patchStatus(pod, { status: { conditions } });
  }

  async #patchStatus(pod: string, value: object): Promise<void> {
    await this.#client.requestJson({
      method: 'PATCH',
      path: `${podsPath(this.#namespace)}/${encodeURIComponent(pod)}/status`,
      permission: `patch pods/status in ${this.#namespace}`,
      body: { type: 'application/strategic-merge-patch+json', value },
      timeoutMs: TIMEOUT_MS,
    });
  }
}
