/** The contexts of access rules and grants, and what they say about the identities of hosts. */

import { type DnsNameEntry, isLiveNameEntry } from '../../dns/name-entry.ts';
import type { SleeveTransport } from '../../fastdp/io/sleeve-transport.ts';
import type { HostContext } from '../../host/context.ts';
import type { RoutedNetwork } from '../../host/filter/filter-rule.ts';
import { HOST_DNS_PSEUDO_CONTAINER_ID } from '../../lib/core/containers.ts';
import { toDnsLabel } from '../../lib/core/domain-name.ts';
import type { Cidr, Ip } from '../../lib/core/ip.ts';
import { cidrsOverlap, toHostCidr } from '../../lib/core/ip.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { FeatureContext } from '../../workloads/context.ts';
import type { NameService } from '../../workloads/names/name-service.ts';
import { NO_PUBLISHED_PORTS, type PublishedPorts, toRulePorts } from './rules/published-ports.ts';
import type { AllowRuleIdentity } from './rules/rule.ts';
import type { AccessState } from './state.ts';

/** What exists when enforcement starts, which is before the mesh and DNS do. */
export type EnforcementContext = HostContext<unknown, AccessState>;

/** One end of a publication of features/publications. */
interface PublicationEnd {
  readonly host: PeerName;
  /** The name of the host's container, if that is the target. */
  readonly workload?: string | undefined;
  readonly ports: {
    readonly protocol: 'tcp' | 'udp';
    readonly first: number;
    readonly last: number;
  };
}

/** A Docker network as one host has published it. */
interface DockerEntry {
  readonly origin: PeerName;
  readonly network: string;
  readonly kind: string;
  readonly subnet: Cidr;
}

/** The DNS names, without the domain, that the rules use as sources, and all that they use. */
export interface RuleNames {
  readonly sources: readonly string[];
  readonly all: readonly string[];
}

export interface AccessContext
  extends FeatureContext<unknown, AccessState & { readonly isExitNode: boolean }> {
  readonly sleeve: Pick<
    SleeveTransport,
    'status' | 'setWorkerGate' | 'onWorkerRefused' | 'setAddressGuard' | 'onAddressRefused'
  >;
  listPublications(): readonly {
    readonly server: PublicationEnd;
    readonly target: PublicationEnd;
    readonly workloadAddress?: Ip | null;
    /** The IPv4 address of the target, whether that is a host or a container. */
    readonly address: Ip | null;
    /** Whether the clients need no rule. */
    readonly admitsClients?: boolean | undefined;
    /** The target of the rule that an earlier release has added for the publication. */
    readonly ruleTarget?: string | undefined;
  }[];
  /** Lists the networks whose addresses never belong to a client of a published port. */
  listNonClients(): readonly Cidr[];
  /** Lists the name of each placed service of features/docker, once for each of its hosts. */
  listPlacedNames(): readonly { readonly name: string; readonly host: PeerName }[];
  /** The approved networks of features/gateway, each with its approved gateways. */
  readonly listLans: () => readonly {
    readonly cidr: Cidr;
    readonly gateways: readonly PeerName[];
  }[];
  /** The LAN routes of features/gateway. */
  readonly lans: {
    readonly plan: { readonly routedNetworks: readonly RoutedNetwork[] };
    readonly directory: {
      /** Returns whether a host is an approved gateway for the LAN that contains an address. */
      isGatewayFor(host: PeerName, address: Ip): boolean;
      /** Returns the LANs that each gateway offers, in CIDR notation. */
      listOffers(): ReadonlyMap<PeerName, readonly string[]>;
    };
  };
  readonly docker: {
    hasLostLease(port: string, workloadId: string): boolean;
    readonly directory: {
      readonly claims: readonly DockerEntry[];
      /** Lists the containers whose hosts lack a grant. */
      listUngranted(): { host: PeerName; subject: string; address: string | null }[];
      listOwnSubjects(): string[];
      subscribe(listener: () => void): void;
      listClosedNetworks(host: PeerName): readonly {
        readonly name: string;
        readonly subnet: Cidr;
        readonly addresses: readonly Ip[];
        readonly macs: { readonly first: number; readonly last: number } | null;
      }[];
    };
  } | null;
  /** Returns whether a workload's names were lost or refused. */
  hasUnknownNames(id: string): boolean;
}

export type WithDns<Context> = Context & { readonly names: NameService };

export const hasDns = <Context extends AccessContext>(
  context: Context,
): context is WithDns<Context> => context.names !== null;

/**
 * Returns the addresses and the name by which allow rules can match this host. The name is derived
 * from the host's nickname, so it matches even before it has been registered in DNS.
 */
export const getHostIdentity = (context: AccessContext): AllowRuleIdentity => ({
  addresses: listHostAddresses(context),
  labels: [toDnsLabel(context.mesh.topology.self.nickname) ?? ''],
});

export function listHostAddresses({ host, hostDeps }: EnforcementContext): Ip[] {
  return hostDeps.ipv6Mapping.withDerived(host.exposedCidrs()).map(({ address }) => address);
}

/** Returns the DNS entries that hold the IPv4 addresses of hosts. */
export const listHostEntries = ({ names }: AccessContext): DnsNameEntry[] =>
  [...(names?.table.all() ?? [])].filter(
    (entry) =>
      entry.containerId === HOST_DNS_PSEUDO_CONTAINER_ID &&
      entry.type === 'A' &&
      isLiveNameEntry(entry),
  );

/**
 * Returns the ports that publications open, in both address families.
 * @param isLocalOnly Whether to leave out other hosts' targets. The tables must, because such a host
 *   could announce the address of a target here as its own.
 */
export function readPublishedPorts(
  context: AccessContext | null,
  isLocalOnly: boolean,
): PublishedPorts {
  if (context === null) return NO_PUBLISHED_PORTS;
  const targets = context
    .listPublications()
    .filter(({ admitsClients }) => admitsClients)
    .filter(({ target }) => !isLocalOnly || target.host === context.localPeer)
    .flatMap(({ address, target }) =>
      context.hostDeps.ipv6Mapping
        .withDerived(address === null ? [] : [toHostCidr(address)])
        .map((each) => ({ address: each.address, ports: toRulePorts(target.ports) })),
    );
  return targets.length === 0
    ? NO_PUBLISHED_PORTS
    : { targets, nonClients: context.listNonClients() };
}

export type GrantsContext = AccessContext & {
  readonly enforcement: { readonly ruleNames: RuleNames };
};

/**
 * A subnet within the allocation range is not guarded, because any workload may get an address
 * there.
 */
export const isGuardedNetwork = ({ kind, subnet }: DockerEntry, { ipam }: AccessContext): boolean =>
  kind !== 'open' && !(ipam && cidrsOverlap(subnet, ipam.universe));
