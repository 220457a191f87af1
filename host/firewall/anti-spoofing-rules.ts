/**
 * Builds the nftables bridge table that filters frames entering the bridge. Frames are filtered by
 * ingress port, before the bridge learns their source address and before any other filter sees
 * them.
 *
 *    all ports       Drop IPv6 router advertisements, redirects and DHCPv6 replies, including those
 *                    from other hosts, because they could reconfigure every workload.
 *    workloads       Rate-limit broadcast, multicast and new source MAC addresses.
 *    pods            Allow only the pod's own MAC and IP addresses, including in ARP and NDP.
 *                    Drop priority tags (VLAN 0), which receivers treat as untagged.
 *    closed pods     Allow only ARP, in both directions, until network policies are applied.
 *    external ports  Clamp the TCP MSS, because VMs default to an MTU of 1500 and the bridge drops
 *                    oversized frames. Rate-limit a port that returns the host's own frames, which
 *                    indicates a loop. These ports are matched by name, because some kernels
 *                    cannot match on the bridge.
 *
 * Ports are stored as set elements, so the rules do not change when ports come and go. The element
 * comments in `pods` identify each pod for the next run of the router. The chains for closed ports
 * are hooked only while a port is closed, because every packet has to traverse them.
 * Source: nft(8); RFC 826, 4861, 5227; IEEE 802.1Q.
 */
import { BRIDGE_PORT_NFT_TABLE, INTERFACE_PREFIX } from '../../api/host-resources.js';
import { DEFAULT_MTU } from '../../core/limits.js';
import type { NftBaseChainSpec, SetElement } from '../../core/nftables.js';
import type { NftSetElementUpdate } from '../linux/host-deps.js';
import {
  OVERLAY_INTERFACE_GROUP,
  OVERLAY_INTERFACE_NAME_PREFIX,
  WORKLOAD_INTERFACE_GROUP,
} from '../linux/interface-names.js';
import {
  buildPodPortSetElements,
  buildPortNameSetElement,
  encodePortElement,
  formatPortElement,
  type PodBridgePort,
  type PortSecuritySetElement,
} from './port-elements.js';
import {
  BRIDGE_PORT_RATE_LIMITS,
  type BridgePortRateLimits,
  LOOPED_PORT_FRAMES_PER_SECOND,
} from './traffic-limit.js';
/**
 * The destination MAC address and interval of the probe frames that detect bridge loops (see
 * workloads/vms/bridge-loop-watch.ts). The destination is a locally administered multicast address.
 */
export const BRIDGE_LOOP_PROBE = { to: '03:57:4e:4c:4f:50', everyMs: 4000 } as const;
/**
 * How long a port stays marked as part of a bridge loop. The time covers several probe intervals,
 * because probes can be lost.
 */
const LOOPED_LIFETIME = `${(4 * BRIDGE_LOOP_PROBE.everyMs) / 1000}s`;
/** Timeout for learned source MAC addresses, equal to the bridge's default ageing time. */
const SOURCE_LIFETIME = '5m';
/** How long the drop counters of a port are kept. */
const COUNTER_LIFETIME = '1d';
/**
 * Maximum number of source MAC addresses, equal to the size of the bridge's forwarding database.
 */
const MAX_SOURCES = 65_536;
/**
 * Size of the pod address set. A bridge has at most 1,023 ports, and each pod has only a few
 * addresses. Declaring a size lets the kernel choose a faster set implementation.
 */
const MAX_ADDRESSES = 8192;
/**
 * Maximum number of NICs tracked behind external ports, such as VMs and devices on a bridged LAN.
 */
const MAX_NICS = 8192;
/**
 * Per-port rate limit for adding entries to the `nics` set, so that a single port cannot fill the
 * set.
 */
const NIC_UPDATE_RATE = '50/second burst 100 packets';
/**
 * Size of the dynamic per-port sets that hold rate limits and drop counters. Their entries expire,
 * because every new pod has a new port name.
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
 * Matches the ICMPv6 type, even behind a priority tag (VLAN 0). Without the explicit protocol,
 * `nft` adds an EtherType check that tagged frames would fail.
 */
const ICMPV6_TYPE = 'meta l4proto 58 icmpv6 type';

/** The default TCP MSS, used as the lower bound for MSS clamping. */
const MIN_MSS = 536;

/**
 * Returns a per-port rate limit rule. Excess frames go to the chain `to`, which counts and drops
 * them.
 */
