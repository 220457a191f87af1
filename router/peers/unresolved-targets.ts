/**
 * Targets that are given as names. Those that cannot be resolved, which is common at boot, are
 * retried until they resolve, are forgotten or replaced. The others are looked up again every
 * minute, as the host of that name may have moved.
 */
import { systemClock } from '../../core/clock.js';
import { errorCode, errorText } from '../../core/errors.js';
import type { Logger } from '../../core/log.js';
import { parseTargetAddress } from '../../core/target-address.js';
import { resolveTarget } from '../../mesh/io/resolve-target.js';
import type { ConnectItem } from '../../mesh/peer/direct-peers.js';
import type { ConnectionStatus } from '../../mesh/status.js';

const FIRST_RETRY_MS = 5_000;
const MAX_RETRY_MS = 60_000;
/** Nobody waits longer for a name while others are known. */
const AT_ONCE_MS = 500;

export interface UnresolvedTargetsDeps {
  readonly log: Logger;
  /** Later than at once, or again if its addresses have changed. */
  readonly onResolved: (item: ConnectItem) => void;
  /** Default: the system's resolver. */
  readonly resolve?: (text: string) => Promise<ConnectItem>;
}

interface Failure {
  readonly code: string;
  readonly text: string;
}

export class UnresolvedTargets {
  readonly #deps: UnresolvedTargetsDeps;
  readonly #resolve: (text: string) => Promise<ConnectItem>;
  /** Text → why it did not resolve; null before the first try. BOUNDED by the peers given. */
  readonly #waiting = new Map<string, Failure | null>();
  /** Text → addresses, of targets that are names. BOUNDED likewise. */
  readonly #resolved = new Map<string, string>();
  /** Being looked up. BOUNDED likewise. */
  readonly #inProgress = new Set<string>();
  #timer: NodeJS.Timeout | null = null;
  #retryAtMs = 0;
  #retryMs = FIRST_RETRY_MS;

  constructor(deps: UnresolvedTargetsDeps) {
    this.#deps = deps;
    this.#resolve = deps.resolve ?? resolveTarget;
  }

  get texts(): readonly string[] {
    return [...this.#waiting.keys()];
  }

  /** One for each target that has not resolved, for the status. */
  connections(): readonly ConnectionStatus[] {
    return [...this.#waiting].map(([text, lastError]) => ({
      state: lastError === null ? 'waiting' : 'failed',
      address: text,
      outbound: true,
      peer: null,
      encrypted: false,
      attributes: {},
      overlay: null,
      overlayReason: null,
      overlayFault: null,
      lastError,
      retryAt: this.#retryAtMs,
      protocolVersion: null,
      ipv6Range: null,
      isOriginal: false,
    }));
  }

  /** @returns the targets that resolve at once. For the others, `onResolved` is called. */
  async add(texts: readonly string[]): Promise<readonly ConnectItem[]> {
    for (const text of texts) this.#waiting.set(text, null);
    const items = await this.#attempt(texts);
    this.#schedule(this.#retryMs);
    return items;
  }

  /** Targets that somebody else has resolved. */
  follow(items: readonly ConnectItem[]): void {
    for (const item of items) this.#note(item);
    if (this.#timer === null) this.#schedule(this.#retryMs);
  }

  /** @param texts null: all. */
  forget(texts: readonly string[] | null): void {
    for (const list of [this.#waiting, this.#resolved]) {
      if (texts === null) list.clear();
      else for (const text of texts) list.delete(text);
    }
  }

  /** The network of this host has changed. */
  retryNow(): void {
    this.#retryMs = FIRST_RETRY_MS;
    this.#schedule(0);
  }

  stop(): void {
    this.forget(null);
    if (this.#timer !== null) clearTimeout(this.#timer);
  }

  /** All at the same time: a dead name server takes half a minute for each name. */
  async #attempt(texts: readonly string[]): Promise<readonly ConnectItem[]> {
    const items: ConnectItem[] = [];
    let isLate = false;
    const answers = texts.map(async (text) => {
      const item = await this.#lookUp(text);
      if (item === null) return;
      if (isLate) this.#deps.onResolved(item);
      else items.push(item);
    });
    let timer: NodeJS.Timeout | undefined;
    const atOnce = new Promise<void>((resolve) => {
      timer = setTimeout(resolve, AT_ONCE_MS);
    });
    await Promise.race([Promise.all(answers), atOnce]);
    clearTimeout(timer);
    isLate = true;
    return items;
  }

  /** @returns null if it leads to no address, or to one that is known. */
  async #lookUp(text: string): Promise<ConnectItem | null> {
    if (this.#inProgress.has(text)) return null;
    this.#inProgress.add(text);
    try {
      const item = await this.#resolve(text);
      // It may have been forgotten in the meantime.
      const isNew = this.#waiting.delete(text) || this.#hasMoved(item);
      if (!isNew) return null;
      this.#note(item);
      return item;
    } catch (error) {
      this.#noteFailure(text, { code: errorCode(error), text: errorText(error) });
      return null;
    } finally {
      this.#inProgress.delete(text);
    }
  }

  #hasMoved({ text, ips }: ConnectItem): boolean {
    const before = this.#resolved.get(text);
    const now = ips.join(' ');
    if (before === undefined || before === now) return false;
    const fields = { target: text, before, now };
    this.#deps.log.info('the IP address of a target has changed', fields);
    return true;
  }

  #note({ text, ips }: ConnectItem): void {
    if (parseTargetAddress(text).ip === null) this.#resolved.set(text, ips.join(' '));
  }

  #noteFailure(text: string, failure: Failure): void {
    const before = this.#waiting.get(text);
    // A target that has resolved before keeps its address.
    if (before === undefined) return;
    this.#waiting.set(text, failure);
    if (before?.text === failure.text) return;
    const fields = { target: text, error: failure.text };
    this.#deps.log.warn('target could not be resolved; retrying', fields);
  }

  #schedule(delayMs: number): void {
    if (this.#timer !== null) clearTimeout(this.#timer);
    this.#timer = null;
    if (this.#waiting.size + this.#resolved.size === 0) return;
    this.#retryAtMs = systemClock.wallMs() + delayMs;
    this.#timer = setTimeout(async () => {
      this.#retryMs = Math.min(this.#retryMs * 2, MAX_RETRY_MS);
      const texts = [...this.#waiting.keys(), ...this.#resolved.keys()];
      for (const item of await this.#attempt(texts)) this.#deps.onResolved(item);
      this.#schedule(this.#waiting.size > 0 ? this.#retryMs : MAX_RETRY_MS);
    }, delayMs);
    this.#timer.unref();
  }
}
