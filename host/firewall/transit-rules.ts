/**
 * Builds the nftables tables that limit transit traffic, which is traffic that arrives from another
 * host over the overlay and that this host would route onwards. A host routes such traffic only to
 * the networks that it advertises with `weave route add`. The same limit applies to the addresses
 * of its other interfaces. Traffic from the host's own workloads is not affected.
 *
 * The IP hooks cannot see the bridge port on which a packet arrived, so three steps are needed:
 *
 *   bridge prerouting  Sets a packet mark on frames from other hosts, unless their destination is
 *                      an overlay subnet of this host or an offered LAN.
 *   ip prerouting      Records the source MAC address of marked packets, and clears the mark. This
 *                      runs first, because other programs can overwrite marks with CONNMARK.
 *   ip forward         Drops packets from the recorded addresses, except replies and DNAT traffic.
 *                      `hostAddressChains` does the same for local delivery and for DNAT.
 *
 * A local workload that forwards packets must not lend its rights to another host. That is the
 * usual case, because a new network namespace inherits `ip_forward` from its host. The bridge table
 * therefore records the addresses of packets that other hosts send to local workloads, and drops
 * them if they come out of a workload again. Unlike a list of each port's own addresses, this also
 * covers VMs and a container's second interface, and leaves floating addresses their rights. A
 * workload that masquerades on purpose changes the source, so its packets count as its own.
 */
import {
  OVERLAY_INTERFACE_NAME_PREFIX,
  TRANSIT_NFT_TABLE,
  WEAVE_INTERFACE_NAME_PREFIX,
} from '../../lib/api/host-resource-names.js';
import { formatUniqueSubnets, MULTICAST_NETWORK } from '../../lib/core/cidr-validation.js';
import { type Cidr, type Family, ipFamily } from '../../lib/core/ip.js';
import type { NftTableName } from '../../lib/core/nftables-types.js';
import { NON_PUBLIC_SET, type RoutedLanSubnets } from './host-ruleset.js';
import { matchOverlaySubnets, renderAttachedMarkRules } from './isolation-rules.js';
import {
  dynamicSet,
  HAS_STACKED_PRIORITY_TAG,
  IIF,
  type NftChains,
  type NftTableSpec,
  toIndexKey,
} from './nft-table-spec.js';

export interface TransitRulesInput {
  readonly bridge: string;
  /** The bridge's MAC address, in colon-separated form. */
  readonly bridgeMac: string;
  readonly hasIpv6: boolean;
  /** This host's overlay addresses. */
  readonly overlayCidrs: readonly Cidr[];
  /** The addresses of this host's other interfaces. */
  readonly otherAddresses: readonly Cidr[];
  /** The indexes of the ports of other bridges that are known to lead to no attached container. */
  readonly unattachedPorts: readonly number[];
  readonly lans: RoutedLanSubnets;
  /** Whether the rules may use conntrack. Without it, replies and DNAT traffic are dropped too. */
  readonly usesConntrack: boolean;
  readonly hasConntrackLabels: boolean;
  /** Whether all of this host's addresses are open to the overlay, as Kubernetes requires. */
  readonly isKubernetesNode: boolean;
}

export const TRANSIT_TABLES: readonly NftTableName[] = (['bridge', 'ip', 'ip6'] as const).map(
  (family) => ({ family, name: TRANSIT_NFT_TABLE }),
);

/**
 * The name of an empty nftables chain that serves as a marker: it exists only if the router enabled
 * IP forwarding. `weave reset` looks for this chain to decide whether to disable forwarding again,
 * which works even if the router is not running.
 */
export const ENABLED_FORWARDING_CHAIN = 'enabled-forwarding';

const TRANSIT_MARK = '0x574e5452';
/** A bit number in the conntrack label. features/rules uses the next ones. */
const FOREIGN_SOURCE_LABEL = 117;
const FOREIGN_SOURCE_MARK = 0x80;

/**
 * Returns expressions that flag a connection that began on the bridge with a source address from
 * elsewhere. An attacker can forge such a request in a victim's name, and then send "replies". The
 * flag is a conntrack label if possible, because `CONNMARK --save-mark` overwrites the whole mark.
 */
function renderForeignSource({ hasConntrackLabels }: TransitRulesInput) {
  const [key, bit] = hasConntrackLabels
    ? ['ct label', FOREIGN_SOURCE_LABEL]
    : ['ct mark', FOREIGN_SOURCE_MARK];
  return {
    setFlag: hasConntrackLabels ? `ct label set ${bit}` : `ct mark set ct mark | ${bit}`,
    isGenuineReply: `ct direction reply ${key} & ${bit} != ${bit}`,
    // If a forged request is masqueraded, its "replies" go to an overlay address, unrecorded.
    isSuspectReply: `ct status snat ct direction reply ${key} & ${bit} == ${bit}`,
  };
}

/** The destinations that belong to the bridge itself, whichever subnets it has. */
const ON_LINK_NETWORKS = {
  ip: [MULTICAST_NETWORK, '255.255.255.255'],
  ip6: ['ff00::/8', 'fe80::/10'],
};

