/**
 * Lets an old router process keep forwarding frames ("linger") while the process that replaces it
 * loads the stored state.
 *
 * The old router stops all of its features, saves its state and releases the state lock. Only its
 * data plane threads linger, with the keys and routes that they already have, and its TCP
 * connections stay open so that peers keep their links. No key is passed between the processes.
 *
 * The old router keeps its flush guard for longer, even if it does not forward, because workloads
 * and the kernel keep sending while no router maintains the firewall.
 *
 * The two processes coordinate over a Unix socket:
 *
 *   old router                              new router
 *   listens, then releases the state lock
 *                                           acquires the lock and connects
 *                                           loads the state and creates the mesh
 *                                           sends one byte
 *   disconnects, closes the TAP device
 *   closes its half of the connection
 *                                           opens the TAP device and dials its peers
 *                                           installs its firewall, and closes the connection
 *   removes its flush guard
 *
 * If either process dies, the kernel closes the connection, so the surviving process does not hang.
 * If the connection closes before the byte arrives, the old router knows that the new router has
 * died.
 */
import { once } from 'node:events';
import { rmSync } from 'node:fs';
import { connect, createServer, type Socket } from 'node:net';
import { setTimeout as sleep } from 'node:timers/promises';
import { errorText } from '../../lib/core/errors.ts';
import { waitAtMost } from '../../lib/core/io/waiting.ts';
import type { Logger } from '../../lib/core/log.ts';

/**
 * Maximum time for which the old router keeps forwarding while the new router starts. The limit is
 * short, because the old router no longer reacts to changes in the network. It must be less than
 * the router's shutdown timeout.
 */
const LINGER_LIMIT_MS = 5_000;
/** How long the new router waits for the old router to stop forwarding. */
const STOP_LIMIT_MS = 15_000;
const GUARD_POLL_MS = 10;

const getLingerSocketPath = (controlSocketPath: string): string => `${controlSocketPath}.old`;

interface HandOver {
  readonly controlSocketPath: string;
  readonly keepsForwarding: boolean;
  /** Called once the new router protects the host, or has failed to do so in time. */
  readonly removeFlushGuard: () => Promise<void>;
}

/**
 * Runs in the old router during a take-over, and keeps it forwarding until the new one is ready.
 */
export class Linger {
  readonly #log: Logger;
  /** The shutdown steps that have been postponed. There is at most one for each component. */
  readonly #postponedSteps: (() => void | Promise<void>)[] = [];
  #handOver: HandOver | null = null;
  #isAbandoned = false;
  readonly #released = Promise.withResolvers<void>();

  constructor(log: Logger) {
    this.#log = log;
  }

  /** Whether this process will outlive the lock on its state. */
  get isHandingOver(): boolean {
    return this.#handOver !== null;
  }

  /** Whether this router will keep forwarding frames after it releases the lock on its state. */
  get isEnabled(): boolean {
    return this.#handOver?.keepsForwarding ?? false;
  }

  /** Resolves once `run` has released the lock on the state. */
  get released(): Promise<void> {
    return this.#released.promise;
  }

  /** Whether `run` stopped forwarding because the new router process died or never connected. */
  get isAbandoned(): boolean {
    return this.#isAbandoned && this.isEnabled;
  }

  /** Makes the shutdown wait for the new router. Call this before the shutdown begins. */
  beginHandOver(handOver: HandOver): void {
    this.#handOver ??= handOver;
  }

  /**
   * Postpones a shutdown step until this router stops forwarding. The step must not write any state
   * to disk, because the new router may hold the state lock by then.
   */
  postpone(stop: () => void | Promise<void>): void {
    this.#postponedSteps.push(stop);
  }

  /**
   * Calls `unlock`, waits until the new router is ready to forward, and then runs the
   * postponed shutdown steps. If `isHandingOver` is false, this only calls `unlock`.
   */
  async run(unlock: () => void, limitMs = LINGER_LIMIT_MS): Promise<void> {
    const releaseLock = (): void => {
      unlock();
      this.#released.resolve();
    };
    if (this.#handOver === null) return releaseLock();
    const path = getLingerSocketPath(this.#handOver.controlSocketPath);
    const successors: Socket[] = [];
    const server = createServer();
    let timer: NodeJS.Timeout | undefined;
    try {
      rmSync(path, { force: true });
      await once(server.listen(path), 'listening');
      releaseLock();
      this.#log.info('released the state lock; waiting until the new router is ready');
      this.#isAbandoned = await new Promise<boolean>((resolve, reject) => {
        // If the new router is still connected when the timer fires, it is slow rather than dead,
        // so the take-over does not count as abandoned.
        timer = setTimeout(() => resolve(successors.length === 0), limitMs);
        server.on('error', reject).on('connection', (socket) => {
          successors.push(socket);
          socket.on('data', () => resolve(false));
          socket.on('error', () => {}).on('close', () => resolve(true));
        });
      });
    } catch (error) {
      this.#log.warn('cannot keep forwarding during the take-over', { error: errorText(error) });
    }
    clearTimeout(timer);
    await Promise.allSettled(this.#postponedSteps.map(async (stop) => await stop()));
    releaseLock();
    const closed = once(server.close(), 'close');
    for (const socket of successors) socket.end();
    await waitAtMost(closed, limitMs);
    for (const socket of successors) socket.destroy();
    await this.#handOver.removeFlushGuard();
  }
}

/** The new router's connection to the old router, which keeps forwarding during a take-over. */
export class LingeringRouter {
  readonly #socket: Socket;
  readonly #stopped: Promise<void>;

  private constructor(socket: Socket) {
    this.#socket = socket;
    this.#stopped = new Promise((resolve) =>
      socket.once('end', resolve).once('close', () => resolve()),
    );
    // An error means that the old router has exited. The `close` event follows.
    socket.on('error', () => {}).resume();
  }

  /**
   * Connects to the old router process. Returns null if no old router is waiting. Call this
   * after acquiring the state lock.
   */
  static async find(controlSocketPath: string): Promise<LingeringRouter | null> {
    const socket = connect({ path: getLingerSocketPath(controlSocketPath), allowHalfOpen: true });
    try {
      await once(socket, 'connect');
      return new LingeringRouter(socket);
    } catch {
      return null;
    }
  }

  /** Tells the old router to stop forwarding, and waits until its devices and ports are closed. */
  async stop(): Promise<void> {
    this.#socket.setTimeout(STOP_LIMIT_MS, () => this.#socket.destroy()).write('\n');
    await this.#stopped;
  }

  /** Lets the old router remove its flush guard and exit, once `isGuarded` returns true. */
  async release(isGuarded: () => boolean): Promise<void> {
    const deadlineMs = performance.now() + LINGER_LIMIT_MS;
    while (!isGuarded() && performance.now() < deadlineMs) await sleep(GUARD_POLL_MS);
    this.#socket.destroy();
  }
}
