/**
 * Watches all container engines for container starts and exits. Each time an event stream is
 * opened, the container list is read to compensate for missed events.
 * Source: spec/weave-net-2/docker.md, spec/weave-net-2/ipam.md 13.
 */

import { existsSync } from 'node:fs';
import { nextBackoffMs } from '../../lib/core/backoff.ts';
import type { ContainerState } from '../../lib/core/containers.ts';
import { errorText } from '../../lib/core/errors.ts';
import { announce, announceAll, dependOn } from '../../lib/core/facts.ts';
import { PeriodicTask } from '../../lib/core/io/periodic-task.ts';
import type { Logger } from '../../lib/core/log.ts';
import {
  type ContainerEvent,
  getContainerEngineJson,
  sendContainerEngineRequest,
  watchContainerEvents,
} from './container-engine-api.ts';
import { containerList } from './container-inspector.ts';
import { isContainerEngineReady } from './engine-availability.ts';

/** The backoff between attempts to connect to an engine. */
const RETRY_BACKOFF = { firstMs: 1000, maxMs: 20_000, factor: 1.5 };
/**
 * The maximum delay between checks for whether a stopped container engine has started. It is short
 * because the engine's containers have no overlay addresses until the router has reconnected.
 */
const MAX_STOPPED_MS = 5_000;
/**
 * The delay between checks for an engine's socket. At boot, the router starts before the engine,
 * and some containers stay stopped until the router has connected to it.
 */
const SOCKET_POLL_MS = 1000;

/** The interval between pings. A hung engine keeps its event stream open, and sends nothing. */
const PING_INTERVAL_MS = 30_000;

const STOPPED = new Set(['created', 'exited', 'dead', 'stopped']);

export interface ContainerWatchHandlers {
  readonly onEvent: (event: ContainerEvent) => void;
  /**
   * Called after an engine's container list has been read, which may change the results of
   * `stateOf`.
   */
  readonly onListed: () => void;
}

export class ContainerEngineWatcher {
  readonly #engines: readonly WatchedEngine[];

  /**
   * Creates a watcher for each engine.
   * @param sockets The paths of Unix sockets that serve the Docker API. Missing sockets are polled
   *   until they appear.
   * @param isUp Returns whether an engine is running. No connection is made until it is.
   */
  constructor(
    sockets: readonly string[],
    handlers: ContainerWatchHandlers,
    log: Logger,
    isUp = isContainerEngineReady,
  ) {
    this.#engines = sockets.map((socketPath) => new WatchedEngine(socketPath, handlers, log, isUp));
  }

