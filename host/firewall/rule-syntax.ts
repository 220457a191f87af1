/** The pieces of nftables syntax that the host's rules share. They suit an `inet` table. */
import { formatUniqueSubnets } from '../../lib/core/cidr-validation.ts';
import type { DropReasonAt, UnwatchedReasonAt } from '../../lib/core/drop-causes.ts';
import { type Cidr, cidrContains, type Family, formatCidr, networkOf } from '../../lib/core/ip.ts';
import { CANARY_BIT, STOPPED_CANARY_BIT } from './layout.ts';
import { IIF, toIndexKey } from './nft-table-spec.ts';

/** Returns a statement that counts a drop. Each reason is a counter in `nft list counters`. */
export const countDrop = (reason: DropReasonAt<'firewall'>): string => `counter name "${reason}"`;

export const drop = (reason: DropReasonAt<'firewall'>): string => `${countDrop(reason)} drop`;

/** Like `drop`, without a counter. The reason only proves that the drop has been classified. */
export const dropUncounted = (_reason: UnwatchedReasonAt<'firewall'>): string => 'drop';

/** Like `dropUncounted`, but the sender gets a TCP reset, or else an ICMP error. */
export const rejectUncounted = (_reason: UnwatchedReasonAt<'firewall'>, protocol = ''): string =>
  protocol === 'tcp' ? 'reject with tcp reset' : 'reject';

/** Compares the priority with a tag, without the canaries' bits, which a dead router leaves set. */
export const PRIORITY_IS = `meta priority & ${(~(CANARY_BIT | STOPPED_CANARY_BIT) >>> 16).toString(16)}:ffff ==`;

/** Returns the keyword for the family of an address, a network or a range. */
export const ipKeyword = (text: string): string => (text.includes(':') ? 'ip6' : 'ip');

export const familyKeyword = (family: Family): 'ip' | 'ip6' => (family === 4 ? 'ip' : 'ip6');

/** Returns one expression for each family that matches its addresses in `list`. */
export const matchAddresses = (field: 'saddr' | 'daddr', list: readonly string[]): string[] =>
  ['ip', 'ip6'].flatMap((ip) => {
    const own = list.filter((text) => ipKeyword(text) === ip);
    return own.length === 0 ? [] : `${ip} ${field} { ${own.join(', ')} }`;
  });

/** Returns one expression for each distinct network, in the order given. */
export const matchNetworks = (field: 'saddr' | 'daddr', cidrs: readonly Cidr[]): string[] =>
  formatUniqueSubnets(cidrs).map((network) => `${ipKeyword(network)} ${field} ${network}`);

/**
 * Returns an expression for each overlay subnet. It leaves out any part that a directly connected
 * network shadows.
 * @param otherAddresses The addresses of the host's interfaces other than the overlay bridge.
 */
export function matchOverlaySubnets(
  field: 'saddr' | 'daddr',
  overlayCidrs: readonly Cidr[],
  otherAddresses: readonly Cidr[],
): string[] {
  const matches = overlayCidrs.map((cidr) => {
    const address = `${ipKeyword(cidr.address)} ${field}`;
    const shadowing = otherAddresses.filter(
      (other) => other.prefixLength > cidr.prefixLength && cidrContains(cidr, other.address),
    );
    const exempt = formatUniqueSubnets(shadowing).map((network) => ` ${address} != ${network}`);
    return `${address} ${formatCidr(networkOf(cidr))}${exempt.join('')}`;
  });
  return [...new Set(matches)];
}

/** Returns an expression that matches packets from a host-only bridge, such as `docker0`. */
export const fromLocalBridge = (host: { readonly lanBridgeIndexes: readonly number[] }): string =>
  [
    'meta iifkind "bridge"',
    ...host.lanBridgeIndexes.map((index) => `${IIF} != ${toIndexKey(index)}`),
  ].join(' ');
