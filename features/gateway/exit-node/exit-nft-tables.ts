/**
 * Builds the nftables tables of a host that uses an exit node. They drop Internet traffic that
 * would bypass the exit node, redirect DNS queries, and masquerade workloads behind this host's
 * overlay address.
 */

import type { FlushGuardRule } from '../../../host/firewall/flush-guard.ts';
import {
  CONNECTION_FLAGS,
  MARK_BITS,
  ROUTER_DNS_DSCP,
  stage,
} from '../../../host/firewall/layout.ts';
import type { NftChains, NftTableSpec } from '../../../host/firewall/nft-table-spec.ts';
import { drop, familyKeyword, matchNetworks } from '../../../host/firewall/rule-syntax.ts';
import { PRIVATE_NETWORKS } from '../../../host/firewall/ruleset-input.ts';
import { NODE_VETH } from '../../../host/linux/interface-names.ts';
import { listMeshSourcePorts } from '../../../host/linux/underlay-routes.ts';
import { EXIT_NFT_TABLE } from '../../../lib/api/host-resource-names.ts';
import {
  type Cidr,
  type Endpoint,
  type Family,
  IP_PROTOCOLS,
  type Ip,
  ipFamily,
  parseCidr,
  selectFamily,
} from '../../../lib/core/ip.ts';
import { DEFAULT_MESH_PORT } from '../../../lib/core/mesh-ports.ts';
import {
  matchDestination,
  matchDestinationPort,
  matchForwarded,
  matchInitialSyn,
  matchInterface,
  matchProtocol,
  matchSourcePortAbove,
} from '../../../lib/sys/netlink/nftables-batch.ts';

/**
 * The private, link-local, multicast and broadcast networks. Traffic to them bypasses the exit
 * node, except for DNS queries. The list is hard-coded, so that a hostile DHCP server cannot exempt
 * more traffic by pushing a route or a netmask (CVE-2024-3661).
 */
export const EXIT_NODE_BYPASS_NETWORKS: readonly Cidr[] = [
  ...PRIVATE_NETWORKS,
  ...['169.254.0.0/16', '224.0.0.0/4', '255.255.255.255/32', 'fc00::/7', 'fe80::/10', 'ff00::/8'],
].map(parseCidr);

/** The mark of the router's DNS queries for its peers, which may use the uplink. */
export const PEER_LOOKUP_MARK = MARK_BITS.exitInbound | MARK_BITS.peerLookup;

/** The traffic that uses the exit node. Both the routes and the nftables rules follow from it. */
export interface ExitPlan {
  /** The exit node's overlay address, or null to block Internet traffic. */
  readonly via: Ip | null;
  readonly families: readonly Family[];
  /** The overlay bridge. The interface index is 0 if the bridge is missing or down. */
  readonly bridge: { readonly name: string; readonly index: number; readonly mac: string };
  /** The subnets of the overlay bridge and of Docker's bridges. */
  readonly internalNetworks: readonly Cidr[];
  /** The subnets of all interfaces other than the overlay bridge and Docker's bridges. */
  readonly attachedNetworks: readonly Cidr[];
  /** The networks that this host reaches through LAN gateways. */
  readonly routedNetworks: readonly Cidr[];
  readonly meshPort: number;
  /** The peers that the router dials on a port other than the default. */
  readonly peerEndpoints: readonly Endpoint[];
  readonly routerUid: number;
  /** The lowest source port that the kernel assigns to outbound connections. */
  readonly firstEphemeralPort: number;
  /** The ports of TCP servers that may have accepted connections before these rules existed. */
  readonly listeningPorts: readonly number[];
  /** The IPv4 addresses that the exit node has published as its own. */
  readonly exitAddresses: readonly Ip[];
}

const { tcp: TCP, udp: UDP } = IP_PROTOCOLS;
const TCP_OR_UDP = `meta l4proto { ${TCP}, ${UDP} }`;

export const buildExitTables = (plan: ExitPlan): NftTableSpec[] =>
  plan.families.map((family) => ({
    family: familyKeyword(family),
    name: EXIT_NFT_TABLE,
    sets: {},
    chains: {
      ...leakFilterChains(family, plan),
      ...inboundChain(family, plan),
      ...(family === 4 && natChains(plan)),
    },
  }));

/**
 * Returns the rules that stand in for the `leaks` chain while nftables is flushed. They drop DNS
 * queries and all Internet traffic, except the replies of this host's TCP servers, such as SSH.
 */
