/**
 * Decides what a host that joins with `weave join-token --replace` inherits: the signed entries
 * that name the key of its predecessor. Rules need no such step, because they name hosts.
 *
 * The token records the entries that its issuer was shown. A join moves those that are still in
 * force to the new key, so neither a later entry nor a withdrawn one is inherited.
 */

import { EVERY_SUBJECT } from '../../lib/core/grant.ts';
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.ts';
import { hostHolder, listNamedHolders, tokenHolder } from '../../mesh/members/grants.ts';
import type { AuthenticatedHost } from '../../mesh/members/membership-types.ts';
import type { NetworkMembership, PolicyChange } from '../../mesh/members/network-membership.ts';
import type { PolicyEntry } from '../../mesh/members/trust-record.ts';
import { type CertifiedHostKey, formatPolicyKey } from '../../mesh/members/trust-store.ts';
import { formatPolicyText, type MemberDirectory } from './member-directory.ts';

type Entry = Pick<PolicyEntry, 'type' | 'text'>;

/**
 * Each type of entry that is inherited, with the text by which such an entry names a host's key.
 * `formatPolicyText` describes the entries to the user.
 */
const HOLDER_BY_TYPE: Partial<Record<PolicyEntry['type'], (key: CertifiedHostKey) => string>> = {
  grant: hostHolder,
  placement: hostHolder,
  publication: hostHolder,
  route: ({ name, keyId }) => `${formatPeerName(name)} ${keyId}`,
};

export interface Inheritance {
  /** The IDs of the entries, which the token stores. */
  readonly ids: readonly string[];
  /** One line for each entry, such as `grant web for server`. */
  readonly descriptions: readonly string[];
}

/** Lists what a replacement of this member would inherit now. */
export function previewInheritance(
  members: NetworkMembership,
  peer: PeerName,
  labelOf: MemberDirectory['displayNameOf'],
): Inheritance {
  const entries = listHeldEntries(members, peer).map(({ entry }) => entry);
  return {
    ids: entries.map(formatInheritedId),
    descriptions: entries.map((entry) => `${entry.type} ${formatPolicyText(entry, labelOf)}`),
  };
}

/**
 * Returns the changes that move entries from the current key of the heir's peer name to the heir.
 * There are none if the heir is repeating its join.
 * @param shownIds The IDs from `previewInheritance`.
 */
export function planInheritance(
  members: NetworkMembership,
  heir: AuthenticatedHost,
  shownIds: readonly string[],
): PolicyChange[] {
  if (members.checkJoiningHost(heir) !== 'name-held') return [];
  const shown = new Set(shownIds);
  return listHeldEntries(members, heir.name)
    .filter(({ entry }) => shown.has(formatInheritedId(entry)))
    .flatMap(({ entry: { type, text }, holder }) => [
      { type, text, isActive: false },
      { type, text: text.replaceAll(holder, hostHolder(heir)), isActive: true },
    ]);
}

/** Omits the key IDs, because the other host of a publication may be replaced first. */
const formatInheritedId = (entry: Entry): string =>
  formatPolicyKey(entry).replace(/(?<= [\da-f:]{17}) [\da-f]{32}\b/g, '');

/** Lists the entries in force that name a member, each with the text that names it. */
function listHeldEntries(
  members: NetworkMembership,
  peer: PeerName,
): { entry: Entry; holder: string }[] {
  const key = members.store.acceptedKeyOf(peer);
  if (key === null) return [];
  const { byHolder, admins } = members.grants;
  const signed = [...members.store.policies.values()].filter(
    (entry) =>
      entry.isActive &&
      !entry.hasUnknownFields &&
      listNamedHolders(entry).every((holder) => byHolder.has(holder)),
  );
  // The grants of a join token, and the `*` of a demoted admin, have no entry that names the host.
  // An admin's `*` is not among them, because the new token decides the role.
  const implied = [
    ...(byHolder.get(tokenHolder(key.tokenId)) ?? []),
    ...(admins.has(peer) && !key.isAdmin ? [EVERY_SUBJECT] : []),
  ].map((subject): Entry => ({ type: 'grant', text: `${subject} ${hostHolder(key)}` }));
  const byKey = new Map([...signed, ...implied].map((entry) => [formatPolicyKey(entry), entry]));
  return [...byKey]
    .sort(([a], [b]) => (a < b ? -1 : 1))
    .flatMap(([, entry]) => {
      const holder = HOLDER_BY_TYPE[entry.type]?.(key);
      return holder !== undefined && entry.text.includes(holder) ? { entry, holder } : [];
    });
}
