/**
 * Classifies every way in which Weave Net drops a packet. The data plane, the DNS server and the
 * nftables rules take their reasons from this list, so a new drop needs an entry to compile.
 * lib/health/drop-monitor.ts raises the problems. Reasons appear in metrics, and must not change.
 */

/** A loss of permitted traffic, which is a problem while its counter keeps rising. */
export interface Loss {
  readonly kind: 'loss';
  readonly code: 'not-delivered' | 'traffic-limited' | 'path-mtu';
  /** What to do, as a clause with its commands in single quotes. */
  readonly advice: string;
  /** Drops per second below which the loss is part of normal operation. */
  readonly minPerSecond?: number;
  /** Whether senders' congestion control needs some drops, so that only a large share counts. */
  readonly isCongestion?: true;
  /** The codes of problems that explain the same loss better, and replace this one. */
  readonly unless?: readonly string[];
}

type Verdict =
  /** A rule, a grant or a documented protection does not permit the packet. */
  | { readonly kind: 'refused' }
  /** The packet is forged, malformed, a duplicate, or a probe. Anybody may cause some of these. */
  | { readonly kind: 'no-traffic' }
  /** The drop follows from a state that its owner watches, and reports with one of these codes. */
  | { readonly kind: 'symptom'; readonly of: readonly string[] }
  | Loss;

export type DropCause = Verdict & {
  /** What was dropped and why, as a plural noun phrase. */
  readonly text: string;
  /** Whether a healthy network has these drops, so that `weave top` leaves them out. */
  readonly isNormal?: true;
};

const refused = (text: string) => ({ kind: 'refused', text }) as const;
const noTraffic = (text: string) => ({ kind: 'no-traffic', text }) as const;
const symptom = (text: string, ...of: string[]) => ({ kind: 'symptom', text, of }) as const;
const normal = <Cause extends DropCause>(cause: Cause) => ({ ...cause, isNormal: true }) as const;

type LossOptions = Pick<Loss, 'minPerSecond' | 'isCongestion' | 'unless'>;
const loss =
  (code: Loss['code']) =>
  (text: string, advice: string, options: LossOptions = {}) =>
    ({ kind: 'loss', code, text, advice, ...options }) as const;
const fault = loss('not-delivered');
const limit = loss('traffic-limited');

/** A link loses a few heartbeats and probes on each path that it tries, but not this many. */
const ABOVE_PROBES = { minPerSecond: 50 };
const CONGESTION = { ...ABOVE_PROBES, isCongestion: true } as const;
const overload = (text: string) =>
  limit(
    text,
    "find the busiest senders with 'weave top' and limit their rate, or give the router more CPU time",
    CONGESTION,
  );

const HOST_ABSENT = ['host-unreachable', 'router-stopped', 'connection-failed', 'connecting'];
const FIND_SENDER = "find the sender with 'weave top', and make it send less";
const FIND_ROUTING_RULE =
  "look for another program's routing rule, such as a VPN's, that comes before Weave Net's in 'ip rule'";