const rateLimitRule = (
  set: 'broadcasts' | 'multicasts',
  limits: BridgePortRateLimits,
  to = 'flood',
): string =>
  `update @${set} { iifname limit rate over ${limits[set]}/second burst ${limits[set]} packets } ` +
  `goto ${to}`;

/**
 * Matches multicast that is subject to IGMP snooping (see host/bridge/multicast-snooping.ts).
 * Packet type 1 is broadcast and 2 is multicast.
 */
const IS_SNOOPED = 'meta pkttype 2 ip daddr 224.0.1.0-239.255.255.255';

/**
 * Rules that hide MLD queries and group-specific IGMP queries from the bridge's snooping. An MLD
 * query would make the bridge filter IPv6 multicast, and a group-specific query would make it
 * expire members that do not reply immediately. The destination is rewritten to broadcast, which
 * snooping ignores but receivers still accept.
 */
const HIDDEN_QUERIES = [
  `${ICMPV6_TYPE} 130`,
  // Protocol 2 is IGMP, and type 17 is a membership query. Protocol names would need
  // /etc/protocols.
  'ip protocol 2 @th,0,8 17 @th,32,32 != 0',
].map((query) => `${query} ether daddr set ff:ff:ff:ff:ff:ff`);
const HIDE_QUERIES = 'meta pkttype 2 jump queries';

/**
 * Matches packets that need no further inspection: everything except ICMP and DHCP server replies.
 */
const IS_PLAIN = 'meta l4proto != 1 th sport != 67';
const OWN_IPV4 = 'ether type ip iifname . ether saddr . ip saddr @ipv4';
/**
 * Accepts frames from known source MAC addresses on non-pod ports. The rule matches on the
 * interface index, because an index is faster to compare than a name and is never reused.
 */
const FROM_WORKLOAD = 'iif . ether saddr @sources accept';

const WITHIN_NIC_RATE = `update @nic-rates { iifname limit rate ${NIC_UPDATE_RATE} }`;

/** Returns a rule that clamps the TCP MSS. A smaller MSS is left unchanged. */
const clampMssRule = (etherType: string, bytes: number): string =>
  `ether type ${etherType} tcp flags & syn == syn tcp option maxseg size set ${bytes}`;

