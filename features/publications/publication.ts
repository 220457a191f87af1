/**
 * A publication leads ports of one member's public address to ports of another member. It is an
 * entry that the CA signs, with this text:
 *
 *   SERVER-NAME KEY-ID PORTS/PROTOCOL TARGET-NAME KEY-ID FIRST-PORT [dual] [in=NAME] [rule=NAME]
 *
 * Source: spec/protocol.md 5.2.
 */

import { formatPortRange } from '../../lib/core/ip.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { PortRange } from '../../lib/sys/netlink/route-messages.ts';
import { hostHolder } from '../../mesh/members/grants.ts';
import type { NetworkMembership } from '../../mesh/members/network-membership.ts';
import type { PublishedPorts as Ports, Publication, PublicationEnd } from '../facts.ts';

export type { Ports, Publication, PublicationEnd };

/**
 * The value of `rule=` that stands for `admitsClients`. No rule can have this keyword as its target,
 * so an earlier release forwards the port, and finds no rule to remove with it.
 */
const OWN_ADMISSION = 'any';

const HOLDER = '([\\da-f:]{17} [\\da-f]{32})';
const NAME = '(\\w[\\w.-]{0,99})';
const OPTIONS = `( dual)?(?: in=${NAME})?(?: rule=${NAME})?`;
const TEXT = new RegExp(`^${HOLDER} (\\S+) ${HOLDER} (\\d{1,5})${OPTIONS}$`);

/** Parses `25`, `25/udp` or `8000-8010/tcp`. Returns null for anything else. */
export function parsePorts(text: string, protocol: Ports['protocol'] = 'tcp'): Ports | null {
  const [, low, high = low, given] = /^(\d{1,5})(?:-(\d{1,5}))?(?:\/(tcp|udp))?$/.exec(text) ?? [];
  const ports = { protocol: (given ?? protocol) as Ports['protocol'], first: Number(low) };
  const last = Number(high);
  return ports.first > 0 && ports.first <= last && last < 65_536 ? { ...ports, last } : null;
}

export const formatPorts = (ports: Ports): string => `${formatPortRange(ports)}/${ports.protocol}`;

export const isRange = ({ first, last }: PortRange): boolean => first !== last;

export const endsOverlap = (a: PublicationEnd, b: PublicationEnd): boolean =>
  a.host === b.host &&
  a.workload === b.workload &&
  a.ports.protocol === b.ports.protocol &&
  a.ports.first <= b.ports.last &&
  b.ports.first <= a.ports.last;

/**
 * Returns whether two publications cannot both apply. A target's port has only one server, because
 * the port decides which way the replies take.
 */
export const conflicts = (a: Omit<Publication, 'text'>, b: Publication): boolean =>
  endsOverlap(a.server, b.server) ||
  (a.server.host !== b.server.host && endsOverlap(a.target, b.target));

/** Returns the text for a publication, or null if one of its hosts is not a member. */
export function formatPublication(
  { server, target, isDualStack, admitsClients, ruleTarget }: Omit<Publication, 'text'>,
  { store }: NetworkMembership,
): string | null {
  const [serverKey, targetKey] = [server, target].map(({ host }) => store.acceptedKeyOf(host));
  if (!serverKey || !targetKey) return null;
  const from = `${hostHolder(serverKey)} ${formatPorts(server.ports)}`;
  const options = [
    isDualStack && 'dual',
    target.workload && `in=${target.workload}`,
    admitsClients ? `rule=${OWN_ADMISSION}` : ruleTarget && `rule=${ruleTarget}`,
  ].filter(Boolean);
  return [from, hostHolder(targetKey), target.ports.first, ...options].join(' ');
}

/** Returns the ends that a text names, and their holders' key IDs, or null if it is malformed. */
export function parseEnds(text: string) {
  const [, serverHolder = '', portsText = '', targetHolder = '', port, ...options] =
    TEXT.exec(text) ?? [];
  const [dual, workload, rule] = options;
  const ports = parsePorts(portsText);
  const targetPorts = ports && (isRange(ports) ? ports : parsePorts(`${port}`, ports.protocol));
  if (ports === null || targetPorts === null || serverHolder === targetHolder) return null;
  const nameOf = (holder: string) => Number.parseInt(holder.slice(0, 17).replaceAll(':', ''), 16);
  return {
    server: { host: nameOf(serverHolder) as PeerName, ports } as PublicationEnd,
    target: { host: nameOf(targetHolder) as PeerName, ports: targetPorts, workload },
    isDualStack: dual !== undefined,
    admitsClients: rule === OWN_ADMISSION,
    ruleTarget: rule === OWN_ADMISSION ? undefined : rule,
    keyIds: [serverHolder, targetHolder].map((holder) => holder.slice(18)),
  };
}

/** Returns null unless the text is in the canonical format, and names two current members. */
export function parsePublication(text: string, members: NetworkMembership): Publication | null {
  const ends = parseEnds(text);
  if (ends === null || formatPublication(ends, members) !== text) return null;
  const { keyIds: _, ...publication } = ends;
  return { text, ...publication };
}

/**
 * Returns the entries that are in force. Two admins can sign conflicting ones during a partition,
 * and every host then keeps the one with the lowest text.
 */
export function selectPublications(
  entries: readonly { readonly text: string; readonly hasUnknownFields?: true | undefined }[],
  members: NetworkMembership,
): Publication[] {
  const texts = entries.flatMap(({ text, hasUnknownFields }) => (hasUnknownFields ? [] : text));
  const kept: Publication[] = [];
  for (const text of texts.sort()) {
    const publication = parsePublication(text, members);
    if (publication !== null && !kept.some((other) => conflicts(publication, other)))
      kept.push(publication);
  }
  return kept;
}
