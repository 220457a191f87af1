/**
 * Lets new hosts join with a token. This service issues and stores tokens, and handles join
 * requests on the mesh port. The protocol is in api/join-exchange.ts.
 */
import { z } from 'zod';
import { StateFileName } from '../../api/host-resources.js';
import {
  JOIN_GREETING,
  JoinExchange,
  type JoinIdentity,
  JoinRejectionCode,
  type JoinTokenIssuer,
  type NetworkSecrets,
  runJoinResponder,
} from '../../api/join-exchange.js';
import { formatJoinToken } from '../../api/join-token.js';
import { fromHex } from '../../core/bytes.js';
import { computeHostId } from '../../core/crypto/host-key.js';
import type { Env } from '../../core/env.js';
import { errorText, RequestError } from '../../core/errors.js';
import { DurableFile } from '../../core/io/durable-file.js';
import { formatPeerName } from '../../core/peer-name.js';
import { RateLimitedLog } from '../../core/rate-limited-log.js';
import type {
  JoinClientConnection,
  JoinClientHandler,
  JoinProtocol,
} from '../../mesh/io/runner.js';
import type { NetworkMembership } from '../../mesh/members/members.js';
import { AcceptRateLimiter } from '../../mesh/peer/accept-gate.js';
import { type IssuedJoinToken, type JoinTokenLimits, JoinTokenRegistry } from './join-tokens.js';

/**
 * The time limit for a client to complete the join protocol. Because new attempts are also
 * rate-limited, this timeout bounds the number of joins in progress.
 */
const EXCHANGE_TIMEOUT_MS = 10_000;

const tokensSchema = z.array(
  z.object({
    id: z.string(),
    secret: z.string(),
    issuedMs: z.number(),
    expiresMs: z.number(),
    usesLeft: z.number().int().nullable(),
    passwordId: z.string(),
  }),
);

export interface JoinServiceOptions {
  readonly dbPrefix: string;
  readonly identity: JoinIdentity;
  /**
   * The network password and options that are sent to joining hosts. If the member list holds a
   * newer password, that password is sent instead.
   */
  readonly secrets: NetworkSecrets;
}

export interface JoinServiceDeps {
  readonly env: Env;
  /** The member list, or null if the network is not encrypted. */
  readonly members: Pick<NetworkMembership, 'passwordId' | 'password' | 'admit'> | null;
}

interface Waiting {
  readonly connection: JoinClientConnection;
  /**
   * Starts the join protocol on this connection. `early` holds the bytes that the client sent while
   * it was waiting.
   */
  readonly start: (early: Uint8Array) => void;
}

export class JoinService {
  readonly #options: JoinServiceOptions;
  readonly #deps: JoinServiceDeps;
  /** A rate-limited log for events that unauthenticated clients can trigger. */
  readonly #log: RateLimitedLog;
  readonly #file: DurableFile<IssuedJoinToken[]>;
  #tokens: JoinTokenRegistry | null = null;
  /**
   * Rate-limits join attempts, because each costs about 1 ms of CPU time even with an invalid
   * token.
   */
  readonly #rateLimiter = new AcceptRateLimiter();
  /**
   * Join connections that the rate limiter has not let through yet, by connection ID. BOUNDED by
   * the size of the rate limiter's queue.
   */
  readonly #waiting = new Map<number, Waiting>();
  #nextConnId = 0;
  #acceptTimer: NodeJS.Timeout | null = null;
  #joined = 0;
  #refused = 0;

