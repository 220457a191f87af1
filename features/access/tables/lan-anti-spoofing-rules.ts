/**
 * Builds nftables anti-spoofing rules for LANs that are connected with `weave route`.
 *
 * If `weave allow` grants access to an address in such a LAN, a workload could gain that access by
 * spoofing the address. Packets with a source address in that LAN are therefore accepted only from
 * the LAN's gateways. Other LANs are not checked, so they add no per-packet cost.
 */

import type { RoutedNetwork } from '../../../host/filter/filter-rule.ts';
import { OVERLAY_INTERFACE_NAME_PREFIX } from '../../../lib/api/host-resource-names.ts';
import { cidrContains, cidrsOverlap, formatCidr, type Ip, isIpv6 } from '../../../lib/core/ip.ts';
import type { RuleEvaluator } from '../names/rule-evaluator.ts';

export interface LanAntiSpoofingRules {
  /** nftables expressions that match source addresses in the LANs that need spoofing protection. */
  readonly matches: readonly string[];
  /**
   * Bridge-family rules that accept a LAN's packets if they come from one of its remote gateways.
   */
  readonly fromGateways: readonly string[];
  /** IP-family rules that accept packets from the LANs for which this host is a gateway. */
  readonly fromOwnLans: readonly string[];
}

/**
 * Builds the anti-spoofing rules for routed LANs. A LAN needs them if one of its addresses is the
 * source in a `weave allow` rule.
 * @param addresses The resolved addresses of the DNS names that rules use as sources.
 */
export function compileLanAntiSpoofingRules(
  routes: readonly RoutedNetwork[],
  evaluator: RuleEvaluator,
  addresses: readonly Ip[],
): LanAntiSpoofingRules {
  const subnets = [...evaluator.sources.values()].flatMap(({ networks }) => networks);
  const checked = routes.filter(
    ({ network }) =>
      subnets.some((subnet) => cidrsOverlap(subnet, network)) ||
      addresses.some((address) => cidrContains(network, address)),
  );
  // Include overlapping routes too, because a subnet of a LAN may have its own gateways.
  const related = routes.filter(({ network }) =>
    checked.some((route) => cidrsOverlap(route.network, network)),
  );
  // `meta protocol` also matches IP packets in VLAN-tagged frames.
  const match = ({ network }: RoutedNetwork): string =>
    `meta protocol ip ip saddr ${formatCidr(network)}`;
  const fromOverlay = `iifname "${OVERLAY_INTERFACE_NAME_PREFIX}*"`;
  // An access rule for an IPv4 source also matches the IPv6 address derived from it. LAN machines
  // never have such an IPv6 address, so any packet that uses one is spoofed.
  const derived = checked
    .flatMap(({ network }) => evaluator.facts.ipv6Mapping.withDerived([network]))
    .filter(({ address }) => isIpv6(address))
    .map((network) => `meta protocol ip6 ip6 saddr ${formatCidr(network)}`);
  return {
    matches: [...checked.map(match), ...derived],
    fromGateways: related.flatMap((route) =>
      route.gatewayMacs.map((mac) => `${match(route)} ether saddr ${mac} ${fromOverlay} accept`),
    ),
    fromOwnLans: related
      .filter(({ isServedLocally }) => isServedLocally)
      .map((route) => `${match(route)} accept`),
  };
}
