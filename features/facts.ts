/**
 * Where the features meet. Each fact is plain data, has one writer, and has a value that holds while
 * its writer does not run. No feature calls another.
 */
import type { RoutedNetwork } from '../host/filter/filter-rule.ts';
import { ProvidedFact } from '../lib/core/facts.ts';
import type { Cidr, Ip } from '../lib/core/ip.ts';
import type { PeerName } from '../lib/core/peer-name.ts';

export interface ApprovedLan {
  readonly cidr: Cidr;
  /** The hosts whose approval is valid, whether or not they offer the LAN. */
  readonly gateways: readonly PeerName[];
}

export interface PublishedPorts {
  readonly protocol: 'tcp' | 'udp';
  readonly first: number;
  readonly last: number;
}

export interface PublicationEnd {
  readonly host: PeerName;
  readonly ports: PublishedPorts;
  /** The DNS name, without the domain, of the host's container that is the target. */
  readonly workload?: string | undefined;
}

/** Leads ports of one member's public address to ports of another member. */
export interface Publication {
  /** The signed text, which also identifies the publication. */
  readonly text: string;
  readonly server: PublicationEnd;
  readonly target: PublicationEnd;
  /** Whether IPv6 clients are forwarded too. */
  readonly isDualStack?: boolean | undefined;
  /** Whether the clients need no access rule. Only the entries of earlier releases lack this. */
  readonly admitsClients?: boolean | undefined;
  /** The target of the rule `any TARGET:PORTS`, if an earlier release added one for this entry. */
  readonly ruleTarget?: string | undefined;
}

export interface LocatedPublication extends Publication {
  /** The IPv4 address of the target host or container, or null if DNS does not have it. */
  readonly address: Ip | null;
}

export class FeatureFacts {
  // Written by gateway.
  readonly approvedLans = new ProvidedFact<readonly ApprovedLan[]>([]);
  /** The LANs that each gateway offers in CIDR notation, whether or not they are approved. */
  readonly offeredLans = new ProvidedFact<ReadonlyMap<PeerName, readonly string[]>>(new Map());
  /** The LANs that have a route, including those that this host does not use. */
  readonly routedLans = new ProvidedFact<readonly RoutedNetwork[]>([]);

  // Written by publications.
  /** The publications in force in the whole network. */
  readonly publications = new ProvidedFact<readonly LocatedPublication[]>([]);
  /** The networks of both families whose addresses never belong to a client of a published port. */
  readonly nonClients = new ProvidedFact<readonly Cidr[]>([]);
  /** Whether this host forwards a published port, and so needs IP forwarding on its uplinks. */
  readonly servesPublications = new ProvidedFact(false);

  // Written by docker.

  // Written by access.
}

export interface FactsContext {
  readonly facts: FeatureFacts;
}
