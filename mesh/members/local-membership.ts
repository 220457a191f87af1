/**
 * This host's identity and credentials in a network with a password. The password is the private
 * key of the network's certificate authority (CA). A host that has it is an admin, and can sign
 * certificates, revocations, rules and routes. Any other member is a worker.
 *
 * This class adds them to what any host can read from the trust store (membership-view.ts). It does
 * no I/O. Listeners replicate the changes and save them to disk. Everything that it shows is a fact
 * (lib/core/facts.ts).
 */

import { strict as assert } from 'node:assert';
import { decodeHex, decodeUtf8, encodeUtf8, equalBytes } from '../../lib/core/bytes.ts';
import { type HostKey, isSignedBy, SigningKey } from '../../lib/core/crypto/host-key.ts';
import {
  CA_SEED_BYTES,
  formatNetworkPassword,
  type NetworkPassword,
  parseNetworkPassword,
} from '../../lib/core/crypto/network-password.ts';
import { toDnsLabel } from '../../lib/core/domain-name.ts';
import { DecodeError, RequestError } from '../../lib/core/errors.ts';
import { OwnedFact } from '../../lib/core/facts.ts';
import { EVERY_SUBJECT } from '../../lib/core/grant.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { buildSnapshot } from './build-snapshot.ts';
import { FirstSeenTimes } from './first-seen-times.ts';
import { createGrant, formatFullGrantKey, hostHolder } from './grants.ts';
import type { HandshakeCredentials } from './handshake-credentials.ts';
import type { MemberKeyring } from './keyring.ts';
import type {
  JoinGrant,
  LocalMemberStatus,
  MembershipChange,
  MembershipDeps,
  MembershipOptions,
  PolicySummary,
  PreparedRotation,
  RotationOptions,
  StoredMembershipState,
} from './membership-types.ts';
import { MembershipView } from './membership-view.ts';
import { TrustEntryFactory } from './trust-entry-factory.ts';
import {
  computeHostKeyId,
  decodeTrustRecord,
  hasUnknownCriticalFlag,
  POLICY_TYPES,
  signCaKeyLink,
  signTrustRecord,
  type TrustEntry,
  type TrustRecord,
} from './trust-record.ts';
import { type CertifiedHostKey, TRUST_STORE_LIMITS, TrustStore } from './trust-store.ts';

/** The host name for a nickname that has no letters or digits. */
export const FALLBACK_HOST_NAME = 'host';

/** A password together with the CA key that it yields. */
interface CaCredentials extends Pick<NetworkPassword, 'text' | 'caSeed'> {
  readonly signingKey: SigningKey;
  /** The public key in hex. */
  readonly caKey: string;
}

export class LocalMembership extends MembershipView implements HandshakeCredentials, MemberKeyring {
  readonly name: PeerName;
  readonly hostKey: HostKey;
  readonly psk: Uint8Array;
  /** The name that this host asks for if its certificate has none yet. */
  readonly nickname: string | undefined;
  readonly #store: TrustStore;
  protected readonly deps: MembershipDeps;
  readonly #keyId: string;
  readonly #listeners: ((change: MembershipChange) => void)[] = [];
  protected readonly entries: TrustEntryFactory;
  readonly #configuredCaKey: string | null;
  readonly #credentials = new OwnedFact<CaCredentials | null>(null, Object.is);
  readonly #tokenEpoch: OwnedFact<string>;

