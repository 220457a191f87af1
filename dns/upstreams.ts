/**
 * Tracks the health of the host's upstream resolvers, chooses the order in which to query them and
 * detects forwarding loops. It performs no I/O. io/forwarder.ts sends the queries.
 *
 *    order ──> query ──> noteAnswer: keeps its position
 *                   └──> noteFailure: moves to the end for a while
 *    probe: sent to new servers, and repeated for failing or looping servers
 *      └──> comes back as a query and gets no answer: a loop, so the server is not used
 */
import type { Random } from '../core/random.js';

/** How long a failed server stays at the end of the query order. */
const PENALTY_MS = 30_000;
/** Interval for re-probing failing or looping resolvers, whose configuration may have changed. */
const PROBE_INTERVAL_MS = 30_000;
/**
 * Consecutive failures after which a resolver is reported as unresponsive. A single failure may
 * just be packet loss.
 */
const SILENT_FAILURES = 3;
/**
 * Domain for loop probes, under which no names exist. Resolvers answer special-use domains such as
 * `invalid` locally, which would hide a loop, but they forward `example.com` normally (RFC 6761).
 */
const PROBE_DOMAIN = 'weave-loop-probe.example.com.';

interface Server {
  readonly address: string;
  /** The name queried by the last probe, or empty before the first probe. */
  probeName: string;
  probedMs: number;
  hasReturned: boolean;
  failedMs: number | null;
  /** Number of failures since the last response. */
  failures: number;
  isLoop: boolean;
}

export interface ResolverLoopProbe {
  readonly address: string;
  /** The name to query. It is unique to each probe, so that resolvers cannot answer from cache. */
  readonly name: string;
}

export interface UpstreamResolversDeps {
  readonly random: Random;
  readonly onLoop: (address: string) => void;
}

export class UpstreamResolvers {
  readonly #deps: UpstreamResolversDeps;
  /** The state of each upstream resolver. BOUNDED by the number of servers in resolv.conf. */
  #servers: Server[] = [];

  constructor(deps: UpstreamResolversDeps) {
    this.#deps = deps;
  }

  /** The upstream resolvers that do not cause a forwarding loop, in configuration order. */
  get addresses(): readonly string[] {
    return this.#servers.filter(({ isLoop }) => !isLoop).map(({ address }) => address);
  }

  get loops(): readonly string[] {
    return this.#servers.filter(({ isLoop }) => isLoop).map(({ address }) => address);
  }

  /** The servers that have failed to answer several consecutive queries. */
  get silent(): readonly string[] {
    return this.#servers
      .filter(({ isLoop, failures }) => !isLoop && failures >= SILENT_FAILURES)
      .map(({ address }) => address);
  }

  /** Replaces the list of servers, keeping the state of those that remain. */
  set(addresses: readonly string[]): void {
    const before = this.#servers;
    this.#servers = [...new Set(addresses)].map(
      (address) =>
        before.find((server) => server.address === address) ?? {
          address,
          probeName: '',
          probedMs: Number.NEGATIVE_INFINITY,
          hasReturned: false,
          failedMs: null,
          failures: 0,
          isLoop: false,
        },
    );
  }

  /** Returns the probes that are due. The caller must call `noteProbeEnd` for each. */
  dueProbes(nowMs: number): readonly ResolverLoopProbe[] {
    const due = this.#servers.filter(
      ({ probeName, probedMs, failedMs, isLoop }) =>
        probeName === '' ||
        (nowMs - probedMs >= PROBE_INTERVAL_MS && (isLoop || (failedMs ?? probedMs) > probedMs)),
    );
    return due.map((server) => {
      const id = Buffer.from(this.#deps.random.bytes(8)).toString('hex');
      server.probeName = `${id}.${PROBE_DOMAIN}`;
      server.probedMs = nowMs;
      server.hasReturned = false;
      return { address: server.address, name: server.probeName };
    });
  }

  /**
   * Records the result of a probe. A server stays marked as a loop until it answers a probe.
   * @param isAnswered Whether the server returned NOERROR or NXDOMAIN. If so, it has another
   *   upstream and is usable, even if it also forwarded the probe to this host.
   */
  noteProbeEnd({ address, name }: ResolverLoopProbe, isAnswered: boolean): void {
    const server = this.#find(address);
    if (server?.probeName !== name) return;
    const isLoop = !isAnswered && (server.hasReturned || server.isLoop);
    if (isLoop && !server.isLoop) this.#deps.onLoop(address);
    server.isLoop = isLoop;
  }

  /** Returns the usable servers in query order, with recently failed servers last. */
  order(nowMs: number): readonly string[] {
    const isPenalised = ({ failedMs }: Server): boolean =>
      failedMs !== null && nowMs - failedMs < PENALTY_MS;
    const usable = this.#servers.filter(({ isLoop }) => !isLoop);
    return [...usable.filter((s) => !isPenalised(s)), ...usable.filter(isPenalised)].map(
      ({ address }) => address,
    );
  }

  noteAnswer(address: string): void {
    const server = this.#find(address);
    if (server === undefined) return;
    server.failedMs = null;
    server.failures = 0;
  }

  /** Deprioritises a server that was too slow, without counting a failure. */
  noteSlow(address: string, nowMs: number): void {
    const server = this.#find(address);
    if (server !== undefined) server.failedMs = nowMs;
  }

  noteFailure(address: string, nowMs: number): void {
    const server = this.#find(address);
    if (server === undefined) return;
    server.failedMs = nowMs;
    server.failures++;
  }

  /**
   * Returns whether a canonical query name belongs to one of this host's probes, and records that
   * the probe came back.
   */
  noteQuery(name: string): boolean {
    if (!name.endsWith(PROBE_DOMAIN)) return false;
    const server = this.#servers.find(({ probeName }) => probeName === name);
    if (server === undefined) return false;
    server.hasReturned = true;
    return true;
  }

  #find(address: string): Server | undefined {
    return this.#servers.find((server) => server.address === address);
  }
}
