/**
 * Remembers when this host first saw each certificate and policy entry. A rotation with `--since`
 * relies on these times, because a stolen admin can sign any date but cannot change them.
 */
import { toDictionary } from '../../lib/core/dictionary.ts';
import { formatFullGrantKey } from './grants.ts';
import type { MemberSummary, MembershipChange, StoredMembershipState } from './membership-types.ts';
import type { HostCertificate, TrustEntry } from './trust-record.ts';
import { formatPolicyKey, isVoidRecord, type TrustStore } from './trust-store.ts';

export class FirstSeenTimes {
  readonly #store: Pick<TrustStore, 'certificates' | 'policies'>;
  /** Unix times, keyed by `formatCertificateKey`, `formatFullGrantKey` or `formatPolicyKey`. */
  readonly #timesMs: Map<string, number>;

  constructor(store: TrustStore, stored: StoredMembershipState['firstSeenMs']) {
    this.#store = store;
    this.#timesMs = new Map(Object.entries(stored));
  }

  get(key: string): number | undefined {
    return this.#timesMs.get(key);
  }

  toStored(): StoredMembershipState['firstSeenMs'] {
    return toDictionary(this.#timesMs);
  }

  handleChange({ records, caKeyChange }: MembershipChange, nowMs: number): void {
    const entries = records.flatMap((record) => record.entries);
    this.#note(entries, caKeyChange === 'followed', nowMs);
    if (records.some(isVoidRecord)) this.#forgetDiscardedCertificates();
  }

  /**
   * @param isComplete Whether `entries` is the whole state. If so, the first-seen times of all
   *   other entries are deleted.
   */
  #note(entries: readonly TrustEntry[], isComplete: boolean, nowMs: number): void {
    const before = isComplete ? new Map(this.#timesMs) : this.#timesMs;
    if (isComplete) this.#timesMs.clear();
    for (const entry of entries) {
      if (entry.type !== 'certificate' && !('text' in entry)) continue;
      const isHost = entry.type === 'certificate';
      for (const key of isHost ? listFirstSeenKeys(entry) : [formatPolicyKey(entry)]) {
        const isActive = isHost || this.#store.policies.get(key)?.isActive === true;
        if (isActive) this.#timesMs.set(key, before.get(key) ?? nowMs);
        else this.#timesMs.delete(key);
      }
    }
  }

  #forgetDiscardedCertificates(): void {
    const { certificates, policies } = this.#store;
    const stored = new Set([...certificates.values()].flat().flatMap(listFirstSeenKeys));
    for (const key of this.#timesMs.keys()) {
      if (!stored.has(key) && !policies.has(key)) this.#timesMs.delete(key);
    }
  }
}

/**
 * Identifies a certificate in `firstSeen`. The key ID is not enough, because a stolen admin could
 * then certify an old key with another name or signing key, or with a token that has grants, and
 * `--since` would keep the result.
 */
export const formatCertificateKey = ({
  name,
  publicKey,
  tokenId,
}: HostCertificate | MemberSummary): string =>
  `host ${name} ${Buffer.from(publicKey).toString('base64')} ${tokenId}`;

/** A promotion is dated too, so that `--since` does not leave `*` to a stolen admin's choice. */
const listFirstSeenKeys = (key: HostCertificate): string[] => [
  formatCertificateKey(key),
  ...(key.isAdmin || key.wasAdmin ? [formatFullGrantKey(key)] : []),
];
