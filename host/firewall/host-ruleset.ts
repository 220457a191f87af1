/**
 * Builds the router's own nftables tables, `ip weave` and `ip6 weave`. A single `inet` table is not
 * used because it requires IPv6 support in the kernel.
 *
 * With br_netfilter loaded, packets between workloads also traverse these rules. To keep that path
 * fast, interface names are compared last, and connection tracking is only used if NAT requires it.
 * Source: docs/weave-net-2/host-network.md 4, 6, 7; nft(8).
 */

import { NFT_TABLE, WEAVE_INTERFACE_NAME_PREFIX } from '../../lib/api/host-resource-names.js';
import { formatUniqueSubnets, MULTICAST_NETWORK } from '../../lib/core/cidr-validation.js';
import {
  type Cidr,
  cidrContains,
  type Family,
  type Ip,
  isIpv6,
  parseCidr,
  toHostCidr,
} from '../../lib/core/ip.js';
import { countLanePorts, DEFAULT_MESH_PORT, getLaneUdpPort } from '../../lib/core/mesh-ports.js';
import {
  matchDestinationPort,
  matchInterface,
  matchNetwork,
  matchProtocol,
  matchReservedMac,
} from '../../lib/sys/netlink/nftables-batch.js';
import { DOCKER_VETH_NAME_PREFIXES } from '../linux/interface-names.js';
import type { LinkState } from '../linux/link-state.js';
import type { MulticastSourceFilter } from '../linux/nft-tool.js';
import type { FlushGuardRule } from './flush-guard.js';
import {
  buildDnsRateLimitChain,
  buildDnsRateLimitSets,
  buildPortInputChain,
  buildTrustedSubnetChains,
  renderForgedIcmpDropRules,
} from './host-protection-rules.js';
import {
  buildIsolationRules,
  DOCKER_GATEWAY_BRIDGE,
  type ExposedHostAddress,
} from './isolation-rules.js';
import {
  dynamicSet,
  IIF,
  type NftChainSpec,
  type NftChains,
  type NftSets,
  type NftTableSpec,
  toIndexKey,
} from './nft-table-spec.js';
import {
  buildLocalTransitChains,
  buildNoMasqueradeChain,
  LAN_SENDERS_SETS,
  matchServedLans,
  type UnmasqueradedLan,
} from './unmasqueraded-lan-rules.js';

/** The IPv4 LANs that are made reachable from the overlay with `weave route`. */
export interface RoutedLanSubnets {
  /** LANs for which this host is the gateway. */
  readonly offeredLans: readonly Cidr[];
  /** The LANs that this host offers with `--no-masquerade`, even if inactive or unapproved. */
  readonly unmasqueraded?: readonly UnmasqueradedLan[];
  /** LANs that are reached through other hosts. */
  readonly reachedLans: readonly Cidr[];
  /** All LANs behind other hosts, including LANs whose gateways are currently unavailable. */
  readonly remoteLans?: readonly Cidr[];
  /** The interface indexes of attached containers' ports on other bridges, such as Docker's. */
  readonly attachedPorts?: readonly number[];
  /** Whether this host forwards other hosts' traffic to public addresses. */
  readonly isExitNode?: boolean;
  /** An exit node's directly connected subnets. Even public ones do not count as the Internet. */
  readonly attachedNetworks?: readonly Cidr[];
  /** Whether IP forwarding was disabled until the router enabled it. */
  readonly hasEnabledForwarding?: boolean;
}

/** The private IPv4 ranges (RFC 1918 and RFC 6598). */
export const PRIVATE_NETWORKS = ['10.0.0.0/8', '100.64.0.0/10', '172.16.0.0/12', '192.168.0.0/16'];
/**
 * The IPv4 ranges that are not the Internet, so that an exit node opens them only if it also offers
 * them. IPv4 has no single global prefix, so this is IANA's registry of special-purpose addresses
 * (RFC 6890), except for the documentation ranges, which stand for the Internet.
 */
const NON_PUBLIC_NETWORKS = [
  ...PRIVATE_NETWORKS,
  '0.0.0.0/8',
  '127.0.0.0/8',
  '169.254.0.0/16',
  '192.0.0.0/24',
  '198.18.0.0/15',
  '224.0.0.0/3',
  // Azure serves instance metadata at this address.
  '168.63.129.16/32',
];
export const NON_PUBLIC_SET = `{ ${NON_PUBLIC_NETWORKS.join(', ')} }`;
export const NO_ROUTED_LAN_SUBNETS: RoutedLanSubnets = { offeredLans: [], reachedLans: [] };

