/** Compiles the table with which the data plane checks the senders to published ports. */
import type { PublishedPortTable } from '../../fastdp/published-port-guard.ts';
import { FAMILIES, type Family, type Ip } from '../../lib/core/ip.ts';
import type { MemberContext } from './context.ts';
import { type EndAddresses, identifyEnd } from './end-addresses.ts';
import { IP_PROTOCOLS, type Publication, type PublicationEnd } from './publication.ts';

/** Returns null if nothing is published. */
export function compileGuardTable(
  context: MemberContext,
  publications: readonly Publication[],
  addresses: EndAddresses,
  acceptsClients: (publication: Publication, family: Family) => boolean,
): PublishedPortTable | null {
  if (publications.length === 0) return null;
  const byTarget = Map.groupBy(publications, ({ target }) => identifyEnd(target));
  const targets = [...byTarget.values()].map((received) => ({
    addresses: listAddressesOf((received[0] as Publication).target, addresses, context),
    ports: received.map((each) => ({
      ...each.target.ports,
      protocol: IP_PROTOCOLS[each.target.ports.protocol],
      server: each.server.host,
      clientFamilies: FAMILIES.filter((family) => acceptsClients(each, family)),
    })),
  }));
  return { nonClients: context.facts.nonClients.value, targets };
}

/** A service may listen on every address of its host, and a routed LAN leads to one of them. */
function listAddressesOf(
  end: PublicationEnd,
  addresses: EndAddresses,
  { host, hostDeps, localPeer }: MemberContext,
): Ip[] {
  // These outlast `weave hide`, so that they are already guarded when they return to the bridge.
  const known = FAMILIES.flatMap((family) => addresses.find(end, family) ?? []);
  if (end.host !== localPeer || end.workload !== undefined) return known;
  const cidrs = [
    ...host.routes.exposedCidrs(),
    ...hostDeps.ip.links(hostDeps.netns.host, 'paths').flatMap((link) => link.addresses),
  ];
  return [...new Set([...cidrs.map(({ address }) => address), ...known])];
}
