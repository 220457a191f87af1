/**
 * Builds the nftables bridge table that filters frames entering the bridge. Frames are filtered by
 * ingress port, before the bridge learns their source address and before any other filter sees
 * them. Frames that skip the bridge's hooks are dropped by the rules in port-input-rules.ts.
 *
 *    all ports       Drop IPv6 router advertisements, redirects and DHCPv6 replies, including those
 *                    from other hosts, because they could reconfigure every workload.
 *    workloads       Rate-limit broadcast, multicast and new source MAC addresses.
 *    pods            Allow only the pod's own MAC and IP addresses, including in ARP and NDP.
 *                    pod-source-rules.ts handles all other source addresses.
 *                    Drop priority tags (VLAN 0), which receivers treat as untagged.
 *    closed pods     Allow only ARP, in both directions, until network policies are applied.
 *    external ports  Clamp the TCP MSS, because VMs default to an MTU of 1500 and the bridge drops
 *                    oversized frames. Report other oversized packets to the router. Rate-limit a
 *                    port that returns the host's own frames, which indicates a loop. These ports
 *                    are matched by name, because some kernels cannot match on the bridge.
 *
 * Ports are stored as set elements, so the rules do not change when ports come and go. Each element
 * of the `pods` set has a comment that identifies its pod, which the router reads back after a
 * restart.
 *
 * A "closed" port is one whose traffic is blocked. The chains that block this traffic slow down
 * every packet, so they are only attached to netfilter hooks while at least one port is closed.
 * Source: nft(8); RFC 826, 4861, 5227; IEEE 802.1Q.
 */

import { isDeepStrictEqual } from 'node:util';
import {
  BRIDGE_PORT_NFT_TABLE,
  DHCP_NFLOG_GROUP,
  OVERLAY_INTERFACE_NAME_PREFIX,
  OVERSIZED_NFLOG_GROUP,
  WEAVE_INTERFACE_NAME_PREFIX,
} from '../../lib/api/host-resource-names.ts';
import { DEFAULT_MTU } from '../../lib/core/limits.ts';
import type {
  NftBaseChainSpec,
  NftSetElement,
  NftSetElementUpdate,
} from '../../lib/core/nftables-types.ts';
import { OVERLAY_INTERFACE_GROUP, WORKLOAD_INTERFACE_GROUP } from '../linux/interface-names.ts';
import { locateStage, stage } from './layout.ts';
import {
  IIF,
  type NftChainSpec,
  type NftSetSpec,
  type NftTableSpec,
  toIndexKey,
} from './nft-table-spec.ts';
import {
  buildOtherSourceChains,
  type GatewayPort,
  POD_SOURCE_SETS,
  renderGatewayErrorRules,
} from './pod-source-rules.ts';
import {
  buildPodPortSetElements,
  buildPortNameSetElement,
  encodePortSecuritySetElement,
  formatPortSecuritySetElement,
  type PodBridgePort,
  type PortSecuritySetElement,
} from './port-security-set-elements.ts';
import { countDrop, drop, dropUncounted } from './rule-syntax.ts';

/** The rate limits for each bridge port, in frames per second. */
export interface BridgePortRateLimits {
  /**
   * The rate limit for broadcast frames (including ARP) and for multicast frames that are flooded
   * to all ports. The burst size is one second's worth of frames.
   */
  readonly broadcasts: number;
  /**
   * The rate limit for IPv4 multicast frames that the bridge delivers only to group members (IGMP
   * snooping). The burst size is one second's worth of frames.
   */
  readonly multicasts: number;
  /**
   * The rate limit for new source MAC addresses from a workload that is not a pod. The burst size
   * is ten times the rate, because a single workload may host many VMs.
   */
  readonly newSources: number;
}

const BRIDGE_PORT_RATE_LIMITS: BridgePortRateLimits = {
  broadcasts: 10_000,
  multicasts: 50_000,
  newSources: 100,
};
/** The maximum frames per second accepted from a port that is part of a bridge loop. */
export const BRIDGE_LOOP_MAX_FRAMES_PER_SECOND = 1000;

/**
 * The destination MAC address and interval of the probe frames that detect bridge loops (see
 * workloads/vms/port-frame-reader.ts). The destination is a locally administered multicast address.
 */
