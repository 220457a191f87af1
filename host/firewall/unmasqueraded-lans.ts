/**
 * Builds a gateway's nftables chains for `weave route add --no-masquerade`. They keep the source
 * address in both directions, and stop LAN machines from entering the overlay with a source address
 * outside the LAN. policy/allow/routed-sources.ts stops workloads from spoofing the LAN's
 * addresses.
 */
import { type Cidr, type Family, formatCidr } from '../../core/ip.js';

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

/**
 * Returns the chains that filter packets from the LANs to the overlay. A new connection must come
 * from a LAN for which this host is a gateway. Any other source address would be masqueraded, so
 * access rules would treat the traffic as coming from this host. LAN routes support only IPv4, so
 * the IPv6 chains admit no new connections.
 * @param overlay This host's overlay subnets of the given family, in CIDR notation.
 */
export function renderLanIngressChains(
  family: Family,
  bridge: string,
  overlay: readonly string[],
  lans: readonly UnmasqueradedLan[],
): string[] {
  if (lans.length === 0 || overlay.length === 0) return [];
  const ip = family === 4 ? 'ip' : 'ip6';
  const subnets = `{ ${overlay.join(', ')} }`;
  const devices = [...new Set(lans.flatMap(({ device }) => device ?? []))];
  const routed = family === 4 ? lans : [];
  return [
    'chain lan-prerouting {',
    // Run before conntrack, so that a forged packet cannot change the state of a connection.
    'type filter hook prerouting priority -380; policy accept;',
    ...devices.map(
      (device) => `iifname "${device}" ${ip} saddr ${subnets} ${ip} daddr ${subnets} counter drop`,
    ),
    '}',
    'chain lan-forward {',
    'type filter hook forward priority -9; policy accept;',
    `iifname "${bridge}" accept`,
    `oifname != "${bridge}" accept`,
    ...devices.map((device) => `iifname "${device}" goto from-lan`),
    ...routed.map(({ network }) => `ip saddr ${formatCidr(network)} goto from-lan`),
    '}',
    'chain from-lan {',
    `${ip} saddr ${subnets} counter drop`,
    ...routed
      .filter(({ isServed }) => isServed)
      .map(({ network }) => `ip saddr ${formatCidr(network)} fib saddr . iif oif exists accept`),
    'ct direction reply accept',
    'ct state related accept',
    'ct status dnat accept',
    'counter drop',
    '}',
  ];
}
