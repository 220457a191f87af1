/** Sysctls of our interfaces and of the host: ARP timers, neighbour table size, IPv6. */
import { type Cidr, isIpv6 } from '../../core/ip.js';

/**
 * Sysctls with which reused addresses are noticed fast, and router advertisements from the overlay
 * are ignored. Source: docs/reference/host-network.md 5.
 * @param addresses that the interface is to have.
 */
export function neighbourSettings(
  interfaceName: string,
  addresses: readonly Cidr[] = [],
): [key: string, value: string][] {
  const ipv6 = `net/ipv6/conf/${interfaceName}`;
  const ipv6Settings: [string, string][] = [
    // Container engines turn IPv6 off where they give no such addresses.
    [`${ipv6}/disable_ipv6`, '0'],
    [`${ipv6}/ndisc_notify`, '1'],
    ...noticeFast('ipv6', interfaceName),
  ];
  return [
    ...noticeFast('ipv4', interfaceName),
    // Otherwise removing an address also removes the others of the same network.
    [`net/ipv4/conf/${interfaceName}/promote_secondaries`, '1'],
    // The kernel announces an address when its interface comes up or its MAC address changes.
    [`net/ipv4/conf/${interfaceName}/arp_notify`, '1'],
    noRouterAdvertisements(interfaceName),
    ...(addresses.some(({ address }) => isIpv6(address)) ? ipv6Settings : []),
  ];
}

const noticeFast = (family: string, interfaceName: string): [key: string, value: string][] =>
  Object.entries({ base_reachable_time: 5, delay_first_probe_time: 2, ucast_solicit: 1 }).map(
    ([name, value]) => [`net/${family}/neigh/${interfaceName}/${name}`, `${value}`],
  );

/**
 * How many neighbours the kernel remembers, for this host and all its workloads together. From the
 * first number on it forgets those of five seconds ago, above the second it knows nobody new: then
 * the host loses its own gateway, too. By default they are 512 and 1,024. On the overlay everybody
 * is a neighbour, so a hundred workloads with some ten partners each are too many, and so is one
 * that tries all addresses.
 */
const MORE_NEIGHBOURS = { gc_thresh2: 32_769, gc_thresh3: 65_537 };

/** @param read the present value; null in namespaces other than the first, which have none. */
function neighbourLimits(
  read: (key: string) => string | null,
  change: (present: number, more: number) => number | null,
): [key: string, value: string][] {
  return ['ipv4', 'ipv6'].flatMap((family) =>
    Object.entries(MORE_NEIGHBOURS).flatMap(([name, more]): [string, string][] => {
      const key = `net/${family}/neigh/default/${name}`;
      const present = read(key);
      const value = present === null ? null : change(Number(present), more);
      return value === null ? [] : [[key, `${value}`]];
    }),
  );
}

/** @returns what has to be raised. A neighbour takes half a kilobyte, while it is there. */
export const roomForNeighbours = (read: (key: string) => string | null) =>
  neighbourLimits(read, (present, more) => (present >= more - 1 ? null : present + more));

/**
 * @returns the limits as they were before `roomForNeighbours`. Those that it has made are odd, and
 *   those that people and distributions choose are even.
 */
export const formerNeighbourLimits = (read: (key: string) => string | null) =>
  neighbourLimits(read, (present, more) =>
    present % 2 === 1 && present > more && present < 2 * more ? present - more : null,
  );

function noRouterAdvertisements(interfaceName: string): [key: string, value: string] {
  return [`net/ipv6/conf/${interfaceName}/accept_ra`, '0'];
}

/**
 * Sysctls of a port of the bridge, which must not send IPv6 packets of its own into the overlay.
 */
export function portSettings(interfaceName: string): [key: string, value: string][] {
  return [
    noRouterAdvertisements(interfaceName),
    [`net/ipv6/conf/${interfaceName}/disable_ipv6`, '1'],
  ];
}
