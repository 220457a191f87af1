/**
 * Where the features meet. Each fact is plain data, has one writer, and has a value that holds
 * while its writer does not run. README.md lists the few requests that are not facts.
 */
import type { RoutedNetwork } from '../host/filter/filter-rule.ts';
import { ProvidedFact } from '../lib/core/facts.ts';
import type { Cidr, Ip } from '../lib/core/ip.ts';
import type { PeerName } from '../lib/core/peer-name.ts';
import type { PolicyChange } from '../mesh/members/network-membership.ts';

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

/** What the access rules say about the ports of a publication's target. */
export interface PublishedPortRules {
  /** Whether all public clients may reach all of the ports, some may reach some, or none any. */
  readonly access: 'open' | 'narrowed' | 'closed';
  /**
   * The rule `any TARGET:PORTS` that an earlier release added for the publication, if it still
   * exists. Signing `removal` ends it, and keeps the target closed if that was its last rule.
   */
  readonly storedRule: { readonly line: string; readonly removal: readonly PolicyChange[] } | null;
}

/** A warning for an operator who is about to remove at least one host. */
export interface RemovalWarning {
  readonly text: string;
  /** The warning applies only if a host of each of these groups is removed. */
  readonly ifRemoved: readonly (readonly PeerName[])[];
  /** The warning does not apply if this host is removed. */
  readonly unlessRemoved?: PeerName;
}

/** A subnet that one host uses for a closed Docker network. */
export interface DockerClaim {
  readonly origin: PeerName;
  readonly network: string;
  readonly subnet: Cidr;
}

export interface ClosedNetwork {
  readonly name: string;
  readonly subnet: Cidr;
  /**
   * The containers' addresses if the subnet is in the allocation range, where any workload may get
   * an address. It is null if the whole subnet belongs to the network.
   */
  readonly addresses: readonly Ip[] | null;
  /** The range of MAC addresses whose frames reach no other port, or null if there is none. */
  readonly macs: { readonly first: number; readonly last: number } | null;
}

/** A container whose host lacks the grant for a subject (lib/core/grant.ts). */
export interface UngrantedContainer {
  readonly host: PeerName;
  readonly subject: string;
  readonly address: Ip;
}

export class FeatureFacts {
  // Written by gateway.
  readonly approvedLans = new ProvidedFact<readonly ApprovedLan[]>([]);
  /** The LANs that each gateway offers in CIDR notation, whether or not they are approved. */
  readonly offeredLans = new ProvidedFact<ReadonlyMap<PeerName, readonly string[]>>(new Map());
  /** The LANs that have a route, including those that this host does not use. */
  readonly routedLans = new ProvidedFact<readonly RoutedNetwork[]>([]);
  /** Whether this host offers itself as an exit node. */
  readonly isExitNode = new ProvidedFact(false);
  /** The addresses that `weave doctor` may ping to test the routes. */
  readonly lanProbeTargets = new ProvidedFact<readonly Ip[]>([]);

  // Written by publications.
  /** The publications in force in the whole network. */
  readonly publications = new ProvidedFact<readonly LocatedPublication[]>([]);
  /** The networks of both families whose addresses never belong to a client of a published port. */
  readonly nonClients = new ProvidedFact<readonly Cidr[]>([]);
  /** Whether this host forwards a published port, and so needs IP forwarding on its uplinks. */
  readonly servesPublications = new ProvidedFact(false);

  // Written by docker.
  /** The subnets of all hosts' closed networks, except those in the allocation range. */
  readonly dockerClaims = new ProvidedFact<readonly DockerClaim[]>([]);
  /** Each host's closed Docker networks, once for each subnet. */
  readonly closedNetworks = new ProvidedFact<ReadonlyMap<PeerName, readonly ClosedNetwork[]>>(
    new Map(),
  );
  readonly ungrantedContainers = new ProvidedFact<readonly UngrantedContainer[]>([]);
  /** The grants that this host's networks and containers would need if it were a worker. */
  readonly ownDockerSubjects = new ProvidedFact<readonly string[]>([]);
  /** The bridge ports of the containers whose leases, and so names, are missing from the state. */
  readonly portsWithLostLeases = new ProvidedFact<ReadonlySet<string>>(new Set());
  /** The DNS name of each placed Compose service without the domain, once for each of its hosts. */
  readonly placedNames = new ProvidedFact<readonly { name: string; host: PeerName }[]>([]);

  // Written by kubernetes.
  /** The name of the cluster's node on which each peer runs, by formatted peer name. */
  readonly nodeNames = new ProvidedFact<ReadonlyMap<string, string>>(new Map());

  // Written by access.
  /** The DNS names, without the domain, that need a grant because a rule or an admin uses them. */
  readonly reservedNames = new ProvidedFact<ReadonlySet<string>>(new Set());
  /** The keys are the publications' texts. A publication without an entry is open. */
  readonly publishedPortRules = new ProvidedFact<ReadonlyMap<string, PublishedPortRules>>(
    new Map(),
  );
  /**
   * The published containers whose frames other hosts drop for lack of a grant, by the
   * publication's text.
   */
  readonly cutOffTargets = new ProvidedFact<
    ReadonlyMap<string, { readonly reason: string; readonly fix: string }>
  >(new Map());
  /** The `lanProbeTargets` to which the rules are known to block this host's pings. */
  readonly blockedPings = new ProvidedFact<readonly Ip[]>([]);
  /** What becomes of the names in rules if hosts are removed. Several can have the same text. */
  readonly removalWarnings = new ProvidedFact<readonly RemovalWarning[]>([]);
  /** The grants that this admin would need as a worker, for what it runs now. */
  readonly ownGrants = new ProvidedFact<readonly PolicyChange[]>([]);
}

export interface FactsContext {
  readonly facts: FeatureFacts;
}
