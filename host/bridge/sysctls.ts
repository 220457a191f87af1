/**
 * Sysctl settings for the router's interfaces and the host: ARP timers, neighbour table size and
 * IPv6.
 */
import { type Cidr, isIpv6 } from '../../core/ip.js';

/**
 * Returns the sysctls that make an interface detect reused IP addresses quickly and ignore router
 * advertisements from the overlay. Source: docs/reference/host-network.md 5.
 * @param addresses The addresses that will be assigned to the interface.
 */
export function buildNeighbourSysctls(
  interfaceName: string,
  addresses: readonly Cidr[] = [],
): [key: string, value: string][] {
  const ipv6 = `net/ipv6/conf/${interfaceName}`;
  const ipv6Settings: [string, string][] = [
    // Re-enable IPv6, because container engines disable it in containers that have no IPv6 address.
    [`${ipv6}/disable_ipv6`, '0'],
    [`${ipv6}/ndisc_notify`, '1'],
    ...shortNeighbourTimers('ipv6', interfaceName),
  ];
  return [
    ...shortNeighbourTimers('ipv4', interfaceName),
    // Without `promote_secondaries`, deleting a primary address also deletes the other addresses in
    // its subnet.
    [`net/ipv4/conf/${interfaceName}/promote_secondaries`, '1'],
    // Send a gratuitous ARP when the interface comes up or its MAC address changes.
    [`net/ipv4/conf/${interfaceName}/arp_notify`, '1'],
    noRouterAdvertisements(interfaceName),
    ...(addresses.some(({ address }) => isIpv6(address)) ? ipv6Settings : []),
  ];
}

const shortNeighbourTimers = (
  family: string,
  interfaceName: string,
): [key: string, value: string][] =>
  Object.entries({ base_reachable_time: 5, delay_first_probe_time: 2, ucast_solicit: 1 }).map(
    ([name, value]) => [`net/${family}/neigh/${interfaceName}/${name}`, `${value}`],
  );

/**
 * Amounts by which to raise the limits of the neighbour table, which the host shares with all of
 * its workloads. Above `gc_thresh2` (default 512), the kernel evicts entries older than five
 * seconds. Above `gc_thresh3` (default 1,024), it adds no entries, and the host can lose even its
 * gateway.
 *
 * The overlay is a single L2 segment, so the defaults are exceeded by a hundred workloads with ten
 * peers each, or by one address scan.
 */
const NEIGHBOUR_LIMIT_INCREASE = { gc_thresh2: 32_769, gc_thresh3: 65_537 };

/**
 * Computes new values for the neighbour table limits.
 * @param read Returns a sysctl's value, or null outside the initial namespace, where these sysctls
 *   do not exist.
 */
function neighbourLimits(
  read: (key: string) => string | null,
  change: (current: number, increase: number) => number | null,
): [key: string, value: string][] {
  return ['ipv4', 'ipv6'].flatMap((family) =>
    Object.entries(NEIGHBOUR_LIMIT_INCREASE).flatMap(([name, increase]): [string, string][] => {
      const key = `net/${family}/neigh/default/${name}`;
      const current = read(key);
      const value = current === null ? null : change(Number(current), increase);
      return value === null ? [] : [[key, `${value}`]];
    }),
  );
}

/**
 * Returns new sysctl values for any neighbour table limits that are too low. Each neighbour entry
 * uses about 512 bytes of kernel memory.
 */
export const planNeighbourTableLimitIncrease = (read: (key: string) => string | null) =>
  neighbourLimits(read, (current, increase) =>
    current >= increase - 1 ? null : current + increase,
  );

/**
 * Returns the sysctl values that undo `planNeighbourTableLimitIncrease`. The router always raises a limit by
 * an odd amount. Administrators and distributions choose even values, so an odd limit must have
 * been set by the router.
 */
export const planNeighbourTableLimitRestore = (read: (key: string) => string | null) =>
  neighbourLimits(read, (current, increase) =>
    current % 2 === 1 && current > increase && current < 2 * increase ? current - increase : null,
  );

function noRouterAdvertisements(interfaceName: string): [key: string, value: string] {
  return [`net/ipv6/conf/${interfaceName}/accept_ra`, '0'];
}

/**
 * Returns the sysctls that stop a bridge port from sending its own IPv6 packets into the overlay.
 */
export function buildBridgePortSysctls(interfaceName: string): [key: string, value: string][] {
  return [
    noRouterAdvertisements(interfaceName),
    [`net/ipv6/conf/${interfaceName}/disable_ipv6`, '1'],
  ];
}
