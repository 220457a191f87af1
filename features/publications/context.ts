/** What publications need from the router and from the other features. */

import type { SleeveTransport } from '../../fastdp/io/sleeve-transport.js';
import type { PolicyExplanationReply } from '../../lib/api/network-policy-endpoints.js';
import type { Cidr, Ip } from '../../lib/core/ip.js';
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.js';
import type { PolicyAuthority } from '../../mesh/members/enforced-policies.js';
import { isPublicIpv4 } from '../../mesh/pair/host-endpoints.js';
import type { FeatureContext } from '../../workloads/context.js';
import type { PublicationsState } from './state.js';

export interface PublicationsContext extends FeatureContext<unknown, PublicationsState> {
  readonly sleeve: Pick<SleeveTransport, 'setPublishedPorts'>;
  /** The routes of features/gateway, which decides when the host needs IP forwarding. */
  readonly lans: { setForwardsForPublications(isNeeded: boolean): Promise<void> };
  /** The networks that gateways route into the overlay. */
  readonly listLans: () => readonly { readonly cidr: Cidr }[];
  /** The access rules of features/access. */
  readonly rules: {
    explain(from: string, to: string, port: string): PolicyExplanationReply | null;
  } | null;
}

/** The context in a network that has a password. */
export type MemberContext = PublicationsContext & { readonly authority: PolicyAuthority };

export type ListContext = Pick<MemberContext, 'authority' | 'store' | 'env'>;

/** The name is pasted into commands, so an uncertified nickname will not do. */
export const nameOf = ({ authority }: ListContext, host: PeerName): string =>
  authority.members.hostNames.nameOf(host) ?? formatPeerName(host);

/** Returns the public IPv4 address that a host has announced, or null if it has none. */
export function publicAddressOf({ mesh, localPeer }: MemberContext, host: PeerName): Ip | null {
  const endpoints = host === localPeer ? mesh.endpoints.own : mesh.endpoints.of(host);
  return endpoints.find(isPublicIpv4)?.ip ?? null;
}
