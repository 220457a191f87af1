/**
 * Lets new hosts join with a token. This service issues and stores tokens, and handles join
 * requests on the mesh port, or forwards them to the admin that issued their token.
 * The protocol is in lib/api/join/exchange.ts.
 */

import * as z from 'zod';
import { StateFileName } from '../../lib/api/host-resource-names.ts';
import {
  computeNetworkTag,
  JOIN_GREETING,
  JoinExchange,
  type JoinIdentity,
  type JoiningHost,
  JoinRejectionCode,
  type JoinTokenIssuer,
  readIssuerId,
  runJoinResponder,
  SUCCESSOR_KEY_LABEL,
} from '../../lib/api/join/exchange.ts';
import type {
  JoinTokenReply,
  JoinTokenState,
  ListedJoinToken,
  NetworkWideOptions,
  RevokeJoinTokenReply,
} from '../../lib/api/join/join-endpoints.ts';
import { formatJoinToken } from '../../lib/api/join/token.ts';
import { concatBytes, decodeHex, equalBytes } from '../../lib/core/bytes.ts';
import { computeHostId, isSignedBy } from '../../lib/core/crypto/host-key.ts';
import { isGeneratedPassword } from '../../lib/core/crypto/network-password.ts';
import { toDnsLabel } from '../../lib/core/domain-name.ts';
import { errorCode, errorText, RequestError } from '../../lib/core/errors.ts';
import { DurableFile } from '../../lib/core/io/durable-file.ts';
import { RateLimitedLog } from '../../lib/core/log.ts';
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.ts';
import type {
  JoinClientConnection,
  JoinClientHandler,
  JoinProtocol,
} from '../../mesh/io/mesh-runner.ts';
import { tokenHolder } from '../../mesh/members/grants.ts';
import type {
  JoinGrant,
  ReturningHost,
  UsedJoinToken,
} from '../../mesh/members/membership-types.ts';
import { computeHostKeyId, decodeTrustRecord } from '../../mesh/members/trust-record.ts';
import { AcceptRateLimiter } from '../../mesh/peer/accept-rate-limiter.ts';
import { hasMembers, type MemberContext, type MembershipContext } from './context.ts';
import { findHandOverObstacle } from './hand-over-conditions.ts';
import { isNameWithheld } from './host-naming.ts';
import { planInheritance, previewInheritance } from './inheritance.ts';
import { JoinForwarder } from './join-forwarder.ts';
import {
  getListedState,
  getReturnState,
  getTokenState,
  type IssuedJoinToken,
  issuedTokenSchema,
  type JoinTokenContext,
  type JoinTokenLimits,
  JoinTokenRegistry,
  letsHostsReturn,
} from './join-token-registry.ts';
import { readMemberDirectory } from './member-directory.ts';
import { loadOrCreateHostKey } from './membership-store.ts';

/**
 * The time limit for a client to complete the join protocol. Because new attempts are also
 * rate-limited, this timeout bounds the number of joins in progress.
 */
const EXCHANGE_TIMEOUT_MS = 10_000;
const SYNC_POLL_MS = 100;
/** How long an expired token stays in the list. */
const LISTED_AFTER_EXPIRY_MS = 7 * 86_400_000;

const REJECTION_CODES: Readonly<Record<Exclude<JoinTokenState, 'valid'>, JoinRejectionCode>> = {
  'used-up': JoinRejectionCode.usedUp,
  revoked: JoinRejectionCode.revoked,
  'password-changed': JoinRejectionCode.passwordChanged,
  expired: JoinRejectionCode.expired,
};

interface QueuedJoinConnection {
  readonly connection: JoinClientConnection;
  /**
   * Starts the join protocol on this connection. `early` holds the bytes that the client sent while
   * it was waiting.
   */
  readonly start: (early: Uint8Array) => void;
}

const invalidToken = (text: string): RequestError => new RequestError('join-token-invalid', text);

