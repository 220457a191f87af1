/** Decides which hosts and signed entries survive a removal of hosts or a password rotation. */
import type { PeerName } from '../../lib/core/peer-name.ts';
import { formatCertificateKey } from './first-seen-times.ts';
import { formatFullGrantKey, listHolders, listNamedHolders } from './grants.ts';
import type { MemberSummary, PolicySummary, PreparedRotation } from './membership-types.ts';
import type { NetworkMembership } from './network-membership.ts';
import { formatPolicyKey } from './trust-store.ts';

interface Network {
  readonly members: NetworkMembership;
  readonly mesh: {
    findPeer(peer: PeerName): object | undefined;
    hasLeftPermanently(peer: PeerName): boolean;
  };
}

/** A set of the IDs that `formatEntryId` returns. */
type EntryIds = Pick<ReadonlySet<string>, 'has'>;

export interface MemberChangeIntent<Approved extends EntryIds = EntryIds> {
  readonly peersToRemove: ReadonlySet<PeerName>;
  /**
   * - `if-needed`: The password changes only if a removed host knows it, which a worker does not.
   * - `required`: The password changes. Entries that were first seen after `cutoffMs`, a Unix time
   *   or infinity, are dropped.
   * - `confirmed`: The entries that the operator has not approved in a preview are dropped too.
   */
  readonly rotation:
    | { readonly kind: 'if-needed' }
    | { readonly kind: 'required'; readonly cutoffMs: number }
    | { readonly kind: 'confirmed'; readonly cutoffMs: number; readonly approved: Approved };
}

export type MemberOrPolicy = MemberSummary | PolicySummary;
export type EntryOutcome = 'kept' | 'removed' | 'departed' | 'too-new' | 'unapproved' | 'shadowed';

export const isHost = (entry: MemberOrPolicy): entry is MemberSummary => 'keyId' in entry;

/**
 * Returns a unique ID for a host, rule or route approval. A host's ID includes both its peer name
 * and its key, because the same key can be certified for several peer names.
 */
export const formatEntryId = (entry: MemberOrPolicy): string =>
  isHost(entry) ? formatCertificateKey(entry) : formatPolicyKey(entry);

export function decideFates(intent: MemberChangeIntent, { members, mesh }: Network) {
  const { peersToRemove, rotation } = intent;
  const certified = members.list();
  const runsWithoutKey = (name: PeerName): boolean =>
    mesh.findPeer(name) !== undefined && !certified.some((key) => key.name === name);
  // Find the hosts to remove that have no certificate, even if they once had one. They
  // authenticate with the network password, so removing them requires a password rotation.
  const keyless = [...peersToRemove].filter(
    (name) =>
      members.store.holderOf(name) === null && (!members.isRevoked(name) || runsWithoutKey(name)),
  );
  const rotates =
    rotation.kind !== 'if-needed' ||
    keyless.length > 0 ||
    members.needsRotationToRemove([...peersToRemove]);
  const keys = certified.filter(({ name }) => name !== members.name);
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
    if (rotation.kind !== 'if-needed' && entry.firstSeenMs > rotation.cutoffMs) return 'too-new';
    if (rotation.kind === 'confirmed' && !rotation.approved.has(formatEntryId(entry)))
      return 'unapproved';
    return 'kept';
  };
  // If several host keys have the same peer name, only the first acceptable key is kept. The keys
  // for each name are already sorted in byte order, which is their order of precedence.
  for (const key of keys) {
    fates.set(key, decide(key));
    if (fates.get(key) === 'kept') keptNames.add(key.name);
  }
  for (const entry of policies.filter(isHeldBy(members, keptNames)))
    fates.set(entry, decide(entry));
  return { rotates, isRepeat, keys, keyless, expired, fates, keptNames };
}

/**
 * Returns a test for the entries that stay in force if only this host and the given ones remain. A
 * grant ends with its last holder, and a publication with either host.
 */
export function isHeldBy(
  members: NetworkMembership,
  names: Iterable<PeerName>,
): (entry: PolicySummary) => boolean {
  const held = [members.name, ...names].flatMap((name) => members.store.unrevokedKeysOf(name));
  const holders = new Set(held.flatMap(listHolders));
  return (entry) => listNamedHolders(entry).every((each) => holders.has(each));
}

/**
 * Prepares a rotation that no operator has previewed. On a worker, it has no link to the former CA
 * key.
 * @param password A password from `generatePassword`.
 * @param founder The admin that has handed the network over. It loses its grant `*`.
 */
export function prepareUnattendedRotation(
  network: Network,
  password: string,
  removed: readonly PeerName[],
  founder?: MemberSummary,
): PreparedRotation {
  const rotation = { kind: 'required', cutoffMs: Infinity } as const;
  const { fates, keyless } = decideFates({ peersToRemove: new Set(removed), rotation }, network);
  const kept = new Set(
    [...fates].flatMap(([entry, fate]) => (fate === 'kept' ? formatEntryId(entry) : [])),
  );
  if (founder !== undefined) kept.delete(formatFullGrantKey(founder));
  const keeps = (entry: MemberOrPolicy): boolean => kept.has(formatEntryId(entry));
  return network.members.prepareRotation({
    keepsMember: keeps,
    keepsPolicy: keeps,
    removedLegacyPeers: keyless,
    founder: founder?.name,
    password,
  });
}
