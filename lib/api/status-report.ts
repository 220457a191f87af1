/**
 * Types for the router's report, `GET /report`. The top-level keys are those of Weave Net 2, and
 * everything added in version 3 is under `WeaveNet`.
 * Source: docs/weave-net-2/http-api.md 8.
 */
import type { ContainerHealth } from '../core/container-types.js';
import type { Problem } from '../core/problem.js';
import type { AdvertisedRouteInfo, AllowRulesReport } from './allow-and-route-endpoints.js';

/** A list that is `null` when empty, as in Weave Net 2. Clients must accept both forms. */
export type NullableList<T> = readonly T[] | null;

export interface PeerConnectionReport {
  readonly Name: string;
  readonly NickName: string;
  readonly Address: string;
  readonly Outbound: boolean;
  readonly Established: boolean;
}

export interface PeerStatusReport {
  readonly Name: string;
  readonly NickName: string;
  /**
   * A random 64-bit ID that changes whenever the peer's router restarts. It may be too large for a
   * JavaScript number.
   */
  readonly UID: bigint | number;
  readonly ShortID: number;
  readonly Version: bigint | number;
  readonly Connections: NullableList<PeerConnectionReport>;
}

export interface ConnectionStatusReport {
  readonly Address: string;
  readonly Outbound: boolean;
  readonly State: string;
  readonly Info: string;
  /**
   * Attributes of the connection's transport (sleeve or fastdp), including its `name`. Null until a
   * transport has been negotiated.
   */
  readonly Attrs: Readonly<Record<string, string | number | boolean>> | null;
}

export interface MacTableEntryReport {
  readonly Mac: string;
  readonly Name: string;
  readonly NickName: string;
  readonly LastSeen: string;
}

export interface MeshRouterReport {
  readonly Protocol: string;
  readonly ProtocolMinVersion: number;
  readonly ProtocolMaxVersion: number;
  readonly Encryption: boolean;
  readonly PeerDiscovery: boolean;
  readonly Name: string;
  readonly NickName: string;
  readonly Port: number;
  readonly Peers: NullableList<PeerStatusReport>;
  readonly UnicastRoutes: NullableList<{ readonly Dest: string; readonly Via: string }>;
  readonly BroadcastRoutes: NullableList<{
    readonly Source: string;
    readonly Via: NullableList<string>;
  }>;
  readonly Connections: NullableList<ConnectionStatusReport>;
  readonly TerminationCount: number;
  readonly Targets: NullableList<string>;
  readonly OverlayDiagnostics: Readonly<Record<string, unknown>>;
  readonly TrustedSubnets: NullableList<string>;
  readonly Interface: string;
  readonly CaptureStats: Readonly<Record<string, number>>;
  readonly MACs: NullableList<MacTableEntryReport>;
}

interface IpamRingEntryReport {
  readonly Token: string;
  readonly Size: number;
  readonly Peer: string;
  readonly Nickname: string;
  readonly IsKnownPeer: boolean;
  readonly Version: number;
}

export interface IpamStatusReport {
  readonly Paxos: {
    readonly Elector: boolean;
    readonly KnownNodes: number;
    readonly Quorum: number;
  } | null;
  readonly Range: string;
  readonly RangeNumIPs: number;
  readonly ActiveIPs: number;
  readonly DefaultSubnet: string;
  readonly Entries: NullableList<IpamRingEntryReport>;
  readonly PendingClaims: NullableList<{
    readonly Ident: string;
    readonly CIDR: { readonly Addr: string; readonly PrefixLen: number };
  }>;
  readonly PendingAllocates: NullableList<string>;
}

interface DnsEntryReport {
  readonly Hostname: string;
  readonly Origin: string;
  readonly ContainerID: string;
  readonly Address: string;
  readonly Version: number;
  /** Unix time at which the entry was deleted, or 0 if it is live. */
  readonly Tombstone: number;
}

