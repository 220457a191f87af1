/**
 * This host's membership in a network with a password. The password is the private key of the
 * network's certificate authority (CA). A host that has it is an admin, and can sign certificates,
 * revocations, rules and routes. Any other member is a worker.
 *
 * This class adds the local identity, the password and the admin's commands to what any host can
 * read from the trust store (membership-view.ts). It does no I/O. Listeners replicate the changes
 * and save them to disk. Everything that it shows is a fact (lib/core/facts.ts).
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
import { MAX_PEERS } from '../../lib/core/limits.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { buildSnapshot } from './build-snapshot.ts';
import { isConfirmedName, listHostNameCandidates } from './certified-host-names.ts';
import { chooseVoidRanges } from './choose-void-ranges.ts';
import { FirstSeenTimes } from './first-seen-times.ts';
import { createGrant, formatFullGrantKey, hostHolder, tokenHolder } from './grants.ts';
import type { HandshakeCredentials } from './handshake-credentials.ts';
import type { MemberKeyring } from './keyring.ts';
import type {
  AuthenticatedHost,
  JoinGrant,
  LocalMemberStatus,
  MembershipChange,
  MembershipDeps,
  MembershipOptions,
  PolicyChange,
  PolicySummary,
  PreparedRotation,
  RotationOptions,
  StoredMembershipState,
} from './membership-types.ts';
import { MembershipView } from './membership-view.ts';
import { assertPoliciesFit } from './policy-limits.ts';
import type { CertificateSerial } from './serial-ranges.ts';
import {
  type IssuedFields,
  MAX_NAME_TIME_MS,
  MAX_REPLACED_KEYS,
  TrustEntryFactory,
} from './trust-entry-factory.ts';
import {
  computeHostKeyId,
  decodeTrustRecord,
  firstKeyIdOf,
  type HostCertificate,
  hasUnknownCriticalFlag,
  POLICY_TYPES,
  type PolicyEntry,
  SERIES_BYTES,
  signCaKeyLink,
  signTrustRecord,
  type TrustEntry,
  type TrustRecord,
} from './trust-record.ts';
import {
  type CertifiedHostKey,
  formatPolicyKey,
  TRUST_STORE_LIMITS,
  TrustStore,
} from './trust-store.ts';

export type { PolicyChange };

/** The fraction of the trust store that ordinary changes may use. The rest is for revocations. */
const USABLE_STORE_FRACTION = 0.9;
/** Maximum number of expiries in one record. */
const MAX_EXPIRIES_PER_RECORD = 1_000;
const MAX_POLICY_VERSION = 2 ** 48 - 1;
/** The host name for a nickname that has no letters or digits. */
const FALLBACK_HOST_NAME = 'host';

/** A password together with the CA key that it yields. */
interface CaCredentials extends Pick<NetworkPassword, 'text' | 'caSeed'> {
  readonly signingKey: SigningKey;
  /** The public key in hex. */
  readonly caKey: string;
}

