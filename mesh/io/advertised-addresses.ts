/**
 * Finds the local IPv4 and IPv6 addresses to advertise to neighbours. Neighbours fall back to these
 * addresses when a path fails. They also pass the addresses on, so that an IPv4-only or IPv6-only
 * host learns an address that it can dial.
 */
import { existsSync, readFileSync } from 'node:fs';
import { networkInterfaces } from 'node:os';
import { type Ip, ipFamily, parseIp } from '../../lib/core/ip.js';
import {
  IPV6_ADDRESSES_FILE,
  type LocalIpv6Address,
  parseStableIpv6Addresses,
} from '../../lib/core/stable-ipv6-addresses.js';
import { selectSourceAddress } from '../../lib/sys/udp/udp-socket-pair.js';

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
 * Returns the local addresses to advertise to the peer on a connection. These are the addresses of
 * the connection's network interface, plus the source addresses of the default routes. Other local
 * addresses are left out, because they may belong to container networks.
 * @param configured The addresses from `--host`, which take precedence if there are any.
 * @param local The local address of the connection.
 */
export function listAdvertisedAddresses(configured: readonly Ip[], local: Ip): readonly Ip[] {
  if (configured.length > 0) return configured;
  let all: LocalIpv6Address[];
  try {
    all = listInterfaceAddresses();
  } catch {
    // The connection may have taken the last file descriptor. It works without these addresses.
    return [];
  }
  const interfaceName = all.find(({ ip }) => ip === local)?.interfaceName;
  const sameInterface = all
    .filter((own) => own.interfaceName === interfaceName)
    .map(({ ip }) => ip);
  return [...new Set([...sameInterface, ...listDefaultRouteSources()])];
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
