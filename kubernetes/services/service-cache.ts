/**
 * Caches the cluster's Services, EndpointSlices and ServiceCIDRs, and combines them into a Service
 * table. Hosts outside the cluster use this table to translate cluster IPs to pod addresses. This
 * file performs no I/O.
 */
import * as z from 'zod';
import { cidrContains, formatCidr, type Ip, networkOf } from '../../core/ip.js';
import {
  ipv4Schema,
  MAX_ENDPOINTS_PER_PORT,
  MAX_NAME_SERVERS,
  MAX_SERVICE_RANGES,
  SERVICE_SHARDS,
  type ServicePort,
  type ServiceTable,
} from '../../gateway/cluster-services/service-record.js';
import { MAX_RECORD_CONTENT_BYTES } from '../../mesh/records/signed-record.js';
import type { WatchedResource } from '../client/resource-watcher.js';

const DNS_PORT = 53;
/** Lower bounds for the encoded sizes of a Service port and of each of its endpoints. */
const PORT_BYTES = 80;
const ENDPOINT_BYTES = 14;
const MAX_TABLE_BYTES = SERVICE_SHARDS * MAX_RECORD_CONTENT_BYTES;

const metadataSchema = z.object({
  name: z.string(),
  namespace: z.string().default(''),
  labels: z.record(z.string(), z.string()).nullish(),
});
const portsSchema = z
  .array(
    z.object({
      name: z.string().nullish(),
      protocol: z.string().default('TCP'),
      port: z.number().nullish(),
    }),
  )
  .nullish();
const serviceSchema = z.object({
  metadata: metadataSchema,
  spec: z.object({
    clusterIPs: z.array(z.string()).nullish(),
    ports: portsSchema,
    sessionAffinity: z.string().nullish(),
    internalTrafficPolicy: z.string().nullish(),
  }),
});
const sliceSchema = z.object({
  metadata: metadataSchema,
  ports: portsSchema,
  endpoints: z
    .array(
      z.object({
        addresses: z.array(z.string()),
        conditions: z.object({ ready: z.boolean().nullish() }).nullish(),
      }),
    )
    .nullish(),
});
const rangeSchema = z.object({
  metadata: metadataSchema,
  spec: z.object({ cidrs: z.array(z.string()) }),
});
type Service = z.infer<typeof serviceSchema>;
type Slice = z.infer<typeof sliceSchema>;

export class ServiceCache {
  /** The resource kinds to watch. */
  readonly watchedResources: readonly WatchedResource[];
  /** A counter that is incremented whenever a cached object or the status of a watch changes. */
  version = 0;
  readonly #services = new Map<string, Service>();
  readonly #slices = new Map<string, Slice>();
  readonly #ranges = new Map<string, z.infer<typeof rangeSchema>>();
  /** The error message of each failing watch, keyed by resource path. */
  readonly #failures = new Map<string, string>();

  constructor() {
    this.watchedResources = [
      this.#watch('/api/v1/services', serviceSchema, this.#services),
      this.#watch('/apis/discovery.k8s.io/v1/endpointslices', sliceSchema, this.#slices),
      {
        ...this.#watch('/apis/networking.k8s.io/v1/servicecidrs', rangeSchema, this.#ranges),
        isOptional: true,
      },
    ];
  }

