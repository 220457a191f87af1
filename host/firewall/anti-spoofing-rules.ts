/**
 * What may enter the bridge from the port of a workload, as a table of the bridge family. It judges
 * by port, before the bridge learns an address and before any other filter sees the frame.
 *
 *   any port           no router advertisements, redirects and answers of DHCPv6, also not those of
 *                      other hosts: they would set up the IPv6 of all workloads
 *   every workload     broadcasts, groups and new addresses a second have limits that nobody needs
 *   pod of Kubernetes  its own MAC and addresses only, in ARP and neighbour discovery, too; no
 *                      priority tags, which receivers take for no tag at all; no router adverts
 *   closed pod         ARP only, both ways, until its network policies are laid
 *   any other port     TCP connections in segments that pass the bridge: virtual machines have an
 *                      MTU of 1500 unless told otherwise, and a bridge drops what is too long.
 *                      Few frames while the host's own come back through it: that is a loop.
 *                      Filed by name: not every kernel tells a rule which bridge it is
 *
 * The sets hold one element for each port; comments in `pods` name the pod, for the next router. No
 * rule refers to a device, so that rules stay when ports come and go. The chains for closed ports
 * have hooks while there is one only, since each packet would have to pass them.
 * Source: nft(8); RFC 826, 4861, 5227; IEEE 802.1Q.
 */
import { INTERFACE_PREFIX, PORT_TABLE } from '../../api/host-resources.js';
import { DEFAULT_MTU } from '../../core/limits.js';
import type { ChainHook, SetElement } from '../../core/nftables.js';
import type { ElementChange } from '../linux/host-modules.js';
import {
  HOST_PORT_GROUP,
  HOST_PORT_PREFIX,
  WORKLOAD_PORT_GROUP,
} from '../linux/interface-names.js';
import {
  elementsOf,
  nameElement,
  type PodPort,
  type PortElement,
  textOf,
  toKernel,
} from './port-elements.js';
import { LOOPED_LIMIT, PORT_LIMITS, type PortLimits } from './traffic-limit.js';
/** What workloads/vms/bridge-loop-watch.ts sends. `to` is a locally administered group. */
export const LOOP_PROBE = { to: '03:57:4e:4c:4f:50', everyMs: 4000 } as const;
/** Some probes may get lost. */
const LOOPED_LIFETIME = `${(4 * LOOP_PROBE.everyMs) / 1000}s`;
/** As long as a bridge remembers an address. */
const SOURCE_LIFETIME = '5m';
/** How long people see what was dropped. */
const COUNTER_LIFETIME = '1d';
/** A bridge remembers no more either. */
const MAX_SOURCES = 65_536;
/**
 * A bridge has 1 023 ports at most, and a pod few addresses. The kernel finds elements faster where
 * it knows how many there can be.
 */
const MAX_ADDRESSES = 8192;
/** Of virtual machines, and of a network behind a port. */
const MAX_CARDS = 8192;
/** For each port, so that none fills the set. */
const CARD_RATE = '50/second burst 100 packets';
/**
 * Entries of the sets that the kernel fills: ports that have sent something, or too much. They end
 * by themselves, since each pod has a port of another name.
 */
const MAX_PORTS = 16_384;
const filledByKernel = (lifetime: string): string =>
  `type ifname; size ${MAX_PORTS}; flags dynamic,timeout; timeout ${lifetime};`;

/**
 * Headers behind which the start of a fragmented packet can hide what the packet is: hop-by-hop and
 * destination options, routing, fragment, ESP, authentication, mobility, HIP, shim6. By number, as
 * `nft` finds most names only where /etc/protocols is, which container images lack.
 */
const EXTENSIONS = '{ 0, 43, 44, 50, 51, 60, 135, 139, 140 }';

const ARP_FORM = 'arp htype 1 arp ptype ip arp hlen 6 arp plen 4 meta length <= 46';

/**
 * Also behind an empty VLAN tag, which receivers take away. Without a protocol, `nft` adds a look
 * at the type of the frame, and that is the tag's.
 */
const ICMPV6_TYPE = 'meta l4proto 58 icmpv6 type';

/** What TCP assumes without the option: a path with less is none. */
const LEAST_SEGMENT = 536;

/** @param to the chain that counts and drops what is above the limit. */
const limitOf = (set: 'broadcasts' | 'multicasts', limits: PortLimits, to = 'flood'): string =>
  `update @${set} { iifname limit rate over ${limits[set]}/second burst ${limits[set]} packets } ` +
  `goto ${to}`;

/**
 * What the bridge sends to listeners only: see host/bridge/multicast-snooping.ts. A broadcast is 1.
 */
const IS_FILTERED = 'meta pkttype 2 ip daddr 224.0.1.0-239.255.255.255';