export const BRIDGE_LOOP_PROBE = { to: '03:57:4e:4c:4f:50', everyMs: 4000 } as const;
/**
 * How long a bridge port stays marked as part of a forwarding loop. The timeout is four times the
 * probe interval, so that one lost probe does not clear the mark.
 */
const LOOPED_LIFETIME = `${(4 * BRIDGE_LOOP_PROBE.everyMs) / 1000}s`;
/** Timeout for learned source MAC addresses, equal to the bridge's default ageing time. */
const SOURCE_LIFETIME = '5m';
/** How long nftables keeps a bridge port's counter of dropped frames after the last drop. */
const COUNTER_LIFETIME = '1d';
/**
 * The size of the nftables set that records the source MAC addresses of workloads. It equals the
 * size of the bridge's forwarding database.
 */
const MAX_SOURCES = 65_536;
/**
 * Size of the pod address set. A bridge has at most 1,023 ports, and each pod has only a few
 * addresses. Declaring a size lets the kernel choose a faster set implementation.
 */
const MAX_ADDRESSES = 8192;
/**
 * The maximum number of NICs to track behind bridge ports that Weave Net did not create. These NICs
 * belong to VMs or to devices on a bridged LAN.
 */
const MAX_NICS = 8192;
/**
 * The rate at which one bridge port may add entries to the nftables set `nics`. The limit prevents
 * a single port from filling the set.
 */
const NIC_UPDATE_RATE = '50/second burst 100 packets';
/**
 * The size of the nftables sets that hold rate limiters and drop counters for each bridge port.
 * Their entries must expire, because every new pod adds a new port name.
 */
const MAX_PORTS = 16_384;
const dynamicPortSet = (lifetime: string): string =>
  `type ifname; size ${MAX_PORTS}; flags dynamic,timeout; timeout ${lifetime};`;

/**
 * IPv6 extension headers that can hide the upper-layer protocol of a fragmented packet: hop-by-hop
 * options, routing, fragment, ESP, AH, destination options, mobility, HIP and shim6. They are given
 * as numbers because `nft` resolves names through /etc/protocols, which container images lack.
 */
const IPV6_EXTENSION_HEADERS = '{ 0, 43, 44, 50, 51, 60, 135, 139, 140 }';

const VALID_ARP = 'arp htype 1 arp ptype ip arp hlen 6 arp plen 4 meta length <= 46';

/**
 * An nftables expression that matches the ICMPv6 type (protocol 58). The expression names the
 * protocol explicitly, because `nft` would otherwise add its own check of the EtherType. That check
 * does not match frames with a VLAN 0 priority tag, so such frames would bypass the rule.
 */
const ICMPV6_TYPE = 'meta l4proto 58 icmpv6 type';

/** The default TCP MSS, used as the lower bound for MSS clamping. */
const MIN_MSS = 536;

/**
 * Returns an nftables rule that limits the frame rate of each bridge port. Frames above the limit
 * go to the chain named by `to`, which counts and drops them.
 */
const rateLimitRule = (
  set: 'broadcasts' | 'multicasts',
  limits: BridgePortRateLimits,
  to = 'flood',
): string =>
  `update @${set} { iifname limit rate over ${limits[set]}/second burst ${limits[set]} packets } ` +
  `goto ${to}`;

/**
 * An nftables expression that matches the IPv4 multicast groups to which IGMP snooping applies.
 * `pkttype 2` means multicast.
 */
const IS_SNOOPED = 'meta pkttype 2 ip daddr 224.0.1.0-239.255.255.255';

/**
 * Rules that hide two kinds of multicast query from the bridge's snooping code. An MLD query would
 * make the bridge start filtering IPv6 multicast. A group-specific IGMP query would make the bridge
 * expire members that do not reply immediately.
 *
 * The rules rewrite the destination MAC address to broadcast. The snooping code ignores broadcast
 * frames, but workloads still receive them.
 */
const HIDDEN_QUERIES = [
  `${ICMPV6_TYPE} 130`,
  // Match IGMP (protocol 2) membership queries (type 17) for a specific group. The rule uses
  // numbers because protocol names require /etc/protocols, which may be missing.
  'ip protocol 2 @th,0,8 17 @th,32,32 != 0',
].map((query) => `${query} ether daddr set ff:ff:ff:ff:ff:ff`);
const HIDE_QUERIES = 'meta pkttype 2 jump queries';

