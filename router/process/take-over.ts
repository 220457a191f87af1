/**
 * Implements `--take-over`, which replaces a running router with minimal downtime. A wrong setting
 * must not disconnect the host, so the new router first performs a dry run (dry-run.ts) and probes
 * the old router's neighbours. It requests the handover only if both checks succeed. The old router
 * then saves its state and exits, which releases the state lock.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { createHttpTransport } from '../../api/io/http-transport.js';
import { RouterClient } from '../../api/router-client.js';
import { RouterUnreachableError } from '../../api/transport.js';
import type { Env } from '../../core/env.js';
import { errorText, WeaveError } from '../../core/errors.js';
import { formatEndpoint, parseEndpoint } from '../../core/ip.js';
import { parseTargetAddress } from '../../core/target-address.js';
import { StateLock } from '../../host/index.js';
import type { HandshakeProbeResult } from '../../mesh/io/handshake-probe.js';

/**
 * How long a normal start waits for the state lock. A router that is shutting down may still hold
 * the lock.
 */
const ORDINARY_WAIT_MS = 2_000;
/**
 * How long a handover waits for the state lock. This is longer than the old router's shutdown
 * timeout.
 */
const TAKE_OVER_WAIT_MS = 15_000;
/**
 * How long to keep probing a neighbour that rejects the connection. After a cluster-wide password
 * change, routers with the old password keep running for 20 s.
 */
const REFUSED_LIMIT_MS = 25_000;
/**
 * How long to keep probing a neighbour that does not respond. If the neighbour is dead, the running
 * router disconnects from it within a minute.
 */
const SILENT_LIMIT_MS = 75_000;
const PROBE_INTERVAL_MS = 2_000;
/** Maximum number of neighbours to probe. */
const MAX_PROBED = 16;

export interface RouterHandoverOptions {
  /** Whether `--take-over` is set. */
  readonly takeOver: boolean;
  /** The running router's control socket, or null if the socket is disabled. */
  readonly socketPath: string | null;
  readonly dbPrefix: string;
  /** The mesh port on which routers listen. */
  readonly port: number;
}

/** Returns the `ip:port` of each peer that is given as an IP address. Hostnames are skipped. */
const addressesOf = (given: readonly string[], localPort: number): readonly Neighbour[] =>
  given.flatMap((text) => {
    const { ip, port } = parseTargetAddress(text);
    if (ip === null) return [];
    return [{ address: formatEndpoint({ ip, port: Number(port ?? localPort) }), isDialable: true }];
  });

export interface RouterHandoverDeps {
  readonly env: Env;
  /**
   * Performs a dry run in a private network namespace. Returns the reason for a failure, or null on
   * success.
   */
  readonly dryRun: () => Promise<string | null>;
  /** Returns the configured peers, or an empty list if the running router has the same peers. */
  readonly newPeers: () => readonly string[];
  /** Probes the router at `ip:port` to check whether it would accept a connection. */
  readonly probe: (address: string) => Promise<HandshakeProbeResult>;
}

interface Neighbour {
  /** The `ip:port` on which the neighbour is assumed to listen. */
  readonly address: string;
  /**
   * Whether the neighbour is expected to accept connections. This is the case if it is a configured
   * peer, or if the running router connected to it outbound.
   */
  readonly isDialable: boolean;
}

export class RouterHandover {
  readonly #options: RouterHandoverOptions;
  readonly #deps: RouterHandoverDeps;
  readonly #lock: StateLock;
  /** The API client for the running router, or null if the control socket is disabled. */
  readonly #running: RouterClient | null;

  constructor(options: RouterHandoverOptions, deps: RouterHandoverDeps) {
    const { socketPath: path } = options;
    this.#running =
      path === null ? null : new RouterClient(createHttpTransport([{ kind: 'unix', path }]));
    this.#options = options;
    this.#deps = deps;
    this.#lock = new StateLock(options, deps.env);
  }