  /** The error from a failing API watch, or null if all watches are healthy. */
  get failure(): string | null {
    return [...this.#failures.values()][0] ?? null;
  }

  /**
   * Builds the Service table, and counts the Service ports that were omitted for lack of space.
   *
   * The published table has a size limit, and ports at the end of the list are dropped first. Each
   * port is therefore ranked by the space that its namespace has already used, so that one tenant
   * cannot crowd out the Services of other tenants.
   */
  buildServiceTable(domain: string): ServiceTable & { readonly omitted: number } {
    const slicesOf = new Map<string, Slice[]>();
    for (const [, slice] of sortByKey(this.#slices)) {
      const { namespace, labels } = slice.metadata;
      append(slicesOf, `${namespace}/${labels?.['kubernetes.io/service-name']}`, slice);
    }
    const namespaceBytes = new Map<string, number>();
    const ranked: { readonly port: ServicePort; readonly rank: number }[] = [];
    const nameServers = new Set<Ip>();
    let omitted = 0;
    for (const [key, service] of sortByKey(this.#services)) {
      const { namespace } = service.metadata;
      const slicesByPort = indexByPort(slicesOf.get(key) ?? []);
      for (const { name, ...port } of listPorts(service)) {
        const usedBytes = namespaceBytes.get(namespace) ?? 0;
        if (usedBytes > MAX_TABLE_BYTES) {
          omitted += 1;
          continue;
        }
        const endpoints = listEndpoints(slicesByPort.get(portKey(name, port.protocol)) ?? []);
        const rank = usedBytes + PORT_BYTES + endpoints.length * ENDPOINT_BYTES;
        namespaceBytes.set(namespace, rank);
        ranked.push({ port: { ...port, endpoints }, rank });
        if (!isClusterDns(service) || port.protocol !== 'UDP') continue;
        for (const [pod, target] of endpoints) if (target === DNS_PORT) nameServers.add(pod);
      }
    }
    return {
      ranges: this.#listRanges().slice(0, MAX_SERVICE_RANGES),
      domain,
      nameServers: [...nameServers].slice(0, MAX_NAME_SERVERS),
      isStale: this.failure !== null,
      ports: ranked.sort((a, b) => a.rank - b.rank).map(({ port }) => port),
      omitted,
    };
  }

  /** Returns the cluster IP of the `kubernetes` Service, or null if it has no IPv4 address. */
  get apiAddress(): Ip | null {
    return firstIpv4(this.#services.get('default/kubernetes')?.spec.clusterIPs);
  }

  /**
   * Returns the IPv4 Service ranges. Kubernetes before 1.33 has no ServiceCIDR objects, so the
   * result is then the smallest network that contains all cluster IPs.
   */
  #listRanges(): string[] {
    const declared = [...this.#ranges.values()].flatMap(({ spec }) => spec.cidrs);
    if (declared.length > 0)
      return [...new Set(declared.filter((cidr) => !cidr.includes(':')))].sort();
    const all = [...this.#services.values()].flatMap(
      ({ spec }) => firstIpv4(spec.clusterIPs) ?? [],
    );
    const [address] = all;
    if (address === undefined) return [];
    let prefixLength = 32;
    for (const other of all) {
      while (!cidrContains({ address, prefixLength }, other)) prefixLength -= 1;
    }
    return [formatCidr(networkOf({ address, prefixLength }))];
  }

  #watch<T>(path: string, schema: z.ZodType<T>, objects: Map<string, T>): WatchedResource {
    const update = (object: unknown, exists: boolean): void => {
      const metadata = z.object({ metadata: metadataSchema }).safeParse(object).data?.metadata;
      const key = `${metadata?.namespace}/${metadata?.name}`;
      const parsed = exists ? schema.safeParse(object).data : undefined;
      if (parsed === undefined) objects.delete(key);
      else objects.set(key, parsed);
      this.version += 1;
    };
    const sink: WatchedResource['sink'] = {
      trim: (object) => schema.safeParse(object).data ?? object,
      replaceAll: (all) => {
        objects.clear();
        this.version += 1;
        for (const object of all) update(object, true);
      },
      set: (object) => update(object, true),
      remove: (object) => update(object, false),
      setFailure: (reason) => {
        if (reason === null) this.#failures.delete(path);
        else this.#failures.set(path, reason);
        this.version += 1;
      },
    };
    return { path, sink };
  }
}

const firstIpv4 = (texts: readonly string[] | null | undefined): Ip | null =>
  (texts ?? []).flatMap((text) => ipv4Schema.safeParse(text).data ?? [])[0] ?? null;

const isClusterDns = ({ metadata: { namespace, name, labels } }: Service): boolean =>
  namespace === 'kube-system' && (name === 'kube-dns' || labels?.['k8s-app'] === 'kube-dns');

const sortByKey = <T>(objects: ReadonlyMap<string, T>): [string, T][] =>
  [...objects].sort(([a], [b]) => (a < b ? -1 : 1));

function append<T>(lists: Map<string, T[]>, key: string, value: T): void {
  const list = lists.get(key);
  if (list === undefined) lists.set(key, [value]);
  else list.push(value);
}

const portKey = (name: string | null | undefined, protocol: string): string =>
  `${name ?? ''}/${protocol}`;

/** Returns the TCP and UDP ports of a Service. */
function listPorts({ spec }: Service): (Omit<ServicePort, 'endpoints'> & { name: string })[] {
  const address = firstIpv4(spec.clusterIPs);
  // A Service with `internalTrafficPolicy: Local` only serves clients on the same node as the
  // endpoint, so hosts outside the cluster cannot use it.
  if (address === null || spec.internalTrafficPolicy === 'Local') return [];
  const hasAffinity = spec.sessionAffinity === 'ClientIP';
  return (spec.ports ?? []).flatMap(({ name, protocol, port }) =>
    (protocol === 'TCP' || protocol === 'UDP') && port
      ? { name: name ?? '', address, protocol, port, hasAffinity }
      : [],
  );
}

/** The ready pods of one EndpointSlice, and the port on which they listen. */
interface SliceTarget {
  readonly podAddresses: readonly Ip[];
  readonly port: number;
}

/** Groups a Service's EndpointSlices by the name and protocol of each port. */
function indexByPort(slices: readonly Slice[]): Map<string, SliceTarget[]> {
  const targets = new Map<string, SliceTarget[]>();
  for (const slice of slices) {
    const podAddresses = (slice.endpoints ?? [])
      .filter(({ conditions }) => conditions?.ready !== false)
      .slice(0, MAX_ENDPOINTS_PER_PORT)
      .flatMap(({ addresses }) => firstIpv4(addresses.slice(0, 1)) ?? []);
    for (const { name, protocol, port } of slice.ports ?? []) {
      // The API server does not validate the port numbers of an EndpointSlice.
      if (port && port >= 1 && port <= 65_535)
        append(targets, portKey(name, protocol), { podAddresses, port });
    }
  }
  return targets;
}

/** Returns the first MAX_ENDPOINTS_PER_PORT endpoints of a Service port, without duplicates. */
function listEndpoints(targets: readonly SliceTarget[]): [Ip, number][] {
  // An endpoint can briefly appear in two slices.
  const found = new Map<string, [Ip, number]>();
  let remaining = MAX_ENDPOINTS_PER_PORT;
  for (const { podAddresses, port } of targets) {
    for (const pod of podAddresses.slice(0, remaining)) found.set(`${pod}:${port}`, [pod, port]);
    remaining -= podAddresses.length;
    if (remaining <= 0) break;
  }
  return sortByKey(found).map(([, endpoint]) => endpoint);
}
