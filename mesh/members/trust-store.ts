/**
 * Holds the CA key that this host trusts and the records that this key has signed, and derives the
 * members, rules and routes from them. `receive` is the only method through which data from a peer
 * changes the store. It maintains two invariants:
 *
 * 1. A record is accepted only if the current CA key signed it, and the store moves to another CA
 *    key only if the current key signed that change.
 * 2. No record makes the store accept a host key that it has seen revoked, or return to a former CA
 *    key.
 *
 * The records form a grow-only set, so hosts with the same CA key converge regardless of the order
 * in which records arrive.
 */
import { equalBytes, fromHex } from '../../core/bytes.js';
import type { PeerName } from '../../core/peer-name.js';
import type { SignatureVerifier } from './keyring.js';
import {
  type CaKeyLink,
  computeHostKeyId,
  type HostCertificate,
  isCaKeyLinkValid,
  isTrustRecordSignedBy,
  type KeyRevocation,
  type PolicyEntry,
  type TrustRecord,
} from './trust-record.js';

/**
 * Maximum number and total size of the stored records. Only admins can create records, and they
 * stop well below these limits. A rotation replaces all records with one snapshot.
 */
export const TRUST_STORE_LIMITS = { records: 32_000, bytes: 32 * 1024 * 1024 } as const;
/** Maximum size of the denylist and of the set of retired CA keys. The oldest keys are evicted. */
const MAX_REMEMBERED_KEYS = 100_000;
/** Maximum number of links in a snapshot, which is the number of rotations a host may miss. */
export const MAX_CA_KEY_LINKS = 1024;
/** Maximum number of links with invalid signatures that one search for a CA key may check. */
const MAX_INVALID_LINKS = 8;

/** All certificates for one host key under one peer name, merged into one. */
export interface CertifiedHostKey extends HostCertificate {
  readonly keyId: string;
  /** The records that contain the certificates, oldest first. Snapshots are not included. */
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
}

export interface TrustStoreUpdate {
  /** The records that were new and have been stored. */
  readonly added: readonly TrustRecord[];
  /** Whether a record or a link claimed to come from the trusted CA key, but did not. */
  readonly isForged: boolean;
}

export class TrustStore {
  /** The IDs of all host keys that this host has seen revoked, under any CA key. Never sent. */
  readonly denylist: Set<string>;
  /** The CA keys that are known to have a successor. Never sent. */
  readonly retiredCaKeys: Set<string>;
  /** The records that the current CA key has signed, by record ID, in order of arrival. */
  readonly records = new Map<string, TrustRecord>();
  /** The certified keys of each peer name, including revoked keys, with the lowest key first. */
  readonly certificates = new Map<PeerName, CertifiedHostKey[]>();
  /** The revocations by key ID, in order of arrival. */
  readonly revocations = new Map<string, StoredKeyRevocation>();
  /** The latest entry for each rule and route, including removed ones, by `formatPolicyKey`. */
  readonly policies = new Map<string, PolicyEntry>();
  /** The snapshots, and the other records that contain links. A host needs them to catch up. */
  readonly rotationRecords: TrustRecord[] = [];
  /** The certificates by peer name and key ID. If several match, an admin's is preferred. */
  readonly #certificatesByKeyId = new Map<string, CertifiedHostKey>();
  readonly #isSigned: SignatureVerifier;
  #caKey: string;
  #caKeyBytes: Uint8Array;
  #bytes = 0;

  constructor(content: TrustStoreContent, isSigned: SignatureVerifier) {
    this.#isSigned = isSigned;
    this.#caKey = content.caKey;
    this.#caKeyBytes = fromHex(content.caKey);
    this.denylist = new Set(content.denylist);
    this.retiredCaKeys = new Set(content.retiredCaKeys);
    for (const record of content.records ?? []) this.#add(record);
  }

  /** The public CA key that this host trusts, in hex. */
  get caKey(): string {
    return this.#caKey;
  }

  /** The total size of the stored records. */
  get bytes(): number {
    return this.#bytes;
  }

  /** Whether the store has reached a limit, and accepts no more records until a rotation. */
  get isFull(): boolean {
    const { records, bytes } = TRUST_STORE_LIMITS;
    return this.records.size >= records || this.#bytes >= bytes;
  }

