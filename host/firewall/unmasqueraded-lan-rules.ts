/**
 * Builds a gateway's nftables chains for `weave route add --no-masquerade`. They keep the source
 * address in both directions, and let the LAN's machines reach the other routed LANs.
 * isolation-rules.ts admits the LAN's machines to the overlay, and
 * features/access/tables/lan-anti-spoofing-rules.ts stops workloads from spoofing the LAN's addresses.
 */

import { type Cidr, formatCidr } from '../../lib/core/ip.ts';
import { MARK_BITS, stage } from './layout.ts';
import { dynamicSet, type NftChains, type NftSets } from './nft-table-spec.ts';
import type { UnmasqueradedLan } from './ruleset-input.ts';

/**
 * Other programs' default-drop chains accept this mark. They cannot select the traffic themselves,
 * because iptables cannot list a native conntrack match.
 */
const LOCAL_TRANSIT_MARK = MARK_BITS.localTransit;

/**
 * The set of the LAN addresses that have just sent a packet into the overlay through this host. It
 * shows which of a LAN's gateways the return route leads to.
 */
export const LAN_SENDERS_SET = 'lan-senders';
export const LAN_SENDERS_SETS: NftSets = {
  [LAN_SENDERS_SET]: dynamicSet('ipv4_addr', '3s', 1024),
};

/** Returns the nftables expressions that match the packets from and to each served LAN. */
export const matchServedLans = (
  lans: readonly UnmasqueradedLan[] = [],
): { readonly from: string; readonly to: string }[] =>
  lans
    .filter(({ isServedLocally, device }) => isServedLocally && device !== null)
    .map(({ device, network }) => ({
      from: `iifname "${device}" ip saddr ${formatCidr(network)}`,
      to: `oifname "${device}" ip daddr ${formatCidr(network)}`,
    }));

/**
 * Returns an IPv4 chain that marks the LANs' connections to this host's other destinations, and the
 * replies. It also fills `LAN_SENDERS_SET`.
 * @param destinations nftables expressions that match the offered LANs and, on an exit node, the
 *   Internet.
 */
export function buildLocalTransitChains(
  bridge: string,
  lans: readonly UnmasqueradedLan[],
  destinations: readonly string[],
): NftChains {
  const served = matchServedLans(lans);
  if (served.length === 0) return {};
  const mark = `meta mark set meta mark | ${LOCAL_TRANSIT_MARK}`;
  return {
    'local-transit': {
      hook: stage('ip.forward.local-transit'),
      rules: [
        ...served.flatMap(({ from, to }) => [
          // Leave traffic within a LAN to the other program, as Docker's `icc=false` requires.
          `${from} ${to} return`,
          `${from} oifname != "${bridge}" goto from-lan`,
          `${from} goto lan-to-overlay`,
          `${to} iifname != "${bridge}" ct direction reply ${mark}`,
        ]),
      ],
    },
    // A translated packet was sent to this host's own address, and not along the return route.
    'lan-to-overlay': {
      rules: ['ct status snat,dnat return', `update @${LAN_SENDERS_SET} { ip saddr }`],
    },
    'from-lan': { rules: destinations.map((destination) => `${destination} ${mark}`) },
  };
}

/** Returns the expressions with which another program's chain accepts the marked traffic. */
export const matchLocalTransit = (lans: readonly UnmasqueradedLan[] = []): string[] =>
  matchServedLans(lans)
    .flatMap(({ from, to }) => [from, to])
    .map((match) => `${match} meta mark & ${LOCAL_TRANSIT_MARK} == ${LOCAL_TRANSIT_MARK}`);

/**
 * Returns the rules that exempt the LANs' traffic from masquerading. They apply a no-op
 * SNAT, which makes the kernel skip all later NAT chains, including those of other programs.
 * @param clients nftables expressions that match the sources that may use this host's routes.
 * @param offered All networks for which this host is a gateway. If they overlap, the longest prefix
 *   determines whether traffic is masqueraded.
 */
export function renderNoMasqueradeRules(
  bridge: string,
  clients: readonly string[],
  lans: readonly UnmasqueradedLan[],
  offered: readonly Cidr[],
): string[] {
  const served = lans
    .filter(({ isServedLocally }) => isServedLocally)
    .map(({ network }) => formatCidr(network));
  if (served.length === 0) return [];
  const rules = [...offered]
    .sort((a, b) => b.prefixLength - a.prefixLength)
    .map(formatCidr)
    .flatMap((network) => {
      const action = served.includes(network) ? 'snat ip to ip saddr' : 'return';
      return [
        ...clients.map((from) => `${from} ip daddr ${network} ${action}`),
        `ip saddr ${network} oifname "${bridge}" ${action}`,
      ];
    });
  // Connections with DNAT may need masquerading, so that their replies return through this host.
  return ['ct status dnat return', ...rules];
}
