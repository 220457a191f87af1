/**
 * Names of pods in the cluster's own DNS: for a headless Service without selector that has our
 * annotation, each node writes an EndpointSlice with the addresses that its pods have on this
 * network. Then SERVICE.NAMESPACE.svc gives all of them, and POD.SERVICE.NAMESPACE.svc one.
 * Source: kubernetes/dns docs/specification.md; discovery.k8s.io/v1.
 */
import { createHash } from 'node:crypto';
import { z } from 'zod';
import type { ReflectorSink } from '../client/reflector.js';
import { POD_NETWORK } from '../client/second-network-annotation.js';
import type { ConnectedNodePod } from './pod-tasks.js';

/** Of the API server, for endpoints in one slice. */
const MAX_ENDPOINTS = 1000;
const MANAGER = 'weave-net';

const serviceSchema = z.object({
  metadata: z.object({
    name: z.string(),
    namespace: z.string(),
    uid: z.string(),
    annotations: z.object({ [POD_NETWORK]: z.string().optional() }).nullish(),
  }),
  spec: z.object({ publishNotReadyAddresses: z.boolean().nullish() }).nullish(),
});

export interface NamedService {
  readonly namespace: string;
  readonly name: string;
  readonly uid: string;
  /** Pods with these labels belong to it. */
  readonly labels: readonly (readonly [string, string])[];
  /** `publishNotReadyAddresses` */
  readonly areAllReady: boolean;
}

/** Services with the annotation. */
export class NamedServices implements ReflectorSink {
  readonly #onChange: () => void;
  /** By uid. BOUNDED by the reflector. */
  #services = new Map<string, NamedService>();
  readonly failing: ReflectorSink['failing'];

  constructor(onChange: () => void, failing: ReflectorSink['failing']) {
    this.#onChange = onChange;
    this.failing = failing;
  }

  get all(): readonly NamedService[] {
    return [...this.#services.values()];
  }

  trim(object: unknown): unknown {
    return serviceSchema.safeParse(object).data ?? null;
  }

  replaceAll(objects: readonly unknown[]): void {
    const before = this.#services.size;
    this.#services = new Map(objects.flatMap(serviceOf).map((one) => [one.uid, one]));
    if (before + this.#services.size > 0) this.#onChange();
  }

  set(object: unknown): void {
    const [service] = serviceOf(object);
    if (service === undefined) this.remove(object);
    else {
      this.#services.set(service.uid, service);
      this.#onChange();
    }
  }

  remove(object: unknown): void {
    const uid = serviceSchema.safeParse(object).data?.metadata.uid ?? '';
    if (this.#services.delete(uid)) this.#onChange();
  }
}

/** @returns nothing for a service without the annotation. */
function serviceOf(object: unknown): NamedService[] {
  const { data } = serviceSchema.safeParse(object);
  const text = data?.metadata.annotations?.[POD_NETWORK]?.trim();
  if (data === undefined || !text || /^(false|no|off)$/i.test(text)) return [];
  const { namespace, name, uid } = data.metadata;
  const words = /^true$/i.test(text) ? [] : text.split(/[\s,]+/);
  const labels = words.map((word): [string, string] => {
    const [key = '', ...value] = word.split('=');
    return [key, value.join('=')];
  });
  const areAllReady = data.spec?.publishNotReadyAddresses ?? false;
  return [{ namespace, name, uid, labels, areAllReady }];
}

const digestOf = (text: string): string =>
  createHash('sha256').update(text).digest('hex').slice(0, 10);

/** By which a node finds its own slices. A name may be too long for a label. */
export const nodeLabel = (node: string): string => `${POD_NETWORK}-node=${digestOf(node)}`;

/**
 * @returns the EndpointSlices that this node has to have, each for a server-side apply: one for a
 *   service and a family of addresses, if it has pods for it.
 */
export function slicesOf(
  services: readonly NamedService[],
  pods: readonly ConnectedNodePod[],
  node: { readonly name: string; readonly uid: string },
): ServiceSlice[] {
  return services.flatMap((service) => {
    const { namespace, labels } = service;
    const members = pods.filter(
      ({ pod }) =>
        pod.namespace === namespace &&
        labels.every(([key, value]) => pod.labels.get(key) === value),
    );
    return (['IPv4', 'IPv6'] as const).flatMap((family) => {
      const endpoints = members.flatMap((member) => endpointOf(service, member, family));
      return endpoints.length === 0 ? [] : [sliceWith(service, family, endpoints, node)];
    });
  });
}

function endpointOf(
  { areAllReady }: NamedService,
  { pod, interfaces }: ConnectedNodePod,
  family: 'IPv4' | 'IPv6',
) {
  const ips = interfaces.flatMap((one) => one.ips);
  const address = ips.find((ip) => ip.includes(':') === (family === 'IPv6'));
  if (address === undefined) return [];
  const { namespace, name, uid } = pod;
  return [
    {
      addresses: [address],
      conditions: { ready: pod.isReady || areAllReady },
      // A name with dots is none for a host.
      ...(/^[a-z0-9-]{1,63}$/.test(name) ? { hostname: name } : {}),
      targetRef: { kind: 'Pod', namespace, name, uid },
    },
  ];
}

function sliceWith(
  { namespace, name }: NamedService,
  addressType: 'IPv4' | 'IPv6',
  endpoints: ReturnType<typeof endpointOf>,
  node: { readonly name: string; readonly uid: string },
) {
  const [label = '', value = ''] = nodeLabel(node.name).split('=');
  return {
    apiVersion: 'discovery.k8s.io/v1',
    kind: 'EndpointSlice',
    metadata: {
      namespace,
      name: `${name}-weave-${digestOf(node.name)}-${addressType.toLowerCase()}`,
      labels: {
        'kubernetes.io/service-name': name,
        'endpointslice.kubernetes.io/managed-by': MANAGER,
        [label]: value,
      },
      // It goes with the node.
      ownerReferences: [{ apiVersion: 'v1', kind: 'Node', name: node.name, uid: node.uid }],
    },
    addressType,
    ports: [],
    endpoints: endpoints.slice(0, MAX_ENDPOINTS),
  };
}

export type ServiceSlice = ReturnType<typeof sliceWith>;
