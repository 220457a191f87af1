/** Decides whether a host that has proved a token may join, and certifies its key if so. */

import {
  computeNetworkTag,
  type JoiningHost,
  JoinRejectionCode,
  type JoinTokenIssuer,
  SUCCESSOR_KEY_LABEL,
} from '../../lib/api/join/exchange.ts';
import type { JoinTokenState, NetworkWideOptions } from '../../lib/api/join/join-endpoints.ts';
import { decodeHex, equalBytes } from '../../lib/core/bytes.ts';
import { isSignedBy } from '../../lib/core/crypto/host-key.ts';
import { toDnsLabel } from '../../lib/core/domain-name.ts';
import { errorCode, errorText } from '../../lib/core/errors.ts';
import { RateLimitedLog } from '../../lib/core/log.ts';
import { formatPeerName } from '../../lib/core/peer-name.ts';
import type { JoinGrant, ReturningHost } from '../../mesh/members/membership-types.ts';
import { computeHostKeyId, decodeTrustRecord } from '../../mesh/members/trust-record.ts';
import { hasMembers, type MemberContext, type MembershipContext } from './context.ts';
import { findHandOverObstacle } from './hand-over-conditions.ts';
import { isNameWithheld } from './host-naming.ts';
import { planInheritance } from './inheritance.ts';
import { getReturnState, getTokenState, type IssuedJoinToken } from './join-token-registry.ts';
import type { JoinTokenService } from './join-token-service.ts';
import { certifiedNameOf, readMemberDirectory } from './member-directory.ts';

const REJECTION_CODES: Readonly<Record<Exclude<JoinTokenState, 'valid'>, JoinRejectionCode>> = {
  'used-up': JoinRejectionCode.usedUp,
  revoked: JoinRejectionCode.revoked,
  'password-changed': JoinRejectionCode.passwordChanged,
  expired: JoinRejectionCode.expired,
};

export class JoinAdmission {
  readonly #context: MembershipContext;
  readonly #tokens: JoinTokenService;
  /** The router options that joining hosts copy. */
  readonly #networkOptions: NetworkWideOptions;
  /** A rate-limited log for events that unauthenticated clients can trigger. */
  readonly #log: RateLimitedLog;

  constructor(context: MembershipContext, tokens: JoinTokenService, options: NetworkWideOptions) {
    this.#context = context;
    this.#tokens = tokens;
    this.#networkOptions = options;
    this.#log = new RateLimitedLog(context.env);
  }

  /** Returns what the join protocol needs to answer one client, whose address is for the log. */
  createIssuer(remoteAddr: string): JoinTokenIssuer {
    return {
      identity: this.#tokens.identity,
      findTokenSecret: (id) => {
        const token = this.#findToken(id);
        return typeof token === 'number' ? token : decodeHex(token.secret);
      },
      admitHost: (id, host) => this.#admitHost(id, host, remoteAddr),
    };
  }

