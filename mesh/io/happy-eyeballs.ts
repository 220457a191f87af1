/**
 * Connects to one of several addresses of a host. Each attempt begins 250 ms after the one before,
 * or as soon as that has failed; the first connection wins. Source: RFC 8305. Node's own
 * `autoSelectFamily` ends an attempt when it begins the next one, and so never reaches hosts that
 * are far away.
 */
import type { Socket } from 'node:net';

export const HEAD_START_MS = 250;

/** How much a failure tells about the other host; by default, all. */
const MEANING: Readonly<Record<string, number>> = {
  // This host has no such addresses, or no route.
  ENETUNREACH: 0,
  EADDRNOTAVAIL: 0,
  EAFNOSUPPORT: 0,
  ETIMEDOUT: 1,
};
const ALL = 2;

export interface HappyEyeballsOptions {
  /** Not empty. */
  readonly addresses: readonly string[];
  /** Of each attempt. */
  readonly timeoutMs: number;
  readonly open: (address: string) => Socket;
  /** One of the two is called, once, unless `cancel` comes first. */
  readonly onConnected: (socket: Socket, address: string) => void;
  /** Of several failures, the one that tells most. */
  readonly onFailed: (error: Error, address: string) => void;
}

export class HappyEyeballs {
  readonly #options: HappyEyeballsOptions;
  /** BOUNDED by the addresses. */
  readonly #attempts = new Map<Socket, NodeJS.Timeout>();
  #next = 0;
  #headStart: NodeJS.Timeout | undefined;
  #failure: { readonly error: Error; readonly address: string } | null = null;

  constructor(options: HappyEyeballsOptions) {
    this.#options = options;
    this.#begin();
  }

  /** As if the time were up. */
  giveUp(): void {
    const { addresses, onFailed } = this.#options;
    this.cancel();
    onFailed(timeoutError(), addresses[Math.min(this.#next, addresses.length) - 1] ?? '');
  }

  cancel(): void {
    clearTimeout(this.#headStart);
    for (const [socket, timer] of this.#attempts) {
      clearTimeout(timer);
      socket.destroy();
    }
    this.#attempts.clear();
  }

  #begin(): void {
    const { addresses, timeoutMs, open, onConnected } = this.#options;
    clearTimeout(this.#headStart);
    const address = addresses[this.#next];
    if (address === undefined) return;
    this.#next += 1;
    const socket = open(address);
    const fail = (error: Error): void => this.#handleFailure(socket, error, address);
    // The listener is never removed. After the attempt has ended, it does nothing.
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
    this.#headStart = setTimeout(() => this.#begin(), HEAD_START_MS);
  }

  #handleFailure(socket: Socket, error: Error, address: string): void {
    clearTimeout(this.#attempts.get(socket));
    if (!this.#attempts.delete(socket)) return;
    socket.destroy();
    if (this.#failure === null || meaningOf(error) > meaningOf(this.#failure.error)) {
      this.#failure = { error, address };
    }
    this.#begin();
    if (this.#attempts.size === 0)
      this.#options.onFailed(this.#failure.error, this.#failure.address);
  }
}

const meaningOf = (error: Error): number =>
  MEANING[(error as NodeJS.ErrnoException).code ?? ''] ?? ALL;

const timeoutError = (): Error => Object.assign(new Error('timeout'), { code: 'ETIMEDOUT' });
