/**
 * Sysctl settings for the router's interfaces and the host: ARP timers, neighbour table size and
 * IPv6.
 */
import { type Cidr, isIpv6 } from '../../lib/core/ip.ts';

type Sysctl = [key: string, value: string];
type ReadSysctl = (key: string) => string | null;

/**
 * Returns the sysctl settings for an overlay interface. The settings shorten the ARP and NDP
 * timers, so that the interface quickly notices when an IP address moves to another workload. They
 * also disable IPv6 router advertisements and duplicate address detection.
 * Source: spec/weave-net-2/host-network.md 5.
 * @param addresses The addresses that will be assigned to the interface.
 */
export function buildNeighbourSysctls(
  interfaceName: string,
  addresses: readonly Cidr[] = [],
): Sysctl[] {
  const ipv6 = `net/ipv6/conf/${interfaceName}`;
  const ipv6Settings: Sysctl[] = [
    // Re-enable IPv6, because container engines disable it in containers that have no IPv6 address.
    [`${ipv6}/disable_ipv6`, '0'],
    [`${ipv6}/ndisc_notify`, '1'],
    // Keep the IPv6 addresses while the interface is down, as the kernel does for IPv4.
    [`${ipv6}/keep_addr_on_down`, '1'],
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
    // The link-local address is derived from a unique MAC address. Duplicate address detection
    // would only make it unusable for up to two seconds after the interface comes up.
    [`${ipv6}/accept_dad`, '0'],
    ...(addresses.some(({ address }) => isIpv6(address)) ? ipv6Settings : []),
  ];
}

const shortNeighbourTimers = (family: string, interfaceName: string): Sysctl[] =>
  Object.entries({ base_reachable_time: 5, delay_first_probe_time: 2, ucast_solicit: 1 }).map(
    ([name, value]) => [`net/${family}/neigh/${interfaceName}/${name}`, `${value}`],
  );

/**
 * The amounts by which the router raises the size limits of the kernel's neighbour (ARP) table. The
 * host shares this table with all of its workloads, so a hundred workloads can exceed the default
 * limits.
 *
 * Above `gc_thresh2` (default 512), the kernel evicts entries that are older than five seconds.
 * Above `gc_thresh3` (default 1,024), the kernel cannot add any entries.
 */
const NEIGHBOUR_LIMIT_INCREASE = { gc_thresh2: 32_769, gc_thresh3: 65_537 };

/**
 * Applies `change` to each size limit of the kernel's neighbour table, and returns the sysctl
 * values to write. A limit is skipped if `change` returns null.
 * @param read Returns a sysctl's value, or null if the sysctl does not exist. These sysctls only
 *   exist in the initial network namespace.
 */
function neighbourLimits(
  read: ReadSysctl,
  change: (current: number, increase: number) => number | null,
): Sysctl[] {
  return ['ipv4', 'ipv6'].flatMap((family) =>
    Object.entries(NEIGHBOUR_LIMIT_INCREASE).flatMap(([name, increase]): Sysctl[] => {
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
export const planNeighbourTableLimitIncrease = (read: ReadSysctl) =>
  neighbourLimits(read, (current, increase) =>
    current >= increase - 1 ? null : current + increase,
  );

/**
 * Returns the sysctl values that restore the original size limits of the kernel's neighbour table.
 *
 * The original limits are not saved anywhere, so they are inferred from the current values.
 * Administrators normally choose even numbers, and the router raises a limit by an odd amount. If a
 * limit is odd, this function assumes that the router raised it, and subtracts that amount.
 */
export const planNeighbourTableLimitRestore = (read: ReadSysctl) =>
  neighbourLimits(read, (current, increase) =>
    current % 2 === 1 && current > increase && current < 2 * increase ? current - increase : null,
  );

function noRouterAdvertisements(interfaceName: string): Sysctl {
  return [`net/ipv6/conf/${interfaceName}/accept_ra`, '0'];
}

/**
 * Returns the sysctls that stop a bridge port from sending its own IPv6 packets into the overlay.
 */
export function buildBridgePortSysctls(interfaceName: string): Sysctl[] {
  return [
    noRouterAdvertisements(interfaceName),
    [`net/ipv6/conf/${interfaceName}/disable_ipv6`, '1'],
  ];
}
