/**
 * Exchanges a join token for a certificate while this host's router is running. `weave join` uses
 * this service to promote a worker host to an admin, or to readmit a host that was removed or that
 * trusts a different CA key. Two kinds of host use the service automatically, with a stored token:
 * an ephemeral host that has expired, and a VM that was cloned from a worker.
 */
import {
  getRoleAfterJoin,
  type ReusableToken,
  readJoinHistory,
  saveJoinHistory,
} from '../../lib/api/join/io/join-files.ts';
import {
  type JoinApplicant,
  redeemJoinToken,
  requestJoin,
} from '../../lib/api/join/io/redeem-join-token.ts';
import {
  type JoinReply,
  type JoinRequest,
  STATUS_BY_TRANSIENT_JOIN_ERROR,
} from '../../lib/api/join/join-endpoints.ts';
import { INVALID_JOIN_TOKEN_MESSAGE, parseJoinToken } from '../../lib/api/join/token.ts';
import { decodeHex, equalBytes } from '../../lib/core/bytes.ts';
import { computeHostId } from '../../lib/core/crypto/host-key.ts';
import { errorFields, RequestError, WeaveError } from '../../lib/core/errors.ts';
import { DEFAULT_MESH_PORT } from '../../lib/core/mesh-ports.ts';
import {
  getTargetPortOrDefault,
  parseTargetAddress,
  replaceTargetPort,
} from '../../lib/core/peer-target-address.ts';
import type { JoinGrant } from '../../mesh/members/membership-types.ts';
import type { NetworkMembership } from '../../mesh/members/network-membership.ts';
import { decodeTrustRecord } from '../../mesh/members/trust-record.ts';
import type { MembershipContext } from './context.ts';

/** How long to wait before redeeming the stored token again. */
const RETRY_MS = 15_000;
/** The delay before a restart, which lets the reply to `weave join` reach the CLI. */
const RESTART_DELAY_MS = 100;

/** The router's operations that put a join into effect. */
export interface RejoiningRouter {
  readonly peerCommands: { connect(peers: readonly string[], replace: boolean): Promise<unknown> };
  /** Restarts the router, so that it uses the host key and peer name of the pending join. */
  readonly changeIdentity: (change: { type: 'joined'; isRenamed: boolean }) => void;
}

export class RejoinService {
  readonly #context: MembershipContext;
  readonly #router: RejoiningRouter;
  #isJoining = false;
  #isStopped = false;
  #nextAttemptMs = 0;
  /** The latest attempt with the stored token. It never rejects. */
  #attempt: Promise<void> = Promise.resolve();

  constructor(context: MembershipContext, router: RejoiningRouter) {
    this.#context = context;
    this.#router = router;
    // This discards the result of any join that is still in progress.
    context.scope.add('rejoining', () => {
      this.#isStopped = true;
    });
  }

