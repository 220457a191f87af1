/**
 * Holds the CA key that this host trusts and the records that this key has signed, and derives the
 * members, rules and routes from them. `receive` is the only method through which data from a peer
 * changes the store. It maintains two invariants:
 *
 * 1. A record is accepted only if it is signed with the current CA key. A change of CA key must
 *    also be signed with the current key.
 * 2. No record can make the store accept a host key that was revoked earlier, or revert to a
 *    previous CA key.
 *
 * The records form a set that only grows, except that a record is discarded once void ranges have
 * taken its place. The void serials only grow too, so hosts with the same CA key converge
 * regardless of the order in which records arrive.
 *
 * Everything that the store shows is a fact (lib/core/facts.ts), in these parts: the CA key, the
 * hosts' certificates and revocations, each type of policy, and the records as a whole.
 */

import { decodeHex, equalBytes } from '../../lib/core/bytes.ts';
import { announce, announceAll, dependOn } from '../../lib/core/facts.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { SignatureVerifier } from './keyring.ts';
import { type SerialRange, SerialRanges } from './serial-ranges.ts';
import {
  type CaKeyLink,
  type CertifiedName,
  computeHostKeyId,
  type EphemeralTerms,
  type HostCertificate,
  hasUnknownCriticalFlag,
  isCaKeyLinkValid,
  isTrustRecordSignedBy,
  type KeyRevocation,
  type PolicyEntry,
  type TrustEntry,
  type TrustRecord,
  type UnknownCertificateFields,
} from './trust-record.ts';

/**
 * Maximum number and total size of the stored trust records. Only admin hosts can create records,
 * and they refuse to create more well before these limits are reached. A password rotation frees
 * space by compacting all records into one.
 */
export const TRUST_STORE_LIMITS = { records: 32_000, bytes: 32 * 1024 * 1024 } as const;
/**
 * Maximum number of revoked host keys to remember. The same limit applies to retired CA keys. The
 * oldest keys are evicted first.
 */
const MAX_REMEMBERED_KEYS = 100_000;
/**
 * Number of expired keys that stay on the denylist. An older key leaves it once its records have
 * been discarded, because its void serial then keeps it out.
 */
export const MAX_EXPIRED_KEYS = 1_000;
/**
 * Maximum number of past CA key changes that a snapshot record lists. An offline host can miss this
 * many password rotations and still verify the current CA key.
 */
export const MAX_CA_KEY_LINKS = 1024;
/**
 * The search for a chain of signatures from the trusted CA key to a new CA key is aborted after
 * this many invalid signatures.
 */
const MAX_INVALID_LINKS = 8;

/** The result of merging all certificates that have the same host key and peer name. */
export interface CertifiedHostKey extends HostCertificate {
  readonly keyId: string;
  /** The `rankOrigin` of the certificate from which `author` and `tokenId` come. */
  readonly originRank: string;
  /**
   * The trust records that contain this key's certificates, oldest first. The snapshot records that
   * password rotations create are not included.
   */
  readonly records: readonly TrustRecord[];
}

export interface StoredKeyRevocation extends KeyRevocation {
  readonly record: TrustRecord;
}

export interface TrustStoreContent {
  /** The public CA key in hex. */
  readonly caKey: string;
  /** Records that are known to be signed with `caKey`. They are not verified again. */
  readonly records?: readonly TrustRecord[];
  readonly denylist?: readonly string[];
  readonly retiredCaKeys?: readonly string[];
  readonly expiredKeys?: Readonly<Record<string, number>>;
  readonly deniedSerials?: readonly SerialRange[];
  /** The ID of this host's own key. If that key expires, the store never forgets it. */
  readonly localKeyId?: string;
}

export interface TrustStoreUpdate {
  /** The records that were new and have been stored. */
  readonly added: readonly TrustRecord[];
  /** Whether any of the received records or CA key changes had an invalid signature. */
  readonly isForged: boolean;
}

