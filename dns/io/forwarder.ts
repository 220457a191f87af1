/**
 * Forwards queries for external names to the host's resolvers. The preferred resolver is queried
 * first. If it returns an error or does not respond within one second, the next resolver is queried
 * too. Each resolver is tried at most twice.
 *
 * The first successful response is relayed to the client, with the client's query ID restored. The
 * response is truncated if it exceeds the client's size limit.
 */

import { setMaxListeners } from 'node:events';
import { setTimeout as delay } from 'node:timers/promises';
import { ByteWriter } from '../../lib/core/bytes.ts';
import type { Clock } from '../../lib/core/clock.ts';
import { errorCode } from '../../lib/core/errors.ts';
import { type Random, randomIntBelow } from '../../lib/core/random.ts';
import type { DnsCounters, DnsUpstreamFailure } from '../dns-counters.ts';
import {
  DEFAULT_DNS_UDP_PAYLOAD_BYTES,
  DNS_HEADER_BYTES,
  listRawRecords,
  OPT,
  RCODES,
  type Rcode,
} from '../parse-query.ts';
import type { UpstreamResolvers } from '../upstream-resolvers.ts';
import { PendingDnsQueries } from './pending-queries.ts';
import { type DnsTransport, findDnsQuestionEnd, queryUpstream } from './query-upstream.ts';

/** Maximum number of forwarded queries in flight. */
const MAX_PENDING = 1024;
/** How long to wait for a resolver before also querying the next one. */
const HEDGE_DELAY_MS = 1000;
const DNS_PORT = 53;
const TC = 0x02;

export interface DnsForwarderOptions {
  /** Timeout for each query to an upstream resolver. */
  readonly timeoutMs: number;
  readonly upstreamPort?: number | undefined;
}

/** The host's other DNS servers on addresses whose port 53 is redirected to this server. */
export interface OtherDnsServers {
  has(address: string): boolean;
  /** Opens a socket that skips the redirect. See `QueryUpstreamOptions.socketFd`. */
  connect(address: string, transport: DnsTransport): number;
}

export interface DnsForwarderDeps {
  readonly otherServers?: OtherDnsServers;
  readonly upstreams: UpstreamResolvers;
  readonly counters: DnsCounters;
  readonly clock: Clock;
  readonly random: Random;
}

export interface DnsClientInfo {
  readonly address: string;
  readonly transport: DnsTransport;
  /** Maximum UDP response size that the client accepts. */
  readonly maxResponseBytes: number;
}

export class DnsForwarder {
  readonly #options: DnsForwarderOptions;
  readonly #deps: DnsForwarderDeps;
  readonly #pending: PendingDnsQueries;
  readonly #closing = new AbortController();

  constructor(options: DnsForwarderOptions, deps: DnsForwarderDeps) {
    this.#options = options;
    this.#deps = deps;
    this.#pending = new PendingDnsQueries(MAX_PENDING, () =>
      deps.counters.countUpstreamFailure('overload'),
    );
    // Every pending loop probe adds a listener.
    setMaxListeners(0, this.#closing.signal);
  }

