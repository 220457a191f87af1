/**
 * Types for the router's report. A field has the name that its owner uses, and an empty list is
 * `[]`. `report-layout.ts` converts the report to and from the document of `GET /report`. A field
 * that Weave Net 2 did not have is optional, because the CLI also reads its routers' reports.
 */

import type { ComposeReplica } from '../core/compose-labels.ts';
import type { ContainerHealth } from '../core/containers.ts';
import type { Problem } from '../core/problem.ts';
import type {
  DataPlaneStatus,
  FrameLossStats,
  MulticastStreamStats,
  PeerTraffic,
  RangeOwnerStatus,
  RoundTripStats,
} from '../core/protocol-status.ts';
import type { AdvertisedRouteInfo, AllowRulesReport } from './allow-and-route-endpoints.ts';
import type { HostPortReport, SurveyedHost } from './host-survey.ts';
import type { PlacementReport } from './placement-endpoints.ts';

/** An owner's status, with its peer name as text. */
type Reported<Status> = Omit<Status, 'peer'> & { readonly peer: string };

export interface PeerStatusReport {
  readonly name: string;
  readonly nickname: string;
  /**
   * A random 64-bit ID that changes whenever the peer's router restarts. It may be too large for a
   * JavaScript number.
   */
  readonly uid: bigint | number;
  readonly shortId: number;
  readonly version: bigint | number;
  readonly connections: readonly {
    readonly peer: string;
    readonly nickname: string;
    readonly address: string;
    readonly outbound: boolean;
    readonly established: boolean;
  }[];
}

export interface LinkMeasurements {
  /** RTT and loss, or null if they have not been measured yet. */
  readonly roundTrip?: RoundTripStats | null;
  /** Absent until frames have been measured, which is impossible with a Weave Net 2 peer. */
  readonly frameLoss?: FrameLossStats;
}

export interface ConnectionStatusReport extends LinkMeasurements {
  readonly address: string;
  readonly outbound: boolean;
  readonly state: string;
  /** The description of the connection, or of its failure, in `weave status connections`. */
  readonly info: string;
  /**
   * Attributes of the connection's transport (sleeve or fastdp), including its `name`. Null until a
   * transport has been negotiated.
   */
  readonly attributes: Readonly<Record<string, string | number | boolean>> | null;
  readonly overlay?: string | null;
  readonly overlayReason?: string | null;
  /**
   * The reason why fastdp (the kernel fast path) is not in use. Null if fastdp is in use, or if
   * the connection carries no traffic.
   */
  readonly fastdpError?: string | null;
  /** Present if fastdp is not in use because its heartbeats do not get through. */
  readonly isFastdpSilent?: true;
  /** Present if the session runs on a direct UDP path through NAT, instead of TCP. */
  readonly isPunched?: true;
  readonly errorCode?: string | null;
  readonly protocolVersion?: number | null;
  /**
   * Peer name of the remote router. If the connection is down, this is the peer that was last
   * seen at this address. Null if unknown.
   */
  readonly peer?: string | null;
  /** Nickname of the remote peer, or empty if unknown. */
  readonly nickname?: string;
}

interface DnsRecordReport {
  readonly hostname: string;
  readonly address: string;
  readonly origin: string;
  readonly containerId: string;
}

export interface DnsStatusReport {
  readonly domain: string;
  readonly upstreams: readonly string[];
  readonly address: string;
  readonly ttlSeconds: number;
  readonly entries: readonly (DnsRecordReport & {
    readonly version: number;
    /** Unix time at which the entry was deleted, or 0 if it is live. */
    readonly tombstone: number;
  })[];
  /** The addresses that the DNS server listens on. */
  readonly addresses?: readonly string[];
  readonly liveEntries?: number;
  readonly tombstones?: number;
  /** The names that hosts had when they disappeared. They do not resolve. */
  readonly lastSeen?: readonly DnsRecordReport[];
  readonly queries?: readonly {
    readonly type: string;
    readonly rcode: string;
    readonly count: number;
  }[];
  readonly forwarded?: number;
  readonly drops?: Readonly<Record<string, number>>;
  readonly upstreamFailures?: Readonly<Record<string, number>>;
  /** Event counters of the DNS record table, keyed by event name. */
  readonly events?: Readonly<Record<string, number>>;
}