export function buildTransitTables(input: TransitRulesInput): NftTableSpec[] {
  const name = TRANSIT_NFT_TABLE;
  const sets = { 'remote-senders': dynamicSet('ether_addr', '2s') };
  const bridgeSets = {
    'unattached-ports': {
      declaration: 'type iface_index;',
      elements: input.unattachedPorts.map((index) => `${toIndexKey(index)}`),
    },
    // A workload can hold a packet for some seconds, while it resolves the next hop.
    'remote-flows4': dynamicSet('ipv4_addr . ipv4_addr', '10s'),
    'remote-flows6': dynamicSet('ipv6_addr . ipv6_addr', '10s'),
  };
  const tables: NftTableSpec[] = [
    { family: 'bridge', name, sets: bridgeSets, chains: bridgeChains(input) },
    { family: 'ip', name, sets, chains: ipChains(4, input) },
  ];
  if (input.hasIpv6) tables.push({ family: 'ip6', name, sets, chains: ipChains(6, input) });
  return tables;
}

/**
 * Returns nftables expressions that match the networks which other hosts may reach through this
 * host: its overlay subnets and the LANs that it offers.
 * @param field The address to compare, such as `ip daddr`.
 */
function matchOpenNetworks(family: Family, field: string, input: TransitRulesInput): string[] {
  const overlay = input.overlayCidrs.filter(({ address }) => ipFamily(address) === family);
  const offered = family === 4 ? formatUniqueSubnets(input.lans.offeredLans) : [];
  return [
    ...matchOverlaySubnets(field, overlay, input.otherAddresses),
    ...offered.map((lan) => `${field} ${lan}`),
  ];
}

function bridgeChains(input: TransitRulesInput): NftChains {
  const { bridgeMac, lans } = input;
  const accept = (family: Family, field: string): string[] =>
    matchOpenNetworks(family, field, input).map((match) => `${match} accept`);
  return {
    prerouting: {
      // Run before br_netfilter (priority 0), which invokes the IP prerouting hook.
      hook: 'type filter hook prerouting priority -100; policy accept;',
      rules: [
        ...renderAttachedMarkRules(lans.attachedPorts ?? [], lans.remoteLans ?? []),
        ...accept(4, 'ip daddr'),
        ...accept(6, 'ip6 daddr'),
        `iifname != "${OVERLAY_INTERFACE_NAME_PREFIX}*" goto from-local-port`,
        // The kernel only routes frames that are addressed to the host itself (packet type 0).
        'meta pkttype != 0 goto record-flow',
        // The kernel also routes frames that are addressed to the bridge port's MAC address instead
        // of the bridge's. Drop these frames, because the forward chain would mistake them for
        // bridged traffic and accept them.
        `ether daddr != ${bridgeMac} counter drop`,
        `meta mark set ${TRANSIT_MARK}`,
      ],
    },
    'record-flow': {
      rules: [
        ...Object.entries(ON_LINK_NETWORKS).map(
          ([ip, networks]) => `${ip} daddr { ${networks.join(', ')} } accept`,
        ),
        // A workload would strip both tags, but these rules cannot see the packet behind them.
        `${HAS_STACKED_PRIORITY_TAG} counter drop`,
        // Unlike `ether type`, `meta protocol` also matches a packet behind one VLAN tag.
        'meta protocol ip update @remote-flows4 { ip saddr . ip daddr } accept',
        'meta protocol ip6 update @remote-flows6 { ip6 saddr . ip6 daddr } accept',
        // The update fails if the set is full.
        'meta protocol { ip, ip6 } counter drop',
      ],
    },
    'from-local-port': {
      rules: [
        // Otherwise a forged packet could block the traffic of a NIC or an unrelated container.
        `${IIF} @unattached-ports accept`,
        'meta pkttype 0 goto drop-remote-flows',
        // A workload may route to a subnet behind another workload, but not into a container
        // engine's network.
        `iifname "veth*" iifname != "${WEAVE_INTERFACE_NAME_PREFIX}*" goto drop-remote-flows`,
      ],
    },
    'drop-remote-flows': {
      rules: [
        'meta protocol ip ip saddr . ip daddr @remote-flows4 counter drop',
        'meta protocol ip6 ip6 saddr . ip6 daddr @remote-flows6 counter drop',
      ],
    },
    // Linux answers ARP for all of its addresses, and `weave ping` takes an answer for success.
    ...(!input.isKubernetesNode && {
      input: {
        hook: 'type filter hook input priority 0; policy accept;',
        rules: [
          ...accept(4, 'arp daddr ip'),
          `arp operation request iifname "${OVERLAY_INTERFACE_NAME_PREFIX}*" drop`,
        ],
      },
    }),
  };
}