/** Returns the IPv4 networks in which other hosts may reach this host's other addresses. */
export function listServedNetworks({
  offeredLans,
  attachedNetworks = [],
}: RoutedLanSubnets): Cidr[] {
  const isPublicIpv4 = ({ address }: Cidr): boolean =>
    !isIpv6(address) && !NON_PUBLIC_NETWORKS.some((text) => cidrContains(parseCidr(text), address));
  return [...offeredLans, ...attachedNetworks.filter(isPublicIpv4)];
}

/**
 * Describes the NAT rule that redirects DNS queries from `clientPort` (normally 53) to `port`, on
 * which the router's DNS server listens.
 */
export interface DnsRedirect {
  /** The local addresses to which clients send queries. */
  readonly addresses: readonly string[];
  readonly port: number;
  readonly clientPort: number;
}

export interface HostRulesetInput {
  /** Whether the kernel supports IPv6. */
  readonly hasIpv6: boolean;
  readonly bridge: string;
  /** The bridge's MAC address, in colon-separated form. */
  readonly bridgeMac: string;
  /** The API's TCP ports on 127.0.0.1, which must only be reachable from this host. */
  readonly apiPorts: readonly number[];
  /**
   * The mesh port (`--port`). Routers use it for TCP and UDP, and also use the next port for UDP.
   */
  readonly meshPort: number;
  /** The port on which the DNS server listens, or null if DNS is disabled. */
  readonly dnsPort: number | null;
  readonly exposures: readonly ExposedHostAddress[];
  /** The addresses of the host's interfaces other than the overlay bridge. */
  readonly otherAddresses: readonly Cidr[];
  /** The bridges of the Docker and Podman networks that currently exist. */
  readonly containerBridges: readonly string[];
  /** The interface indexes of the bridges that lead to a physical network. */
  readonly lanBridgeIndexes: readonly number[];
  /**
   * Whether the host has an address on a host-only bridge, such as `docker0`, other than the
   * overlay bridge.
   */
  readonly hasLocalBridge: boolean;
  /** Whether workloads may be using this host as their gateway, even without masquerading. */
  readonly isWorkloadGateway: boolean;
  /** The underlay addresses of the other hosts in the mesh. */
  readonly neighbours: readonly Ip[];
  /**
   * The address ranges of local workloads, each written as `FIRST-LAST`. Traffic to these ranges
   * keeps its source address. If this is null, no range is exempt from masquerading.
   */
  readonly unmasqueradedRanges: readonly string[] | null;
  readonly dnsRedirect: DnsRedirect | null;
  readonly lans: RoutedLanSubnets;
  /** Whether network policies are enforced in the cluster. */
  readonly hasNetworkPolicies: boolean;
  /** Subnets within which data traffic is sent unencrypted (`--trusted-subnets`). */
  readonly trustedSubnets: readonly Cidr[];
  /** The user that the router runs as. Like root, it may send data traffic to trusted subnets. */
  readonly routerUid: number;
  /** Whether another program's rules may apply NAT to forwarded traffic. */
  readonly hasThirdPartyNat: boolean;
  /**
   * Whether VXLAN traffic may bypass conntrack. This is only safe if no other firewall relies on
   * connection state to accept that traffic.
   */
  readonly canUntrackVxlan: boolean;
  /** The interface that receives most VXLAN traffic from other hosts, or null if there is none. */
  readonly underlayLink: Pick<LinkState, 'name' | 'index'> | null;
}

/** The nftables keywords and constants for each address family. */
const FAMILIES = {
  4: { ip: 'ip', type: 'ipv4_addr', multicast: MULTICAST_NETWORK, loopback: '127.0.0.0/8' },
  6: { ip: 'ip6', type: 'ipv6_addr', multicast: 'ff00::/8', loopback: '::1' },
} as const;
type FamilySyntax = (typeof FAMILIES)[Family];

export function buildHostTables(input: HostRulesetInput): NftTableSpec[] {
  const families = input.hasIpv6 ? ([4, 6] as const) : ([4] as const);
  return families.map((family) => buildTable(family, filterByFamily(family, input)));
}