export interface DnsStatusReport {
  readonly Domain: string;
  readonly Upstream: NullableList<string>;
  readonly Address: string;
  readonly TTL: number;
  readonly Entries: NullableList<DnsEntryReport>;
}

/**
 * The DNS statistics that Weave Net 3 adds to the status report. Empty lists are `[]`, never null.
 */
export interface ExtendedDnsReport {
  /** The addresses that the DNS server listens on. */
  readonly Addresses: readonly string[];
  readonly LiveEntries: number;
  readonly Tombstones: number;
  /** The names that hosts had when they disappeared. They do not resolve. */
  readonly LastSeen?: readonly {
    readonly Hostname: string;
    readonly Address: string;
    readonly Origin: string;
    readonly ContainerID: string;
  }[];
  readonly Queries: readonly {
    readonly Type: string;
    readonly Rcode: string;
    readonly Count: number;
  }[];
  readonly Forwarded: number;
  readonly Drops: Readonly<Record<string, number>>;
  readonly UpstreamFailures: Readonly<Record<string, number>>;
  /** Event counters of the DNS record table, keyed by event name. */
  readonly Events: Readonly<Record<string, number>>;
}

/** The IP address allocation (IPAM) status that Weave Net 3 adds to the status report. */
export interface ExtendedIpamReport {
  /** One-line IPAM status, as shown by `weave status`. */
  readonly Summary: string;
  /**
   * The IPv6 range from which workloads get addresses, or null if workloads on this host get no
   * IPv6 addresses.
   */
  readonly Ipv6Range: string | null;
  /** Peers that own address ranges, starting with the local peer. */
  readonly Owners: readonly {
    readonly Peer: string;
    readonly NickName: string;
    readonly Addresses: number;
    readonly Free: number;
    readonly Reachable: boolean;
    readonly UnreachableSeconds: number;
    /**
     * Whether the peer's router was stopped cleanly within the last hour, so its absence is
     * expected.
     */
    readonly Stopped: boolean;
  }[];
  /** Number of ranges whose ownership is disputed between peers. */
  readonly Conflicts: number;
  /** Number of addresses that are in use on this host but belong to another peer's range. */
  readonly Stranded: number;
  /** Number of addresses that are in use both on this host and on another peer. */
  readonly Duplicates: number;
  /**
   * The workloads that were given a new IP address in the last few minutes because of an address
   * conflict. Each entry has the form `NAME: OLD_ADDRESS -> NEW_ADDRESS`.
   */
  readonly Renumbered: readonly string[];
  /**
   * Explains why this host is not allocating addresses even though some may be free. Null if
   * allocation is not paused.
   */
  readonly PausedReason: string | null;
  readonly Saves: number;
  readonly SaveFailures: number;
  /** IPAM event counters, keyed by a stable name. */
  readonly Counters: Readonly<Record<string, number>>;
}

/**
 * State of port security, which restricts what workloads may send. See docs/concepts/security.md.
 */
export interface PortSecurityReport {
  /**
   * The number of Kubernetes pods that have anti-spoofing rules. These pods may only send packets
   * from their own addresses.
   */
  readonly Pods: number;
  /** Number of pods that are isolated until their network policies are applied. */
  readonly Isolated: number;
  /** Dropped frame counts, by bridge port and reason. */
  readonly Dropped: readonly {
    readonly Port: string;
    readonly Reason: 'unknown-source' | 'rate-limit' | 'multicast-limit' | 'closed' | 'ipv6-router';
    readonly Frames: number;
  }[];
}

/** Another node of the Kubernetes cluster, as the API server describes it. */
export interface ClusterNodeReport {
  readonly Name: string;
  /** The peer name of the node's router. It may be null or stale for ten minutes after a join. */
  readonly Peer: string | null;
  /** The IP addresses at which this router dials the node. */
  readonly Addresses: readonly string[];
  /** Whether the node has an address that this router can dial, and that no other node has. */
  readonly HasOwnAddress: boolean;
}

