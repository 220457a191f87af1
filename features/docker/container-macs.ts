/** Derives containers' MAC addresses, by which the firewall recognises their networks. */
import { sha256TruncatedTo64Bits } from '../../lib/core/crypto/digest.ts';
import type { Cidr, Ip } from '../../lib/core/ip.ts';
import { formatMac, type Mac } from '../../lib/core/mac.ts';
import { toIpv4 } from '../../lib/core/numeric-ipv4.ts';
import type { NetworkKind } from './network-entry.ts';

/** The first two bytes of derived MAC addresses. 0x0e means locally administered and unicast. */
const MAC_PREFIXES = { open: 0x0e77, automatic: 0x0e78, explicit: 0x0e79 };
export const EXPLICIT_MACS = '0e:79:00:00:00:00-0e:79:ff:ff:ff:ff';

export interface NetworkIdentity {
  readonly kind: NetworkKind;
  /** The network's name, or null if the engine has not reported it yet. */
  readonly network: string | null;
}

function toMac({ kind, network }: NetworkIdentity, address: Ip): number {
  if (kind !== 'explicit') return MAC_PREFIXES[kind] * 2 ** 32 + toIpv4(address);
  if (network === null) return toMac({ kind: 'open', network }, address);
  const hash = Number(sha256TruncatedTo64Bits(network) >> 32n);
  return MAC_PREFIXES.explicit * 2 ** 32 + ((toIpv4(address) ^ hash) >>> 0);
}

/** Derives a container's MAC address, so that ARP caches stay valid when it restarts. */
export const deriveMac = (identity: NetworkIdentity, address: Ip): string =>
  formatMac(toMac(identity, address) as Mac);

/** Returns the MAC addresses of a subnet, which form an aligned block even after the XOR. */
export function getMacRange(identity: NetworkIdentity, { address, prefixLength }: Cidr) {
  const size = 2 ** (32 - prefixLength);
  const first = Math.floor(toMac(identity, address) / size) * size;
  return { first: first as Mac, last: (first + size - 1) as Mac };
}

export function formatMacRange(identity: NetworkIdentity, subnet: Cidr): string {
  const { first, last } = getMacRange(identity, subnet);
  return `${formatMac(first)}-${formatMac(last)}`;
}
