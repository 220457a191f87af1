/**
 * Happy Eyeballs: connects to whichever of a host's addresses answers first. Each attempt starts
 * 250 ms after the previous one, or as soon as the previous one fails. Node's `autoSelectFamily` is
 * not used, because it aborts each attempt when the next one starts. Connections to hosts with a
 * high RTT would then never complete.
 * Source: RFC 8305.
 */
import type { Socket } from 'node:net';

export const CONNECTION_ATTEMPT_DELAY_MS = 250;

/**
 * Ranks connection errors by how informative they are. When all attempts fail, the error with the
 * highest rank is reported. Errors that are not listed here have the highest rank.
 */
const ERROR_RANKS: Readonly<Record<string, number>> = {
  // These errors are local: this host has no address or route in that family.
  ENETUNREACH: 0,
  EADDRNOTAVAIL: 0,
  EAFNOSUPPORT: 0,
  ETIMEDOUT: 1,
};
const HIGHEST_RANK = 2;

export interface HappyEyeballsOptions {
  /** The addresses to try, in order. Must not be empty. */
  readonly addresses: readonly string[];
  /** Timeout for each connection attempt. */
  readonly timeoutMs: number;
  readonly open: (address: string) => Socket;
  /**
   * Called on success. Exactly one of `onConnected` and `onFailed` is called, unless the dial is
   * cancelled.
   */
  readonly onConnected: (socket: Socket, address: string) => void;
  /** Called with the most informative error once every attempt has failed. */
  readonly onFailed: (error: Error, address: string) => void;
}

export class HappyEyeballs {
  readonly #options: HappyEyeballsOptions;
  /**
   * Attempts in progress and their timers. The size of the map is limited by the number of
   * addresses.
   */
  readonly #attempts = new Map<Socket, NodeJS.Timeout>();
  #nextAddressIndex = 0;
  #nextAttemptTimer: NodeJS.Timeout | undefined;
  #failure: { readonly error: Error; readonly address: string } | null = null;

  constructor(options: HappyEyeballsOptions) {
    this.#options = options;
    this.#startNextAttempt();
  }

  /** Aborts all attempts and reports a timeout. */
  failWithTimeout(): void {
    const { addresses, onFailed } = this.#options;
    this.cancel();
    onFailed(
      timeoutError(),
      addresses[Math.min(this.#nextAddressIndex, addresses.length) - 1] ?? '',
    );
  }

  cancel(): void {
    clearTimeout(this.#nextAttemptTimer);
    for (const [socket, timer] of this.#attempts) {
      clearTimeout(timer);
      socket.destroy();
    }
    this.#attempts.clear();
  }

  #startNextAttempt(): void {
    const { addresses, timeoutMs, open, onConnected } = this.#options;
    clearTimeout(this.#nextAttemptTimer);
    const address = addresses[this.#nextAddressIndex];
    if (address === undefined) return;
    this.#nextAddressIndex += 1;
    const socket = open(address);
    const fail = (error: Error): void => this.#handleFailure(socket, error, address);
    // Keep this listener for the life of the socket. It ignores errors that occur after the
    // connection attempt has ended.
    socket.on('error', fail);
    this.#attempts.set(
      socket,
      setTimeout(() => fail(timeoutError()), timeoutMs),
    );
    socket.once('connect', () => {
      clearTimeout(this.#attempts.get(socket));
      if (!this.#attempts.delete(socket)) return;
      this.cancel();
      onConnected(socket, address);
    });
    this.#nextAttemptTimer = setTimeout(
      () => this.#startNextAttempt(),
      CONNECTION_ATTEMPT_DELAY_MS,
    );
  }

  #handleFailure(socket: Socket, error: Error, address: string): void {
    clearTimeout(this.#attempts.get(socket));
    if (!this.#attempts.delete(socket)) return;
    socket.destroy();
    if (this.#failure === null || errorRank(error) > errorRank(this.#failure.error)) {
      this.#failure = { error, address };
    }
    this.#startNextAttempt();
    if (this.#attempts.size === 0)
      this.#options.onFailed(this.#failure.error, this.#failure.address);
  }
}

const errorRank = (error: Error): number =>
  ERROR_RANKS[(error as NodeJS.ErrnoException).code ?? ''] ?? HIGHEST_RANK;

const timeoutError = (): Error => Object.assign(new Error('timeout'), { code: 'ETIMEDOUT' });