/** State of the Kubernetes pod network on this node. */
export interface PodNetworkReport {
  readonly Nodes?: readonly ClusterNodeReport[];
  /**
   * `second` if Weave Net is a secondary network that pods opt in to, or `only` if it is the
   * cluster's only pod network.
   */
  readonly Role: 'only' | 'second';
  /** Number of local pods that have a Weave Net interface. */
  readonly Pods: number;
  /** Number of pods that have requested an interface and are still waiting for it. */
  readonly Waiting: number;
  /**
   * Name of the container runtime that notifies the router of new pods, or empty if no runtime
   * does. The notification lets the router add a pod's interface before its containers start. This
   * field only applies when Weave Net is a secondary network.
   */
  readonly Runtime: string;
}

/** Containers attached through the Docker network plugin. */
interface DockerStatusReport {
  /** Names of the running containers. */
  readonly Containers: readonly string[];
  /** The subnets of all hosts' closed networks, which no address outside them can reach. */
  readonly ClosedSubnets: readonly string[];
}

/** RTT and packet loss to a neighbour, as measured by this router. */
export interface RoundTripTimeReport {
  /** Median RTT of recent probes, or null if there have been no recent replies. */
  readonly Milliseconds: number | null;
  /** Percentage of recent probes that got no reply. */
  readonly LossPercent: number;
  /**
   * Number of probes from which `LossPercent` was calculated. All were sent within the last five
   * minutes.
   */
  readonly Probes: number;
  /** Number of probes sent since the connection was established. */
  readonly TotalProbes: number;
  readonly TotalLost: number;
  /**
   * How the neighbour replies to latency probes. `datagram` means that it replies over UDP.
   * `control` means that it runs Weave Net 2 and replies over the TCP connection. With TCP replies,
   * the measured RTT is too high, and packet loss is only detected in one direction.
   */
  readonly ReplyPath: 'datagram' | 'control';
}

/** The loss of workload frames in one direction of a connection. */
interface DirectionLossReport {
  /** Percentage of the last minute's frames that did not arrive. */
  readonly LossPercent: number;
  /** Number of frames from which `LossPercent` was calculated. */
  readonly Frames: number;
  /** Number of frames measured since the connection was established, including lost frames. */
  readonly TotalFrames: number;
  readonly TotalLost: number;
}

/** The loss of workload frames on a connection. Frames on the kernel fast path are not measured. */
export interface FrameLossReport {
  readonly Outbound: DirectionLossReport;
  readonly Inbound: DirectionLossReport;
  /**
   * Number of measurement intervals in the last minute that lost at least 5% of their frames. An
   * interval lasts at least one second.
   */
  readonly LossyIntervals: number;
  /** The rate at which frames were delivered during those intervals, in both directions. */
  readonly LossyBitsPerSecond: number;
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
  readonly Fingerprint: string;
  readonly Role: MemberRole;
  /** Whether the signed records make this host a member, and if not, the reason. */
  readonly Status:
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
  readonly DemotedBy: string | null;
  /** Whether this host's certificate is ephemeral, even if it has been revoked. */
  readonly IsEphemeral: boolean;
  /** Every key that has a certificate and no revocation, including those of offline hosts. */
  readonly Hosts: readonly {
    readonly Peer: string;
    readonly NickName: string;
    readonly Fingerprint: string;
    readonly Role: MemberRole;
    readonly Status: MemberKeyStatus;
    /**
     * Peer name of the admin that issued the certificate, or null if the host used the password.
     */
    readonly AdmittedBy: string | null;
    /** The time at which this host first saw the key, in RFC 3339 format. */
    readonly FirstSeen: string;
    /**
     * Whether the member has left with `weave reset`. The next removal revokes such a worker, and
     * the next password change revokes such an admin.
     */
    readonly HasLeft: boolean;
    /** How long an ephemeral member may be absent before it is removed. Null if it is permanent. */
    readonly RemoveAfterSeconds: number | null;
  }[];
  /**
   * The Weave Net 2 peers. They have no certificate, and are admins because they know the password.
   */
  readonly LegacyPeers: readonly {
    readonly Peer: string;
    readonly NickName: string;
    readonly Reachable: boolean;
  }[];
  /** The revoked keys. The latest revocation of a peer name comes last. */
  readonly Removed: readonly {
    readonly Peer: string;
    readonly NickName: string;
    /** The key's fingerprint, or null if a password change has discarded its certificate. */
    readonly Fingerprint: string | null;
    /**
     * `replaced` means that the host was reinstalled or downgraded to Weave Net 2, and `expired`
     * that it was ephemeral. Only recent expiries are listed.
     */
    readonly Reason: 'removed' | 'replaced' | 'expired';
    readonly RemovedBy: string;
  }[];
}

