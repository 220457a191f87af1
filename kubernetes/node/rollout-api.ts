/**
 * Wraps the Kubernetes API requests that a running Weave Net pod makes during a rolling update, so
 * that its replacement pod can be scheduled (see rollout-coordinator.ts).
 */
import * as z from 'zod';
import type { KubernetesClient } from '../client/client.js';
import { conditionsSchema } from '../client/object-fields.js';
import { TRIAL_VARIABLE } from '../options.js';
import { NODES_PATH, POD_LABEL } from './cluster-api.js';
import { podUsageSchema, quantitiesSchema } from './node-capacity.js';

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
const READY_MOUNT_PATH = '/run/ready';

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
/**
 * The container fields needed to test a new Weave Net version in an ephemeral container. The volume
 * mounts are copied from the running pod, and the other fields from its replacement.
 */
const containerSchema = z.object({
  image: z.string(),
  imagePullPolicy: z.string().optional(),
  command: z.array(z.string()).optional(),
  args: z.array(z.string()).optional(),
  env: z.array(z.unknown()).optional(),
  envFrom: z.array(z.unknown()).optional(),
  securityContext: z.unknown().optional(),
  volumeMounts: z
    .array(z.looseObject({ mountPath: z.string(), subPath: z.string().optional() }))
    .optional(),
});
const trialStatusSchema = z.object({
  name: z.string(),
  state: z.object({
    waiting: z.object({ reason: z.string().optional() }).optional(),
    terminated: z.object({ exitCode: z.number() }).optional(),
  }),
});
const podFieldsSchema = z.object({
  metadata: z.object({
    name: z.string(),
    namespace: z.string(),
    labels: z.record(z.string(), z.string()).nullish(),
    deletionTimestamp: z.string().nullish(),
  }),
  spec: z.object({
    nodeName: z.string().nullish(),
    affinity: affinitySchema.nullish(),
    containers: z.array(containerSchema),
    ephemeralContainers: z.array(z.object({ name: z.string() })).nullish(),
  }),
  status: z.object({
    conditions: conditionsSchema,
    ephemeralContainerStatuses: z.array(trialStatusSchema).nullish(),
  }),
});
const listSchema = z.object({ items: z.array(z.unknown()) });
const nodeSchema = z.object({
  status: z.object({ allocatable: quantitiesSchema, conditions: conditionsSchema }),
});

/** Extracts the fields that a rollout depends on from a Pod object. */
export function parseRolloutPod(object: unknown) {
  const { metadata, spec, status } = podFieldsSchema.parse(object);
  const required = spec.affinity?.nodeAffinity?.requiredDuringSchedulingIgnoredDuringExecution;
  const condition = (wanted: string) => status.conditions?.find(({ type }) => type === wanted);
  return {
    name: metadata.name,
    namespace: metadata.namespace,
    /** The node on which the pod runs, or for which the DaemonSet controller has created it. */
    nodeName: spec.nodeName || required?.nodeSelectorTerms[0]?.matchFields?.[0]?.values[0],
    revision: metadata.labels?.['controller-revision-hash'],
    hasRouterLabel: `name=${metadata.labels?.['name']}` === POD_LABEL,
    isExclusive: metadata.labels?.[ANTI_AFFINITY_LABEL] !== undefined,
    isTerminating: metadata.deletionTimestamp != null,
    isReady: condition('Ready')?.status === 'True',
    isUnschedulable: condition('PodScheduled')?.reason === 'Unschedulable',
    container: spec.containers[0],
    ephemeralContainers: (spec.ephemeralContainers ?? []).map(({ name }) => ({
      name,
      ...status.ephemeralContainerStatuses?.find((trial) => trial.name === name)?.state,
    })),
    usage: podUsageSchema.parse(object),
  };
}
export type RolloutPod = ReturnType<typeof parseRolloutPod>;

export const podsPath = (namespace: string): string =>
  `/api/v1/namespaces/${encodeURIComponent(namespace)}/pods`;

export class RolloutApi {
  readonly #client: Pick<KubernetesClient, 'requestJson'>;
  readonly #namespace: string;

  /** @param namespace The namespace of the Weave Net pods. */
  constructor(client: Pick<KubernetesClient, 'requestJson'>, namespace: string) {
    this.#client = client;
    this.#namespace = namespace;
  }

