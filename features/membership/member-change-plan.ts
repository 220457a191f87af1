/**
 * Plans the removal of hosts from the network, or a rotation of the network password. The plan
 * lists which hosts, access rules and route approvals are kept and which are dropped. The same code
 * plans both the preview that the user sees and the actual change, so that the two are consistent.
 */

import { describeRingLeftovers } from '../../ipam/removal/ring-forgery-check.ts';
import type { ListedJoinToken } from '../../lib/api/join/join-endpoints.ts';
import type {
  ListedEntry,
  ListedHost,
  MembersChangeSummary,
  RevokedJoinToken,
} from '../../lib/api/membership-endpoints.ts';
import type { Fact } from '../../lib/core/facts.ts';
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.ts';
import { sh } from '../../lib/core/shell.ts';
import { isConfirmedName } from '../../mesh/members/certified-host-names.ts';
import { formatFullGrantKey } from '../../mesh/members/grants.ts';
import {
  decideFates,
  type EntryOutcome,
  formatEntryId,
  isHeldBy,
  isHost,
  type MemberChangeIntent,
  type MemberOrPolicy,
} from '../../mesh/members/member-change.ts';
import type { MemberSummary } from '../../mesh/members/membership-types.ts';
import type { RemovalWarning } from '../facts.ts';
import type { MemberContext } from './context.ts';
import type { JoinTokenService } from './join-token-service.ts';
import {
  fingerprintOf,
  formatPolicyText,
  type MemberDirectory,
  readMemberDirectory,
} from './member-directory.ts';

/**
 * The hosts, access rules and route approvals that remain valid after a password rotation. The keys
 * are the strings returned by `formatEntryId`.
 */
export type KeptTrustEntries = ReadonlyMap<string, ListedEntry>;

export type ChangeIntent = MemberChangeIntent<KeptTrustEntries> & {
  /** Whether the tokens with which the removed workers joined stay valid. */
  readonly keepToken?: boolean | undefined;
};

export type MemberChangeContext = MemberContext & { readonly joinTokens: JoinTokenService };

export interface MemberChangePlan {
  readonly summary: MembersChangeSummary;
  readonly keptEntries: KeptTrustEntries;
  /** Whether the hosts were already removed, so that at most their tokens are left to revoke. */
  readonly isRepeat: boolean;
  /**
   * The peer names of all hosts that this change removes: members that are left without a valid
   * key, and removed Weave Net 2 hosts, which have no key.
   */
  readonly removedNames: readonly PeerName[];
  /** The join tokens to revoke if the change has no rotation. */
  readonly tokenIds: readonly string[];
  /** The removed hosts that run Weave Net 2. */
  readonly removedLegacyPeers: readonly PeerName[];
  /** The other hosts that are still members of the network after the change. */
  readonly remainingHosts: ReadonlyMap<PeerName, ListedHost>;
}

