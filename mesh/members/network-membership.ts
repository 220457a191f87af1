/**
 * This host's membership in a network with a password. The password is the private key of the
 * network's certificate authority (CA). A host that has it is an admin, and can sign certificates,
 * revocations, rules and routes. Any other member is a worker.
 *
 * This class adds the local identity, the password and the admin's commands to the trust store
 * (trust-store.ts). It does no I/O. Listeners replicate the changes and save them to disk.
 * Everything that it shows is a fact (lib/core/facts.ts).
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
import { derive, OwnedFact } from '../../lib/core/facts.ts';
import { EVERY_SUBJECT } from '../../lib/core/grant.ts';
import { MAX_PEERS } from '../../lib/core/limits.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import {
  CertifiedHostNames,
  isConfirmedName,
  listHostNameCandidates,
} from './certified-host-names.ts';
import {
  createGrant,
  formatFullGrantKey,
  Grants,
  holderOfGrant,
  hostHolder,
  listNamedHolders,
  tokenHolder,
} from './grants.ts';
import type { HandshakeCredentials } from './handshake-credentials.ts';
import type { MemberKeyring } from './keyring.ts';
import type {
  AuthenticatedHost,
  JoinGrant,
  LocalMemberStatus,
  MemberSummary,
  MembershipChange,
  MembershipDeps,
  MembershipOptions,
  PolicySummary,
  PreparedRotation,
  ReturningHost,
  RotationOptions,
  StoredMembershipState,
  UsedJoinToken,
} from './membership-types.ts';
import { type CertificateSerial, SerialRanges, toSerialRange } from './serial-ranges.ts';
import {
  type CertifiedName,
  computeHostKeyId,
  decodeTrustRecord,
  firstKeyIdOf,
  type HostCertificate,
  hasUnknownCriticalFlag,
  KEY_ID_BYTES,
  type KeyRevocation,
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
  isVoidRecord,
  MAX_CA_KEY_LINKS,
  type StoredKeyRevocation,
  TRUST_STORE_LIMITS,
  TrustStore,
} from './trust-store.ts';

export interface PolicyChange extends Pick<PolicyEntry, 'type' | 'text' | 'isActive'> {
  /**
   * The entry's version in the caller's own saved state. The change must supersede it, because
   * other hosts still have that version even if this host has lost its trust records.
   */
  readonly savedVersion?: number | undefined;
}

/** The fraction of the trust store that ordinary changes may use. The rest is for revocations. */
const USABLE_STORE_FRACTION = 0.9;
/**
 * Maximum number of revocations in a snapshot. Keys that were revoked earlier are still refused,
 * because the snapshot has no certificate for them.
 */
const MAX_SNAPSHOT_REVOCATIONS = 10_000;
/** Maximum total of active rules, route approvals and grants, so that they fit in a snapshot. */
const MAX_POLICIES = 2_000;
/** The part of MAX_POLICIES that is not reserved for rules and the grants that they need. */
const MAX_POLICIES_BESIDE_RULES = 1_500;
/** Maximum number of earlier keys that one certificate replaces. */
const MAX_REPLACED_KEYS = 64;
/**
 * Number of recent expiries whose records are kept, so that hosts can still show them. Older ones
 * are discarded once there are as many again.
 */
const KEPT_EXPIRIES = 32;
/** Maximum number of expiries in one record, and of ranges in a void record. */
const MAX_EXPIRIES_PER_RECORD = 1_000;
const MAX_VOID_RANGES = 32_000;
const MAX_POLICY_VERSION = 2 ** 48 - 1;
const MAX_REVOCATION_SEQUENCE = 0xffff;
const MAX_NAME_TIME_MS = 2 ** 48 - 1;
/** The host name for a nickname that has no letters or digits. */
const FALLBACK_HOST_NAME = 'host';

type IssuedFields = Pick<
  HostCertificate,
  'isAdmin' | 'tokenId' | 'hostName' | 'ephemeral' | 'unknown'
