/**
 * Asks the API server whether kube-proxy or a host port translates a destination, and to which
 * backends. Nothing is cached, because only `weave npc explain` and `weave trace` need the answer.
 * Source: Kubernetes, "Virtual IPs and Service Proxies"; the CNI portmap plugin.
 */
import * as z from 'zod';
import type { PortSpec } from '../../../lib/api/network-policy-endpoints.ts';
import { cidrContains, type Ip, ipFamily, parseCidr, parseIpOrNull } from '../../../lib/core/ip.ts';
import { hasStatus, type JsonClient } from '../client/client.ts';
import { stringMapSchema } from '../client/object-fields.ts';
import { isSubjectToPolicies, type Node, namespacedName } from './compiler/cluster-objects.ts';
import type { ClusterState } from './compiler/cluster-state.ts';

const PAGE_SIZE = 500;
/** Time limit for all requests of one lookup. It is shorter than the CLI's own timeout. */
const LOOKUP_TIMEOUT_MS = 6000;
const SERVICE_NAME_LABEL = 'kubernetes.io/service-name';
/** kube-proxy ignores the Services that have this label. */
const PROXY_NAME_LABEL = 'service.kubernetes.io/service-proxy-name';

export interface Backend {
  readonly address: Ip;
  readonly port: number;
  readonly nodeName: string | null;
  /** Whether the backend is ready. If not, it is terminating but still serving. */
  readonly isReady: boolean;
}

/** An address and port that nodes translate to those of a backend. */
export interface Frontend {
  readonly kind: 'cluster IP' | 'external IP' | 'load balancer address' | 'node port' | 'host port';
  /** The object that defines the frontend, such as `the Service shop/db`. */
  readonly owner: string;
  readonly port: number;
  readonly backends: readonly Backend[];
  /** Whether the traffic policy that applies to this kind of frontend is `Local`. */
  readonly isLocal: boolean;
  /** Whether the Service has `loadBalancerSourceRanges` that apply to this frontend. */
  readonly hasSourceRanges: boolean;
  /** Whether something other than kube-proxy forwards the connections. */
  readonly hasOtherProxy: boolean;
}

export interface FrontendLookup {
  readonly frontends: readonly Frontend[];
  /** Why no Service accepts the connection, if the address is reserved for Services. */
  readonly miss: { readonly reason: string; readonly isClusterIp: boolean } | null;
}

export interface Destination {
  readonly address: Ip;
  /** The node that has the address, if any. */
  readonly node: Node | null;
  readonly port: PortSpec;
}

const list = <T extends z.ZodType>(item: T) =>
  z
    .array(item)
    .nullish()
    .transform((items) => items ?? []);
const metadata = z.object({
  name: z.string(),
  namespace: z.string().default(''),
  labels: stringMapSchema,
});
const portFields = { name: z.string().default(''), protocol: z.string().default('TCP') };

const pageSchema = z.object({
  metadata: z.object({ continue: z.string().default('') }),
  items: list(z.unknown()),
});
const serviceSchema = z.object({
  metadata,
  spec: z.object({
    clusterIPs: list(z.string()),
    externalIPs: list(z.string()),
    ports: list(z.object({ ...portFields, port: z.number(), nodePort: z.number().nullish() })),
    internalTrafficPolicy: z.string().nullish(),
    externalTrafficPolicy: z.string().nullish(),
    loadBalancerSourceRanges: list(z.string()),
  }),
  status: z
    .object({
      loadBalancer: z
        .object({
          ingress: list(z.object({ ip: z.string().default(''), ipMode: z.string().nullish() })),
        })
        .nullish(),
    })
    .nullish(),
});
const flag = z.boolean().nullish();
const sliceSchema = z.object({
  metadata,
  ports: list(z.object({ ...portFields, port: z.number().nullish() })),
  endpoints: list(
    z.object({
      addresses: list(z.string()),
      nodeName: z.string().nullish(),
      conditions: z.object({ ready: flag, serving: flag, terminating: flag }).nullish(),
    }),
  ),
});
const containerPortSchema = z.object({
  ...portFields,
  containerPort: z.number(),
  hostPort: z.number().nullish(),
  hostIP: z.string().default(''),
});
const podSchema = z.object({
  metadata,
  spec: z.object({ containers: list(z.object({ ports: list(containerPortSchema) })) }),
});
const rangeSchema = z.object({ spec: z.object({ cidrs: list(z.string()) }) });

