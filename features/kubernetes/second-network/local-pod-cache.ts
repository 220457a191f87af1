/** A cache of this node's pods, fed by a watch on the API server. */
import * as z from 'zod';
import {
  conditionsSchema,
  getPodRuntimeUid,
  STATIC_POD_UID_ANNOTATION,
} from '../client/object-fields.js';
import type { ReflectorSink } from '../client/reflector.js';
import { POD_NETWORK_ANNOTATION, type PodCondition } from '../client/second-network-annotation.js';

const podSchema = z.object({
  metadata: z.object({
    name: z.string(),
    namespace: z.string(),
    uid: z.string(),
    deletionTimestamp: z.string().nullish(),
    labels: z.record(z.string(), z.string()).nullish(),
    annotations: z
      .object({
        [POD_NETWORK_ANNOTATION]: z.string().optional(),
        [STATIC_POD_UID_ANNOTATION]: z.string().optional(),
      })
      .nullish(),
  }),
  spec: z.object({ hostNetwork: z.boolean().nullish() }),
  status: z
    .object({
      phase: z.string().nullish(),
      conditions: conditionsSchema,
    })
    .nullish(),
});

export interface LocalPod {
  readonly namespace: string;
  readonly name: string;
  readonly uid: string;
  /** The ID under which the pod's interfaces are recorded. It is `uid`, except for static pods. */
  readonly runtimeUid: string;
  /**
   * The value of the pod's `weave.works/network` annotation, with which it requests a Weave Net
   * interface. Undefined if the annotation is not set.
   */
  readonly annotation: string | undefined;
  readonly hostNetwork: boolean;
  /** Whether the pod has finished or is being deleted. */
  readonly isTerminating: boolean;
  /** Whether the pod is in the Running phase. */
  readonly hasStarted: boolean;
  readonly isReady: boolean;
  readonly labels: ReadonlyMap<string, string>;
  /**
   * The `weave.works/network` condition in the pod's status, which shows whether the pod is
   * attached to Weave Net. Null if the condition is not set.
   */
  readonly condition: PodCondition | null;
}

export class LocalPodCache implements ReflectorSink {
  readonly #onChange: () => void;
  /** The pods on this node, keyed by UID. */
  #pods = new Map<string, LocalPod>();
  #isComplete = false;

  constructor(onChange: () => void) {
    this.#onChange = onChange;
  }

  get all(): readonly LocalPod[] {
    return [...this.#pods.values()];
  }

  /** Whether the initial list of pods has been received. */
  get isComplete(): boolean {
    return this.#isComplete;
  }

  find(runtimeUid: string): LocalPod | undefined {
    return this.all.find((pod) => pod.runtimeUid === runtimeUid);
  }

  trim(object: unknown): unknown {
    return podSchema.safeParse(object).data ?? object;
  }

  replaceAll(objects: readonly unknown[]): void {
    this.#pods = new Map();
    for (const object of objects) this.#upsert(object);
    this.#isComplete = true;
    this.#onChange();
  }

  set(object: unknown): void {
    this.#upsert(object);
    this.#onChange();
  }

  remove(object: unknown): void {
    const { data } = podSchema.safeParse(object);
    if (data !== undefined) this.#pods.delete(data.metadata.uid);
    this.#onChange();
  }

  #upsert(object: unknown): void {
    const { data } = podSchema.safeParse(object);
    if (data === undefined) return;
    const { metadata, spec, status } = data;
    const { namespace, name, uid, annotations } = metadata;
    const phase = status?.phase ?? '';
    const conditions = status?.conditions ?? [];
    this.#pods.set(uid, {
      namespace,
      name,
      uid,
      hostNetwork: spec.hostNetwork ?? false,
      runtimeUid: getPodRuntimeUid(metadata, annotations?.[STATIC_POD_UID_ANNOTATION]),
      annotation: annotations?.[POD_NETWORK_ANNOTATION],
      isTerminating:
        /^(Succeeded|Failed)$/.test(phase) || (metadata.deletionTimestamp ?? '') !== '',
      hasStarted: phase === 'Running',
      isReady: conditions.some(({ type, status }) => type === 'Ready' && status === 'True'),
      labels: new Map(Object.entries(metadata.labels ?? {})),
      condition: conditions.find(({ type }) => type === POD_NETWORK_ANNOTATION) ?? null,
    });
  }
}