/**
 * An nftables expression that matches all packets except ICMP (protocol 1) and DHCP server replies
 * (source port 67). Matching packets only need their source addresses checked, whereas ICMP and
 * DHCP need further inspection.
 */
const IS_PLAIN = 'meta l4proto != 1 th sport != 67';
const OWN_IPV4 = 'ether type ip iifname . ether saddr . ip saddr @ipv4';
/**
 * An nftables rule that accepts a frame if its source MAC address was already seen on the same
 * bridge port. The rule identifies the port by interface index, which is faster to compare than a
 * name.
 */
const FROM_WORKLOAD = `${IIF} . ether saddr @sources accept`;

const WITHIN_NIC_RATE = `update @nic-rates { iifname limit rate ${NIC_UPDATE_RATE} }`;
/** Limits each port's DHCP requests, so that one VM cannot crowd out the requests of other VMs. */
const WITHIN_DHCP_RATE = 'update @dhcp-rates { iifname limit rate 50/second burst 100 packets }';

/** The MTU of a guest that has not been configured with the bridge's. */
const GUEST_MTU = 1500;

/**
 * Returns the rules that report packets which are too large for the bridge. The packets are not
 * dropped, because a GSO frame can have the same length and still consist of segments that fit.
 */
const reportOversizedRules = (mtu: number, bridgeMac: string): string[] =>
  mtu >= GUEST_MTU
    ? []
    : [
        `meta length > ${mtu} meta length <= ${GUEST_MTU} meta l4proto != 6 ether daddr != ${bridgeMac} ` +
          'update @oversized-rates { iifname limit rate 2/second burst 4 packets } ' +
          `log group ${OVERSIZED_NFLOG_GROUP}`,
      ];

/** Returns a rule that clamps the TCP MSS. A smaller MSS is left unchanged. */
const clampMssRule = (etherType: string, bytes: number): string =>
  `ether type ${etherType} tcp flags & syn == syn tcp option maxseg size set ${bytes}`;