/**
 * Returns the rules that cut off all workloads while nftables is flushed. They stand in for every
 * table that filters workloads' traffic. The host's own underlay traffic, such as SSH, still passes.
 */
export function buildHostGuardRules(
  input: HostRulesetInput,
  links: readonly LinkState[],
): FlushGuardRule[] {
  const lanPorts = links
    .filter(({ name, index }) => name !== input.bridge && input.lanBridgeIndexes.includes(index))
    .flatMap(({ name }) => links.filter(({ master }) => master === name));
  // Not every kernel can match a port's bridge, and a port that is not known yet must be covered.
  const onBridges = (
    hook: FlushGuardRule['hook'],
    port: 'iifname' | 'oifname',
  ): FlushGuardRule[] => [
    ...lanPorts.map(
      ({ name }): FlushGuardRule => ({
        family: 'bridge',
        hook,
        match: matchInterface(port, name),
        isExempt: true,
      }),
    ),
    { family: 'bridge', hook, match: [] },
  ];
  return [
    ...onBridges('prerouting', 'iifname'),
    ...onBridges('input', 'iifname'),
    ...onBridges('postrouting', 'oifname'),
    ...buildIpGuardRules('ip', filterByFamily(4, input)),
    ...buildIpGuardRules('ip6', filterByFamily(6, input)),
  ];
}

const UDP = 17;

function buildIpGuardRules(family: 'ip' | 'ip6', input: HostRulesetInput): FlushGuardRule[] {
  const { bridge, meshPort, exposures, trustedSubnets, lans } = input;
  const ports = [`${WEAVE_INTERFACE_NAME_PREFIX}*`, `${DOCKER_VETH_NAME_PREFIXES[1]}*`];
  const fromWorkloads = [bridge, ...DOCKER_BRIDGES, ...ports].map((name) =>
    matchInterface('iifname', name),
  );
  const internalAddresses = [
    ...exposures.map(({ cidr }) => toHostCidr(cidr.address)),
    ...(family === 'ip' ? [parseCidr('127.0.0.0/8')] : []),
  ];
  const inbound = [
    // These frames skip the bridge's hooks, and arrive on the port (host-protection-rules.ts).
    matchReservedMac(),
    ...fromWorkloads,
    ...internalAddresses.map((to) => [
      ...matchNetwork('destination', to),
      ...matchInterface('iifname', 'lo', '!='),
    ]),
  ];
  const isGateway = lans.offeredLans.length > 0 || lans.isExitNode === true;
  const forwarded = isGateway ? [[]] : [...fromWorkloads, matchInterface('oifname', bridge)];
  const outbound = trustedSubnets.flatMap((subnet) =>
    [meshPort, meshPort + 1].map((port) => [
      ...matchNetwork('destination', subnet),
      ...matchProtocol(UDP),
      ...matchDestinationPort(port),
    ]),
  );
  return [
    ...inbound.map((match) => ({ family, hook: 'input' as const, match })),
    ...forwarded.map((match) => ({ family, hook: 'forward' as const, match })),
    ...outbound.map((match) => ({ family, hook: 'postrouting' as const, match })),
  ];
}

/** Returns the input with only the addresses of the given family. */
function filterByFamily(family: Family, input: HostRulesetInput): HostRulesetInput {
  const { exposures, neighbours, trustedSubnets, unmasqueradedRanges, dnsRedirect, lans } = input;
  const isInFamily = (text: string): boolean => isIpv6(text as Ip) === (family === 6);
  return {
    ...input,
    exposures: exposures.filter(({ cidr }) => isInFamily(cidr.address)),
    // Routes carry only IPv4, but unmasqueraded LANs' interfaces are filtered in both families.
    lans:
      family === 4 ? lans : { ...NO_ROUTED_LAN_SUBNETS, unmasqueraded: lans.unmasqueraded ?? [] },
    neighbours: neighbours.filter(isInFamily),
    trustedSubnets: trustedSubnets.filter(({ address }) => isInFamily(address)),
    unmasqueradedRanges: unmasqueradedRanges?.filter(isInFamily) ?? null,
    dnsRedirect: dnsRedirect && {
      ...dnsRedirect,
      addresses: dnsRedirect.addresses.filter(isInFamily),
    },
  };
}

