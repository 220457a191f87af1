/**
 * Forwards queries for names that are not ours to the host's resolvers. The best resolver is asked
 * first, the next one if it is slow or answers with an error; the first good answer is used, as it
 * is, except for its id, and unless it is too long for the client.
 * Source: docs/reference/weavedns.md 9, 13 (11, 12).
 *
 *   query ──> server 1 … 1 s … server 2 … 1 s … server 1 again …  until 5 s
 */
import { setMaxListeners } from 'node:events';
import { setTimeout as delay } from 'node:timers/promises';
import type { Clock } from '../../core/clock.js';
import { errorCode } from '../../core/errors.js';
import type { Random } from '../../core/random.js';
import { randomBelow } from '../../core/random.js';
import type { DnsCounters, UpstreamFailure } from '../dns-counters.js';
import { HEADER_BYTES, MIN_UDP_BYTES, RCODES, type Rcode } from '../parse-query.js';
import type { Upstreams } from '../upstreams.js';
import { queryUpstream, questionEnd, type Transport } from './query-upstream.js';

/** Pending queries; more are refused. */
const MAX_PENDING = 1024;
const MAX_PENDING_PER_CLIENT = 256;
/** If a resolver has not answered by then, the next one is asked as well. */
const PATIENCE_MS = 1000;
const DNS_PORT = 53;
const TC = 0x02;

export interface ForwarderOptions {
  /** Timeout for one resolver. */
  readonly timeoutMs: number;
  readonly port?: number;
}

export interface ForwarderModules {
  readonly upstreams: Upstreams;
  readonly counters: DnsCounters;
  readonly clock: Clock;
  readonly random: Random;
}

export interface Forwarded {
  readonly client: string;
  readonly transport: Transport;
  /** The largest answer that the client accepts over UDP. */
  readonly limitBytes: number;
}

export class Forwarder {
  readonly #options: ForwarderOptions;
  readonly #modules: ForwarderModules;
  /** The client of each pending query. BOUNDED by MAX_PENDING. */
  readonly #pending = new Map<AbortController, string>();
  #closed = false;

  constructor(options: ForwarderOptions, modules: ForwarderModules) {
    this.#options = options;
    this.#modules = modules;
  }