  /**
   * Restores the saved state, and then applies the join grant or the configured password.
   * @throws {DecodeError} If the saved state or the grant is corrupt.
   * @throws {RequestError} With code `ca-key-retired` if the grant is for a former CA key.
   */
  constructor(options: MembershipOptions, deps: MembershipDeps) {
    const { name, hostKey, password, grant = null } = options;
    const configured = password && deriveCaCredentials(password);
    const saved = options.state ?? null;
    const isPasswordNew = configured !== null && configured.caKey !== saved?.configuredCaKey;
    const psk = grant?.psk ?? (isPasswordNew && password ? password.psk.toHex() : saved?.psk);
    const state = saved?.psk === psk ? saved : null;
    const caKey = state?.caKey ?? grant?.caKey ?? configured?.caKey;
    assert(psk !== undefined && caKey !== undefined, 'membership requires credentials');
    const keyId = computeHostKeyId(hostKey.publicKey);
    const records = state === null ? [] : restoreRecords(state, state.keyId !== keyId);
    const store = new TrustStore(
      { ...state, caKey, records, localKeyId: keyId },
      deps.verifySignature ?? isSignedBy,
    );

    super(store, new FirstSeenTimes(store, state?.firstSeenMs ?? {}));
    this.name = name;
    this.hostKey = hostKey;
    this.nickname = options.nickname;
    this.psk = decodeHex(psk);
    this.deps = deps;
    this.#keyId = keyId;
    this.#configuredCaKey = configured?.caKey ?? null;
    this.#tokenEpoch = new OwnedFact(state?.tokenEpoch ?? this.#newTokenEpoch());
    this.#store = store;
    this.entries = new TrustEntryFactory(this, name, deps);
    if (state?.password) {
      const { text, caSeed } = state.password;
      this.#credentials.value = deriveCaCredentials({
        text: decodeHex(text),
        caSeed: decodeHex(caSeed),
      });
    }

    if (grant !== null) this.join(grant);
    else if (password && (isPasswordNew || configured?.caKey === caKey)) this.setPassword(password);
    this.#certifySelf();
  }

  /** Registers a listener. It is called synchronously after every change, and must not make one. */
  subscribe(listener: (change: MembershipChange) => void): void {
    this.#listeners.push(listener);
  }

  /** Whether this host has the current password. */
  get isAdmin(): boolean {
    return this.#ca !== null;
  }

  /**
   * A random value that changes whenever this host discards its trust records, as it does when its
   * CA key changes. A join token is valid only in the epoch in which it was issued, because the
   * discarded records may have revoked it.
   */
  get tokenEpoch(): string {
    return this.#tokenEpoch.value;
  }

  get status(): LocalMemberStatus {
    const revocation = this.store.revocations.get(this.#keyId);
    if (revocation !== undefined) return revocation.reason;
    if (this.store.expiredKeys.has(this.#keyId)) return 'expired';
    if (this.ownCertificate === null) return 'uncertified';
    if (hasUnknownCriticalFlag(this.ownCertificate)) return 'unsupported';
    return this.store.holderOf(this.name)?.keyId === this.#keyId ? 'member' : 'shadowed';
  }

  /**
   * What this host must replace in order to become a member again, or null if it is not revoked or
   * cannot recover without an operator. `name` means both the peer name and the host key.
   */
  get identityToReplace(): 'key' | 'name' | null {
    const { status } = this;
    const revocation = this.store.revocations.get(this.#keyId);
    if (status === 'expired' ? !this.isAdmin : revocation === undefined) return null;
    // A removal in the snapshot is older than the current password. If this host has that password,
    // an operator has provided it on purpose.
    const isForgiven = revocation?.record.isSnapshot === true && this.isAdmin;
    if (status === 'removed' && !isForgiven) return null;
    if (this.store.holderOf(this.name) !== null) return 'name';
    return this.isAdmin ? 'key' : null;
  }

  /** Whether this host's certificate lets admins remove it automatically. */
  get isEphemeral(): boolean {
    return this.ownCertificate?.ephemeral !== undefined;
  }

  /** Whether this host certified itself with the password, so that no admin checked its name. */
  get isSelfCertified(): boolean {
    return this.isAdmin && this.ownCertificate?.author === this.name;
  }

  /** Returns the current password, or null on a worker. The result must be kept secret. */
  password(): string | null {
    return this.#ca && decodeUtf8(this.#ca.text);
  }

  passwordForLegacyPeers(): Uint8Array | null {
    return this.#ca?.text ?? null;
  }

  /** Tells whether a password yields the current CA key, a retired one, or an unrelated one. */
  classifyPassword(password: NetworkPassword): 'current' | 'retired' | 'unknown' {
    if (!equalBytes(password.psk, this.psk)) return 'unknown';
    const { caKey } = deriveCaCredentials(password);
    if (caKey === this.caKey) return 'current';
    return this.store.retiredCaKeys.has(caKey) ? 'retired' : 'unknown';
  }

  /** Returns the other unrevoked keys that are certified for this host's peer name. */
  rivalKeys(): readonly Uint8Array[] {
    return this.store
      .unrevokedKeysOf(this.name)
      .flatMap(({ keyId, publicKey }) => (keyId === this.#keyId ? [] : [publicKey]));
  }

  /** Returns the entries that a rotation can keep, including the grant `*` of each other admin. */
  activePolicies(): PolicySummary[] {
    const implied = this.nameHolders()
      .filter((key) => key.name !== this.name && this.grants.admins.has(key.name))
      .map((key) => ({
        ...createGrant(EVERY_SUBJECT, hostHolder(key), key.author),
        firstSeenMs: this.firstSeen.get(formatFullGrantKey(key)) ?? this.deps.wallMs(),
        isImplied: true,
      }));
    return POLICY_TYPES.flatMap((type) => this.policies(type))
      .filter(({ isActive }) => isActive)
      .concat(implied);
  }

  state(): StoredMembershipState {
    const ca = this.#ca;
    return {
      version: 1,
      psk: this.psk.toHex(),
      caKey: this.caKey,
      password: ca && { text: ca.text.toHex(), caSeed: ca.caSeed.toHex() },
      configuredCaKey: this.#configuredCaKey,
      keyId: this.#keyId,
      tokenEpoch: this.tokenEpoch,
      records: [...this.store.records.values()].map(({ bytes }) => bytes.toHex()),
      denylist: [...this.store.denylist],
      expiredKeys: Object.fromEntries(this.store.expiredKeys),
      deniedSerials: this.store.deniedSerials.ranges,
      retiredCaKeys: [...this.store.retiredCaKeys],
      firstSeenMs: this.firstSeen.toStored(),
    };
  }

  /**
   * Passes records from any sender to the trust store. Returns the records that were new, and
   * whether one was forged.
   */
  receive(
    records: readonly TrustRecord[],
    source: MembershipChange['source'],
  ): ReturnType<TrustStore['receive']> {
    const caKey = this.caKey;
    const deniedKeys = this.store.denylist.size;
    const update = this.#store.receive(records);
    const caKeyChange = caKey === this.caKey ? null : 'followed';
    if (update.added.length > 0 || caKeyChange || deniedKeys !== this.store.denylist.size) {
      this.#handleChange({ records: update.added, source, caKeyChange });
    }
    return update;
  }

  /**
   * Applies a password that root on this host has provided. The current password makes this host an
   * admin. An unknown password also replaces the CA key, and discards all records. Returns false,
   * without changing anything, if the password is retired or has another pre-shared key.
   */
  setPassword(password: NetworkPassword): boolean {
    const ca = deriveCaCredentials(password);
    if (!equalBytes(password.psk, this.psk)) return false;
    if (ca.caKey !== this.caKey && !this.#pinCaKey(ca.caKey)) return false;
    this.#becomeAdmin(ca);
    return true;
  }

  /**
   * Applies the result of `weave join`. The grant must have this instance's pre-shared key. If an
   * admin joins as an admin under another CA key, it links its former key to the new one, so that
   * the hosts which trusted the former key follow.
   * @throws {DecodeError} If the grant is corrupt.
   * @throws {RequestError} With code `ca-key-retired` if the grant is for a former CA key.
   */
  join(grant: JoinGrant): void {
    assert(grant.psk === this.psk.toHex(), 'the join grant has another pre-shared key');
    const certificate = decodeTrustRecord(decodeHex(grant.certificate));
    const password = grant.password === null ? null : encodeUtf8(grant.password);
    const ca = password && deriveCaCredentials(parseNetworkPassword(password));
    if (certificate.caKey !== grant.caKey || (ca !== null && ca.caKey !== grant.caKey)) {
      throw new DecodeError('join-invalid', 'the reply to the join request is inconsistent');
    }
    const former = this.#ca;
    if (!this.#pinCaKey(grant.caKey)) {
      throw new RequestError(
        'ca-key-retired',
        'the host that issued the token still uses an old network password; connect it to the network first, or use a token from another admin',
        409,
      );
    }
    // An admin host keeps its password if it joins again with a worker token from the same CA.
    this.#credentials.value = ca ?? this.#ca;
    this.receive([certificate], 'local');
    if (ca !== null && former !== null && former.caKey !== ca.caKey) {
      this.sign([signCaKeyLink(former.signingKey, ca.caKey)]);
    }
    this.#certifySelf();
  }

  /**
   * Revokes all other keys for this host's peer name, as after a reinstallation. Call this only if
   * no running host holds the name. Returns false, without changing anything, on a worker, if this
   * host's key is revoked, or if the store is full.
   */
  takeOverName(): boolean {
    if (!this.canSign || this.store.revocations.has(this.#keyId)) return false;
    const known = this.store.certificates.get(this.name) ?? [];
    // Repeat earlier revocations too, because the neighbour that is waiting may not have them.
    const keys = new Set([...this.store.unrevokedKeysOf(this.name), ...known]);
    this.#signOwnCertificate([...keys]);
    return true;
  }

  /**
   * Revokes this host's key after it has certified itself for another host's peer name. Otherwise a
   * peer that saw the certificate could publish it later, and take the name from that host.
   */
  withdrawOwnCertificate(): void {
    const own = this.ownCertificate;
    if (this.canSign && own !== null) this.sign([this.entries.revoke(own, 'replaced')]);
  }

  /** Returns a new password with this network's pre-shared key. Nothing changes yet. */
  generatePassword(): string {
    return formatNetworkPassword(this.psk, this.deps.random.bytes(CA_SEED_BYTES));
  }

  /**
   * Prepares a new CA key, and a snapshot that lists all remaining members as workers. A worker can
   * rotate too, but it cannot sign a link to the new key, so no other host follows.
   */
  prepareRotation(options: RotationOptions = {}): PreparedRotation {
    const { password = this.generatePassword() } = options;
    const next = deriveCaCredentials(parseNetworkPassword(encodeUtf8(password)));
    const link = this.#ca && signCaKeyLink(this.#ca.signingKey, next.caKey);
    const entries = buildSnapshot(this, this.entries, link, options);
    const snapshot = signTrustRecord(next.signingKey, {
      isSnapshot: true,
      author: this.name,
      entries,
    });
    const rotate = (members: LocalMembership): void => {
      if (!members.isAdmin) members.#pinCaKey(next.caKey);
      members.receive([snapshot], 'local');
      assert(members.caKey === next.caKey, 'the new password is a former one');
      members.#becomeAdmin(next);
    };
    const { name, hostKey, nickname } = this;
    const copy = new LocalMembership(
      { name, hostKey, nickname, password: null, state: this.state() },
      this.deps,
    );
    rotate(copy);
    const state = { ...copy.state(), configuredCaKey: this.#configuredCaKey };
    return { password, state, apply: () => rotate(this) };
  }

  /**
   * Whether `sign` will succeed. Check this before any automatic change. A stolen admin can fill
   * the store, and an exception from `sign` would then stop the router.
   */
  protected get canSign(): boolean {
    return this.isAdmin && !this.store.isFull;
  }

  /** The credentials of the current CA key, or null on a worker. */
  get #ca(): CaCredentials | null {
    return this.#credentials.value;
  }

  protected get ownCertificate(): CertifiedHostKey | null {
    return this.store.findCertificate(this.name, this.hostKey.publicKey);
  }

  /** Issues this host's admin certificate if the host has the password and lacks one. */
  #certifySelf(): void {
    const isRevoked = this.store.revocations.has(this.#keyId) || this.status === 'expired';
    if (!this.canSign || isRevoked || this.ownCertificate?.isAdmin === true) return;
    this.#signOwnCertificate([]);
  }

  #signOwnCertificate(knownKeys: readonly CertifiedHostKey[]): void {
    const { name, hostKey, nickname } = this;
    const label = nickname === undefined ? null : (toDnsLabel(nickname) ?? FALLBACK_HOST_NAME);
    const fields = {
      isAdmin: true,
      tokenId: null,
      ...(label && { hostName: { label, signedAtMs: 0 } }),
    };
    this.sign(this.entries.certify({ name, publicKey: hostKey.publicKey }, fields, knownKeys));
  }

  #becomeAdmin(ca: CaCredentials): void {
    this.#credentials.value = ca;
    this.#handleChange({ records: [], source: 'local', caKeyChange: null });
    this.#certifySelf();
  }

  protected sign(entries: readonly TrustEntry[]): TrustRecord {
    if (this.#ca === null) {
      throw new RequestError(
        'not-admin',
        'this host is a worker; run this command on an admin',
        403,
      );
    }
    const content = { isSnapshot: false, author: this.name, entries };
    const record = signTrustRecord(this.#ca.signingKey, content);
    this.receive([record], 'local');
    if (!this.store.records.has(record.id)) throw storeFullError();
    return record;
  }

  #pinCaKey(caKey: string): boolean {
    const caKeyChange = caKey === this.caKey ? null : 'replaced';
    if (!this.#store.pinCaKey(caKey)) return false;
    this.#handleChange({ records: [], source: 'local', caKeyChange });
    return true;
  }

  #handleChange(change: MembershipChange): void {
    if (change.caKeyChange !== null) {
      this.#credentials.value = null;
      this.#tokenEpoch.value = this.#newTokenEpoch();
      // A stolen admin may have voided the rest of the series.
      this.entries.lastSerial = null;
    }
    this.firstSeen.handleChange(change, Math.floor(this.deps.wallMs()));
    for (const listener of this.#listeners) listener(change);
  }

  #newTokenEpoch(): string {
    return this.deps.random.bytes(8).toHex();
  }
}

function deriveCaCredentials({
  text,
  caSeed,
}: Pick<NetworkPassword, 'text' | 'caSeed'>): CaCredentials {
  const signingKey = new SigningKey(caSeed);
  return { text, caSeed, signingKey, caKey: signingKey.publicKey.toHex() };
}

/**
 * Decodes the saved records.
 * @param hasNewKey Whether the host key has been replaced. The certificates of the former key are
 *   then left out. A host that lost its peer name may have signed one that no peer has accepted,
 *   and publishing it now could take the name from the host that kept it.
 */
function restoreRecords(state: StoredMembershipState, hasNewKey: boolean): TrustRecord[] {
  const isForFormerKey = (entry: TrustEntry): boolean =>
    entry.type === 'certificate' && computeHostKeyId(entry.publicKey) === state.keyId;
  return state.records
    .map((hex) => decodeTrustRecord(decodeHex(hex)))
    .filter(({ isSnapshot, entries }) => !hasNewKey || isSnapshot || !entries.some(isForFormerKey));
}

export const storeFullError = (): RequestError =>
  new RequestError(
    'membership-full',
    `the history of members, rules and routes is close to its limit of ${TRUST_STORE_LIMITS.records} records or ${TRUST_STORE_LIMITS.bytes} bytes; run 'weave password rotate' to compact it`,
    409,
  );
