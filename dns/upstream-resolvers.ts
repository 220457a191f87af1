/**
 * Tracks the health of the host's upstream resolvers and chooses the order in which to query them.
 * A resolver that fails moves to the end of the order for a while. This file performs no I/O.
 * io/forwarder.ts sends the queries.
 *
 * It also detects forwarding loops, by sending each new resolver a probe query for a unique name.
 * A resolver is considered to be looping if it forwards the probe back to this host and fails to
 * answer it. Looping resolvers are not used. Failing and looping resolvers are probed again
 * periodically.
 */
import type { Random } from '../lib/core/random.ts';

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
 * The domain that is queried to detect forwarding loops. It is under `example.com`, because
 * resolvers forward queries for that domain normally (RFC 6761). A special-use domain such as
 * `invalid` would not work, because resolvers answer those queries without forwarding them.
 */
const PROBE_DOMAIN = 'weave-loop-probe.example.com.';

interface UpstreamState {
  readonly address: string;
  /**
   * The DNS name that was queried in the last loop-detection probe to this resolver. Empty before
   * the first probe.
   */
  probeName: string;
  probedAtMs: number;
  hasProbeLoopedBack: boolean;
  failedAtMs: number | null;
  /** Number of failures since the last response. */
  consecutiveFailures: number;
  causesLoop: boolean;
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
  /**
   * The state of each upstream resolver. The size of the list is limited by the number of servers
   * in resolv.conf.
   */
  #servers: UpstreamState[] = [];

  constructor(deps: UpstreamResolversDeps) {
    this.#deps = deps;
  }

  /** The upstream resolvers that do not cause a forwarding loop, in configuration order. */
  get addresses(): readonly string[] {
    return this.#servers.filter(({ causesLoop }) => !causesLoop).map(({ address }) => address);
  }

  get loopingAddresses(): readonly string[] {
    return this.#servers.filter(({ causesLoop }) => causesLoop).map(({ address }) => address);
  }

  /** The servers that have failed to answer several consecutive queries. */
  get unresponsiveAddresses(): readonly string[] {
    return this.#servers
      .filter(
        ({ causesLoop, consecutiveFailures }) =>
          !causesLoop && consecutiveFailures >= SILENT_FAILURES,
      )
      .map(({ address }) => address);
  }

  /** Replaces the list of servers, keeping the state of those that remain. */
  setAddresses(addresses: readonly string[]): void {
    const before = this.#servers;
    this.#servers = [...new Set(addresses)].map(
      (address) =>
        before.find((server) => server.address === address) ?? {
          address,
          probeName: '',
          probedAtMs: Number.NEGATIVE_INFINITY,
          hasProbeLoopedBack: false,
          failedAtMs: null,
          consecutiveFailures: 0,
          causesLoop: false,
        },
    );
  }

  /**
   * Returns the loop-detection queries that should be sent now. The caller must send each query and
   * report its result to `noteProbeEnd`.
   */
  startLoopProbes(nowMs: number): readonly ResolverLoopProbe[] {
    const due = this.#servers.filter(
      ({ probeName, probedAtMs, failedAtMs, causesLoop }) =>
        probeName === '' ||
        (nowMs - probedAtMs >= PROBE_INTERVAL_MS &&
          (causesLoop || (failedAtMs ?? probedAtMs) > probedAtMs)),
    );
    return due.map((server) => {
      const id = this.#deps.random.bytes(8).toHex();
      server.probeName = `${id}.${PROBE_DOMAIN}`;
      server.probedAtMs = nowMs;
      server.hasProbeLoopedBack = false;
      return { address: server.address, name: server.probeName };
    });
  }

  /**
   * Records the result of a loop-detection probe. Once a resolver has been found to cause a loop,
   * it is not used until it answers a later probe.
   * @param isAnswered Whether the resolver returned NOERROR or NXDOMAIN. Such a resolver is usable
   *   even if it forwarded the probe to this host, because it must also have a working upstream.
   */
  noteProbeEnd({ address, name }: ResolverLoopProbe, isAnswered: boolean): void {
    const server = this.#find(address);
    if (server?.probeName !== name) return;
    const isLoop = !isAnswered && (server.hasProbeLoopedBack || server.causesLoop);
    if (isLoop && !server.causesLoop) this.#deps.onLoop(address);
    server.causesLoop = isLoop;
  }

  /** Returns the usable servers in query order, with recently failed servers last. */
  listInQueryOrder(nowMs: number): readonly string[] {
    const isPenalised = ({ failedAtMs }: UpstreamState): boolean =>
      failedAtMs !== null && nowMs - failedAtMs < PENALTY_MS;
    const usable = this.#servers.filter(({ causesLoop }) => !causesLoop);
    return [...usable.filter((s) => !isPenalised(s)), ...usable.filter(isPenalised)].map(
      ({ address }) => address,
    );
  }

  noteAnswer(address: string): void {
    const server = this.#find(address);
    if (server === undefined) return;
    server.failedAtMs = null;
    server.consecutiveFailures = 0;
  }

  /** Moves a slow resolver to the end of the query order. Its failure count is not incremented. */
  noteSlow(address: string, nowMs: number): void {
    const server = this.#find(address);
    if (server !== undefined) server.failedAtMs = nowMs;
  }

  noteFailure(address: string, nowMs: number): void {
    const server = this.#find(address);
    if (server === undefined) return;
    server.failedAtMs = nowMs;
    server.consecutiveFailures++;
  }

  /**
   * Returns whether an incoming query is one of this server's own loop-detection probes. If it is,
   * this method also records that the probed resolver forwarded the query back to this host.
   */
  detectOwnLoopProbe(name: string): boolean {
    if (!name.endsWith(PROBE_DOMAIN)) return false;
    const server = this.#servers.find(({ probeName }) => probeName === name);
    if (server === undefined) return false;
    server.hasProbeLoopedBack = true;
    return true;
  }

  #find(address: string): UpstreamState | undefined {
    return this.#servers.find((server) => server.address === address);
  }
}
