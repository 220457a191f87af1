/**
 * The attacker in the membership checker. It runs none of the honest logic. It holds every key,
 * token and password that was ever removed, and forges or replays raw messages.
 */
import assert from 'node:assert/strict';
import { encodeUtf8 } from '../../../lib/core/bytes.ts';
import { SigningKey } from '../../../lib/core/crypto/host-key.ts';
import { parseNetworkPassword } from '../../../lib/core/crypto/network-password.ts';
import { DecodeError } from '../../../lib/core/errors.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import {
  decodeMembershipMessage,
  encodeMembershipMessage,
  type MembershipMessage,
} from '../../../mesh/members/membership-messages.ts';
import type { AuthenticatedHost } from '../../../mesh/members/membership-types.ts';
import {
  batchTrustRecords,
  type CaKeyLink,
  computeHostKeyId,
  signCaKeyLink,
  signTrustRecord,
  type TrustEntry,
  type TrustRecord,
} from '../../../mesh/members/trust-record.ts';
import { claimCaKey } from '../../support/members.ts';
import type { CheckedHost, ModelToken } from './membership-host.ts';
import type { MembershipInvariants } from './membership-invariants.ts';
import type { SeededRandom } from './seeded-random.ts';

const AUTHOR = 666 as PeerName;

export class MembershipAttacker {
  readonly identities: AuthenticatedHost[] = [];
  readonly tokens: ModelToken[] = [];
  /** The private CA keys, by public key. */
  readonly #caKeys = new Map<string, SigningKey>();
  readonly #random: SeededRandom;
  readonly #invariants: MembershipInvariants;

  constructor(random: SeededRandom, invariants: MembershipInvariants, own: AuthenticatedHost) {
    this.#random = random;
    this.#invariants = invariants;
    this.identities.push(own);
    this.#addCaKey(random.bytes(32));
  }

  stealPassword(password: string): void {
    this.#addCaKey(parseNetworkPassword(encodeUtf8(password)).caSeed);
  }

  stealDisk({ name, publicKey, token, seen }: CheckedHost): void {
    this.identities.push({ name, publicKey });
    if (token !== null) this.tokens.push(token);
    for (const password of seen.passwords) this.stealPassword(password);
  }

  /** Opens a session with a stolen key, and sends a random sequence of messages. */
  attack(target: CheckedHost, hosts: readonly CheckedHost[]): void {
    const random = this.#random;
    const stolen = random.pick(this.identities);
    const self = random.chance(0.8) ? stolen : { ...stolen, name: random.pick(hosts).name };
    const wasRevoked = target.seen.revokedKeys.has(computeHostKeyId(self.publicKey));
    const isCaKeySafe = !this.#caKeys.has(target.caKey);
    const isCertified = (): boolean =>
      target.members.store.findCertificate(self.name, self.publicKey) !== null;
    const records = this.#forgeRecords(target, hosts);
    target.openSession(self);
    for (const message of this.#chooseMessages(target, self, records)) {
      this.#deliver(target, () => target.handleMessage(encodeMembershipMessage(message)));
      assert(!(wasRevoked && target.session === 'admitted'), 'a revoked key was admitted');
    }
    if (isCaKeySafe && (wasRevoked || !isCertified())) {
      const isLeaked = target.outbox.some((payload) => {
        const message = decodeMembershipMessage(payload);
        return message?.kind === 'records' && message.records.some((record) => record.isSnapshot);
      });
      // A revoked key with an admin certificate has had the current password.
      const isAdmin = target.members.store.findCertificate(self.name, self.publicKey)?.isAdmin;
      assert(!isLeaked || isAdmin === true, 'a host sent its snapshot to a non-member');
    }
    target.closeSession();
    // Gossip is a second path, because legacy peers relay records without checking them.
    for (const batch of batchTrustRecords(records)) {
      this.#deliver(target, () => target.members.receive(batch, 'gossip'));
    }
  }

