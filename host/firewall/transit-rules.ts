/**
 * Builds the nftables tables that limit transit traffic, which is traffic that arrives from another
 * host over the overlay and that this host would route onwards. A host routes such traffic only to
 * the networks that it advertises with `weave route add`. Traffic from the host's own workloads is
 * not affected.
 *
 * The IP hooks cannot see the bridge port on which a packet arrived, so three steps are needed:
 *
 *   bridge prerouting  Sets a packet mark on frames from other hosts, unless their destination is
 *                      an overlay subnet of this host or an offered LAN.
 *   ip prerouting      Records the source MAC address of marked packets, and clears the mark. This
 *                      runs first, because other programs can overwrite marks with CONNMARK.
 *   ip forward         Drops packets from the recorded addresses, except replies and DNAT traffic.
 */
import {
  OVERLAY_INTERFACE_NAME_PREFIX,
  TRANSIT_NFT_TABLE,
} from '../../lib/api/host-resource-names.js';
import { formatUniqueSubnets } from '../../lib/core/cidr-validation.js';
import { type Cidr, type Family, ipFamily } from '../../lib/core/ip.js';
import type { NftTableName } from '../linux/host-deps.js';
import { NON_PUBLIC_NETWORKS, type RoutedLanSubnets } from './host-ruleset.js';
import { renderAttachedMarkRules } from './isolation-rules.js';
import type { NftChains, NftTableSpec } from './nft-table-spec.js';

export interface TransitRulesInput {
  readonly bridge: string;
  /** The bridge's MAC address, in colon-separated form. */
  readonly bridgeMac: string;
  readonly hasIpv6: boolean;
  /** This host's overlay addresses. */
  readonly overlayCidrs: readonly Cidr[];
  readonly lans: RoutedLanSubnets;
  /** Whether the rules may use conntrack. Without it, replies and DNAT traffic are dropped too. */
  readonly usesConntrack: boolean;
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

export function buildTransitTables(input: TransitRulesInput): NftTableSpec[] {
  const name = TRANSIT_NFT_TABLE;
  const declaration = 'type ether_addr; flags dynamic, timeout; timeout 2s; size 65535;';
  const sets = { 'remote-senders': { declaration } };
  const tables: NftTableSpec[] = [
    { family: 'bridge', name, sets: {}, chains: bridgeChain(input) },
    { family: 'ip', name, sets, chains: ipChains(4, input) },
  ];
  if (input.hasIpv6) tables.push({ family: 'ip6', name, sets, chains: ipChains(6, input) });
  return tables;
}

function bridgeChain({ bridgeMac, overlayCidrs, lans }: TransitRulesInput): NftChains {
  const allowed = [...overlayCidrs, ...lans.offeredLans];
  const accept = (family: Family, match: string): string[] =>
    formatUniqueSubnets(allowed.filter(({ address }) => ipFamily(address) === family)).map(
      (network) => `${match} ${network} accept`,
    );
  return {
    prerouting: {
      // Run before br_netfilter (priority 0), which invokes the IP prerouting hook.
      hook: 'type filter hook prerouting priority -100; policy accept;',
      rules: [
        // The kernel only routes frames that are addressed to the host itself (packet type 0).
        'meta pkttype != 0 accept',
        ...renderAttachedMarkRules(lans.attachedPorts ?? [], lans.remoteLans ?? []),
        ...accept(4, 'ip daddr'),
        ...accept(6, 'ip6 daddr'),
        `iifname != "${OVERLAY_INTERFACE_NAME_PREFIX}*" accept`,
        // The kernel also routes frames that are addressed to the bridge port's MAC address instead
        // of the bridge's. Drop these frames, because the forward chain would mistake them for
        // bridged traffic and accept them.
        `ether daddr != ${bridgeMac} counter drop`,
        `meta mark set ${TRANSIT_MARK}`,
      ],
    },
  };
}

function ipChains(family: Family, input: TransitRulesInput): NftChains {
  const { bridge, lans, usesConntrack } = input;
  const nonPublic = `{ ${NON_PUBLIC_NETWORKS.join(', ')} }`;
  const toInternet = family === 4 ? `ip daddr != ${nonPublic}` : 'ip6 daddr 2000::/3';
  const offered = family === 4 ? formatUniqueSubnets(lans.offeredLans) : [];
  const overlay = formatUniqueSubnets(
    input.overlayCidrs.filter(({ address }) => ipFamily(address) === family),
  );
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
        `ether saddr @remote-senders iifname "${bridge}" goto transit`,
      ],
    },
    transit: {
      rules: [
        // With br_netfilter, bridged frames also traverse the forward hook.
        `oifname "${bridge}" ether daddr != ${input.bridgeMac} accept`,
        ...[...overlay, ...offered].map((network) => `${ip} daddr ${network} accept`),
        // Accept connections that DNAT has translated, because they go to a service that the
        // administrator has published on purpose. Examples are Docker's published ports, Kubernetes
        // Services, and the service import rules of Weave Net 2.
        ...(usesConntrack ? ['ct direction reply accept', 'ct status dnat accept'] : []),
        ...formatUniqueSubnets(attached).map((network) => `${ip} daddr ${network} counter drop`),
        ...(lans.isExitNode === true ? [`${toInternet} accept`] : []),
        'counter drop',
      ],
    },
    ...clampMssChain(bridge),
    ...(family === 4 &&
      lans.hasEnabledForwarding === true && { [ENABLED_FORWARDING_CHAIN]: { rules: [] } }),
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