export function planChange(intent: ChangeIntent, context: MemberChangeContext): MemberChangePlan {
  const { members, mesh, facts } = context;
  const { peersToRemove, rotation: demand } = intent;
  const approvedEntries = demand.kind === 'confirmed' ? demand.approved : null;
  const directory = readMemberDirectory(context);
  const { rotates, isRepeat, keys, keyless, expired, fates, keptNames } = decideFates(
    intent,
    context,
  );
  const wasHeld = isHeldBy(
    members,
    keys.map(({ name }) => name),
  );
  const isHeld = isHeldBy(members, keptNames);
  const endedPublications = members
    .activePolicies()
    .filter((entry) => entry.type === 'publication' && wasHeld(entry) && !isHeld(entry))
    .map((entry) => formatPolicyText(entry, directory.displayNameOf));

  const newestFirst = [...fates.keys()].reverse().sort((a, b) => b.firstSeenMs - a.firstSeenMs);
  const select = (fate: EntryOutcome): MemberOrPolicy[] =>
    newestFirst.filter((entry) => fates.get(entry) === fate);
  const describe = (entry: MemberOrPolicy): ListedEntry => describeEntry(entry, directory);
  const describeHosts = (hosts: readonly MemberSummary[]): ListedHost[] =>
    hosts.map((key) => describeKey(key, directory));
  const keptKeys = select('kept').filter(isHost);
  const removedKeys = select('removed').filter(isHost);
  // This includes the tokens of a host that was removed earlier without them.
  const usedTokens = [...members.usedTokens()].filter(
    ([, { hosts }]) => !hosts.isDisjointFrom(peersToRemove),
  );
  const tokenIds = new Set(removedKeys.flatMap(({ tokenId }) => tokenId ?? []));
  const tokenUsers = new Set(usedTokens.flatMap(([, { hosts }]) => [...hosts]));
  const hasSameToken = ({ name, tokenId }: MemberSummary): boolean =>
    tokenUsers.has(name) || tokenIds.has(tokenId ?? '');
  const tokensToRevoke = usedTokens
    .filter(([id]) => intent.keepToken !== true && !members.store.revokedTokens.has(id))
    .map(([id, { issuer }]) => ({ id, issuer }));
  // A host keeps the name that the preview showed, even if a stolen admin has renamed it since.
  const keptEntries = new Map(
    select('kept').map((entry) => [
      formatEntryId(entry),
      approvedEntries?.get(formatEntryId(entry)) ?? describe(entry),
    ]),
  );
  const remainingHosts = new Map(keptKeys.map((key) => [key.name, describeKey(key, directory)]));
  const describeLegacy = (name: PeerName): ListedHost => describeLegacyPeer(name, directory);

  // The grant `*` of an admin is listed only if it is dropped. That of a worker is always listed.
  const implied = new Set(keys.filter(({ isAdmin }) => isAdmin).map(formatFullGrantKey));
  const rotation = {
    isNewCa: !members.isAdmin,
    kept: [...keptEntries].flatMap(([id, entry]) => (implied.has(id) ? [] : entry)),
    tooNew: select('too-new').map(describe),
    addedAfterPreview: select('unapproved').map(describe),
    removedAfterPreview: [...(approvedEntries ?? [])].flatMap(([id, entry]) =>
      keptEntries.has(id) || implied.has(id) ? [] : entry,
    ),
    unknownEntries: members.unknownEntryCount,
    demoted: [...remainingHosts.values()].filter(
      ({ role, peer }) => role === 'admin' && !facts.nodeNames.value.has(peer),
    ),
    disconnected: directory.legacyPeers
      .filter((name) => !peersToRemove.has(name))
      .map(describeLegacy),
  };
  const droppedNames = keys.map(({ name }) => name).filter((name) => !keptNames.has(name));
  const removedNames = new Set([...droppedNames, ...keyless, ...expired]);
  const ring = context.ipam?.client.status();
  const isAccountedFor = (name: PeerName): boolean =>
    removedNames.has(name) || members.store.holderOf(name) !== null;
  return {
    summary: {
      removed: [
        ...describeHosts(removedKeys),
        ...keyless.map(describeLegacy),
        ...expired.map((name): ListedHost => ({ ...describeLegacy(name), role: 'worker' })),
      ],
      departed: describeHosts(select('departed').filter(isHost)),
      sameToken: describeHosts(keptKeys.filter(hasSameToken)),
      revokedTokens: describeRevokedTokens(rotates ? 'all' : tokensToRevoke, context, directory),
      unreachable: listUnreachable(remainingHosts, mesh),
      aftermath: [
        ...selectRemovalWarnings(facts.removalWarnings, removedNames),
        ...endedPublications.map((text) => `the publication of ${text} ends with its host.`),
        ...(rotates ? describeRenames(context, keptNames) : []),
        ...(ring === undefined ? [] : describeRingLeftovers(ring, isAccountedFor)),
      ],
      rotation: rotates ? rotation : null,
    },
    keptEntries,
    isRepeat,
    removedNames: [...removedNames],
    tokenIds: tokensToRevoke.map(({ id }) => id),
    removedLegacyPeers: keyless,
    remainingHosts,
  };
}