  #deliver(target: CheckedHost, send: () => void): void {
    try {
      send();
    } catch (error) {
      if (!(error instanceof DecodeError)) throw error;
      target.closeSession();
    }
    this.#invariants.observe(target);
  }

  #chooseMessages(
    target: CheckedHost,
    self: AuthenticatedHost,
    all: readonly TrustRecord[],
  ): MembershipMessage[] {
    const random = this.#random;
    const [records = []] = batchTrustRecords(all);
    const certificates = [...this.#invariants.published.values()].filter(
      ({ isSnapshot, entries: [first] }) =>
        !isSnapshot && first?.type === 'certificate' && first.name === self.name,
    );
    const hello = (): MembershipMessage => ({
      kind: 'hello',
      caKey: random.chance(0.6) ? target.caKey : random.pick([...this.#caKeys.keys()]),
      hasSnapshot: random.chance(0.3),
      hasPassword: random.chance(0.5),
      records: random.chance(0.5) ? certificates.slice(-4) : records,
    });
    const next = (): MembershipMessage =>
      random.pick<MembershipMessage>([
        hello(),
        { kind: 'records', records },
        { kind: 'accept' },
        { kind: 'name-free' },
      ]);
    return [hello(), next(), next(), next()];
  }

  #forgeRecords(target: CheckedHost, hosts: readonly CheckedHost[]): TrustRecord[] {
    const random = this.#random;
    if (random.chance(0.25)) {
      return [...this.#invariants.published.values()].filter(() => random.chance(0.3));
    }
    const anyCaKey = (): SigningKey => random.pick([...this.#caKeys.values()]);
    const signer = (random.chance(0.7) && this.#caKeys.get(target.caKey)) || anyCaKey();
    const next = random.chance(0.3) ? anyCaKey() : this.#addCaKey(random.bytes(32));
    const link = (from: string): CaKeyLink => {
      const forged = { ...signCaKeyLink(signer, next.publicKey.toHex()), from };
      this.#invariants.noteLink(forged);
      return forged;
    };
    const entry = (): TrustEntry => this.#forgeEntry(hosts) ?? link(random.pick(hosts).caKey);
    let record: TrustRecord;
    if (random.chance(0.35)) {
      const kept = target.members
        .list()
        .filter(({ status }) => status !== 'shadowed')
        .map(({ name, publicKey }) => certificate({ name, publicKey }, false));
      const entries = [link(target.caKey), ...kept, entry()];
      record = signTrustRecord(next, { isSnapshot: true, author: AUTHOR, entries });
    } else {
      const entries = random.chance(0.5) ? [entry()] : [entry(), entry()];
      record = signTrustRecord(signer, { isSnapshot: false, author: AUTHOR, entries });
    }
    if (random.chance(0.15)) record = claimCaKey(record, target.caKey);
    this.#invariants.forged.add(record.id);
    return [record];
  }

  /** Returns a random certificate, revocation or rule, or null if the entry should be a link. */
  #forgeEntry(hosts: readonly CheckedHost[]): TrustEntry | null {
    const random = this.#random;
    const { name, keyId, publicKey } = random.pick(hosts);
    const stolen = random.pick(this.identities);
    const reason = random.pick(['removed', 'replaced'] as const);
    const text = random.pick([...'abcx']);
    const isActive = random.chance(0.5);
    return random.pick<TrustEntry | null>([
      certificate(
        random.pick([stolen, { ...stolen, name }, { ...stolen, publicKey }]),
        random.chance(0.5),
      ),
      { type: 'revocation', name, keyId, reason, author: AUTHOR },
      { type: 'rule', text, version: 2 ** 48 - 1, isActive, author: AUTHOR },
      null,
    ]);
  }

  #addCaKey(seed: Uint8Array): SigningKey {
    const key = new SigningKey(seed);
    this.#caKeys.set(key.publicKey.toHex(), key);
    this.#invariants.stolenCaKeys.add(key.publicKey.toHex());
    return key;
  }
}

const certificate = (host: AuthenticatedHost, isAdmin: boolean): TrustEntry => ({
  type: 'certificate',
  ...host,
  isAdmin,
  tokenId: null,
  author: AUTHOR,
});
