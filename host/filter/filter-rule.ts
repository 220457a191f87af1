/** Defines the filter rule into which both `weave allow` and network policies are compiled. */
import { hash } from 'node:crypto';
import { type Cidr, type Family, formatCidr, formatPortRange, type Ip } from '../../lib/core/ip.ts';

export const PROTOCOLS = ['TCP', 'UDP', 'SCTP'] as const;
export type Protocol = (typeof PROTOCOLS)[number];

export type Direction = 'ingress' | 'egress';

/** The NFLOG group for dropped packets. Weave Net 2 used the same group. */
export const DROP_NFLOG_GROUP = 86;

/** The conditions of a rule. All of them must match, and a null condition matches everything. */
export interface Rule {
  readonly family: Family | null;
  /** The remote end of the connection: the source for ingress, and the destination for egress. */
  readonly peer:
    | { readonly kind: 'set'; readonly set: string }
    // Matches frames for the broadcast MAC address, whatever their IP destination is.
    | { readonly kind: 'broadcast' }
    // Matches an address that is in the set `ranges`, but in none of the `known` sets.
    | { readonly kind: 'unknown-pod'; readonly ranges: string; readonly known: readonly string[] }
    | {
        readonly kind: 'block';
        readonly cidr: Cidr;
        readonly except: readonly Cidr[];
        /** The names of sets whose addresses are excluded too. */
        readonly exceptSets?: readonly string[];
        /** The name of a set that must also contain the address. */
        readonly within?: string;
      }
    | null;
  readonly protocol: Protocol | null;
  /** Inclusive port ranges, sorted and disjoint. */
  readonly ports: readonly (readonly [number, number])[] | null;
  /**
   * The name of an nftables set that must contain the packet's destination address and port. It is
   * used to match named container ports, and is null if the rule has no named ports.
   */
  readonly endpoints: string | null;
}

export interface ConnectionAttempt {
  /** The source address, which must be in the same IP family as `to`. */
  readonly from: Ip;
  readonly to: Ip;
  readonly protocol: Protocol;
  readonly port: number;
}

/** Returns a truncated SHA-256 hash that is short enough for nftables object names. */
export const hashForNftName = (text: string): string => hash('sha256', text).slice(0, 20);

/** Renders a rule as one nftables rule, which ends with `verdict`. */
export function renderRule(rule: Rule, direction: Direction, verdict: string): string {
  const { family, peer, protocol, ports, endpoints } = rule;
  const ip = family === 6 ? 'ip6' : 'ip';
  const field = `${ip} ${direction === 'ingress' ? 'saddr' : 'daddr'}`;
  const parts: string[] = [];
  if (peer?.kind === 'set') parts.push(`${field} @${peer.set}`);
  if (peer?.kind === 'broadcast') parts.push('meta pkttype broadcast');
  if (peer?.kind === 'unknown-pod')
    parts.push(`${field} @${peer.ranges}`, ...peer.known.map((set) => `${field} != @${set}`));
  if (peer?.kind === 'block') {
    parts.push(
      // For a /0 prefix, match the IP family instead of the address. nft removes an address match
      // with a /0 prefix, and the rule would then match both IPv4 and IPv6.
      peer.cidr.prefixLength === 0
        ? `meta nfproto ipv${family === 6 ? 6 : 4}`
        : `${field} ${formatCidr(peer.cidr)}`,
    );
    if (peer.except.length > 0)
      parts.push(`${field} != { ${peer.except.map(formatCidr).join(', ')} }`);
    for (const set of peer.exceptSets ?? []) parts.push(`${field} != @${set}`);
    if (peer.within !== undefined) parts.push(`${field} @${peer.within}`);
  }
  const name = protocol?.toLowerCase();
  if (endpoints !== null) parts.push(`${ip} daddr . ${name} dport @${endpoints}`);
  else if (ports !== null) {
    const ranges = ports.map(([first, last]) => formatPortRange({ first, last }));
    parts.push(`${name} dport { ${ranges.join(', ')} }`);
  } else if (protocol !== null) parts.push(`meta l4proto ${name}`);
  return [...parts, verdict].join(' ');
}

/** An external subnet, and the gateways that may forward its packets into the overlay. */
export interface RoutedNetwork {
  readonly network: Cidr;
  /** The bridge MAC addresses of the chosen site's gateways, in colon-separated form. */
  readonly gatewayMacs: readonly string[];
  /** Whether this host is an approved gateway for the network. */
  readonly isServedLocally: boolean;
  /** The interface on which this host serves the network without masquerading, or null. */
  readonly unmasqueradedDevice: string | null;
}
