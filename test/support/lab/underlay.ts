/**
 * Underlay addressing for lab hosts: IPv4, IPv6 or dual-stack. Tests that don't choose use the
 * runner's setting, as in `npm test -- e2e --underlay 6`.
 */
import { ipFamily, parseIp } from '../../../lib/core/ip.ts';

/** The IP families of a host. With `both`, peers connect to the IPv6 address. */
export type Underlay = '4' | '6' | 'both';

export const UNDERLAYS: readonly string[] = ['4', '6', 'both'] satisfies Underlay[];

/** Environment variable through which the runner passes `--underlay` to the test files. */
export const UNDERLAY_VARIABLE = 'WEAVE_TEST_UNDERLAY';

export const defaultUnderlay = (): Underlay => (process.env[UNDERLAY_VARIABLE] ?? '4') as Underlay;

/** The address prefixes of one Ethernet segment. Appending a host number gives an address. */
export interface UnderlayNetwork {
  /** Prefix of a /24, such as `198.51.100.`. */
  readonly ipv4: string;
  /** Prefix of a /64, such as `2001:db8:1::`. */
  readonly ipv6: string;
}

/** The default underlay network. */
export const NEAR: UnderlayNetwork = { ipv4: '198.51.100.', ipv6: '2001:db8:1::' };
export const FAR: UnderlayNetwork = { ipv4: '203.0.113.', ipv6: '2001:db8:2::' };
/** The subnets of the default network, for options such as `--trusted-subnets`. */
export const NEAR_SUBNETS = '198.51.100.0/24,2001:db8:1::/64';

/**
 * Returns a host's underlay addresses. Peers connect to the first one.
 * @param number Host number from 1 to 254, used verbatim as the last part of both addresses.
 */
export function underlayAddresses(
  number: number,
  underlay: Underlay = defaultUnderlay(),
  network = NEAR,
): [string, ...string[]] {
  const ipv4 = `${network.ipv4}${number}`;
  const ipv6 = `${network.ipv6}${number}`;
  if (underlay === '4') return [ipv4];
  return underlay === '6' ? [ipv6] : [ipv6, ipv4];
}

/** Returns the largest workload packet, in bytes, that fits in one encrypted datagram. */
export const sealedMtu = (underlayMtu: number): number =>
  underlayMtu - (defaultUnderlay() === '4' ? 88 : 108);

/** Returns `lab.ip` commands that add the addresses to an interface, skipping IPv6 DAD. */
export function addAddresses(addresses: readonly string[], device: string): string[] {
  return addresses.map((address) =>
    isIpv6Text(address)
      ? `addr add ${address}/64 dev ${device} nodad`
      : `addr add ${address}/24 dev ${device}`,
  );
}

/** Returns an nftables expression that matches the source or destination address. */
export function nftMatch(side: 'saddr' | 'daddr', address: string): string {
  return `${isIpv6Text(address) ? 'ip6' : 'ip'} ${side} ${address}`;
}

const isIpv6Text = (address: string): boolean => ipFamily(parseIp(address)) === 6;
