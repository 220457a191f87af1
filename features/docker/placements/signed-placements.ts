/**
 * Reads and signs placements. A placement is a set of entries, one for each service on each host:
 *
 *   PROJECT REVISION PEER-NAME KEY-ID [SERVICE]
 *
 * Only the highest revision of a project counts. Otherwise, two admins that moved a database
 * concurrently would leave it on both hosts. Source: spec/protocol.md 5.2.
 */
import { type PeerName, parsePeerName } from '../../../lib/core/peer-name.ts';
import { hostHolder } from '../../../mesh/members/grants.ts';
import type { NetworkMembership, PolicyChange } from '../../../mesh/members/network-membership.ts';

export type ServicesByHost = ReadonlyMap<PeerName, readonly string[]>;

type Members = Pick<NetworkMembership, 'name' | 'store' | 'policies'>;

const ENTRY =
  /^([\w-]+) ([\da-f]{8}-[\da-f]{12}) (((?:[\da-f]{2}:){5}[\da-f]{2}) [\da-f]{32})(?: ([\w.-]+))?$/;

const listEntries = (members: Members) =>
  members.policies('placement').flatMap(({ text, isActive, hasUnknownFields }) => {
    const [, project, revision = '', holder, peer = '', service] = ENTRY.exec(text) ?? [];
    if (project === undefined || hasUnknownFields) return [];
    return { text, isActive, project, revision, holder, peer, service };
  });

function holderOf(members: Members, host: PeerName): string | null {
  const key = members.store.acceptedKeyOf(host);
  return key && hostHolder(key);
}

/** Returns the placement of each project. The services of a former member are placed nowhere. */
export function readSignedPlacements(members: Members): Map<string, ServicesByHost> {
  const active = listEntries(members).filter(({ isActive }) => isActive);
  active.sort((a, b) => (a.text < b.text ? -1 : 1));
  const newest = new Map(active.map(({ project, revision }) => [project, revision]));
  const placements = new Map<string, Map<PeerName, string[]>>();
  for (const { project, revision, holder, peer, service } of active) {
    if (revision !== newest.get(project)) continue;
    const placement = placements.getOrInsertComputed(project, () => new Map());
    const host = parsePeerName(peer);
    if (holderOf(members, host) === holder)
      placement.getOrInsert(host, []).push(...(service ? [service] : []));
  }
  return placements;
}

/** Lists the DNS name, without the domain, of each placed service on each of its hosts. */
export const listPlacedNames = (members: Members): { name: string; host: PeerName }[] =>
  [...readSignedPlacements(members)].flatMap(([project, placement]) =>
    [...placement].flatMap(([host, services]) =>
      services.map((service) => ({ name: `${service}.${project}`.toLowerCase(), host })),
    ),
  );

/** Returns the changes that replace a project's placement. There are none if it is the same. */
export function planPlacement(
  members: Members,
  project: string,
  placement: ServicesByHost,
): PolicyChange[] {
  const entries = listEntries(members).filter((entry) => entry.project === project);
  const format = (revision: string): string[] =>
    [...placement].flatMap(([host, services]) => {
      const prefix = `${project} ${revision} ${holderOf(members, host)}`;
      return services.length === 0 ? prefix : services.map((service) => `${prefix} ${service}`);
    });
  const last =
    entries
      .map(({ revision }) => revision)
      .sort()
      .at(-1) ?? '0';
  const active = entries.flatMap(({ text, isActive }) => (isActive ? text : []));
  if (`${active.sort()}` === `${format(last).sort()}`) return [];
  const number = (Number.parseInt(last, 16) + 1).toString(16).padStart(8, '0');
  const added = format(`${number}-${members.name.toString(16).padStart(12, '0')}`);
  return [
    ...active.map((text): PolicyChange => ({ type: 'placement', text, isActive: false })),
    ...added.map((text): PolicyChange => ({ type: 'placement', text, isActive: true })),
  ];
}
