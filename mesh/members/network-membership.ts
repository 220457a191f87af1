/**
 * An admin's commands, which name, admit and remove members, and change rules, routes and grants.
 * Each one signs a record with the password that local-membership.ts holds.
 */

import { strict as assert } from 'node:assert';
import { toDnsLabel } from '../../lib/core/domain-name.ts';
import { RequestError } from '../../lib/core/errors.ts';
import { MAX_PEERS } from '../../lib/core/limits.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { isConfirmedName, listHostNameCandidates } from './certified-host-names.ts';
import { chooseVoidRanges } from './choose-void-ranges.ts';
import { createGrant, hostHolder, tokenHolder } from './grants.ts';
import { FALLBACK_HOST_NAME, LocalMembership, storeFullError } from './local-membership.ts';
import type { AuthenticatedHost, JoinGrant, PolicyChange } from './membership-types.ts';
import { assertPoliciesFit } from './policy-limits.ts';
import { MAX_NAME_TIME_MS, MAX_REPLACED_KEYS, type RequestedTerms } from './trust-entry-factory.ts';
import { firstKeyIdOf, type HostCertificate, type PolicyEntry } from './trust-record.ts';
import { type CertifiedHostKey, formatPolicyKey, TRUST_STORE_LIMITS } from './trust-store.ts';

export type { PolicyChange };

/** The fraction of the trust store that ordinary changes may use. The rest is for revocations. */
const USABLE_STORE_FRACTION = 0.9;
/** Maximum number of expiries in one record. */
const MAX_EXPIRIES_PER_RECORD = 1_000;
const MAX_POLICY_VERSION = 2 ** 48 - 1;

export class NetworkMembership extends LocalMembership {
  /**
   * Turns a nickname into a valid host name that no other member has.
   * @param isInUse Returns whether a name belongs to something else, such as a workload.
   */
  chooseHostName(peer: PeerName, nickname: string, isInUse: (label: string) => boolean): string {
    const isFree = (label: string): boolean =>
      (this.hostNames.peerNamed(label) ?? peer) === peer && !isInUse(label);
    return (
      listHostNameCandidates(toDnsLabel(nickname) ?? FALLBACK_HOST_NAME, peer).find(isFree) ??
      `${FALLBACK_HOST_NAME}-${this.deps.random.bytes(8).toHex()}`
    );
  }

  /**
   * Replaces this admin's provisional name with a permanent one. Call this once the names of the
   * other members and of the workloads are known. It does nothing if the name is already permanent.
   */
  confirmOwnName(isInUse: (label: string) => boolean): void {
    const own = this.ownCertificate;
    if (own === null || isConfirmedName(own.hostName)) return;
    if (!this.canSign || this.status !== 'member') return;
    // A reinstalled host inherits its name when it replaces its former key.
    if (this.rivalKeys().length > 0) return;
    const label = this.chooseHostName(this.name, this.nickname ?? '', isInUse);
    this.sign([{ ...own, hostName: this.entries.stampName(label) }]);
  }

  /**
   * Gives a member another host name. The caller must have checked that it is valid and free.
   * @throws {RequestError} With code `not-admin` or `membership-full`.
   */
  rename(peer: PeerName, label: string): void {
    const key = this.store.holderOf(peer);
    assert(key !== null, 'only a member can be renamed');
    if (key.hostName?.signedAtMs === MAX_NAME_TIME_MS) throw storeFullError();
    this.#assertStoreHasRoom();
    const renamed = { ...key, hostName: this.entries.stampName(label, key.hostName) };
    this.sign([renamed, ...this.entries.certifySuffixedNames([peer])]);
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
    options: Pick<HostCertificate, 'isAdmin' | 'tokenId' | 'unknown'> &
      RequestedTerms & {
        readonly label?: string;
        readonly grants?: readonly string[] | undefined;
        readonly inherited?: readonly PolicyChange[];
      },
  ): JoinGrant {
    const isAtLimit =
      this.store.certificates.size >= MAX_PEERS &&
      this.store.holderOf(host.name) === null &&
      this.list().length >= MAX_PEERS;
    if (isAtLimit) {
      const text = `the network has reached the limit of ${MAX_PEERS} members; remove workers that no longer exist with 'weave remove --keep-token HOST...'`;
      throw new RequestError('membership-full', text, 409);
    }
    this.#assertStoreHasRoom();
    const hostName =
      options.label === undefined ? undefined : this.entries.stampName(options.label);
    const ephemeral = options.isAdmin ? undefined : this.entries.chooseTerms(host, options);
    // A member that joins again may keep the token ID of its first certificate.
    const known = this.store.findCertificate(host.name, host.publicKey);
    const isOtherToken = known !== null && known.tokenId !== options.tokenId;
    const holder = isOtherToken ? hostHolder({ ...host, ephemeral }) : tokenHolder(options.tokenId);
    const grants = (options.grants ?? []).map((each) => createGrant(each, holder, this.name));
    const { inherited = [] } = options;
    assertPoliciesFit(this, [...grants, ...inherited]);
    this.setPolicies(inherited);
    const fields = { ...options, hostName, ephemeral };
    const entries = this.entries.certify(host, fields, this.store.unrevokedKeysOf(host.name));
    const record = this.sign([...entries, ...grants]);
    return {
      psk: this.psk.toHex(),
      caKey: this.caKey,
      certificate: record.bytes.toHex(),
      password: options.isAdmin ? this.password() : null,
    };
  }