  /**
   * @param query complete and well-formed.
   * @returns the answer with the id of the query, or what to tell the client instead.
   */
  async forward(query: Buffer, forwarded: Forwarded): Promise<Buffer | Rcode> {
    const { counters } = this.#modules;
    const mine = [...this.#pending.values()].filter((client) => client === forwarded.client);
    const isFull = this.#pending.size >= MAX_PENDING || mine.length >= MAX_PENDING_PER_CLIENT;
    if (isFull || this.#closed) {
      counters.upstreamFailed('overload');
      return 'REFUSED';
    }
    counters.forwarded();
    const abort = new AbortController();
    this.#pending.set(abort, forwarded.client);
    try {
      const answer = await this.#ask(query, forwarded, abort.signal);
      return answer === null ? 'SERVFAIL' : fitted(answer, query, forwarded);
    } finally {
      this.#pending.delete(abort);
      abort.abort();
    }
  }

  /**
   * Sends a probe that shows whether the server forwards our queries back to us.
   * @returns whether the server said if the name exists.
   */
  async probe(address: string, query: Buffer): Promise<boolean> {
    try {
      const { signal } = new AbortController();
      const rcode = rcodeOf(await this.#exchange(query, address, 'udp', signal));
      return rcode === RCODES.NOERROR || rcode === RCODES.NXDOMAIN;
    } catch {
      return false;
    }
  }

  /** Pending queries end without an answer. */
  close(): void {
    this.#closed = true;
    for (const abort of this.#pending.keys()) abort.abort();
  }

  #exchange(query: Buffer, address: string, transport: Transport, signal: AbortSignal) {
    const { timeoutMs, port = DNS_PORT } = this.#options;
    // A new id per server: whoever sees one query must not be able to forge answers to the others.
    const own = Buffer.from(query);
    own.writeUInt16BE(randomBelow(this.#modules.random, 0x10000), 0);
    return queryUpstream(own, { address, port, transport, timeoutMs, signal });
  }

  /** The first good answer, else the first error response, else null. */
  async #ask(query: Buffer, forwarded: Forwarded, signal: AbortSignal): Promise<Buffer | null> {
    const { upstreams, clock } = this.#modules;
    // Each attempt adds a listener, and there are two rounds of servers with a retry each.
    setMaxListeners(0, signal);
    const once = upstreams.order(clock.nowMs());
    // Each server is asked twice, since a datagram may get lost.
    let left = [...once, ...once];
    let second: Buffer | null = null;
    const running = new Map<number, Promise<{ key: number; answer: Buffer | null }>>();
    while (left.length + running.size > 0 && !signal.aborted) {
      const [server, ...others] = left;
      const patience: Promise<null>[] = [];
      if (server !== undefined) {
        const key = left.length;
        const attempt = this.#askOne(query, server, forwarded, signal);
        running.set(
          key,
          attempt.then((answer) => ({ key, answer })),
        );
        patience.push(delay(PATIENCE_MS, null, { signal }).catch(() => null));
        left = others;
      }
      const first = await Promise.race([...running.values(), ...patience]);
      if (first === null) {
        if (server !== undefined) upstreams.noteSlow(server, clock.nowMs());
        continue;
      }
      running.delete(first.key);
      if (first.answer === null) continue;
      if (!isNoHelp(first.answer)) return first.answer;
      second ??= first.answer;
      // A server that has answered with an error would give the same answer again.
      if (left.length <= once.length) left = [];
    }
    return second;
  }

  /** @returns null if it failed. */
  async #askOne(
    query: Buffer,
    server: string,
    { transport, limitBytes }: Forwarded,
    signal: AbortSignal,
  ): Promise<Buffer | null> {
    const { upstreams, clock } = this.#modules;
    try {
      const answer = await this.#exchange(query, server, transport, signal);
      upstreams.noteAnswer(server);
      const isCut = transport === 'udp' && ((answer[2] as number) & TC) !== 0;
      if (!isCut || limitBytes <= MIN_UDP_BYTES) return answer;
      // The server truncates UDP answers to less than this client accepts.
      return await this.#exchange(query, server, 'tcp', signal).catch(() => answer);
    } catch (error) {
      if (signal.aborted) return null;
      this.#modules.counters.upstreamFailed(failureOf(error));
      upstreams.noteFailure(server, clock.nowMs());
      return null;
    }
  }
}

function failureOf(error: unknown): UpstreamFailure {
  const code = errorCode(error);
  if (code === 'upstream-timeout') return 'timeout';
  return code === 'upstream-malformed' ? 'malformed' : 'unreachable';
}

const rcodeOf = (answer: Buffer): number => (answer[3] as number) & 15;

/** True for errors after which another server should be asked. */
function isNoHelp(answer: Buffer): boolean {
  const rcode = rcodeOf(answer);
  return rcode === RCODES.SERVFAIL || rcode === RCODES.REFUSED || rcode === RCODES.NOTIMP;
}

/** With the client's id. If it is too long for the client, an empty answer with TC. */
function fitted(answer: Buffer, query: Buffer, { transport, limitBytes }: Forwarded): Buffer {
  const isTooLong = transport === 'udp' && answer.length > limitBytes;
  const hasQuestion = answer.readUInt16BE(4) === 1;
  const keptBytes = hasQuestion ? questionEnd(answer) : HEADER_BYTES;
  const out = isTooLong ? answer.subarray(0, keptBytes) : answer;
  query.copy(out, 0, 0, 2);
  if (isTooLong) {
    out[2] = (out[2] as number) | TC;
    // The header must say that no records follow, and no question unless it was kept.
    out.fill(0, hasQuestion ? 6 : 4, HEADER_BYTES);
  }
  return out;
}