  /**
   * Follows a rotation if the records prove one, and then stores the records that the current CA
   * key has signed. It does not matter who sent them. Processing stops at the first forged record.
   */
  receive(records: readonly TrustRecord[]): TrustStoreUpdate {
    if (this.#followRotation(records) === 'forged') return { added: [], isForged: true };
    const added: TrustRecord[] = [];
    for (const record of records) {
      if (record.caKey !== this.#caKey || this.records.has(record.id)) continue;
      if (!this.isAuthentic(record)) return { added, isForged: true };
      if (this.#add(record)) added.push(record);
    }
    return { added, isForged: false };
  }

  /** Returns whether the current CA key signed the record. The record is not stored. */
  isAuthentic(record: TrustRecord): boolean {
    if (record.caKey !== this.#caKey) return false;
    return (
      this.records.has(record.id) || isTrustRecordSignedBy(this.#caKeyBytes, record, this.#isSigned)
    );
  }

  /**
   * Trusts a CA key that root on this host has chosen, and resets the denylist. Returns false,
   * without changing anything, if the key is retired. No message from a peer may lead to this call.
   */
  pin(caKey: string): boolean {
    if (caKey !== this.#caKey) {
      if (this.retiredCaKeys.has(caKey)) return false;
      this.#switchTo(caKey);
    }
    this.denylist.clear();
    for (const keyId of this.revocations.keys()) this.denylist.add(keyId);
    return true;
  }

  /** Returns the keys of a peer name that the current CA key has not revoked, lowest key first. */
  unrevokedKeysOf(name: PeerName): readonly CertifiedHostKey[] {
    return (this.certificates.get(name) ?? []).filter(({ keyId }) => !this.revocations.has(keyId));
  }

  /**
   * Returns the key that holds a peer name according to the current records, or null if there is
   * none. The key can be on the denylist, if it was revoked under a former CA key.
   */
  holderOf(name: PeerName): CertifiedHostKey | null {
    return this.certificates.get(name)?.find(({ keyId }) => !this.revocations.has(keyId)) ?? null;
  }

  /** Returns the key that this host accepts for a peer name, or null if there is none. */
  acceptedKeyOf(name: PeerName): CertifiedHostKey | null {
    const holder = this.holderOf(name);
    return holder === null || this.denylist.has(holder.keyId) ? null : holder;
  }

  /** Returns the certificate for exactly this name and key, even if the key is revoked. */
  findCertificate(name: PeerName, publicKey: Uint8Array): CertifiedHostKey | null {
    const keys = this.certificates.get(name) ?? [];
    const found = keys[findSortedPosition(keys, publicKey)];
    return found !== undefined && equalBytes(found.publicKey, publicKey) ? found : null;
  }

  /** Returns the certificate that a revocation names, or null if the current records have none. */
  findRevokedCertificate({ name, keyId }: KeyRevocation): CertifiedHostKey | null {
    return this.#certificatesByKeyId.get(`${name} ${keyId}`) ?? null;
  }

  /** Returns the newest links that have valid signatures, for inclusion in a snapshot. */
  validLinks(): CaKeyLink[] {
    return listCaKeyLinks(this.rotationRecords)
      .slice(-MAX_CA_KEY_LINKS)
      .filter((link) => isCaKeyLinkValid(link, this.#isSigned));
  }

  /**
   * Moves to the CA key of a snapshot if links lead there. An honest message has records of only
   * one CA key, so only the first candidate is checked, which limits the work for each message.
   */
  #followRotation(records: readonly TrustRecord[]): 'followed' | 'ignored' | 'forged' {
    const snapshot = records.find(
      ({ isSnapshot, caKey }) =>
        isSnapshot && caKey !== this.#caKey && !this.retiredCaKeys.has(caKey),
    );
    if (snapshot === undefined) return 'ignored';
    const { caKey } = snapshot;
    const links = listCaKeyLinks(records.filter((record) => record.caKey === caKey));
    const chain = this.#findChainTo(caKey, links);
    if (chain === 'missing') return 'ignored';
    if (chain === 'forged' || !isTrustRecordSignedBy(fromHex(caKey), snapshot, this.#isSigned)) {
      return 'forged';
    }
    remember(this.retiredCaKeys, this.#caKey);
    this.#switchTo(caKey);
    return 'followed';
  }

  /**
   * Searches for a chain of valid links from the current CA key to `target`. The search runs
   * forward from the current key, so a sender that has only former keys causes little work.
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
    this.#caKeyBytes = fromHex(caKey);
    this.#bytes = 0;
    this.records.clear();
    this.certificates.clear();
    this.#certificatesByKeyId.clear();
    this.revocations.clear();
    this.policies.clear();
    this.rotationRecords.length = 0;
  }

  /** Stores an authentic record. Returns false if the store is full. */
  #add(record: TrustRecord): boolean {
    // Revocations take effect even if the store is full.
    for (const entry of record.entries) {
      if (entry.type === 'revocation') remember(this.denylist, entry.keyId);
    }
    if (this.isFull) return false;
    this.records.set(record.id, record);
    this.#bytes += record.bytes.length;
    for (const entry of record.entries) {
      if (entry.type === 'certificate') this.#addCertificate(entry, record);
      else if (entry.type === 'revocation') this.#addRevocation({ ...entry, record });
      else if (entry.type !== 'link') this.#addPolicy(entry);
    }
    const links = listCaKeyLinks([record]);
    if (record.isSnapshot) this.rotationRecords.unshift(record);
    else if (links.length > 0) this.rotationRecords.push(record);
    for (const link of links.slice(0, MAX_CA_KEY_LINKS + 1)) {
      // An unverified link would let a hostile CA retire the honest one, and so prevent a rejoin.
      if (this.retiredCaKeys.has(link.from) || !isCaKeyLinkValid(link, this.#isSigned)) continue;
      remember(this.retiredCaKeys, link.from);
    }
    return true;
  }

  #addCertificate(entry: HostCertificate, record: TrustRecord): void {
    const known = this.findCertificate(entry.name, entry.publicKey);
    // An admin also certifies itself. Keep the certificate that says who admitted the host.
    const isMoreInformative =
      known === null || (known.author === known.name && !isSelfIssued(entry));
    const records = known?.records ?? [];
    const merged: CertifiedHostKey = {
      ...(isMoreInformative ? entry : known),
      isAdmin: entry.isAdmin || known?.isAdmin === true,
      keyId: computeHostKeyId(entry.publicKey),
      records: record.isSnapshot || records.at(-1) === record ? records : [...records, record],
    };
    const keys = this.certificates.get(entry.name) ?? [];
    keys.splice(findSortedPosition(keys, entry.publicKey), known === null ? 0 : 1, merged);
    this.certificates.set(entry.name, keys);
    const id = `${merged.name} ${merged.keyId}`;
    if (this.#certificatesByKeyId.get(id)?.isAdmin !== true)
      this.#certificatesByKeyId.set(id, merged);
  }

  #addRevocation(entry: StoredKeyRevocation): void {
    const known = this.revocations.get(entry.keyId);
    if (known === undefined || severityOf(entry) > severityOf(known)) {
      this.revocations.set(entry.keyId, entry);
    }
  }

  #addPolicy(entry: PolicyEntry): void {
    const key = formatPolicyKey(entry);
    const known = this.policies.get(key);
    const wins =
      known === undefined ||
      entry.version > known.version ||
      (entry.version === known.version && !entry.isActive);
    if (wins) this.policies.set(key, entry);
  }
}

/** Returns the string that identifies a rule or route in `TrustStore.policies`. */
export const formatPolicyKey = ({ type, text }: Pick<PolicyEntry, 'type' | 'text'>): string =>
  `${type} ${text}`;

/**
 * Returns the index at which a key is, or would be inserted, in a sorted list. The search is binary
 * because a stolen admin can certify thousands of keys for one name.
 */
function findSortedPosition(keys: readonly CertifiedHostKey[], publicKey: Uint8Array): number {
  let [low, high] = [0, keys.length];
  while (low < high) {
    const middle = (low + high) >>> 1;
    if (Buffer.compare((keys[middle] as CertifiedHostKey).publicKey, publicKey) < 0)
      low = middle + 1;
    else high = middle;
  }
  return low;
}

const isSelfIssued = ({ author, name }: HostCertificate): boolean => author === name;

/** Ranks two revocations of one key. A removal under the current CA key ranks highest. */
const severityOf = ({ reason, record }: StoredKeyRevocation): number =>
  reason === 'replaced' ? 0 : record.isSnapshot ? 1 : 2;

const listCaKeyLinks = (records: readonly TrustRecord[]): CaKeyLink[] =>
  records.flatMap(({ entries }) => entries.filter((entry) => entry.type === 'link'));

function remember(keys: Set<string>, key: string): void {
  keys.add(key);
  if (keys.size > MAX_REMEMBERED_KEYS) keys.delete(keys.values().next().value as string);
}