const buildChains = (
  limits: BridgePortRateLimits,
  { isForPods, allowsRouters, bridge: { mtu, mac } }: PortSecurityRuleState,
): Readonly<Record<string, readonly string[]>> => ({
  // Count and drop in separate rules. The kernel aborts a rule if the counter set is full, which
  // would skip the drop.
  unknown: ['update @unknown { iifname counter }', 'drop'],
  'ipv6-router': [
    // Frames with a non-zero VLAN ID belong to a different network.
    'ether type { 0x8100, 0x88a8 } @ll,116,12 != 0 return',
    'update @routers { iifname counter }',
    'drop',
  ],
  'not-ipv4': [
    'meta protocol ip6 goto ipv6',
    // Stacked VLAN tags hide the payload, and an outer tag with VLAN ID 0 has no legitimate use.
    'meta protocol { 0x8100, 0x88a8 } goto ipv6-router',
  ],
  ipv6: [
    `${ICMPV6_TYPE} { nd-router-advert, nd-redirect } goto ipv6-router`,
    // DHCPv6 replies, from the server port to the client port.
    'udp sport 547 udp dport 546 goto ipv6-router',
    // Drop first fragments that are too short to contain the transport header. Before Linux 5.11,
    // receivers would reassemble such fragments, which could hide a router advertisement or DHCPv6
    // reply.
    'th sport != 0 return',
    'meta protocol ip6 frag frag-off 0 goto ipv6-router',
  ],
  flood: ['update @flood { iifname counter }', 'drop'],
  'multicast-flood': ['update @multicast-flood { iifname counter }', 'drop'],
  // A pod may only send ICMP errors about packets addressed to itself. A forged error would bypass
  // network policies as "related" traffic, and could lower the path MTU of another connection.
  // Errors that are truncated before the inner destination address are dropped too.
  'own-ipv4': [
    // A rogue DHCP server could set the gateway and DNS server of other workloads.
    'udp sport 67 udp dport 68 goto unknown',
    'icmp type { destination-unreachable, source-quench, redirect, time-exceeded, ' +
      'parameter-problem } goto error-ipv4',
    'accept',
  ],
  'error-ipv4': ['iifname . ether saddr . @th,192,32 @receivers accept', 'goto unknown'],
  'own-ipv6': [
    'icmpv6 type { destination-unreachable, packet-too-big, time-exceeded, ' +
      'parameter-problem } goto error-ipv6',
    'accept',
  ],
  'error-ipv6': ['iifname . ether saddr . @th,256,128 @targets accept', 'goto unknown'],
  'check-arp': [
    `meta pkttype != 1-2 ${rateLimitRule('broadcasts', limits)}`,
    `${VALID_ARP} arp operation { request, reply } iifname . ether saddr . arp saddr ip @ipv4 ` +
      'iifname . arp saddr ether . arp saddr ip @ipv4 accept',
    // ARP probes (RFC 5227) have a sender address of 0.0.0.0.
    `${VALID_ARP} arp operation request arp saddr ip 0.0.0.0 iifname . ether saddr @macs ` +
      'iifname . arp saddr ether @macs accept',
    'goto unknown',
  ],
  'check-ipv6': [
    'icmpv6 type { nd-router-advert, nd-redirect } goto unknown',
    // Drop NDP behind extension headers. The host reassembles fragments, so the receiver could not
    // reject fragmented NDP itself.
    'ip6 nexthdr != icmpv6 icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } goto unknown',
    `frag nexthdr ${IPV6_EXTENSION_HEADERS} goto unknown`,
    'icmpv6 type nd-neighbor-advert iifname . ether saddr . @th,64,128 != @targets goto unknown',
    'iifname . ether saddr . ip6 saddr @ipv6 goto own-ipv6',
    'ip6 saddr :: icmpv6 type nd-neighbor-solicit ' +
      'iifname . ether saddr . @th,64,128 @targets accept',
    'ip6 saddr :: ip6 daddr ff02::/16 icmpv6 type { mld-listener-report, mld2-listener-report } ' +
      'iifname . ether saddr @macs accept',
    'goto unknown',
  ],
  others: [
    // Record NICs for the ports of every bridge on the host. A VM may send its only ARP or DHCP
    // request before the router has added its port to the `others` set.
    `${VALID_ARP} ${WITHIN_NIC_RATE} update @nics { iifname . ether saddr . arp saddr ip }`,
    `udp sport 68 udp dport 67 ${WITHIN_NIC_RATE} update @nics { iifname . ether saddr . ip saddr }`,
    'iifname != @others accept',
    `ether saddr ${mac} update @looped { iifname } drop`,
    `ether daddr ${BRIDGE_LOOP_PROBE.to} drop`,
    // On a looped port, rate-limit unicast frames too. Frames addressed to this host are exempt, so
    // that the host stays reachable.
    `iifname @looped ether daddr != ${mac} jump looped-port`,
    HIDE_QUERIES,
    `meta pkttype 1-2 ${rateLimitRule('broadcasts', limits)}`,
    'jump segments',
    'accept',
  ],
  'looped-port': [
    `update @loop-frames { iifname limit rate over ${LOOPED_PORT_FRAMES_PER_SECOND}/second burst 100 packets } ` +
      'goto flood',
  ],
  segments: [
    clampMssRule('ip', Math.max(mtu - 40, MIN_MSS)),
    clampMssRule('ip6', Math.max(mtu - 60, MIN_MSS)),
  ],
  enter: [
    ...(allowsRouters ? [] : ['meta protocol != ip jump not-ipv4']),
    // Fast path for the most common frames: traffic from other hosts, and unicast from workloads
    // that needs no further inspection. These rules come first because name comparisons are slow.
    `meta iifgroup ${OVERLAY_INTERFACE_GROUP} accept`,
    ...(isForPods ? [`meta pkttype other ${IS_PLAIN} ${OWN_IPV4} accept`] : []),
    `meta iifgroup ${WORKLOAD_INTERFACE_GROUP} meta pkttype other ${FROM_WORKLOAD}`,
    `iifname != "${INTERFACE_PREFIX}*" goto others`,
    `iifname "${OVERLAY_INTERFACE_NAME_PREFIX}*" accept`,
    // Ports created by an earlier router version are not in the workload interface group, so repeat
    // the match without the group.
    `meta pkttype other ${FROM_WORKLOAD}`,
    'meta pkttype 1-2 jump group-traffic',
    `${OWN_IPV4} goto own-ipv4`,
    FROM_WORKLOAD,
    'iifname != @pods goto workload',
    'ether type ip goto unknown',
    'ether type arp goto check-arp',
    'ether type ip6 goto check-ipv6',
    // Drop VLAN 0. Raw offsets are used because older versions of `nft` reject the field names.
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
    'update @sources { iif . ether saddr } accept',
    // Accept the frame even if the set is full, so that no workload loses connectivity.
    'accept',
  ],
  'from-closed': [
    'iifname != @closed accept',
    'ether type arp accept',
    'update @blocked { iifname counter }',
    'drop',
  ],
  'to-closed': ['oifname != @closed accept', 'ether type arp accept', 'drop'],
});