const buildChains = (
  limits: BridgePortRateLimits,
  { isForPods, allowsIpv6Routers, gateways, bridge: { mtu, mac, lanPorts } }: PortSecurityRuleState,
): Readonly<Record<string, readonly string[]>> => ({
  // Count the frame in one rule and drop it in the next. If a single rule did both and the counter
  // set was full, the kernel would abort the rule and the frame would not be dropped.
  unknown: ['update @unknown { iifname counter }', dropUncounted('forged')],
  'ipv6-router': [
    // This table sees the frames of every bridge. A LAN behind another bridge needs its routers.
    ...(lanPorts.length === 0
      ? []
      : [`${IIF} == { ${lanPorts.map(toIndexKey).join(', ')} } return`]),
    // Do not drop frames with a non-zero VLAN ID, because they belong to a separate VLAN and cannot
    // reconfigure untagged workloads.
    'ether type { 0x8100, 0x88a8 } @ll,116,12 != 0 return',
    'update @routers { iifname counter }',
    dropUncounted('ipv6-router'),
  ],
  'not-ipv4': [
    'meta protocol ip6 goto ipv6',
    // Drop frames that have two VLAN tags if the outer VLAN ID is 0. The second tag could hide an
    // IPv6 router advertisement from these rules.
    'meta protocol { 0x8100, 0x88a8 } goto ipv6-router',
  ],
  ipv6: [
    `${ICMPV6_TYPE} { nd-router-advert, nd-redirect } goto ipv6-router`,
    // Drop DHCPv6 replies, which go from the server port (547) to the client port (546).
    'udp sport 547 udp dport 546 goto ipv6-router',
    // Drop a first IPv6 fragment that is too short to contain the transport header. Kernels before
    // Linux 5.11 reassemble such fragments, so an attacker could use them to hide a router
    // advertisement or a DHCPv6 reply.
    'th sport != 0 return',
    'meta protocol ip6 frag frag-off 0 goto ipv6-router',
  ],
  flood: ['update @flood { iifname counter }', drop('port-rate-limit')],
  'multicast-flood': ['update @multicast-flood { iifname counter }', drop('port-multicast-limit')],
  // A pod may only send an ICMP error about a packet that was addressed to that pod. A forged error
  // would bypass network policies, because conntrack treats it as related traffic. It could also
  // lower the path MTU of another pod's connection.
  'own-ipv4': [
    // Drop DHCP replies from pods. A rogue DHCP server could change the gateway and DNS server of
    // other workloads.
    'udp sport 67 udp dport 68 goto unknown',
    'icmp type { destination-unreachable, source-quench, redirect, time-exceeded, ' +
      'parameter-problem } goto error-ipv4',
    'accept',
  ],
  'error-ipv4': [
    'iifname . ether saddr . @th,192,32 @receivers accept',
    ...renderGatewayErrorRules(gateways, 4),
    'goto unknown',
  ],
  'own-ipv6': [
    'icmpv6 type { destination-unreachable, packet-too-big, time-exceeded, ' +
      'parameter-problem } goto error-ipv6',
    'accept',
  ],
  'error-ipv6': [
    'iifname . ether saddr . @th,256,128 @targets accept',
    ...renderGatewayErrorRules(gateways, 6),
    'goto unknown',
  ],
  ...buildOtherSourceChains(gateways, VALID_ARP),
  'check-arp': [
    `meta pkttype != 1-2 ${rateLimitRule('broadcasts', limits)}`,
    `${VALID_ARP} arp operation { request, reply } iifname . ether saddr . arp saddr ip @ipv4 ` +
      'iifname . arp saddr ether . arp saddr ip @ipv4 accept',
    // Accept ARP probes (RFC 5227), whose sender address is 0.0.0.0 instead of the pod's address.
    `${VALID_ARP} arp operation request arp saddr ip 0.0.0.0 iifname . ether saddr @macs ` +
      'iifname . arp saddr ether @macs accept',
    'goto other-arp',
  ],
  'check-ipv6': [
    'icmpv6 type { nd-router-advert, nd-redirect } goto unknown',
    // Drop neighbour discovery messages that have an IPv6 extension header, such as a fragment
    // header. The receiving pod would normally reject a fragmented neighbour discovery message.
    // Here it cannot, because the host reassembles the fragments before the pod sees them.
    'ip6 nexthdr != icmpv6 icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } goto unknown',
    `frag nexthdr ${IPV6_EXTENSION_HEADERS} goto unknown`,
    'icmpv6 type nd-neighbor-advert jump check-target',
    'iifname . ether saddr . ip6 saddr @ipv6 goto own-ipv6',
    'ip6 saddr :: icmpv6 type nd-neighbor-solicit jump check-target',
    'ip6 saddr :: icmpv6 type nd-neighbor-solicit accept',
    'ip6 saddr :: ip6 daddr ff02::/16 icmpv6 type { mld-listener-report, mld2-listener-report } ' +
      'iifname . ether saddr @macs accept',
    'goto other-ipv6',
  ],
  // In a rule that also matches the ICMPv6 type, `nft` 1.1 lists this lookup in a form that it
  // cannot load again.
  'check-target': ['iifname . ether saddr . @th,64,128 @targets return', 'goto unknown'],
  others: [
    // Record the addresses of any NIC that sends an ARP packet, and pass DHCP requests to the
    // router together with their ingress port. Do both even if the port is not in the `others` set
    // yet. A new VM may send its only request before the router has added its port to that set.
    `${VALID_ARP} ${WITHIN_NIC_RATE} update @nics { ${IIF} . ether saddr . arp saddr ip }`,
    'ether type ip udp sport 68 udp dport 67 jump dhcp',
    'iifname != @others accept',
    `ether saddr ${mac} update @looped { iifname } ${dropUncounted('looped')}`,
    `ether daddr ${BRIDGE_LOOP_PROBE.to} ${dropUncounted('probe')}`,
    // If the bridge port is part of a forwarding loop, rate-limit its unicast frames as well as its
    // broadcasts. Frames addressed to this host are exempt, so that the host stays reachable.
    `iifname @looped ether daddr != ${mac} jump looped-port`,
    HIDE_QUERIES,
    `meta pkttype 1-2 ${rateLimitRule('broadcasts', limits)}`,
    ...reportOversizedRules(mtu, mac),
    'jump segments',
    'accept',
  ],
  dhcp: [
    `${WITHIN_DHCP_RATE} log group ${DHCP_NFLOG_GROUP} queue-threshold 1 return`,
    // The request goes on to other DHCP servers, but is lost to the router's.
    `iifname @others ${countDrop('dhcp-flood')}`,
  ],
  'looped-port': [
    `update @loop-frames { iifname limit rate over ${BRIDGE_LOOP_MAX_FRAMES_PER_SECOND}/second burst 100 packets } ` +
      'goto flood',
  ],
  segments: [
    clampMssRule('ip', Math.max(mtu - 40, MIN_MSS)),
    clampMssRule('ip6', Math.max(mtu - 60, MIN_MSS)),
  ],
  enter: [
    ...(allowsIpv6Routers ? [] : ['meta protocol != ip jump not-ipv4']),
    // Fast path for the most common frames: traffic from other hosts, and unicast from workloads
    // that needs no further inspection. These rules come first, because the later rules compare
    // interface names, which is slow.
    `meta iifgroup ${OVERLAY_INTERFACE_GROUP} accept`,
    ...(isForPods ? [`meta pkttype other ${IS_PLAIN} ${OWN_IPV4} accept`] : []),
    `meta iifgroup ${WORKLOAD_INTERFACE_GROUP} meta pkttype other ${FROM_WORKLOAD}`,
    `iifname != "${WEAVE_INTERFACE_NAME_PREFIX}*" goto others`,
    `iifname "${OVERLAY_INTERFACE_NAME_PREFIX}*" accept`,
    'meta pkttype 1-2 jump group-traffic',
    `${OWN_IPV4} goto own-ipv4`,
    FROM_WORKLOAD,
    'iifname != @pods goto workload',
    'ether type ip goto other-ipv4',
    'ether type arp goto check-arp',
    'ether type ip6 goto check-ipv6',
    // Drop frames that are tagged with VLAN ID 0, because receivers treat them as untagged. The
    // rules read the VLAN ID by bit offset, because older versions of `nft` reject the field name.
    'ether type 0x8100 @ll,116,12 0 goto unknown',
    'ether type 0x88a8 @ll,116,12 0 goto unknown',
    'iifname . ether saddr @macs accept',
    'goto unknown',
  ],
  'group-traffic': [
    HIDE_QUERIES,
    `${IS_SNOOPED} ${rateLimitRule('multicasts', limits, 'multicast-flood')}`,
    `${IS_SNOOPED} return`,
    `meta pkttype 2 ${rateLimitRule('broadcasts', limits, 'multicast-flood')}`,
    `meta pkttype 1 ${rateLimitRule('broadcasts', limits)}`,
  ],
  queries: HIDDEN_QUERIES,
  workload: [
    `update @new-sources { iifname limit rate over ${limits.newSources}/second ` +
      `burst ${limits.newSources * 10} packets } goto flood`,
    `update @sources { ${IIF} . ether saddr } accept`,
    // The previous rule does not match if the `sources` set is full. Accept the frame anyway, so
    // that no workload loses connectivity.
    'accept',
  ],
  'from-closed': [
    'iifname != @closed accept',
    'ether type arp accept',
    'update @blocked { iifname counter }',
    drop('port-closed'),
  ],
  'to-closed': [
    'oifname != @closed accept',
    'ether type arp accept',
    dropUncounted('to-closed-port'),
  ],
});

