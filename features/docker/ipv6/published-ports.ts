/**
 * Keeps IPv6 clients of published ports away from docker-proxy. Docker's DNAT keeps a client's
 * address, but that rule is missing if the engine manages no ip6tables, after a firewall flush, and
 * if the container's default route leads over a bridge without IPv6. The proxy then accepts the
 * client, and connects from a private address, which a mail server trusts.
 *
 * A packet that DNAT has translated is forwarded, so only the proxy's packets reach the input hook.
 */
import { rejectUncounted } from '../../../host/firewall/rule-syntax.ts';
import { formatPortRange, parseIpOrNull } from '../../../lib/core/ip.ts';
import type { HostPort } from '../engine-client.ts';
import { isForIpv6, type PublishedPorts } from '../state.ts';

/** Returns the TCP and UDP ports that other machines can reach, with consecutive ports merged. */
export function toPublishedPorts(ports: readonly HostPort[]): PublishedPorts[] {
  const ranges = new Map<string, PublishedPorts>();
  for (const { protocol, address: text, port } of ports.toSorted((a, b) => a.port - b.port)) {
    const address = parseIpOrNull(text || '::');
    if (address === null || /^(127\.|::1$)/.test(address) || port === 0) continue;
    if (protocol !== 'tcp' && protocol !== 'udp') continue;
    const keyOf = (last: number): string => `${protocol} ${address} ${last}`;
    if (ranges.has(keyOf(port))) continue;
    const first = ranges.get(keyOf(port - 1))?.first ?? port;
    ranges.delete(keyOf(port - 1));
    ranges.set(keyOf(port), { protocol, address, first, last: port });
  }
  return [...ranges.values()];
}

/**
 * Returns the input rules for one container's ports.
 * @param gateway The name of the gateway bridge. Docker serves the containers there and the host's
 *   loopback interface only through the proxy.
 * @param hasIpv6 Whether one of the container's networks has IPv6. If not, its server may listen only
 *   on IPv4. A client of `localhost` tries IPv4 if ::1 refuses it, but not if the proxy hangs up.
 */
export function buildProxyRules(
  ports: readonly PublishedPorts[],
  gateway: string,
  hasIpv6: boolean,
): string[] {
  return ports.filter(isForIpv6).map(({ protocol, address, first, last }) =>
    [
      // nft 1.0.6 omits `meta nfproto` when it lists such a rule.
      address === '::' ? 'ip6 version 6' : `ip6 daddr ${address}`,
      ...(hasIpv6 || address !== '::' ? [`iifname != { "lo", "${gateway}" }`] : []),
      `${protocol} dport ${formatPortRange({ first, last })}`,
      rejectUncounted('docker-proxy', protocol),
    ].join(' '),
  );
}