  /** Lists the pods on a node in all namespaces, except those that have succeeded or failed. */
  listPodsOnNode(nodeName: string): Promise<readonly RolloutPod[]> {
    const fieldSelector = `spec.nodeName=${nodeName},status.phase!=Succeeded,status.phase!=Failed`;
    return this.#list('/api/v1/pods', { fieldSelector }, TIMEOUT_MS);
  }

  /** Lists the Weave Net pods of all nodes. */
  listRouterPods(): Promise<readonly RolloutPod[]> {
    const query = { labelSelector: POD_LABEL };
    return this.#list(podsPath(this.#namespace), query, CLUSTER_LIST_TIMEOUT_MS);
  }

  /** Lists the Weave Net pods that are waiting for the scheduler. */
  listUnscheduledRouterPods(): Promise<readonly RolloutPod[]> {
    const query = { labelSelector: POD_LABEL, fieldSelector: UNSCHEDULED };
    return this.#list(podsPath(this.#namespace), query, TIMEOUT_MS);
  }

  async node(name: string) {
    const path = `${NODES_PATH}/${encodeURIComponent(name)}`;
    const call = { method: 'GET', path, permission: 'get nodes', timeoutMs: TIMEOUT_MS } as const;
    const { allocatable, conditions } = nodeSchema.parse(
      await this.#client.requestJson(call),
    ).status;
    const isReady = conditions?.find(({ type }) => type === 'Ready')?.status === 'True';
    return { allocatable, isReady };
  }

  /**
   * Adds or removes `ANTI_AFFINITY_LABEL`. The request goes to the status subresource, because the
   * permission to patch the pod itself would also allow replacing its image.
   */
  setAntiAffinityLabel(pod: string, isExclusive: boolean): Promise<void> {
    const labels = { [ANTI_AFFINITY_LABEL]: isExclusive ? 'true' : null };
    return this.#patch(pod, 'status', { metadata: { labels } });
  }

  /** Reserves a node's resources for a pending pod, so that lower-priority pods can't use them. */
  nominate(pod: string, nodeName: string): Promise<void> {
    return this.#patch(pod, 'status', { status: { nominatedNodeName: nodeName } });
  }

  /**
   * Marks a pod as not ready. If a replacement pod exists, the DaemonSet controller then deletes
   * the old pod.
   */
  retire(pod: string): Promise<void> {
    const conditions = [{ type: 'Ready', status: 'False', reason: 'ReplacedInPlace' }];
    return this.#patch(pod, 'status', { status: { conditions } });
  }

  /**
   * Starts a preflight test of a new Weave Net version. The container of the replacement pod
   * (`successor`) is run as an ephemeral container inside the currently running pod (`host`).
   */
  startTrialContainer(name: string, host: RolloutPod, successor: RolloutPod): Promise<void> {
    const trial = {
      ...successor.container,
      name,
      env: [...(successor.container?.env ?? []), { name: TRIAL_VARIABLE, value: '1' }],
      // Omit the readiness volume, so that the test container cannot overwrite the running pod's
      // readiness file. Also omit subPath mounts, which ephemeral containers may not have.
      volumeMounts: host.container?.volumeMounts?.filter(
        ({ mountPath, subPath }) => mountPath !== READY_MOUNT_PATH && subPath === undefined,
      ),
    };
    return this.#patch(host.name, 'ephemeralcontainers', {
      spec: { ephemeralContainers: [trial] },
    });
  }

  async #list(
    path: string,
    selectors: Record<string, string>,
    timeoutMs: number,
  ): Promise<readonly RolloutPod[]> {
    const query = new URLSearchParams(selectors);
    const call = { method: 'GET', path, query, permission: 'list pods', timeoutMs } as const;
    return listSchema.parse(await this.#client.requestJson(call)).items.map(parseRolloutPod);
  }

  async #patch(pod: string, subresource: string, value: object): Promise<void> {
    await this.#client.requestJson({
      method: 'PATCH',
      path: `${podsPath(this.#namespace)}/${encodeURIComponent(pod)}/${subresource}`,
      permission: `patch pods/${subresource} in ${this.#namespace}`,
      body: { type: 'application/strategic-merge-patch+json', value },
      timeoutMs: TIMEOUT_MS,
    });
  }
}
