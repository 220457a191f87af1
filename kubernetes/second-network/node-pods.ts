/** The pods of this node, as the API server has them. */
import { z } from 'zod';
import { conditions, runtimeUidOf, STATIC_POD_UID } from '../client/object-parts.js';
import type { ReflectorSink } from '../client/reflector.js';
import { POD_NETWORK, type PodCondition } from '../client/second-network-annotation.js';

const podSchema = z.object({
  metadata: z.object({
    name: z.string(),
    namespace: z.string(),
    uid: z.string(),
    deletionTimestamp: z.string().nullish(),
    labels: z.record(z.string(), z.string()).nullish(),
    annotations: z
      .object({ [POD_NETWORK]: z.string().optional(), [STATIC_POD_UID]: z.string().optional() })
      .nullish(),
  }),
  spec: z.object({ hostNetwork: z.boolean().nullish() }),
  status: z
    .object({
      phase: z.string().nullish(),
      conditions,
    })
    .nullish(),
});

export interface NodePod {
  readonly namespace: string;
  readonly name: string;
  readonly uid: string;
  /** By which the container runtime knows it; differs from `uid` for static pods. */
  readonly runtimeUid: string;
  /** What it asks of the second network. */
  readonly annotation: string | undefined;
  readonly hostNetwork: boolean;
  /** Its containers have ended, or are about to. */
  readonly isEnding: boolean;
  /** Some container has run. */
  readonly hasStarted: boolean;
  readonly isReady: boolean;
  readonly labels: ReadonlyMap<string, string>;
  /** What its status says about the second network; null: nothing. */
  readonly condition: PodCondition | null;
}

export interface NodePodsEvents {
  changed(): void;
  /** The list may be out of date. @param reason null: it is up to date again. */
  failing(reason: string | null): void;
}

export class NodePods implements ReflectorSink {
  readonly #events: NodePodsEvents;
  /** By uid. BOUNDED by the pods of a node. */
  #pods = new Map<string, NodePod>();
  #isComplete = false;

  constructor(events: NodePodsEvents) {
    this.#events = events;
  }

  get all(): readonly NodePod[] {
    return [...this.#pods.values()];
  }

  /** Whether all have been read once. */
  get isComplete(): boolean {
    return this.#isComplete;
  }

  /** @param runtimeUid as the container runtime has it. */
  find(runtimeUid: string): NodePod | undefined {
    return this.all.find((pod) => pod.runtimeUid === runtimeUid);
  }

  trim(object: unknown): unknown {
    return podSchema.safeParse(object).data ?? object;
  }

  replaceAll(objects: readonly unknown[]): void {
    this.#pods = new Map();
    for (const object of objects) this.#take(object);
    this.#isComplete = true;
    this.#events.changed();
  }

  set(object: unknown): void {
    this.#take(object);
    this.#events.changed();
  }

  remove(object: unknown): void {
    const { data } = podSchema.safeParse(object);
    if (data !== undefined) this.#pods.delete(data.metadata.uid);
    this.#events.changed();
  }

  failing(reason: string | null): void {
    this.#events.failing(reason);
  }

  #take(object: unknown): void {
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
      runtimeUid: runtimeUidOf(uid, annotations?.[STATIC_POD_UID]),
      annotation: annotations?.[POD_NETWORK],
      isEnding: /^(Succeeded|Failed)$/.test(phase) || (metadata.deletionTimestamp ?? '') !== '',
      hasStarted: phase === 'Running',
      isReady: conditions.some(({ type, status }) => type === 'Ready' && status === 'True'),
      labels: new Map(Object.entries(metadata.labels ?? {})),
      condition: conditions.find(({ type }) => type === POD_NETWORK) ?? null,
    });
  }
}