  /**
   * Revokes the keys of a peer that has authenticated with the password in a Weave Net 2 handshake.
   * That host has been downgraded and no longer signs its messages. If the host had been removed,
   * an operator has given it the current password, which ends the removal.
   */
  admitLegacyPeer(name: PeerName): void {
    if (this.canSign && this.isRevoked(name))
      this.sign([this.entries.revokeKeyless(name, 'replaced')]);
    const keys = name === this.name ? [] : this.store.unrevokedKeysOf(name);
    if (!this.canSign || keys.length === 0) return;
    const revoked = keys
      .slice(0, MAX_REPLACED_KEYS)
      .map((key) => this.entries.revoke(key, 'replaced'));
    this.sign([...revoked, ...this.entries.certifySuffixedNames([name])]);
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
      return keyId === null ? this.store.unrevokedKeysOf(name) : [{ name, keyId }];
    });
    const revocations = keys.map((key) => this.entries.revoke(key, 'removed'));
    const tokens = tokenIds.map((tokenId) => ({ type: 'revokedToken', tokenId }) as const);
    if (keys.length + tokens.length === 0) return;
    this.sign([...revocations, ...tokens, ...this.entries.certifySuffixedNames(names)]);
  }

  /**
   * Removes the hosts that returned after an expiry, through an admin that had yet to learn of
   * their removal. It does nothing on a worker or if the store is full.
   */
  removeReturnedHosts(): void {
    const returned = this.nameHolders().filter(({ ephemeral }) => ephemeral?.firstKeyId);
    if (!this.canSign || returned.length === 0) return;
    const removed = this.removedFirstKeyIds();
    const names = returned.filter((key) => removed.has(firstKeyIdOf(key))).map(({ name }) => name);
    this.removeWorkers(names.filter((name) => !this.needsRotationToRemove([name])));
  }

  /**
   * Revokes a join token, whichever admin issued it.
   * @throws {RequestError} With code `not-admin` or `membership-full`.
   */
  revokeToken(tokenId: string): void {
    this.sign([{ type: 'revokedToken', tokenId }]);
  }

  /**
   * Revokes ephemeral keys because their hosts have left or stayed absent, and returns those hosts.
   * It skips permanent keys, and does nothing on a worker or if the store is full.
   */
  expire<Host extends AuthenticatedHost>(hosts: readonly Host[]): Host[] {
    if (!this.canSign) return [];
    const expiries = hosts
      .flatMap((host) => {
        const key = this.store.findCertificate(host.name, host.publicKey);
        if (key?.ephemeral === undefined || this.store.revocations.has(key.keyId)) return [];
        return {
          host,
          entry: { ...this.entries.revoke(key, 'expired'), serial: key.ephemeral.serial },
        };
      })
      .slice(0, MAX_EXPIRIES_PER_RECORD);
    if (expiries.length === 0) return [];
    // The expiries get a record of their own, so that it can be discarded.
    const heirs = this.entries.certifySuffixedNames(expiries.map(({ host }) => host.name));
    if (heirs.length > 0) this.sign(heirs);
    if (!this.canSign) return [];
    this.sign(expiries.map(({ entry }) => entry));
    return expiries.map(({ host }) => host);
  }

  /**
   * Replaces the certificates and revocations of hosts that expired a while ago with void ranges,
   * if there are enough of them. It does nothing on a worker or if the store is full.
   */
  discardExpiredRecords(rangeOwners: ReadonlySet<PeerName>): void {
    const entries = this.canSign ? chooseVoidRanges(this, rangeOwners) : [];
    if (entries.length > 0) this.sign(entries);
  }

  /**
   * Adds and removes rules, route approvals or grants in one record, which applies atomically.
   * @param isForRule Whether a rule needs the changes, which may then use the rules' reserve.
   * @throws {RequestError} With code `not-admin` or `membership-full`.
   */
  setPolicies(changes: readonly PolicyChange[], isForRule = false): void {
    const { policies } = this.store;
    const entries = changes.map(({ type, text, isActive, savedVersion = 0 }): PolicyEntry => {
      const storedVersion = policies.get(formatPolicyKey({ type, text }))?.version ?? 0;
      const version = Math.max(storedVersion, savedVersion) + 1;
      return { type, text, version, isActive, author: this.name };
    });
    assertPoliciesFit(this, entries, isForRule);
    if (entries.some(({ version }) => version > MAX_POLICY_VERSION)) throw storeFullError();
    this.#assertStoreHasRoom();
    if (entries.length > 0) this.sign(entries);
  }

  #assertStoreHasRoom(): void {
    const { records, bytes } = TRUST_STORE_LIMITS;
    const used = Math.max(this.store.records.size / records, this.store.totalBytes / bytes);
    if (used >= USABLE_STORE_FRACTION) throw storeFullError();
  }
}