export const buildExitGuardRules = (plan: ExitPlan): FlushGuardRule[] =>
  plan.families.flatMap((family) => {
    const toInternet = selectFamily(family, EXIT_NODE_BYPASS_NETWORKS).flatMap((network) =>
      matchDestination(network, '!='),
    );
    const leaks = [
      ...[TCP, UDP].flatMap((protocol) =>
        [53, 853].map((port) => [...matchProtocol(protocol), ...matchDestinationPort(port)]),
      ),
      [...toInternet, ...matchForwarded()],
      [...toInternet, ...matchProtocol(TCP, '!=')],
      [...toInternet, ...matchProtocol(TCP), ...matchInitialSyn()],
      [...toInternet, ...matchProtocol(TCP), ...matchSourcePortAbove(plan.firstEphemeralPort - 1)],
    ];
    return leaks.map((match) => ({
      family: 'inet',
      hook: 'postrouting',
      match: [...matchInterface('oifname', 'lo', '!='), ...match],
    }));
  });

/**
 * Returns one nftables rule for each network in the given address family. A single rule with a set
 * is not used, because the networks may overlap and nftables rejects overlapping set elements.
 */
const perNetwork = (
  family: Family,
  field: 'saddr' | 'daddr',
  networks: readonly Cidr[],
  action: string,
): string[] =>
  matchNetworks(field, selectFamily(family, networks)).map((match) => `${match} ${action}`);

/** Matches the queries of uplink-dns-lookup.ts. Setting the mark requires privileges. */
const matchPeerLookup = ({ routerUid }: ExitPlan): string =>
  `udp dport 53 meta mark ${PEER_LOOKUP_MARK} meta skuid ${routerUid}`;

/**
 * Matches this host's packets for Tailscale's resolver, which runs on this host too. The queries that
 * it forwards use the exit node. Source: Tailscale's net/tsaddr.
 */
const matchMagicDns = (family: Family): string =>
  `oifname "tailscale*" ${familyKeyword(family)} daddr ${family === 4 ? '100.100.100.100' : 'fd7a:115c:a1e0::53'}`;

function leakFilterChains(family: Family, plan: ExitPlan): NftChains {
  const { via, bridge, internalNetworks, routerUid, firstEphemeralPort } = plan;
  // Another DNS server on the exit node may ignore this host, or be closed by a firewall.
  const selectRouterDns = (via === null || family === 6 ? [] : [via]).map(
    (to) =>
      `ip daddr ${to} ${TCP_OR_UDP} th dport 53 ct status dnat ip dscp set ${ROUTER_DNS_DSCP}`,
  );
  const highPorts = plan.listeningPorts.filter((port) => port >= firstEphemeralPort);
  const serverPorts = [`0-${firstEphemeralPort - 1}`, ...highPorts].join(', ');
  const meshUdp = listMeshSourcePorts(plan.meshPort).map(
    ({ first, last }) => `udp sport ${first}-${last}`,
  );
  const meshTcp = plan.peerEndpoints
    .filter(({ ip }) => ipFamily(ip) === family)
    .map(({ ip, port }) => `${familyKeyword(family)} daddr ${ip} tcp dport ${port}`);
  const mesh = [...meshUdp, `tcp dport ${DEFAULT_MESH_PORT}`, ...meshTcp];
  return {
    // This chain runs after source NAT. Locally generated packets have no input interface.
    leaks: {
      hook: stage('ip.postrouting.exit-leaks'),
      rules: [
        ...selectRouterDns,
        ...perNetwork(family, 'daddr', internalNetworks, 'accept'),
        ...mesh.map((match) => `${match} meta iif 0 jump mesh`),
        `oifname { "lo", "${bridge.name}", "${NODE_VETH.entry}" } accept`,
        `${matchPeerLookup(plan)} accept`,
        `${matchMagicDns(family)} accept`,
        `${TCP_OR_UDP} th dport { 53, 853 } ${drop('exit-leak')}`,
        ...perNetwork(family, 'daddr', EXIT_NODE_BYPASS_NETWORKS, 'accept'),
        // Conntrack can get the direction wrong if it picks up a connection mid-stream, so the
        // direction alone does not prove that a packet is a reply. NAT has already rewritten the
        // source of a workload's genuine replies to a host address, so drop packets that still have
        // an internal source.
        ...perNetwork(family, 'saddr', internalNetworks, drop('exit-leak')),
        // A TCP packet from this host counts as a reply only if its source is a server port, or if
        // its connection was opened by an inbound SYN.
        `meta iif 0 tcp sport { ${serverPorts} } tcp flags & (syn | ack) != syn accept`,
        `meta iif 0 meta l4proto 6 ct mark & ${CONNECTION_FLAGS.exitInbound.mark} == 0 ${drop('exit-leak')}`,
        'ct direction reply accept',
        // Allow DHCP renewals and IPv6 neighbour discovery, which may be sent to public addresses.
        `meta iif 0 ${family === 4 ? 'udp sport 68 udp dport 67' : 'icmpv6 type 133-136'} accept`,
        drop('exit-leak'),
      ],
    },
    mesh: {
      rules: [
        // Packets sent after a socket is closed have no UID. They match neither `skuid` rule, and
        // are therefore accepted.
        `meta skuid != ${routerUid} return`,
        `meta skuid ${routerUid} oifname "${bridge.name}" ${drop('exit-leak')}`,
        'accept',
      ],
    },
  };
}