/** Returns whether NAT is in use on the host, so that conntrack rules add no overhead. */
export function usesConntrack(input: HostRulesetInput): boolean {
  const { exposures, containerBridges, lans } = input;
  // Assume that other software uses NAT if any Docker network exists.
  const hasOtherNat = input.hasThirdPartyNat || containerBridges.length > 0;
  const hasDnsRedirect = Object.keys(dnsRedirectChains('ip', input.dnsRedirect)).length > 0;
  const isGateway = lans.offeredLans.length > 0 || lans.isExitNode === true;
  return (
    hasOtherNat || hasDnsRedirect || isGateway || exposures.some(({ masquerade }) => masquerade)
  );
}

function buildTable(family: Family, input: HostRulesetInput): NftTableSpec {
  const names = FAMILIES[family];
  const { ip } = names;
  const { bridge, apiPorts, meshPort, exposures, containerBridges, neighbours } = input;
  const { trustedSubnets, lans } = input;
  const unmasqueradedRanges = input.unmasqueradedRanges ?? [];
  const masqueraded = formatUniqueSubnets(
    exposures.filter((e) => e.masquerade).map(({ cidr }) => cidr),
  );
  const bridges = [...new Set([bridge, ...DOCKER_BRIDGES, ...containerBridges])];
  const workloads = `{ "${bridges.join('", "')}" }`;
  const fromWorkloads = `iifname ${workloads}`;
  const dnsRedirect = dnsRedirectChains(ip, input.dnsRedirect);
  const isTracking = usesConntrack(input);
  const lanePorts = listLanePortRanges(input);
  // Match the mesh's port numbers without checking whether the packet is TCP or UDP. This keeps
  // the check to one comparison for most packets. The `peers` chain checks the protocol later.
  const toPeers = [meshPort, meshPort + 1, ...lanePorts].map((port) => `th dport ${port}`);
  const notToNeighbours =
    neighbours.length === 0 ? '' : `ip daddr != { ${neighbours.join(', ')} } `;
  const isolation = isolationRules(family, input);
  const dnsPort = input.dnsRedirect?.port ?? input.dnsPort;
  const chains = {
    ...(isTracking && switchedChain(ip, input)),
    'port-input': buildPortInputChain(
      'prerouting',
      // This runs before DNAT, which would open the ports that are published on loopback.
      ['saddr', 'daddr'].map(
        (field) => `${ip} ${field} ${names.loopback} ${fromWorkloads} counter drop`,
      ),
    ),
    input: {
      // Use priority 110, so that this chain runs after NAT (priority 100) has restored the source
      // address of reply packets.
      hook: 'type filter hook input priority 110; policy accept;',
      rules: [
        // Close the API to external packets that are addressed to 127.0.0.0/8. The kernel accepts
        // them if `route_localnet` is enabled, as kube-proxy does. IPv6 has no such setting.
        ...(family === 4 ? ['ip daddr 127.0.0.0/8 iif != lo goto loopback'] : []),
        ...fastVxlan(family, input, bridges),
        // Prevent workloads from connecting to the router's TCP and UDP ports. A workload could
        // otherwise join the mesh or impersonate a peer.
        ...toPeers.map((match) => `${match} ${fromWorkloads} goto peers`),
        ...renderForgedIcmpDropRules(family, neighbours, fromWorkloads),
        ...(dnsPort === null ? [] : [`th dport ${dnsPort} ${fromWorkloads} goto dns`]),
      ],
    },
    ...(dnsPort !== null && buildDnsRateLimitChain(ip)),
    ...(family === 4 && {
      loopback: { rules: apiPorts.map((port) => `tcp dport ${port} counter drop`) },
    }),
    forward: {
      hook: 'type filter hook forward priority filter; policy accept;',
      rules: [
        ...isolation.forward,
        // Also block workloads from reaching the mesh ports of other hosts. After masquerading,
        // their traffic would appear to come from this host.
        ...toPeers.map((match) => `${match} goto other-hosts`),
        ...(isTracking ? ['ct state new jump switched'] : []),
        ...(input.hasNetworkPolicies
          ? masqueraded.flatMap((network) =>
              clearMasqueradeMark(ip, bridge, network, unmasqueradedRanges),
            )
          : []),
      ],
    },
    ...isolation.chains,
    'other-hosts': {
      rules: [
        // Allow reply packets, because a client that connects to a workload may happen to use a
        // mesh port number as its source port.
        ...(isTracking ? ['ct direction reply return'] : []),
        // An exit node that listens on a port such as 443 must still forward HTTPS to the Internet.
        ...(lans.isExitNode === true && meshPort !== DEFAULT_MESH_PORT
          ? [`${notToNeighbours}ip daddr != ${NON_PUBLIC_SET} return`]
          : []),
        ...bridges.map((from) => `iifname "${from}" oifname != "${from}" goto peers`),
      ],
    },
    // The `peers` chain drops traffic to the mesh ports. For TCP, dropping the SYN is sufficient.
    peers: {
      rules: [
        `tcp dport ${meshPort} tcp flags & (syn | ack) == syn counter drop`,
        `udp dport ${meshPort}-${meshPort + 1} counter drop`,
        ...lanePorts.map((range) => `udp dport ${range} counter drop`),
      ],
    },
    ...buildTrustedSubnetChains(ip, trustedSubnets, meshPort, isTracking, input.routerUid),
    ...dnsRedirect,
    ...(isTracking && preserveSourceChain(ip)),
    ...lanChains(bridge, lans, exposures, isTracking),
    ...(masqueraded.length > 0 && natChain(names, masqueraded, unmasqueradedRanges)),
    ...(isTracking && input.canUntrackVxlan && untrackedVxlan(ip, meshPort + 1, neighbours)),
  };
  const sets = {
    ...(isTracking && bridgedPairsSet(names)),
    ...('lan-to-overlay' in chains && LAN_SENDERS_SETS),
    ...(dnsPort !== null && buildDnsRateLimitSets(names.type)),
  };
  return { family: ip, name: NFT_TABLE, sets, chains };
}

