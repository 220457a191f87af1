/** Schemas and helpers for Kubernetes object fields that several modules read. */
import * as z from 'zod';
import { formatPodId, isStaticPodUid } from '../../../lib/api/cni-endpoint.ts';
import { type Cidr, parseCidr } from '../../../lib/core/ip.ts';
import { createValidatorFromParser } from '../../../lib/core/untrusted-text.ts';

/**
 * The key of the Node annotation in which each node publishes the IP address of its bridge. This is
 * the source address of traffic from the node itself to pods on other nodes.
 *
 * The ValidatingAdmissionPolicy `weave-net` prevents a Weave Net pod from changing this annotation
 * on another node.
 */
export const BRIDGE_ADDRESS_ANNOTATION = 'weave-net/bridge-address';

/**
 * The Node condition that is true while the node's router reaches no other node. Its message
 * contains the node's boot ID, because a condition survives a reboot.
 */
export const ISOLATED_CONDITION = 'WeaveNetIsolated';

/**
 * The annotation that contains the UID which the kubelet assigned to a static pod. It is set on the
 * mirror pod, which is the object that represents the static pod in the API server.
 */
export const STATIC_POD_UID_ANNOTATION = 'kubernetes.io/config.mirror';

/**
 * Returns the ID (see `formatPodId`) of a pod in the API server.
 * Any user who can create pods can forge the annotation, but the result then contains the forger's
 * own namespace and name, and matches no other pod.
 * @param annotation The value of `STATIC_POD_UID_ANNOTATION`.
 */
export function getPodRuntimeUid(
  { uid, namespace, name }: Parameters<typeof formatPodId>[0],
  annotation: unknown,
): string {
  const isStatic = typeof annotation === 'string' && isStaticPodUid(annotation);
  return formatPodId({ uid: isStatic ? annotation : uid, namespace, name });
}

/** The schema of `status.conditions`. */
export const conditionsSchema = z
  .array(
    z.object({
      type: z.string(),
      status: z.string(),
      reason: z.string().nullish(),
      message: z.string().nullish(),
      lastTransitionTime: z.string().nullish(),
    }),
  )
  .nullish();

/** Parses CIDRs and single addresses. Invalid entries are ignored. */
export const parseCidrs = (texts: readonly string[]): Cidr[] =>
  texts
    .map((text) => (text.includes('/') ? text : `${text}/${text.includes(':') ? 128 : 32}`))
    .filter(createValidatorFromParser(parseCidr))
    .map(parseCidr);

/** Returns the current time in the format of Kubernetes timestamps. */
export const formatNow = (): string => new Date().toISOString().replace(/\.\d+Z$/, 'Z');

export const podsPath = (namespace: string): string =>
  `/api/v1/namespaces/${encodeURIComponent(namespace)}/pods`;

export const isConditionTrue = (
  conditions: z.infer<typeof conditionsSchema>,
  wanted: string,
): boolean => (conditions ?? []).some(({ type, status }) => type === wanted && status === 'True');

/** The schema of labels, annotations and other optional maps of strings. */
export const stringMapSchema = z.record(z.string(), z.string()).nullish();
