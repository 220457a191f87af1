/** A cache of this node's pods, fed by a watch on the API server. */
import * as z from 'zod';
import {
  conditionsSchema,
  getPodRuntimeUid,
  isConditionTrue,
  STATIC_POD_UID_ANNOTATION,
  stringMapSchema,
} from '../client/object-fields.ts';
import type { ReflectorSink } from '../client/reflector.ts';
import { POD_NETWORK_ANNOTATION, type PodCondition } from '../client/second-network-annotation.ts';

export const identitySchema = z.object({
  name: z.string(),
  namespace: z.string(),
  uid: z.string(),
});
const podSchema = z.object({
  metadata: identitySchema.extend({
    deletionTimestamp: z.string().nullish(),
    labels: stringMapSchema,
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
type PodObject = z.infer<typeof podSchema>;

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

/** Keeps the parsed objects of a watch. The size is limited by the reflector's MAX_OBJECTS. */
export abstract class ObjectCache<Raw extends { metadata: { uid: string } }, Parsed>
  implements ReflectorSink
{
  readonly #onChange: () => void;
  readonly #byUid = new Map<string, Parsed>();
  /** Whether the initial list has been received. */
  isComplete = false;
  protected abstract readonly schema: z.ZodType<Raw>;

  constructor(onChange: () => void) {
    this.#onChange = onChange;
  }

  /** Converts a valid object. Returns null if it does not belong in the cache. */
  protected abstract parse(object: Raw): Parsed | null;

  get all(): readonly Parsed[] {
    return [...this.#byUid.values()];
  }

  trim(object: unknown): Raw | null {
    return this.schema.safeParse(object).data ?? null;
  }

  replaceAll(objects: readonly unknown[]): void {
    this.#byUid.clear();
    for (const object of objects) this.#upsert(object);
    this.isComplete = true;
    this.#onChange();
  }

  set(object: unknown): void {
    if (this.#upsert(object)) this.#onChange();
  }

  remove(object: unknown): void {
    if (this.#byUid.delete(this.trim(object)?.metadata.uid ?? '')) this.#onChange();
  }

  /** Stores an object. Returns whether the cache may have changed. */
  #upsert(object: unknown): boolean {
    const raw = this.trim(object);
    if (raw === null) return false;
    const parsed = this.parse(raw);
    if (parsed === null) return this.#byUid.delete(raw.metadata.uid);
    this.#byUid.set(raw.metadata.uid, parsed);
    return true;
  }
}

export class LocalPodCache extends ObjectCache<PodObject, LocalPod> {
  protected readonly schema = podSchema;

  protected parse({ metadata, spec, status }: PodObject): LocalPod {
    const { namespace, name, uid, annotations } = metadata;
    const phase = status?.phase ?? '';
    const conditions = status?.conditions ?? [];
    return {
      namespace,
      name,
      uid,
      hostNetwork: spec.hostNetwork ?? false,
      runtimeUid: getPodRuntimeUid(metadata, annotations?.[STATIC_POD_UID_ANNOTATION]),
      annotation: annotations?.[POD_NETWORK_ANNOTATION],
      isTerminating:
        /^(Succeeded|Failed)$/.test(phase) || (metadata.deletionTimestamp ?? '') !== '',
      hasStarted: phase === 'Running',
      isReady: isConditionTrue(conditions, 'Ready'),
      labels: new Map(Object.entries(metadata.labels ?? {})),
      condition: conditions.find(({ type }) => type === POD_NETWORK_ANNOTATION) ?? null,
    };
  }

  find(runtimeUid: string): LocalPod | undefined {
    return this.all.find((pod) => pod.runtimeUid === runtimeUid);
  }
}
