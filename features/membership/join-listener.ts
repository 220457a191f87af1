/**
 * Serves the connections of joining hosts on the mesh port. It limits their rate, and then runs the
 * join protocol (lib/api/join/exchange.ts), or forwards it to the admin that issued the token.
 */

import {
  JOIN_GREETING,
  JoinExchange,
  readIssuerId,
  runJoinResponder,
} from '../../lib/api/join/exchange.ts';
import { concatBytes } from '../../lib/core/bytes.ts';
import { computeHostId } from '../../lib/core/crypto/host-key.ts';
import { derive, type Fact } from '../../lib/core/facts.ts';
import { RateLimitedLog } from '../../lib/core/log.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type {
  JoinClientConnection,
  JoinClientHandler,
  JoinProtocol,
} from '../../mesh/io/mesh-runner.ts';
import { AcceptRateLimiter } from '../../mesh/peer/accept-rate-limiter.ts';
import type { MembershipContext } from './context.ts';
import type { JoinAdmission } from './join-admission.ts';
import { JoinForwarder } from './join-forwarder.ts';
import { certifiedNameOf } from './member-directory.ts';

/**
 * The time limit for a client to complete the join protocol. Because new attempts are also
 * rate-limited, this timeout bounds the number of joins in progress.
 */
const EXCHANGE_TIMEOUT_MS = 10_000;
const SYNC_POLL_MS = 100;

interface QueuedJoinConnection {
  readonly connection: JoinClientConnection;
  /**
   * Starts the join protocol on this connection. `early` holds the bytes that the client sent while
   * it was waiting.
   */
  readonly start: (early: Uint8Array) => void;
}

export class JoinListener {
  readonly counters = { 'hosts-joined-by-token': 0, 'join-attempts-refused': 0 };
  readonly #context: MembershipContext;
  readonly #admission: JoinAdmission;
  /** A rate-limited log for events that unauthenticated clients can trigger. */
  readonly #log: RateLimitedLog;
  /**
   * Rate-limits join attempts, because each costs about 1 ms of CPU time even with an invalid
   * token. Forwarded joins have their own limit, because a member can forge their source addresses.
   */
  readonly #rateLimiters = { direct: new AcceptRateLimiter(), forwarded: new AcceptRateLimiter() };
  readonly #forwarder: JoinForwarder;
  /** The other admins, by host ID in hex. */
  readonly #otherAdmins: Fact<ReadonlyMap<string, PeerName>>;
  /**
   * Join connections that the rate limiter has not let through yet, by connection ID. BOUNDED by
   * the size of the rate limiter's queue.
   */
  readonly #queuedConnections = new Map<number, QueuedJoinConnection>();
  #nextConnId = 0;
  #acceptTimer: NodeJS.Timeout | undefined;

  constructor(context: MembershipContext, admission: JoinAdmission) {
    const { env, members, mesh } = context;
    this.#context = context;
    this.#admission = admission;
    this.#log = new RateLimitedLog(env);
    this.#forwarder = new JoinForwarder(
      mesh,
      (connection, forwarder) => this.#acceptConnection(connection, forwarder),
      env.random,
    );
    this.#otherAdmins = derive(() => {
      const admins = members
        ?.list()
        .filter(({ name, isAdmin }) => isAdmin && name !== members.name);
      return new Map(
        admins?.map(({ name, publicKey }) => [computeHostId(name, publicKey).toHex(), name]),
      );
    });
  }

  /**
   * The handler for join requests. They arrive on the same TCP port as peer connections and are
   * recognised by their first bytes, `JOIN_GREETING`.
   */
  get protocol(): JoinProtocol {
    return { greeting: JOIN_GREETING, open: (connection) => this.#acceptConnection(connection) };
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
      const issuer =
        forwarder === undefined ? this.#otherAdmins.value.get(issuerId.toHex()) : undefined;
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
    return this.#otherAdmins.value.size > 0;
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
    const via = forwarder === undefined ? '' : ` via ${certifiedNameOf(this.#context, forwarder)}`;
    const remoteAddr = `${connection.remoteAddr}${via}`;
    const issuer = this.#admission.createIssuer(remoteAddr);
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
}