/**
 * Returns the UDP ports of the extra data-plane threads (lanes) as one nftables range, or an empty
 * list if there are none. Lanes never use the DNS port, which workloads must be able to reach.
 */
function listLanePortRanges({ meshPort, dnsPort }: HostRulesetInput): string[] {
  const count = countLanePorts(meshPort, dnsPort);
  if (count === 0) return [];
  const first = getLaneUdpPort(meshPort, 1);
  return [count === 1 ? `${first}` : `${first}-${getLaneUdpPort(meshPort, count)}`];
}

function isolationRules(family: Family, input: HostRulesetInput) {
  const { exposures, lans } = input;
  return buildIsolationRules({
    ...input,
    ip: FAMILIES[family].ip,
    containerBridges: [...new Set([...DOCKER_BRIDGES, ...input.containerBridges])],
    vxlanPort: input.meshPort + 1,
    remoteLans: lans.remoteLans ?? [],
    unmasqueraded: lans.unmasqueraded ?? [],
    internetMatch: family === 4 ? `ip daddr != ${NON_PUBLIC_SET}` : null,
    // Conntrack is needed even without NAT, to recognise replies from containers on other bridges
    // and from the underlay.
    usesConntrack:
      usesConntrack(input) ||
      ((input.hasLocalBridge || input.isWorkloadGateway) && exposures.length > 0),
  });
}

/**
 * Returns an nftables rule that accepts VXLAN packets from the underlay interface, so that they
 * skip the slower rules that compare interface names. The rule identifies the interface by its
 * index. The kernel does not reuse indexes, so the rule can never match a workload's interface.
 */
function fastVxlan(
  family: Family,
  { underlayLink, meshPort }: HostRulesetInput,
  bridges: readonly string[],
): string[] {
  if (underlayLink === null || bridges.includes(underlayLink.name)) return [];
  // Protocol 17 is UDP. Matching the IP header field directly is faster than `meta l4proto`.
  const isUdp = family === 4 ? 'ip protocol 17' : 'ip6 nexthdr 17';
  return [`th dport ${meshPort + 1} ${IIF} == ${toIndexKey(underlayLink.index)} ${isUdp} accept`];
}

/**
 * Returns nftables chains that exempt VXLAN traffic between Weave hosts from conntrack. Without the
 * exemption, each overlay connection would use three conntrack entries: one for itself and one for
 * each VXLAN direction. Traffic with other machines is still tracked, because it may use the same
 * UDP port and depend on NAT.
 */
