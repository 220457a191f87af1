/**
 * The router's report, `GET /report`: the original's keys, and ours below `WeaveNet`.
 * Source: docs/reference/http-api.md 8.
 */
import type { ReportRules } from './rules.js';

/** Empty lists appear as `null`, as in the original. Readers must accept both. */
export type NullableList<T> = readonly T[] | null;

export interface ReportPeerConnection {
  readonly Name: string;
  readonly NickName: string;
  readonly Address: string;
  readonly Outbound: boolean;
  readonly Established: boolean;
}

export interface ReportPeer {
  readonly Name: string;
  readonly NickName: string;
  /** 64 bits, which a double cannot hold. */
  readonly UID: bigint | number;
  readonly ShortID: number;
  readonly Version: bigint | number;
  readonly Connections: NullableList<ReportPeerConnection>;
}

export interface ReportConnection {
  readonly Address: string;
  readonly Outbound: boolean;
  readonly State: string;
  readonly Info: string;
  /**
   * `name` is that of the overlay, which defines the others. null: no overlay was agreed on yet.
   */
  readonly Attrs: Readonly<Record<string, string | number | boolean>> | null;
}

export interface ReportMac {
  readonly Mac: string;
  readonly Name: string;
  readonly NickName: string;
  readonly LastSeen: string;
}

export interface ReportRouter {
  readonly Protocol: string;
  readonly ProtocolMinVersion: number;
  readonly ProtocolMaxVersion: number;
  readonly Encryption: boolean;
  readonly PeerDiscovery: boolean;
  readonly Name: string;
  readonly NickName: string;
  readonly Port: number;
  readonly Peers: NullableList<ReportPeer>;
  readonly UnicastRoutes: NullableList<{ readonly Dest: string; readonly Via: string }>;
  readonly BroadcastRoutes: NullableList<{
    readonly Source: string;
    readonly Via: NullableList<string>;
  }>;
  readonly Connections: NullableList<ReportConnection>;
  readonly TerminationCount: number;
  readonly Targets: NullableList<string>;
  readonly OverlayDiagnostics: Readonly<Record<string, unknown>>;
  readonly TrustedSubnets: NullableList<string>;
  readonly Interface: string;
  readonly CaptureStats: Readonly<Record<string, number>>;
  readonly MACs: NullableList<ReportMac>;
}

export interface ReportIpamEntry {
  readonly Token: string;
  readonly Size: number;
  readonly Peer: string;
  readonly Nickname: string;
  readonly IsKnownPeer: boolean;
  readonly Version: number;
}

export interface ReportIpam {
  readonly Paxos: {
    readonly Elector: boolean;
    readonly KnownNodes: number;
    readonly Quorum: number;
  } | null;
  readonly Range: string;
  readonly RangeNumIPs: number;
  readonly ActiveIPs: number;
  readonly DefaultSubnet: string;
  readonly Entries: NullableList<ReportIpamEntry>;
  readonly PendingClaims: NullableList<{
    readonly Ident: string;
    readonly CIDR: { readonly Addr: string; readonly PrefixLen: number };
  }>;
  readonly PendingAllocates: NullableList<string>;
}

export interface ReportDnsEntry {
  readonly Hostname: string;
  readonly Origin: string;
  readonly ContainerID: string;
  readonly Address: string;
  readonly Version: number;
  /** Unix time of the removal; 0 if the entry is valid. */
  readonly Tombstone: number;
}

export interface ReportDns {
  readonly Domain: string;
  readonly Upstream: NullableList<string>;
  readonly Address: string;
  readonly TTL: number;
  readonly Entries: NullableList<ReportDnsEntry>;
}