export class NetworkMembership
  extends MembershipView
  implements HandshakeCredentials, MemberKeyring
{
  readonly name: PeerName;
  readonly hostKey: HostKey;
  readonly psk: Uint8Array;
  /** The name that this host asks for if its certificate has none yet. */
  readonly nickname: string | undefined;
  readonly #store: TrustStore;
  readonly #deps: MembershipDeps;
  readonly #keyId: string;
  readonly #listeners: ((change: MembershipChange) => void)[] = [];
  readonly #firstSeen: FirstSeenTimes;
  readonly #entries: TrustEntryFactory;
  readonly #configuredCaKey: string | null;
  readonly #credentials = new OwnedFact<CaCredentials | null>(null, Object.is);
  readonly #tokenEpoch: OwnedFact<string>;
  /** The serial of the last ephemeral certificate that this process has issued. */
  #lastSerial: CertificateSerial | null = null;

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
    const firstSeen = new FirstSeenTimes(store, state?.firstSeenMs ?? {});

    super(store, firstSeen);
    this.name = name;
    this.hostKey = hostKey;
    this.nickname = options.nickname;
    this.psk = decodeHex(psk);
    this.#deps = deps;
    this.#keyId = keyId;
    this.#configuredCaKey = configured?.caKey ?? null;
    this.#tokenEpoch = new OwnedFact(state?.tokenEpoch ?? this.#newTokenEpoch());
    this.#store = store;
    this.#firstSeen = firstSeen;
    this.#entries = new TrustEntryFactory(this, name, deps);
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
    const revocation = this.#store.revocations.get(this.#keyId);
    if (revocation !== undefined) return revocation.reason;
    if (this.#store.expiredKeys.has(this.#keyId)) return 'expired';
    if (this.#ownCertificate === null) return 'uncertified';
    if (hasUnknownCriticalFlag(this.#ownCertificate)) return 'unsupported';
    return this.#store.holderOf(this.name)?.keyId === this.#keyId ? 'member' : 'shadowed';
  }

  /**
   * What this host must replace in order to become a member again, or null if it is not revoked or
   * cannot recover without an operator. `name` means both the peer name and the host key.
   */
  get identityToReplace(): 'key' | 'name' | null {
    const { status } = this;
    const revocation = this.#store.revocations.get(this.#keyId);
    if (status === 'expired' ? !this.isAdmin : revocation === undefined) return null;
    // A removal in the snapshot is older than the current password. If this host has that password,
    // an operator has provided it on purpose.
    const isForgiven = revocation?.record.isSnapshot === true && this.isAdmin;
    if (status === 'removed' && !isForgiven) return null;
    if (this.#store.holderOf(this.name) !== null) return 'name';
    return this.isAdmin ? 'key' : null;
  }

  /** Whether this host's certificate lets admins remove it automatically. */
  get isEphemeral(): boolean {
    return this.#ownCertificate?.ephemeral !== undefined;
  }

  /** Whether this host certified itself with the password, so that no admin checked its name. */
  get isSelfCertified(): boolean {
    return this.isAdmin && this.#ownCertificate?.author === this.name;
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
    return this.#store.retiredCaKeys.has(caKey) ? 'retired' : 'unknown';
  }

  /**
   * Turns a nickname into a valid host name that no other member has.
   * @param isInUse Returns whether a name belongs to something else, such as a workload.
   */
  chooseHostName(peer: PeerName, nickname: string, isInUse: (label: string) => boolean): string {
    const isFree = (label: string): boolean =>
      (this.hostNames.peerNamed(label) ?? peer) === peer && !isInUse(label);
    return (
      listHostNameCandidates(toDnsLabel(nickname) ?? FALLBACK_HOST_NAME, peer).find(isFree) ??
      `${FALLBACK_HOST_NAME}-${this.#deps.random.bytes(8).toHex()}`
    );
  }

  /**
   * Replaces this admin's provisional name with a permanent one. Call this once the names of the
   * other members and of the workloads are known. It does nothing if the name is already permanent.
   */
  confirmOwnName(isInUse: (label: string) => boolean): void {
    const own = this.#ownCertificate;
    if (own === null || isConfirmedName(own.hostName)) return;
    if (!this.#canSign || this.status !== 'member') return;
    // A reinstalled host inherits its name when it replaces its former key.
    if (this.rivalKeys().length > 0) return;
    const label = this.chooseHostName(this.name, this.nickname ?? '', isInUse);
    this.#sign([{ ...own, hostName: this.#entries.stampName(label) }]);
  }

  /**
   * Gives a member another host name. The caller must have checked that it is valid and free.
   * @throws {RequestError} With code `not-admin` or `membership-full`.
   */
  rename(peer: PeerName, label: string): void {
    const key = this.#store.holderOf(peer);
    assert(key !== null, 'only a member can be renamed');
    if (key.hostName?.signedAtMs === MAX_NAME_TIME_MS) throw storeFullError();
    this.#assertStoreHasRoom();
    const renamed = { ...key, hostName: this.#entries.stampName(label, key.hostName) };
    this.#sign([renamed, ...this.#entries.certifySuffixedNames([peer])]);
  }

  /** Returns the other unrevoked keys that are certified for this host's peer name. */
  rivalKeys(): readonly Uint8Array[] {
    return this.#store
      .unrevokedKeysOf(this.name)
      .flatMap(({ keyId, publicKey }) => (keyId === this.#keyId ? [] : [publicKey]));
  }

  /** Returns the entries that a rotation can keep, including the grant `*` of each other admin. */
  activePolicies(): PolicySummary[] {
    const implied = this.nameHolders()
      .filter((key) => key.name !== this.name && this.grants.admins.has(key.name))
      .map((key) => ({
        ...createGrant(EVERY_SUBJECT, hostHolder(key), key.author),
        firstSeenMs: this.#firstSeen.get(formatFullGrantKey(key)) ?? this.#deps.wallMs(),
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
      records: [...this.#store.records.values()].map(({ bytes }) => bytes.toHex()),
      denylist: [...this.#store.denylist],
      expiredKeys: Object.fromEntries(this.#store.expiredKeys),
      deniedSerials: this.#store.deniedSerials.ranges,
      retiredCaKeys: [...this.#store.retiredCaKeys],
      firstSeenMs: this.#firstSeen.toStored(),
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
    const deniedKeys = this.#store.denylist.size;
    const update = this.#store.receive(records);
    const caKeyChange = caKey === this.caKey ? null : 'followed';
    if (update.added.length > 0 || caKeyChange || deniedKeys !== this.#store.denylist.size) {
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
    this.#credentials.value = ca;
    this.#handleChange({ records: [], source: 'local', caKeyChange: null });
    this.#certifySelf();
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
      this.#sign([signCaKeyLink(former.signingKey, ca.caKey)]);
    }
    this.#certifySelf();
  }

  /**
   * Removes the hosts that returned after an expiry, through an admin that had yet to learn of
   * their removal. It does nothing on a worker or if the store is full.
   */
  removeReturnedHosts(): void {
    const returned = this.nameHolders().filter(({ ephemeral }) => ephemeral?.firstKeyId);
    if (!this.#canSign || returned.length === 0) return;
    const removed = this.removedFirstKeyIds();
    const names = returned.filter((key) => removed.has(firstKeyIdOf(key))).map(({ name }) => name);
    this.removeWorkers(names.filter((name) => !this.needsRotationToRemove([name])));
  }

  /**
   * Certifies a host that has redeemed a join token, and revokes all other keys for its name.
   * @param options `label` is the result of `chooseHostName`. A host that joins again or replaces
   *   a member keeps that member's host name instead. `removeAfterSeconds` makes a new key
   *   ephemeral. Without it, the key is permanent from now on. `grants` has the token's subjects.
   *   They share the certificate's record, so no host knows the member without its grants.
   *   `inherited` gets a record of its own, because the certificate's must fit in a `hello` message.
   * @throws {RequestError} With code `not-admin` or `membership-full`.
   */
  admit(
    host: AuthenticatedHost,
    options: Pick<HostCertificate, 'isAdmin' | 'tokenId' | 'unknown'> & {
      readonly label?: string;
      readonly removeAfterSeconds?: number | undefined;
      readonly firstKeyId?: string | undefined;
      readonly grants?: readonly string[] | undefined;
      readonly inherited?: readonly PolicyChange[];
    },
  ): JoinGrant {
    const isAtLimit =
      this.#store.certificates.size >= MAX_PEERS &&
      this.#store.holderOf(host.name) === null &&
      this.list().length >= MAX_PEERS;
    if (isAtLimit) {
      const text = `the network has reached the limit of ${MAX_PEERS} members; remove workers that no longer exist with 'weave remove --keep-token HOST...'`;
      throw new RequestError('membership-full', text, 409);
    }
    this.#assertStoreHasRoom();
    const hostName =
      options.label === undefined ? undefined : this.#entries.stampName(options.label);
    const ephemeral = options.isAdmin ? undefined : this.#chooseTerms(host, options);
    // A member that joins again may keep the token ID of its first certificate.
    const known = this.#store.findCertificate(host.name, host.publicKey);
    const isOtherToken = known !== null && known.tokenId !== options.tokenId;
    const holder = isOtherToken ? hostHolder({ ...host, ephemeral }) : tokenHolder(options.tokenId);
    const grants = (options.grants ?? []).map((each) => createGrant(each, holder, this.name));
    const { inherited = [] } = options;
    assertPoliciesFit(this, [...grants, ...inherited]);
    this.setPolicies(inherited);
    const record = this.#certify(
      host,
      { ...options, hostName, ephemeral },
      this.#store.unrevokedKeysOf(host.name),
      grants,
    );
    return {
      psk: this.psk.toHex(),
      caKey: this.caKey,
      certificate: record.bytes.toHex(),
      password: options.isAdmin ? this.password() : null,
    };
  }

  /**
   * Revokes all other keys for this host's peer name, as after a reinstallation. Call this only if
   * no running host holds the name. Returns false, without changing anything, on a worker, if this
   * host's key is revoked, or if the store is full.
   */
  takeOverName(): boolean {
    if (!this.#canSign || this.#store.revocations.has(this.#keyId)) return false;
    const self = { name: this.name, publicKey: this.hostKey.publicKey };
    const known = this.#store.certificates.get(this.name) ?? [];
    // Repeat earlier revocations too, because the neighbour that is waiting may not have them.
    const keys = new Set([...this.#store.unrevokedKeysOf(this.name), ...known]);
    this.#certify(self, this.#selfIssuedFields(), [...keys]);
    return true;
  }

  /**
   * Revokes this host's key after it has certified itself for another host's peer name. Otherwise a
   * peer that saw the certificate could publish it later, and take the name from that host.
   */
  withdrawOwnCertificate(): void {
    const own = this.#ownCertificate;
    if (this.#canSign && own !== null) this.#sign([this.#entries.revoke(own, 'replaced')]);
  }

  /**
   * Revokes the keys of a peer that has authenticated with the password in a Weave Net 2 handshake.
   * That host has been downgraded and no longer signs its messages. If the host had been removed,
   * an operator has given it the current password, which ends the removal.
   */
  admitLegacyPeer(name: PeerName): void {
    if (this.#canSign && this.isRevoked(name))
      this.#sign([this.#entries.revokeKeyless(name, 'replaced')]);
    const keys = name === this.name ? [] : this.#store.unrevokedKeysOf(name);
    if (!this.#canSign || keys.length === 0) return;
    const revoked = keys
      .slice(0, MAX_REPLACED_KEYS)
      .map((key) => this.#entries.revoke(key, 'replaced'));
    this.#sign([...revoked, ...this.#entries.certifySuffixedNames([name])]);
  }

  /**
   * Revokes all keys of the given workers, and the given join tokens. They share one record, so
   * that an issuer learns of both together. The expiry of a worker becomes a removal, so that the
   * worker does not return. To remove an admin, use `prepareRotation`.
   * @throws {RequestError} With code `not-admin`.
   */
  removeWorkers(names: readonly PeerName[], tokenIds: readonly string[] = []): void {
    assert(!this.needsRotationToRemove(names), 'removing an admin requires a rotation');
    const keys = names.flatMap((name): readonly Pick<CertifiedHostKey, 'name' | 'keyId'>[] => {
      const keyId = this.expiredKeyOf(name);
      return keyId === null ? this.#store.unrevokedKeysOf(name) : [{ name, keyId }];
    });
    const revocations = keys.map((key) => this.#entries.revoke(key, 'removed'));
    const tokens = tokenIds.map((tokenId) => ({ type: 'revokedToken', tokenId }) as const);
    if (keys.length + tokens.length === 0) return;
    this.#sign([...revocations, ...tokens, ...this.#entries.certifySuffixedNames(names)]);
  }

  /**
   * Revokes a join token, whichever admin issued it.
   * @throws {RequestError} With code `not-admin` or `membership-full`.
   */
  revokeToken(tokenId: string): void {
    this.#sign([{ type: 'revokedToken', tokenId }]);
  }

  /**
   * Revokes ephemeral keys because their hosts have left or stayed absent, and returns those hosts.
   * It skips permanent keys, and does nothing on a worker or if the store is full.
   */
  expire<Host extends AuthenticatedHost>(hosts: readonly Host[]): Host[] {
    if (!this.#canSign) return [];
    const expiries = hosts
      .flatMap((host) => {
        const key = this.#store.findCertificate(host.name, host.publicKey);
        if (key?.ephemeral === undefined || this.#store.revocations.has(key.keyId)) return [];
        return {
          host,
          entry: { ...this.#entries.revoke(key, 'expired'), serial: key.ephemeral.serial },
        };
      })
      .slice(0, MAX_EXPIRIES_PER_RECORD);
    if (expiries.length === 0) return [];
    // The expiries get a record of their own, so that it can be discarded.
    const heirs = this.#entries.certifySuffixedNames(expiries.map(({ host }) => host.name));
    if (heirs.length > 0) this.#sign(heirs);
    if (!this.#canSign) return [];
    this.#sign(expiries.map(({ entry }) => entry));
    return expiries.map(({ host }) => host);
  }

  /**
   * Replaces the certificates and revocations of hosts that expired a while ago with void ranges,
   * if there are enough of them. It does nothing on a worker or if the store is full.
   */
  discardExpiredRecords(rangeOwners: ReadonlySet<PeerName>): void {
    const entries = this.#canSign ? chooseVoidRanges(this, rangeOwners) : [];
    if (entries.length > 0) this.#sign(entries);
  }

  /**
   * Adds and removes rules, route approvals or grants in one record, which applies atomically.
   * @param isForRule Whether a rule needs the changes, which may then use the rules' reserve.
   * @throws {RequestError} With code `not-admin` or `membership-full`.
   */
  setPolicies(changes: readonly PolicyChange[], isForRule = false): void {
    const { policies } = this.#store;
    const entries = changes.map(({ type, text, isActive, savedVersion = 0 }): PolicyEntry => {
      const storedVersion = policies.get(formatPolicyKey({ type, text }))?.version ?? 0;
      const version = Math.max(storedVersion, savedVersion) + 1;
      return { type, text, version, isActive, author: this.name };
    });
    assertPoliciesFit(this, entries, isForRule);
    if (entries.some(({ version }) => version > MAX_POLICY_VERSION)) throw storeFullError();
    this.#assertStoreHasRoom();
    if (entries.length > 0) this.#sign(entries);
  }

  /** Returns a new password with this network's pre-shared key. Nothing changes yet. */
  generatePassword(): string {
    return formatNetworkPassword(this.psk, this.#deps.random.bytes(CA_SEED_BYTES));
  }

  /**
   * Prepares a new CA key, and a snapshot that lists all remaining members as workers. A worker can
   * rotate too, but it cannot sign a link to the new key, so no other host follows.
   */
  prepareRotation(options: RotationOptions = {}): PreparedRotation {
    const { password = this.generatePassword() } = options;
    const next = deriveCaCredentials(parseNetworkPassword(encodeUtf8(password)));
    const link = this.#ca && signCaKeyLink(this.#ca.signingKey, next.caKey);
    const entries = buildSnapshot(this, this.#entries, link, options);
    const snapshot = signTrustRecord(next.signingKey, {
      isSnapshot: true,
      author: this.name,
      entries,
    });
    const rotate = (members: NetworkMembership): void => {
      if (!members.isAdmin) members.#pinCaKey(next.caKey);
      members.receive([snapshot], 'local');
      assert(members.caKey === next.caKey, 'the new password is a former one');
      members.#credentials.value = next;
      members.#handleChange({ records: [], source: 'local', caKeyChange: null });
      members.#certifySelf();
    };
    const { name, hostKey, nickname } = this;
    const copy = new NetworkMembership(
      { name, hostKey, nickname, password: null, state: this.state() },
      this.#deps,
    );
    rotate(copy);
    const state = { ...copy.state(), configuredCaKey: this.#configuredCaKey };
    return { password, state, apply: () => rotate(this) };
  }

  /** Returns the ephemeral part of a joining host's certificate. A member keeps the one it has. */
  #chooseTerms(
    host: AuthenticatedHost,
    { removeAfterSeconds, firstKeyId }: Parameters<NetworkMembership['admit']>[1],
  ): IssuedFields['ephemeral'] {
    if (removeAfterSeconds === undefined) return undefined;
    const known = this.#store.findCertificate(host.name, host.publicKey);
    if (known !== null) return known.ephemeral;
    const next = this.#lastSerial && { ...this.#lastSerial, number: this.#lastSerial.number + 1 };
    // Only a stolen admin voids serials that have not been issued yet.
    this.#lastSerial =
      next === null || this.#store.deniedSerials.has(next)
        ? { series: this.#deps.random.bytes(SERIES_BYTES).toHex(), number: 0 }
        : next;
    return { serial: this.#lastSerial, removeAfterSeconds, firstKeyId };
  }

  #selfIssuedFields(): IssuedFields {
    const { nickname } = this;
    const label = nickname === undefined ? null : (toDnsLabel(nickname) ?? FALLBACK_HOST_NAME);
    return { isAdmin: true, tokenId: null, ...(label && { hostName: { label, signedAtMs: 0 } }) };
  }

  /**
   * Whether `#sign` will succeed. Check this before any automatic change. A stolen admin can fill
   * the store, and an exception from `#sign` would then stop the router.
   */
  get #canSign(): boolean {
    return this.isAdmin && !this.#store.isFull;
  }

  /** The credentials of the current CA key, or null on a worker. */
  get #ca(): CaCredentials | null {
    return this.#credentials.value;
  }

  get #ownCertificate(): CertifiedHostKey | null {
    return this.#store.findCertificate(this.name, this.hostKey.publicKey);
  }

  /** Issues this host's admin certificate if the host has the password and lacks one. */
  #certifySelf(): void {
    const isRevoked = this.#store.revocations.has(this.#keyId) || this.status === 'expired';
    if (!this.#canSign || isRevoked || this.#ownCertificate?.isAdmin === true) return;
    const self = { name: this.name, publicKey: this.hostKey.publicKey };
    this.#certify(self, this.#selfIssuedFields(), []);
  }

  #certify(
    host: AuthenticatedHost,
    fields: IssuedFields,
    knownKeys: readonly CertifiedHostKey[],
    grants: readonly PolicyEntry[] = [],
  ): TrustRecord {
    return this.#sign([...this.#entries.certify(host, fields, knownKeys), ...grants]);
  }

  #sign(entries: readonly TrustEntry[]): TrustRecord {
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
    if (!this.#store.records.has(record.id)) throw storeFullError();
    return record;
  }

  #assertStoreHasRoom(): void {
    const { records, bytes } = TRUST_STORE_LIMITS;
    const used = Math.max(this.#store.records.size / records, this.#store.totalBytes / bytes);
    if (used >= USABLE_STORE_FRACTION) throw storeFullError();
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
      this.#lastSerial = null;
    }
    this.#firstSeen.handleChange(change, Math.floor(this.#deps.wallMs()));
    for (const listener of this.#listeners) listener(change);
  }

  #newTokenEpoch(): string {
    return this.#deps.random.bytes(8).toHex();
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

const storeFullError = (): RequestError =>
  new RequestError(
    'membership-full',
    `the history of members, rules and routes is close to its limit of ${TRUST_STORE_LIMITS.records} records or ${TRUST_STORE_LIMITS.bytes} bytes; run 'weave password rotate' to compact it`,
    409,
  );
