/**
 * Lets new hosts join by a token: issues tokens, keeps them on disk, and answers hosts that call on
 * the mesh's port. See api/join-exchange.ts.
 */
import { z } from 'zod';
import { StateFile } from '../../api/host-resources.js';
import {
  answerHost,
  JOIN_GREETING,
  JoinExchange,
  type JoinIdentity,
  type JoinIssuer,
  JoinRefusal,
  type NetworkSecrets,
} from '../../api/join-exchange.js';
import { formatJoinToken } from '../../api/join-token.js';
import { fromHex } from '../../core/bytes.js';
import { hostIdOf } from '../../core/crypto/host-key.js';
import type { Env } from '../../core/env.js';
import { errorText, RequestError } from '../../core/errors.js';
import { DurableFile } from '../../core/io/durable-file.js';
import { formatPeerName } from '../../core/peer-name.js';
import { RateLimitedLog } from '../../core/rate-limited-log.js';
import type { Guest, GuestConnection, GuestProtocol } from '../../mesh/io/runner.js';
import type { Members } from '../../mesh/members/members.js';
import { AcceptGate } from '../../mesh/peer/accept-gate.js';
import { type IssuedToken, JoinTokens, type TokenLimits } from './join-tokens.js';

/** For the whole exchange. With the rate of the gate it limits how many hosts are joining. */
const PATIENCE_MS = 10_000;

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
  /** What new hosts get, if the members have no newer password. */
  readonly secrets: NetworkSecrets;
}

export interface JoinServiceDeps {
  readonly env: Env;
  /** null: the network is not encrypted. */
  readonly members: Pick<Members, 'passwordId' | 'password' | 'letIn'> | null;
}

interface Waiting {
  readonly connection: GuestConnection;
  /** Begins the exchange. @param early what the host has sent so far */
  readonly start: (early: Uint8Array) => void;
}

export class JoinService {
  readonly #options: JoinServiceOptions;
  readonly #deps: JoinServiceDeps;
  /** For what every stranger can cause. */
  readonly #log: RateLimitedLog;
  readonly #file: DurableFile<IssuedToken[]>;
  #tokens: JoinTokens | null = null;
  /** An attempt takes a millisecond of processor time, whether the host knows the token or not. */
  readonly #gate = new AcceptGate();
  /** Hosts whose turn has not come, by number of the call. BOUNDED by the gate. */
  readonly #waiting = new Map<number, Waiting>();
  #calls = 0;
  #admission: NodeJS.Timeout | null = null;
  #joined = 0;
  #refused = 0;

