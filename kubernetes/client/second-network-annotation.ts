/**
 * Defines how a pod requests an interface on the second network, and how the result is published.
 * The request is an annotation, and the result is a condition in the pod's status. The result is
 * not an annotation, because any user who can edit the pod could then claim another pod's address
 * and bypass network policies.
 */
import { z } from 'zod';

/**
 * The annotation key with which a pod requests an interface on the second network. It is also the
 * type of the resulting status condition, which a pod can use as a readiness gate.
 */
export const POD_NETWORK_ANNOTATION = 'weave.works/network';
/** The network's name in policies and in Multus network attachment definitions. */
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

export const buildConnectedCondition = (interfaces: readonly PodInterface[]): PodCondition => ({
  type: POD_NETWORK_ANNOTATION,
  status: 'True',
  reason: 'Connected',
  message: JSON.stringify(
    interfaces.map(({ interface: name, mac, ips }) => ({ interface: name, mac, ips })),
  ),
});

/**
 * Builds the condition for a pod that could not be connected. `problem` is shown to the pod's
 * owner.
 */
export const buildNotConnectedCondition = (problem: string): PodCondition => ({
  type: POD_NETWORK_ANNOTATION,
  status: 'False',
  reason: 'NotConnected',
  message: problem,
});

/**
 * Returns the interfaces listed in a pod's condition. The result is empty if the pod is not
 * connected or the condition is malformed.
 */
export function parsePodInterfaces(conditions: readonly PodCondition[]): readonly PodInterface[] {
  const condition = conditions.find(({ type }) => type === POD_NETWORK_ANNOTATION);
  if (condition?.status !== 'True') return [];
  try {
    return interfacesSchema.parse(JSON.parse(condition.message ?? ''));
  } catch {
    return [];
  }
}