  start(): void {
    for (const engine of this.#engines) engine.start();
  }

  stop(): void {
    for (const engine of this.#engines) engine.stop();
  }

  /** Shortens the wait for the next attempt to connect to each unreachable engine. */
  resetBackoff(): void {
    for (const engine of this.#engines) engine.resetBackoff();
  }

  /**
   * Returns a container's state, or null if an engine that might have it is unreachable. It is a fact.
   * @param id The full container ID.
   * @param engine The socket of the engine that last had the container, or null if unknown.
   */
  stateOf(id: string, engine: string | null = null): ContainerState | null {
    for (const each of this.#engines) dependOn(each, id);
    const known = this.#engines.find(({ isRunningByContainer }) => isRunningByContainer?.has(id));
    if (known !== undefined)
      return known.isRunningByContainer?.get(id) === true ? 'running' : 'stopped';
    const asked = this.#engines.filter((candidate) =>
      engine === null ? candidate.isPresent() : candidate.socketPath === engine,
    );
    return asked.length === 0 ||
      asked.some(({ isRunningByContainer }) => isRunningByContainer === null)
      ? null
      : 'gone';
  }

  /** Returns the socket of the engine that has the container, or null if there is none. */
  engineOf(id: string): string | null {
    return (
      this.#engines.find(({ isRunningByContainer }) => isRunningByContainer?.has(id))?.socketPath ??
      null
    );
  }
}

class WatchedEngine {
  /**
   * Whether each container is running, by full ID. Null while disconnected from the engine. The
   * size is limited by the number of containers on this host.
   */
  isRunningByContainer: Map<string, boolean> | null = null;
  readonly socketPath: string;
  readonly #handlers: ContainerWatchHandlers;
  readonly #log: Logger;
  readonly #isUp: (socketPath: string) => Promise<boolean>;
  /**
   * A counter that is incremented whenever the watcher starts or stops. An asynchronous connection
   * attempt is abandoned if the counter has changed since the attempt began.
   */
  #connectionGeneration = 0;
  /**
   * Events received while the container list was being read. They accumulate for at most 5 s, which
   * is the timeout of that request.
   */
  #bufferedEvents: ContainerEvent[] = [];
  #retryDelayMs = RETRY_BACKOFF.firstMs;
  #timer: NodeJS.Timeout | null = null;
  #timerDelayMs = 0;
  #socketPoll: PeriodicTask | null = null;
  #endStream: (() => void) | null = null;
  #pingTimer: NodeJS.Timeout | undefined;
  #wasConnected = false;

  constructor(
    socketPath: string,
    handlers: ContainerWatchHandlers,
    log: Logger,
    isUp: (socketPath: string) => Promise<boolean>,
  ) {
    this.socketPath = socketPath;
    this.#handlers = handlers;
    this.#log = log;
    this.#isUp = isUp;
  }

  /**
   * Returns whether the container engine is installed on this host. This is true if its socket
   * exists or if the router has connected to it before. A stopped engine may remove its socket
   * although its containers still exist.
   */
  isPresent(): boolean {
    return this.#wasConnected || existsSync(this.socketPath);
  }

  start(): void {
    this.#timer = null;
    this.#connectionGeneration++;
    if (existsSync(this.socketPath)) {
      this.#stopSocketPoll();
      void this.#connect(this.#connectionGeneration);
    } else this.#socketPoll ??= new PeriodicTask(SOCKET_POLL_MS, () => this.start());
  }

  #stopSocketPoll(): void {
    this.#socketPoll?.stop();
    this.#socketPoll = null;
  }

  resetBackoff(): void {
    this.#retryDelayMs = RETRY_BACKOFF.firstMs;
    // Leave a short timer running, or frequent calls would postpone the attempt for ever.
    if (this.#timer === null || this.#timerDelayMs <= RETRY_BACKOFF.firstMs) return;
    clearTimeout(this.#timer);
    this.#startLater(RETRY_BACKOFF.firstMs);
  }

  async #connect(run: number): Promise<void> {
    // `#isUp` can fail if the host has run out of file descriptors or processes. In that case,
    // treat the engine as down and retry later.
    const isUp = await this.#isUp(this.socketPath).catch(() => false);
    if (run !== this.#connectionGeneration) return;
    if (!isUp) {
      // Retry with increasing delays. Each check scans /proc for the engine's process, which is
      // slow on a busy host.
      this.#tryLater(MAX_STOPPED_MS);
      return;
    }
    this.#endStream = watchContainerEvents(this.socketPath, {
      onOpen: () => void this.#list(),
      onEvent: (event) => this.#handleEvent(event),
      onEnd: (reason) => this.#handleEnd(reason),
    });
  }

  stop(): void {
    this.#connectionGeneration++;
    this.#stopSocketPoll();
    if (this.#timer !== null) clearTimeout(this.#timer);
    this.#timer = null;
    clearInterval(this.#pingTimer);
    this.#endStream?.();
    this.#endStream = null;
    this.isRunningByContainer = null;
  }

  /**
   * Reads the container list. This is done after the event stream is open, so that no event is
   * missed.
   */
  async #list(): Promise<void> {
    const stream = this.#endStream;
    try {
      const response = await getContainerEngineJson(this.socketPath, '/containers/json?all=true');
      if (this.#endStream !== stream || stream === null) return;
      const list = containerList.parse(response);
      this.isRunningByContainer = new Map(list.map(({ Id, State }) => [Id, !STOPPED.has(State)]));
      this.#wasConnected = true;
      announceAll(this);
      for (const event of this.#bufferedEvents.splice(0)) this.#applyEvent(event);
    } catch (error) {
      if (this.#endStream === stream) this.#handleEnd(errorText(error));
      return;
    }
    this.#retryDelayMs = RETRY_BACKOFF.firstMs;
    this.#log.info('watching container engine events', {
      socket: this.socketPath,
      containers: this.isRunningByContainer.size,
    });
    const ping = (): void => {
      sendContainerEngineRequest(this.socketPath, { path: '/_ping' }).catch((error: unknown) => {
        if (this.#endStream === stream) this.#handleEnd(errorText(error));
      });
    };
    this.#pingTimer = setInterval(ping, PING_INTERVAL_MS).unref();
    this.#handlers.onListed();
  }

  #handleEvent(event: ContainerEvent): void {
    if (this.isRunningByContainer === null) this.#bufferedEvents.push(event);
    else this.#applyEvent(event);
    this.#handlers.onEvent(event);
  }

  #applyEvent({ kind, id }: ContainerEvent): void {
    if (kind === 'destroyed') this.isRunningByContainer?.delete(id);
    else if (kind === 'started') this.isRunningByContainer?.set(id, true);
    else if (kind === 'created' || kind === 'died') this.isRunningByContainer?.set(id, false);
    announce(this, id);
  }

  #handleEnd(reason: string): void {
    clearInterval(this.#pingTimer);
    this.#endStream?.();
    this.#endStream = null;
    if (this.isRunningByContainer !== null) {
      this.#log.warn('lost the container engine event stream; reconnecting', {
        socket: this.socketPath,
        error: reason,
      });
    }
    this.isRunningByContainer = null;
    announceAll(this);
    this.#bufferedEvents = [];
    this.#tryLater();
  }

  #tryLater(maxMs = RETRY_BACKOFF.maxMs): void {
    this.#startLater(this.#retryDelayMs);
    this.#retryDelayMs = nextBackoffMs({ ...RETRY_BACKOFF, maxMs }, this.#retryDelayMs);
  }

  #startLater(delayMs: number): void {
    this.#timerDelayMs = delayMs;
    this.#timer = setTimeout(() => this.start(), delayMs);
    this.#timer.unref();
  }
}
