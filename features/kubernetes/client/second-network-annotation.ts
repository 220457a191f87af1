/**
 * Defines the Kubernetes API for using Weave Net as a secondary pod network. A pod requests an
 * interface with an annotation. Weave Net reports the resulting addresses in a condition in the
 * pod's status.
 *
 * The addresses are deliberately not reported in an annotation. Any user who can edit a pod can
 * change its annotations, and could then claim another pod's address to bypass network policies.
 */

import * as z from 'zod';
import { parseJsonOrNull } from '../../../lib/core/untrusted-text.ts';

/**
 * The key of the annotation with which a pod requests Weave Net as an additional network. The same
 * string is the type of the pod condition that reports the result. Pods can use that condition as a
 * readiness gate.
 */
export const POD_NETWORK_ANNOTATION = 'weave.works/network';
/**
 * The name that refers to the Weave Net network in network policies and in Multus network
 * attachment definitions.
 */
export const NETWORK_NAME = 'weave';

/** A pod's interface, in the format of `k8s.v1.cni.cncf.io/network-status`. */
export interface PodInterface {
  readonly interface: string;
  readonly mac: string;
  /** IP addresses without a prefix length. */
  readonly ips: readonly string[];
}

const interfacesSchema = z.array(
  z.object({ interface: z.string(), mac: z.string(), ips: z.array(z.string()) }),
);

export interface PodCondition {
  readonly type: string;
  readonly status: string;
  readonly reason?: string | null | undefined;
  readonly message?: string | null | undefined;
}

export const buildPodConnectedCondition = (interfaces: readonly PodInterface[]): PodCondition => ({
  type: POD_NETWORK_ANNOTATION,
  status: 'True',
  reason: 'Connected',
  message: JSON.stringify(
    interfaces.map(({ interface: name, mac, ips }) => ({ interface: name, mac, ips })),
  ),
});

/**
 * Builds the status condition for a pod that could not be attached to Weave Net. `problem` becomes
 * the condition's message, which users see in the pod's status.
 */
export const buildPodNotConnectedCondition = (problem: string): PodCondition => ({
  type: POD_NETWORK_ANNOTATION,
  status: 'False',
  reason: 'NotConnected',
  message: problem,
});

/**
 * Returns a pod's Weave Net interfaces, which are stored as JSON in its `weave.works/network`
 * status condition. The result is empty if the pod is not connected or the condition is malformed.
 */
export function parsePodInterfaces(conditions: readonly PodCondition[]): readonly PodInterface[] {
  const condition = conditions.find(({ type }) => type === POD_NETWORK_ANNOTATION);
  if (condition?.status !== 'True') return [];
  return interfacesSchema.safeParse(parseJsonOrNull(condition.message ?? '')).data ?? [];
}
