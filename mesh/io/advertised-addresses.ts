/** Finds the local IPv4 and IPv6 addresses for this host's list of endpoints. */
import { existsSync, readFileSync } from 'node:fs';
import { networkInterfaces } from 'node:os';
import { type Ip, ipFamily, parseIp } from '../../lib/core/ip.ts';
import {
  IPV6_ADDRESSES_FILE,
  type LocalIpv6Address,
  parseStableIpv6Addresses,
} from '../../lib/core/stable-ipv6-addresses.ts';
import { selectSourceAddress } from '../../lib/sys/udp/udp-socket-pair.ts';

/**
 * One IPv4 and one IPv6 address from the ranges reserved for documentation (RFC 5737, RFC 3849).
 * These addresses normally match only the default route, so looking them up returns the source
 * address of the default route.
 */
const DEFAULT_ROUTE_PROBES = ['192.0.2.1', '2001:db8::1'].map(parseIp);

/**
 * Returns the host's interface addresses, IPv6 first. Temporary and link-local IPv6 addresses are
 * excluded.
 */
export function listInterfaceAddresses(): LocalIpv6Address[] {
  const ipv4 = Object.entries(networkInterfaces()).flatMap(([interfaceName, addresses = []]) =>
    addresses
      .filter(({ family, internal }) => family === 'IPv4' && !internal)
      .map(({ address }): LocalIpv6Address => ({ ip: parseIp(address), interfaceName })),
  );
  // The kernel's list of IPv6 addresses does not exist if IPv6 is disabled.
  const hasIpv6 = existsSync(IPV6_ADDRESSES_FILE);
  const ipv6 = hasIpv6 ? readFileSync(IPV6_ADDRESSES_FILE, 'utf8') : '';
  return [...parseStableIpv6Addresses(ipv6), ...ipv4];
}

/**
 * Returns the local addresses to advertise: those that sessions and default routes use, and then
 * the others on the same interfaces. Further interfaces may belong to container networks.
 */
export function listAdvertisedAddresses(
  sessionIps: readonly Ip[],
  isExcluded: (interfaceName: string) => boolean,
): readonly Ip[] {
  let all: LocalIpv6Address[];
  try {
    all = listInterfaceAddresses().filter(({ interfaceName }) => !isExcluded(interfaceName));
  } catch {
    // The connection may have taken the last file descriptor. It works without these addresses.
    return [];
  }
  const sources = [...sessionIps, ...listDefaultRouteSources()];
  const used = all.filter(({ ip }) => sources.includes(ip));
  const others = all.filter((own) =>
    used.some(({ interfaceName }) => interfaceName === own.interfaceName),
  );
  return [...new Set([...used, ...others].map(({ ip }) => ip))];
}

export const listDefaultRouteSources = (): Ip[] => DEFAULT_ROUTE_PROBES.flatMap(sourceFor);

function sourceFor(remote: Ip): Ip[] {
  try {
    const ip = selectSourceAddress(remote);
    return ipFamily(ip) === ipFamily(remote) ? [ip] : [];
  } catch {
    return [];
  }
}