/**
 * The multicast groups in use. Groups whose traffic is always sent to every host, such as the mDNS
 * group, are not listed.
 */
export interface MulticastStatusReport {
  /** The groups, sorted by address, with groups that have listeners first. */
  readonly Groups: readonly {
    /** The group's IPv4 or IPv6 address. */
    readonly Group: string;
    readonly Listeners: readonly {
      readonly Peer: string;
      readonly NickName: string;
      /** Names or MAC addresses of the listening workloads. Only reported for the local host. */
      readonly Workloads: readonly string[];
    }[];
    /** Local workloads that send to the group. */
    readonly Senders: readonly {
      readonly Workload: string;
      readonly FramesPerSecond: number;
      readonly Frames: number;
      /** Number of copies of the workload's multicast frames that were sent to other hosts. */
      readonly Copies: number;
      /**
       * Number of frame copies that were dropped by the rate limit on flooding. That limit applies
       * to traffic for the hosts in `FloodedHosts`.
       */
      readonly DroppedCopies: number;
      /**
       * Number of this workload's multicast frames that were dropped by its rate limit, across all
       * groups.
       */
      readonly DroppedFrames: number;
    }[];
  }[];
  /** Hosts that receive all multicast groups. */
  readonly FloodedHosts: readonly {
    readonly Peer: string;
    readonly NickName: string;
    /** Why the host receives all groups, for example because it runs Weave Net 2. */
    readonly Reason: string;
  }[];
}

/**
 * The `WeaveNet` section of the status report, which holds all fields that Weave Net 2 did not
 * have. Empty lists are `[]`, never null.
 */
