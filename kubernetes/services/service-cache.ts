/**
 * Collects the cluster's Services, EndpointSlices and ServiceCIDRs, and combines them into the table
 * that hosts outside the cluster use. This file performs no I/O.
 */
import { z } from 'zod';
import { cidrContains, formatCidr, type Ip, networkOf } from '../../core/ip.js';
import {
  ipv4Schema,
  MAX_ENDPOINTS_PER_PORT,
  MAX_NAME_SERVERS,
  MAX_SERVICE_RANGES,
  type ServicePort,
  type ServiceTable,
} from '../../host/cluster-services/service-record.js';
import type { WatchedResource } from '../client/resource-watcher.js';

const DNS_PORT = 53;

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
  readonly kinds: readonly WatchedResource[];
  /** A counter that increases with every change. */
  version = 0;
  readonly #services = new Map<string, Service>();
  readonly #slices = new Map<string, Slice>();
  readonly #ranges = new Map<string, z.infer<typeof rangeSchema>>();
  /** The error message of each failing watch, keyed by resource path. */
  readonly #failures = new Map<string, string>();

  constructor() {
    this.kinds = [
      this.#watch('/api/v1/services', serviceSchema, this.#services),
      this.#watch('/apis/discovery.k8s.io/v1/endpointslices', sliceSchema, this.#slices),
      {
        ...this.#watch('/apis/networking.k8s.io/v1/servicecidrs', rangeSchema, this.#ranges),
        isOptional: true,
      },
    ];
  }

  /** The reason why the objects may be out of date, or null if all watches work. */
  get failure(): string | null {
    return [...this.#failures.values()][0] ?? null;
  }

  /** Builds the table. Its order is stable, so that unchanged records are not published again. */
  build(domain: string): ServiceTable {
    const slicesOf = new Map<string, Slice[]>();
    for (const slice of this.#slices.values()) {
      const { namespace, labels } = slice.metadata;
      const key = `${namespace}/${labels?.['kubernetes.io/service-name']}`;
      slicesOf.set(key, [...(slicesOf.get(key) ?? []), slice]);
    }
    const services = [...this.#services]
      .sort(([a], [b]) => (a < b ? -1 : 1))
      .map(([key, service]) => ({ service, ports: listPorts(service, slicesOf.get(key) ?? []) }));
    const nameServers = services
      .filter(({ service }) => isClusterDns(service))
      .flatMap(({ ports }) => ports.filter(({ protocol }) => protocol === 'UDP'))
      .flatMap(({ endpoints }) => endpoints.filter(([, port]) => port === DNS_PORT))
      .map(([address]) => address);
    return {
      ranges: this.#listRanges().slice(0, MAX_SERVICE_RANGES),
      domain,
      nameServers: [...new Set(nameServers)].slice(0, MAX_NAME_SERVERS),
      isStale: this.failure !== null,
      ports: services.flatMap(({ ports }) => ports),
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
      return [...new Set(declared.filter((one) => !one.includes(':')))].sort();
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
      failing: (reason) => {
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

/** Returns the TCP and UDP ports of a Service, each with its ready endpoints. */
function listPorts({ spec }: Service, slices: readonly Slice[]): ServicePort[] {
  const address = firstIpv4(spec.clusterIPs);
  // A Service with this policy serves only the clients on an endpoint's own node.
  if (address === null || spec.internalTrafficPolicy === 'Local') return [];
  return (spec.ports ?? []).flatMap(({ name, protocol, port }): ServicePort[] => {
    if ((protocol !== 'TCP' && protocol !== 'UDP') || !port) return [];
    // An endpoint can briefly appear in two slices, so the map removes duplicates.
    const found = new Map<string, [Ip, number]>();
    for (const slice of slices) {
      const target = slice.ports?.find(
        (one) => (one.name ?? '') === (name ?? '') && one.protocol === protocol,
      )?.port;
      // The API server does not validate the port numbers of an EndpointSlice.
      if (!target || target < 1 || target > 65_535) continue;
      for (const { addresses, conditions } of slice.endpoints ?? []) {
        const pod = conditions?.ready === false ? null : firstIpv4(addresses);
        if (pod !== null) found.set(`${pod}:${target}`, [pod, target]);
      }
    }
    const endpoints = [...found]
      .sort(([a], [b]) => (a < b ? -1 : 1))
      .slice(0, MAX_ENDPOINTS_PER_PORT)
      .map(([, endpoint]) => endpoint);
    return [
      { address, protocol, port, hasAffinity: spec.sessionAffinity === 'ClientIP', endpoints },
    ];
  });
}
