/**
 * Builds the anti-spoofing rules for rule sources that are in a routed network (`weave route`).
 * Such an address may enter the overlay only through one of the network's gateways. Networks that
 * contain no rule source are not checked, so they add no work to the packet path.
 */
import { cidrContains, cidrsOverlap, formatCidr, type Ip, isIpv6 } from '../../core/ip.js';
import type { RoutedNetwork } from '../../host/lan-gateway/gateway-selector.js';
import { OVERLAY_INTERFACE_NAME_PREFIX } from '../../host/linux/interface-names.js';
import type { RuleEvaluator } from './rule-evaluator.js';

export interface RoutedSourceRules {
  /** nftables expressions that match the source addresses of the checked networks. */
  readonly matches: readonly string[];
  /** Bridge rules that accept frames which a gateway on another host has routed. */
  readonly fromGateways: readonly string[];
  /** IP rules that accept the source addresses for which this host is a gateway. */
  readonly fromOwnLans: readonly string[];
}

/**
 * Returns the rules for the networks that contain a rule's source.
 * @param addresses The addresses of the sources that rules identify by name.
 */
export function compileRoutedSources(
  routes: readonly RoutedNetwork[],
  evaluator: RuleEvaluator,
  addresses: readonly Ip[],
): RoutedSourceRules {
  const subnets = evaluator.rules.flatMap(({ from }) => evaluator.networksOf(from));
  const checked = routes.filter(
    ({ network }) =>
      subnets.some((subnet) => cidrsOverlap(subnet, network)) ||
      addresses.some((address) => cidrContains(network, address)),
  );
  // A part of a checked network may be routed through different gateways.
  const related = routes.filter(({ network }) =>
    checked.some((one) => cidrsOverlap(one.network, network)),
  );
  // `meta protocol` also matches IP packets in VLAN-tagged frames.
  const match = ({ network }: RoutedNetwork): string =>
    `meta protocol ip ip saddr ${formatCidr(network)}`;
  const fromOverlay = `iifname "${OVERLAY_INTERFACE_NAME_PREFIX}*"`;
  // A rule for an IPv4 source also matches its derived IPv6 address, which no LAN machine has.
  const derived = checked
    .flatMap(({ network }) => evaluator.networksOf(formatCidr(network)))
    .filter(({ address }) => isIpv6(address))
    .map((network) => `meta protocol ip6 ip6 saddr ${formatCidr(network)}`);
  return {
    matches: [...checked.map(match), ...derived],
    fromGateways: related.flatMap((route) =>
      route.gatewayMacs.map((mac) => `${match(route)} ether saddr ${mac} ${fromOverlay} accept`),
    ),
    fromOwnLans: related.filter(({ isServed }) => isServed).map((one) => `${match(one)} accept`),
  };
}