export interface ExtendedStatusReport {
  /** Everything that the router knows to be wrong, most severe first. */
  readonly Problems: readonly Problem[];
  /** This host's addresses, in CIDR notation, whose subnets `weave expose` has opened. */
  readonly OpenAddresses?: readonly string[];
  readonly Connections: readonly {
    readonly Address: string;
    readonly Overlay: string | null;
    readonly OverlayReason: string | null;
    /**
     * The reason why fastdp (the kernel fast path) is not in use. Null if fastdp is in use, or if
     * the connection carries no traffic.
     */
    readonly FastdpError: string | null;
    /** Present if fastdp is not in use because its heartbeats do not get through. */
    readonly IsFastdpSilent?: true;
    readonly ErrorCode: string | null;
    readonly ProtocolVersion: number | null;
    /**
     * Peer name of the remote router. If the connection is down, this is the peer that was last
     * seen at this address. Null if unknown.
     */
    readonly Peer: string | null;
    /** Nickname of the remote peer, or empty if unknown. */
    readonly NickName: string;
    /** RTT and loss, or null if they have not been measured yet. */
    readonly RoundTrip: RoundTripTimeReport | null;
    /** Absent until frames have been measured, which is impossible with a Weave Net 2 peer. */
    readonly FrameLoss?: FrameLossReport;
  }[];
  /** The entries of `--force-tcp`. Absent if there are none. */
  readonly ForceTcp?: readonly string[];
  /** Peers that are reached through a relay because no direct link could be established. */
  readonly RelayedPeers?: readonly { readonly Peer: string; readonly Reason: string }[];
  /**
   * Peers whose direct link works, but is avoided because a relayed path is much better. `Reason`
   * is a phrase such as `30% packet loss`.
   */
  readonly AvoidedLinks?: readonly { readonly Peer: string; readonly Reason: string }[];
  /** The network's members, or null if the network has no password. */
  readonly Members?: MembershipReport | null;
  /** The software version and uptime of each router. Weave Net 2 peers are not listed. */
  readonly Routers?: readonly {
    readonly Peer: string;
    readonly Version: string;
    readonly UptimeSeconds: number;
    /** A word that changes whenever the host boots. */
    readonly BootId?: string | null;
  }[];
  /** Control plane event counters, keyed by a stable name. */
  readonly Counters: Readonly<Record<string, number>>;
  /**
   * The busiest traffic flows to and from this host, estimated by sampling. Null unless the router
   * was started with `--sample-flows`.
   */
  readonly Flows?: readonly FlowReport[] | null;
  /**
   * The state of the rules that restrict what workloads may send through their bridge ports. Null
   * until the host network has been set up.
   */
  readonly Ports: PortSecurityReport | null;
  /** Pod network state, or null if this host is not a Kubernetes node. */
  readonly PodNetwork?: PodNetworkReport | null;
  /** Status of the DHCP server for VMs, or null if no VM has requested an address. */
  readonly Dhcp?: string | null;
  /** The bridge ports that Weave Net did not create. Absent if there are none. */
  readonly ExternalPorts?: readonly string[];
  /** The `weave allow` rules. Absent if there are none. */
  readonly Rules?: AllowRulesReport;
  /** The networks that `weave route` lists. Absent if there are none. */
  readonly Routes?: readonly AdvertisedRouteInfo[];
  /** What this host does with the traffic for each advertised network. Absent if there are none. */
  readonly LanRoutes?: readonly string[];
  readonly ExitNodes?: ExitNodeReport;
  readonly Multicast?: MulticastStatusReport | undefined;
  /** Counts of rejected API requests, keyed by reason. */
  readonly ApiRejections: Readonly<Record<string, number>>;
  /** Data plane statistics, or null if the data plane is not responding. */
  readonly DataPlane: {
    readonly FramesCaptured: number;
    readonly FramesInjected: number;
    readonly DatagramsSealed: number;
    readonly DatagramsOpened: number;
    readonly Rekeys: number;
    readonly MacMoves: number;
    /**
     * Number of frames whose source MAC address was not added to the MAC table. This happens when
     * the sending peer introduces too many new MAC addresses.
     */
    readonly MacsNotLearnt: number;
    /**
     * Number of ARP requests and neighbour solicitations that were unicast to the owner of the
     * address rather than flooded.
     */
    readonly UnicastArpRequests: number;
    readonly MssClamped: number;
    /** Number of frames that were marked with ECN because their flow kept a standing queue. */
    readonly CongestionMarks: number;
    /** The state of each kernel offload, such as GSO. */
    readonly Offloads: readonly {
      readonly Name: string;
      readonly Enabled: boolean;
      readonly Reason: string;
    }[];
    readonly Drops: Readonly<Record<string, number>>;
    readonly Traffic: readonly {
      readonly Peer: string;
      readonly FramesSent: number;
      readonly BytesSent: number;
      readonly FramesReceived: number;
      readonly BytesReceived: number;
      readonly DatagramsSent: number;
      readonly DatagramsReceived: number;
    }[];
  } | null;
  /** State of fastdp, which forwards the traffic of unencrypted connections in the kernel. */
  readonly Fastdp?: {
    readonly Enabled: boolean;
    /** Why fastdp is enabled or disabled. */
    readonly Reason: string;
    /** Counts of dropped incoming VXLAN frames, keyed by reason. */
    readonly Refused: Readonly<Record<string, number>>;
  } | null;
  /** DNS statistics, or null if DNS is disabled. */
  readonly Dns?: ExtendedDnsReport | null;
  /** IPAM state, or null if IPAM is disabled. */
  readonly Ipam: ExtendedIpamReport | null;
  /** Docker state, or null if the router is not watching a container engine. */
  readonly Docker?: DockerStatusReport | null;
  /** Hosts that have an overlay address and a DNS name, including this host. */
  readonly Hosts?: readonly {
    readonly Peer: string;
    /** Fully qualified name, with a trailing dot. */
    readonly Hostname: string;
    readonly Address: string;
  }[];
  /** The attached, running containers of all hosts. Absent if there are none. */
  readonly Containers?: readonly ContainerReport[];
  readonly OwnAddress?: {
    /** This host's overlay address, or null if it has none. */
    readonly Address: string | null;
    /**
     * Whether this host is still waiting to be assigned an overlay IP address automatically. It may
     * have to wait until it can reach another peer.
     */
    readonly IsPending: boolean;
    /**
     * Explains why this host cannot be assigned an overlay address. Null if the host has an address
     * or does not need one.
     */
    readonly Error: string | null;
  };
  readonly Process: { readonly Pid: number };
  /** How the router is installed. It is absent on Kubernetes. */
  readonly Installation?: InstallationReport;
}

