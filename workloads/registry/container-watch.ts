/**
 * Follows the starts and ends of containers at all engines. Whenever the stream of events is opened
 * again, the list of containers is read, which makes up for missed events. Source:
 * docs/reference/docker.md, docs/reference/ipam.md 13.
 */
import { existsSync } from 'node:fs';
import { z } from 'zod';
import type { ContainerState } from '../../core/containers.js';
import { errorText } from '../../core/errors.js';
import type { Logger } from '../../core/log.js';
import { type ContainerEvent, engineGet, followEvents } from './engine-api.js';
import { isEngineUp } from './engine-presence.js';

/** Backoff between attempts to reach an engine. */
const FIRST_DELAY_MS = 1000;
const DELAY_GROWTH = 1.5;
const MAX_DELAY_MS = 20_000;
/** The same for one that is stopped: containers that start with it wait for their addresses. */
const MAX_STOPPED_MS = 5_000;

const STOPPED = new Set(['created', 'exited', 'dead', 'stopped']);
const containers = z.array(z.object({ Id: z.string(), State: z.string().default('running') }));

export interface ContainerWatchHandlers {
  readonly onEvent: (event: ContainerEvent) => void;
  /** An engine's list was read: `stateOf` may have other answers now. */
  readonly onListed: () => void;
}

export class ContainerWatch {
  readonly #engines: readonly Engine[];

  /**
   * @param sockets Unix sockets with Docker's API. Those that do not exist yet are tried again.
   * @param isUp whether an engine can be called; it is not called before.
   */
  constructor(
    sockets: readonly string[],
    handlers: ContainerWatchHandlers,
    log: Logger,
    isUp = isEngineUp,
  ) {
    this.#engines = sockets.map((socketPath) => new Engine(socketPath, handlers, log, isUp));
  }

  start(): void {
    for (const engine of this.#engines) engine.start();
  }

  stop(): void {
    for (const engine of this.#engines) engine.stop();
  }

  /**
   * @param id the full id. @param engine socket of the engine that had it last; null: not known.
   * @returns null if that is unknown: its engine, or one that may have it, does not respond.
   */
  stateOf(id: string, engine: string | null = null): ContainerState | null {
    const known = this.#engines.find(({ isRunning }) => isRunning?.has(id));
    if (known !== undefined) return known.isRunning?.get(id) === true ? 'running' : 'stopped';
    const asked = this.#engines.filter((one) =>
      engine === null ? one.isPresent() : one.socketPath === engine,
    );
    return asked.length === 0 || asked.some(({ isRunning }) => isRunning === null) ? null : 'gone';
  }

  /** @returns the socket of the engine that has the container, or null. */
  engineOf(id: string): string | null {
    return this.#engines.find(({ isRunning }) => isRunning?.has(id))?.socketPath ?? null;
  }
}

class Engine {
  /** By full id; null while the engine is not followed. BOUNDED by the containers of this host. */
  isRunning: Map<string, boolean> | null = null;
  readonly socketPath: string;
  readonly #handlers: ContainerWatchHandlers;
  readonly #log: Logger;
  readonly #isUp: (socketPath: string) => Promise<boolean>;
  /** Changes with each start and stop. */
  #run = 0;
  /** Events received while the list was being read. BOUNDED by the time limit of that (5 s). */
  #early: ContainerEvent[] = [];
  #delayMs = FIRST_DELAY_MS;
  #timer: NodeJS.Timeout | null = null;
  #endStream: (() => void) | null = null;
  #wasFollowed = false;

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

  /** One that has stopped may have removed its socket, and its containers are not gone. */
  isPresent(): boolean {
    return this.#wasFollowed || existsSync(this.socketPath);
  }

  start(): void {
    this.#timer = null;
    this.#run++;
    if (existsSync(this.socketPath)) void this.#follow(this.#run);
    else this.#startLater(MAX_DELAY_MS);
  }

  async #follow(run: number): Promise<void> {
    // Without free file descriptors or processes nobody can tell. It is asked again soon.
    const isUp = await this.#isUp(this.socketPath).catch(() => false);
    if (run !== this.#run) return;
    if (!isUp) {
      // Looking for its process takes longer the more of them the host has.
      this.#tryLater(MAX_STOPPED_MS);
      return;
    }
    this.#endStream = followEvents(this.socketPath, {
      onOpen: () => void this.#list(),
      onEvent: (event) => this.#handleEvent(event),
      onEnd: (reason) => this.#handleEnd(reason),
    });
  }

  stop(): void {
    this.#run++;
    if (this.#timer !== null) clearTimeout(this.#timer);
    this.#timer = null;
    this.#endStream?.();
    this.#endStream = null;
    this.isRunning = null;
  }

  /** Called once the stream is open, so that no event is missed between list and stream. */
  async #list(): Promise<void> {
    const stream = this.#endStream;
    try {
      const answer = await engineGet(this.socketPath, '/containers/json?all=true');
      if (this.#endStream !== stream || stream === null) return;
      const list = containers.parse(answer);
      this.isRunning = new Map(list.map(({ Id, State }) => [Id, !STOPPED.has(State)]));
      this.#wasFollowed = true;
      for (const event of this.#early.splice(0)) this.#note(event);
    } catch (error) {
      if (this.#endStream === stream) this.#handleEnd(errorText(error));
      return;
    }
    this.#delayMs = FIRST_DELAY_MS;
    this.#log.info('following the events of a container engine', {
      socket: this.socketPath,
      containers: this.isRunning.size,
    });
    this.#handlers.onListed();
  }

  #handleEvent(event: ContainerEvent): void {
    if (this.isRunning === null) this.#early.push(event);
    else this.#note(event);
    this.#handlers.onEvent(event);
  }

  #note({ kind, id }: ContainerEvent): void {
    if (kind === 'destroyed') this.isRunning?.delete(id);
    else if (kind !== 'renamed') this.isRunning?.set(id, kind === 'started');
  }

  #handleEnd(reason: string): void {
    this.#endStream?.();
    this.#endStream = null;
    if (this.isRunning !== null) {
      this.#log.warn('lost the event stream of a container engine; reconnecting', {
        socket: this.socketPath,
        error: reason,
      });
    }
    this.isRunning = null;
    this.#early = [];
    this.#tryLater();
  }

  #tryLater(maxDelayMs = MAX_DELAY_MS): void {
    this.#startLater(this.#delayMs);
    this.#delayMs = Math.min(this.#delayMs * DELAY_GROWTH, maxDelayMs);
  }

  #startLater(delayMs: number): void {
    this.#timer = setTimeout(() => this.start(), delayMs);
    this.#timer.unref();
  }
}