export class JoinService {
  readonly counters = { 'hosts-joined-by-token': 0, 'join-attempts-refused': 0 };
  readonly #context: MembershipContext;
  readonly #identity: JoinIdentity;
  /** The router options that joining hosts copy. */
  readonly #networkOptions: NetworkWideOptions;
  /** A rate-limited log for events that unauthenticated clients can trigger. */
  readonly #log: RateLimitedLog;
  readonly #tokenFile: DurableFile<IssuedJoinToken[]>;
  #tokens: JoinTokenRegistry | null = null;
  /**
   * Rate-limits join attempts, because each costs about 1 ms of CPU time even with an invalid
   * token. Forwarded joins have their own limit, because a member can forge their source addresses.
   */
  readonly #rateLimiters = { direct: new AcceptRateLimiter(), forwarded: new AcceptRateLimiter() };
  readonly #forwarder: JoinForwarder;
  /** The other admins by host ID in hex. The map is rebuilt on demand after a membership change. */
  #adminsById: Map<string, PeerName> | null = null;
  /**
   * Join connections that the rate limiter has not let through yet, by connection ID. BOUNDED by
   * the size of the rate limiter's queue.
   */
  readonly #queuedConnections = new Map<number, QueuedJoinConnection>();
  #nextConnId = 0;
  #acceptTimer: NodeJS.Timeout | undefined;