/** Returns what becomes of the names in access rules if these hosts are removed. */
function selectRemovalWarnings(
  warnings: Fact<readonly RemovalWarning[]>,
  removed: ReadonlySet<PeerName>,
): Set<string> {
  const applies = ({ ifRemoved, unlessRemoved }: RemovalWarning): boolean =>
    ifRemoved.every((group) => group.some((name) => removed.has(name))) &&
    (unlessRemoved === undefined || !removed.has(unlessRemoved));
  return new Set(removed.size === 0 ? [] : warnings.value.filter(applies).map(({ text }) => text));
}

/** Returns whether a token admits new hosts, or lets its ephemeral hosts return. */
const isUsable = (token: ListedJoinToken | undefined): boolean =>
  token?.state === 'valid' || token?.state === 'rejoin-only';

/** Describes the given tokens, except those that this host knows to be invalid already. */
function describeRevokedTokens(
  tokens: readonly { readonly id: string; readonly issuer: PeerName }[] | 'all',
  { members, joinTokens }: MemberChangeContext,
  { displayNameOf }: MemberDirectory,
): RevokedJoinToken[] {
  const own = new Map<string, ListedJoinToken>();
  try {
    for (const token of joinTokens.listTokens()) own.set(token.id, token);
  } catch {
    // An unreadable token file admits no host, and must not prevent a removal.
  }
  return (tokens === 'all' ? [...own.keys()].map((id) => ({ id, issuer: members.name })) : tokens)
    .filter(({ id, issuer }) => issuer !== members.name || isUsable(own.get(id)))
    .map(({ id, issuer }) => ({ id, issuer: displayNameOf(issuer), details: own.get(id) ?? null }));
}

/**
 * Lists the remaining hosts whose names have changed under the current password. A stolen admin may
 * have renamed them, so that other rules apply to them. Every former name is listed, because
 * records arrive in any order, and that admin could backdate one to pass it off as the first.
 */
function describeRenames({ members }: MemberContext, kept: ReadonlySet<PeerName>): string[] {
  const labels = new Map<PeerName, Set<string>>();
  for (const entry of [...members.store.records.values()].flatMap(({ entries }) => entries)) {
    if (entry.type !== 'certificate' || !isConfirmedName(entry.hostName)) continue;
    labels.set(entry.name, (labels.get(entry.name) ?? new Set<string>()).add(entry.hostName.label));
  }
  return [members.name, ...kept].flatMap((name) => {
    const current = members.hostNames.nameOf(name);
    const formerNames = [...(labels.get(name) ?? [])].filter((label) => label !== current).sort();
    const peer = formatPeerName(name);
    return formerNames.map(
      (former) =>
        `${former} was renamed to ${current ?? peer}; to undo that, run '${sh`weave rename ${peer} ${former}`}' afterwards`,
    );
  });
}

/** Lists the hosts that will miss a change. The route to a stopped router briefly outlasts it. */
export const listUnreachable = (
  hosts: MemberChangePlan['remainingHosts'],
  mesh: MemberContext['mesh'],
): ListedHost[] =>
  [...hosts].flatMap(([name, host]) =>
    mesh.canReach(name) && !mesh.isExpectedAbsent(name) ? [] : host,
  );

function describeEntry(entry: MemberOrPolicy, directory: MemberDirectory): ListedEntry {
  if (isHost(entry)) return describeKey(entry, directory);
  return {
    type: entry.type,
    text: formatPolicyText(entry, directory.displayNameOf),
    author: directory.displayNameOf(entry.author),
    firstSeen: new Date(entry.firstSeenMs).toISOString(),
  };
}

function describeKey(key: MemberSummary, { displayNameOf }: MemberDirectory): ListedHost {
  return {
    type: 'host',
    peer: formatPeerName(key.name),
    label: displayNameOf(key.name),
    ...(key.hostName !== null && { hostName: key.hostName }),
    role: key.isAdmin ? 'admin' : 'worker',
    status: key.status,
    fingerprint: fingerprintOf(key),
    author: displayNameOf(key.admittedBy),
    firstSeen: new Date(key.firstSeenMs).toISOString(),
  };
}

function describeLegacyPeer(name: PeerName, { displayNameOf }: MemberDirectory): ListedHost {
  return {
    type: 'host',
    peer: formatPeerName(name),
    label: displayNameOf(name),
    role: 'admin',
    status: 'active',
    fingerprint: null,
    author: null,
    firstSeen: null,
  };
}