function untrackedVxlan(ip: string, port: number, neighbours: readonly Ip[]): NftChains {
  if (neighbours.length === 0) return {};
  const hosts = `{ ${neighbours.join(', ')} }`;
  const chain = (hook: string, field: string): NftChainSpec => ({
    hook: `type filter hook ${hook} priority -300; policy accept;`,
    rules: [`th dport ${port} meta l4proto udp ${ip} ${field} ${hosts} notrack`],
  });
  return {
    'untracked-prerouting': chain('prerouting', 'saddr'),
    'untracked-output': chain('output', 'daddr'),
  };
}

/**
 * Docker's default bridge, and its gateway bridge for plugin networks. Containers on these bridges
 * may not connect to the mesh ports. Weave Net 2 had the same restriction for docker0.
 */
const DOCKER_BRIDGES = ['docker0', DOCKER_GATEWAY_BRIDGE];

const BRIDGED_PAIRS_SET = 'bridged-pairs';

/**
 * Returns the set of the source and destination addresses of bridged connections. `switchedChain`
 * fills the set, and `preserveSourceChain` uses it to exempt these connections from NAT.
 *
 * The set is needed because br_netfilter passes bridged packets through the NAT chains, where they
 * look like routed packets. A rule such as `-s 10.0.0.0/8 -j MASQUERADE` would then hide the
 * workloads' addresses from each other.
 */
const bridgedPairsSet = ({ type }: FamilySyntax): NftSets => ({
  [BRIDGED_PAIRS_SET]: dynamicSet(`${type} . ${type}`, '10s'),
});

const switchedChain = (ip: string, { bridge, bridgeMac }: HostRulesetInput): NftChains => ({
  switched: {
    rules: [
      // Skip connections with DNAT, which may need source NAT so that replies return through this
      // host.
      'ct status dnat return',
      `iifname "${bridge}" oifname "${bridge}" ether daddr != ${bridgeMac} ` +
        `update @${BRIDGED_PAIRS_SET} { ${ip} saddr . ${ip} daddr }`,
    ],
  },
});

/**
 * Returns nftables chains that redirect DNS queries to the port on which the router's DNS server
 * listens. The server avoids port 53, because another resolver or a container may need to bind that
 * port on all addresses. These chains run before the container engine's DNAT rules.
 */
function dnsRedirectChains(ip: string, server: DnsRedirect | null): NftChains {
  const isOutside = (address: string): boolean => !address.startsWith('127.') && address !== '::1';
  const addresses = server?.addresses.filter(isOutside) ?? [];
  if (server === null || addresses.length === 0) return {};
  const { port, clientPort } = server;
  const chain = (hook: string): NftChainSpec => ({
    hook: `type nat hook ${hook} priority -150; policy accept;`,
    rules: ['udp', 'tcp'].map(
      (protocol) =>
        `${ip} daddr { ${addresses.join(', ')} } ${protocol} dport ${clientPort} dnat to :${port}`,
    ),
  });
  return { 'names-prerouting': chain('prerouting'), 'names-output': chain('output') };
}

/**
 * Returns an nftables chain that stops other programs' rules from masquerading bridged traffic. The
 * chain applies a no-op SNAT, which leaves the source address unchanged. Once a connection has been
 * translated, the kernel skips all later source NAT chains.
 */
const preserveSourceChain = (ip: string): NftChains => ({
  'preserve-source': {
    hook: 'type nat hook postrouting priority 0; policy accept;',
    rules: [
      // Skip connections with DNAT. The same two workloads may also communicate through a
      // Kubernetes Service, and that traffic may need masquerading.
      'ct status dnat return',
      `${ip} saddr . ${ip} daddr @${BRIDGED_PAIRS_SET} snat to ${ip} saddr`,
    ],
  },
});

/**
 * Returns an nftables rule that stops kube-proxy from masquerading Service traffic from local pods
 * to pods on other hosts. The rule clears kube-proxy's masquerade mark (0x4000). If the traffic
 * were masqueraded, network policies on the other host would see the node's address instead of the
 * pod's.
 *
 * Traffic to local pods keeps the mark, because a pod that reaches itself through a Service needs
 * SNAT.
 *
 * Source: kube-proxy, `--iptables-masquerade-bit`.
 * @param local The address ranges of local workloads.
 */
