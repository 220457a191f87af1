/** The contexts of the access rules, and what they say about the identities of hosts. */
import { type DnsNameEntry, isLiveNameEntry } from '../../dns/name-entry.js';
import type { SleeveTransport } from '../../fastdp/io/sleeve-transport.js';
import type { HostContext } from '../../host/context.js';
import type { RoutedNetwork } from '../../host/filter/filter-rule.js';
import { HOST_DNS_PSEUDO_CONTAINER_ID } from '../../lib/core/containers.js';
import { toDnsLabel } from '../../lib/core/domain-name.js';
import type { Cidr, Ip } from '../../lib/core/ip.js';
import type { PeerName } from '../../lib/core/peer-name.js';
import type { FeatureContext } from '../../workloads/context.js';
import type { NameService } from '../../workloads/names/name-service.js';
import type { AllowRuleIdentity } from './rule-evaluator.js';
import type { AllowRulesState } from './state.js';

/** What exists when enforcement starts, which is before the mesh and DNS do. */
export type EnforcementContext = HostContext<unknown, AllowRulesState>;

/** One end of a publication of features/publications. */
interface PublicationEnd {
  readonly host: PeerName;
  readonly ports: {
    readonly protocol: 'tcp' | 'udp';
    readonly first: number;
    readonly last: number;
  };
}

export interface RulesContext
  extends FeatureContext<unknown, AllowRulesState & { readonly isExitNode: boolean }> {
  readonly sleeve: Pick<SleeveTransport, 'setWorkerGate' | 'onWorkerRefused'>;
  listPublications(): readonly {
    readonly server: PublicationEnd;
    readonly target: PublicationEnd;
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
      subscribe(listener: () => void): void;
      listClosedNetworks(host: PeerName): readonly {
        readonly name: string;
        readonly subnet: Cidr;
        readonly addresses: readonly Ip[];
        readonly macs: { readonly first: number; readonly last: number } | null;
      }[];
    };
  } | null;
  /** The service of features/grants, or null if grants do not apply. */
  readonly grants: {
    grantToHolders(names: readonly string[]): string[];
    explain(nameOrAddress: string): { text: string; blocksTraffic: boolean } | null;
  } | null;
  /** Returns whether a workload's names were lost or refused. */
  hasUnknownNames(id: string): boolean;
}

export type WithDns<Context> = Context & { readonly names: NameService };

export const hasDns = <Context extends RulesContext>(
  context: Context,
): context is WithDns<Context> => context.names !== null;

/**
 * Returns the addresses and the name by which allow rules can match this host. The name is derived
 * from the host's nickname, so it matches even before it has been registered in DNS.
 */
export const getHostIdentity = (context: RulesContext): AllowRuleIdentity => ({
  addresses: listHostAddresses(context),
  labels: [toDnsLabel(context.mesh.topology.self.nickname) ?? ''],
});

export function listHostAddresses({ host, hostDeps }: EnforcementContext): Ip[] {
  return hostDeps.ipv6Mapping.withDerived(host.exposedCidrs()).map(({ address }) => address);
}

/** Returns the DNS entries that hold the IPv4 addresses of hosts. */
export const listHostEntries = ({ names }: RulesContext): DnsNameEntry[] =>
  [...(names?.table.all() ?? [])].filter(
    (entry) =>
      entry.containerId === HOST_DNS_PSEUDO_CONTAINER_ID &&
      entry.type === 'A' &&
      isLiveNameEntry(entry),
  );
