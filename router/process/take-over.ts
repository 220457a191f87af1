/**
 * Implements `--take-over`, which replaces a running router with minimal downtime. A wrong setting
 * must not disconnect the host, so the new router first performs a dry run (dry-run.ts) and probes
 * the old router's neighbours. Only if both succeed does it request the hand-over. The old router
 * then saves its state and exits, which releases the state lock.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { httpTransport } from '../../api/io/http-transport.js';
import { RouterClient } from '../../api/router-client.js';
import { RouterUnreachableError } from '../../api/transport.js';
import type { Env } from '../../core/env.js';
import { errorText, WeaveError } from '../../core/errors.js';
import { formatEndpoint, parseEndpoint } from '../../core/ip.js';
import { parseTargetAddress } from '../../core/target-address.js';
import { StateLock } from '../../host/index.js';
import type { HandshakeProbeResult } from '../../mesh/io/handshake-probe.js';

/**
 * How long a normal start waits for the state lock, which a router that is shutting down may still
 * hold.
 */
const ORDINARY_WAIT_MS = 2_000;
/**
 * How long a take-over waits for the state lock. This exceeds the old router's shutdown timeout.
 */
const TAKE_OVER_WAIT_MS = 15_000;
/**
 * How long to retry a neighbour that rejects the probe. After a cluster-wide password change, old
 * routers keep running for 20 s.
 */
const REFUSED_LIMIT_MS = 25_000;
/**
 * How long to retry an unresponsive neighbour. The running router drops a dead neighbour within 60
 * s.
 */
const SILENT_LIMIT_MS = 75_000;
const TRIAL_INTERVAL_MS = 2_000;
/** Maximum number of neighbours to probe. */
const MAX_PROBED = 16;

export interface TakeOverOptions {
  /** Whether `--take-over` is set. */
  readonly takeOver: boolean;
  /** The running router's control socket, or null if the socket is disabled. */
  readonly socketPath: string | null;
  readonly dbPrefix: string;
  /** The mesh port on which routers listen. */
  readonly port: number;
}

/** Returns the `ip:port` of each peer that is given as an IP address. Hostnames are skipped. */
const addressesOf = (given: readonly string[], ownPort: number): readonly Neighbour[] =>
  given.flatMap((text) => {
    const { ip, port } = parseTargetAddress(text);
    if (ip === null) return [];
    return [{ address: formatEndpoint({ ip, port: Number(port ?? ownPort) }), isDialable: true }];
  });

export interface TakeOverDeps {
  readonly env: Env;
  /**
   * Performs a dry run in a private network namespace. Returns the reason for a failure, or null on
   * success.
   */
  readonly dryRun: () => Promise<string | null>;
  /** Returns the configured peers, or none if they are the same as the running router's. */
  readonly newPeers: () => readonly string[];
  /** Probes the router at `ip:port` to check whether it would accept a connection. */
  readonly probe: (address: string) => Promise<HandshakeProbeResult>;
}

interface Neighbour {
  /** The `ip:port` on which the neighbour is assumed to listen. */
  readonly address: string;
  /**
   * Whether the address is expected to accept connections, because it is a target or the running
   * router dialled it.
   */
  readonly isDialable: boolean;
}

export class TakeOver {
  readonly #options: TakeOverOptions;
  readonly #deps: TakeOverDeps;
  readonly #lock: StateLock;
  /** The API client for the running router, or null if the control socket is disabled. */
  readonly #running: RouterClient | null;

  constructor(options: TakeOverOptions, deps: TakeOverDeps) {
    const { socketPath: path } = options;
    this.#running =
      path === null ? null : new RouterClient(httpTransport([{ kind: 'unix', path }]));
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
   * Whether another router is still serving the workloads, which it does until `finish` is called.
   */
  get isPending(): boolean {
    return !this.#lock.tryAcquire();
  }

  /**
   * Performs the take-over. Call it once everything is loaded. Resolves when this process holds the
   * state lock.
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
        `take-over aborted, and the current router keeps running: ${fault}`,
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
    const { newPeers, probe: call } = this.#deps;
    const { clock, log } = this.#deps.env;
    const given = addressesOf(newPeers(), this.#options.port);
    const accepted = new Set<string>();
    let last: string | null = null;
    for (const startMs = clock.nowMs(); ; await sleep(TRIAL_INTERVAL_MS)) {
      const { neighbours, port } = await this.#peeringOf(running);
      const fault =
        neighbours.length > 0 && port !== this.#options.port
          ? { reason: `the other hosts connect to port ${port}`, limitMs: REFUSED_LIMIT_MS }
          : ((await probeNeighbours(neighbours, accepted, call)) ??
            (neighbours.length > 0 ? await probeNeighbours(given, accepted, call) : null));
      if (fault === null || this.#lock.tryAcquire()) return;
      const { reason, limitMs } = fault;
      if (clock.nowMs() - startMs >= limitMs) {
        const remedy = 'to change this setting on all hosts, stop the current router first';
        throw new WeaveError(
          'trial-failed',
          `take-over aborted, and the current router keeps running: ${reason}; ${remedy}`,
        );
      }
      if (reason !== last) log.warn('take-over delayed; retrying', { reason });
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
    const { port: ownPort } = this.#options;
    const established = (report?.Router?.Connections ?? []).filter(
      ({ State }) => State === 'established',
    );
    const neighbours = established.slice(0, MAX_PROBED).flatMap(({ Address, Outbound }) => {
      const remote = parseEndpoint(Address);
      if (remote === null) return [];
      // The source port of an inbound connection is ephemeral.
      const port = Outbound ? remote.port : ownPort;
      return [{ address: formatEndpoint({ ip: remote.ip, port }), isDialable: Outbound }];
    });
    return { neighbours, port: report?.Router?.Port ?? ownPort };
  }
}

interface Blocker {
  /** The reason why the new router cannot replace the running one. */
  readonly reason: string;
  /** How long to keep retrying. */
  readonly limitMs: number;
}

/**
 * Probes the neighbours, and returns the problem that blocks the take-over, or null.
 * @param accepted The addresses that have already accepted a probe. This function adds to the set.
 */
async function probeNeighbours(
  neighbours: readonly Neighbour[],
  accepted: Set<string>,
  call: TakeOverDeps['probe'],
): Promise<Blocker | null> {
  const open = neighbours.filter(({ address }) => !accepted.has(address));
  let refusal: Blocker | null = null;
  let silence: Blocker | null = null;
  const ask = async ({ address, isDialable }: Neighbour): Promise<void> => {
    const answer = await call(address);
    const faultOf = (why: string, limitMs: number): Blocker => ({
      reason: `cannot connect to ${address}: ${why}`,
      limitMs,
    });
    if (answer.type === 'accepted') accepted.add(address);
    else if (answer.type === 'refused') refusal = faultOf(answer.reason, REFUSED_LIMIT_MS);
    else if (isDialable) silence = faultOf('no response', SILENT_LIMIT_MS);
  };
  await Promise.all(open.map(ask));
  // A single silent neighbour may simply be down, so silence only counts if no neighbour
  // accepted.
  const isCutOff = !neighbours.some(({ address }) => accepted.has(address));
  return refusal ?? (isCutOff ? silence : null);
}

/**
 * Requests the hand-over. Returns false if the connection is refused, for example because the old
 * router is already stopping.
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
