/**
 * Implements `--take-over`, with which a new router process replaces a running one with minimal
 * downtime. A wrong setting must not disconnect the host, so the new process makes checks first.
 * It looks for live connections that it would refuse, and starts a temporary, isolated router
 * (dry-run.ts). If the user has changed a setting that peers check, it also makes test connections
 * to the old router's peers. Only if all checks pass does it ask the old router to hand over. The
 * old router then saves its state and releases
 * the lock on the state files. If asked to, it keeps forwarding until the new process is ready to
 * open the TAP device (lingering-router.ts).
 *
 * Any peer, or an attacker on the path, can refuse or ignore a test connection. An upgrade with
 * unchanged settings therefore makes none, and for changed settings one accepting peer is enough.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { StateLock } from '../../host/index.ts';
import { createHttpTransport } from '../../lib/api/io/http-transport.ts';
import { RouterClient } from '../../lib/api/router-client.ts';
import { RouterUnreachableError } from '../../lib/api/transport.ts';
import type { Env } from '../../lib/core/env.ts';
import { errorText, WeaveError } from '../../lib/core/errors.ts';
import { formatEndpoint, parseEndpoint } from '../../lib/core/ip.ts';
import { parseTargetAddress } from '../../lib/core/peer-target-address.ts';
import type { HandshakeProbeResult } from '../../mesh/io/handshake-probe.ts';
import { LingeringRouter } from './lingering-router.ts';

/**
 * How long a router that is started without `--take-over` waits for the lock on the state files. A
 * previous router that is still shutting down may hold the lock.
 */
const ORDINARY_WAIT_MS = 2_000;
/**
 * How long the new router waits for the old router to release the lock on the state files. This
 * must be longer than the old router's shutdown timeout.
 */
const TAKE_OVER_WAIT_MS = 15_000;
/**
 * How long the new router keeps retrying when peers reject its test connections. After this time,
 * it aborts the take-over. The limit allows for a cluster-wide password change, during which some
 * peers keep using the old password for 20 s.
 */
const REFUSED_LIMIT_MS = 25_000;
/**
 * How long the new router keeps retrying when a peer does not respond to its test connection. The
 * limit is over a minute, because the old router takes up to a minute to disconnect from a dead
 * peer. Once disconnected, that peer no longer blocks the take-over.
 */
const SILENT_LIMIT_MS = 75_000;
const PROBE_INTERVAL_MS = 2_000;
/** Maximum number of the old router's peers to which the new router makes test connections. */
const MAX_PROBED = 16;

export interface RouterTakeOverOptions {
  /** Whether `--take-over` is set. */
  readonly takeOver: boolean;
  /** The running router's control socket, or null if the socket is disabled. */
  readonly socketPath: string | null;
  readonly dbPrefix: string;
  /** The port on which the new router will listen for peer connections (`--port`). */
  readonly port: number;
}

/** Returns the `ip:port` of each peer. Peers with a hostname or a service name are skipped. */
const addressesOf = (given: readonly string[], localPort: number): readonly Neighbour[] =>
  given.flatMap((text) => {
    const { ip, port } = parseTargetAddress(text);
    if (ip === null || Number.isNaN(Number(port))) return [];
    return [{ address: formatEndpoint({ ip, port: Number(port ?? localPort) }), isDialable: true }];
  });

export interface TakeOverChecks {
  /**
   * Tests the new settings by starting a temporary router in a private network namespace. Returns
   * null on success, or a message that explains the failure.
   */
  readonly dryRun: () => Promise<string | null>;
  /** Returns a message about the live connections that this version would refuse, or null. */
  readonly findCutConnections: (running: RouterClient) => Promise<string | null>;
  /**
   * Returns the configured peers if they differ from those of the running router. Otherwise returns
   * an empty list.
   */
  readonly newPeers: () => readonly string[];
  /** Returns whether the settings that peers check differ from those of the running router. */
  readonly hasNewHandshakeSettings: () => boolean;
  /** Probes the router at `ip:port` to check whether it would accept a connection. */
  readonly probePeer: (address: string) => Promise<HandshakeProbeResult>;
}

