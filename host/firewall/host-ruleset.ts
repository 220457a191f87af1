/**
 * Packet-filter rules as nftables scripts. They are in tables `ip weave` and `ip6 weave` that only
 * the router uses, so rules of other programs are not touched. Each script replaces its part
 * completely, and can be applied repeatedly. (One of family inet needs IPv6 in the kernel.)
 *
 * Packets between workloads pass these rules, too, where br_netfilter is loaded. So names of
 * interfaces, which are slow to compare, come last, and connections are tracked only if there is
 * something to masquerade.
 * Source: docs/reference/host-network.md 4, 6, 7; nft(8).
 */

import { NFT_TABLE } from '../../api/host-resources.js';
import { MULTICAST_NETWORK, networkTexts } from '../../core/host-cidr.js';
import { type Cidr, type Family, type Ip, isIpv6, parseCidr } from '../../core/ip.js';
import type { MulticastGuard } from '../linux/host-modules.js';
import type { LinkState } from '../linux/link-state.js';
import { ownNameGuard, pathGuard } from './host-guards.js';

export interface Exposure {
  readonly cidr: Cidr;
  /** Traffic that leaves or enters the exposed network gets the host's address as its source. */
  readonly masquerade: boolean;
}

/** Networks of `weave route`, of IPv4. */
export interface Lans {
  /** This host is their gateway. */
  readonly offered: readonly Cidr[];
  /** Through other hosts. */
  readonly reached: readonly Cidr[];
}
export const NO_LANS: Lans = { offered: [], reached: [] };

/** Where names are served, if clients ask another port. */
export interface NameServerPlace {
  /** Of this host. */
  readonly addresses: readonly string[];
  readonly port: number;
  readonly clientPort: number;
}

export interface HostRulesetInput {
  /** The kernel has IPv6. */
  readonly hasIpv6?: boolean;
  readonly bridge: string;
  /** `aa:bb:…` */
  readonly bridgeMac: string;
  /** TCP ports on 127.0.0.1 to protect: those of the API. */
  readonly apiPorts: readonly number[];
  /** `--port`, where routers talk to each other: TCP and UDP there, and UDP one above. */
  readonly meshPort: number;
  readonly exposures: readonly Exposure[];
  /** Bridges of Docker's networks that are there now. */
  readonly containerBridges?: readonly string[];
  /** Other hosts of the mesh. */
  readonly neighbours?: readonly Ip[];
  /**
   * Ranges `FIRST-LAST` of workloads on this host. Traffic to them is not masqueraded: their
   * replies pass this host anyway. null: all traffic is masqueraded.
   */
  readonly keepSourcesTo?: readonly string[] | null;
  readonly nameServer?: NameServerPlace | null;
  readonly lans?: Lans;
  /** Network policies are enforced, here and on other hosts. */
  readonly hasPolicies?: boolean;
  /** `--trusted-subnets`: data between this host and those there is not encrypted. */
  readonly trustedSubnets?: readonly Cidr[];
  /** Rules of others may replace the addresses of what passes this host. */
  readonly hasForeignNat?: boolean;
  /** The kernel exchanges VXLAN with other hosts, and no firewall needs to know its connections. */
  readonly hasFreeVxlan?: boolean;
  /** The interface over which most VXLAN of other hosts arrives; null: none does. */
  readonly underlay?: Pick<LinkState, 'name' | 'index'> | null;
}

/** How the two families differ in rules. */
const FAMILIES = {
  4: { ip: 'ip', type: 'ipv4_addr', multicast: MULTICAST_NETWORK },
  6: { ip: 'ip6', type: 'ipv6_addr', multicast: 'ff00::/8' },
} as const;
type Names = (typeof FAMILIES)[Family];

/** @returns the rules of the host. They replace the whole tables in one transaction. */
export function hostRuleset(input: HostRulesetInput): string {
  const families = input.hasIpv6 === true ? ([4, 6] as const) : ([4] as const);
  return families.map((family) => tableOf(family, inputOf(family, input))).join('');
}