/** Base chains that are installed only while at least one bridge port is closed (blocked). */
const CLOSED_CHAINS = [
  { name: 'closed-in', at: 'bridge.prerouting.closed-ports', gotoChain: 'from-closed' },
  { name: 'closed-out', at: 'bridge.postrouting.closed-ports', gotoChain: 'to-closed' },
] as const;
const CLOSED_HOOKS = CLOSED_CHAINS.map(
  ({ at, ...chain }): NftBaseChainSpec => ({
    table: BRIDGE_PORT_NFT_TABLE,
    ...chain,
    ...locateStage(at),
  }),
);

const SETS: Readonly<Record<string, string>> = {
  pods: 'type ifname;',
  macs: 'type ifname . ether_addr;',
  ipv4: `type ifname . ether_addr . ipv4_addr; size ${MAX_ADDRESSES};`,
  ipv6: 'type ifname . ether_addr . ipv6_addr;',
  // The sets `receivers` (IPv4) and `targets` (IPv6) hold a second copy of the pods' addresses,
  // stored as raw bytes. nftables needs this format to look up an address that is embedded in an
  // ICMP error or a neighbour discovery message.
  receivers: 'typeof iifname . ether saddr . @th,192,32;',
  targets: 'typeof iifname . ether saddr . @th,64,128;',
  others: 'type ifname;',
  sources:
    `type iface_index . ether_addr; size ${MAX_SOURCES}; flags dynamic,timeout; ` +
    `timeout ${SOURCE_LIFETIME};`,
  // The MAC and IPv4 addresses recently seen on bridge ports that Weave Net did not create. The
  // key has the interface index, because hypervisors give a deleted port's name to the next VM.
  nics: `type iface_index . ether_addr . ipv4_addr; size ${MAX_NICS}; flags dynamic,timeout; timeout 10s;`,
  'nic-rates': dynamicPortSet(SOURCE_LIFETIME),
  'dhcp-rates': dynamicPortSet(SOURCE_LIFETIME),
  'oversized-rates': dynamicPortSet(SOURCE_LIFETIME),
  looped: dynamicPortSet(LOOPED_LIFETIME),
  'loop-frames': dynamicPortSet(SOURCE_LIFETIME),
  broadcasts: dynamicPortSet(SOURCE_LIFETIME),
  multicasts: dynamicPortSet(SOURCE_LIFETIME),
  'new-sources': dynamicPortSet(SOURCE_LIFETIME),
  unknown: dynamicPortSet(COUNTER_LIFETIME),
  flood: dynamicPortSet(COUNTER_LIFETIME),
  'multicast-flood': dynamicPortSet(COUNTER_LIFETIME),
  routers: dynamicPortSet(COUNTER_LIFETIME),
  closed: 'type ifname; flags timeout;',
  blocked: dynamicPortSet(COUNTER_LIFETIME),
  ...POD_SOURCE_SETS,
};