  /**
   * Acquires the state lock. Call it before reading any state. With `--take-over`, it returns even
   * if the running router still holds the lock.
   * @throws {WeaveError} `state-in-use`, `state-elsewhere`, `state-unwritable`
   */
  async begin(): Promise<void> {
    const hasLock = this.#lock.tryAcquire();
    // The socket may belong to another program, so only a valid report counts as another router.
    const other = hasLock ? await this.#running?.report().catch(() => null) : null;
    if (other?.Router !== undefined) {
      const text =
        'another router is running on this host with a different state directory; check --db-prefix';
      throw new WeaveError('state-elsewhere', text);
    }
    if (hasLock || this.#willAsk) return;
    await this.#lock.acquire(ORDINARY_WAIT_MS);
  }

  /**
   * Whether the old router still holds the state lock. It keeps forwarding traffic until `finish`
   * is called.
   */
  get isPending(): boolean {
    return !this.#lock.tryAcquire();
  }

  /**
   * Performs the handover. Call this once the new router is ready to forward traffic. Resolves when
   * this process holds the state lock.
   * @throws {WeaveError} `state-in-use`, `state-unwritable`, `hand-over-refused`, `trial-failed`
   */
  async finish(): Promise<void> {
    const { log } = this.#deps.env;
    const running = this.#running;
    if (this.#lock.tryAcquire() || running === null) return;
    const fault = await this.#deps.dryRun();
    if (fault !== null) {
      throw new WeaveError(
        'trial-failed',
        `handover aborted, and the current router keeps running: ${fault}`,
      );
    }
    await this.#awaitAcceptance(running);
    if (this.#lock.tryAcquire()) return;
    log.info('taking over from the running router');
    if (!(await requestHandOver(running)))
      log.warn('the running router cannot be reached; waiting for its exit');
    await this.#lock.acquire(TAKE_OVER_WAIT_MS);
  }

  release(): void {
    this.#lock.release();
  }

  get #willAsk(): boolean {
    return this.#options.takeOver && this.#options.socketPath !== null;
  }

  /**
   * Probes the neighbours until they accept this router or the running router exits.
   * @throws {WeaveError} `trial-failed`
   */
  async #awaitAcceptance(running: RouterClient): Promise<void> {
    const { newPeers, probe } = this.#deps;
    const { clock, log } = this.#deps.env;
    const given = addressesOf(newPeers(), this.#options.port);
    const accepted = new Set<string>();
    let last: string | null = null;
    for (const startMs = clock.nowMs(); ; await sleep(PROBE_INTERVAL_MS)) {
      const { neighbours, port } = await this.#peeringOf(running);
      const fault =
        neighbours.length > 0 && port !== this.#options.port
          ? {
              reason: `the port cannot be changed, because the other hosts connect to port ${port}`,
              limitMs: REFUSED_LIMIT_MS,
            }
          : ((await probeNeighbours(neighbours, accepted, probe)) ??
            (neighbours.length > 0 ? await probeNeighbours(given, accepted, probe) : null));
      if (fault === null || this.#lock.tryAcquire()) return;
      const { reason, limitMs } = fault;
      if (clock.nowMs() - startMs >= limitMs) {
        const advice = 'to change this setting on all hosts, stop the current router first';
        throw new WeaveError(
          'trial-failed',
          `handover aborted, and the current router keeps running: ${reason}; ${advice}`,
        );
      }
      if (reason !== last)
        log.warn('handover to the new router process is delayed; retrying', { reason });
      last = reason;
    }
  }

  /**
   * Returns the running router's neighbours and mesh port. The list is empty if the router does not
   * respond.
   */
  async #peeringOf(running: RouterClient): Promise<{
    readonly neighbours: readonly Neighbour[];
    readonly port: number;
  }> {
    const report = await running.report().catch(() => null);
    const { port: localPort } = this.#options;
    const established = (report?.Router?.Connections ?? []).filter(
      ({ State }) => State === 'established',
    );
    const neighbours = established.slice(0, MAX_PROBED).flatMap(({ Address, Outbound }) => {
      const remote = parseEndpoint(Address);
      if (remote === null) return [];
      // For an inbound connection the remote port is ephemeral, so assume that the neighbour
      // listens on the same port as this router.
      const port = Outbound ? remote.port : localPort;
      return [{ address: formatEndpoint({ ip: remote.ip, port }), isDialable: Outbound }];
    });
    return { neighbours, port: report?.Router?.Port ?? localPort };
  }
}

interface Blocker {
  /** The reason why the new router cannot replace the running one. */
  readonly reason: string;
  /** How long to keep retrying before the handover is aborted. */
  readonly limitMs: number;
}

/**
 * Probes the neighbours. Returns the problem that blocks the handover, or null if there is none.
 * @param accepted The addresses that have already accepted a probe. This function adds to the set.
 */
async function probeNeighbours(
  neighbours: readonly Neighbour[],
  accepted: Set<string>,
  probe: RouterHandoverDeps['probe'],
): Promise<Blocker | null> {
  const open = neighbours.filter(({ address }) => !accepted.has(address));
  let refusal: Blocker | null = null;
  let timeout: Blocker | null = null;
  const ask = async ({ address, isDialable }: Neighbour): Promise<void> => {
    const result = await probe(address);
    const toBlocker = (why: string, limitMs: number): Blocker => ({
      reason: `cannot connect to ${address}: ${why}`,
      limitMs,
    });
    if (result.type === 'accepted') accepted.add(address);
    else if (result.type === 'refused') refusal = toBlocker(result.reason, REFUSED_LIMIT_MS);
    else if (isDialable) timeout = toBlocker('no response', SILENT_LIMIT_MS);
  };
  await Promise.all(open.map(ask));
  // A neighbour that does not respond may simply be down. Timeouts only block the handover if no
  // neighbour accepted a probe.
  const isIsolated = !neighbours.some(({ address }) => accepted.has(address));
  return refusal ?? (isIsolated ? timeout : null);
}

/**
 * Asks the running router to hand over. Returns false if the connection is refused, for example
 * because the running router is already stopping.
 */
async function requestHandOver(running: RouterClient): Promise<boolean> {
  try {
    await running.handOver();
    return true;
  } catch (error) {
    if (error instanceof RouterUnreachableError && error.reason === 'refused') return false;
    const text = `the running router did not hand over: ${errorText(error)}; stop it first`;
    throw new WeaveError('hand-over-refused', text);
  }
}