  constructor(options: JoinServiceOptions, deps: JoinServiceDeps) {
    this.#options = options;
    this.#deps = deps;
    this.#log = new RateLimitedLog(deps.env);
    this.#file = new DurableFile(
      { path: `${options.dbPrefix}${StateFileName.joinTokens}`, content: tokensSchema },
      deps.env,
    );
  }

  get counters(): Readonly<Record<string, number>> {
    return { 'hosts-joined-by-token': this.#joined, 'join-attempts-refused': this.#refused };
  }

  /**
   * The handler for join requests. They arrive on the same TCP port as peer connections and are
   * recognised by their first bytes, `JOIN_GREETING`.
   */
  get protocol(): JoinProtocol {
    return { greeting: JOIN_GREETING, open: (connection) => this.#open(connection) };
  }

  /**
   * Issues a join token and stores it on disk.
   * @throws {RequestError} If the token cannot be stored. Such a token is not handed out, because
   *   it would stop working when the router restarts.
   */
  issue(limits: JoinTokenLimits): { token: string; expiresMs: number } {
    const { members } = this.#deps;
    const { clock } = this.#deps.env;
    const wallMs = clock.wallMs();
    const tokens = this.#load();
    const token = tokens.issue(limits, wallMs, members?.passwordId ?? '');
    try {
      this.#file.replaceSync([...tokens.list()]);
    } catch (error) {
      throw new RequestError(
        'state-unwritable',
        `cannot store the join token: ${errorText(error)}`,
        500,
      );
    }
    const { name, hostKey } = this.#options.identity;
    const issuer = computeHostId(name, hostKey.publicKey);
    return { token: formatJoinToken({ ...token, issuer }), expiresMs: wallMs + limits.validMs };
  }

  #load(): JoinTokenRegistry {
    this.#tokens ??= new JoinTokenRegistry(this.#file.load() ?? [], this.#deps.env.random);
    return this.#tokens;
  }

  #open(connection: JoinClientConnection): JoinClientHandler {
    const { remoteAddr } = connection;
    const connId = this.#nextConnId++;
    const timer = setTimeout(() => connection.close(), EXCHANGE_TIMEOUT_MS);
    let serve: ((chunk: Uint8Array) => void) | null = null;
    const start = (early: Uint8Array): void => {
      serve = this.#receive(connection);
      if (early.length > 0) serve(early);
    };
    this.#waiting.set(connId, { connection, start });
    const rejected = this.#rateLimiter.add({ connId, remoteAddr, localAddr: '' });
    if (rejected !== null) {
      this.#refused++;
      this.#waiting.get(rejected.connId)?.connection.close();
      this.#waiting.delete(rejected.connId);
    }
    this.#admit();
    return {
      handleBytes: (chunk) => {
        if (serve !== null) serve(chunk);
        else if (!this.#rateLimiter.hold(connId, chunk)) connection.close();
      },
      handleClosed: () => {
        clearTimeout(timer);
        this.#rateLimiter.remove(connId);
        this.#waiting.delete(connId);
      },
    };
  }

  /**
   * Starts the join protocol on as many waiting connections as the rate limit allows, and sets a
   * timer for the rest.
   */
  #admit(): void {
    const nowMs = this.#deps.env.clock.nowMs();
    if (this.#acceptTimer !== null) clearTimeout(this.#acceptTimer);
    this.#acceptTimer = null;
    for (
      let next = this.#rateLimiter.take(nowMs);
      next !== null;
      next = this.#rateLimiter.take(nowMs)
    ) {
      const { connId } = next.caller;
      const waiting = this.#waiting.get(connId);
      this.#waiting.delete(connId);
      waiting?.start(next.early);
    }
    const next = this.#rateLimiter.nextTimeout(nowMs);
    if (next === null) return;
    this.#acceptTimer = setTimeout(() => this.#admit(), Math.ceil(next.atMs - nowMs)).unref();
  }

  /**
   * Starts the server side of the join protocol for a connection. Returns the function that handles
   * the bytes received on that connection.
   */
  #receive(connection: JoinClientConnection): (chunk: Uint8Array) => void {
    const { clock, random } = this.#deps.env;
    const { remoteAddr } = connection;
    const { identity } = this.#options;
    const issuer: JoinTokenIssuer = {
      identity,
      find: (id) => this.#find(id),
      admit: (id, host) => this.#admitHost(id, host, remoteAddr),
    };
    const exchange = new JoinExchange(runJoinResponder(issuer, random));
    return (chunk) => {
      if (exchange.result !== null) return;
      connection.write(exchange.handleBytes(chunk));
      if (exchange.result === null) return;
      connection.close();
      if (exchange.result === 'joined') {
        this.#joined++;
        this.#rateLimiter.refundToken(remoteAddr, clock.nowMs());
        return;
      }
      this.#refused++;
      const text = 'rejected a request to join the network with a token';
      this.#log.info('refused', text, { remoteAddr }, clock.nowMs());
    };
  }

  #find(id: Uint8Array): Uint8Array | JoinRejectionCode {
    const { members } = this.#deps;
    const { clock } = this.#deps.env;
    try {
      const token = this.#load().find(id, clock.wallMs(), members?.passwordId ?? '');
      return typeof token === 'number' ? token : fromHex(token.secret);
    } catch (error) {
      // Catch disk errors, so that a remote client cannot crash the router.
      const text = 'cannot read the join tokens';
      this.#log.warn('unreadable', text, { error: errorText(error) }, clock.nowMs());
      return JoinRejectionCode.unknownToken;
    }
  }

  /**
   * Admits a host that has presented a valid join token, and returns the network password and
   * settings for it. The use of the token is saved to disk first, so that a crash cannot allow more
   * joins than the token permits.
   */
  #admitHost(
    id: Uint8Array,
    { name, publicKey }: Parameters<JoinTokenIssuer['admit']>[1],
    remoteAddr: string,
  ): ReturnType<JoinTokenIssuer['admit']> {
    const { members } = this.#deps;
    const { log } = this.#deps.env;
    // Check the token again. Since the client's first message, the token may have expired or been
    // used up by another host.
    const refusal = this.#find(id);
    if (typeof refusal === 'number') return refusal;
    const tokens = this.#load();
    tokens.use(id);
    try {
      this.#file.replaceSync([...tokens.list()]);
    } catch (error) {
      log.error('failed to record the use of a join token', { error: errorText(error) });
      // Discard the in-memory change. The tokens are reloaded from disk on next use.
      this.#tokens = null;
      return JoinRejectionCode.unsaved;
    }
    members?.admit(name, publicKey);
    log.info('host joined with a token', { peer: formatPeerName(name), remoteAddr });
    const { password, options } = this.#options.secrets;
    return { password: members?.password() ?? password, options };
  }
}
