/**
 * Builds a gateway's nftables chains for `weave route add --no-masquerade`. They keep the source
 * address in both directions. isolation-rules.ts admits the LAN's machines to the overlay, and
 * policy/allow/routed-sources.ts stops workloads from spoofing the LAN's addresses.
 */
import { type Cidr, formatCidr } from '../../core/ip.js';

export interface UnmasqueradedLan {
  readonly network: Cidr;
  /** The interface through which this host reaches the LAN, or null if it has none at present. */
  readonly device: string | null;
  /**
   * Whether this host currently acts as a gateway for the LAN. The advertised route must be active
   * and, if the overlay has a password, approved by an admin.
   */
  readonly isServed: boolean;
}

/**
 * Returns an IPv4 chain that exempts traffic between the overlay and the LANs from masquerading.
 * The chain applies a no-op SNAT, which makes the kernel skip all later NAT chains, including those
 * of other programs.
 * @param fromOverlay An nftables expression that matches overlay source addresses.
 * @param offered All networks for which this host is a gateway. If they overlap, the longest prefix
 *   determines whether traffic is masqueraded.
 */
export function renderNoMasqueradeChain(
  bridge: string,
  fromOverlay: string,
  lans: readonly UnmasqueradedLan[],
  offered: readonly Cidr[],
): string[] {
  const served = lans.filter(({ isServed }) => isServed).map(({ network }) => formatCidr(network));
  if (served.length === 0) return [];
  const rules = [...offered]
    .sort((a, b) => b.prefixLength - a.prefixLength)
    .map(formatCidr)
    .flatMap((network) => {
      const action = served.includes(network) ? 'snat to ip saddr' : 'return';
      return [
        `${fromOverlay} ip daddr ${network} ${action}`,
        `ip saddr ${network} oifname "${bridge}" ${action}`,
      ];
    });
  return [
    'chain unmasqueraded-lans {',
    'type nat hook postrouting priority 5; policy accept;',
    // Connections with DNAT may need masquerading, so that their replies return through this host.
    'ct status dnat return',
    ...rules,
    '}',
  ];
}