function clearMasqueradeMark(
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
 * Returns the nftables chains for traffic to LANs (`weave route`). It comes from the overlay, or
 * from a LAN that is routed without masquerading, behind this host or another one.
 *
 * A LAN's gateway host masquerades this traffic by default, so LAN devices need no return route.
 * All other hosts keep the source address, so that the gateway can tell which workload sent a
 * packet. ICMP redirects are dropped, because they would make workloads keep using a gateway after
 * it fails.
 */
function lanChains(
  bridge: string,
  lans: RoutedLanSubnets,
  exposures: readonly ExposedHostAddress[],
  isTracking: boolean,
): NftChains {
  const {
    offeredLans,
    reachedLans,
    remoteLans = [],
    unmasqueraded = [],
    isExitNode = false,
  } = lans;
  const overlay = formatUniqueSubnets(exposures.map(({ cidr }) => cidr));
  if (overlay.length === 0 || (offeredLans.length + reachedLans.length === 0 && !isExitNode))
    return {};
  const from = `ip saddr { ${overlay.join(', ')} }`;
  // nftables merges overlapping elements in an anonymous set.
  const fromRemoteLans = `iifname "${bridge}" ip saddr { ${formatUniqueSubnets(remoteLans).join(', ')} }`;
  const clients = [
    from,
    ...(remoteLans.length === 0 ? [] : [fromRemoteLans]),
    ...matchServedLans(unmasqueraded).map((lan) => lan.from),
  ];
  const toOffered = formatUniqueSubnets(offeredLans).map((lan) => `ip daddr ${lan}`);
  const toInternet = `ip daddr != ${NON_PUBLIC_SET}`;
  const attached = (lans.attachedNetworks ?? []).filter(({ address }) => !isIpv6(address));
  const notAttached = formatUniqueSubnets(attached).map((subnet) => ` ip daddr != ${subnet}`);
  const masqueraded = [
    ...toOffered,
    ...(isExitNode ? [`${toInternet} oifname != "${bridge}"`] : []),
  ];
  const translated = {
    ...buildLocalTransitChains(bridge, unmasqueraded, [
      ...toOffered,
      ...(isExitNode ? [`${toInternet}${notAttached.join('')}`] : []),
    ]),
    ...buildNoMasqueradeChain(bridge, clients, unmasqueraded, offeredLans),
    lans: {
      hook: 'type nat hook postrouting priority 10; policy accept;',
      rules: [
        ...formatUniqueSubnets(reachedLans).map(
          (lan) => `${from} ip daddr ${lan} oifname "${bridge}" snat to ip saddr`,
        ),
        ...masqueraded.flatMap((to) => clients.map((client) => `${client} ${to} masquerade`)),
      ],
    },
  };
  return {
    ...(isTracking && translated),
    'no-redirects': {
      hook: 'type filter hook output priority filter; policy accept;',
      rules: [`icmp type redirect oifname "${bridge}" drop`],
    },
  };
}

/** Returns the masquerade chain. Traffic to the `local` ranges keeps its source address. */
const natChain = (
  names: FamilySyntax,
  networks: readonly string[],
  local: readonly string[],
): NftChains => ({
  postrouting: {
    hook: 'type nat hook postrouting priority srcnat; policy accept;',
    rules: [
      ...(local.length === 0 ? [] : [`${names.ip} daddr { ${local.join(', ')} } return`]),
      ...networks.flatMap((network) => masqueradeRules(names, network)),
    ],
  },
});

/**
 * Returns the nftables rules that masquerade traffic entering or leaving an overlay subnet in which
 * this host has an address. Multicast from the subnet is not masqueraded.
 */
function masqueradeRules({ ip, multicast }: FamilySyntax, network: string): string[] {
  return [
    `${ip} saddr ${network} ${ip} daddr ${multicast} return`,
    `${ip} daddr ${network} ${ip} saddr != ${network} masquerade`,
    `${ip} saddr ${network} ${ip} daddr != ${network} masquerade`,
  ];
}

/**
 * Returns the filter that makes a workload's interface accept multicast only from its own IPv4
 * subnets. `addresses` must list all of the interface's addresses.
 */
export const buildMulticastSourceFilter = (
  interfaceName: string,
  addresses: readonly Cidr[],
): MulticastSourceFilter => ({
  table: NFT_TABLE,
  chain: getMulticastFilterChainName(interfaceName),
  interfaceName,
  // Only IPv4 is filtered, because IPv6 neighbour discovery relies on multicast.
  networks: formatUniqueSubnets(addresses.filter(({ address }) => !isIpv6(address))).map(parseCidr),
});

export const getMulticastFilterChainName = (interfaceName: string): string =>
  `input-${interfaceName}`;