/**
 * Queries that the bridge must not hear, as it would leave out listeners: any for IPv6 groups,
 * after which it filters these, too, and one for a single IPv4 group, which it wants reported at
 * once. It reads only what is sent to a group address, while receivers take any.
 */
const HIDDEN_QUERIES = [
  `${ICMPV6_TYPE} 130`,
  // Type 17, with a group. Names are only known where /etc/protocols is.
  'ip protocol 2 @th,0,8 17 @th,32,32 != 0',
].map((query) => `${query} ether daddr set ff:ff:ff:ff:ff:ff`);
const HIDE_QUERIES = 'meta pkttype 2 jump queries';

/** Neither ICMP, which may hold errors, nor the answer of a DHCP server. */
const IS_PLAIN = 'meta l4proto != 1 th sport != 67';
const OWN_IPV4 = 'ether type ip iifname . ether saddr . ip saddr @ipv4';
/** No port of a pod gets into this set. By number, which is faster and is not given twice. */
const FROM_WORKLOAD = 'iif . ether saddr @sources accept';

const IS_NOTED = `update @card-rates { iifname limit rate ${CARD_RATE} }`;

/** An option that asks for less stays as it is. */
const limitOfSegments = (etherType: string, bytes: number): string =>
  `ether type ${etherType} tcp flags & syn == syn tcp option maxseg size set ${bytes}`;

const chainsOf = (
  limits: PortLimits,
  { isForPods, allowsRouters, bridge: { mtu, mac } }: PortRules,
): Readonly<Record<string, readonly string[]>> => ({
  // Two rules each: the kernel leaves a rule whose set is full.
  unknown: ['update @unknown { iifname counter }', 'drop'],
  'set-up': [
    // In a VLAN, which is another network.
    'ether type { 0x8100, 0x88a8 } @ll,116,12 != 0 return',
    'update @routers { iifname counter }',
    'drop',
  ],
  'not-ipv4': [
    'meta protocol ip6 goto ipv6',
    // Two tags, which hide what they are about. An empty one in front has no use.
    'meta protocol { 0x8100, 0x88a8 } goto set-up',
  ],
  ipv6: [
    `${ICMPV6_TYPE} { nd-router-advert, nd-redirect } goto set-up`,
    // From the port of servers to that of clients.
    'udp sport 547 udp dport 546 goto set-up',
    // Nearly all others begin with something. A first fragment without that much could become one
    // of these: before Linux 5.11, receivers put it together.
    'th sport != 0 return',
    'meta protocol ip6 frag frag-off 0 goto set-up',
  ],
  flood: ['update @flood { iifname counter }', 'drop'],
  'group-flood': ['update @group-flood { iifname counter }', 'drop'],
  // An ICMP error is about a packet that its sender has received. Others would pass every policy as
  // "related" to a connection, and could make its path MTU small. One that is cut before it names
  // its receiver is no use to anybody.
  'own-ipv4': [
    // Whoever answers DHCP chooses the gateway and name server of others.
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
    `meta pkttype != 1-2 ${limitOf('broadcasts', limits)}`,
    `${ARP_FORM} arp operation { request, reply } iifname . ether saddr . arp saddr ip @ipv4 ` +
      'iifname . arp saddr ether . arp saddr ip @ipv4 accept',
    // Whoever looks whether an address is free has none yet.
    `${ARP_FORM} arp operation request arp saddr ip 0.0.0.0 iifname . ether saddr @macs ` +
      'iifname . arp saddr ether @macs accept',
    'goto unknown',
  ],
  'check-ipv6': [
    'icmpv6 type { nd-router-advert, nd-redirect } goto unknown',
    // The packet filter of the host joins fragments, so that the receiver can't refuse them.
    'ip6 nexthdr != icmpv6 icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } goto unknown',
    `frag nexthdr ${EXTENSIONS} goto unknown`,
    'icmpv6 type nd-neighbor-advert iifname . ether saddr . @th,64,128 != @targets goto unknown',
    'iifname . ether saddr . ip6 saddr @ipv6 goto own-ipv6',
    'ip6 saddr :: icmpv6 type nd-neighbor-solicit ' +
      'iifname . ether saddr . @th,64,128 @targets accept',
    'ip6 saddr :: ip6 daddr ff02::/16 icmpv6 type { mld-listener-report, mld2-listener-report } ' +
      'iifname . ether saddr @macs accept',
    'goto unknown',
  ],
  others: [
    // Also on other bridges: a machine speaks before its new port is filed, and may not repeat it.
    `${ARP_FORM} ${IS_NOTED} update @cards { iifname . ether saddr . arp saddr ip }`,
    `udp sport 68 udp dport 67 ${IS_NOTED} update @cards { iifname . ether saddr . ip saddr }`,
    'iifname != @others accept',
    `ether saddr ${mac} update @looped { iifname } drop`,
    `ether daddr ${LOOP_PROBE.to} drop`,
    // Frames for one receiver circle, too. Not those for this host, whose users may come this way.
    `iifname @looped ether daddr != ${mac} jump in-loop`,
    HIDE_QUERIES,
    `meta pkttype 1-2 ${limitOf('broadcasts', limits)}`,
    'jump segments',
    'accept',
  ],
  'in-loop': [
    `update @loop-frames { iifname limit rate over ${LOOPED_LIMIT}/second burst 100 packets } ` +
      'goto flood',
  ],
  segments: [
    limitOfSegments('ip', Math.max(mtu - 40, LEAST_SEGMENT)),
    limitOfSegments('ip6', Math.max(mtu - 60, LEAST_SEGMENT)),
  ],
  enter: [
    ...(allowsRouters ? [] : ['meta protocol != ip jump not-ipv4']),
    // First what nearly all frames are: those of other hosts, and those of workloads for one
    // receiver, unless they are to be looked at closely. Names are slow to compare.
    `meta iifgroup ${HOST_PORT_GROUP} accept`,
    ...(isForPods ? [`meta pkttype other ${IS_PLAIN} ${OWN_IPV4} accept`] : []),
    `meta iifgroup ${WORKLOAD_PORT_GROUP} meta pkttype other ${FROM_WORKLOAD}`,
    `iifname != "${INTERFACE_PREFIX}*" goto others`,
    `iifname "${HOST_PORT_PREFIX}*" accept`,
    // Of ports without the group, which an earlier version has made.
    `meta pkttype other ${FROM_WORKLOAD}`,
    'meta pkttype 1-2 jump to-many',
    `${OWN_IPV4} goto own-ipv4`,
    FROM_WORKLOAD,
    'iifname != @pods goto workload',
    'ether type ip goto unknown',
    'ether type arp goto check-arp',
    'ether type ip6 goto check-ipv6',
    // VLAN 0. Older versions of `nft` do not take the names of these fields.
    'ether type 0x8100 @ll,116,12 0 goto unknown',
    'ether type 0x88a8 @ll,116,12 0 goto unknown',
    'iifname . ether saddr @macs accept',
    'goto unknown',
  ],
  'to-many': [
    HIDE_QUERIES,
    `${IS_FILTERED} ${limitOf('multicasts', limits, 'group-flood')}`,
    `${IS_FILTERED} return`,
    `meta pkttype 2 ${limitOf('broadcasts', limits, 'group-flood')}`,
    `meta pkttype 1 ${limitOf('broadcasts', limits)}`,
  ],
  queries: HIDDEN_QUERIES,
  workload: [
    `update @new-sources { iifname limit rate over ${limits.newSources}/second ` +
      `burst ${limits.newSources * 10} packets } goto flood`,
    'update @sources { iif . ether saddr } accept',
    // The set is full, which must not cut off anybody.
    'accept',
  ],
  'from-closed': [
    'iifname != @closed accept',
    'ether type arp accept',
    'update @shut { iifname counter }',
    'drop',
  ],
  'to-closed': ['oifname != @closed accept', 'ether type arp accept', 'drop'],
});