  constructor(context: MembershipContext, networkOptions: NetworkWideOptions) {
    const { config, env, localPeer, members, mesh } = context;
    this.#context = context;
    const hostKey = members?.hostKey ?? loadOrCreateHostKey(config.dbPrefix, env);
    this.#identity = { name: localPeer, hostKey };
    this.#networkOptions = networkOptions;
    this.#log = new RateLimitedLog(env);
    this.#tokenFile = new DurableFile(
      `${config.dbPrefix}${StateFileName.joinTokens}`,
      z.array(issuedTokenSchema),
      env,
    );
    this.#forwarder = new JoinForwarder(
      mesh,
      (connection, forwarder) => this.#acceptConnection(connection, forwarder),
      env.random,
    );
    let epoch = members?.tokenEpoch ?? '';
    members?.subscribe(({ caKeyChange }) => {
      this.#adminsById = null;
      if (caKeyChange === null) return;
      const facts = this.#readTokenContext();
      this.#logVoidedTokens({ ...facts, epoch });
      epoch = facts.epoch;
    });
  }

  /** Reports the tokens that a password change has ended. On Kubernetes, no command reports it. */
  #logVoidedTokens(before: JoinTokenContext): void {
    const tokens = this.#tokenFile.peek() ?? [];
    if (!tokens.some((token) => getTokenState(token, before) === 'valid')) return;
    this.#context.env.log.warn('the password change has revoked the join tokens of this host');
  }

  /**
   * The handler for join requests. They arrive on the same TCP port as peer connections and are
   * recognised by their first bytes, `JOIN_GREETING`.
   */
  get protocol(): JoinProtocol {
    return { greeting: JOIN_GREETING, open: (connection) => this.#acceptConnection(connection) };
  }

  /**
   * Issues a join token and stores it on disk. The caller must have checked that this host is an
   * admin. A token from a worker would be rejected when it is redeemed.
   * @throws {RequestError} If the limits contradict each other, if the network cannot be handed
   *   over, or if the token cannot be stored. Such a token would stop working at a restart.
   */
  issueToken(limits: JoinTokenLimits): JoinTokenReply {
    const { members, membershipStore } = this.#context;
    if (limits.isAdmin && limits.uses !== 1) {
      throw invalidToken('an admin token can be used by only one host');
    }
    const { replaces } = limits;
    if (limits.handsOver && (!limits.isAdmin || replaces !== undefined)) {
      throw invalidToken('a hand-over token must be an admin token that replaces no member');
    }
    // A successor whose join was interrupted needs another token if the first one has expired.
    const findSuccessor = () =>
      members?.list().find(({ name, isAdmin }) => isAdmin && this.isSuccessor(name))?.name ?? null;
    const obstacle = limits.handsOver ? findHandOverObstacle(this.#context, findSuccessor()) : null;
    if (obstacle !== null) {
      const text = `this network cannot be handed over, because ${obstacle}; to add a host, omit --hand-over`;
      throw new RequestError('hand-over-refused', text, 409);
    }
    if (limits.removeAfterSeconds !== undefined && (limits.isAdmin || members === null)) {
      const text = limits.isAdmin
        ? 'only workers can be ephemeral; omit --admin or --ephemeral'
        : 'a network without a password has no members that could expire; omit --ephemeral';
      throw invalidToken(text);
    }
    if (limits.grants !== undefined && (limits.isAdmin || members === null)) {
      throw invalidToken('only workers need grants; omit --grant');
    }
    if (replaces !== undefined && limits.uses !== 1) {
      throw invalidToken('a token that replaces a member can be used by only one host');
    }
    if (replaces !== undefined && members === null) {
      throw invalidToken('a network without a password has no members to replace; omit --replace');
    }
    if (replaces === this.#identity.name) {
      throw invalidToken(
        'a host cannot issue the token that replaces it; run this command on another admin',
      );
    }
    const facts = this.#readTokenContext();
    const tokens = this.#loadTokens();
    const inheritance =
      members === null || replaces === undefined
        ? null
        : previewInheritance(members, replaces, (peer) => this.#nameOf(peer));
    const token = tokens.issue({ ...limits, inherits: inheritance?.ids }, facts);
    try {
      // The token is valid only in the current epoch, so the epoch must survive a restart too.
      membershipStore.saveSync();
      this.#tokenFile.replaceSync([...tokens.list()]);
    } catch (error) {
      this.#tokens = null;
      throw new RequestError(
        'state-unwritable',
        `cannot store the join token: ${errorText(error)}`,
        500,
      );
    }
    const { name, hostKey } = this.#identity;
    const issuer = computeHostId(name, hostKey.publicKey);
    const password = members?.password() ?? null;
    return {
      id: token.id.toHex(),
      token: formatJoinToken({ ...token, issuer, replaces }),
      expires: new Date(facts.wallMs + limits.validMs).toISOString(),
      port: this.#context.config.port,
      role: members && (limits.isAdmin ? 'admin' : 'worker'),
      isPasswordGuessable: password !== null && !isGeneratedPassword(password),
      inherits: inheritance?.descriptions ?? [],
    };
  }

  /**
   * Describes the tokens that this host has issued. One that expired long ago is left out, unless
   * its ephemeral hosts can still return with it.
   */
  listTokens(): readonly ListedJoinToken[] {
    const { members } = this.#context;
    const facts = this.#readTokenContext();
    const used = members?.usedTokens();
    return this.#loadTokens()
      .list()
      .filter(
        (token) =>
          facts.wallMs < token.expiresAtMs + LISTED_AFTER_EXPIRY_MS ||
          letsHostsReturn(token, facts),
      )
      .map((token) => ({
        id: token.id,
        role: token.handsOver ? 'hand-over' : members && (token.isAdmin ? 'admin' : 'worker'),
        state: getListedState(token, facts),
        issued: new Date(token.issuedAtMs).toISOString(),
        expires: new Date(token.expiresAtMs).toISOString(),
        uses: token.useCount,
        maxUses: token.usesLeft === null ? null : token.useCount + token.usesLeft,
        replaces: token.replaces === undefined ? null : formatPeerName(token.replaces as PeerName),
        removeAfterSeconds: token.removeAfterSeconds ?? null,
        grants: members?.grants.byHolder.get(tokenHolder(token.id)) ?? token.grants ?? [],
        members: this.#listMembersOf(used?.get(token.id)),
      }));
  }

  /**
   * Revokes a token that this host has issued, or that any host has joined with. The caller must
   * have checked that this host is an admin.
   * @throws {RequestError} If the token is unknown, or if the network has no password.
   */
  revokeToken(id: string): RevokeJoinTokenReply {
    const { members, mesh } = this.#context;
    if (members === null) {
      const text =
        'a token cannot be revoked, because any host can connect to a network without a password';
      throw new RequestError('join-token-invalid', text, 409);
    }
    const own = this.#loadTokens().get(id);
    const used = members.usedTokens().get(id);
    const isRevoked =
      members.store.revokedTokens.has(id) ||
      (own === undefined
        ? used === undefined && members.list().some(({ tokenId }) => tokenId === id)
        : own.epoch !== members.tokenEpoch);
    if (!isRevoked && own === undefined && used === undefined) {
      const text = `this host did not issue a join token ${id}, and knows of no host that joined with it; check 'weave join-token list' on each admin, and revoke the token where it is listed`;
      throw new RequestError('join-token-unknown', text, 409);
    }
    if (!isRevoked) members.revokeToken(id);
    // A revocation that arrived from a peer must be saved too before this request succeeds.
    this.#context.membershipStore.handleMembershipChanged();
    const issuer = used?.issuer ?? members.name;
    const isInformed = issuer === members.name || mesh.canReach(issuer);
    return {
      id,
      changed: !isRevoked,
      members: this.#listMembersOf(used),
      unreachableIssuer: isInformed ? null : this.#nameOf(issuer),
    };
  }

  /** Returns whether a member has redeemed a hand-over token under the current password. */
  isSuccessor(name: PeerName): boolean {
    const { members } = this.#context;
    const keyId = members?.store.acceptedKeyOf(name)?.keyId;
    return this.#loadTokens()
      .list()
      .some(
        ({ handsOver, lastKeyId = null, epoch }) =>
          handsOver && lastKeyId === keyId && epoch === members?.tokenEpoch,
      );
  }

  #listMembersOf(token: UsedJoinToken | undefined): string[] {
    return [...(token?.hosts ?? [])]
      .filter((name) => this.#context.members?.store.holderOf(name))
      .map((name) => this.#nameOf(name));
  }

  #nameOf(peer: PeerName): string {
    return this.#context.members?.hostNames.nameOf(peer) ?? formatPeerName(peer);
  }

  #readTokenContext(): JoinTokenContext {
    const { members, env } = this.#context;
    return {
      wallMs: env.clock.wallMs(),
      epoch: members?.tokenEpoch ?? '',
      caKey: members?.caKey ?? null,
      revokedIds: members?.store.revokedTokens ?? new Set(),
    };
  }

  #loadTokens(): JoinTokenRegistry {
    this.#tokens ??= new JoinTokenRegistry(this.#tokenFile.load() ?? [], this.#context.env.random);
    return this.#tokens;
  }

  /** @param forwarder The member that forwarded the join, which is then not forwarded again. */
  #acceptConnection(connection: JoinClientConnection, forwarder?: PeerName): JoinClientHandler {
    const limiter = this.#rateLimiters[forwarder === undefined ? 'direct' : 'forwarded'];
    const { remoteAddr } = connection;
    const connId = this.#nextConnId++;
    const timer = setTimeout(() => connection.close(), EXCHANGE_TIMEOUT_MS).unref();
    let serve: ((chunk: Uint8Array) => void) | null = null;
    let forwarded: JoinClientHandler | undefined;
    const start = (request: Uint8Array): void => {
      const issuerId = readIssuerId(request);
      if (issuerId === null) {
        serve = (chunk) => start(concatBytes(request, chunk));
        return;
      }
      const issuer = forwarder === undefined ? this.#findOtherAdmin(issuerId) : undefined;
      if (issuer !== undefined) forwarded = this.#forwarder.forward(connection, issuer);
      serve = forwarded?.handleBytes ?? this.#startJoinProtocol(connection, limiter, forwarder);
      serve(request);
    };
    this.#queuedConnections.set(connId, { connection, start });
    const rejected = limiter.add({ connId, remoteAddr, localAddr: '' });
    if (rejected !== null) {
      this.counters['join-attempts-refused']++;
      this.#queuedConnections.get(rejected.connId)?.connection.close();
      this.#queuedConnections.delete(rejected.connId);
    }
    this.#startQueuedConnections();
    return {
      handleBytes: (chunk) => {
        if (serve !== null) serve(chunk);
        else if (!limiter.bufferEarlyBytes(connId, chunk)) connection.close();
      },
      handleClosed: () => {
        clearTimeout(timer);
        forwarded?.handleClosed();
        limiter.remove(connId);
        this.#queuedConnections.delete(connId);
      },
    };
  }

  #findOtherAdmin(hostId: Uint8Array): PeerName | undefined {
    const { members } = this.#context;
    this.#adminsById ??= new Map(
      members
        ?.list()
        .filter(({ name, isAdmin }) => isAdmin && name !== members.name)
        .map(({ name, publicKey }) => [computeHostId(name, publicKey).toHex(), name]),
    );
    return this.#adminsById.get(hostId.toHex());
  }

  /**
   * Starts the join protocol on as many waiting connections as the rate limit allows, and sets a
   * timer for the rest.
   */
  #startQueuedConnections(): void {
    const nowMs = this.#context.env.clock.nowMs();
    clearTimeout(this.#acceptTimer);
    if (this.#queuedConnections.size > 0 && this.#mayLackRevocations()) {
      this.#acceptTimer = setTimeout(() => this.#startQueuedConnections(), SYNC_POLL_MS).unref();
      return;
    }
    const limiters = Object.values(this.#rateLimiters);
    for (const limiter of limiters) {
      for (let next = limiter.take(nowMs); next !== null; next = limiter.take(nowMs)) {
        const { connId } = next.connection;
        const waiting = this.#queuedConnections.get(connId);
        this.#queuedConnections.delete(connId);
        waiting?.start(next.earlyBytes);
      }
    }
    const atMs = Math.min(...limiters.map((limiter) => limiter.nextTimeoutMs(nowMs)));
    if (atMs === Infinity) return;
    this.#acceptTimer = setTimeout(
      () => this.#startQueuedConnections(),
      Math.ceil(atMs - nowMs),
    ).unref();
  }

  /**
   * Returns whether another admin may have revoked a token while this router was stopped. A removed
   * host could otherwise keep trying, and join in the moment before that revocation arrives.
   */
  #mayLackRevocations(): boolean {
    const { members, mesh, hasWaitedForPeers } = this.#context;
    if (!members?.isAdmin || (hasWaitedForPeers() && !mesh.catchUp.isPending)) return false;
    return members.list().some(({ name, isAdmin }) => isAdmin && name !== members.name);
  }

  /**
   * Starts the server side of the join protocol for a connection. Returns the function that handles
   * the bytes received on that connection.
   */
  #startJoinProtocol(
    connection: JoinClientConnection,
    limiter: AcceptRateLimiter,
    forwarder?: PeerName,
  ): (chunk: Uint8Array) => void {
    const { clock, random } = this.#context.env;
    const via = forwarder === undefined ? '' : ` via ${this.#nameOf(forwarder)}`;
    const remoteAddr = `${connection.remoteAddr}${via}`;
    const issuer: JoinTokenIssuer = {
      identity: this.#identity,
      findTokenSecret: (id) => {
        const token = this.#findToken(id);
        return typeof token === 'number' ? token : decodeHex(token.secret);
      },
      admitHost: (id, host) => this.#admitHost(id, host, remoteAddr),
    };
    const exchange = new JoinExchange(runJoinResponder(issuer, random));
    return (chunk) => {
      if (exchange.result !== null) return;
      connection.write(exchange.handleBytes(chunk));
      if (exchange.result === null) return;
      connection.close();
      if (exchange.result === 'joined') {
        this.counters['hosts-joined-by-token']++;
        limiter.refundToken(connection.remoteAddr, clock.nowMs());
        return;
      }
      this.counters['join-attempts-refused']++;
      const text = 'rejected a request to join the network with a token';
      this.#log.info('refused', text, { remoteAddr }, clock.nowMs());
    };
  }

  /** Returns a stored token, whether or not it is still valid. */
  #findToken(id: Uint8Array): IssuedJoinToken | JoinRejectionCode {
    const { clock } = this.#context.env;
    try {
      return this.#loadTokens().get(id.toHex()) ?? JoinRejectionCode.unknownToken;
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
    const state = getState({ ...token, usesLeft }, this.#readTokenContext());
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
    const tokens = this.#loadTokens();
    const unused = tokens.list();
    const certificate = this.#context.members?.store.findCertificate(host.name, host.publicKey);
    const becomesPermanent =
      certificate?.ephemeral !== undefined && token.removeAfterSeconds === undefined;
    const hasRole = member !== undefined && (member.isAdmin || !token.isAdmin) && !becomesPermanent;
    if (!isRepeated && (!hasRole || token.grants || token.handsOver) && returning === null)
      tokens.consumeUse(id, keyId);
    if (!this.#saveTokens(tokens.list())) return JoinRejectionCode.unsaved;
    const grant = this.#certify(host, token, returning);
    if (grant === JoinRejectionCode.membershipFull) this.#saveTokens(unused);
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
    const label = this.#nameOf(name);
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

  /** Replaces the stored tokens. Returns false, and keeps the tokens on disk, if that fails. */
  #saveTokens(tokens: readonly IssuedJoinToken[]): boolean {
    const { log, random } = this.#context.env;
    try {
      this.#tokenFile.replaceSync([...tokens]);
      this.#tokens = new JoinTokenRegistry(tokens, random);
      return true;
    } catch (error) {
      log.error('failed to record the use of a join token', { error: errorText(error) });
      this.#tokens = null;
      return false;
    }
  }
}