export class TrustStore {
  readonly #denylist: Set<string>;
  readonly #expiredKeys: Map<string, PeerName>;
  readonly #retiredCaKeys: Set<string>;
  readonly #records = new Map<string, TrustRecord>();
  readonly #certificates = new Map<PeerName, CertifiedHostKey[]>();
  readonly #revocations = new Map<string, StoredKeyRevocation>();
  readonly #revokedTokens = new Set<string>();
  readonly #policies = new Map<string, PolicyEntry>();
  readonly #rotationRecords: TrustRecord[] = [];
  readonly #policiesByType = new Map<PolicyEntry['type'], Map<string, PolicyEntry>>();
  /**
   * The certificates, indexed by peer name and key ID. If several certificates have the same name
   * and ID, one that grants the admin role is preferred.
   */
  readonly #certificatesByKeyId = new Map<string, CertifiedHostKey>();
  /** The records that consist of void ranges. None of them covers another. */
  readonly #voidRecords = new Map<TrustRecord, SerialRanges>();
  readonly #isSigned: SignatureVerifier;
  readonly #localKeyId: string | undefined;
  #voidSerials = new SerialRanges();
  #deniedSerials: SerialRanges;
  #caKey: string;
  #caKeyBytes: Uint8Array;
  #totalBytes = 0;