/**
 * The names of the nftables sets whose keys include raw bytes of an ICMP message. Versions of `nft`
 * before 1.0.3 do not support these sets.
 */
const ICMP_SETS: readonly string[] = ['receivers', 'targets'];

/**
 * Replacement chains for `nft` versions before 1.0.3, which cannot look up raw payload fields in a
 * set.
 */
const OLD_CHAINS: Readonly<Record<string, readonly string[]>> = {
  'error-ipv4': ['goto unknown'],
  'error-ipv6': ['goto unknown'],
  'check-ipv6': ['goto unknown'],
  'check-target': [],
  segments: [],
  queries: [],
};

/** The properties of the Weave bridge that are needed to generate the port security rules. */
export interface BridgeSnapshot {
  readonly mtu: number;
  /** Names of the bridge ports that the router did not create. */
  readonly externalPorts: readonly string[];
  /**
   * Whether any bridge port in `externalPorts` connects to a physical network (through a NIC, VLAN
   * or bond) rather than to a VM.
   */
  readonly hasPhysicalNetworks: boolean;
  /**
   * The interface indexes of the ports of other bridges that lead to a physical network, such as a
   * hypervisor's `br0`. Any other port may belong to a VM that has just joined the Weave bridge.
   */
  readonly lanPorts: readonly number[];
  readonly mac: string;
}

export const EMPTY_BRIDGE_SNAPSHOT: BridgeSnapshot = {
  mtu: DEFAULT_MTU,
  mac: '00:00:00:00:00:00',
  externalPorts: [],
  hasPhysicalNetworks: false,
  lanPorts: [],
};

/** How long a port stays blocked after it exceeds a traffic limit. */
export const PENALTY_MS = 10_000;

/** A port's block for exceeding a traffic limit. The kernel ends it even if the router is dead. */
export interface PortPenalty {
  readonly name: string;
  readonly untilMs: number;
}

/** The desired state of the port security nftables table. */
export interface PortSecurityRuleState {
  readonly ports: readonly PodBridgePort[];
  readonly gateways: readonly GatewayPort[];
  readonly bridge: BridgeSnapshot;
  readonly penalties: readonly PortPenalty[];
  /**
   * Whether to add a fast-path rule for pod traffic. This is worthwhile on hosts where most
   * workloads are pods.
   */
  readonly isForPods: boolean;
  /** Whether `nft` is older than 1.0.3, in which case pods cannot send ICMP errors or IPv6. */
  readonly isOldNft: boolean;
  /** Whether workloads may act as IPv6 routers (`--allow-ipv6-routers`). */
  readonly allowsIpv6Routers: boolean;
}

