/**
 * Exchanges a join token for a certificate while this host's router is running. `weave join` uses
 * this service to promote a worker host to an admin, or to readmit a host that was removed or that
 * trusts a different CA key. A VM that was cloned from a worker also uses the service
 * automatically, to get a certificate for its new host key.
 */
import { readJoinHistory, saveJoinHistory } from '../../lib/api/join/io/join-history.js';
import {
  getRoleAfterJoin,
  type PendingJoin,
  type ReusableToken,
} from '../../lib/api/join/io/pending-join.js';
import { redeemJoinToken, requestJoin } from '../../lib/api/join/io/redeem-join-token.js';
import {
  type JoinReply,
  type JoinRequest,
  STATUS_BY_TRANSIENT_JOIN_ERROR,
} from '../../lib/api/join/join-endpoints.js';
import { INVALID_JOIN_TOKEN_MESSAGE, parseJoinToken } from '../../lib/api/join/token.js';
import { equalBytes, fromHex, toHex } from '../../lib/core/bytes.js';
import { computeHostId } from '../../lib/core/crypto/host-key.js';
import type { Env } from '../../lib/core/env.js';
import { errorCode, errorText, RequestError, WeaveError } from '../../lib/core/errors.js';
import { DEFAULT_MESH_PORT } from '../../lib/core/mesh-ports.js';
import {
  getTargetPortOrDefault,
  parseTargetAddress,
  replaceTargetPort,
} from '../../lib/core/peer-target-address.js';
import type { NetworkMembership } from '../../mesh/members/network-membership.js';
import { decodeTrustRecord } from '../../mesh/members/trust-record.js';
import type { MembershipStore } from './membership-store.js';

/** How long a cloned VM waits before retrying a failed request for a certificate. */
const CLONE_RETRY_MS = 15_000;
/** The delay before a restart, which lets the reply to `weave join` reach the CLI. */
const RESTART_DELAY_MS = 100;

export interface RejoinServiceOptions {
  readonly dbPrefix: string;
  /** The port on which this router listens. It is also the default port for dialling peers. */
  readonly port: number;
  /** Whether the peer name is set by the `name` option. */
  readonly isNameConfigured: boolean;
  readonly isKubernetesNode: boolean;
}

export interface RejoinServiceDeps {
  readonly env: Env;
  readonly store: MembershipStore;
  /** Adds a connection target, and immediately retries all connections that have failed. */
  readonly connect: (peer: string) => Promise<void>;
  /** Restarts the router, so that it uses the host key and peer name stored in `join`. */
  readonly restart: (join: PendingJoin) => void;
}

export class RejoinService {
  readonly #options: RejoinServiceOptions;
  readonly #deps: RejoinServiceDeps;
  #isJoining = false;
  #isStopped = false;
  #nextCloneAttemptMs = 0;

  constructor(options: RejoinServiceOptions, deps: RejoinServiceDeps) {
    this.#options = options;
    this.#deps = deps;
  }

  /** Discards the result of any join that is still in progress. */
  stop(): void {
    this.#isStopped = true;
  }

  /**
   * Implements `weave join` on a running host.
   * @throws {RequestError} If the join fails, in which case nothing on this host has changed.
   */
  async join(request: JoinRequest): Promise<JoinReply> {
    const { members } = this.#deps.store;
    if (this.#options.isKubernetesNode) {
      const text = 'this host is a Kubernetes node, which gets its password from the cluster';
      throw new RequestError('join-on-kubernetes', text, 409);
    }
    if (members === null) {
      const text =
        "Weave Net is already running on this host without encryption; run 'weave stop' first to join another network";
      throw new RequestError('join-other-network', text, 409);
    }
    if (this.#isJoining) {
      throw new RequestError('join-in-progress', 'another join is in progress; try again', 409);
    }
    this.#isJoining = true;
    try {
      return await this.#join(request, members);
    } catch (error) {
      if (!(error instanceof WeaveError) || error instanceof RequestError) throw error;
      const status = STATUS_BY_TRANSIENT_JOIN_ERROR[error.code] ?? 409;
      throw new RequestError(error.code, error.message, status);
    } finally {
      this.#isJoining = false;
    }
  }

