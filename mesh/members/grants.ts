/**
 * Says which names and Docker networks each worker may run. A grant is an entry that the CA signs,
 * with the text `SUBJECT HOLDER`. The holder is one of:
 * - `PEER-NAME KEY-ID`. The key ID keeps another host from inheriting the grant with the peer name.
 * - `token:TOKEN-ID`, for all hosts that joined with that token. A fleet thus needs only one entry.
 *
 * Source: spec/protocol.md 5.
 */
import { coversSubject, EVERY_SUBJECT, isGrantSubject } from '../../lib/core/grant.ts';
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.ts';
import { firstKeyIdOf, type HostCertificate, type PolicyEntry } from './trust-record.ts';
import type { TrustStore } from './trust-store.ts';

type Holder = Pick<HostCertificate, 'name' | 'publicKey' | 'ephemeral'>;

/** A host that returns after an expiry has a new key, and keeps the grants of its first one. */
export const hostHolder = (key: Holder): string =>
  `${formatPeerName(key.name)} ${firstKeyIdOf(key)}`;

export const tokenHolder = (tokenId: string | null): string => `token:${tokenId}`;

export const listHolders = (key: HostCertificate): string[] =>
  key.tokenId === null ? [hostHolder(key)] : [hostHolder(key), tokenHolder(key.tokenId)];

export const holderOfGrant = ({ text }: PolicyEntry): string => text.slice(text.indexOf(' ') + 1);

/** Lists the holders that a grant, a publication or a placement names. */
export function listNamedHolders(entry: PolicyEntry): string[] {
  if (entry.type === 'grant') return [holderOfGrant(entry)];
  const namesHosts = entry.type === 'publication' || entry.type === 'placement';
  return namesHosts ? (entry.text.match(/[\da-f:]{17} \w{32}/g) ?? []) : [];
}

/** Returns an active grant, in a version that any withdrawal supersedes. */
export const createGrant = (subject: string, holder: string, author: PeerName): PolicyEntry => ({
  type: 'grant',
  text: `${subject} ${holder}`,
  version: 0,
  isActive: true,
  author,
});

/** Returns the `policies` key of a host's grant `*`. An admin has that grant without an entry. */
export const formatFullGrantKey = (key: Holder): string =>
  `grant ${EVERY_SUBJECT} ${hostHolder(key)}`;

/** The grants at one moment. Create a new object whenever a grant or a member changes. */
export class Grants {
  /** The admins, and the hosts that a password rotation has demoted, until they lose `*`. */
  readonly admins = new Set<PeerName>();
  /** The granted subjects of every other member, in order. */
  readonly byWorker = new Map<PeerName, readonly string[]>();
  /** The subjects of each holder that stands for a member. Other holders' grants have no effect. */
  readonly byHolder = new Map<string, readonly string[]>();
  /** The workers of each granted subject. Subjects that end in `*` are kept apart. */
  readonly #workersBySubject = new Map<string, PeerName[]>();
  readonly #workersByPattern = new Map<string, PeerName[]>();

  constructor(store: Pick<TrustStore, 'policiesOf' | 'certificates' | 'acceptedKeyOf'>) {
    const signed = new Map<string, string[]>();
    const entries = store.policiesOf('grant');
    for (const entry of entries.values()) {
      const { text, isActive, hasUnknownFields } = entry;
      const [subject = ''] = text.split(' ');
      if (isActive && !hasUnknownFields && isGrantSubject(subject))
        signed.getOrInsert(holderOfGrant(entry), []).push(subject);
    }
    for (const name of store.certificates.keys()) {
      const key = store.acceptedKeyOf(name);
      if (key === null) continue;
      const subjects = listHolders(key).flatMap((holder) =>
        this.byHolder.getOrInsertComputed(holder, () => signed.get(holder) ?? []),
      );
      // Any entry for `*`, such as a withdrawal, takes the place of the flag.
      if (key.isAdmin || (key.wasAdmin && !entries.has(formatFullGrantKey(key))))
        this.admins.add(name);
      else this.byWorker.set(name, [...new Set(subjects)].sort());
      for (const subject of this.byWorker.get(name) ?? []) {
        const index = subject.endsWith('*') ? this.#workersByPattern : this.#workersBySubject;
        index.getOrInsert(subject, []).push(name);
      }
    }
  }

  /** Lists the workers that may run a subject, without visiting the others. */
  listWorkers(subject: string): PeerName[] {
    const byPattern = [...this.#workersByPattern].flatMap(([pattern, workers]) =>
      coversSubject([pattern], subject) ? workers : [],
    );
    return [...new Set([...(this.#workersBySubject.get(subject) ?? []), ...byPattern])];
  }

  /** Returns a member's subjects, or null if the host has no certificate. */
  subjectsOf(host: PeerName): readonly string[] | null {
    return this.admins.has(host) ? [EVERY_SUBJECT] : (this.byWorker.get(host) ?? null);
  }

  /** Like `has`, but also for a host without a certificate, which runs Weave Net 2 if it may. */
  mayRun(host: PeerName, subject: string, admitsLegacyPeers: boolean): boolean {
    return this.subjectsOf(host) === null ? admitsLegacyPeers : this.has(host, subject);
  }

  /** Returns whether a member may run a subject. */
  has(host: PeerName, subject: string): boolean {
    return coversSubject(this.subjectsOf(host) ?? [], subject);
  }
}
