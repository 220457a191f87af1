/**
 * Stays connected with the Node Resource Interface of the container runtime, where there is one.
 * Its socket is made anew at each start of the runtime.
 */

import { connect, type Socket } from 'node:net';
import type { Env } from '../../core/env.js';
import { errorCode, errorText } from '../../core/errors.js';
import { type NriAction, NriSession } from './nri-session.js';
import type { Sandbox } from './sandbox.js';

const FIRST_RETRY_MS = 200;
const LAST_RETRY_MS = 10_000;

export interface NriListener {
  /** All pods of the node, after each connection. */
  handlePods(pods: readonly Sandbox[]): void;
  /**
   * A pod has its network, and is about to get a container, which waits for the answer. Called for
   * the pod and for each container, which is not created, for now, if this rejects.
   */
  handleRun(pod: Sandbox): Promise<void>;
  handleStop(pod: Sandbox): void;
}

export interface NriClientOptions {
  /** Under which the runtime's log has this program. */
  readonly name: string;
  readonly socketPath: string;
}

export class NriClient {
  readonly #options: NriClientOptions;
  readonly #env: Pick<Env, 'clock' | 'log'>;
  readonly #listener: NriListener;
  #socket: Socket | null = null;
  #timer: NodeJS.Timeout | undefined;
  #retryMs = FIRST_RETRY_MS;
  #isStopped = false;
  /** Name and version of the runtime that calls this plugin; null: none does. */
  runtime: string | null = null;
  /** Why none does, for people. */
  fault = 'not tried yet';

  constructor(options: NriClientOptions, env: Pick<Env, 'clock' | 'log'>, listener: NriListener) {
    this.#options = options;
    this.#env = env;
    this.#listener = listener;
  }

  start(): void {
    const { clock } = this.#env;
    const socket = connect(this.#options.socketPath);
    this.#socket = socket;
    let session: NriSession | null = null;
    const drive = (input: (nowMs: number) => void): void => {
      input(clock.nowMs());
      for (let action = session?.pollAction(); action; action = session?.pollAction()) {
        this.#perform(action, socket, (call, refusal) =>
          drive(() => session?.answer(call, refusal)),
        );
      }
      clearTimeout(this.#timer);
      const next = session?.nextTimeout() ?? null;
      if (next === null || socket.destroyed) return;
      const waitMs = Math.max(0, next.atMs - clock.nowMs());
      this.#timer = setTimeout(() => drive((nowMs) => session?.handleTimeout(nowMs)), waitMs);
    };
    socket.once('connect', () =>
      drive((nowMs) => {
        this.fault = 'the runtime has closed the connection';
        session = new NriSession(this.#options.name, nowMs);
      }),
    );
    socket.on('data', (bytes) => drive((nowMs) => session?.handleBytes(bytes, nowMs)));
    socket.on('error', (error) => {
      this.fault = errorCode(error) === 'ENOENT' ? 'the runtime has none' : errorText(error);
    });
    socket.once('close', () => this.#handleClosed());
  }

  /** The runtime asks this plugin nothing more. */
  stop(): void {
    this.#isStopped = true;
    clearTimeout(this.#timer);
    this.#socket?.destroy();
  }

  #perform(
    action: NriAction,
    socket: Socket,
    answer: (call: number, refusal: string | null) => void,
  ): void {
    switch (action.type) {
      case 'write':
        socket.write(action.bytes);
        return;
      case 'pods':
        this.#env.log.info('the container runtime tells when pods start', {
          runtime: action.runtime,
        });
        this.runtime = action.runtime;
        this.#retryMs = FIRST_RETRY_MS;
        this.#listener.handlePods(action.pods);
        return;
      case 'run':
      case 'create': {
        const { pod, call } = action;
        this.#listener.handleRun(pod).then(
          () => answer(call, null),
          (error: unknown) => answer(call, errorText(error)),
        );
        return;
      }
      case 'stop':
        this.#listener.handleStop(action.pod);
        return;
      case 'closed':
        this.fault = action.reason;
        socket.destroy();
    }
  }

  #handleClosed(): void {
    clearTimeout(this.#timer);
    if (this.#isStopped) return;
    if (this.runtime !== null) {
      this.#env.log.info('the container runtime has ended its connection', {
        reason: this.fault,
      });
    }
    this.runtime = null;
    this.#timer = setTimeout(() => this.start(), this.#retryMs);
    this.#retryMs = Math.min(this.#retryMs * 2, LAST_RETRY_MS);
  }
}
