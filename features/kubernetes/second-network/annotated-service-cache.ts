/**
 * Publishes second-network addresses in cluster DNS. For each annotated headless Service without a
 * selector, every node writes an EndpointSlice with its own pods' addresses. SERVICE.NAMESPACE.svc
 * then resolves to all of the pods, and POD.SERVICE.NAMESPACE.svc to a single pod.
 * Source: kubernetes/dns docs/specification.md; discovery.k8s.io/v1.
 */
import { createHash } from 'node:crypto';
import * as z from 'zod';
import type { ReflectorSink } from '../client/reflector.js';
import { POD_NETWORK_ANNOTATION } from '../client/second-network-annotation.js';
import type { LocalPodWithInterfaces } from './pod-reconciler.js';

/** The API server's limit on the number of endpoints in one EndpointSlice. */
const MAX_ENDPOINTS = 1000;
const MANAGER = 'weave-net';

const serviceSchema = z.object({
  metadata: z.object({
    name: z.string(),
    namespace: z.string(),
    uid: z.string(),
    annotations: z.object({ [POD_NETWORK_ANNOTATION]: z.string().optional() }).nullish(),
  }),
  spec: z.object({ publishNotReadyAddresses: z.boolean().nullish() }).nullish(),
});

export interface AnnotatedService {
  readonly namespace: string;
  readonly name: string;
  readonly uid: string;
  /** The labels that select the Service's pods. */
  readonly selectorLabels: readonly (readonly [string, string])[];
  /** Whether the Service sets `publishNotReadyAddresses`. */
  readonly publishesNotReadyAddresses: boolean;
}

/** A cache of the Kubernetes Services that have the `weave.works/network` annotation. */
export class AnnotatedServiceCache implements ReflectorSink {
  readonly #onChange: () => void;
  /** The annotated Services, keyed by UID. The size is limited by the reflector's MAX_OBJECTS. */
  #services = new Map<string, AnnotatedService>();
  #isComplete = false;

  constructor(onChange: () => void) {
    this.#onChange = onChange;
  }

  get all(): readonly AnnotatedService[] {
    return [...this.#services.values()];
  }

  /** Whether the initial list of Services has been received. */
  get isComplete(): boolean {
    return this.#isComplete;
  }

  trim(object: unknown): unknown {
    return serviceSchema.safeParse(object).data ?? null;
  }

  replaceAll(objects: readonly unknown[]): void {
    this.#isComplete = true;
    this.#services = new Map(
      objects.flatMap(parseService).map((service) => [service.uid, service]),
    );
    this.#onChange();
  }

  set(object: unknown): void {
    const [service] = parseService(object);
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

/**
 * Parses a Kubernetes Service object, and returns it as a one-element array. Returns an empty array
 * if the Service does not enable Weave Net through the `weave.works/network` annotation.
 */
function parseService(object: unknown): AnnotatedService[] {
  const { data } = serviceSchema.safeParse(object);
  const text = data?.metadata.annotations?.[POD_NETWORK_ANNOTATION]?.trim();
  if (data === undefined || !text || /^(false|no|off)$/i.test(text)) return [];
  const { namespace, name, uid } = data.metadata;
  const selectors = /^true$/i.test(text) ? [] : text.split(/[\s,]+/);
  const selectorLabels = selectors.map((selector): [string, string] => {
    const [key = '', ...value] = selector.split('=');
    return [key, value.join('=')];
  });
  const publishesNotReadyAddresses = data.spec?.publishNotReadyAddresses ?? false;
  return [{ namespace, name, uid, selectorLabels, publishesNotReadyAddresses }];
}

const shortHash = (text: string): string =>
  createHash('sha256').update(text).digest('hex').slice(0, 10);

/**
 * Returns the `key=value` label that marks a node's EndpointSlices. The node name is hashed because
 * it may be too long for a label value.
 */
export const formatEndpointSliceNodeLabel = (node: string): string =>
  `${POD_NETWORK_ANNOTATION}-node=${shortHash(node)}`;

/**
 * Builds the EndpointSlice objects that publish the Weave Net addresses of this node's pods. There
 * is one slice for each combination of Service and IP family that has at least one pod on this
 * node.
 */
export function buildEndpointSlices(
  services: readonly AnnotatedService[],
  pods: readonly LocalPodWithInterfaces[],
  node: { readonly name: string; readonly uid: string },
): ServiceEndpointSlice[] {
  return services.flatMap((service) => {
    const { namespace, selectorLabels } = service;
    const members = pods.filter(
      ({ pod }) =>
        pod.namespace === namespace &&
        selectorLabels.every(([key, value]) => pod.labels.get(key) === value),
    );
    return (['IPv4', 'IPv6'] as const).flatMap((family) => {
      const endpoints = members.flatMap((member) => buildEndpoint(service, member, family));
      return endpoints.length === 0 ? [] : [buildSlice(service, family, endpoints, node)];
    });
  });
}

function buildEndpoint(
  { publishesNotReadyAddresses }: AnnotatedService,
  { pod, interfaces }: LocalPodWithInterfaces,
  family: 'IPv4' | 'IPv6',
) {
  const ips = interfaces.flatMap((podInterface) => podInterface.ips);
  const address = ips.find((ip) => ip.includes(':') === (family === 'IPv6'));
  if (address === undefined) return [];
  const { namespace, name, uid } = pod;
  return [
    {
      addresses: [address],
      conditions: { ready: pod.isReady || publishesNotReadyAddresses },
      // The hostname must be a single DNS label, so omit it if the pod name has dots or is too
      // long.
      ...(/^[a-z0-9-]{1,63}$/.test(name) ? { hostname: name } : {}),
      targetRef: { kind: 'Pod', namespace, name, uid },
    },
  ];
}

function buildSlice(
  { namespace, name }: AnnotatedService,
  addressType: 'IPv4' | 'IPv6',
  endpoints: ReturnType<typeof buildEndpoint>,
  node: { readonly name: string; readonly uid: string },
) {
  const [label = '', value = ''] = formatEndpointSliceNodeLabel(node.name).split('=');
  return {
    apiVersion: 'discovery.k8s.io/v1',
    kind: 'EndpointSlice',
    metadata: {
      namespace,
      name: `${name}-weave-${shortHash(node.name)}-${addressType.toLowerCase()}`,
      labels: {
        'kubernetes.io/service-name': name,
        'endpointslice.kubernetes.io/managed-by': MANAGER,
        [label]: value,
      },
      // Make the node the owner, so that the slice is garbage-collected when the node is deleted.
      ownerReferences: [{ apiVersion: 'v1', kind: 'Node', name: node.name, uid: node.uid }],
    },
    addressType,
    ports: [],
    endpoints: endpoints.slice(0, MAX_ENDPOINTS),
  };
}

export type ServiceEndpointSlice = ReturnType<typeof buildSlice>;
