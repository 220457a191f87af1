/**
 * Answers the questions about members, names, grants and policies that follow from the trust store
 * alone, without this host's identity or password. Every answer is a fact (lib/core/facts.ts).
 */
import { equalBytes } from '../../lib/core/bytes.ts';
import { derive } from '../../lib/core/facts.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { CertifiedHostNames } from './certified-host-names.ts';
import { type FirstSeenTimes, formatCertificateKey } from './first-seen-times.ts';
import { Grants } from './grants.ts';
import type {
  AuthenticatedHost,
  MemberSummary,
  PolicySummary,
  ReturningHost,
  UsedJoinToken,
} from './membership-types.ts';
import {
  computeHostKeyId,
  firstKeyIdOf,
  type HostCertificate,
  hasUnknownCriticalFlag,
  type KeyRevocation,
  type PolicyEntry,
} from './trust-record.ts';
import type { CertifiedHostKey, StoredKeyRevocation, TrustStore } from './trust-store.ts';

export class MembershipView {
  /** The records and their indexes. Only `LocalMembership` may change the store. */
  readonly store: Omit<TrustStore, 'receive' | 'pinCaKey'>;
  protected readonly firstSeen: FirstSeenTimes;
  readonly #summaries = derive(
    () =>
      [...this.store.certificates.keys()].flatMap((name) =>
        this.store.unrevokedKeysOf(name).map((key, rank) => this.summarise(key, rank)),
      ),
    Object.is,
  );
  readonly #latestRevocations = derive(() => {
    const latest = new Map<PeerName, Pick<KeyRevocation, 'reason' | 'sequence'>>();
    // An expiry is remembered for a while after its revocation has been discarded.
    for (const name of this.store.expiredKeys.values()) latest.set(name, { reason: 'expired' });
    for (const entry of this.revocations()) latest.set(entry.name, entry);
    return latest;
  }, Object.is);
  readonly #hostNames = derive(() => new CertifiedHostNames(this.nameHolders()), Object.is);
  readonly #grants = derive(() => new Grants(this.store), Object.is);

  constructor(store: TrustStore, firstSeen: FirstSeenTimes) {
    this.store = store;
    this.firstSeen = firstSeen;
  }

  /** The public CA key that this host trusts, in hex. It changes with the password. */
  get caKey(): string {
    return this.store.caKey;
  }

  /** Whether a host that was removed as a worker has the password. If so, a rotation is needed. */
  get isPasswordExposed(): boolean {
    return this.store.revocations.values().some(
      (revocation) =>
        revocation.reason === 'removed' &&
        // If a host was removed before the last rotation, it can only have the current password
        // because an operator provided it.
        !revocation.record.isSnapshot &&
        this.store.findRevokedCertificate(revocation)?.isAdmin === true,
    );
  }

  /** The admin that created the current CA key, or null if the password was never rotated. */
  get rotatedBy(): PeerName | null {
    return this.store.rotationRecords.find(({ isSnapshot }) => isSnapshot)?.author ?? null;
  }

  /** The number of entries that a later version has created. A rotation here would drop them. */
  get unknownEntryCount(): number {
    return this.store.records.values().reduce((sum, record) => sum + record.unknownEntryCount, 0);
  }

  keyOf(name: PeerName): Uint8Array | null {
    return this.store.acceptedKeyOf(name)?.publicKey ?? null;
  }

  /** What each member may run. The object is replaced when a grant or a member changes. */
  get grants(): Grants {
    return this.#grants.value;
  }

  /** The members' host names. The object is replaced when a member changes. */
  get hostNames(): CertifiedHostNames {
    return this.#hostNames.value;
  }

  /** Returns whether a member has an admin certificate. */
  hasAdminCertificate(name: PeerName): boolean {
    return this.store.acceptedKeyOf(name)?.isAdmin === true;
  }

  /** Returns the reason of the latest revocation for a peer name, or null if there is none. */
  revocationReasonOf(peer: PeerName): KeyRevocation['reason'] | null {
    return this.latestRevocationOf(peer)?.reason ?? null;
  }

  /** Returns the latest revocation for a peer name, if there is one. */
  latestRevocationOf(peer: PeerName): Pick<KeyRevocation, 'reason' | 'sequence'> | undefined {
    return this.#latestRevocations.value.get(peer);
  }

  /**
   * Returns whether an admin has removed a host, and the host has not returned. A host that joined
   * again has a new key, and one that returned with Weave Net 2 has a later `replaced` revocation.
   */
  isRevoked(peer: PeerName): boolean {
    const reason = this.revocationReasonOf(peer);
    return reason !== null && reason !== 'replaced' && this.store.holderOf(peer) === null;
  }

  /** Returns every key that has a certificate and no revocation, including this host's key. */
  list(): readonly MemberSummary[] {
    return this.#summaries.value;
  }

  /** Returns the revocations that the current CA key has signed. A name's latest one comes last. */
  revocations(): KeyRevocation[] {
    return [...this.store.revocations.values()]
      .sort(compareRevocations)
      .map(({ record: _, ...entry }) => entry);
  }

  /** Returns the join tokens with which hosts have joined since the last rotation, by token ID. */
  usedTokens(): ReadonlyMap<string, UsedJoinToken> {
    const tokens = new Map<string, { issuer: PeerName; hosts: Set<PeerName> }>();
    // A host that joined several times has several certificates, of which `list` shows only one.
    for (const { isSnapshot, entries } of this.store.records.values()) {
      for (const entry of isSnapshot ? [] : entries) {
        if (entry.type !== 'certificate' || entry.tokenId === null) continue;
        const token = tokens.getOrInsertComputed(entry.tokenId, () => ({
          issuer: entry.author,
          hosts: new Set(),
        }));
        token.hosts.add(entry.name);
      }
    }
    return tokens;
  }

  /** Returns the rules or the route approvals, including those removed since the last rotation. */
  policies(type: PolicyEntry['type']): PolicySummary[] {
    return [...this.store.policiesOf(type)].map(([key, entry]) => ({
      ...entry,
      firstSeenMs: this.firstSeen.get(key) ?? 0,
    }));
  }

  /**
   * Checks a host that wants to redeem a join token.
   * - `key-revoked`: The host must generate a new key.
   * - `member`: The key already holds the name.
   * - `name-held`: Another key holds the name, and `admit` would revoke that key.
   * - `new`: The name is free.
   */
  checkJoiningHost(host: AuthenticatedHost): 'key-revoked' | 'member' | 'name-held' | 'new' {
    if (this.store.denylist.has(computeHostKeyId(host.publicKey))) return 'key-revoked';
    const holder = this.store.holderOf(host.name);
    if (holder === null) return 'new';
    return equalBytes(holder.publicKey, host.publicKey) ? 'member' : 'name-held';
  }

  /**
   * Checks the former certificate of a host that asks to return after an expiry. The caller must
   * have verified that the host has that certificate's key. Returns null if the host was removed.
   */
  checkReturningHost(former: HostCertificate): ReturningHost | null {
    const store = this.store;
    const keyId = computeHostKeyId(former.publicKey);
    const firstKeyId = firstKeyIdOf(former);
    const isDenied = store.denylist.has(keyId) && !store.expiredKeys.has(keyId);
    if (isDenied || this.removedFirstKeyIds().has(firstKeyId)) return null;
    // Only the name links this key to a later one that joined by hand, or whose record is gone.
    if (this.revocationReasonOf(former.name) === 'removed') return null;
    const expiry = this.revocations().findLast(({ name }) => name === former.name);
    const last = expiry && store.findRevokedCertificate(expiry);
    const isLastLabel = !!last && firstKeyIdOf(last) === firstKeyId;
    const label = (isLastLabel ? last : former).hostName?.label;
    return { firstKeyId, label, isLastLabel, unknown: last?.unknown ?? former.unknown };
  }

  protected removedFirstKeyIds(): Set<string> {
    const removals = [...this.store.revocations.values()].filter(
      ({ reason }) => reason === 'removed',
    );
    return new Set(
      removals.map((removal) => {
        const certificate = this.store.findRevokedCertificate(removal);
        return certificate === null ? removal.keyId : firstKeyIdOf(certificate);
      }),
    );
  }

  /** Returns the ID of a host's last key if the host is absent only because that key expired. */
  expiredKeyOf(peer: PeerName): string | null {
    if (!this.isRevoked(peer) || this.revocationReasonOf(peer) !== 'expired') return null;
    return [...this.store.expiredKeys].findLast(([, name]) => name === peer)?.[0] ?? null;
  }

  /**
   * Returns whether removing these hosts requires a rotation, because one of them has had the
   * current password. Revoked keys count too. Otherwise a stolen admin could avoid the rotation by
   * replacing its own key with a worker's key.
   */
  needsRotationToRemove(names: readonly PeerName[]): boolean {
    return names.some((name) => this.store.certificates.get(name)?.some(({ isAdmin }) => isAdmin));
  }

  /** Returns the key that holds each peer name. */
  nameHolders(): CertifiedHostKey[] {
    return [...this.store.certificates.keys()]
      .map((name) => this.store.holderOf(name))
      .filter((key) => key !== null);
  }

  /** @param rank The key's position among the unrevoked keys of its name. Rank 0 holds the name. */
  summarise(key: CertifiedHostKey, rank: number): MemberSummary {
    const { name, publicKey, keyId, isAdmin, author: admittedBy, tokenId } = key;
    const usable = hasUnknownCriticalFlag(key) ? 'unsupported' : 'active';
    const hostName = rank > 0 ? (key.hostName?.label ?? null) : this.hostNames.nameOf(name);
    const status = rank > 0 ? 'shadowed' : this.store.denylist.has(keyId) ? 'denied' : usable;
    const firstSeenMs = this.firstSeen.get(formatCertificateKey(key)) ?? 0;
    const removeAfterSeconds = key.ephemeral?.removeAfterSeconds ?? null;
    return {
      name,
      hostName,
      publicKey,
      keyId,
      isAdmin,
      admittedBy,
      tokenId,
      removeAfterSeconds,
      firstSeenMs,
      status,
    };
  }
}

/** Orders revocations. Of two that were signed concurrently, the stricter one comes last. */
const compareRevocations = (a: StoredKeyRevocation, b: StoredKeyRevocation): number =>
  rankRevocation(a) - rankRevocation(b) ||
  (a.sequence ?? 0) - (b.sequence ?? 0) ||
  STRICTNESS[a.reason] - STRICTNESS[b.reason];
const STRICTNESS = { replaced: 0, expired: 1, removed: 2 } as const;

/** A key that made way for a new one is never the last of its name, and a snapshot comes first. */
function rankRevocation({ name, record }: StoredKeyRevocation): number {
  if (record.isSnapshot) return 1;
  const [first] = record.entries;
  return first?.type === 'certificate' && first.name === name ? 0 : 2;
}