/** Name service: what the original did not report. Lists are never null. */
export interface ReportDnsExtras {
  /** Addresses on which DNS is served. */
  readonly Addresses: readonly string[];
  readonly LiveEntries: number;
  readonly Tombstones: number;
  readonly Queries: readonly {
    readonly Type: string;
    readonly Rcode: string;
    readonly Count: number;
  }[];
  readonly Forwarded: number;
  readonly Drops: Readonly<Record<string, number>>;
  readonly UpstreamFailures: Readonly<Record<string, number>>;
  /** Events of the name table by stable name. */
  readonly Events: Readonly<Record<string, number>>;
  /** Upper bounds in seconds. The counts have one more element, and are not cumulative. */
  readonly DurationBuckets: readonly number[];
  readonly DurationCounts: readonly number[];
  readonly DurationSum: number;
}

/** Allocator: what the original did not report. */
export interface ReportIpamExtras {
  /** As on the status page. */
  readonly Summary: string;
  /** Where workloads have their IPv6 addresses; null: they have none here. */
  readonly Ipv6Range: string | null;
  /** This peer comes first. */
  readonly Owners: readonly {
    readonly Peer: string;
    readonly NickName: string;
    readonly Addresses: number;
    readonly Free: number;
    readonly Reachable: boolean;
    readonly UnreachableSeconds: number;
    /** It is absent, and that is no fault: its router was stopped less than an hour ago. */
    readonly Stopped: boolean;
  }[];
  /** Ranges about whose owner peers disagree. */
  readonly Conflicts: readonly {
    readonly Start: string;
    readonly Size: number;
    readonly Ours: string;
    readonly Theirs: string;
    readonly Seconds: number;
    readonly Reason: string;
  }[];
  /** Addresses that are in use on this host but belong to another peer's range. */
  readonly Stranded: readonly {
    readonly Ident: string;
    readonly Cidr: string;
    readonly Owner: string;
  }[];
  /** In use here and at another peer. */
  readonly Duplicates: readonly {
    readonly Cidr: string;
    readonly Ident: string;
    readonly Peer: string;
    /** What uses it there; empty: not known. */
    readonly PeerIdent: string;
  }[];
  /** Workloads that got other addresses in the last minutes: `NAME: ADDRESS -> ADDRESS`. */
  readonly Renumbered: readonly string[];
  /** Why allocation is on hold although there are free addresses, or null. */
  readonly Held: string | null;
  readonly RingEntries: number;
  readonly Saves: number;
  readonly SaveFailures: number;
  /** Events of the allocator by stable name. */
  readonly Counters: Readonly<Record<string, number>>;
}

/** What the packet filter lets workloads send; see docs/security.md. */
export interface ReportPorts {
  /** `on`, or `failed`: the kernel refuses the rules. */
  readonly State: string;
  /** Pods of Kubernetes that may send with their own addresses only. */
  readonly Pods: number;
  /** Of those, the ones that wait until their network policies are laid. */
  readonly Closed: number;
  /** Frames of each port that were dropped, by reason. */
  readonly Dropped: readonly {
    readonly Port: string;
    readonly Reason: 'unknown-source' | 'rate-limit' | 'multicast-limit' | 'closed' | 'ipv6-router';
    readonly Frames: number;
  }[];
}

/** What this host is for the pods of its Kubernetes cluster. */
export interface ReportPodNetwork {
  /** `second`: the cluster has another network, and pods ask for this one. */
  readonly Role: 'only' | 'second';
  /** That have an interface here. */
  readonly Pods: number;
  /** That ask for one and have none yet. */
  readonly Waiting: number;
  /**
   * Container runtime that tells when pods start, so that their interface comes before their
   * containers; empty: none does. Only for a second network.
   */
  readonly Runtime: string;
}

/** Containers on the networks of the Docker plugin. */
export interface ReportDocker {
  /** Names of the running containers. */
  readonly Containers: readonly string[];
  /** Addresses kept for stopped containers. */
  readonly Reserved: number;
}

/** The way to a neighbour and back, as this router measures it. */
export interface ReportRoundTrip {
  /** Median of the last answers; null: no answer lately. */
  readonly Milliseconds: number | null;
  /** Of the last probes, without an answer. */
  readonly LossPercent: number;
  /** How many probes that is: at most those of five minutes. */
  readonly Probes: number;
  /** Since the connection began. */
  readonly TotalProbes: number;
  readonly TotalLost: number;
  /**
   * `datagram`: by the other data plane. `control`: by an original router, over TCP, which adds its
   * own time; the loss is that of one direction then.
   */
  readonly AnsweredBy: 'datagram' | 'control';
}

