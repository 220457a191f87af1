/**
 * Finds this host's stable global IPv6 addresses, which peers can dial long term. Each line of
 * `/proc/net/if_inet6` has the address, interface index, prefix length, scope and flags in hex,
 * followed by the interface name.
 */

import { type Ip, ipFromBytes } from './ip.ts';

export const IPV6_ADDRESSES_FILE = '/proc/net/if_inet6';

const GLOBAL = '00';
/**
 * Flags that rule out an address: temporary (RFC 8981), home address, DAD failed, deprecated and
 * tentative. Source: linux/if_addr.h.
 */
const UNSTABLE_FLAGS = 0x01 | 0x10 | 0x08 | 0x20 | 0x40;

export interface LocalIpv6Address {
  readonly ip: Ip;
  readonly interfaceName: string;
}

/** Returns the stable global addresses listed in the content of `/proc/net/if_inet6`. */
export function parseStableIpv6Addresses(text: string): LocalIpv6Address[] {
  return text.split('\n').flatMap((line) => {
    const [address = '', , , scope, flags = '', interfaceName = ''] = line.trim().split(/\s+/);
    const isStable = scope === GLOBAL && (Number.parseInt(flags, 16) & UNSTABLE_FLAGS) === 0;
    return isStable ? [{ ip: ipFromBytes(Uint8Array.fromHex(address)), interfaceName }] : [];
  });
}
