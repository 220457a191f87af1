/**
 * Says which names and Docker networks each worker may run. A grant is an entry that the CA signs,
 * with the text `SUBJECT PEER-NAME KEY-ID`. The key ID keeps another host from inheriting the grant
 * with the peer name. Source: docs/protocol.md 5.
 */
import { getOrInsert } from '../../lib/core/caches.js';
import { coversSubject, EVERY_SUBJECT, isGrantSubject } from '../../lib/core/grant.js';
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.js';
import type { CertifiedHostKey, TrustStore } from './trust-store.js';

/** A host that returns after an expiry has a new key, and keeps the grants of its first one. */
const holderText = ({ name, keyId, ephemeral }: CertifiedHostKey): string =>
  `${formatPeerName(name)} ${ephemeral?.firstKeyId ?? keyId}`;

export const formatGrant = (subject: string, key: CertifiedHostKey): string =>
  `${subject} ${holderText(key)}`;

/** The grants at one moment. Create a new object whenever the trust store changes. */
export class Grants {
  readonly admins = new Set<PeerName>();
  /** The granted subjects of every worker, in order. */
  readonly byWorker = new Map<PeerName, readonly string[]>();

  constructor(store: Pick<TrustStore, 'policies' | 'certificates' | 'acceptedKeyOf'>) {
    const byHolder = new Map<string, string[]>();
    for (const { type, text, isActive, hasUnknownFields } of store.policies.values()) {
      const [subject = '', ...holder] = text.split(' ');
      if (type === 'grant' && isActive && !hasUnknownFields && isGrantSubject(subject))
        getOrInsert(byHolder, holder.join(' '), () => []).push(subject);
    }
    for (const name of store.certificates.keys()) {
      const key = store.acceptedKeyOf(name);
      if (key?.isAdmin) this.admins.add(name);
      else if (key) this.byWorker.set(name, byHolder.get(holderText(key))?.sort() ?? []);
    }
  }

  /** Returns a member's subjects, or null if the host has no certificate. */
  subjectsOf(host: PeerName): readonly string[] | null {
    return this.admins.has(host) ? [EVERY_SUBJECT] : (this.byWorker.get(host) ?? null);
  }

  /** Returns whether a member may run a subject. */
  has(host: PeerName, subject: string): boolean {
    return coversSubject(this.subjectsOf(host) ?? [], subject);
  }
}
