/** The contexts of access rules and grants, and what they say about the identities of hosts. */

import type { DnsNameEntry } from '../../dns/name-entry.ts';
import type { SleeveTransport } from '../../fastdp/io/sleeve-transport.ts';
import type { HostContext } from '../../host/context.ts';
import { toDnsLabel } from '../../lib/core/domain-name.ts';
import { cidrContains, type Ip } from '../../lib/core/ip.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { FeatureContext } from '../../workloads/context.ts';
import type { NameService } from '../../workloads/names/name-service.ts';
import type { FactsContext, FeatureFacts } from '../facts.ts';
import { NO_PUBLISHED_PORTS, type PublishedPorts, toRulePorts } from './rules/published-ports.ts';
import type { AllowRuleIdentity } from './rules/rule.ts';
import type { AccessState } from './state.ts';

/** What exists when enforcement starts, which is before the mesh and DNS do. */
export type EnforcementContext = HostContext<unknown, AccessState>;

export interface AccessContext extends FeatureContext<unknown, AccessState>, FactsContext {
  readonly sleeve: Pick<
    SleeveTransport,
    'status' | 'setWorkerGate' | 'onWorkerRefused' | 'setAddressGuard' | 'onAddressRefused'
  >;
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
export const listHostEntries = ({ names }: AccessContext): DnsNameEntry[] => [
  ...(names?.table.listHostEntries() ?? []),
];

/** Returns whether a host is an approved gateway for a LAN that contains an address. */
export const isGatewayFor = (host: PeerName, address: Ip, facts: FeatureFacts): boolean =>
  facts.approvedLans.value.some(
    ({ cidr, gateways }) => gateways.includes(host) && cidrContains(cidr, address),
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
  const targets = context.facts.publications.value
    .filter(({ admitsClients }) => admitsClients)
    .filter(({ target }) => !isLocalOnly || target.host === context.localPeer)
    .flatMap(({ address, target }) =>
      context.hostDeps.ipv6Mapping
        .withDerivedAddress(address)
        .map((each) => ({ address: each, ports: toRulePorts(target.ports) })),
    );
  return targets.length === 0
    ? NO_PUBLISHED_PORTS
    : { targets, nonClients: context.facts.nonClients.value };
}
