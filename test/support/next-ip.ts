/** IPv4 address arithmetic for tests. */
import type { Ip } from '../../lib/core/ip.ts';
import { formatIpv4, type Ipv4, toIpv4 } from '../../lib/core/numeric-ipv4.ts';

/** Returns the IPv4 address that is `count` addresses after the given one. */
export const nextIp = (address: Ip, count = 1): Ip => formatIpv4((toIpv4(address) + count) as Ipv4);