>;

/** A password together with the CA key that it yields. */
interface CaCredentials extends Pick<NetworkPassword, 'text' | 'caSeed'> {
  readonly signingKey: SigningKey;
  /** The public key in hex. */
  readonly caKey: string;
}

export class NetworkMembership implements HandshakeCredentials, MemberKeyring {
  readonly name: PeerName;
  readonly hostKey: HostKey;
  readonly psk: Uint8Array;
  /** The name that this host asks for if its certificate has none yet. */
  readonly nickname: string | undefined;
  /** The records and the views derived from them. Only this class may change the store. */
  readonly store: Omit<TrustStore, 'receive' | 'pinCaKey'>;
  readonly #store: TrustStore;
  readonly #deps: MembershipDeps;
  readonly #keyId: string;
  readonly #listeners: ((change: MembershipChange) => void)[] = [];
  readonly #firstSeenMsById: Map<string, number>;
  readonly #configuredCaKey: string | null;
  readonly #credentials = new OwnedFact<CaCredentials | null>(null, Object.is);
  readonly #tokenEpoch: OwnedFact<string>;
  /** The serial of the last ephemeral certificate that this process has issued. */
  #lastSerial: CertificateSerial | null = null;
  readonly #summaries = derive(
    () =>
      [...this.#store.certificates.keys()].flatMap((name) =>
        this.#store.unrevokedKeysOf(name).map((key, rank) => this.#summarise(key, rank)),
      ),
    Object.is,
  );
  readonly #latestRevocations = derive(() => {
    const latest = new Map<PeerName, Pick<KeyRevocation, 'reason' | 'sequence'>>();
    // An expiry is remembered for a while after its revocation has been discarded.
    for (const name of this.#store.expiredKeys.values()) latest.set(name, { reason: 'expired' });
    for (const entry of this.revocations()) latest.set(entry.name, entry);
    return latest;
  }, Object.is);
  readonly #hostNames = derive(() => new CertifiedHostNames(this.#nameHolders()), Object.is);
  readonly #grants = derive(() => new Grants(this.#store), Object.is);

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

    this.name = name;
    this.hostKey = hostKey;
    this.nickname = options.nickname;
    this.psk = decodeHex(psk);
    this.#deps = deps;
    this.#keyId = computeHostKeyId(hostKey.publicKey);
    this.#configuredCaKey = configured?.caKey ?? null;
    this.#tokenEpoch = new OwnedFact(state?.tokenEpoch ?? this.#newTokenEpoch());
    this.#firstSeenMsById = new Map(Object.entries(state?.firstSeenMs ?? {}));
    const records = state === null ? [] : restoreRecords(state, state.keyId !== this.#keyId);
    this.#store = new TrustStore(
      { ...state, caKey, records, localKeyId: this.#keyId },
      deps.verifySignature ?? isSignedBy,
    );
    this.store = this.#store;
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

  /** The public CA key that this host trusts, in hex. It changes with the password. */
  get caKey(): string {
    return this.#store.caKey;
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

  /** Whether a host that was removed as a worker has the password. If so, a rotation is needed. */
  get isPasswordExposed(): boolean {
    return this.#store.revocations.values().some(
      (revocation) =>
        revocation.reason === 'removed' &&
        // If a host was removed before the last rotation, it can only have the current password
        // because an operator provided it.
        !revocation.record.isSnapshot &&
        this.#store.findRevokedCertificate(revocation)?.isAdmin === true,
    );
  }

  /** The admin that created the current CA key, or null if the password was never rotated. */
  get rotatedBy(): PeerName | null {
    return this.#store.rotationRecords.find(({ isSnapshot }) => isSnapshot)?.author ?? null;
  }

  /** The number of entries that a later version has created. A rotation here would drop them. */
  get unknownEntryCount(): number {
    return this.#store.records.values().reduce((sum, record) => sum + record.unknownEntryCount, 0);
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

  keyOf(name: PeerName): Uint8Array | null {
    return this.#store.acceptedKeyOf(name)?.publicKey ?? null;
  }

  /** What each member may run. The object is replaced when a grant or a member changes. */
  get grants(): Grants {
    return this.#grants.value;
  }

  /** The members' host names. The object is replaced when a member changes. */
  get hostNames(): CertifiedHostNames {
    return this.#hostNames.value;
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
    this.#sign([{ ...own, hostName: this.#stampName(label) }]);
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
    const renamed = { ...key, hostName: this.#stampName(label, key.hostName) };
    this.#sign([renamed, ...this.#certifySuffixedNames([peer])]);
  }

  /** Returns whether a member has an admin certificate. */
  hasAdminCertificate(name: PeerName): boolean {
    return this.#store.acceptedKeyOf(name)?.isAdmin === true;
  }

  /** Returns the reason of the latest revocation for a peer name, or null if there is none. */
  revocationReasonOf(peer: PeerName): KeyRevocation['reason'] | null {
    return this.#latestRevocations.value.get(peer)?.reason ?? null;
  }

  /**
   * Returns whether an admin has removed a host, and the host has not returned. A host that joined
   * again has a new key, and one that returned with Weave Net 2 has a later `replaced` revocation.
   */
  isRevoked(peer: PeerName): boolean {
    const reason = this.revocationReasonOf(peer);
    return reason !== null && reason !== 'replaced' && this.#store.holderOf(peer) === null;
  }

  /** Returns the other unrevoked keys that are certified for this host's peer name. */
  rivalKeys(): readonly Uint8Array[] {
    return this.#store
      .unrevokedKeysOf(this.name)
      .flatMap(({ keyId, publicKey }) => (keyId === this.#keyId ? [] : [publicKey]));
  }

  /** Returns every key that has a certificate and no revocation, including this host's key. */
  list(): readonly MemberSummary[] {
    return this.#summaries.value;
  }

  /** Returns the revocations that the current CA key has signed. A name's latest one comes last. */
  revocations(): KeyRevocation[] {
    return [...this.#store.revocations.values()]
      .sort(compareRevocations)
      .map(({ record: _, ...entry }) => entry);
  }

  /** Returns the join tokens with which hosts have joined since the last rotation, by token ID. */
  usedTokens(): ReadonlyMap<string, UsedJoinToken> {
    const tokens = new Map<string, { issuer: PeerName; hosts: Set<PeerName> }>();
    // A host that joined several times has several certificates, of which `list` shows only one.
    for (const { isSnapshot, entries } of this.#store.records.values()) {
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
    return [...this.#store.policiesOf(type)].map(([key, entry]) => ({
      ...entry,
      firstSeenMs: this.#firstSeenMsById.get(key) ?? 0,
    }));
  }

  /** Returns the entries that a rotation can keep, including the grant `*` of each other admin. */
  activePolicies(): PolicySummary[] {
    const implied = this.#nameHolders()
      .filter((key) => key.name !== this.name && this.grants.admins.has(key.name))
      .map((key) => ({
        ...createGrant(EVERY_SUBJECT, hostHolder(key), key.author),
        firstSeenMs: this.#firstSeenMsById.get(formatFullGrantKey(key)) ?? this.#deps.wallMs(),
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
      firstSeenMs: Object.fromEntries(this.#firstSeenMsById),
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
   * Checks a host that wants to redeem a join token.
   * - `key-revoked`: The host must generate a new key.
   * - `member`: The key already holds the name.
   * - `name-held`: Another key holds the name, and `admit` would revoke that key.
   * - `new`: The name is free.
   */
  checkJoiningHost(host: AuthenticatedHost): 'key-revoked' | 'member' | 'name-held' | 'new' {
    if (this.#store.denylist.has(computeHostKeyId(host.publicKey))) return 'key-revoked';
    const holder = this.#store.holderOf(host.name);
    if (holder === null) return 'new';
    return equalBytes(holder.publicKey, host.publicKey) ? 'member' : 'name-held';
  }

  /**
   * Checks the former certificate of a host that asks to return after an expiry. The caller must
   * have verified that the host has that certificate's key. Returns null if the host was removed.
   */
  checkReturningHost(former: HostCertificate): ReturningHost | null {
    const store = this.#store;
    const keyId = computeHostKeyId(former.publicKey);
    const firstKeyId = firstKeyIdOf(former);
    const isDenied = store.denylist.has(keyId) && !store.expiredKeys.has(keyId);
    if (isDenied || this.#removedFirstKeyIds().has(firstKeyId)) return null;
    // Only the name links this key to a later one that joined by hand, or whose record is gone.
    if (this.revocationReasonOf(former.name) === 'removed') return null;
    const expiry = this.revocations().findLast(({ name }) => name === former.name);
    const last = expiry && store.findRevokedCertificate(expiry);
    const isLastLabel = !!last && firstKeyIdOf(last) === firstKeyId;
    const label = (isLastLabel ? last : former).hostName?.label;
    return { firstKeyId, label, isLastLabel, unknown: last?.unknown ?? former.unknown };
  }

  /**
   * Removes the hosts that returned after an expiry, through an admin that had yet to learn of
   * their removal. It does nothing on a worker or if the store is full.
   */
  removeReturnedHosts(): void {
    const returned = this.#nameHolders().filter(({ ephemeral }) => ephemeral?.firstKeyId);
    if (!this.#canSign || returned.length === 0) return;
    const removed = this.#removedFirstKeyIds();
    const names = returned.filter((key) => removed.has(firstKeyIdOf(key))).map(({ name }) => name);
    this.removeWorkers(names.filter((name) => !this.needsRotationToRemove([name])));
  }

  #removedFirstKeyIds(): Set<string> {
    const removals = [...this.#store.revocations.values()].filter(
      ({ reason }) => reason === 'removed',
    );
    return new Set(
      removals.map((removal) => {
        const certificate = this.#store.findRevokedCertificate(removal);
        return certificate === null ? removal.keyId : firstKeyIdOf(certificate);
      }),
    );
  }

  /** Returns the ID of a host's last key if the host is absent only because that key expired. */
  expiredKeyOf(peer: PeerName): string | null {
    if (!this.isRevoked(peer) || this.revocationReasonOf(peer) !== 'expired') return null;
    return [...this.#store.expiredKeys].findLast(([, name]) => name === peer)?.[0] ?? null;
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
    const hostName = options.label === undefined ? undefined : this.#stampName(options.label);
    const ephemeral = options.isAdmin ? undefined : this.#chooseTerms(host, options);
    // A member that joins again may keep the token ID of its first certificate.
    const known = this.#store.findCertificate(host.name, host.publicKey);
    const isOtherToken = known !== null && known.tokenId !== options.tokenId;
    const holder = isOtherToken ? hostHolder({ ...host, ephemeral }) : tokenHolder(options.tokenId);
    const grants = (options.grants ?? []).map((each) => createGrant(each, holder, this.name));
    const { inherited = [] } = options;
    this.#assertPoliciesFit([...grants, ...inherited]);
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
    if (this.#canSign && own !== null) this.#sign([this.#revoke(own, 'replaced')]);
  }

  /**
   * Revokes the keys of a peer that has authenticated with the password in a Weave Net 2 handshake.
   * That host has been downgraded and no longer signs its messages. If the host had been removed,
   * an operator has given it the current password, which ends the removal.
   */
  admitLegacyPeer(name: PeerName): void {
    if (this.#canSign && this.isRevoked(name)) this.#sign([this.#revokeKeyless(name, 'replaced')]);
    const keys = name === this.name ? [] : this.#store.unrevokedKeysOf(name);
    if (!this.#canSign || keys.length === 0) return;
    const revoked = keys.slice(0, MAX_REPLACED_KEYS).map((key) => this.#revoke(key, 'replaced'));
    this.#sign([...revoked, ...this.#certifySuffixedNames([name])]);
  }

  /**
   * Returns whether removing these hosts requires a rotation, because one of them has had the
   * current password. Revoked keys count too. Otherwise a stolen admin could avoid the rotation by
   * replacing its own key with a worker's key.
   */
  needsRotationToRemove(names: readonly PeerName[]): boolean {
    return names.some((name) => this.#store.certificates.get(name)?.some(({ isAdmin }) => isAdmin));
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
    const revocations = keys.map((key) => this.#revoke(key, 'removed'));
    const tokens = tokenIds.map((tokenId) => ({ type: 'revokedToken', tokenId }) as const);
    if (keys.length + tokens.length === 0) return;
    this.#sign([...revocations, ...tokens, ...this.#certifySuffixedNames(names)]);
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
        return { host, entry: { ...this.#revoke(key, 'expired'), serial: key.ephemeral.serial } };
      })
      .slice(0, MAX_EXPIRIES_PER_RECORD);
    if (expiries.length === 0) return [];
    // The expiries get a record of their own, so that it can be discarded.
    const heirs = this.#certifySuffixedNames(expiries.map(({ host }) => host.name));
    if (heirs.length > 0) this.#sign(heirs);
    if (!this.#canSign) return [];
    this.#sign(expiries.map(({ entry }) => entry));
    return expiries.map(({ host }) => host);
  }

  /**
   * Replaces the certificates and revocations of hosts that expired a while ago with void ranges,
   * if there are enough of them. It does nothing on a worker or if the store is full.
   * @param rangeOwners The hosts that own address ranges. Releasing these takes their revocations.
   */
  discardExpiredRecords(rangeOwners: ReadonlySet<PeerName>): void {
    const store = this.#store;
    const expiries = [...store.revocations.values()].filter(({ reason }) => reason === 'expired');
    if (!this.#canSign || expiries.length < 2 * KEPT_EXPIRIES) return;
    // A route approval or a grant can name a key, and must not apply again if that is forgotten.
    const namedKeys = new Set(this.activePolicies().flatMap(({ text }) => text.split(' ')));
    // A name whose latest revocation is `replaced` would seem to belong to a Weave Net 2 host.
    const replaced = new Set(
      this.revocations().flatMap(({ name, reason }) => (reason === 'replaced' ? name : [])),
    );
    const latest = new Map(expiries.map((expiry) => [expiry.name, expiry]));
    const discarded = expiries.slice(0, -KEPT_EXPIRIES).flatMap((expiry) => {
      const { name, keyId, serial } = expiry;
      const key = store.findRevokedCertificate(expiry);
      const isNeeded =
        (rangeOwners.has(name) && store.holderOf(name) === null) ||
        namedKeys.has(keyId) ||
        (replaced.has(name) && latest.get(name) === expiry) ||
        // Another admin made the key permanent while it expired.
        (key !== null && key.ephemeral === undefined);
      if (isNeeded || serial === undefined) return [];
      // If two admins certified the key concurrently, the second certificate must become void too.
      return [serial, ...(key === null ? [] : listSerials(key))].map(toSerialRange);
    });
    if (discarded.length < KEPT_EXPIRIES) return;
    const { ranges } = new SerialRanges([...store.voidSerials.ranges, ...discarded]);
    if (ranges.length > MAX_VOID_RANGES) return;
    this.#sign(ranges.map((range) => ({ type: 'void', ...range })));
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
    this.#assertPoliciesFit(entries, isForRule);
    if (entries.some(({ version }) => version > MAX_POLICY_VERSION)) throw storeFullError();
    this.#assertStoreHasRoom();
    if (entries.length > 0) this.#sign(entries);
  }

  /** The grants of former members do not count, because a rotation drops them. */
  #assertPoliciesFit(entries: readonly PolicyChange[], isForRule = false): void {
    if (!entries.some(({ isActive }) => isActive)) return;
    const counted = [...this.#store.policies.values()].filter(
      (entry) => entry.type !== 'grant' || this.grants.byHolder.has(holderOfGrant(entry)),
    );
    const after = new Map([...counted, ...entries].map((entry) => [formatPolicyKey(entry), entry]));
    const active = [...after.values()].filter(({ isActive }) => isActive);
    const others = 'routes, grants, publications and placed services';
    const refuse = (limit: string) =>
      new RequestError(
        'membership-full',
        `the network has reached the limit of ${limit}; remove some first`,
        409,
      );
    if (active.length > MAX_POLICIES) throw refuse(`${MAX_POLICIES} rules, ${others}`);
    const isOther = ({ type, isActive }: PolicyChange): boolean => isActive && type !== 'rule';
    const mayUseReserve = isForRule || !entries.some(isOther);
    if (!mayUseReserve && active.filter(isOther).length > MAX_POLICIES_BESIDE_RULES)
      throw refuse(`${MAX_POLICIES_BESIDE_RULES} ${others}`);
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
    const entries = this.#buildSnapshot(next.caKey, options);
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

  /**
   * Builds a snapshot from the current records only. The denylist is local and has no part in it.
   */
  #buildSnapshot(nextCaKey: string, options: RotationOptions): TrustEntry[] {
    const { keepsMember = () => true, keepsPolicy = () => true } = options;
    const kept: CertifiedHostKey[] = [];
    const rejected: KeyRevocation[] = [];
    for (const name of this.#store.certificates.keys()) {
      const keys = this.#store.unrevokedKeysOf(name);
      // A stolen admin can take over any name by certifying a lower key for it. The key to keep is
      // therefore not always the one that currently holds the name.
      const isLocal = name === this.name;
      const chosen = keys.find((key, rank) =>
        isLocal
          ? equalBytes(key.publicKey, this.hostKey.publicKey)
          : keepsMember(this.#summarise(key, rank)),
      );
      if (chosen !== undefined) kept.push(chosen);
      const passedOver = chosen === undefined ? keys : keys.slice(0, keys.indexOf(chosen));
      // Avoid `push(...keys)`, because a stolen admin can certify enough keys to overflow the
      // stack.
      for (const key of passedOver)
        rejected.push(this.#revoke(key, isLocal ? 'replaced' : 'removed'));
    }
    // A revocation applies to a key under every name. A stolen admin can certify an honest host's
    // key under a second name, and dropping that name must not revoke the honest host.
    const keptKeyIds = new Set([this.#keyId, ...kept.map(({ keyId }) => keyId)]);
    const revocations = [
      ...this.revocations(),
      ...rejected.filter(({ keyId }) => !keptKeyIds.has(keyId)),
      ...(options.removedLegacyPeers ?? []).map((name) => this.#revokeKeyless(name, 'removed')),
    ];
    const policies = this.activePolicies().filter(keepsPolicy);
    const entries = policies
      .filter(({ isImplied }) => !isImplied)
      .sort((a, b) => a.firstSeenMs - b.firstSeenMs)
      .slice(0, MAX_POLICIES);
    const holders = new Set(entries.flatMap(listNamedHolders));
    const implied = new Set(policies.filter(({ isImplied }) => isImplied).map(holderOfGrant));
    const certificates = kept.map((key) => ({
      ...this.#toSnapshotCertificate(key, options),
      // This host needs the flag too, because its admin certificate may arrive after the snapshot.
      wasAdmin: key.name === this.name || implied.has(hostHolder(key)),
      // A grant or a publication may name the first key.
      ...(holders.has(hostHolder(key)) && { ephemeral: key.ephemeral }),
    }));
    const link = this.#ca === null ? [] : [signCaKeyLink(this.#ca.signingKey, nextCaKey)];
    // Only a stolen admin can exceed these limits. The oldest members and rules are then kept.
    return [
      ...[...this.#store.validLinks(), ...link].slice(-MAX_CA_KEY_LINKS),
      ...certificates.slice(0, MAX_PEERS),
      ...revocations.slice(-MAX_SNAPSHOT_REVOCATIONS),
      ...entries.map((policy) => ({ ...policy, version: 0 })),
    ];
  }

  #toSnapshotCertificate(key: CertifiedHostKey, options: RotationOptions): CertifiedHostKey {
    const member = this.#summarise(key, this.#store.holderOf(key.name) === key ? 0 : 1);
    const label = options.hostNameOf?.(member) ?? member.hostName;
    // A stolen admin can date a name so far ahead that no later name could replace it.
    const signedAtMs = Math.min(key.hostName?.signedAtMs ?? 0, this.#nameTimeMs());
    const isReset = key.name === this.name && options.resetsOwnCertificate === true;
    return {
      ...key,
      isAdmin: false,
      tokenId: key.name === options.founder ? null : key.tokenId,
      hostName: label === null ? undefined : { label, signedAtMs },
      // No host can return after a rotation, and the IDs would not fit in the largest snapshot.
      ephemeral: key.ephemeral && { ...key.ephemeral, firstKeyId: undefined },
      unknown: isReset ? undefined : key.unknown,
    };
  }

  #nameHolders(): CertifiedHostKey[] {
    return [...this.#store.certificates.keys()]
      .map((name) => this.#store.holderOf(name))
      .filter((key) => key !== null);
  }

  #nameTimeMs(): number {
    return Math.max(1, Math.floor(this.#deps.wallMs()));
  }

  /** Dates a host name so that it replaces `previous`, even if this host's clock is behind. */
  #stampName(label: string, previous?: CertifiedName): CertifiedName {
    const signedAtMs = Math.max(this.#nameTimeMs(), (previous?.signedAtMs ?? 0) + 1);
    return { label, signedAtMs: Math.min(signedAtMs, MAX_NAME_TIME_MS) };
  }

  /**
   * Returns new certificates for the hosts that have a suffix because one of `owners` has their
   * name. Without them, such a host would inherit the name and its access when the owner loses it.
   */
  #certifySuffixedNames(owners: readonly PeerName[]): HostCertificate[] {
    const { hostNames } = this;
    const freed = new Set(owners.map((owner) => hostNames.nameOf(owner)));
    return this.#nameHolders().flatMap((key) => {
      const label = hostNames.nameOf(key.name);
      const isHeir = freed.has(key.hostName?.label ?? '') && !freed.has(label);
      return isHeir && label !== null
        ? { ...key, hostName: this.#stampName(label, key.hostName) }
        : [];
    });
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
    { name, publicKey }: AuthenticatedHost,
    { isAdmin, tokenId, hostName, ephemeral, unknown }: IssuedFields,
    knownKeys: readonly CertifiedHostKey[],
    grants: readonly PolicyEntry[] = [],
  ): TrustRecord {
    const keyId = computeHostKeyId(publicKey);
    const replaced = knownKeys.filter((key) => key.keyId !== keyId).slice(0, MAX_REPLACED_KEYS);
    // The host keeps the name and the restrictions of its own certificate, or of one it replaces.
    const previous = [
      this.#store.findCertificate(name, publicKey),
      ...replaced.filter((key) => !this.#store.revocations.has(key.keyId)),
    ];
    const inherited = {
      hostName: previous.map((key) => key?.hostName).find(isConfirmedName) ?? hostName,
      unknown: previous.find((key) => key?.unknown !== undefined)?.unknown ?? unknown,
    };
    return this.#sign([
      {
        type: 'certificate',
        name,
        publicKey,
        isAdmin,
        tokenId,
        author: this.name,
        ephemeral,
        ...inherited,
      },
      ...replaced.map((key) => this.#revoke(key, 'replaced')),
      ...grants,
    ]);
  }

  #revoke(
    { name, keyId }: Pick<CertifiedHostKey, 'name' | 'keyId'>,
    reason: KeyRevocation['reason'],
  ): KeyRevocation {
    const latest = this.#latestRevocations.value.get(name);
    const sequence = latest && Math.min((latest.sequence ?? 0) + 1, MAX_REVOCATION_SEQUENCE);
    return { type: 'revocation', name, keyId, reason, author: this.name, sequence };
  }

  /** Records a change for a Weave Net 2 host, which has no key that could be revoked. */
  #revokeKeyless(name: PeerName, reason: KeyRevocation['reason']): KeyRevocation {
    return this.#revoke({ name, keyId: this.#deps.random.bytes(KEY_ID_BYTES).toHex() }, reason);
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
    }
    const entries = change.records.flatMap((record) => record.entries);
    this.#noteFirstSeen(entries, change.caKeyChange === 'followed');
    // A stolen admin may have voided the rest of the series.
    if (change.caKeyChange !== null) this.#lastSerial = null;
    if (change.records.some(isVoidRecord)) this.#forgetDiscardedCertificates();
    for (const listener of this.#listeners) listener(change);
  }

  /**
   * @param isComplete Whether `entries` is the whole state. If so, the first-seen times of all
   *   other entries are deleted.
   */
  #noteFirstSeen(entries: readonly TrustEntry[], isComplete: boolean): void {
    const before = isComplete ? new Map(this.#firstSeenMsById) : this.#firstSeenMsById;
    if (isComplete) this.#firstSeenMsById.clear();
    const nowMs = Math.floor(this.#deps.wallMs());
    for (const entry of entries) {
      if (entry.type !== 'certificate' && !('text' in entry)) continue;
      const isHost = entry.type === 'certificate';
      for (const key of isHost ? listFirstSeenKeys(entry) : [formatPolicyKey(entry)]) {
        const isActive = isHost || this.#store.policies.get(key)?.isActive === true;
        if (isActive) this.#firstSeenMsById.set(key, before.get(key) ?? nowMs);
        else this.#firstSeenMsById.delete(key);
      }
    }
  }

  #forgetDiscardedCertificates(): void {
    const { certificates, policies } = this.#store;
    const stored = new Set([...certificates.values()].flat().flatMap(listFirstSeenKeys));
    for (const key of this.#firstSeenMsById.keys()) {
      if (!stored.has(key) && !policies.has(key)) this.#firstSeenMsById.delete(key);
    }
  }

  /** @param rank The key's position among the unrevoked keys of its name. Rank 0 holds the name. */
  #summarise(key: CertifiedHostKey, rank: number): MemberSummary {
    const { name, publicKey, keyId, isAdmin, author: admittedBy, tokenId } = key;
    const usable = hasUnknownCriticalFlag(key) ? 'unsupported' : 'active';
    const hostName = rank > 0 ? (key.hostName?.label ?? null) : this.hostNames.nameOf(name);
    const status = rank > 0 ? 'shadowed' : this.#store.denylist.has(keyId) ? 'denied' : usable;
    const firstSeenMs = this.#firstSeenMsById.get(formatCertificateKey(key)) ?? 0;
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

  #newTokenEpoch(): string {
    return this.#deps.random.bytes(8).toHex();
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

/** Returns the serials of a key's certificates, except for a certificate in a snapshot. */
const listSerials = ({ records, publicKey }: CertifiedHostKey): CertificateSerial[] =>
  records
    .flatMap(({ entries }) => entries)
    .flatMap((entry) =>
      entry.type === 'certificate' && equalBytes(entry.publicKey, publicKey)
        ? (entry.ephemeral?.serial ?? [])
        : [],
    );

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