  /** Returns a stored token, whether or not it is still valid. */
  #findToken(id: Uint8Array): IssuedJoinToken | JoinRejectionCode {
    const { clock } = this.#context.env;
    try {
      return this.#tokens.load().get(id.toHex()) ?? JoinRejectionCode.unknownToken;
    } catch (error) {
      // Catch disk errors, so that a remote client cannot crash the router.
      const text = 'cannot read the join tokens';
      this.#log.warn('unreadable', text, { error: errorText(error) }, clock.nowMs());
      return JoinRejectionCode.unknownToken;
    }
  }

  /**
   * Admits a host that has presented a valid join token, and returns its certificate and the
   * network's settings. The use of the token is saved to disk first, so that a crash cannot allow
   * more joins than the token permits.
   */
  #admitHost(
    id: Uint8Array,
    host: JoiningHost,
    remoteAddr: string,
  ): ReturnType<JoinTokenIssuer['admitHost']> {
    const token = this.#findToken(id);
    if (typeof token === 'number') return token;
    const keyId = computeHostKeyId(host.publicKey);
    const member = this.#context.members?.list().find((known) => known.keyId === keyId);
    // A host whose join was interrupted does not need another use.
    const isRepeated = token.lastKeyId === keyId || member?.tokenId === token.id;
    const usesLeft = isRepeated ? null : token.usesLeft;
    // Token IDs are not secret, so only a client that has proved the secret may learn the state.
    const getState = host.former === undefined ? getTokenState : getReturnState;
    const state = getState({ ...token, usesLeft }, this.#tokens.readContext());
    if (state !== 'valid') {
      const text = 'a host tried to join with a token that is no longer valid';
      const fields = { tokenId: token.id, state, remoteAddr };
      this.#log.warn('invalid', text, fields, this.#context.env.clock.nowMs());
      return REJECTION_CODES[state];
    }
    if (this.#context.members?.isAdmin === false) return JoinRejectionCode.passwordChanged;
    if (token.handsOver && findHandOverObstacle(this.#context, host.name) !== null)
      return JoinRejectionCode.revoked;
    const returning = this.#checkReturn(host, token);
    if (typeof returning === 'number') return returning;
    const refusal = this.#checkIdentity(host, token);
    if (refusal !== null) return refusal;
    const tokens = this.#tokens.load();
    const unused = tokens.list();
    const certificate = this.#context.members?.store.findCertificate(host.name, host.publicKey);
    const becomesPermanent =
      certificate?.ephemeral !== undefined && token.removeAfterSeconds === undefined;
    const hasRole = member !== undefined && (member.isAdmin || !token.isAdmin) && !becomesPermanent;
    if (!isRepeated && (!hasRole || token.grants || token.handsOver) && returning === null)
      tokens.consumeUse(id, keyId);
    if (!this.#tokens.save(tokens.list())) return JoinRejectionCode.unsaved;
    const grant = this.#certify(host, token, returning);
    if (grant === JoinRejectionCode.membershipFull) this.#tokens.save(unused);
    if (typeof grant === 'number') return grant;
    const role = grant === null ? {} : { role: token.isAdmin ? 'admin' : 'worker' };
    const fields = { peer: formatPeerName(host.name), ...role, tokenId: token.id, remoteAddr };
    this.#context.env.log.info('host joined with a token', fields);
    return { grant, isReusable: token.isReusable, options: this.#networkOptions };
  }

  /**
   * Verifies that a returning host has a key that this token got certified for its name, and that
   * no admin has removed it. Returns null for any other joining host.
   * @throws {DecodeError} If the certificate is malformed.
   */
  #checkReturn(
    host: JoiningHost,
    token: IssuedJoinToken,
  ): ReturningHost | JoinRejectionCode | null {
    const { members } = this.#context;
    if (host.former === undefined) return null;
    const record = decodeTrustRecord(host.former.certificate);
    const [former] = record.entries;
    const isProven =
      members?.store.isAuthentic(record) === true &&
      former?.type === 'certificate' &&
      former.name === host.name &&
      former.tokenId === token.id &&
      isSignedBy(former.publicKey, host.former.signature, SUCCESSOR_KEY_LABEL, host.publicKey);
    if (!isProven) return JoinRejectionCode.unknownToken;
    return members.checkReturningHost(former) ?? JoinRejectionCode.removed;
  }

  /** Returns the reason why the host cannot join with this name and key, or null if it can. */
  #checkIdentity(host: JoiningHost, token: IssuedJoinToken): JoinRejectionCode | null {
    const context = this.#context;
    const { name, publicKey, networkTag } = host;
    if (networkTag !== null) {
      const expected =
        context.members && computeNetworkTag(context.members.psk, decodeHex(token.id));
      const isSameNetwork = expected !== null && equalBytes(networkTag, expected);
      if (!isSameNetwork) return JoinRejectionCode.otherNetwork;
    }
    if (!hasMembers(context)) return null;
    const { members, mesh } = context;
    if ((token.replaces ?? name) !== name) return JoinRejectionCode.unknownToken;
    if (name === members.name) return JoinRejectionCode.nameHeld;
    const standing = members.checkJoiningHost(host);
    if (standing === 'key-revoked') return JoinRejectionCode.keyRevoked;
    // The key has expired. This host no longer knows that, but others may still refuse the key.
    if (standing === 'new' && host.hasEphemeralKey) return JoinRejectionCode.keyRevoked;
    const keyId = computeHostKeyId(publicKey);
    const known = members.list();
    // A revocation applies to a key under all of its names, so each name needs its own key.
    if (known.some((member) => member.keyId === keyId && member.name !== name)) {
      return JoinRejectionCode.keyRevoked;
    }
    if (token.replaces === name && host.former === undefined)
      return mesh.canReach(name) ? JoinRejectionCode.replacedHostRunning : null;
    // Admitting the host would revoke all other keys for its name.
    const hasRival = known.some((member) => member.name === name && member.keyId !== keyId);
    if (hasRival) return this.#maySucceed(context, host, token) ? null : JoinRejectionCode.nameHeld;
    // If the member with this key is running but the joining host's router is not, the joining host
    // is a clone of that member. A name without a certificate can belong to a Weave Net 2 host.
    const isAnotherHost = standing !== 'member' || networkTag === null;
    if (isAnotherHost && mesh.canReach(name)) return JoinRejectionCode.nameHeld;
    // A host that went back to Weave Net 2 has only revoked keys, but still owns its addresses.
    const isDowngraded = standing === 'new' && members.revocationReasonOf(name) === 'replaced';
    const isLegacy = isDowngraded || readMemberDirectory(context).legacyPeers.includes(name);
    // A host with the password could use a Weave Net 2 host's name without any token.
    return !token.isAdmin && isLegacy ? JoinRejectionCode.legacyNameHeld : null;
  }

  /**
   * Returns whether a host may take the place of the member with its peer name, as after `weave
   * reset`. The member must have given that place up. A reusable token is stored on other workers,
   * so it must not pass on a host name to which rules grant access.
   */
  #maySucceed(
    context: MemberContext,
    { name, nickname, former }: JoiningHost,
    { isReusable }: IssuedJoinToken,
  ): boolean {
    if (former !== undefined || !context.mesh.hasAnnouncedDeparture(name)) return false;
    const label = certifiedNameOf(this.#context, name);
    // A machine that returns under another name has a new purpose, and must not inherit access.
    if (toDnsLabel(nickname) !== label) return false;
    return !isReusable || !isNameWithheld(context, label, name);
  }

  /** Issues the host's certificate and saves it. Returns null if the network is not encrypted. */
  #certify(
    host: JoiningHost,
    token: IssuedJoinToken,
    returning: ReturningHost | null,
  ): JoinGrant | JoinRejectionCode | null {
    const context = this.#context;
    if (!hasMembers(context)) return null;
    const { members, membershipStore, env } = context;
    try {
      const { label: wanted = host.nickname, isLastLabel = false, firstKeyId } = returning ?? {};
      const label = members.chooseHostName(host.name, wanted, (candidate) =>
        isNameWithheld(context, candidate, host.name, isLastLabel && candidate === wanted),
      );
      const { isAdmin, id: tokenId, removeAfterSeconds } = token;
      const grant = members.admit(host, {
        isAdmin,
        tokenId,
        label,
        removeAfterSeconds,
        firstKeyId,
        grants: token.grants,
        inherited: planInheritance(members, host, token.inherits ?? []),
        unknown: returning?.unknown,
      });
      membershipStore.saveSync();
      return grant;
    } catch (error) {
      env.log.error('failed to issue a certificate to a joining host', { error: errorText(error) });
      const isFull = errorCode(error) === 'membership-full';
      return isFull ? JoinRejectionCode.membershipFull : JoinRejectionCode.certificateUnsaved;
    }
  }
}
