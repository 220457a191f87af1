/** The pieces of nftables syntax that the host's rules share. They suit an `inet` table. */
import { formatUniqueSubnets } from '../../lib/core/cidr-validation.js';
import { type Cidr, cidrContains, formatCidr, networkOf } from '../../lib/core/ip.js';
import { IIF, toIndexKey } from './nft-table-spec.js';

/** Why a packet is dropped. Each reason is the name of a counter; see `nft list counters`. */
type DropReason =
  /** No row of zones.ts admits the packet from another host, or from outside the overlay. */
  | 'member-denied'
  | 'outsider-denied'
  /** The packet is not the overlay's, and its interface forwards only because of the router. */
  | 'not-forwarded'
  /** The destination is a zone that is closed to all workloads and containers. */
  | 'mesh-port'
  | 'loopback'
  | 'other-subnet'
  | 'gateway-container'
  /** The source address is not valid where the packet arrived, or the ICMP error is implausible. */
  | 'forged'
  /** The packet has evaded the bridge's filters or Docker's rules, or cannot be classified. */
  | 'unfiltered'
  /** No allow rule admits the packet, or it belongs to another Docker network. */
  | 'no-rule'
  | 'other-network'
  /** The packet would leave by the local uplink, instead of an exit node or its server. */
  | 'exit-leak'
  /** The packet is between a pod and another node, and would leave by the underlay. */
  | 'node-leak'
  | 'icmp-redirect'
  | 'dns-flood';

export const drop = (reason: DropReason): string => `counter name "${reason}" drop`;

/** Returns the keyword for the family of an address, a network or a range. */
export const ipKeyword = (text: string): string => (text.includes(':') ? 'ip6' : 'ip');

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