/** The state of IP address allocation (IPAM). */
export interface IpamStatusReport {
  /** The vote on the first division of the range, or null if none is in progress. */
  readonly vote: {
    readonly elector: boolean;
    readonly knownNodes: number;
    readonly quorum: number;
  } | null;
  readonly range: string;
  readonly rangeAddresses: number;
  readonly activeAddresses: number;
  readonly defaultSubnet: string;
  /** The entries of the ring. */
  readonly entries: readonly {
    readonly token: string;
    readonly size: number;
    readonly peer: string;
    readonly nickname: string;
    readonly known: boolean;
    readonly version: number;
  }[];
  readonly pendingClaims: readonly {
    readonly ident: string;
    readonly cidr: { readonly address: string; readonly prefixLength: number };
  }[];
  readonly pendingAllocates: readonly string[];
  /** One-line IPAM status, as shown by `weave status`. */
  readonly summary?: string;
  /**
   * The IPv6 range from which workloads get addresses, or null if workloads on this host get no
   * IPv6 addresses.
   */
  readonly ipv6Range?: string | null;
  /** Peers that own address ranges, starting with the local peer. */
  readonly owners?: readonly Reported<RangeOwnerStatus>[];
  /** Number of ranges whose ownership is disputed between peers. */
  readonly conflicts?: number;
  /** Number of addresses that are in use on this host but belong to another peer's range. */
  readonly stranded?: number;
  /** Number of addresses that are in use both on this host and on another peer. */
  readonly duplicates?: number;
  /**
   * The workloads that were given a new IP address in the last few minutes because of an address
   * conflict. Each entry has the form `NAME: OLD_ADDRESS -> NEW_ADDRESS`.
   */
  readonly renumbered?: readonly string[];
  /**
   * Explains why this host is not allocating addresses even though some may be free. Null if
   * allocation is not paused.
   */
  readonly pauseReason?: string | null;
  readonly saves?: number;
  readonly saveFailures?: number;
  /** IPAM event counters, keyed by a stable name. */
  readonly counters?: Readonly<Record<string, number>>;
}

/** The Docker network plugin. The sockets are known only within the router. */
export interface PluginReport {
  readonly socket?: string;
  readonly meshSocket?: string;
  readonly driverName: string;
  readonly meshDriverName?: string;
}

/**
 * State of port security, which restricts what workloads may send. See docs/security.md.
 */
export interface PortSecurityReport {
  /**
   * The number of Kubernetes pods that have anti-spoofing rules. These pods may only send packets
   * from their own addresses.
   */
  readonly pods: number;
  /** Number of pods that are isolated until their network policies are applied. */
  readonly isolated: number;
  /** Dropped frame counts, by bridge port and reason. */
  readonly dropped: readonly {
    readonly port: string;
    readonly reason: 'unknown-source' | 'rate-limit' | 'multicast-limit' | 'closed' | 'ipv6-router';
    readonly frames: number;
  }[];
}

/** Another node of the Kubernetes cluster, as the API server describes it. */
export interface ClusterNodeReport {
  readonly name: string;
  /** The peer name of the node's router. It may be null or stale for ten minutes after a join. */
  readonly peer: string | null;
  /** The IP addresses at which this router dials the node. */
  readonly addresses: readonly string[];
  /** Whether the node has an address that this router can dial, and that no other node has. */
  readonly hasOwnAddress: boolean;
}

/** State of the Kubernetes pod network on this node. */
export interface PodNetworkReport {
  readonly nodes?: readonly ClusterNodeReport[];
  /**
   * `second` if Weave Net is a secondary network that pods opt in to, or `only` if it is the
   * cluster's only pod network.
   */
  readonly role: 'only' | 'second';
  /** Number of local pods that have a Weave Net interface. */
  readonly pods: number;
  /** Number of pods that have requested an interface and are still waiting for it. */
  readonly waiting: number;
  /**
   * Name of the container runtime that notifies the router of new pods, or empty if no runtime
   * does. The notification lets the router add a pod's interface before its containers start. This
   * field only applies when Weave Net is a secondary network.
   */
  readonly runtime: string;
}

/** Containers attached through the Docker network plugin. */
interface DockerStatusReport {
  /** Names of the running containers. */
  readonly containers: readonly string[];
  /** The networks of all hosts. A name that has two subnets is listed twice. */
  readonly networks: readonly DockerNetworkReport[];
  /** The addresses on closed networks that this host can connect to. */
  readonly routedAddresses: readonly string[];
  /** The ports that this host's containers on the open network publish with `-p`. */
  readonly hostPorts?: readonly HostPortReport[];
}

export interface DockerNetworkReport {
  readonly name: string;
  readonly subnet: string;
  /** Whether the network is closed to the addresses outside its subnet. */
  readonly isClosed: boolean;
  /** Until a container is identified, its ID is empty and its address stands for its name. */
  readonly containers: Pick<ContainerReport, 'peer' | 'id' | 'name'>[];
}

