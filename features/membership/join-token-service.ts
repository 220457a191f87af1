/** Implements `weave join-token`: issues, lists and revokes tokens, and keeps them on disk. */

import * as z from 'zod';
import { StateFileName } from '../../lib/api/host-resource-names.ts';
import type { JoinIdentity } from '../../lib/api/join/exchange.ts';
import type {
  JoinTokenReply,
  ListedJoinToken,
  RevokeJoinTokenReply,
} from '../../lib/api/join/join-endpoints.ts';
import { formatJoinToken } from '../../lib/api/join/token.ts';
import { computeHostId } from '../../lib/core/crypto/host-key.ts';
import { isGeneratedPassword } from '../../lib/core/crypto/network-password.ts';
import { errorText, RequestError } from '../../lib/core/errors.ts';
import { DurableFile } from '../../lib/core/io/durable-file.ts';
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.ts';
import { tokenHolder } from '../../mesh/members/grants.ts';
import type { UsedJoinToken } from '../../mesh/members/membership-types.ts';
import type { MembershipContext } from './context.ts';
import { findHandOverObstacle } from './hand-over-conditions.ts';
import { previewInheritance } from './inheritance.ts';
import {
  getListedState,
  getTokenState,
  type IssuedJoinToken,
  issuedTokenSchema,
  type JoinTokenContext,
  type JoinTokenLimits,
  JoinTokenRegistry,
  letsHostsReturn,
} from './join-token-registry.ts';
import { certifiedNameOf } from './member-directory.ts';
import { loadOrCreateHostKey } from './membership-store.ts';

/** How long an expired token stays in the list. */
const LISTED_AFTER_EXPIRY_MS = 7 * 86_400_000;

const invalidToken = (text: string): RequestError => new RequestError('join-token-invalid', text);

export class JoinTokenService {
  /** The identity with which this host proves to a joining host that it has issued the token. */
  readonly identity: JoinIdentity;
  readonly #context: MembershipContext;
  readonly #file: DurableFile<IssuedJoinToken[]>;
  /** The content of the file, or null if it must be read. */
  #tokens: JoinTokenRegistry | null = null;

  constructor(context: MembershipContext) {
    const { config, env, localPeer, members } = context;
    this.#context = context;
    const hostKey = members?.hostKey ?? loadOrCreateHostKey(config.dbPrefix, env);
    this.identity = { name: localPeer, hostKey };
    const path = `${config.dbPrefix}${StateFileName.joinTokens}`;
    this.#file = new DurableFile(path, z.array(issuedTokenSchema), env);
    let seenEpoch = members?.tokenEpoch ?? '';
    env.scheduler.follow('the join tokens', () => {
      const epoch = members?.tokenEpoch ?? '';
      if (epoch !== seenEpoch) this.#logVoidedTokens(seenEpoch);
      seenEpoch = epoch;
    });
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
    if (replaces === this.identity.name) {
      throw invalidToken(
        'a host cannot issue the token that replaces it; run this command on another admin',
      );
    }
    const facts = this.readContext();
    const tokens = this.load();
    const inheritance =
      members === null || replaces === undefined
        ? null
        : previewInheritance(members, replaces, (peer) => certifiedNameOf(this.#context, peer));
    const token = tokens.issue({ ...limits, inherits: inheritance?.ids }, facts);
    try {
      // The token is valid only in the current epoch, so the epoch must survive a restart too.
      membershipStore.saveSync();
      this.#file.replaceSync([...tokens.list()]);
    } catch (error) {
      this.#tokens = null;
      throw new RequestError(
        'state-unwritable',
        `cannot store the join token: ${errorText(error)}`,
        500,
      );
    }
    const { name, hostKey } = this.identity;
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
    const facts = this.readContext();
    const used = members?.usedTokens();
    return this.load()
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
    const own = this.load().get(id);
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
      unreachableIssuer: isInformed ? null : certifiedNameOf(this.#context, issuer),
    };
  }

  /** Returns whether a member has redeemed a hand-over token under the current password. */
  isSuccessor(name: PeerName): boolean {
    const { members } = this.#context;
    const keyId = members?.store.acceptedKeyOf(name)?.keyId;
    return this.load()
      .list()
      .some(
        ({ handsOver, lastKeyId = null, epoch }) =>
          handsOver && lastKeyId === keyId && epoch === members?.tokenEpoch,
      );
  }

  readContext(): JoinTokenContext {
    const { members, env } = this.#context;
    return {
      wallMs: env.clock.wallMs(),
      epoch: members?.tokenEpoch ?? '',
      caKey: members?.caKey ?? null,
      revokedIds: members?.store.revokedTokens ?? new Set(),
    };
  }

  /** @throws If the file cannot be read. */
  load(): JoinTokenRegistry {
    this.#tokens ??= new JoinTokenRegistry(this.#file.load() ?? [], this.#context.env.random);
    return this.#tokens;
  }

  /** Replaces the stored tokens. Returns false, and keeps the tokens on disk, if that fails. */
  save(tokens: readonly IssuedJoinToken[]): boolean {
    const { log, random } = this.#context.env;
    try {
      this.#file.replaceSync([...tokens]);
      this.#tokens = new JoinTokenRegistry(tokens, random);
      return true;
    } catch (error) {
      log.error('failed to record the use of a join token', { error: errorText(error) });
      this.#tokens = null;
      return false;
    }
  }

  /** Reports the tokens that a password change has ended. On Kubernetes, no command reports it. */
  #logVoidedTokens(epoch: string): void {
    const before = { ...this.readContext(), epoch };
    const tokens = this.#file.peek() ?? [];
    if (!tokens.some((token) => getTokenState(token, before) === 'valid')) return;
    this.#context.env.log.warn('the password change has revoked the join tokens of this host');
  }

  #listMembersOf(token: UsedJoinToken | undefined): string[] {
    return [...(token?.hosts ?? [])]
      .filter((name) => this.#context.members?.store.holderOf(name))
      .map((name) => certifiedNameOf(this.#context, name));
  }
}
