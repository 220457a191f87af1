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
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.ts';
import { sh } from '../../lib/core/shell.ts';
import { isConfirmedName } from '../../mesh/members/certified-host-names.ts';
import { formatFullGrantKey, listHolders, listNamedHolders } from '../../mesh/members/grants.ts';
import type { MemberSummary, PolicySummary } from '../../mesh/members/membership-types.ts';
import { formatCertificateKey } from '../../mesh/members/network-membership.ts';
import { formatPolicyKey } from '../../mesh/members/trust-store.ts';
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

export interface MemberChangeIntent {
  readonly peersToRemove: ReadonlySet<PeerName>;
  /**
   * Whether to force a password rotation. Removing only worker hosts does not normally need one,
   * because workers do not know the password.
   */
  readonly mustRotate: boolean;
  /**
   * A cutoff, as a Unix time in milliseconds. Hosts, rules and route approvals that were first seen
   * after this time are dropped. Infinity means that there is no cutoff.
   */
  readonly cutoffMs: number;
  /**
   * The hosts, rules and route approvals that the user agreed to keep when previewing the change,
   * or null if there was no preview.
   */
  readonly approvedEntries: KeptTrustEntries | null;
  /** Whether the tokens with which the removed workers joined stay valid. */
  readonly keepToken?: boolean | undefined;
}

export type MemberChangeContext = MemberContext & {
  /** Called after hosts have been removed, so that other features forget them immediately. */
  readonly onRemoved?: () => void;
  readonly joinTokens: JoinTokenService;
  /** The service of features/access, or null if grants do not apply. */
  readonly grants: { grantOwnWorkloads(): void } | null;
  readonly rules: {
    /** Returns a warning for each name of a rule's target that ends with the given hosts. */
    describeRemoval(hosts: ReadonlySet<PeerName>): readonly string[];
  } | null;
};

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

type MemberOrPolicy = MemberSummary | PolicySummary;
type EntryOutcome = 'kept' | 'removed' | 'departed' | 'too-new' | 'unapproved' | 'shadowed';

const isHost = (entry: MemberOrPolicy): entry is MemberSummary => 'keyId' in entry;

/**
 * Returns a unique ID for a host, rule or route approval. A host's ID includes both its peer name
 * and its key, because the same key can be certified for several peer names.
 */
export const formatEntryId = (entry: MemberOrPolicy): string =>
  isHost(entry) ? formatCertificateKey(entry) : formatPolicyKey(entry);

export function planChange(
  intent: MemberChangeIntent,
  context: MemberChangeContext,
): MemberChangePlan {
  const { members, mesh, kubernetes } = context;
  const { peersToRemove, approvedEntries } = intent;
  const directory = readMemberDirectory(context);
  // Find the hosts to remove that have no certificate, even if they once had one. They
  // authenticate with the network password, so removing them requires a password rotation.
  const keyless = [...peersToRemove].filter(
    (name) =>
      members.store.holderOf(name) === null &&
      (!members.isRevoked(name) || directory.legacyPeers.includes(name)),
  );
  const rotates =
    intent.mustRotate || keyless.length > 0 || members.needsRotationToRemove([...peersToRemove]);
  const keys = directory.certifiedKeys.filter(({ name }) => name !== members.name);
  // An expired host would return with its token, unless a rotation ends that token.
  const expired = rotates ? [] : [...peersToRemove].filter((name) => members.expiredKeyOf(name));
  const isRepeat =
    !rotates && expired.length === 0 && !keys.some(({ name }) => peersToRemove.has(name));
  const policies = rotates ? members.activePolicies() : [];

  const fates = new Map<MemberOrPolicy, EntryOutcome>();
  const keptNames = new Set<PeerName>();
  const decide = (entry: MemberOrPolicy): EntryOutcome => {
    if (isHost(entry) && peersToRemove.has(entry.name)) return 'removed';
    // An admin host that has left the network still knows the password, so it can only be removed
    // by rotating the password.
    const hasLeft = !isRepeat && isHost(entry) && mesh.hasLeftPermanently(entry.name);
    if (hasLeft && (rotates || !members.needsRotationToRemove([entry.name]))) return 'departed';
    if (isHost(entry) && keptNames.has(entry.name)) return 'shadowed';
    if (entry.firstSeenMs > intent.cutoffMs) return 'too-new';
    if (rotates && approvedEntries?.has(formatEntryId(entry)) === false) return 'unapproved';
    return 'kept';
  };
  // If several host keys have the same peer name, only the first acceptable key is kept. The keys
  // for each name are already sorted in byte order, which is their order of precedence.
  for (const key of keys) {
    fates.set(key, decide(key));
    if (fates.get(key) === 'kept') keptNames.add(key.name);
  }
  // A grant ends with its last holder and a publication with either host.
  const isHeldBy = (names: Iterable<PeerName>) => {
    const held = [members.name, ...names].flatMap((name) => members.store.unrevokedKeysOf(name));
    const holders = new Set(held.flatMap(listHolders));
    return (entry: PolicySummary) => listNamedHolders(entry).every((each) => holders.has(each));
  };
  const [wasHeld, isHeld] = [isHeldBy(keys.map(({ name }) => name)), isHeldBy(keptNames)];
  for (const entry of policies.filter(isHeld)) fates.set(entry, decide(entry));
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
      ({ role, peer }) => role === 'admin' && !kubernetes?.nodeOf(peer),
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
        ...(context.rules?.describeRemoval(removedNames) ?? []),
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