type Service = z.infer<typeof serviceSchema>;
type Lister = <T>(
  path: string,
  schema: z.ZodType<T>,
  query?: Record<string, string>,
) => AsyncGenerator<T>;

/** Returns a function that lists objects, and keeps only one page of them in memory. */
function createLister(client: JsonClient): Lister {
  const signal = AbortSignal.timeout(LOOKUP_TIMEOUT_MS);
  return async function* (path, schema, selectors = {}) {
    const permission = `list ${path.split('/').at(-1)}`;
    const query = new URLSearchParams({ ...selectors, limit: `${PAGE_SIZE}` });
    do {
      const reply = await client.requestJson({ method: 'GET', path, permission, query, signal });
      const page = pageSchema.parse(reply);
      for (const item of page.items) yield schema.parse(item);
      query.set('continue', page.metadata.continue);
    } while (query.get('continue') !== '');
  };
}

/**
 * Finds the Services and host ports that claim a destination.
 * @throws {Error} If the API server refuses a request or does not answer in time.
 */
export async function findFrontends(
  client: JsonClient,
  cluster: ClusterState,
  destination: Destination,
): Promise<FrontendLookup> {
  const listAll = createLister(client);
  const { address, node, port } = destination;
  const frontends = await findHostPorts(listAll, cluster, destination);
  let miss: FrontendLookup['miss'] = null;
  for await (const service of listAll('/api/v1/services', serviceSchema)) {
    const { spec } = service;
    const owner = `the Service ${namespacedName(service.metadata)}`;
    const addressKind = classifyAddress(service, address);
    const hasFamily = parseAll(spec.clusterIPs).some((ip) => ipFamily(ip) === ipFamily(address));
    for (const { name, protocol, port: number, nodePort } of spec.ports) {
      if (protocol !== port.protocol || !hasFamily) continue;
      const isWanted = port.number === null ? name === port.name : number === port.number;
      const isNodePort = node !== null && port.number !== null && nodePort === port.number;
      const kind = (isWanted ? addressKind : null) ?? (isNodePort ? 'node port' : null);
      if (kind === null) continue;
      const policy =
        kind === 'cluster IP' ? spec.internalTrafficPolicy : spec.externalTrafficPolicy;
      const isBalanced = kind === 'load balancer address';
      frontends.push({
        kind,
        owner,
        port: port.number ?? number,
        backends: await findBackends(listAll, service, name, address),
        isLocal: policy === 'Local',
        hasSourceRanges: isBalanced && spec.loadBalancerSourceRanges.length > 0,
        hasOtherProxy:
          service.metadata.labels?.[PROXY_NAME_LABEL] !== undefined ||
          (isBalanced && findIngress(service, address)?.ipMode === 'Proxy'),
      });
    }
    if (addressKind !== null) {
      const ports = spec.ports.map((other) => formatPort(other.port, other.protocol)).join(', ');
      const reason = `${owner} has no port ${formatPort(port.name, port.protocol)}, only ${ports}`;
      miss = { reason, isClusterIp: addressKind === 'cluster IP' };
    }
  }
  if (frontends.length > 0 || node !== null) return { frontends, miss: null };
  if (miss === null && (await isInServiceRange(listAll, address))) {
    miss = { reason: `no Service has the cluster IP ${address}`, isClusterIp: true };
  }
  return { frontends, miss };
}

const formatPort = (port: number | string, protocol: string): string =>
  `${port}/${protocol.toLowerCase()}`;

