/**
 * Predicts whether the scheduler and the kubelet can admit a pod to a node without evicting another
 * pod.
 * Source: Kubernetes documentation, "Resource Management for Pods and Containers", "Sidecar
 * Containers" and "Pod Overhead".
 */
import * as z from 'zod';

/** Maps resource names to quantities, for example `{ cpu: '50m' }`. */
export const quantitiesSchema = z.record(z.string(), z.string()).nullish();
type Quantities = z.infer<typeof quantitiesSchema>;

const resourcesSchema = z.object({ requests: quantitiesSchema }).nullish();
const containerSchema = z.object({
  name: z.string(),
  restartPolicy: z.string().nullish(),
  resources: resourcesSchema,
  ports: z.array(z.object({ hostPort: z.number().nullish(), protocol: z.string() })).nullish(),
});
const statusesSchema = z
  .array(z.object({ name: z.string(), resources: resourcesSchema }))
  .nullish();

/** The fields of a pod that determine how much of a node it uses. */
export const podUsageSchema = z.object({
  spec: z.object({
    containers: z.array(containerSchema),
    initContainers: z.array(containerSchema).nullish(),
    resources: resourcesSchema,
    overhead: quantitiesSchema,
  }),
  status: z.object({ containerStatuses: statusesSchema, initContainerStatuses: statusesSchema }),
});
export type PodUsage = z.infer<typeof podUsageSchema>;

const SUFFIX_FACTORS: Readonly<Record<string, number>> = {
  ...{ n: 1e-9, u: 1e-6, m: 1e-3, k: 1e3, M: 1e6, G: 1e9, T: 1e12, P: 1e15, E: 1e18 },
  ...{ Ki: 2 ** 10, Mi: 2 ** 20, Gi: 2 ** 30, Ti: 2 ** 40, Pi: 2 ** 50, Ei: 2 ** 60 },
};

/** Returns the quantity of a resource in thousandths of its unit, or 0 if it is not listed. */
function milliOf(quantities: Quantities, resource: string): number {
  const [, number = '0', suffix = ''] =
    /^(.*?)([a-zA-Z]*)$/.exec(quantities?.[resource] ?? '0') ?? [];
  return Math.round(Number(number) * (SUFFIX_FACTORS[suffix] ?? 1) * 1000);
}

const allContainers = ({ spec }: PodUsage) => [...(spec.initContainers ?? []), ...spec.containers];

/** Returns how much of a resource is reserved for a pod, in thousandths of its unit. */
function requestOf({ spec, status }: PodUsage, resource: string): number {
  if (resource === 'pods') return 1000;
  const statuses = [...(status.initContainerStatuses ?? []), ...(status.containerStatuses ?? [])];
  // While a container is being resized, the larger of its old and new requests is reserved.
  const ofContainer = ({ name, resources }: z.infer<typeof containerSchema>): number =>
    Math.max(
      milliOf(resources?.requests, resource),
      milliOf(statuses.find((status) => status.name === name)?.resources?.requests, resource),
    );
  let running = 0;
  let initPeak = 0;
  for (const container of spec.initContainers ?? []) {
    initPeak = Math.max(initPeak, running + ofContainer(container));
    // A sidecar keeps running, whereas other init containers exit before the next one starts.
    if (container.restartPolicy === 'Always') running += ofContainer(container);
  }
  for (const container of spec.containers) running += ofContainer(container);
  const podLevel = milliOf(spec.resources?.requests, resource);
  return Math.max(running, initPeak, podLevel) + milliOf(spec.overhead, resource);
}

const hostPortsOf = (pod: PodUsage): readonly string[] =>
  allContainers(pod).flatMap(({ ports }) =>
    (ports ?? []).flatMap(({ hostPort, protocol }) =>
      hostPort ? `host port ${hostPort}/${protocol}` : [],
    ),
  );

/**
 * Returns the resources and host ports that a node lacks for a pod. The list is empty if the pod
 * fits.
 * @param residents The node's pods, including terminating pods but not finished ones.
 * @param allocatable The node's `status.allocatable`.
 */
export function findShortages(
  pod: PodUsage,
  residents: readonly PodUsage[],
  allocatable: Quantities,
): readonly string[] {
  const requests = [pod.spec, ...allContainers(pod)].map(({ resources }) => resources?.requests);
  const names = [pod.spec.overhead, ...requests].flatMap((quantities) =>
    Object.keys(quantities ?? {}),
  );
  const isShort = (resource: string): boolean => {
    const wanted = requestOf(pod, resource);
    const used = residents.reduce((sum, resident) => sum + requestOf(resident, resource), 0);
    return wanted > 0 && used + wanted > milliOf(allocatable, resource);
  };
  const usedPorts = new Set(residents.flatMap(hostPortsOf));
  return [
    ...[...new Set(['pods', ...names])].filter(isShort),
    ...hostPortsOf(pod).filter((port) => usedPorts.has(port)),
  ];
}
