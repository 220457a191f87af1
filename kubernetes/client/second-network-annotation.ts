/**
 * How pods ask for an interface on the second network, and how others learn what they got: by an
 * annotation of the pod, and by a condition in its status. The status can only be changed by who
 * runs the pod, while whoever may edit it could claim a foreign address in an annotation, and pass
 * network policies with it.
 */
import { z } from 'zod';

/**
 * The annotation, and the type of the condition. A pod may name it as one of its readiness gates.
 */
export const POD_NETWORK = 'weave.works/network';
/** As policies and definitions for Multus name it. */
export const NETWORK_NAME = 'weave';

/** In the form of `k8s.v1.cni.cncf.io/network-status`. */
export interface PodInterface {
  readonly interface: string;
  readonly mac: string;
  /** Without prefix. */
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

export const connectedCondition = (interfaces: readonly PodInterface[]): PodCondition => ({
  type: POD_NETWORK,
  status: 'True',
  reason: 'Connected',
  message: JSON.stringify(
    interfaces.map(({ interface: name, mac, ips }) => ({ interface: name, mac, ips })),
  ),
});

/** @param fault a sentence for the pod's owner. */
export const refusedCondition = (fault: string): PodCondition => ({
  type: POD_NETWORK,
  status: 'False',
  reason: 'NotConnected',
  message: fault,
});

/** @returns none if the pod isn't connected, or the condition is malformed. */
export function interfacesIn(conditions: readonly PodCondition[]): readonly PodInterface[] {
  const told = conditions.find(({ type }) => type === POD_NETWORK);
  if (told?.status !== 'True') return [];
  try {
    return interfacesSchema.parse(JSON.parse(told.message ?? ''));
  } catch {
    return [];
  }
}
