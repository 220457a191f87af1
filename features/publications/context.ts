/** What publications need from the router and from the other features. */

import type { SleeveTransport } from '../../fastdp/io/sleeve-transport.ts';
import {
  type Cidr,
  FAMILIES,
  type Family,
  type Ip,
  ipFamily,
  isPrivateAddress,
} from '../../lib/core/ip.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { PolicyAuthority } from '../../mesh/members/enforced-policies.ts';
import type { FeatureContext } from '../../workloads/context.ts';
import type { FactsContext } from '../facts.ts';
import { listNonClientNetworks } from './family-plan.ts';
import type { Publication, PublicationEnd } from './publication.ts';
import type { PublicationsState } from './state.ts';

export interface PublicationsContext
  extends FeatureContext<unknown, PublicationsState>,
    FactsContext {
  readonly sleeve: Pick<SleeveTransport, 'setPublishedPorts'>;
  /** Returns whether a workload's names were lost or refused. */
  hasUnknownNames(id: string): boolean;
}

/** The context in a network that has a password. */
export type MemberContext = PublicationsContext & { readonly authority: PolicyAuthority };

export type ListContext = Pick<MemberContext, 'authority' | 'store' | 'env' | 'names' | 'host'>;

type NetworksContext = Pick<PublicationsContext, 'config' | 'host' | 'hostDeps' | 'facts'>;

export const listOverlayNetworks = ({ config, host, hostDeps }: NetworksContext): Cidr[] => [
  ...host.routes.exposedCidrs(),
  ...hostDeps.ipv6Mapping.withDerived(config.ipam === null ? [] : [config.ipam.universe]),
];

/** Lists the overlay's subnets, and the networks that gateways route into it. */
export const listInternalNetworks = (context: NetworksContext): Cidr[] => [
  ...listOverlayNetworks(context),
  ...context.facts.approvedLans.value.map(({ cidr }) => cidr),
];

/** Lists the networks of both families whose addresses never belong to a client. */
export function listNonClients(context: NetworksContext): Cidr[] {
  const internal = listInternalNetworks(context);
  return FAMILIES.flatMap((family) => listNonClientNetworks(family, internal));
}

export const nameOf = ({ authority }: ListContext, host: PeerName): string =>
  authority.members.hostNames.labelOf(host);

/** Returns the public address that a host has announced, or null if it has none. */
export function publicAddressOf(
  { mesh, localPeer }: MemberContext,
  host: PeerName,
  family: Family,
): Ip | null {
  const endpoints = host === localPeer ? mesh.endpoints.own : mesh.endpoints.of(host);
  return endpoints.find(({ ip }) => ipFamily(ip) === family && !isPrivateAddress(ip))?.ip ?? null;
}

/** Returns whether this host lists a publication's problems. Its ends and the admins do. */
export const isReportedHere = (
  { server, target }: Publication,
  { authority, localPeer }: MemberContext,
): boolean => authority.members.isAdmin || [server.host, target.host].includes(localPeer);

/** Returns the port of a target at which its router's DNS server would get the clients, if any. */
export function findDnsPort({ workload, ports }: PublicationEnd, { config }: MemberContext) {
  // Clients skip the redirect of port 53 (target-rules.ts), so only the server's own port counts.
  const port = workload ? undefined : config.dns?.listen.port;
  return port !== undefined && ports.first <= port && port <= ports.last ? port : undefined;
}
