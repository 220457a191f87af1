/**
 * Maintains a connection to the container runtime's Node Resource Interface (NRI), if it has one.
 * The runtime recreates its socket when it restarts, so the client reconnects with backoff.
 */

import { connect, type Socket } from 'node:net';
import { nextBackoffMs } from '../../../lib/core/backoff.ts';
import type { Env } from '../../../lib/core/env.ts';
import { errorCode, errorText } from '../../../lib/core/errors.ts';
import type { Sandbox } from './cri-client.ts';
import { type NriAction, NriSession } from './nri-session.ts';

/** The NRI plugin name that appears in the runtime's log. */
const PLUGIN_NAME = 'weave-net';
const RETRY_BACKOFF = { firstMs: 200, maxMs: 10_000 };

export interface NriListener {
  /** Called each time the client connects to the container runtime. */
  handleConnected(): void;
  /**
   * Called when a pod sandbox starts, and again before each of its containers is created. The
   * runtime waits for the returned promise. If the promise rejects, creating the container fails
   * and the kubelet retries.
   */
  handlePodStarting(pod: Sandbox): Promise<void>;
  handlePodStopped(pod: Sandbox): void;
}

export class NriClient {
  readonly #socketPath: string;
  readonly #env: Pick<Env, 'clock' | 'log'>;
  readonly #listener: NriListener;
  #socket: Socket | null = null;
  #timer: NodeJS.Timeout | undefined;
  #retryDelayMs = RETRY_BACKOFF.firstMs;
  #isStopped = false;
  /** The name and version of the connected runtime, or null while disconnected. */
  runtimeName: string | null = null;
  /** A human-readable reason why the client is disconnected. */
  disconnectReason = 'not connected to the container runtime yet';

  constructor(socketPath: string, env: Pick<Env, 'clock' | 'log'>, listener: NriListener) {
    this.#socketPath = socketPath;
    this.#env = env;
    this.#listener = listener;
  }

  start(): void {
    const { clock } = this.#env;
    const socket = connect(this.#socketPath);
    this.#socket = socket;
    let session: NriSession | null = null;
    const drive = (input: (nowMs: number) => void): void => {
      // An answer can arrive after the connection has closed, and must not cancel the reconnection.
      if (socket.destroyed) return;
      input(clock.nowMs());
      for (let action = session?.pollAction(); action; action = session?.pollAction()) {
        this.#perform(action, socket, (call, refusal) =>
          drive(() => session?.answer(call, refusal)),
        );
      }
      clearTimeout(this.#timer);
      const atMs = session?.nextTimeoutMs() ?? Infinity;
      if (atMs === Infinity || socket.destroyed) return;
      const waitMs = Math.max(0, atMs - clock.nowMs());
      this.#timer = setTimeout(() => drive((nowMs) => session?.handleTimeout(nowMs)), waitMs);
    };
    socket.once('connect', () =>
      drive((nowMs) => {
        this.disconnectReason = 'the container runtime closed the NRI connection';
        session = new NriSession(PLUGIN_NAME, nowMs);
      }),
    );
    socket.on('data', (bytes: Buffer) => drive((nowMs) => session?.handleBytes(bytes, nowMs)));
    socket.on('error', (error) => {
      this.disconnectReason =
        errorCode(error) === 'ENOENT'
          ? 'the container runtime has no NRI socket'
          : errorText(error);
    });
    socket.once('close', () => this.#handleClosed());
  }

  /** Disconnects from the runtime and stops reconnecting. */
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
      case 'connected':
        this.#env.log.info('connected to the container runtime over NRI', {
          runtime: action.runtime,
        });
        this.runtimeName = action.runtime;
        this.#retryDelayMs = RETRY_BACKOFF.firstMs;
        this.#listener.handleConnected();
        return;
      case 'run':
      case 'create': {
        const { pod, call } = action;
        this.#listener.handlePodStarting(pod).then(
          () => answer(call, null),
          (error: unknown) => answer(call, errorText(error)),
        );
        return;
      }
      case 'stop':
        this.#listener.handlePodStopped(action.pod);
        return;
      case 'closed':
        this.disconnectReason = action.reason;
        socket.destroy();
    }
  }

  #handleClosed(): void {
    clearTimeout(this.#timer);
    if (this.#isStopped) return;
    if (this.runtimeName !== null) {
      this.#env.log.info('lost the NRI connection to the container runtime', {
        reason: this.disconnectReason,
      });
    }
    this.runtimeName = null;
    this.#timer = setTimeout(() => this.start(), this.#retryDelayMs);
    this.#retryDelayMs = nextBackoffMs(RETRY_BACKOFF, this.#retryDelayMs);
  }
}