  constructor(options: JoinServiceOptions, deps: JoinServiceDeps) {
    this.#options = options;
    this.#deps = deps;
    this.#log = new RateLimitedLog(deps.env);
    this.#file = new DurableFile(
      { path: `${options.dbPrefix}${StateFile.joinTokens}`, content: tokensSchema },
      deps.env,
    );
  }

  get counters(): Readonly<Record<string, number>> {
    return { 'hosts-joined-by-token': this.#joined, 'join-attempts-refused': this.#refused };
  }

  /** For the runner of the mesh. */
  get protocol(): GuestProtocol {
    return { greeting: JOIN_GREETING, open: (connection) => this.#open(connection) };
  }

  /** @throws {RequestError} if the token cannot be stored: it would not outlive a restart. */
  issue(limits: TokenLimits): { token: string; expiresMs: number } {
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
        `cannot store the token: ${errorText(error)}`,
        500,
      );
    }
    const { name, hostKey } = this.#options.identity;
    const issuer = hostIdOf(name, hostKey.publicKey);
    return { token: formatJoinToken({ ...token, issuer }), expiresMs: wallMs + limits.validMs };
  }

  #load(): JoinTokens {
    this.#tokens ??= new JoinTokens(this.#file.load() ?? [], this.#deps.env.random);
    return this.#tokens;
  }

  #open(connection: GuestConnection): Guest {
    const { remoteAddr } = connection;
    const connId = this.#calls++;
    const timer = setTimeout(() => connection.close(), PATIENCE_MS);
    let serve: ((chunk: Uint8Array) => void) | null = null;
    const start = (early: Uint8Array): void => {
      serve = this.#receive(connection);
      if (early.length > 0) serve(early);
    };
    this.#waiting.set(connId, { connection, start });
    const rejected = this.#gate.add({ connId, remoteAddr, localAddr: '' });
    if (rejected !== null) {
      this.#refused++;
      this.#waiting.get(rejected.connId)?.connection.close();
      this.#waiting.delete(rejected.connId);
    }
    this.#admit();
    return {
      handleBytes: (chunk) => {
        if (serve !== null) serve(chunk);
        else if (!this.#gate.hold(connId, chunk)) connection.close();
      },
      handleClosed: () => {
        clearTimeout(timer);
        this.#gate.remove(connId);
        this.#waiting.delete(connId);
      },
    };
  }

  /** Starts the exchange with those whose turn it is. */
  #admit(): void {
    const nowMs = this.#deps.env.clock.nowMs();
    if (this.#admission !== null) clearTimeout(this.#admission);
    this.#admission = null;
    for (let next = this.#gate.take(nowMs); next !== null; next = this.#gate.take(nowMs)) {
      const { connId } = next.caller;
      const waiting = this.#waiting.get(connId);
      this.#waiting.delete(connId);
      waiting?.start(next.early);
    }
    const next = this.#gate.nextTimeout(nowMs);
    if (next === null) return;
    this.#admission = setTimeout(() => this.#admit(), Math.ceil(next.atMs - nowMs)).unref();
  }

  /** @returns what takes the bytes of the host. */
  #receive(connection: GuestConnection): (chunk: Uint8Array) => void {
    const { clock, random } = this.#deps.env;
    const { remoteAddr } = connection;
    const { identity } = this.#options;
    const issuer: JoinIssuer = {
      identity,
      find: (id) => this.#find(id),
      letIn: (id, host) => this.#letIn(id, host, remoteAddr),
    };
    const exchange = new JoinExchange(answerHost(issuer, random));
    return (chunk) => {
      if (exchange.result !== null) return;
      connection.write(exchange.handleBytes(chunk));
      if (exchange.result === null) return;
      connection.close();
      if (exchange.result === 'joined') {
        this.#joined++;
        this.#gate.welcome(remoteAddr, clock.nowMs());
        return;
      }
      this.#refused++;
      const text = 'refused a host that asked to join with a token';
      this.#log.info('refused', text, { remoteAddr }, clock.nowMs());
    };
  }

  #find(id: Uint8Array): Uint8Array | JoinRefusal {
    const { members } = this.#deps;
    const { clock } = this.#deps.env;
    try {
      const token = this.#load().find(id, clock.wallMs(), members?.passwordId ?? '');
      return typeof token === 'number' ? token : fromHex(token.secret);
    } catch (error) {
      // Whoever calls must not be able to end the router, whatever the disk says.
      const text = 'cannot read the join tokens';
      this.#log.warn('unreadable', text, { error: errorText(error) }, clock.nowMs());
      return JoinRefusal.unknownToken;
    }
  }

  /** The use is stored first, so that a crash gives no further one. */
  #letIn(
    id: Uint8Array,
    { name, publicKey }: Parameters<JoinIssuer['letIn']>[1],
    remoteAddr: string,
  ): ReturnType<JoinIssuer['letIn']> {
    const { members } = this.#deps;
    const { log } = this.#deps.env;
    // The answer to the first message may be seconds old.
    const refusal = this.#find(id);
    if (typeof refusal === 'number') return refusal;
    const tokens = this.#load();
    tokens.use(id);
    try {
      this.#file.replaceSync([...tokens.list()]);
    } catch (error) {
      log.error('cannot store the use of a join token', { error: errorText(error) });
      // What is on disk counts.
      this.#tokens = null;
      return JoinRefusal.unsaved;
    }
    members?.letIn(name, publicKey);
    log.info('a host has joined with a token', { peer: formatPeerName(name), remoteAddr });
    const { password, options } = this.#options.secrets;
    return { password: members?.password() ?? password, options };
  }
}
