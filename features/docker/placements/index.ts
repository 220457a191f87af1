/** What other features may know about placements, even on a host without a container engine. */
import type { PeerName } from '../../../lib/core/peer-name.ts';
import type { NetworkMembership } from '../../../mesh/members/network-membership.ts';
import { readSignedPlacements } from './signed-placements.ts';

/** Lists the DNS name, without the domain, of each placed service on each of its hosts. */
export const listPlacedNames = (members: NetworkMembership): { name: string; host: PeerName }[] =>
  [...readSignedPlacements(members)].flatMap(([project, placement]) =>
    [...placement].flatMap(([host, services]) =>
      services.map((service) => ({ name: `${service}.${project}`.toLowerCase(), host })),
    ),
  );
