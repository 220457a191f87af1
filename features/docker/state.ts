/** Defines the Docker section of `workloads.json`. */
import * as z from 'zod';
import { parseIp } from '../../lib/core/ip.ts';
import {
  storedReplicaSchema,
  type WorkloadStoreSectionSpec,
} from '../../workloads/registry/workload-store.ts';

/** The part of a container's settings on one network that decides names. All are in lower case. */
const dns = z.object({
  /** The container's name, followed by its aliases, its short ID and its hostname. */
  names: z.array(z.string()).readonly(),
  /** Each link's alias and the name of its target. */
  links: z.array(z.tuple([z.string(), z.string()]).readonly()).readonly(),
  /** A container searches its network with the highest priority first. */
  priority: z.number(),
});

/** Consecutive ports that Docker publishes on an address of the host, or on `::` for all. */
const publishedPorts = z.object({
  protocol: z.enum(['tcp', 'udp']),
  address: z.string(),
  first: z.number(),
  last: z.number(),
});

/** A Docker endpoint, which is a container's interface on one network. */
const endpoint = z.object({
  id: z.string(),
  network: z.string(),
  /** The MAC address to which the endpoint's port is bound. */
  mac: z.string().optional(),
  /**
   * The path of the container's network namespace, as reported by Docker. Empty until Docker sends
   * the Join request for this endpoint.
   */
  sandbox: z.string(),
  /** Whether the container's multicast route uses this interface. */
  hasMulticastRoute: z.boolean(),
  /** Absent until the container has been set up, and after it has left the network. */
  dns: dns.optional(),
  /** The name of the container's Compose service, if it should be an alias here but is not. */
  lostAlias: z.string().optional(),
  /** The container's published ports that other machines can reach. */
  ports: z.array(publishedPorts).readonly().optional(),
});

const container = z.object({
  /** The full container ID. */
  id: z.string(),
  name: z.string(),
  /** The socket path of the container's engine. */
  engine: z.string(),
  /** Absent if Compose did not create the container. */
  replica: storedReplicaSchema.optional(),
});

const lease = z.object({
  cidr: z.string(),
  /** The endpoint's IPv6 address in CIDR notation, if its network has IPv6. */
  ipv6: z.string().optional(),
  allocatedAs: z.ipv4().optional(),
  /** An address that is held in addition to `cidr`. See `addStandIns`. */
  standIn: z.ipv4().transform(parseIp).optional(),
  isReleased: z.boolean(),
  /**
   * The Docker endpoint that uses the address. Null if the endpoint has not been created yet, or if
   * the address belongs to the network itself, such as its gateway.
   */
  endpoint: endpoint.nullable(),
  /** The container that uses or last used the address, or null if unknown. */
  container: container.nullable(),
  /**
   * Whether a third-party IPAM driver chose the address. If so, Docker will not send this plugin a
   * ReleaseAddress request for it.
   */
  isExternal: z.boolean(),
  /** Whether the user chose the address, and may want to move it to another host. */
  isFixed: z.boolean().optional(),
  /** The wall-clock time at which the reservation ends. Absent while a container depends on it. */
  expiresAtMs: z.number().optional(),
});

const network = z.object({
  hasMulticast: z.boolean(),
  /** The network's MTU, or null to use the bridge's MTU. */
  mtu: z.number().nullable(),
  /** The network's name. Null until the engine has listed it, because it tells drivers only IDs. */
  name: z.string().nullable().default(null),
  isInternal: z.boolean().default(false),
  /** The token of a network that was created without a subnet (address-pool.ts), or null. */
  token: z.string().nullable().default(null),
  /** The subnet that was last chosen for such a network, in CIDR notation, or null. */
  subnet: z.cidrv4().nullable().default(null),
  /** The pools of both families as the engine knows them. Absent if the network has no IPv6. */
  dualStackPools: z.array(z.string()).readonly().optional(),
});

