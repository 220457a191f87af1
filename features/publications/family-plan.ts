/** Declares what this host does for publications in one address family, and who is a client. */
import { NON_PUBLIC_NETWORKS } from '../../host/firewall/ruleset-input.ts';
import { formatUniqueSubnets } from '../../lib/core/cidr-validation.ts';
import {
  anyCidrContains,
  type Cidr,
  type Family,
  formatPortRange,
  type Ip,
  parseCidr,
  selectFamily,
} from '../../lib/core/ip.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { Listener } from './listeners.ts';
import { type Ports, type Publication, parsePorts } from './publication.ts';

/** A publication with the overlay address of its target. */
export type Served = Publication & { readonly to: Ip };

export interface FamilyPlan {
  readonly family: Family;
  readonly bridge: { readonly name: string; readonly index: number };
  /** This host's addresses on the bridge. */
  readonly ownAddresses: readonly Ip[];
  /** The one of them to which servers forward, or null if it is not known yet. */
  readonly address: Ip | null;
  /** The overlay's subnets, and the networks that gateways route into it. */
  readonly internalNetworks: readonly Cidr[];
  /**
   * The subnets of this host's other interfaces, whose machines are no clients even if they have
   * public addresses. A service may trust an IPv6 LAN, and `weave expose` admits an IPv4 one.
   */
  readonly attachedNetworks: readonly Cidr[];
  /** The publications that this host serves. */
  readonly served: readonly Served[];
  /** This host's published ports whose targets have no known address. */
  readonly unservedPorts: readonly Ports[];
  /** The publications that lead to this host's own ports. */
  readonly received: readonly Publication[];
  /** The publications that lead to this host's containers, if those have an address. */
  readonly inWorkloads: readonly Served[];
  /** This host's own published ports, even those of publications that lack this family. */
  readonly guardedPorts: readonly Ports[];
  /** The proxies that listen on them. */
  readonly proxies: readonly Pick<Listener, 'protocol' | 'port'>[];
  /** Whether this host's IPv4 Internet traffic goes to an exit node, or is blocked for lack of it. */
  readonly exit: 'none' | 'routed' | 'blocked';
  /** The servers of this host and its containers, each with its overlay address if known. */
  readonly servers: readonly { readonly host: PeerName; readonly address: Ip | null }[];
}

/** The sources of the inside probes. They are documentation addresses (RFC 5737, RFC 3849). */
export const PROBE_SOURCES = { 4: '203.0.113.255', 6: '2001:db8:ffff:ffff::1' };

/** In IPv6, that is everything outside 2000::/3. */
const NON_PUBLIC = [...NON_PUBLIC_NETWORKS, '::/3', '4000::/2', '8000::/1'].map(parseCidr);

export const isPublicAddress = (address: Ip): boolean => !anyCidrContains(NON_PUBLIC, address);

/** Returns the networks whose addresses never belong to a client of a published port. */
export const listNonClientNetworks = (family: Family, internal: readonly Cidr[]): Cidr[] =>
  selectFamily(family, [
    ...NON_PUBLIC,
    ...internal.filter(({ address }) => family === 4 || isPublicAddress(address)),
  ]);

/** nftables merges the overlapping elements of an anonymous set. */
export const toSet = (networks: readonly Cidr[]): string =>
  `{ ${formatUniqueSubnets(networks).join(', ')} }`;

export const matchPorts = (ports: Ports): string =>
  `${ports.protocol} dport ${formatPortRange(ports)}`;

/** Matches all packets of the connections to some ports, including replies and ICMP errors. */
export const matchConnections = (ports: Ports): string =>
  `ct original protocol ${ports.protocol} ct original proto-dst ${formatPortRange(ports)}`;

/**
 * A server counts new connections before and after its firewall, and bytes. A target counts those
 * that have passed its firewall, to a program or to a container, and the packets that it drops
 * because a port has too many UDP flows, or a proxy.
 */
export type CounterKind =
  | ('arrived' | 'forwarded' | 'received' | 'sent')
  | ('program' | 'container' | 'overflow' | 'proxy');

export const counterName = (ports: Ports, kind: CounterKind): string =>
  `${ports.protocol}-${formatPortRange(ports)}-${kind}`;

export const count = (ports: Ports, kind: CounterKind): string =>
  `counter name "${counterName(ports, kind)}"`;

/** Returns the ports that a table serves, from the names of its counters. */
export const listServedPorts = (counterNames: Iterable<string>): Ports[] =>
  [...counterNames].flatMap((name) => {
    const [, protocol, range] = /^(tcp|udp)-(.+)-arrived$/.exec(name) ?? [];
    return parsePorts(`${range}/${protocol}`) ?? [];
  });