interface Neighbour {
  /** The `ip:port` on which the neighbour is assumed to listen. */
  readonly address: string;
  /**
   * Whether this peer should be reachable by an outgoing connection. That is true if it is a
   * configured peer or if the running router dialled it. A peer that only connected inbound may be
   * behind NAT.
   */
  readonly isDialable: boolean;
}

export class RouterTakeOver {
  readonly #options: RouterTakeOverOptions;
  readonly #env: Env;
  readonly #lock: StateLock;
  /** The API client for the running router, or null if the control socket is disabled. */
  readonly #runningRouter: RouterClient | null;

  constructor(options: RouterTakeOverOptions, env: Env) {
    const { socketPath: path } = options;
    this.#runningRouter =
      path === null ? null : new RouterClient(createHttpTransport([{ kind: 'unix', path }]));
    this.#options = options;
    this.#env = env;
    this.#lock = new StateLock(options, env);
  }

  /**
   * Acquires the lock on the state files. Call this before reading any state. If `--take-over` is
   * set and the running router still holds the lock, this method returns without waiting. `finish`
   * then acquires the lock later.
   * @throws {WeaveError} With code `state-in-use` if another process holds the lock,
   *   `state-elsewhere` if a router with a different state directory is running, or
   *   `state-unwritable` if the lock file cannot be created.
   */
  async begin(): Promise<void> {
    const hasLock = this.#lock.tryAcquire();
    // Even though the lock was free, a router with a different state directory may be running. To
    // find out, request a status report on the control socket. Ignore any other response, because
    // the socket could belong to an unrelated program.
    const other = hasLock ? await this.#runningRouter?.report().catch(() => null) : null;
    if (other) {
      const text =
        'another router is running on this host with a different state directory; check --db-prefix';
      throw new WeaveError('state-elsewhere', text);
    }
    if (hasLock || this.#canRequestHandOver) return;
    await this.#lock.acquire(ORDINARY_WAIT_MS);
  }

  /**
   * Whether an old router process is still running and holds the lock on the state files. That
   * process keeps forwarding traffic until `finish` is called.
   */
  get isPending(): boolean {
    return !this.#lock.tryAcquire();
  }

  /**
   * Replaces the running router, if there is one: checks the new settings, asks that router to
   * exit, and waits for the lock on the state files. Call this once this process has done all
   * the work that does not need the final state.
   * @param linger Whether to ask the old router to keep forwarding after it has released the lock.
   * @returns The old router if it is still waiting. The caller must then stop and release it.
   * @throws {WeaveError} With code `trial-failed` if the checks fail, `hand-over-refused` if the
   *   running router does not agree to exit, or `state-in-use` or `state-unwritable` if the lock
   *   cannot be acquired.
   */
  async finish(checks: TakeOverChecks, { linger = false } = {}): Promise<LingeringRouter | null> {
    await this.#replaceRunningRouter(checks, linger);
    const { socketPath } = this.#options;
    return socketPath === null ? null : await LingeringRouter.find(socketPath);
  }

  async #replaceRunningRouter(checks: TakeOverChecks, linger: boolean): Promise<void> {
    const { log } = this.#env;
    const running = this.#runningRouter;
    if (this.#lock.tryAcquire() || running === null) return;
    const fault = (await checks.findCutConnections(running)) ?? (await checks.dryRun());
    if (fault !== null) {
      throw new WeaveError(
        'trial-failed',
        `take-over aborted, and the current router keeps running: ${fault}`,
      );
    }
    await this.#awaitAcceptance(checks, running);
    if (this.#lock.tryAcquire()) return;
    log.info('taking over from the running router');
    if (!(await requestHandOver(running, linger)))
      log.warn('cannot reach the API of the running router; waiting for that router to exit');
    await this.#lock.acquire(TAKE_OVER_WAIT_MS);
  }

  releaseLock(): void {
    this.#lock.release();
  }

  get #canRequestHandOver(): boolean {
    return this.#options.takeOver && this.#options.socketPath !== null;
  }

  /**
   * Checks that the host would stay connected with the new settings, if they differ. It retries
   * until a peer accepts them, or until the running router exits.
   * @throws {WeaveError} With code `trial-failed` if the time limit is reached first.
   */
  async #awaitAcceptance(checks: TakeOverChecks, running: RouterClient): Promise<void> {
    const { newPeers, probePeer } = checks;
    const { clock, log } = this.#env;
    const given = addressesOf(newPeers(), this.#options.port);
    let last: string | null = null;
    for (const startMs = clock.nowMs(); ; await sleep(PROBE_INTERVAL_MS)) {
      const { neighbours, port } = await this.#fetchNeighboursAndPort(running);
      const probed = checks.hasNewHandshakeSettings() ? neighbours : [];
      const fault =
        neighbours.length > 0 && port !== this.#options.port
          ? {
              reason: `the port cannot be changed, because the other hosts connect to port ${port}`,
              limitMs: REFUSED_LIMIT_MS,
            }
          : ((await probeNeighbours(probed, probePeer)) ??
            (neighbours.length > 0 ? await probeNeighbours(given, probePeer) : null));
      if (fault === null || this.#lock.tryAcquire()) return;
      const { reason, limitMs } = fault;
      if (clock.nowMs() - startMs >= limitMs) {
        const advice = 'to change this setting on all hosts, stop the current router first';
        throw new WeaveError(
          'trial-failed',
          `take-over aborted, and the current router keeps running: ${reason}; ${advice}`,
        );
      }
      if (reason !== last)
        log.warn('take-over to the new router process is delayed; retrying', { reason });
      last = reason;
    }
  }

  /**
   * Asks the running router for its directly connected peers and its listening port. If the router
   * does not respond, the list of peers is empty.
   */
  async #fetchNeighboursAndPort(running: RouterClient): Promise<{
    readonly neighbours: readonly Neighbour[];
    readonly port: number;
  }> {
    const report = await running.report().catch(() => null);
    const { port: localPort } = this.#options;
    const established = (report?.connections ?? []).filter(({ state }) => state === 'established');
    const neighbours = established.slice(0, MAX_PROBED).flatMap(({ address, outbound }) => {
      const remote = parseEndpoint(address);
      if (remote === null) return [];
      // For an inbound connection the remote port is ephemeral, so assume that the neighbour
      // listens on the same port as this router.
      const port = outbound ? remote.port : localPort;
      return [{ address: formatEndpoint({ ip: remote.ip, port }), isDialable: outbound }];
    });
    return { neighbours, port: report?.port ?? localPort };
  }
}

interface TakeOverBlocker {
  /** The reason why the new router cannot replace the running one. */
  readonly reason: string;
  /** How long to keep retrying before the take-over is aborted. */
  readonly limitMs: number;
}

/**
 * Makes a test connection to each peer. Returns the reason why the host would be cut off, or null
 * if a peer accepts, because that peer can relay to the others. It also returns null if all peers
 * are silent and may be behind NAT.
 */
async function probeNeighbours(
  neighbours: readonly Neighbour[],
  probe: TakeOverChecks['probePeer'],
): Promise<TakeOverBlocker | null> {
  let isAccepted = false;
  let refusal: TakeOverBlocker | null = null;
  let timeout: TakeOverBlocker | null = null;
  const ask = async ({ address, isDialable }: Neighbour): Promise<void> => {
    const result = await probe(address);
    const toBlocker = (why: string, limitMs: number): TakeOverBlocker => ({
      reason: `cannot connect to ${address}: ${why}`,
      limitMs,
    });
    if (result.type === 'accepted') isAccepted = true;
    else if (result.type === 'refused') refusal = toBlocker(result.reason, REFUSED_LIMIT_MS);
    else if (isDialable) timeout = toBlocker('no response', SILENT_LIMIT_MS);
  };
  await Promise.all(neighbours.map(ask));
  return isAccepted ? null : (refusal ?? timeout);
}

/**
 * Asks the running router to exit so that this process can replace it. Returns false if its API
 * refuses the connection, for example because it is already stopping.
 */
async function requestHandOver(running: RouterClient, linger: boolean): Promise<boolean> {
  try {
    await running.handOver({ linger });
    return true;
  } catch (error) {
    if (error instanceof RouterUnreachableError && error.reason === 'refused') return false;
    const text = `the running router refused or failed the take-over: ${errorText(error)}; stop that router, then start the new one`;
    throw new WeaveError('hand-over-refused', text);
  }
}