/** An admin has the network password. A worker has only a certificate. */
export type MemberRole = 'admin' | 'worker';

/**
 * - `active`: The key holds its peer name and is accepted.
 * - `shadowed`: Another key holds the same peer name, so this key is refused.
 * - `denied`: This host has seen a revocation of the key, and refuses it. The key is still listed
 *   because the admin that last changed the password had not received that revocation.
 * - `unsupported`: The certificate has an unknown critical flag, so this key is refused.
 */
export type MemberKeyStatus = 'active' | 'shadowed' | 'denied' | 'unsupported';

/** The network's members. Each is listed with its host key fingerprint for manual verification. */
export interface MembershipReport {
  /** Fingerprint of the local host key. */
  readonly fingerprint: string;
  readonly role: MemberRole;
  /** Whether the signed records make this host a member, and if not, the reason. */
  readonly status:
    | 'member'
    | 'uncertified'
    | 'shadowed'
    | 'removed'
    | 'replaced'
    | 'expired'
    | 'unsupported';
  /**
   * Peer name of the admin that last changed the password, if this host is a worker because of a
   * password change. Otherwise it is null.
   */
  readonly demotedBy: string | null;
  /** Whether this host's certificate is ephemeral, even if it has been revoked. */
  readonly isEphemeral: boolean;
  /** Every key that has a certificate and no revocation, including those of offline hosts. */
  readonly hosts: readonly {
    readonly peer: string;
    readonly nickname: string;
    readonly fingerprint: string;
    readonly role: MemberRole;
    readonly status: MemberKeyStatus;
    /**
     * Peer name of the admin that issued the certificate, or null if the host used the password.
     */
    readonly admittedBy: string | null;
    /** The time at which this host first saw the key, in RFC 3339 format. */
    readonly firstSeen: string;
    /**
     * Whether the member has left with `weave reset`. The next removal revokes such a worker, and
     * the next password change revokes such an admin.
     */
    readonly hasLeft: boolean;
    /** The subjects (lib/core/grant.ts) that a worker may run. An admin needs none. */
    readonly grants: readonly string[];
    /** How long an ephemeral member may be absent before it is removed. Null if it is permanent. */
    readonly removeAfterSeconds: number | null;
  }[];
  /**
   * The Weave Net 2 peers. They have no certificate, and are admins because they know the password.
   */
  readonly legacyPeers: readonly {
    readonly peer: string;
    readonly nickname: string;
    readonly reachable: boolean;
  }[];
  /** The revoked keys. The latest revocation of a peer name comes last. */
  readonly removed: readonly {
    readonly peer: string;
    readonly nickname: string;
    /** The key's fingerprint, or null if a password change has discarded its certificate. */
    readonly fingerprint: string | null;
    /**
     * `replaced` means that the host was reinstalled or downgraded to Weave Net 2, and `expired`
     * that it was ephemeral. Only recent expiries are listed.
     */
    readonly reason: 'removed' | 'replaced' | 'expired';
    readonly removedBy: string;
  }[];
}

/**
 * The multicast groups in use. Groups whose traffic is always sent to every host, such as the mDNS
 * group, are not listed.
 */
export interface MulticastStatusReport {
  /** The groups, sorted by address, with groups that have listeners first. */
  readonly groups: readonly {
    /** The group's IPv4 or IPv6 address. */
    readonly group: string;
    readonly listeners: readonly {
      readonly peer: string;
      readonly nickname: string;
      /** Names or MAC addresses of the listening workloads. Only reported for the local host. */
      readonly workloads: readonly string[];
    }[];
    /** Local workloads that send to the group. */
    readonly senders: readonly (Omit<MulticastStreamStats, 'mac'> & {
      readonly workload: string;
      /**
       * Number of this workload's multicast frames that were dropped by its rate limit, across all
       * groups.
       */
      readonly droppedFrames: number;
    })[];
  }[];
  /** Hosts that receive all multicast groups. */
  readonly floodedHosts: readonly {
    readonly peer: string;
    readonly nickname: string;
    /** Why the host receives all groups, for example because it runs Weave Net 2. */
    readonly reason: string;
  }[];
}