/** What concerns one family. */
function inputOf(family: Family, input: HostRulesetInput): HostRulesetInput {
  const { exposures, neighbours = [], trustedSubnets = [], keepSourcesTo = null } = input;
  const { nameServer = null } = input;
  const isOf = (text: string): boolean => isIpv6(text as Ip) === (family === 6);
  return {
    ...input,
    exposures: exposures.filter(({ cidr }) => isOf(cidr.address)),
    lans: family === 4 ? (input.lans ?? NO_LANS) : NO_LANS,
    neighbours: neighbours.filter(isOf),
    trustedSubnets: trustedSubnets.filter(({ address }) => isOf(address)),
    keepSourcesTo: keepSourcesTo?.filter(isOf) ?? null,
    nameServer: nameServer && { ...nameServer, addresses: nameServer.addresses.filter(isOf) },
  };
}

function tableOf(family: Family, input: HostRulesetInput): string {
  const names = FAMILIES[family];
  const { ip } = names;
  const { bridge, apiPorts, meshPort, exposures, containerBridges = [], neighbours = [] } = input;
  const { trustedSubnets = [], lans = NO_LANS } = input;
  const keepSourcesTo = input.keepSourcesTo ?? [];
  const masqueraded = networkTexts(exposures.filter((e) => e.masquerade).map(({ cidr }) => cidr));
  const bridges = [...new Set([bridge, ...DOCKER_BRIDGES, ...containerBridges])];
  const workloads = `{ "${bridges.join('", "')}" }`;
  const fromWorkloads = `iifname ${workloads}`;
  // Docker's networks have it, too, and a host that has something tracks connections anyway.
  const hasOtherNat = input.hasForeignNat === true || containerBridges.length > 0;
  const nameService = nameChains(ip, input.nameServer ?? null);
  const isTracking =
    masqueraded.length + nameService.length + lans.offered.length > 0 || hasOtherNat;
  // Of any protocol: the kernel compares one number fastest, and few packets have this one.
  const toPeers = [meshPort, meshPort + 1].map((port) => `th dport ${port}`);
  const lines = [
    // `delete` fails without a table, hence `add` before it.
    `add table ${ip} ${NFT_TABLE}`,
    `delete table ${ip} ${NFT_TABLE}`,
    `table ${ip} ${NFT_TABLE} {`,
    ...(isTracking ? switchedPairs(names, input) : []),
    'chain input {',
    // After 100, where answers get back the source that this host's NAT has replaced.
    'type filter hook input priority 110; policy accept;',
    // They get here with `route_localnet`, which kube-proxy and the CNI plugin portmap set. IPv6
    // has no such setting.
    ...(family === 4 ? ['ip daddr 127.0.0.0/8 iif != lo goto loopback'] : []),
    ...fastVxlan(family, input, bridges),
    // A workload that can talk to routers could join the mesh, or send frames in a peer's name.
    ...toPeers.map((match) => `${match} ${fromWorkloads} goto peers`),
    ...pathGuard(family, neighbours, fromWorkloads),
    '}',
    ...(family === 4 ? loopbackChain(apiPorts, fromWorkloads, isTracking) : []),
    'chain forward {',
    'type filter hook forward priority filter; policy accept;',
    // Nor with those of other hosts, which would take it for this one.
    ...toPeers.map((match) => `${match} goto other-hosts`),
    ...(isTracking ? ['ct state new jump switched'] : []),
    ...(input.hasPolicies === true
      ? masqueraded.flatMap((network) => keepSources(ip, bridge, network, keepSourcesTo))
      : []),
    '}',
    'chain other-hosts {',
    // A server among the workloads answers to whatever port its client has.
    ...(isTracking ? ['ct direction reply return'] : []),
    ...bridges.map((from) => `iifname "${from}" oifname != "${from}" goto peers`),
    '}',
    // Where routers talk to each other. Without its first packet there is no connection of TCP.
    'chain peers {',
    `tcp dport ${meshPort} tcp flags & (syn | ack) == syn counter drop`,
    `udp dport ${meshPort}-${meshPort + 1} counter drop`,
    '}',
    ...ownNameGuard(ip, trustedSubnets, meshPort, isTracking),
    ...nameService,
    ...(isTracking ? keptSources(ip) : []),
    ...lanChains(bridge, lans, exposures, isTracking),
    ...(masqueraded.length === 0 ? [] : natChain(names, masqueraded, keepSourcesTo)),
    ...(isTracking && input.hasFreeVxlan === true
      ? untrackedVxlan(ip, meshPort + 1, neighbours)
      : []),
    '}',
  ];
  return `${lines.join('\n')}\n`;
}