/** These chains are there while a port is closed only. */
const CLOSED_HOOKS: readonly ChainHook[] = [
  { name: 'closed-in', hook: 0, priority: -249, chain: 'from-closed' },
  { name: 'closed-out', hook: 4, priority: -250, chain: 'to-closed' },
].map((hook) => ({ table: PORT_TABLE, ...hook }));
const HOOK_NAMES: Readonly<Record<number, string>> = { 0: 'prerouting', 4: 'postrouting' };

/**
 * Before br_netfilter (0) and before address translation of the bridge (-300) matters to nobody.
 */
const ENTER = 'type filter hook prerouting priority -250; policy accept;';

const SETS: Readonly<Record<string, string>> = {
  pods: 'type ifname;',
  macs: 'type ifname . ether_addr;',
  ipv4: `type ifname . ether_addr . ipv4_addr; size ${MAX_ADDRESSES};`,
  ipv6: 'type ifname . ether_addr . ipv6_addr;',
  // The same addresses, as fields inside ICMP: the receiver of a packet that an error is about, and
  // what neighbour discovery speaks of.
  receivers: 'typeof iifname . ether saddr . @th,192,32;',
  targets: 'typeof iifname . ether saddr . @th,64,128;',
  others: 'type ifname;',
  sources:
    `type iface_index . ether_addr; size ${MAX_SOURCES}; flags dynamic,timeout; ` +
    `timeout ${SOURCE_LIFETIME};`,
  // Who uses which address behind the ports that are not ours.
  cards: `type ifname . ether_addr . ipv4_addr; size ${MAX_CARDS}; flags dynamic,timeout; timeout 10s;`,
  'card-rates': filledByKernel(SOURCE_LIFETIME),
  looped: filledByKernel(LOOPED_LIFETIME),
  'loop-frames': filledByKernel(SOURCE_LIFETIME),
  broadcasts: filledByKernel(SOURCE_LIFETIME),
  multicasts: filledByKernel(SOURCE_LIFETIME),
  'new-sources': filledByKernel(SOURCE_LIFETIME),
  unknown: filledByKernel(COUNTER_LIFETIME),
  flood: filledByKernel(COUNTER_LIFETIME),
  'group-flood': filledByKernel(COUNTER_LIFETIME),
  routers: filledByKernel(COUNTER_LIFETIME),
  closed: 'type ifname; flags timeout;',
  shut: filledByKernel(COUNTER_LIFETIME),
};