/** Fingerprints are those of the hosts' keys, for people to compare. */
export interface ReportMembers {
  /** Of this host. */
  readonly Fingerprint: string;
  /** That has the newest password; null: it is in none. */
  readonly PasswordFile: string | null;
  /** This one included, also those that are off. */
  readonly Hosts: readonly {
    readonly Peer: string;
    readonly NickName: string;
    readonly Fingerprint: string;
    /** Peer name of the host whose token it was; null: it came by the password. */
    readonly LetInBy: string | null;
    /** When it came, if that was less than a day ago and by no token of this host; else null. */
    readonly NewSince: string | null;
    /** `weave reset` there: the next change of members leaves it out. */
    readonly HasLeft: boolean;
  }[];
  /** The last 256. */
  readonly Removed: readonly {
    readonly Peer: string;
    readonly NickName: string;
    readonly Fingerprint: string;
    readonly RemovedBy: string;
  }[];
}

/** Groups in use, but for those that need no report and go everywhere, e.g. that of mDNS. */
export interface ReportMulticast {
  /** Those with listeners first, each by address. */
  readonly Groups: readonly {
    /** IPv4 or IPv6. */
    readonly Group: string;
    readonly Listeners: readonly {
      readonly Peer: string;
      readonly NickName: string;
      /** Names or MAC addresses; only of this host. */
      readonly Workloads: readonly string[];
    }[];
    /** Only of this host. */
    readonly Senders: readonly {
      readonly Workload: string;
      readonly FramesPerSecond: number;
      readonly Frames: number;
      readonly Bytes: number;
      /** Sent to other hosts. */
      readonly Copies: number;
      /** Of these, for hosts that get every group and have not asked for this one. */
      readonly UnaskedCopies: number;
      /** Further ones of that kind, dropped as there were too many. */
      readonly DroppedCopies: number;
      /** Frames of this workload, to any group, above its limit. */
      readonly DroppedFrames: number;
    }[];
  }[];
  /** Hosts that get every group. */
  readonly Everything: readonly {
    readonly Peer: string;
    readonly NickName: string;
    /** The end of a sentence, e.g. `it runs Weave Net 2`. */
    readonly Reason: string;
  }[];
}