export const DROP_CAUSES = {
  /** The reasons of fastdp/drop-reason.ts. */
  'data-plane': {
    'frame-too-short': noTraffic('frames without a complete Ethernet header'),
    'frame-too-long': noTraffic('frames longer than 65,535 bytes'),
    'spanning-tree': normal(refused('spanning-tree frames, which are never forwarded')),
    'local-destination': normal(noTraffic('frames already delivered locally by the bridge')),
    'mac-reflected': normal(
      symptom(
        'frames from remote workloads that the local bridge reflected back to the router',
        'duplicate-mac',
      ),
    ),
    'no-route': symptom('no route to host', ...HOST_ABSENT),
    'no-connection': symptom(
      'frames for a host whose connection was not established',
      ...HOST_ABSENT,
    ),
    'no-address': symptom(
      'frames for a host whose underlay address was not yet known',
      'no-datagrams',
    ),
    // `lost-to-mtu` counts these three together.
    'too-big-broadcast': symptom('broadcasts larger than the path MTU', 'path-mtu'),
    'too-big-answered': normal(
      symptom('packets that exceeded the path MTU (the sender was notified by ICMP)', 'path-mtu'),
    ),
    'too-big-silent': symptom(
      'packets that exceeded the path MTU (the sender was not notified)',
      'path-mtu',
    ),
    'exceeds-datagram': limit(
      'frames too long for a UDP datagram',
      "give the sender's interface the MTU of the bridge, which 'ip link' shows",
    ),
    'not-fragmentable': noTraffic(
      'packets that could not be fragmented because of an invalid length',
    ),
    'returns-to-sender': normal(
      noTraffic('frames that would have been relayed back to the peer that sent them'),
    ),
    'source-is-self': normal(
      noTraffic('frames that originated on this host and looped back through another host'),
    ),
    'unknown-peer': symptom('frames from hosts that are not in the mesh', ...HOST_ABSENT),
    'unknown-sender': normal(
      noTraffic('datagrams from a router that is not connected, for example after a restart'),
    ),
    'datagram-too-short': noTraffic('datagrams too short to contain a Weave Net header'),
    forged: noTraffic('datagrams that failed authentication (modified in transit, or wrong key)'),
    replayed: noTraffic('duplicate datagrams'),
    'record-truncated': noTraffic('truncated datagrams'),
    'trailing-bytes': noTraffic('datagrams with unexpected trailing bytes'),
    'special-misdirected': noTraffic('control frames addressed to another router'),
    'heartbeat-mismatch': normal(noTraffic('heartbeats from a previous connection')),
    'foreign-source': noTraffic("unencrypted frames from an address other than the neighbour's"),
    'tap-refused': fault(
      'frames rejected by the TAP device',
      "check with 'ip link' that the bridge and vethwe-tap are up, and that this host has free memory",
    ),
    'test-flood': noTraffic('path probes that exceeded the rate limit'),
    'send-too-big': normal(noTraffic('oversized datagrams sent during path MTU discovery')),
    'send-refused': symptom('datagrams to a host where no router was listening', ...HOST_ABSENT),
    'send-unreachable': symptom(
      'datagrams to a host that is unreachable on the underlay',
      ...HOST_ABSENT,
      'over-tcp',
    ),
    'send-no-buffers': limit(
      'datagrams dropped because the send buffers were full',
      "the underlay is slower than the senders; find them with 'weave top', and limit their rate",
      CONGESTION,
    ),
    'send-forbidden': fault(
      'datagrams dropped by the local firewall',
      "look in 'nft list ruleset' for a rule that drops or limits outgoing UDP from the router's port",
      { ...ABOVE_PROBES, unless: ['kernel-table-full'] },
    ),
    'send-failed': fault(
      'datagrams that could not be sent',
      "check this host's interfaces and routes with 'ip address' and 'ip route'",
      ABOVE_PROBES,
    ),
    // An outsider can raise this counter and `pieces-missing`, but not the link's measured loss.
    'epoch-unknown': symptom(
      'datagrams encrypted with a key that has expired or is not valid yet',
      'poor-link',
      'not-delivered',
    ),
    'segments-too-small': noTraffic('GSO frames with an abnormally small segment size'),
    'segment-flood': limit(
      'GSO frames with small segments that exceeded the rate limit',
      "find the sender with 'weave top', and make it use segments of at least 500 bytes, or no GSO",
    ),
    'unknown-flood': limit(
      'unknown unicast frames that exceeded the rate limit',
      `the destination is gone or never sends; ${FIND_SENDER}`,
    ),
    looping: normal(noTraffic('looped frames that were already received on another link')),
    'no-pair-key': fault(
      'frames dropped because the key exchange with an indirectly connected host timed out',
      "run 'weave doctor' on the hosts that 'weave status connections' shows as relayed, and on their relays",
      { unless: HOST_ABSENT },
    ),
    'not-for-lane': noTraffic(
      'broadcast or relayed frames that arrived on a UDP port that accepts only direct unicast traffic',
    ),
    unsealed: normal(
      noTraffic(
        'relayed frames without end-to-end encryption, which their source was asked to resend',
      ),
    ),
    'queue-delay': normal(
      overload('frames dropped to slow down a flow that sent faster than the router could forward'),
    ),
    'queue-full': overload(
      'frames dropped because the router was overloaded and its queue was full',
    ),
    'pieces-missing': normal(
      symptom('large datagrams of which the network lost a part', 'poor-link'),
    ),
    'gso-frame-invalid': noTraffic('invalid GSO frames from a neighbour'),
    'not-granted': refused('frames from or to an address that a worker has no grant for'),
    'closed-to-workers': normal(refused('connections from workers, to which this admin is closed')),
  },

  /** The drops around the data plane's pipeline, which have counters of their own. */
  io: {
    'lost-to-mtu': loss('path-mtu')(
      'packets larger than the path MTU',
      "allow IP fragments between the hosts, and ICMP in workloads; or run 'weave ping HOST --sweep' for the host with the lowest MTU in 'weave status connections', and lower the MTU as it says",
    ),
    'socket-overflow': overload('datagrams that the router did not read from its socket in time'),
    'tap-overflow': overload('frames that the router did not read from the TAP device in time'),
    'tap-malformed': noTraffic('frames with an invalid virtio-net header'),
    'tcp-backlog': overload('datagrams dropped because the router was too busy for TCP fallback'),
    'tcp-datagrams-dropped': limit(
      'datagrams dropped because a connection over TCP could not keep up',
      "let UDP pass between the hosts that 'weave status connections' shows as over TCP, or limit the senders' rate",
      CONGESTION,
    ),
  },

  /** The reasons of the eBPF program that receives VXLAN (fastdp/kernel). */
  kernel: {
    'unknown-sender': noTraffic('VXLAN packets from a host that is not connected'),
    malformed: noTraffic('malformed VXLAN packets'),
    'bad-heartbeat': noTraffic('VXLAN heartbeats of an unknown connection'),
    'not-handed-on': fault(
      'VXLAN frames that the kernel failed to pass to the router',
      'check that this host has free memory, or set the option no-fastdp',
    ),
  },

  /** The reasons of the nftables rules. Most are the name of a counter in `nft list counters`. */
  firewall: {
    'member-denied': refused('packets from another host that no row of the zones admits'),
    'outsider-denied': refused('packets from outside the overlay that no row of the zones admits'),
    'not-forwarded': refused('foreign packets on a link that forwards only because of the router'),
    'mesh-port': refused("packets from workloads to the routers' ports"),
    loopback: refused("packets from workloads to this host's loopback services"),
    'other-subnet': refused('packets between isolated subnets'),
    'gateway-container': refused("packets between containers on Docker's gateway bridge"),
    'no-rule': refused('packets that no allow rule admits'),
    'other-network': refused('packets for another Docker network'),
    'policy-denied': refused('packets that a network policy does not admit'),
    'exit-leak': refused('packets that would bypass the exit node by the local uplink'),
    'tunnel-loop': refused("packets of Tailscale's tunnels, while the overlay runs over them"),
    'ipv6-router': refused('frames that would reconfigure IPv6 on other workloads'),
    'docker-proxy': refused("connections whose client Docker's proxy would hide from the rules"),
    forged: noTraffic('packets with an invalid source address, and implausible ICMP errors'),
    unfiltered: noTraffic("packets that have evaded the bridge's filters or Docker's rules"),
    'icmp-redirect': noTraffic("this host's ICMP redirects"),
    looped: noTraffic("this host's own frames, which a loop has returned"),
    probe: noTraffic("the router's own probes, at the end of their way"),
    'not-started': symptom(
      'packets for the overlay before the router has started',
      'no-router',
      'not-ready',
    ),
    'blocked-container': symptom(
      'frames of a container whose Docker network is in conflict',
      'docker-network-conflict',
    ),
    'publication-proxy': symptom(
      'clients of a published port whose address a proxy would hide',
      'publication-failed',
    ),
    'too-many-flows': symptom(
      'new clients of a published port that has too many UDP flows',
      'publication-restricted',
    ),
    'node-leak': fault(
      'packets between a pod and another node that were routed to the underlay, where they would be unencrypted',
      FIND_ROUTING_RULE,
    ),
    'reply-leak': fault(
      "replies to a published port's clients that were not routed to its server",
      FIND_ROUTING_RULE,
    ),
    'set-full': limit(
      "packets from other hosts that did not fit in the firewall's set of recent senders",
      "a workload on another host uses tens of thousands of addresses; find it with 'weave top', and stop it",
    ),
    'dns-flood': limit(
      "DNS queries that exceeded a workload's limit on addresses, TCP connections, size or rate",
      'make the workloads, or the machines behind a gateway, cache DNS answers',
      { unless: ['dns-overloaded'] },
    ),
    'dhcp-flood': limit(
      "DHCP requests that exceeded a bridge port's rate limit",
      "find the machine that repeats its requests with 'tcpdump -e -i any port 67', and stop it",
    ),
    'port-rate-limit': limit(
      "frames that exceeded a bridge port's rate limit for broadcasts or new MAC addresses",
      FIND_SENDER,
      { unless: ['forwarding-loop'] },
    ),
    'port-multicast-limit': limit(
      "frames that exceeded a bridge port's rate limit for multicast",
      FIND_SENDER,
      { unless: ['traffic-limited'] },
    ),
    // A new pod's port is closed too until its policies apply, but it sends only a few frames.
    'port-closed': limit(
      'frames from a workload whose port was blocked, because it exceeded the traffic limit or its network policies are not applied yet',
      FIND_SENDER,
      { minPerSecond: 1000 },
    ),
    'to-closed-port': symptom('frames to a blocked port', 'traffic-limited', 'pods-blocked'),
  },

  /** The reasons of the DNS server (dns/dns-counters.ts). */
  dns: {
    short: noTraffic('DNS messages without a complete header'),
    response: noTraffic('DNS responses that were sent to the server'),
    stranger: refused('DNS queries from clients outside the overlay'),
    'error-rate': noTraffic('invalid DNS queries that exceeded the rate limit for errors'),
    'too-large': noTraffic('oversized DNS queries'),
    flood: limit(
      'DNS queries that the server was too busy to answer',
      'make the workloads cache DNS answers, or give the router more CPU time',
      { unless: ['dns-overloaded'] },
    ),
    fault: fault(
      'DNS queries that caused an internal error',
      "report the error in the router's log as a bug",
    ),
  },

  /** The drops in eBPF programs, in rules that are built over netlink, and in the kernel. */
  uncounted: {
    'flush-guard': symptom('packets while our nftables tables are missing', 'protection-failed'),
    'stopped-guard': symptom('frames after a flush while the router is stopped', 'no-router'),
    'offload-guard': noTraffic('frames whose offloads would change them after the firewall'),
    'multicast-source': refused("multicast from outside a workload's subnets"),
    'conntrack-full': symptom('new connections that conntrack cannot track', 'kernel-table-full'),
    'neighbours-full': symptom('packets to hosts without a neighbour entry', 'kernel-table-full'),
  },
} as const satisfies Record<string, Record<string, DropCause>>;

export type DropSite = keyof typeof DROP_CAUSES;
export type DropReasonAt<Site extends DropSite> = keyof (typeof DROP_CAUSES)[Site] & string;

/** The reasons that need no counter, because no problem depends on one. */
export type UnwatchedReasonAt<Site extends DropSite> = {
  [Reason in DropReasonAt<Site>]: (typeof DROP_CAUSES)[Site][Reason] extends Loss ? never : Reason;
}[DropReasonAt<Site>];

/** Readings of drop counters, by site and reason. A counter may start again from zero. */
export type DropCounts = { readonly [Site in DropSite]?: Readonly<Record<string, number>> };

/** Returns a site's causes, for a lookup by a name that another host or version may have chosen. */
export const causesAt = (site: DropSite): Readonly<Record<string, DropCause>> => DROP_CAUSES[site];