/** The traffic from one IP address to another for a single protocol and port. */
export interface FlowReport {
  readonly Source: string;
  readonly Destination: string;
  /**
   * The protocol and port, such as `tcp/80` or `icmp`. The port is the lower of the source and
   * destination ports, because that is usually the server's port.
   */
  readonly Service: string;
  readonly BytesPerSecond: number;
}

export interface ContainerReport {
  /** The peer name of the container's host. */
  readonly Peer: string;
  /** The full container ID, as in the container's DNS entries. */
  readonly ID: string;
  readonly Name: string;
  /** The Compose project, or null if Compose did not create the container. */
  readonly Project: string | null;
  readonly Service: string | null;
  /** The replica's number. Null outside Compose, and for a container of `docker compose run`. */
  readonly Replica: number | null;
  readonly Health: ContainerHealth;
  /** The IPv4 overlay addresses with their prefix lengths. Absent or empty if they are unknown. */
  readonly Cidrs?: readonly string[];
  /** Whether the host is unreachable. The other fields are then the last ones received. */
  readonly IsDown: boolean;
}

export interface InstallationReport {
  /** Whether the router has started a new process that is about to replace it. */
  readonly IsReplacing: boolean;
  /** Whether the router runs outside `weave.service`, which would use the same settings. */
  readonly IsAdoptable: boolean;
}

/**
 * The reply to `GET /report`. The sections of disabled services are omitted from the JSON, and are
 * nil in Go templates.
 */
export interface RouterStatusReport {
  readonly Ready: boolean;
  readonly Version: string;
  readonly VersionCheck: {
    readonly Enabled: boolean;
    readonly Success: boolean;
    readonly NewVersion: string;
    readonly NextCheckAt: string;
  };
  readonly Router: MeshRouterReport;
  readonly IPAM?: IpamStatusReport | undefined;
  readonly DNS?: DnsStatusReport | undefined;
  readonly Plugin?:
    | {
        readonly Config: Readonly<Record<string, unknown>>;
        readonly DriverName: string;
        readonly MeshDriverName?: string;
      }
    | undefined;
  readonly WeaveNet?: ExtendedStatusReport | undefined;
}

/** The `ExitNodes` section of the report. It is absent if no exit node is offered or chosen. */
export interface ExitNodeReport {
  /** Where this host's Internet traffic goes, or null if this host uses no exit node. */
  readonly Summary: string | null;
  /** The reachable hosts that offer to be an exit node. */
  readonly Offers: readonly { readonly Name: string; readonly NickName: string }[];
}