/** Base chains that are installed only while at least one bridge port is closed (blocked). */
const CLOSED_HOOKS: readonly NftBaseChainSpec[] = [
  { name: 'closed-in', hook: 0, priority: -249, chain: 'from-closed' },
  { name: 'closed-out', hook: 4, priority: -250, chain: 'to-closed' },
].map((hook) => ({ table: BRIDGE_PORT_NFT_TABLE, ...hook }));
const HOOK_NAMES: Readonly<Record<number, string>> = { 0: 'prerouting', 4: 'postrouting' };

/**
 * The ingress hook. It runs before br_netfilter (priority 0). Its order relative to bridge NAT
 * (-300) does not matter.
 */
const INGRESS_HOOK = 'type filter hook prerouting priority -250; policy accept;';

const SETS: Readonly<Record<string, string>> = {
  pods: 'type ifname;',
  macs: 'type ifname . ether_addr;',
  ipv4: `type ifname . ether_addr . ipv4_addr; size ${MAX_ADDRESSES};`,
  ipv6: 'type ifname . ether_addr . ipv6_addr;',
  // These sets hold the pods' addresses again, typed as raw payload fields. They are matched
  // against the inner destination of ICMP errors and the target of NDP messages.
  receivers: 'typeof iifname . ether saddr . @th,192,32;',
  targets: 'typeof iifname . ether saddr . @th,64,128;',
  others: 'type ifname;',
  sources:
    `type iface_index . ether_addr; size ${MAX_SOURCES}; flags dynamic,timeout; ` +
    `timeout ${SOURCE_LIFETIME};`,
  // The MAC and IPv4 addresses recently seen on each external port.
  nics: `type ifname . ether_addr . ipv4_addr; size ${MAX_NICS}; flags dynamic,timeout; timeout 10s;`,
  'nic-rates': dynamicPortSet(SOURCE_LIFETIME),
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
};

/** Sets that are keyed on ICMP payload fields. */
const ICMP_SETS: readonly string[] = ['receivers', 'targets'];

/**
 * Replacement chains for `nft` versions before 1.0.3, which cannot look up raw payload fields in a
 * set.
 */
const OLD_CHAINS: Readonly<Record<string, readonly string[]>> = {
  'error-ipv4': ['goto unknown'],
  'error-ipv6': ['goto unknown'],
  'check-ipv6': ['goto unknown'],
  segments: [],
  queries: [],
};

/** The bridge properties that the rules depend on. */
export interface BridgeSnapshot {
  readonly mtu: number;
  /** Names of the bridge ports that the router did not create. */
  readonly externalPorts: readonly string[];
  /** Whether any of `externalPorts` is a NIC, VLAN or bond rather than a VM. */
  readonly hasNetworks: boolean;
  readonly mac: string;
}

export const EMPTY_BRIDGE_SNAPSHOT: BridgeSnapshot = {
  mtu: DEFAULT_MTU,
  mac: '00:00:00:00:00:00',
  externalPorts: [],
  hasNetworks: false,
};

/** The desired state of the port security nftables table. */
export interface PortSecurityRuleState {
  readonly ports: readonly PodBridgePort[];
  readonly bridge: BridgeSnapshot;
  /**
   * Whether any port is blocked, either because its network policies are not yet applied or because
   * it exceeded a traffic limit.
   */
  readonly hasClosed: boolean;
  /**
   * Whether to add a fast-path rule for pod traffic. This is worthwhile on hosts where most
   * workloads are pods.
   */
  readonly isForPods: boolean;
  /** Whether `nft` is older than 1.0.3, in which case pods cannot send ICMP errors or IPv6. */
  readonly isOldNft: boolean;
  /** Whether workloads may act as IPv6 routers (`--allow-ipv6-routers`). */
  readonly allowsRouters: boolean;
}