/**
 * Machines on the same link would reach the API, and workloads all that listens there alone. What a
 * workload answers over a port of this host has such a source, too.
 */
const loopbackChain = (
  apiPorts: readonly number[],
  fromWorkloads: string,
  isTracking: boolean,
): string[] => [
  'chain loopback {',
  ...apiPorts.map((port) => `tcp dport ${port} counter drop`),
  // But what this host leads there, as nodes of kind and k3d do with questions for names.
  ...(isTracking ? ['ct status dnat return'] : []),
  `${fromWorkloads} ip saddr != 127.0.0.0/8 counter drop`,
  '}',
];

/**
 * Lets go of VXLAN that no other rule of the chain is about, before names are compared: none of its
 * interfaces leads to workloads. An index is not given twice.
 */
function fastVxlan(
  family: Family,
  { underlay = null, meshPort }: HostRulesetInput,
  bridges: readonly string[],
): string[] {
  if (underlay === null || bridges.includes(underlay.name)) return [];
  // 17 is UDP, and this form the fastest for it.
  const isUdp = family === 4 ? 'ip protocol 17' : 'ip6 nexthdr 17';
  return [`th dport ${meshPort + 1} iif ${underlay.index} ${isUdp} accept`];
}

/**
 * VXLAN has a source port for each flow, and answers have others. So each connection between
 * workloads of two hosts would take three places in the kernel's table of connections, and a full
 * table drops packets of everybody. Others than hosts of the mesh may use the same port for
 * something else, perhaps through a NAT of this host, which needs their connections.
 */
function untrackedVxlan(ip: string, port: number, neighbours: readonly Ip[]): string[] {
  if (neighbours.length === 0) return [];
  const hosts = `{ ${neighbours.join(', ')} }`;
  return Object.entries({ prerouting: 'saddr', output: 'daddr' }).flatMap(([hook, end]) => [
    `chain untracked-${hook} {`,
    `type filter hook ${hook} priority -300; policy accept;`,
    `th dport ${port} meta l4proto udp ${ip} ${end} ${hosts} notrack`,
    '}',
  ]);
}

/**
 * Docker's default bridge, whose containers were kept away from the original's router, too, and the
 * way out for containers on networks of plugins.
 */
const DOCKER_BRIDGES = ['docker0', 'docker_gwbridge'];

/**
 * Notes who talks to whom over the bridge without this host as a router: with br_netfilter loaded,
 * which Docker does, such packets pass the chains for masquerading, too, where nothing tells them
 * from routed ones. So rules like `-s 10.0.0.0/8 -j MASQUERADE`, meant for the way to the Internet,
 * would hide workloads from each other, as would ours if an exposed address has a longer prefix.
 */
const switchedPairs = ({ ip, type }: Names, { bridge, bridgeMac }: HostRulesetInput): string[] => [
  `set ${SWITCHED} {`,
  `type ${type} . ${type}; flags dynamic, timeout; timeout 10s; size 65535;`,
  '}',
  'chain switched {',
  // Whom a rule has led elsewhere may need another source, so that the answer comes back.
  'ct status dnat return',
  `iifname "${bridge}" oifname "${bridge}" ether daddr != ${bridgeMac} ` +
    `update @${SWITCHED} { ${ip} saddr . ${ip} daddr }`,
  '}',
];
const SWITCHED = 'switched-pairs';

/**
 * Port 53 itself stays free, as a name server of this host, or a container that publishes the port,
 * takes it on all addresses. These rules come before those of such containers.
 */
function nameChains(ip: string, server: NameServerPlace | null): string[] {
  const isOutside = (address: string): boolean => !address.startsWith('127.') && address !== '::1';
  const addresses = server?.addresses.filter(isOutside) ?? [];
  if (server === null || addresses.length === 0) return [];
  const { port, clientPort } = server;
  return ['prerouting', 'output'].flatMap((hook) => [
    `chain names-${hook} {`,
    `type nat hook ${hook} priority -150; policy accept;`,
    ...['udp', 'tcp'].map(
      (protocol) =>
        `${ip} daddr { ${addresses.join(', ')} } ${protocol} dport ${clientPort} dnat to :${port}`,
    ),
    '}',
  ]);
}