export interface RouterStatusReport {
  /** Whether the router has started. `/readyz` also requires connectivity. */
  readonly isReady: boolean;
  readonly version: string;
  readonly protocolMinVersion: number;
  readonly protocolMaxVersion: number;
  readonly encryption: boolean;
  readonly discovery: boolean;
  /** This router's peer name. */
  readonly localPeer: string;
  readonly nickname: string;
  readonly port: number;
  readonly peers: readonly PeerStatusReport[];
  /** The next hop to each reachable peer. That of the local peer is the all-zero peer name. */
  readonly unicastRoutes: readonly { readonly dest: string; readonly via: string }[];
  /** Computes the broadcast routes, about n² for n peers. It exists only within the router. */
  listBroadcastRoutes?(): { source: string; via: string[] }[];
  readonly connections: readonly ConnectionStatusReport[];
  readonly terminationCount: number;
  readonly targets: readonly string[];
  /** Debugging data, keyed by transport. */
  readonly diagnostics: Readonly<Record<string, unknown>>;
  readonly trustedSubnets: readonly string[];
  readonly interface: string;
  readonly macs: readonly {
    readonly mac: string;
    readonly peer: string;
    readonly nickname: string;
    readonly lastSeen: string;
  }[];
  readonly plugin?: PluginReport | undefined;
  /** Everything that the router knows to be wrong, most severe first. */
  readonly problems?: readonly Problem[];
  /** This host's addresses, in CIDR notation, whose subnets `weave expose` has opened. */
  readonly openAddresses?: readonly string[];
  /** The entries of `--force-tcp`. Absent if there are none. */
  readonly forceTcp?: readonly string[];
  /** Peers that are reached through a relay because no direct link could be established. */
  readonly relayedPeers?: readonly { readonly peer: string; readonly reason: string }[];
  /**
   * Peers whose direct link works, but is avoided because a relayed path is much better. `reason`
   * is a phrase such as `30% packet loss`.
   */
  readonly avoidedLinks?: readonly { readonly peer: string; readonly reason: string }[];
  /** The hosts with which the delivery check has failed. */
  readonly deliveryFailures?: readonly ({ readonly peer: string } & DeliveryFailure)[];
  /** What each host says about itself. Absent unless a user has looked in the last 45 seconds. */
  readonly survey?: readonly SurveyedHost[];
  /** The network's members, or null if the network has no password. */
  readonly members?: MembershipReport | null;
  /** The software version and uptime of each router. Weave Net 2 peers are not listed. */
  readonly routers?: readonly {
    readonly peer: string;
    readonly version: string;
    readonly uptimeSeconds: number;
    /** A word that changes whenever the host boots. */
    readonly bootId?: string | null;
  }[];
  /** Control plane event counters, keyed by a stable name. */
  readonly counters?: Readonly<Record<string, number>>;
  /**
   * The busiest traffic flows to and from this host, estimated by sampling. Null unless the router
   * was started with `--sample-flows`.
   */
  readonly flows?: readonly FlowReport[] | null;
  /**
   * The state of the rules that restrict what workloads may send through their bridge ports. Null
   * until the host network has been set up.
   */
  readonly ports?: PortSecurityReport | null;
  /** Pod network state, or null if this host is not a Kubernetes node. */
  readonly podNetwork?: PodNetworkReport | null;
  /** Status of the DHCP server for VMs, or null if no VM has requested an address. */
  readonly dhcp?: string | null;
  /** The bridge ports that Weave Net did not create. Absent if there are none. */
  readonly externalPorts?: readonly string[];
  /** The `weave allow` rules. Absent if there are none. */
  readonly rules?: AllowRulesReport;
  /** The names of the hosts that are closed to workers. Absent if the network has no password. */
  readonly closedAdmins?: readonly string[];
  /** The networks that `weave route` lists. Absent if there are none. */
  readonly routes?: readonly AdvertisedRouteInfo[];
  /** What this host does with the traffic for each advertised network. Absent if there are none. */
  readonly lanRoutes?: readonly string[];
  readonly exitNodes?: ExitNodeReport;
  /** The network's published ports. Absent if there are none. */
  readonly publications?: readonly PublicationReport[];
  /** Where the services of each placed Compose project run. */
  readonly placements?: readonly PlacementReport[];
  readonly multicast?: MulticastStatusReport | undefined;
  /** Counts of rejected API requests, keyed by reason. */
  readonly apiRejections?: Readonly<Record<string, number>>;
  /** Data plane statistics, or null if the data plane is not responding. */
  readonly dataPlane?: DataPlaneReport | null;
  /** State of fastdp, which forwards the traffic of unencrypted connections in the kernel. */
  readonly fastdp?: {
    readonly enabled: boolean;
    /** Why fastdp is enabled or disabled. */
    readonly reason: string;
    /** Counts of dropped incoming VXLAN frames, keyed by reason. */
    readonly refused: Readonly<Record<string, number>>;
  } | null;
  /** DNS state, or null if DNS is disabled. */
  readonly dns?: DnsStatusReport | null;
  /** IPAM state, or null if IPAM is disabled. */
  readonly ipam?: IpamStatusReport | null;
  /** Docker state, or null if the router is not watching a container engine. */
  readonly docker?: DockerStatusReport | null;
  /** Hosts that have an overlay address and a DNS name, including this host. */
  readonly hosts?: readonly {
    readonly peer: string;
    /** Fully qualified name, with a trailing dot. */
    readonly hostname: string;
    readonly address: string;
  }[];
  /** The attached, running containers of all hosts. Absent if there are none. */
  readonly containers?: readonly ContainerReport[];
  readonly ownAddress?: {
    /** This host's overlay address, or null if it has none. */
    readonly address: string | null;
    /**
     * Whether this host is still waiting to be assigned an overlay IP address automatically. It may
     * have to wait until it can reach another peer.
     */
    readonly isPending: boolean;
    /**
     * Explains why this host cannot be assigned an overlay address. Null if the host has an address
     * or does not need one.
     */
    readonly error: string | null;
  };
  readonly pid?: number;
  /** How the router is installed. It is absent on Kubernetes. */
  readonly installation?: InstallationReport;
}

