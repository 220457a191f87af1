/**
 * Publishes second-network addresses in cluster DNS. For each annotated headless Service without a
 * selector, every node writes an EndpointSlice with its own pods' addresses. SERVICE.NAMESPACE.svc
 * then resolves to all of the pods, and POD.SERVICE.NAMESPACE.svc to a single pod.
 * Source: kubernetes/dns docs/specification.md; discovery.k8s.io/v1.
 */

import { hash } from 'node:crypto';
import * as z from 'zod';
import { ignoreStatus, type JsonClient, listItems } from '../client/client.ts';
import { POD_NETWORK_ANNOTATION } from '../client/second-network-annotation.ts';
import { identitySchema, ObjectCache } from './local-pod-cache.ts';
import { MAX_CONCURRENT_API_REQUESTS, runWithConcurrencyLimit } from './pod-api.ts';
import type { LocalPodWithInterfaces } from './pod-reconciler.ts';

/** The API server's limit on the number of endpoints in one EndpointSlice. */
const MAX_ENDPOINTS = 1000;
const MANAGER = 'weave-net';
const GROUP = '/apis/discovery.k8s.io/v1';
const UNKNOWN_CONTENT = '';

const sliceSchema = z.object({ metadata: identitySchema.omit({ uid: true }) });
const serviceSchema = z.object({
  metadata: identitySchema.extend({
    annotations: z.object({ [POD_NETWORK_ANNOTATION]: z.string().optional() }).nullish(),
  }),
  spec: z.object({ publishNotReadyAddresses: z.boolean().nullish() }).nullish(),
});
type ServiceObject = z.infer<typeof serviceSchema>;

interface AnnotatedService {
  readonly namespace: string;
  readonly name: string;
  /** The labels that select the Service's pods. */
  readonly selectorLabels: readonly (readonly [string, string])[];
  /** Whether the Service sets `publishNotReadyAddresses`. */
  readonly publishesNotReadyAddresses: boolean;
}

/** A cache of the Kubernetes Services that have the `weave.works/network` annotation. */
export class AnnotatedServiceCache extends ObjectCache<ServiceObject, AnnotatedService> {
  protected readonly schema = serviceSchema;

  protected parse({ metadata, spec }: ServiceObject): AnnotatedService | null {
    const { namespace, name, annotations } = metadata;
    const text = annotations?.[POD_NETWORK_ANNOTATION]?.trim();
    if (!text || /^(false|no|off)$/i.test(text)) return null;
    const selectors = /^true$/i.test(text) ? [] : text.split(/[\s,]+/);
    const selectorLabels = selectors.map((selector): [string, string] => {
      const [key = '', ...value] = selector.split('=');
      return [key, value.join('=')];
    });
    const publishesNotReadyAddresses = spec?.publishNotReadyAddresses ?? false;
    return { namespace, name, selectorLabels, publishesNotReadyAddresses };
  }
}

const shortHash = (text: string): string => hash('sha256', text).slice(0, 10);

/**
 * The label that marks a node's EndpointSlices. Its value is a hash of the node name, which may
 * itself be too long for a label value.
 */
const NODE_LABEL = `${POD_NETWORK_ANNOTATION}-node`;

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
  return {
    apiVersion: 'discovery.k8s.io/v1',
    kind: 'EndpointSlice',
    metadata: {
      namespace,
      name: `${name}-weave-${shortHash(node.name)}-${addressType.toLowerCase()}`,
      labels: {
        'kubernetes.io/service-name': name,
        'endpointslice.kubernetes.io/managed-by': MANAGER,
        [NODE_LABEL]: shortHash(node.name),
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

const slicePath = ({ namespace, name }: { readonly namespace: string; readonly name: string }) =>
  `${GROUP}/namespaces/${encodeURIComponent(namespace)}/endpointslices/${encodeURIComponent(name)}`;

/**
 * Writes and deletes this node's EndpointSlices. A call that fails with an API error can safely be
 * retried.
 */
export class EndpointSliceWriter {
  readonly #client: JsonClient;
  readonly #nodeName: string;
  /**
   * The JSON last written for each slice, keyed by API path. Null until the existing slices have
   * been listed.
   */
  #writtenSlices: Map<string, string> | null = null;

  constructor(client: JsonClient, nodeName: string) {
    this.#client = client;
    this.#nodeName = nodeName;
  }

  /**
   * Creates or updates the given EndpointSlices, and deletes all other slices that this node has
   * created. If one request fails, for example because of a namespace quota, the remaining slices
   * are still processed.
   */
  async write(slices: readonly ServiceEndpointSlice[]): Promise<void> {
    const written = await this.#listOwnSlices();
    const wanted = new Map(slices.map((slice) => [slicePath(slice.metadata), slice]));
    const paths = [...new Set([...wanted.keys(), ...written.keys()])];
    await runWithConcurrencyLimit(paths, MAX_CONCURRENT_API_REQUESTS, async (path) => {
      const value = wanted.get(path);
      if (value !== undefined && written.get(path) === JSON.stringify(value)) return;
      // A request that fails may still have taken effect.
      written.set(path, UNKNOWN_CONTENT);
      if (value === undefined) {
        await this.#delete(path);
        written.delete(path);
      } else {
        await this.#apply(path, value);
        written.set(path, JSON.stringify(value));
      }
    });
  }

  async #apply(path: string, value: ServiceEndpointSlice): Promise<void> {
    await this.#client.requestJson({
      method: 'PATCH',
      path,
      permission: 'patch endpointslices',
      query: new URLSearchParams({ fieldManager: 'weave-net', force: 'true' }),
      body: { type: 'application/apply-patch+yaml', value },
    });
  }

  async #delete(path: string): Promise<void> {
    const call = { method: 'DELETE', path, permission: 'delete endpointslices' } as const;
    await this.#client.requestJson(call).catch(ignoreStatus(404));
  }

  async #listOwnSlices(): Promise<Map<string, string>> {
    if (this.#writtenSlices !== null) return this.#writtenSlices;
    const slices = await listItems(this.#client, sliceSchema, `${GROUP}/endpointslices`, {
      labelSelector: `${NODE_LABEL}=${shortHash(this.#nodeName)}`,
    });
    const paths = slices.map(({ metadata }) => slicePath(metadata));
    this.#writtenSlices = new Map(paths.map((path) => [path, UNKNOWN_CONTENT]));
    return this.#writtenSlices;
  }
}