/** Returns an `nft` script that recreates the table in a single transaction. */
export function renderPortSecurityRuleset(
  rules: PortSecurityRuleState,
  limits: BridgePortRateLimits = BRIDGE_PORT_RATE_LIMITS,
): string {
  const { hasClosed, isOldNft } = rules;
  const table = `bridge ${BRIDGE_PORT_NFT_TABLE}`;
  const sets = Object.entries(SETS).filter(([name]) => !isOldNft || !ICMP_SETS.includes(name));
  const chains = Object.entries({
    ...buildChains(limits, rules),
    ...(isOldNft ? OLD_CHAINS : {}),
  });
  const elements = new Map<string, string[]>();
  for (const element of allElements(rules)) {
    elements.set(element.set, [...(elements.get(element.set) ?? []), formatPortElement(element)]);
  }
  const lines = [
    ...[`add table ${table}`, `delete table ${table}`, `add table ${table}`],
    ...sets.map(([name, form]) => `add set ${table} ${name} { ${form} }`),
    ...chains.map(
      ([name]) => `add chain ${table} ${name}${name === 'enter' ? ` { ${INGRESS_HOOK} }` : ''}`,
    ),
    ...chains.flatMap(([name, bodies]) =>
      bodies.map((body) => `add rule ${table} ${name} ${body}`),
    ),
    ...[...elements].map(([set, texts]) => `add element ${table} ${set} { ${texts.join(', ')} }`),
    ...(hasClosed ? CLOSED_HOOKS : []).flatMap(({ name, hook, priority, chain }) => [
      `add chain ${table} ${name} ` +
        `{ type filter hook ${HOOK_NAMES[hook]} priority ${priority}; policy accept; }`,
      `add rule ${table} ${name} goto ${chain}`,
    ]),
  ];
  return `${lines.join('\n')}\n`;
}

/**
 * Returns the update from `before` to `after`, or null if nothing changed. Port changes are
 * returned as set elements to be sent over netlink, so that starting a pod does not wait for an
 * `nft` process.
 */
export function diffPortSecurityRules(
  before: PortSecurityRuleState,
  after: PortSecurityRuleState,
): string | NftSetElementUpdate | null {
  const ruleInputs = ({ bridge, isOldNft }: PortSecurityRuleState) =>
    `${bridge.mtu} ${bridge.mac} ${isOldNft}`;
  if (ruleInputs(before) !== ruleInputs(after)) return renderPortSecurityRuleset(after);
  // Unchanged ports keep their object identity, so they can be skipped cheaply.
  const [had, has] = [new Set(before.ports), new Set(after.ports)];
  const old = keyed({ ...before, ports: before.ports.filter((port) => !has.has(port)) });
  const fresh = keyed({ ...after, ports: after.ports.filter((port) => !had.has(port)) });
  const added = [...fresh].flatMap(([key, element]) => (old.has(key) ? [] : [element]));
  const removed = [...old].flatMap(([key, element]) => (fresh.has(key) ? [] : [element]));
  const hooks =
    before.hasClosed === after.hasClosed
      ? {}
      : { hooks: { chains: CLOSED_HOOKS, isHooked: after.hasClosed } };
  if (added.length + removed.length === 0 && !('hooks' in hooks)) return null;
  // Delete any existing `closed` element before adding it. A temporary block has a timeout, which
  // would reopen the port too early.
  const penalties = added.filter(({ set }) => set === 'closed');
  return { removed: [...removed, ...penalties], added, ...hooks };
}

const keyed = (rules: PortSecurityRuleState): Map<string, SetElement> =>
  new Map(
    allElements(rules).map((element) => [
      `${element.set} ${formatPortElement(element)}`,
      encodePortElement(element),
    ]),
  );

const allElements = ({
  ports,
  bridge,
  isOldNft,
}: PortSecurityRuleState): PortSecuritySetElement[] => [
  ...ports
    .flatMap(buildPodPortSetElements)
    .filter(({ set }) => !isOldNft || !ICMP_SETS.includes(set)),
  ...bridge.externalPorts.map((port) => buildPortNameSetElement('others', port)),
];

/** Returns an nftables set element that blocks a bridge port for `timeoutMs`. */
export const buildTemporaryPortBlock = (port: string, timeoutMs: number): SetElement => ({
  ...encodePortElement(buildPortNameSetElement('closed', port)),
  timeoutMs,
});