  /**
   * Implements `weave join` on a running host.
   * @throws {RequestError} If the join fails, in which case nothing on this host has changed.
   */
  async join(request: JoinRequest): Promise<JoinReply> {
    const { config, members } = this.#context;
    if (config.kubernetes !== null) {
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
      await this.#attempt;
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
    former?: JoinApplicant['former'],
  ): Promise<JoinReply> {
    const { config, env, membershipStore } = this.#context;
    const { dbPrefix } = config;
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
      isNameConfigured: config.name !== null,
      dbPrefix,
      hasExpired: members.status === 'expired',
      isEphemeral: members.isEphemeral,
      nickname: members.nickname,
      runningNetwork: { psk },
      former,
    };
    const { join, lastJoin } = await redeemJoinToken(addresses, token, applicant, env.random);
    const peer = lastJoin.peer as string;
    if (join.grant?.psk !== psk.toHex()) {
      throw new WeaveError('join-invalid', `${peer} sent a certificate for another network`);
    }
    if (former !== undefined) assertSameCaKey(join.grant, members, peer);
    if (this.#isStopped) {
      throw new WeaveError(
        'join-interrupted',
        'the router stopped during the join; run the command again',
      );
    }
    const isApplied = membershipStore.commitJoin(join);
    // A running router keeps its options, so it does not copy those of the issuer.
    const options = readJoinHistory(dbPrefix).lastJoin?.options ?? {};
    saveJoinHistory(dbPrefix, { lastJoin: { ...lastJoin, options }, unfinished: null });
    env.log.info('joined the network with a token', { issuer: peer, peer: join.name });
    await this.#connect(peer);
    const restart = () =>
      this.#router.changeIdentity({ type: 'joined', isRenamed: join.isRenamed });
    if (!isApplied) setTimeout(() => this.#isStopped || restart(), RESTART_DELAY_MS);
    const isAdmin = getRoleAfterJoin(dbPrefix, join) === 'admin';
    return { peer, isAdmin, newName: join.isRenamed ? join.name : null };
  }

  /** Whether this host has expired, or has no certificate because it is a clone. */
  get lacksCertificate(): boolean {
    const { members } = this.#context;
    return members?.isAdmin === false && ['expired', 'uncertified'].includes(members.status);
  }

  /**
   * Redeems the stored join token. A host that was removed never does. Call this periodically while
   * `lacksCertificate`.
   */
  poll(): void {
    const { env, members, membershipStore } = this.#context;
    const { reusableToken } = membershipStore;
    if (members === null || reusableToken === null || !this.lacksCertificate) return;
    if (this.#isJoining || env.clock.nowMs() < this.#nextAttemptMs) return;
    this.#nextAttemptMs = Infinity;
    this.#attempt = this.#redeemStoredToken(reusableToken, members);
  }

  async #redeemStoredToken(stored: ReusableToken, members: NetworkMembership): Promise<void> {
    const { env } = this.#context;
    try {
      if (members.status === 'expired') {
        const former = { hostKey: members.hostKey, certificate: decodeHex(stored.certificate) };
        await this.#join(
          { addresses: [stored.issuerAddress], token: stored.token },
          members,
          former,
        );
      } else await this.#certifyClone(stored, members);
    } catch (error) {
      // Keep the join token even if it was rejected. Rejections are not authenticated, so an
      // attacker could have forged this one.
      env.log.warn(
        'failed to get a certificate with the stored join token; retrying',
        errorFields(error),
      );
    }
    this.#nextAttemptMs = env.clock.nowMs() + RETRY_MS;
  }

  async #certifyClone(stored: ReusableToken, members: NetworkMembership): Promise<void> {
    const { env } = this.#context;
    const { name, hostKey, psk } = members;
    const token = parseJoinToken(stored.token);
    if (token === null) throw new WeaveError('join-token-invalid', INVALID_JOIN_TOKEN_MESSAGE);
    const identity = { name, hostKey, nickname: members.nickname, runningNetwork: { psk } };
    const { grant } = (await requestJoin([stored.issuerAddress], token, identity, env.random))
      .secrets;
    if (this.#isStopped) return;
    assertSameCaKey(grant, members, stored.issuerAddress);
    this.#context.membershipStore.reusableToken = { ...stored, certificate: grant.certificate };
    members.receive([decodeTrustRecord(decodeHex(grant.certificate))], 'local');
    env.log.info('received a certificate with the stored join token', {
      issuer: stored.issuerAddress,
    });
    await this.#connect(stored.issuerAddress);
  }

  /** Connects to the member through which this host joined, on the port of the join request. */
  async #connect(peer: string): Promise<void> {
    const { config, runner } = this.#context;
    const port = getTargetPortOrDefault(parseTargetAddress(peer), DEFAULT_MESH_PORT);
    const target = port === config.port ? peer : replaceTargetPort(peer, port);
    await this.#router.peerCommands.connect([target], false);
    // Immediately retry all connections that have failed.
    runner.handleNetworkChange(new Set());
  }
}

/** Checks the result of a join that no operator requested, which must not change the CA key. */
function assertSameCaKey(
  grant: JoinGrant | null,
  { caKey }: NetworkMembership,
  issuer: string,
): asserts grant is JoinGrant {
  if (grant?.caKey === caKey) return;
  throw new WeaveError('join-invalid', `${issuer} uses a different network password`);
}