  constructor(content: TrustStoreContent, isSigned: SignatureVerifier) {
    this.#isSigned = isSigned;
    this.#caKey = content.caKey;
    this.#caKeyBytes = decodeHex(content.caKey);
    this.#denylist = new Set(content.denylist);
    this.#retiredCaKeys = new Set(content.retiredCaKeys);
    const expiredKeys = Object.entries(content.expiredKeys ?? {}) as [string, PeerName][];
    this.#expiredKeys = new Map(expiredKeys);
    this.#deniedSerials = new SerialRanges(content.deniedSerials);
    this.#localKeyId = content.localKeyId;
    for (const record of content.records ?? []) this.#add(record);
    if (this.#voidRecords.size > 0) this.#compact();
  }

  /**
   * The IDs of all host keys that this host knows to be revoked, including keys that were revoked
   * before a password rotation. This set is never sent to peers.
   */
  get denylist(): ReadonlySet<string> {
    dependOn(this, 'hosts');
    return this.#denylist;
  }

  /**
   * The keys that are on the denylist only because they expired, oldest first, with their peer
   * names. BOUNDED by MAX_EXPIRED_KEYS, plus the keys that the records still mention.
   */
  get expiredKeys(): ReadonlyMap<string, PeerName> {
    dependOn(this, 'hosts');
    return this.#expiredKeys;
  }

  /** The CA keys that password rotations have replaced. This set is never sent to peers. */
  get retiredCaKeys(): ReadonlySet<string> {
    dependOn(this, 'ca');
    return this.#retiredCaKeys;
  }

  /** The records signed with the current CA key, in order of arrival and keyed by record ID. */
  get records(): ReadonlyMap<string, TrustRecord> {
    dependOn(this, 'records');
    return this.#records;
  }

  /** The host keys certified for each peer name, including revoked keys, sorted in byte order. */
  get certificates(): ReadonlyMap<PeerName, readonly CertifiedHostKey[]> {
    dependOn(this, 'hosts');
    return this.#certificates;
  }

  /** The revocations in order of arrival, indexed by the ID of the revoked host key. */
  get revocations(): ReadonlyMap<string, StoredKeyRevocation> {
    dependOn(this, 'hosts');
    return this.#revocations;
  }

  /** The IDs of the join tokens that have been revoked under the current CA key. */
  get revokedTokens(): ReadonlySet<string> {
    dependOn(this, 'hosts');
    return this.#revokedTokens;
  }

  /**
   * The latest entry for each access rule and route approval, including those that have been
   * removed. The keys are the strings returned by `formatPolicyKey`.
   */
  get policies(): ReadonlyMap<string, PolicyEntry> {
    dependOn(this, 'records');
    return this.#policies;
  }

  /**
   * The records that a host needs in order to catch up after missing a password rotation: the
   * snapshots, and any other records that contain a signed CA key change.
   */
  get rotationRecords(): readonly TrustRecord[] {
    dependOn(this, 'ca');
    return this.#rotationRecords;
  }

  /** Returns the part of `policies` that has one type. */
  policiesOf(type: PolicyEntry['type']): ReadonlyMap<string, PolicyEntry> {
    dependOn(this, type);
    return this.#policiesByType.get(type) ?? new Map();
  }

  /** The serials that the current CA key has declared void. */
  get voidSerials(): SerialRanges {
    dependOn(this, 'records');
    return this.#voidSerials;
  }

  /**
   * The serials that this host has seen declared void, under any CA key. They complement the
   * denylist, and are never sent to peers either.
   */
  get deniedSerials(): SerialRanges {
    dependOn(this, 'records');
    return this.#deniedSerials;
  }

  /** The records that prove `voidSerials`. */
  get voidRecords(): TrustRecord[] {
    dependOn(this, 'records');
    return [...this.#voidRecords.keys()];
  }

  /** The public CA key that this host trusts, in hex. */
  get caKey(): string {
    dependOn(this, 'ca');
    return this.#caKey;
  }

  /** The total size of the stored records. */
  get totalBytes(): number {
    dependOn(this, 'records');
    return this.#totalBytes;
  }

  /** Whether the store is full. If so, it accepts no more records until the password is rotated. */
  get isFull(): boolean {
    const { records, bytes } = TRUST_STORE_LIMITS;
    return this.#records.size >= records || this.totalBytes >= bytes;
  }

  /**
   * Verifies and stores trust records. If the records contain a correctly signed password rotation,
   * the store first switches to the new CA key. The sender does not need to be trusted, because
   * only records signed with the CA key are stored. Processing stops at the first forged record.
   */
  receive(records: readonly TrustRecord[]): TrustStoreUpdate {
    if (this.#followRotation(records) === 'forged') return { added: [], isForged: true };
    const added: TrustRecord[] = [];
    let isForged = false;
    for (const record of records) {
      if (record.caKey !== this.#caKey || this.#records.has(record.id)) continue;
      if (this.#isObsolete(record)) continue;
      isForged = !this.isAuthentic(record);
      if (isForged) break;
      if (!this.#add(record)) continue;
      added.push(record);
      this.#dropVoidRecordsCoveredBy(record);
    }
    if (added.some(isVoidRecord)) this.#compact();
    return { added: added.filter(({ id }) => this.#records.has(id)), isForged };
  }

  /** Returns whether an entry is the certificate or the expiry of a void serial. */
  isVoid(entry: TrustEntry): entry is HostCertificate | KeyRevocation {
    if (entry.type === 'certificate') return this.#voidSerials.has(entry.ephemeral?.serial);
    return entry.type === 'revocation' && this.#voidSerials.has(entry.serial);
  }

  /** Returns whether the current CA key signed the record. The record is not stored. */
  isAuthentic(record: TrustRecord): boolean {
    if (record.caKey !== this.caKey) return false;
    return (
      this.#records.has(record.id) ||
      isTrustRecordSignedBy(this.#caKeyBytes, record, this.#isSigned)
    );
  }

  /**
   * Switches to a CA key that the local operator has chosen, and forgets revocations made with
   * other CA keys. Returns false, without changing anything, if a password rotation has already
   * replaced that key. A message from a peer must never trigger this call.
   */
  pinCaKey(caKey: string): boolean {
    if (caKey !== this.#caKey) {
      if (this.#retiredCaKeys.has(caKey)) return false;
      this.#switchTo(caKey);
    }
    this.#denylist.clear();
    this.#expiredKeys.clear();
    this.#deniedSerials = this.#voidSerials;
    for (const revocation of this.#revocations.values()) this.#deny(revocation);
    announceAll(this);
    return true;
  }

  /** Returns the unrevoked host keys that are certified for a peer name, sorted in byte order. */
  unrevokedKeysOf(name: PeerName): readonly CertifiedHostKey[] {
    return (this.certificates.get(name) ?? []).filter(({ keyId }) => !this.revocations.has(keyId));
  }

  /**
   * Returns the host key that is entitled to use a peer name, or null if there is none. If several
   * unrevoked keys are certified for the name, the first in byte order wins. This method does not
   * check the denylist, so it may return a key that was revoked before a password rotation.
   */
  holderOf(name: PeerName): CertifiedHostKey | null {
    return this.certificates.get(name)?.find(({ keyId }) => !this.revocations.has(keyId)) ?? null;
  }

  /** Returns the key that this host accepts for a peer name, or null if there is none. */
  acceptedKeyOf(name: PeerName): CertifiedHostKey | null {
    const holder = this.holderOf(name);
    if (holder === null || hasUnknownCriticalFlag(holder)) return null;
    return this.denylist.has(holder.keyId) ? null : holder;
  }

  /** Returns the certificate for exactly this name and key, even if the key is revoked. */
  findCertificate(name: PeerName, publicKey: Uint8Array): CertifiedHostKey | null {
    const keys = this.certificates.get(name) ?? [];
    const found = keys[findSortedPosition(keys, publicKey)];
    return found !== undefined && equalBytes(found.publicKey, publicKey) ? found : null;
  }

  /** Returns the certificate of a revoked key, or null if the store has no such certificate. */
  findRevokedCertificate({ name, keyId }: KeyRevocation): CertifiedHostKey | null {
    dependOn(this, 'hosts');
    return this.#certificatesByKeyId.get(`${name} ${keyId}`) ?? null;
  }

  /**
   * Returns the most recent CA key changes that have valid signatures. A password rotation copies
   * them into its snapshot record.
   */
  validLinks(): CaKeyLink[] {
    return listCaKeyLinks(this.rotationRecords)
      .slice(-MAX_CA_KEY_LINKS)
      .filter((link) => isCaKeyLinkValid(link, this.#isSigned));
  }

  /**
   * Switches to a new CA key if the records contain a snapshot signed with that key, and a chain of
   * signatures from the current key to the new key. Only the first candidate snapshot is checked,
   * to limit the work per message. A legitimate message never mixes records from several CA keys.
   */
  #followRotation(records: readonly TrustRecord[]): 'followed' | 'ignored' | 'forged' {
    const snapshot = records.find(
      ({ isSnapshot, caKey }) =>
        isSnapshot && caKey !== this.#caKey && !this.#retiredCaKeys.has(caKey),
    );
    if (snapshot === undefined) return 'ignored';
    const { caKey } = snapshot;
    const links = listCaKeyLinks(records.filter((record) => record.caKey === caKey));
    const chain = this.#findChainTo(caKey, links);
    if (chain === 'missing') return 'ignored';
    if (chain === 'forged' || !isTrustRecordSignedBy(decodeHex(caKey), snapshot, this.#isSigned)) {
      return 'forged';
    }
    remember(this.#retiredCaKeys, this.#caKey);
    this.#switchTo(caKey);
    return 'followed';
  }

  /**
   * Searches for a chain of signed key changes from the current CA key to `target`. The search
   * starts at the current key, so an attacker who has only old CA keys cannot make this host verify
   * a long chain.
   */
  #findChainTo(target: string, links: readonly CaKeyLink[]): 'found' | 'missing' | 'forged' {
    const byFormerKey = new Map<string, CaKeyLink[]>();
    for (const link of links.slice(0, 2 * MAX_CA_KEY_LINKS)) {
      const known = byFormerKey.get(link.from);
      if (known === undefined) byFormerKey.set(link.from, [link]);
      else known.push(link);
    }
    const reached = new Set([this.#caKey]);
    let invalidLinks = 0;
    for (const key of reached) {
      for (const link of byFormerKey.get(key) ?? []) {
        if (reached.has(link.to)) continue;
        if (isCaKeyLinkValid(link, this.#isSigned)) reached.add(link.to);
        else if (++invalidLinks >= MAX_INVALID_LINKS) return 'forged';
        if (reached.has(target)) return 'found';
      }
    }
    return invalidLinks > 0 ? 'forged' : 'missing';
  }

  #switchTo(caKey: string): void {
    this.#caKey = caKey;
    this.#caKeyBytes = decodeHex(caKey);
    this.#voidSerials = new SerialRanges();
    this.#clearRecords();
  }

  #clearRecords(): void {
    this.#totalBytes = 0;
    this.#voidRecords.clear();
    this.#records.clear();
    this.#certificates.clear();
    this.#certificatesByKeyId.clear();
    this.#revocations.clear();
    this.#revokedTokens.clear();
    this.#policies.clear();
    this.#policiesByType.clear();
    this.#rotationRecords.length = 0;
    announceAll(this);
  }

  /** Stores an authentic record. Returns false if the store is full. */
  #add(record: TrustRecord): boolean {
    const entries = record.entries.filter((entry): boolean => !this.isVoid(entry));
    // Revocations take effect even if the store is full.
    for (const entry of entries) if (entry.type === 'revocation') this.#deny(entry);
    if (this.isFull) return false;
    this.#records.set(record.id, record);
    this.#totalBytes += record.bytes.length;
    announce(this, 'records');
    if (isVoidRecord(record)) this.#voidRecords.set(record, readVoidSerials(record));
    for (const entry of entries) {
      if (entry.type === 'certificate') this.#addCertificate(entry, record);
      else if (entry.type === 'revocation') this.#addRevocation({ ...entry, record });
      else if (entry.type === 'revokedToken') this.#revokedTokens.add(entry.tokenId);
      else if ('text' in entry) this.#addPolicy(entry);
    }
    if (entries.some((entry) => !('text' in entry))) announce(this, 'hosts');
    const links = listCaKeyLinks([record]);
    if (record.isSnapshot) this.#rotationRecords.unshift(record);
    else if (links.length > 0) this.#rotationRecords.push(record);
    if (record.isSnapshot || links.length > 0) announce(this, 'ca');
    for (const link of links.slice(0, MAX_CA_KEY_LINKS + 1)) {
      // Verify the signature before marking the previous CA key as retired. Otherwise, a malicious
      // CA could mark the legitimate CA key as retired, and this host could never rejoin its
      // network.
      if (this.#retiredCaKeys.has(link.from) || !isCaKeyLinkValid(link, this.#isSigned)) continue;
      remember(this.#retiredCaKeys, link.from);
    }
    return true;
  }

  #deny({ keyId, name, reason }: Pick<KeyRevocation, 'keyId' | 'name' | 'reason'>): void {
    if (reason !== 'expired') this.#expiredKeys.delete(keyId);
    else if (!this.#denylist.has(keyId)) this.#expiredKeys.set(keyId, name);
    const evicted = remember(this.#denylist, keyId);
    if (evicted !== null) this.#expiredKeys.delete(evicted);
    announce(this, 'hosts');
  }

  /** Returns whether the stored void ranges have taken the place of everything in a record. */
  #isObsolete(record: TrustRecord): boolean {
    if (!isVoidRecord(record)) {
      // The grants of a join token share the record of each certificate, and end with it.
      const entries = record.entries.filter(({ type }, index) => index === 0 || type !== 'grant');
      return isDiscardable(record) && entries.every((entry) => this.isVoid(entry));
    }
    if (this.#voidRecords.has(record)) return false;
    const serials = readVoidSerials(record);
    for (const [other, otherSerials] of this.#voidRecords) {
      if (!otherSerials.covers(serials)) continue;
      // Two admins can sign the same ranges, and every host must keep the same one of the two.
      if (other.id < record.id || !serials.covers(otherSerials)) return true;
    }
    return false;
  }

  /** Drops the void records that a new one replaces. `#compact` must follow if there are any. */
  #dropVoidRecordsCoveredBy(record: TrustRecord): void {
    const serials = this.#voidRecords.get(record);
    if (serials === undefined) return;
    for (const [other, otherSerials] of this.#voidRecords) {
      if (other === record || !serials.covers(otherSerials)) continue;
      this.#voidRecords.delete(other);
      this.#records.delete(other.id);
    }
  }

  /** Applies the void records: discards what they replace, and derives the state from the rest. */
  #compact(): void {
    const ranges = [...this.#voidRecords.values()].flatMap((serials) => serials.ranges);
    this.#voidSerials = new SerialRanges(ranges);
    const denied = new SerialRanges([...this.#deniedSerials.ranges, ...ranges]);
    this.#deniedSerials = denied.ranges.length > MAX_REMEMBERED_KEYS ? this.#voidSerials : denied;
    const formerKeys = [...this.#certificates.values()].flat();
    const kept = [...this.#records.values()].filter((record) => !this.#isObsolete(record));
    this.#clearRecords();
    for (const record of kept) this.#add(record);
    // A host that was offline may never see the revocations of the certificates that it has lost.
    for (const key of formerKeys) {
      if (this.findCertificate(key.name, key.publicKey) === null) {
        this.#deny({ ...key, reason: 'expired' });
      }
    }
    for (const [keyId, name] of [...this.#expiredKeys].slice(0, -MAX_EXPIRED_KEYS)) {
      const isMentioned =
        this.#revocations.has(keyId) || this.#certificatesByKeyId.has(`${name} ${keyId}`);
      if (isMentioned || keyId === this.#localKeyId) continue;
      this.#expiredKeys.delete(keyId);
      this.#denylist.delete(keyId);
    }
  }

  #addCertificate(entry: HostCertificate, record: TrustRecord): void {
    const known = this.findCertificate(entry.name, entry.publicKey);
    const origin = { ...entry, originRank: rankOrigin(entry) };
    const records = known?.records ?? [];
    const merged: CertifiedHostKey = {
      ...(known === null || origin.originRank < known.originRank ? origin : known),
      isAdmin: entry.isAdmin || known?.isAdmin === true,
      wasAdmin: entry.wasAdmin || known?.wasAdmin,
      hostName: latestHostName(entry.hostName, known?.hostName),
      ephemeral: known === null ? entry.ephemeral : mergeTerms(entry.ephemeral, known.ephemeral),
      unknown: mergeUnknownFields(entry.unknown, known?.unknown),
      keyId: computeHostKeyId(entry.publicKey),
      records: record.isSnapshot || records.at(-1) === record ? records : [...records, record],
    };
    // An admin that missed the expiry has copied the certificate into its snapshot.
    if (this.#deniedSerials.has(entry.ephemeral?.serial))
      this.#deny({ ...merged, reason: 'expired' });
    const keys = this.#certificates.get(entry.name) ?? [];
    keys.splice(findSortedPosition(keys, entry.publicKey), known === null ? 0 : 1, merged);
    this.#certificates.set(entry.name, keys);
    const id = `${merged.name} ${merged.keyId}`;
    if (this.#certificatesByKeyId.get(id)?.isAdmin !== true)
      this.#certificatesByKeyId.set(id, merged);
  }

  #addRevocation(entry: StoredKeyRevocation): void {
    const known = this.#revocations.get(entry.keyId);
    const wins =
      known === undefined ||
      severityOf(entry) > severityOf(known) ||
      (severityOf(entry) === severityOf(known) && entry.record.id < known.record.id);
    if (wins) this.#revocations.set(entry.keyId, entry);
  }

  #addPolicy(entry: PolicyEntry): void {
    const key = formatPolicyKey(entry);
    const known = this.#policies.get(key);
    const wins =
      known === undefined ||
      (entry.version - known.version ||
        Number(known.isActive) - Number(entry.isActive) ||
        Number(entry.hasUnknownFields ?? false) - Number(known.hasUnknownFields ?? false) ||
        known.author - entry.author) > 0;
    if (!wins) return;
    this.#policies.set(key, entry);
    this.#policiesByType.getOrInsertComputed(entry.type, () => new Map()).set(key, entry);
    announce(this, entry.type);
  }
}

/** Returns the string that identifies a rule or route in `TrustStore.policies`. */
export const formatPolicyKey = ({ type, text }: Pick<PolicyEntry, 'type' | 'text'>): string =>
  `${type} ${text}`;

/**
 * Returns the index of a key in a sorted list, or the index at which to insert it. This uses binary
 * search, because a compromised admin host could certify thousands of keys for one peer name.
 */
function findSortedPosition(keys: readonly CertifiedHostKey[], publicKey: Uint8Array): number {
  let low = 0;
  let high = keys.length;
  while (low < high) {
    const middle = (low + high) >>> 1;
    if (Buffer.compare((keys[middle] as CertifiedHostKey).publicKey, publicKey) < 0)
      low = middle + 1;
    else high = middle;
  }
  return low;
}

function latestHostName(a?: CertifiedName, b?: CertifiedName): CertifiedName | undefined {
  if (a === undefined || b === undefined) return a ?? b;
  if (a.signedAtMs !== b.signedAtMs) return a.signedAtMs > b.signedAtMs ? a : b;
  return a.label < b.label ? a : b;
}

/** Combines two certificates of one key. The key is ephemeral only if both certificates are. */
function mergeTerms(a?: EphemeralTerms, b?: EphemeralTerms): EphemeralTerms | undefined {
  if (a === undefined || b === undefined) return undefined;
  return JSON.stringify(a) < JSON.stringify(b) ? a : b;
}

/** Combines two certificates of one key, so that neither lifts a restriction of the other. */
function mergeUnknownFields(
  a?: UnknownCertificateFields,
  b?: UnknownCertificateFields,
): UnknownCertificateFields | undefined {
  if (a === undefined || b === undefined) return a ?? b;
  const { extension } = a.extension > b.extension ? a : b;
  return { flags: a.flags | b.flags, extension };
}

/**
 * Orders the certificates of one key. The first says which admin admitted the host, and with which
 * token. Certificates have no date, but a host only goes from ephemeral to permanent and from
 * worker to admin, so it keeps its first token's grants. A self-issued certificate comes last.
 */
const rankOrigin = ({ author, name, isAdmin, ephemeral, tokenId }: HostCertificate): string =>
  [author === name, isAdmin, ephemeral === undefined, author, tokenId].join(' ');

/**
 * Returns the priority of a revocation, which decides between several revocations of the same key.
 * From lowest to highest, the order is: an expiry, a key replacement, a host removal recorded in a
 * password rotation's snapshot, and a host removal since that rotation.
 */
const severityOf = ({ reason, record }: StoredKeyRevocation): number =>
  ({ expired: 0, replaced: 1, removed: record.isSnapshot ? 2 : 3 })[reason];

const isDiscardable = ({ isSnapshot, entries, unknownEntryCount }: TrustRecord): boolean =>
  !isSnapshot && unknownEntryCount === 0 && entries.length > 0;

/** Returns whether a record consists of void ranges. In any other record, they have no effect. */
export const isVoidRecord = (record: TrustRecord): boolean =>
  isDiscardable(record) && record.entries.every(({ type }) => type === 'void');

const readVoidSerials = ({ entries }: TrustRecord): SerialRanges =>
  new SerialRanges(entries.filter((entry) => entry.type === 'void'));

const listCaKeyLinks = (records: readonly TrustRecord[]): CaKeyLink[] =>
  records.flatMap(({ entries }) => entries.filter((entry) => entry.type === 'link'));

/** Adds a key to a bounded set. Returns the key that had to make room, if any. */
function remember(keys: Set<string>, key: string): string | null {
  keys.add(key);
  if (keys.size <= MAX_REMEMBERED_KEYS) return null;
  const oldest = keys.values().next().value as string;
  keys.delete(oldest);
  return oldest;
}