function ipChains(family: Family, input: TransitRulesInput): NftChains {
  const { bridge, lans, usesConntrack } = input;
  const { isGenuineReply, isSuspectReply } = renderForeignSource(input);
  const internet = family === 4 ? `!= ${NON_PUBLIC_SET}` : '2000::/3';
  const exit = lans.isExitNode === true ? [internet] : [];
  const attached = (lans.attachedNetworks ?? []).filter(
    ({ address }) => ipFamily(address) === family,
  );
  const ip = family === 4 ? 'ip' : 'ip6';
  return {
    prerouting: {
      hook: 'type filter hook prerouting priority -390; policy accept;',
      rules: [`meta mark ${TRANSIT_MARK} goto record-sender`],
    },
    'record-sender': {
      rules: [
        // Without conntrack, fragments are reassembled later, when the record may have expired.
        ...(family === 4 ? ['ip frag-off & 0x3fff != 0 counter drop'] : []),
        'update @remote-senders { ether saddr } meta mark set 0 accept',
        // If the `remote-senders` set is full, the update above fails. Drop the packet in that
        // case.
        'counter drop',
      ],
    },
    forward: {
      hook: 'type filter hook forward priority -10; policy accept;',
      rules: [
        'tcp flags & syn == syn jump clamp-mss',
        ...(usesConntrack
          ? [`${isSuspectReply} iifname "${bridge}" oifname != "${bridge}" counter drop`]
          : []),
        `ether saddr @remote-senders iifname "${bridge}" goto transit`,
      ],
    },
    transit: {
      rules: [
        // With br_netfilter, bridged frames also traverse the forward hook.
        `oifname "${bridge}" ether daddr != ${input.bridgeMac} accept`,
        ...matchOpenNetworks(family, `${ip} daddr`, input).map((match) => `${match} accept`),
        // Accept connections that DNAT has translated, because they go to a service that the
        // administrator has published on purpose. Examples are Docker's published ports, Kubernetes
        // Services, and the service import rules of Weave Net 2.
        ...(usesConntrack ? [`${isGenuineReply} accept`, 'ct status dnat accept'] : []),
        ...formatUniqueSubnets(attached).map((network) => `${ip} daddr ${network} counter drop`),
        ...exit.map((range) => `${ip} daddr ${range} accept`),
        'counter drop',
      ],
    },
    ...(!input.isKubernetesNode && hostAddressChains(family, exit, input)),
    ...clampMssChain(bridge),
    ...(family === 4 &&
      lans.hasEnabledForwarding === true && { [ENABLED_FORWARDING_CHAIN]: { rules: [] } }),
  };
}

/**
 * Returns the chains that close this host's other addresses, and the ports that are published on
 * them, to other hosts. They list what is open, so that a new address is closed from the start.
 * @param exit The public range if this host is an exit node.
 */
function hostAddressChains(
  family: Family,
  exit: readonly string[],
  input: TransitRulesInput,
): NftChains {
  const { bridge, bridgeMac, usesConntrack } = input;
  const ip = family === 4 ? 'ip' : 'ip6';
  const { setFlag, isGenuineReply, isSuspectReply } = renderForeignSource(input);
  const filterBy = (destination: string): string[] => [
    ...matchOpenNetworks(family, destination, input).map((match) => `${match} accept`),
    ...[...exit, ...ON_LINK_NETWORKS[ip]].map((to) => `${destination} ${to} accept`),
    // Frames to other MAC addresses can reach the host too, but their senders are not recorded.
    `ether daddr ${bridgeMac} ether saddr != @remote-senders accept`,
    'counter drop',
  ];
  const onlyFromBridge = `iifname != "${bridge}" accept`;
  const tracked = [
    'ct status dnat ct direction original accept',
    `${isGenuineReply} accept`,
    `${isSuspectReply} counter drop`,
  ];
  return {
    input: {
      hook: 'type filter hook input priority -10; policy accept;',
      rules: [onlyFromBridge, ...(usesConntrack ? tracked : []), ...filterBy(`${ip} daddr`)],
    },
    ...(usesConntrack && {
      'after-dnat': {
        // With br_netfilter, this also sees bridged frames, which DNAT diverts to the host.
        hook: 'type filter hook prerouting priority 200; policy accept;',
        rules: [
          onlyFromBridge,
          'ct state new jump check-source',
          'ct status dnat ct direction original goto published',
        ],
      },
      'check-source': {
        rules: [
          ...matchOpenNetworks(family, `${ip} saddr`, input).map((match) => `${match} return`),
          setFlag,
        ],
      },
      published: { rules: filterBy(`ct original ${ip} daddr`) },
    }),
  };
}

/**
 * Returns a chain that clamps the MSS of TCP connections that are routed to or from the bridge.
 * Such connections then work even if one end ignores ICMP "fragmentation needed" errors. `rt mtu`
 * takes the smaller MTU of the two directions.
 */
const clampMssChain = (bridge: string): NftChains => ({
  'clamp-mss': {
    rules: [
      `iifname "${bridge}" oifname != "${bridge}" tcp option maxseg size set rt mtu`,
      `iifname != "${bridge}" oifname "${bridge}" tcp option maxseg size set rt mtu`,
    ],
  },
});