  /**
   * Forwards a well-formed query to the upstream resolvers. Returns the response to send to the
   * client. If there is no response, returns the DNS error code to send instead.
   */
  async forward(query: Buffer, forwarded: DnsClientInfo): Promise<Buffer | Rcode> {
    if (this.#closing.signal.aborted) return 'REFUSED';
    const result = await this.#pending.run(forwarded.address, async (signal) => {
      this.#deps.counters.countForwarded();
      const answer = await this.#queryResolvers(query, forwarded, signal);
      return answer === null ? 'SERVFAIL' : fitToClient(answer, query, forwarded);
    });
    return result ?? 'REFUSED';
  }

  /**
   * Sends a loop-detection probe. Returns whether the resolver answered with NOERROR or NXDOMAIN.
   */
  async sendLoopProbe(address: string, query: Buffer): Promise<boolean> {
    try {
      const { signal } = this.#closing;
      const rcode = rcodeOf(await this.#sendUpstreamQuery(query, address, 'udp', signal));
      return rcode === RCODES.NOERROR || rcode === RCODES.NXDOMAIN;
    } catch {
      return false;
    }
  }

  /** Aborts all pending queries and loop probes. */
  close(): void {
    this.#closing.abort();
    this.#pending.abort();
  }

  async #sendUpstreamQuery(
    query: Buffer,
    address: string,
    transport: DnsTransport,
    signal: AbortSignal,
  ) {
    const { otherServers } = this.#deps;
    const { timeoutMs, upstreamPort = DNS_PORT } = this.#options;
    // Use a new random ID for each attempt, so that an attacker who sees one query cannot forge
    // responses to the others.
    const attemptQuery = Buffer.from(query);
    attemptQuery.writeUInt16BE(randomIntBelow(this.#deps.random, 0x10000), 0);
    return await queryUpstream(attemptQuery, {
      address,
      port: upstreamPort,
      transport,
      timeoutMs,
      signal,
      ...(otherServers?.has(address) && { socketFd: otherServers.connect(address, transport) }),
    });
  }

  /**
   * Sends the query to the upstream resolvers, one after another, and returns the first successful
   * response. If no resolver succeeds, returns the first error response. Returns null if no
   * resolver replied at all.
   */
  async #queryResolvers(
    query: Buffer,
    forwarded: DnsClientInfo,
    signal: AbortSignal,
  ): Promise<Buffer | null> {
    const { upstreams, clock } = this.#deps;
    // Remove the limit on abort listeners. Every attempt adds a listener, and by default Node.js
    // prints a warning if there are more than ten.
    setMaxListeners(0, signal);
    const servers = upstreams.listInQueryOrder(clock.nowMs());
    // Query each server twice, in case a datagram is lost.
    let left = [...servers, ...servers];
    let errorResponse: Buffer | null = null;
    const running = new Map<number, Promise<{ key: number; answer: Buffer | null }>>();
    while (left.length + running.size > 0 && !signal.aborted) {
      const [server, ...others] = left;
      const hedgeTimer: Promise<null>[] = [];
      if (server !== undefined) {
        const key = left.length;
        const attempt = this.#queryResolver(query, server, forwarded, signal);
        running.set(
          key,
          attempt.then((answer) => ({ key, answer })),
        );
        hedgeTimer.push(delay(HEDGE_DELAY_MS, null, { signal }).catch(() => null));
        left = others;
      }
      const first = await Promise.race([...running.values(), ...hedgeTimer]);
      if (first === null) {
        if (server !== undefined) upstreams.noteSlow(server, clock.nowMs());
        continue;
      }
      running.delete(first.key);
      if (first.answer === null) continue;
      if (!isRetryableError(first.answer)) return first.answer;
      errorResponse ??= first.answer;
      // Each resolver is normally queried twice, in case a datagram was lost. Skip the second
      // attempts once an error response has arrived, because the resolvers would only repeat the
      // error.
      if (left.length <= servers.length) left = [];
    }
    return errorResponse;
  }

  /** Queries one resolver. Returns null if the query fails. */
  async #queryResolver(
    query: Buffer,
    server: string,
    { transport, maxResponseBytes }: DnsClientInfo,
    signal: AbortSignal,
  ): Promise<Buffer | null> {
    const { upstreams, clock } = this.#deps;
    try {
      const answer = await this.#sendUpstreamQuery(query, server, transport, signal);
      upstreams.noteAnswer(server);
      const isTruncated = transport === 'udp' && ((answer[2] as number) & TC) !== 0;
      if (!isTruncated || maxResponseBytes <= DEFAULT_DNS_UDP_PAYLOAD_BYTES) return answer;
      // The resolver truncated its UDP response, but the client accepts more than the default 512
      // bytes. Fetch the full response over TCP.
      return await this.#sendUpstreamQuery(query, server, 'tcp', signal).catch(() => answer);
    } catch (error) {
      if (signal.aborted) return null;
      this.#deps.counters.countUpstreamFailure(failureOf(error));
      upstreams.noteFailure(server, clock.nowMs());
      return null;
    }
  }
}

function failureOf(error: unknown): DnsUpstreamFailure {
  const code = errorCode(error);
  if (code === 'upstream-timeout') return 'timeout';
  return code === 'upstream-malformed' ? 'malformed' : 'unreachable';
}

const rcodeOf = (answer: Buffer): number => (answer[3] as number) & 15;

/**
 * Returns whether a response reports a failure of this particular resolver, so that another
 * resolver is worth trying.
 */
function isRetryableError(answer: Buffer): boolean {
  const rcode = rcodeOf(answer);
  return rcode === RCODES.SERVFAIL || rcode === RCODES.REFUSED || rcode === RCODES.NOTIMP;
}

/**
 * Restores the client's query ID in a response. A response that is too large is replaced by one
 * with TC set, which keeps only the question and the OPT record (RFC 6891 7).
 */
function fitToClient(
  answer: Buffer,
  query: Buffer,
  { transport, maxResponseBytes }: DnsClientInfo,
): Buffer {
  query.copy(answer, 0, 0, 2);
  if (transport !== 'udp' || answer.length <= maxResponseBytes) return answer;
  const hasQuestion = answer.readUInt16BE(4) === 1;
  const opt = listRawRecords(answer)?.find(({ type }) => type === OPT);
  const head = answer.subarray(0, hasQuestion ? findDnsQuestionEnd(answer) : DNS_HEADER_BYTES);
  head[2] = (head[2] as number) | TC;
  // Zero the record counts. If the question section was dropped, zero its count too.
  head.fill(0, hasQuestion ? 6 : 4, DNS_HEADER_BYTES);
  if (opt === undefined) return head;
  head.writeUInt16BE(1, 10);
  // The options are left out, because padding alone may exceed the client's limit.
  const record = new ByteWriter(11).u8(0).u16be(OPT).u16be(opt.class).u32be(opt.ttl).u16be(0);
  return Buffer.concat([head, record.finish()]);
}