const hasClosedPorts = ({ ports, penalties }: PortSecurityRuleState): boolean =>
  penalties.length > 0 || ports.some(({ isClosed }) => isClosed);

const buildRules = (state: PortSecurityRuleState, limits = BRIDGE_PORT_RATE_LIMITS) => ({
  ...buildChains(limits, state),
  ...(state.isOldNft && OLD_CHAINS),
});

export function buildPortSecurityTable(
  state: PortSecurityRuleState,
  limits?: BridgePortRateLimits,
): NftTableSpec {
  let elements: readonly PortSecuritySetElement[] | undefined;
  const sets: Record<string, NftSetSpec> = {};
  for (const [name, declaration] of Object.entries(SETS)) {
    if (state.isOldNft && ICMP_SETS.includes(name)) continue;
    sets[name] = {
      declaration,
      // Only a script needs these, so a pod's start does not build them for all ports.
      get elements(): string[] {
        elements ??= [...listElements(state), ...state.penalties.map(buildPenaltyElement)];
        return elements.filter(({ set }) => set === name).map(formatPortSecuritySetElement);
      },
    };
  }
  const chains: Record<string, NftChainSpec> = {};
  for (const [name, rules] of Object.entries(buildRules(state, limits))) {
    chains[name] =
      name === 'enter' ? { hook: stage('bridge.prerouting.port-security'), rules } : { rules };
  }
  if (hasClosedPorts(state)) {
    for (const { name, at, gotoChain } of CLOSED_CHAINS)
      chains[name] = { hook: stage(at), rules: [`goto ${gotoChain}`] };
  }
  return { family: 'bridge', name: BRIDGE_PORT_NFT_TABLE, sets, chains };
}

/**
 * Returns the set elements that turn `before` into `after`, or null if the rules differ too.
 * Elements can be sent over netlink, which is faster than running `nft`.
 */
export function diffPortSecurityElements(
  before: PortSecurityRuleState,
  after: PortSecurityRuleState,
): NftSetElementUpdate | null {
  if (!isDeepStrictEqual(buildRules(before), buildRules(after))) return null;
  const old = keyElements(before, after);
  const fresh = keyElements(after, before);
  const isHooked = hasClosedPorts(after);
  return {
    removed: [...old].flatMap(([key, element]) => (fresh.has(key) ? [] : element)),
    added: [...fresh].flatMap(([key, element]) => (old.has(key) ? [] : element)),
    ...(isHooked !== hasClosedPorts(before) && { hooks: { chains: CLOSED_HOOKS, isHooked } }),
  };
}

/** Returns the elements of `state` by a unique key, without those of the ports in `other`. */
function keyElements(
  state: PortSecurityRuleState,
  other: PortSecurityRuleState,
): Map<unknown, NftSetElement> {
  // Ports and penalties are immutable, so an unchanged one is the same object in both states.
  const ports = [...new Set(state.ports).difference(new Set(other.ports))];
  const elements = new Map<unknown, NftSetElement>();
  for (const element of listElements({ ...state, ports })) {
    const key = `${element.set} ${formatPortSecuritySetElement(element)}`;
    elements.set(key, encodePortSecuritySetElement(element));
  }
  // A renewed penalty is removed and added again, which restarts its timeout.
  for (const penalty of state.penalties)
    elements.set(penalty, encodePortSecuritySetElement(buildPenaltyElement(penalty)));
  return elements;
}

const listElements = ({
  ports,
  gateways,
  bridge,
  isOldNft,
}: PortSecurityRuleState): PortSecuritySetElement[] => [
  ...ports
    .flatMap(buildPodPortSetElements)
    .filter(({ set }) => !isOldNft || !ICMP_SETS.includes(set)),
  ...bridge.externalPorts.map((port) => buildPortNameSetElement('others', port)),
  ...gateways.map(({ name, podName }) => ({
    ...buildPortNameSetElement('gateways', name),
    comment: podName,
  })),
];

const buildPenaltyElement = ({ name }: PortPenalty): PortSecuritySetElement => ({
  ...buildPortNameSetElement('closed', name),
  timeoutMs: PENALTY_MS,
});