/** Where the source has been decided on, the kernel asks no later chain. */
const keptSources = (ip: string): string[] => [
  'chain keep-sources {',
  'type nat hook postrouting priority 0; policy accept;',
  // The same two may also talk by way of a service.
  'ct status dnat return',
  `${ip} saddr . ${ip} daddr @${SWITCHED} snat to ${ip} saddr`,
  '}',
];

/**
 * kube-proxy masquerades what pods send to services if it was told another network of the pods, as
 * by `kubeadm init --pod-network-cidr`, or to do so always. Then policies on other hosts take a pod
 * for its host. So its mark is removed on the way from workloads of this host to those of others:
 *
 * - One that reaches itself through a service needs another address.
 * - Others answer directly, and only on the host of the client does the bridge (br_netfilter, which
 *   policies need, too) put the address of the service back.
 *
 * Source: kube-proxy, `--iptables-masquerade-bit`.
 * @param local ranges of workloads of this host.
 */
function keepSources(
  ip: string,
  bridge: string,
  network: string,
  local: readonly string[],
): string[] {
  if (local.length === 0) return [];
  const ranges = `{ ${local.join(', ')} }`;
  return [
    `meta mark and 0x4000 != 0 iifname "${bridge}" ${ip} saddr ${ranges} ` +
      `${ip} daddr ${network} ${ip} daddr != ${ranges} meta mark set meta mark and 0xffffbfff`,
  ];
}

/**
 * Machines of a LAN know no route to the overlay, so its gateway masquerades. Other hosts don't:
 * the gateway judges workloads by their addresses. Nor do they redirect workloads to the gateway,
 * which these would keep after another one has taken over.
 */
function lanChains(
  bridge: string,
  { offered, reached }: Lans,
  exposures: readonly Exposure[],
  isTracking: boolean,
): string[] {
  const overlay = networkTexts(exposures.map(({ cidr }) => cidr));
  if (overlay.length === 0 || offered.length + reached.length === 0) return [];
  const from = `ip saddr { ${overlay.join(', ')} }`;
  const translated = [
    'chain lans {',
    'type nat hook postrouting priority 10; policy accept;',
    ...networkTexts(reached).map(
      (lan) => `${from} ip daddr ${lan} oifname "${bridge}" snat to ip saddr`,
    ),
    ...networkTexts(offered).map((lan) => `${from} ip daddr ${lan} masquerade`),
    '}',
  ];
  return [
    ...(isTracking ? translated : []),
    'chain no-redirects {',
    'type filter hook output priority filter; policy accept;',
    `icmp type redirect oifname "${bridge}" drop`,
    '}',
  ];
}

/** @param local ranges to which the source address is kept. */
const natChain = (
  names: Names,
  networks: readonly string[],
  local: readonly string[],
): string[] => [
  'chain postrouting {',
  'type nat hook postrouting priority srcnat; policy accept;',
  ...(local.length === 0 ? [] : [`${names.ip} daddr { ${local.join(', ')} } return`]),
  ...networks.flatMap((network) => masqueradeRules(names, network)),
  '}',
];

/** Rules for one exposed network. Traffic between two of them is masqueraded as well. */
function masqueradeRules({ ip, multicast }: Names, network: string): string[] {
  return [
    `${ip} saddr ${network} ${ip} daddr ${multicast} return`,
    `${ip} daddr ${network} ${ip} saddr != ${network} masquerade`,
    `${ip} saddr ${network} ${ip} daddr != ${network} masquerade`,
  ];
}

/** @param addresses all of the interface. */
export const multicastGuard = (
  interfaceName: string,
  addresses: readonly Cidr[],
): MulticastGuard => ({
  table: NFT_TABLE,
  chain: guardChain(interfaceName),
  interfaceName,
  // Neighbours that speak IPv6 find each other by multicast.
  networks: networkTexts(addresses.filter(({ address }) => !isIpv6(address))).map(parseCidr),
});

export const guardChain = (interfaceName: string): string => `input-${interfaceName}`;