  async #join(
    { addresses, token: text }: JoinRequest,
    members: NetworkMembership,
  ): Promise<JoinReply> {
    const { env, store, restart } = this.#deps;
    const { dbPrefix, isNameConfigured } = this.#options;
    const { name, hostKey, psk } = members;
    const token = parseJoinToken(text);
    if (token === null) throw new RequestError('join-token-invalid', INVALID_JOIN_TOKEN_MESSAGE);
    if (equalBytes(token.issuer, computeHostId(name, hostKey.publicKey))) {
      const message =
        'this host issued the token; run the command on the host that you want to add';
      throw new RequestError('join-own-token', message, 409);
    }
    const applicant = {
      name,
      isNameConfigured,
      dbPrefix,
      hasExpired: members.status === 'expired',
      isEphemeral: members.isEphemeral,
      nickname: members.nickname,
      runningNetwork: { psk },
    };
    const { join, lastJoin } = await redeemJoinToken(addresses, token, applicant, env.random);
    const { peer } = lastJoin;
    if (join.grant?.psk !== toHex(psk)) {
      throw new WeaveError('join-invalid', `${peer} sent a certificate for another network`);
    }
    if (this.#isStopped) {
      throw new WeaveError(
        'join-interrupted',
        'the router stopped during the join; run the command again',
      );
    }
    const isApplied = store.commitJoin(join);
    // A running router keeps its options, so it does not copy those of the issuer.
    const options = readJoinHistory(dbPrefix).lastJoin?.options ?? {};
    saveJoinHistory(dbPrefix, { lastJoin: { ...lastJoin, options }, unfinished: null });
    env.log.info('joined the network with a token', { issuer: peer, peer: join.name });
    await this.#connect(peer);
    if (!isApplied) setTimeout(() => this.#isStopped || restart(join), RESTART_DELAY_MS);
    const isAdmin = getRoleAfterJoin(dbPrefix, join) === 'admin';
    return { peer, isAdmin, newName: join.isRenamed ? join.name : null };
  }

  /**
   * Requests a certificate if this host has none, as happens when a worker VM is cloned. Does
   * nothing unless a reusable join token is stored. Call this periodically. The returned promise
   * never rejects.
   */
  async certifyClone(): Promise<void> {
    const { env, store } = this.#deps;
    const { members, reusableToken } = store;
    if (members?.status !== 'uncertified' || reusableToken === null) return;
    if (this.#isJoining || env.clock.nowMs() < this.#nextCloneAttemptMs) return;
    this.#nextCloneAttemptMs = Infinity;
    try {
      await this.#redeemReusableToken(reusableToken, members);
    } catch (error) {
      // Keep the join token even if it was rejected. Rejections are not authenticated, so an
      // attacker could have forged this one.
      const fields = { code: errorCode(error), error: errorText(error) };
      env.log.warn('failed to get a certificate with the stored join token; retrying', fields);
    }
    this.#nextCloneAttemptMs = env.clock.nowMs() + CLONE_RETRY_MS;
  }

  async #redeemReusableToken(stored: ReusableToken, members: NetworkMembership): Promise<void> {
    const { env } = this.#deps;
    const { name, hostKey, psk } = members;
    const token = parseJoinToken(stored.token);
    if (token === null) throw new WeaveError('join-token-invalid', INVALID_JOIN_TOKEN_MESSAGE);
    const identity = { name, hostKey, nickname: members.nickname, runningNetwork: { psk } };
    const { grant } = (await requestJoin([stored.issuerAddress], token, identity, env.random))
      .secrets;
    if (this.#isStopped) return;
    // This join is automatic rather than requested by the operator, so it must not change which CA
    // key this host trusts. The certificate is verified like any record received from a peer.
    if (grant?.caKey !== members.caKey) {
      throw new WeaveError(
        'join-invalid',
        `${stored.issuerAddress} uses a different network password`,
      );
    }
    members.receive([decodeTrustRecord(fromHex(grant.certificate))], 'local');
    env.log.info('received a certificate with the stored join token', {
      issuer: stored.issuerAddress,
    });
    await this.#connect(stored.issuerAddress);
  }

  /** Connects to the host that issued the join token, on the same port as the join request. */
  #connect(peer: string): Promise<void> {
    const port = getTargetPortOrDefault(parseTargetAddress(peer), DEFAULT_MESH_PORT);
    return this.#deps.connect(port === this.#options.port ? peer : replaceTargetPort(peer, port));
  }
}