/** A container that is waiting to be reconnected to its network. See container-reconnector.ts. */
const reconnection = z.object({
  /** The socket path of the container's engine. */
  engine: z.string(),
  container: z.object({ id: z.string(), name: z.string() }),
  /** The network ID. */
  network: z.string(),
  aliases: z.array(z.string()).readonly(),
  /** The Unix time until which the engine may still carry out the request to disconnect. */
  watchUntilMs: z.number().optional(),
});

/** A container that the router failed to start, and that has not run since. */
const failedStart = container.extend({ error: z.string() });

/** The limit on a name's length lets it fit into a signed entry. */
export const SERVICE_NAME = /^[\w.-]{1,100}$/;
const services = z
  .array(z.string().regex(SERVICE_NAME, 'a service has an unusable name'))
  .max(1000)
  .readonly();
const texts = z.record(z.string(), z.string());

export const placesSchema = z
  .array(z.object({ host: z.string().regex(/^\w[\w.:-]{0,252}$/), services }))
  .max(1000)
  .readonly();

const subnet = z.object({
  Subnet: z.string().optional(),
  IPRange: z.string().optional(),
  Gateway: z.string().optional(),
  AuxiliaryAddresses: texts.optional(),
});

const heldNetwork = z.object({
  Name: z.string(),
  Internal: z.boolean(),
  EnableIPv6: z.boolean().optional(),
  Labels: texts,
  Options: texts,
  Subnets: z.array(subnet).readonly(),
});

export const appliedPlacementSchema = z.object({
  places: placesSchema,
  services,
  heldNetworks: z.array(heldNetwork).readonly(),
  otherNetworks: z.array(z.string()).readonly(),
  paths: z.array(z.string()).readonly().optional(),
});

export const restartPolicySchema = z.object({
  Name: z.string(),
  MaximumRetryCount: z.number().default(0),
});

/** The restart policy that a container had before the router turned it off. */
const suspendedPolicy = container.omit({ replica: true }).extend({ policy: restartPolicySchema });

export const suspendedPoliciesSchema = z.object({
  suspendedPolicies: z.array(suspendedPolicy).default([]),
});

const schema = z.object({
  leases: z.array(lease),
  /** The settings of each Docker network, keyed by network ID. */
  networks: z.array(z.tuple([z.string(), network])),
  reconnections: z.array(reconnection),
  failedStarts: z.array(failedStart).default([]),
  /** The placements that this host has applied, keyed by project. */
  placements: z.array(z.tuple([z.string(), appliedPlacementSchema])).default([]),
  ...suspendedPoliciesSchema.shape,
});

export type EndpointDnsSettings = Readonly<z.infer<typeof dns>>;
export type PublishedPorts = Readonly<z.infer<typeof publishedPorts>>;
export type DockerEndpoint = Readonly<z.infer<typeof endpoint>>;
export type LeaseOwnerContainer = Readonly<z.infer<typeof container>>;
export type StoredLease = Readonly<z.infer<typeof lease>>;
export type DockerNetworkSettings = Readonly<z.infer<typeof network>>;
export type PendingContainerReconnect = Readonly<z.infer<typeof reconnection>>;
export type FailedStart = Readonly<z.infer<typeof failedStart>>;
export type RestartPolicy = Readonly<z.infer<typeof restartPolicySchema>>;
export type SuspendedPolicy = Readonly<z.infer<typeof suspendedPolicy>>;
export type DockerState = z.infer<typeof schema>;

export const dockerStateSection: WorkloadStoreSectionSpec<DockerState> = {
  schema,
  empty: {
    leases: [],
    networks: [],
    reconnections: [],
    failedStarts: [],
    placements: [],
    suspendedPolicies: [],
  },
  leasedAddresses: ({ leases }) => leases,
};

export const isForIpv6 = ({ address }: PublishedPorts): boolean => address.includes(':');