/** The data plane's counters. The omitted lists appear in other parts of the report. */
export interface DataPlaneReport
  extends Omit<DataPlaneStatus, 'macs' | 'links' | 'streams' | 'contestedMacs' | 'traffic'> {
  readonly traffic: readonly Reported<PeerTraffic>[];
  /** The counters of the I/O loop, for debugging. */
  readonly io?: unknown;
  /** The state of each kernel offload, such as GSO. */
  readonly offloads?: readonly {
    readonly name: string;
    readonly enabled: boolean;
    readonly reason: string;
  }[];
}

/** The traffic from one IP address to another for a single protocol and port. */
export interface FlowReport {
  readonly from: string;
  readonly to: string;
  /**
   * The protocol and port, such as `tcp/80` or `icmp`. The port is the lower of the source and
   * destination ports, because that is usually the server's port.
   */
  readonly service: string;
  readonly bytesPerSecond: number;
}

export interface ContainerReport {
  /** The peer name of the container's host. */
  readonly peer: string;
  /** The full container ID, as in the container's DNS entries. */
  readonly id: string;
  readonly name: string;
  /** The container's place in its project, or null if Compose did not create it. */
  readonly replica: ComposeReplica | null;
  readonly health: ContainerHealth;
  /** The IPv4 overlay addresses with their prefix lengths. Absent or empty if they are unknown. */
  readonly cidrs?: readonly string[];
  /** Whether the host is unreachable. The other fields are then the last ones received. */
  readonly isDown: boolean;
}

export interface InstallationReport {
  /** Whether the router has started a new process that is about to replace it. */
  readonly isReplacing: boolean;
  /** Whether the router runs outside `weave.service`, which would use the same settings. */
  readonly isAdoptable: boolean;
}

export interface PublicationReport {
  /** The two ends, such as `server:25/tcp` and `home:25`. */
  readonly from: string;
  readonly to: string;
  /** The server's public address, preferably IPv4, or null if it is unknown. */
  readonly address: string | null;
  /** The server's peer name, and its ports. */
  readonly server: string;
  readonly protocol: 'tcp' | 'udp';
  readonly first: number;
  readonly last: number;
  /** The target's peer name, and the first of its ports. */
  readonly target: string;
  readonly targetPort: number;
  /** The name of the target's container that has those ports. Absent if the host itself has them. */
  readonly workload?: string;
  /** The IPv4 address that the target has chosen for that name, or null if none has it. */
  readonly workloadAddress?: string | null;
  /** The result of the last test. */
  readonly verdict?: Problem;
}

const VERDICT_NOTES = { ok: '', unknown: '', warning: ', restricted', fault: ', not working' };

export const formatPublication = ({ from, to, address, verdict }: PublicationReport): string =>
  `${from}${address === null ? '' : ` (${address})`} -> ${to}${VERDICT_NOTES[verdict?.severity ?? 'unknown']}`;

/** The `exitNodes` section of the report. It is absent if no exit node is offered or chosen. */
export interface ExitNodeReport {
  /** Where this host's Internet traffic goes, or null if this host uses no exit node. */
  readonly summary: string | null;
  /** The reachable hosts that offer to be an exit node. */
  readonly offers: readonly { readonly name: string; readonly nickname: string }[];
}

export interface DeliveryFailure {
  /** The kind of probe that is lost. TCP is tested only once ARP has passed. */
  readonly frames: 'arp' | 'tcp';
  /** Where the probes vanish. `outbound` and `inbound` lie between the two bridges' ports. */
  readonly stage: 'local-bridge' | 'outbound' | 'inbound' | 'remote-bridge';
}