const parseAll = (texts: readonly string[]): Ip[] =>
  texts.flatMap((text) => parseIpOrNull(text) ?? []);

const findIngress = ({ status }: Service, address: Ip) =>
  status?.loadBalancer?.ingress.find(({ ip }) => parseIpOrNull(ip) === address);

function classifyAddress(service: Service, address: Ip): Frontend['kind'] | null {
  if (parseAll(service.spec.clusterIPs).includes(address)) return 'cluster IP';
  if (parseAll(service.spec.externalIPs).includes(address)) return 'external IP';
  return findIngress(service, address) === undefined ? null : 'load balancer address';
}

/**
 * Lists a Service port's usable backends in the family of `frontend`. An EndpointSlice holds the
 * number of the target port, even if the Service refers to it by name.
 */
async function findBackends(
  listAll: Lister,
  { metadata: { namespace, name } }: Service,
  portName: string,
  frontend: Ip,
): Promise<Backend[]> {
  const backends = new Map<string, Backend>();
  const slices = listAll('/apis/discovery.k8s.io/v1/endpointslices', sliceSchema, {
    fieldSelector: `metadata.namespace=${namespace}`,
    labelSelector: `${SERVICE_NAME_LABEL}=${name}`,
  });
  for await (const { ports, endpoints } of slices) {
    const port = ports.find((candidate) => candidate.name === portName)?.port ?? null;
    if (port === null) continue;
    for (const { addresses, nodeName = null, conditions } of endpoints) {
      // kube-proxy uses only the first address of an endpoint.
      const address = parseIpOrNull(addresses[0] ?? '');
      if (address === null || ipFamily(address) !== ipFamily(frontend)) continue;
      const isReady = conditions?.ready !== false;
      const isDraining = conditions?.terminating === true && conditions.serving !== false;
      if (isReady || isDraining)
        backends.set(`${address} ${port}`, { address, port, nodeName, isReady });
    }
  }
  return [...backends.values()];
}

async function findHostPorts(
  listAll: Lister,
  cluster: ClusterState,
  { address, node, port }: Destination,
): Promise<Frontend[]> {
  if (node === null || port.number === null) return [];
  const frontends: Frontend[] = [];
  const hostIps = [address, ipFamily(address) === 4 ? '0.0.0.0' : '::'];
  const onNode = { fieldSelector: `spec.nodeName=${node.name}` };
  for await (const { metadata: meta, spec } of listAll('/api/v1/pods', podSchema, onNode)) {
    const pod = cluster.pods.get(namespacedName(meta));
    const podAddress = pod?.addresses.find((ip) => ipFamily(ip) === ipFamily(address));
    // The ports of a host-network pod are not translated.
    if (pod === undefined || podAddress === undefined || !isSubjectToPolicies(pod)) continue;
    for (const mapping of spec.containers.flatMap(({ ports }) => ports)) {
      const { hostPort, hostIP, protocol, containerPort } = mapping;
      if (hostPort !== port.number || protocol !== port.protocol) continue;
      if (hostIP !== '' && !hostIps.includes(parseIpOrNull(hostIP) ?? '')) continue;
      frontends.push({
        kind: 'host port',
        owner: `the pod ${namespacedName(pod)}`,
        port: port.number,
        backends: [
          { address: podAddress, port: containerPort, nodeName: node.name, isReady: true },
        ],
        isLocal: false,
        hasSourceRanges: false,
        hasOtherProxy: false,
      });
    }
  }
  return frontends;
}

async function isInServiceRange(listAll: Lister, address: Ip): Promise<boolean> {
  try {
    for await (const { spec } of listAll('/apis/networking.k8s.io/v1/servicecidrs', rangeSchema)) {
      if (spec.cidrs.some((cidr) => cidrContains(parseCidr(cidr), address))) return true;
    }
  } catch (error) {
    // ServiceCIDR objects exist since Kubernetes 1.33.
    if (!hasStatus(error, 404)) throw error;
  }
  return false;
}