/**
 * Returns a chain that marks inbound TCP connections and replies from published container ports, so
 * that replies can leave through the host's own uplink instead of the exit node. The chain also
 * marks IPv6 packets addressed to this host, because firewalld's reverse path filter would drop
 * them if there were no route to their source. The kernel's strict filter would likewise drop IPv4
 * packets for published ports (see exit-routes.ts). These are marked only if their destination
 * bypasses the exit node anyway, so that the mark does not change their route.
 */
function inboundChain(family: Family, { bridge, internalNetworks }: ExitPlan): NftChains {
  const mark = `meta mark set meta mark | ${MARK_BITS.exitInbound}`;
  const markPublished = `ct status dnat iifname != "${bridge.name}" ${mark}`;
  return {
    inbound: {
      hook: stage('ip.prerouting.exit-inbound'),
      rules: [
        `tcp flags & (syn | ack) == syn ct state new ct mark set ct mark | ${CONNECTION_FLAGS.exitInbound.mark}`,
        `ct direction reply ct status dnat ${mark}`,
        ...(family === 6
          ? [`iifname != "${bridge.name}" fib daddr type local ${mark}`]
          : perNetwork(
              4,
              'daddr',
              [...internalNetworks, ...EXIT_NODE_BYPASS_NETWORKS],
              markPublished,
            )),
      ],
    },
  };
}

function natChains(plan: ExitPlan): NftChains {
  const { via, bridge, internalNetworks, attachedNetworks, routedNetworks, exitAddresses } = plan;
  const isDns = `${TCP_OR_UDP} th dport 53`;
  const mark = `meta mark set meta mark | ${MARK_BITS.redirectedDns}`;
  const nearby = [...EXIT_NODE_BYPASS_NETWORKS, ...attachedNetworks];
  return {
    // The exit node cannot reach a resolver on this host's LAN, so redirect queries for such
    // resolvers to the exit node's own DNS server.
    'redirect-dns': {
      rules: [
        'fib daddr type local return',
        ...perNetwork(4, 'daddr', [...internalNetworks, ...routedNetworks], 'return'),
        ...(via === null ? [] : perNetwork(4, 'daddr', nearby, `${mark} dnat to ${via}`)),
      ],
    },
    'host-dns': {
      hook: stage('ip.output.exit-dns'),
      rules: [
        `${matchPeerLookup(plan)} return`,
        `${matchMagicDns(4)} return`,
        `${isDns} goto redirect-dns`,
      ],
    },
    'workload-dns': {
      hook: stage('ip.prerouting.exit-dns'),
      rules: [
        // With br_netfilter, bridged frames also traverse this hook.
        `iifname "${bridge.name}" ether daddr != ${bridge.mac} return`,
        `${isDns} goto redirect-dns`,
      ],
    },
    postrouting: {
      hook: stage('ip.postrouting.exit-source'),
      rules: [
        `oifname != "${bridge.name}" return`,
        ...(via === null ? [] : [`ip daddr ${via} ${isDns} ct status dnat masquerade`]),
        ...perNetwork(
          4,
          'daddr',
          [...internalNetworks, ...routedNetworks, ...EXIT_NODE_BYPASS_NETWORKS],
          'return',
        ),
        // Do not masquerade a workload's connections to the exit node itself. Otherwise, the exit
        // node's access rules would treat the workload as this host.
        ...exitAddresses.map((to) => `ip daddr ${to} iifname "${bridge.name}" snat to ip saddr`),
        'masquerade',
      ],
    },
    // An ICMP redirect would make a workload keep using a host that is no longer the exit node.
    'no-redirects': {
      hook: stage('ip.output.exit-redirects'),
      rules: [`icmp type redirect oifname "${bridge.name}" ${drop('icmp-redirect')}`],
    },
  };
}