/** Sets whose keys are fields inside ICMP. */
const ICMP_SETS: readonly string[] = ['receivers', 'targets'];

/** What stands for the chains that use them where `nft` is older than 1.0.3 and can't. */
const OLD_CHAINS: Readonly<Record<string, readonly string[]>> = {
  'error-ipv4': ['goto unknown'],
  'error-ipv6': ['goto unknown'],
  'check-ipv6': ['goto unknown'],
  segments: [],
  queries: [],
};

/** The bridge as the rules need it. */
export interface GuardedBridge {
  readonly mtu: number;
  /** Names of its ports that are not ours. */
  readonly otherPorts: readonly string[];
  /** Some of those are network cards, VLANs or bonds. */
  readonly hasNetworks: boolean;
  readonly mac: string;
}

export const EMPTY_BRIDGE: GuardedBridge = {
  mtu: DEFAULT_MTU,
  mac: '00:00:00:00:00:00',
  otherPorts: [],
  hasNetworks: false,
};

/** What the table shall hold. */
export interface PortRules {
  readonly ports: readonly PodPort[];
  readonly bridge: GuardedBridge;
  /** Some port is closed, for its policies or because it sends too much. */
  readonly hasClosed: boolean;
  /** Most workloads are pods, whose frames pass fewer rules then. */
  readonly isForPods: boolean;
  /** Pods can send neither ICMP errors nor IPv6 then. */
  readonly isOldNft: boolean;
  /** `--allow-ipv6-routers` */
  readonly allowsRouters: boolean;
}

/** Makes the table anew, in one transaction. */
export function portRuleset(rules: PortRules, limits: PortLimits = PORT_LIMITS): string {
  const { hasClosed, isOldNft } = rules;
  const table = `bridge ${PORT_TABLE}`;
  const sets = Object.entries(SETS).filter(([name]) => !isOldNft || !ICMP_SETS.includes(name));
  const chains = Object.entries({
    ...chainsOf(limits, rules),
    ...(isOldNft ? OLD_CHAINS : {}),
  });
  const elements = new Map<string, string[]>();
  for (const element of allElements(rules)) {
    elements.set(element.set, [...(elements.get(element.set) ?? []), textOf(element)]);
  }
  const lines = [
    ...[`add table ${table}`, `delete table ${table}`, `add table ${table}`],
    ...sets.map(([name, form]) => `add set ${table} ${name} { ${form} }`),
    ...chains.map(
      ([name]) => `add chain ${table} ${name}${name === 'enter' ? ` { ${ENTER} }` : ''}`,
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

/** From one content of the table to another. A pod's port must not wait for the program `nft`. */
export function portChange(before: PortRules, after: PortRules): string | ElementChange | null {
  const inRules = ({ bridge, isOldNft }: PortRules) => `${bridge.mtu} ${bridge.mac} ${isOldNft}`;
  if (inRules(before) !== inRules(after)) return portRuleset(after);
  // Most ports are the same objects.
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
  // The element of a penalty ends by itself, and must not stand for one that doesn't.
  const penalties = added.filter(({ set }) => set === 'closed');
  return { removed: [...removed, ...penalties], added, ...hooks };
}

const keyed = (rules: PortRules): Map<string, SetElement> =>
  new Map(
    allElements(rules).map((element) => [`${element.set} ${textOf(element)}`, toKernel(element)]),
  );

const allElements = ({ ports, bridge, isOldNft }: PortRules): PortElement[] => [
  ...ports.flatMap(elementsOf).filter(({ set }) => !isOldNft || !ICMP_SETS.includes(set)),
  ...bridge.otherPorts.map((port) => nameElement('others', port)),
];

/** Closes a port for a while. */
export const penalty = (port: string, timeoutMs: number): SetElement => ({
  ...toKernel(nameElement('closed', port)),
  timeoutMs,
});