/** What the original did not report. Lists are never null. */
export interface ReportExtras {
  /** Problems that an administrator should solve, one sentence each. */
  readonly Warnings: readonly string[];
  readonly Connections: readonly {
    readonly Address: string;
    readonly Overlay: string | null;
    readonly OverlayReason: string | null;
    /** Why the kernel does not forward its frames by itself; null: it does, or no frames pass. */
    readonly FastdpFault: string | null;
    readonly ErrorCode: string | null;
    readonly ProtocolVersion: number | null;
    /** Peer name of the other end, or of who answered there last; null: not known. */
    readonly Peer: string | null;
    /** Of that peer; empty: not known. */
    readonly NickName: string;
    /** null: not measured yet. */
    readonly RoundTrip: ReportRoundTrip | null;
  }[];
  /** Peers behind relays to which no direct link could be made. */
  readonly Detours?: readonly { readonly Peer: string; readonly Reason: string }[];
  /** Hosts that have a key; null: the network has no password. */
  readonly Members?: ReportMembers | null;
  /** What each says of itself; those of Weave Net 2 are absent. */
  readonly Routers?: readonly {
    readonly Peer: string;
    readonly Version: string;
    readonly UptimeSeconds: number;
  }[];
  /** Events of the control plane by stable name. */
  readonly Counters: Readonly<Record<string, number>>;
  /** The largest flows between this host and others, from samples; null: off (--sample-flows). */
  readonly Flows?:
    | readonly {
        readonly Source: string;
        readonly Destination: string;
        /** E.g. `tcp/80`, `icmp`. */
        readonly Service: string;
        readonly BytesPerSecond: number;
      }[]
    | null;
  /** Ports of this host's workloads; null before the host is set up. */
  readonly Ports: ReportPorts | null;
  /** null: this host is no node of a cluster. */
  readonly PodNetwork?: ReportPodNetwork | null;
  /** Whether virtual machines get addresses, or why not; null: none has asked for one. */
  readonly Dhcp?: string | null;
  /** Those of `weave allow`; absent: there are none. */
  readonly Rules?: ReportRules;
  readonly Multicast?: ReportMulticast | undefined;
  /** Refused API requests by stable reason. */
  readonly ApiRejections: Readonly<Record<string, number>>;
  /** null: the data plane does not answer. */
  readonly DataPlane: {
    readonly FramesCaptured: number;
    readonly FramesInjected: number;
    readonly DatagramsSealed: number;
    readonly DatagramsOpened: number;
    readonly KeyChanges: number;
    readonly MacMoves: number;
    /** Frames whose source address was not learnt because their peer had too many new ones. */
    readonly MacsNotLearnt: number;
    /** ARP requests and neighbour solicitations that went to the owner of the address alone. */
    readonly OwnersAsked: number;
    readonly MssClamped: number;
    /** Offloads: work that the kernel does for many frames at once. */
    readonly Offloads: readonly {
      readonly Name: string;
      readonly Enabled: boolean;
      readonly Reason: string;
    }[];
    readonly Drops: Readonly<Record<string, number>>;
    readonly Traffic: readonly {
      readonly Peer: string;
      readonly NickName: string;
      readonly FramesSent: number;
      readonly BytesSent: number;
      readonly FramesReceived: number;
      readonly BytesReceived: number;
      readonly DatagramsSent: number;
      readonly DatagramsReceived: number;
    }[];
  } | null;
  /** Frames of unencrypted connections that the kernel forwards by itself. */
  readonly Fastdp?: {
    readonly Enabled: boolean;
    /** Why it does, or does not. */
    readonly Reason: string;
    /** Frames that came over VXLAN and were dropped, by reason. */
    readonly Refused: Readonly<Record<string, number>>;
  } | null;
  /** null: the name service is off. */
  readonly Dns?: ReportDnsExtras | null;
  /** null: the allocator is off. */
  readonly Ipam: ReportIpamExtras | null;
  /** null: no container engine is followed. */
  readonly Docker?: ReportDocker | null;
  /** Hosts with a name and an address on the overlay, this one included. */
  readonly Hosts?: readonly {
    readonly Peer: string;
    /** With the final dot. */
    readonly Hostname: string;
    readonly Address: string;
  }[];
  readonly OwnAddress?: {
    /** Of this host on the overlay; null: it has none. */
    readonly Address: string | null;
    /** It gets one by itself, perhaps as soon as another host can be reached. */
    readonly IsComing: boolean;
    /** Why it gets none, in a sentence; null: it has one, or nobody wants one. */
    readonly Fault: string | null;
  };
  /** The router's process. */
  readonly Process: { readonly Pid: number };
}

/** `GET /report`. Services that are off are `undefined`: absent in JSON, nil in templates. */
export interface Report {
  readonly Ready: boolean;
  readonly Version: string;
  readonly VersionCheck: {
    readonly Enabled: boolean;
    readonly Success: boolean;
    readonly NewVersion: string;
    readonly NextCheckAt: string;
  };
  readonly Router: ReportRouter;
  readonly IPAM?: ReportIpam | undefined;
  readonly DNS?: ReportDns | undefined;
  readonly Proxy?: { readonly Addresses: NullableList<string> } | undefined;
  readonly Plugin?:
    | {
        readonly Config: Readonly<Record<string, unknown>>;
        readonly DriverName: string;
        readonly MeshDriverName?: string;
      }
    | undefined;
  readonly WeaveNet?: ReportExtras | undefined;
}
