/**
 * Notifies systemd of readiness and shutdown, and feeds its watchdog twice per period as long as
 * the main thread and the data plane's loops make progress.
 * Source: sd_notify(3), sd_watchdog_enabled(3).
 */
import { errorCode } from '../../core/errors.js';
import type { Logger } from '../../core/log.js';
import { sdNotify } from '../../sys/sd-notify.js';
import { MAX_LOOP_AGE_MS } from '../report/readiness.js';

/** The watchdog's time runs on while one router follows another, so both of them say it. */
const ALIVE = 'WATCHDOG=1';

export interface ServiceManagerOptions {
  /** NOTIFY_SOCKET; undefined or empty: not under a service manager. */
  readonly socketPath: string | undefined;
  /** WATCHDOG_USEC in microseconds. */
  readonly watchdogMicros: string | undefined;
}

export interface ServiceManagerDeps {
  readonly log: Logger;
  readonly loopAgeMs: () => number;
}

export class ServiceManager {
  readonly #options: ServiceManagerOptions;
  readonly #deps: ServiceManagerDeps;
  #timer: NodeJS.Timeout | null = null;
  #isReplaced = false;

  constructor(options: ServiceManagerOptions, deps: ServiceManagerDeps) {
    this.#options = options;
    this.#deps = deps;
  }

  ready(status: string): void {
    this.#notify(`READY=1\n${ALIVE}\nSTATUS=${status.replaceAll('\n', ' ')}`);
    const periodMs = Number(this.#options.watchdogMicros ?? 0) / 1000;
    if (!(periodMs > 0)) return;
    this.#timer = setInterval(() => {
      if (this.#deps.loopAgeMs() < MAX_LOOP_AGE_MS) this.#notify(ALIVE);
    }, periodMs / 2);
    this.#timer.unref();
  }

  /** @param isOver false when a reload begins, true when it has ended. */
  reloading(isOver: boolean): void {
    const micros = process.hrtime.bigint() / 1000n;
    this.#notify(isOver ? 'READY=1' : `RELOADING=1\nMONOTONIC_USEC=${micros}`);
  }

  /** Another process is the service from now on; nothing more is heard of this one. */
  replacedBy(pid: number): void {
    this.#notify(`${ALIVE}\nMAINPID=${pid}`);
    this.#end();
    this.#isReplaced = true;
  }

  /** The service goes on, and another object speaks for it. */
  restarting(): void {
    this.#notify(ALIVE);
    this.#end();
    this.#isReplaced = true;
  }

  stopping(): void {
    this.#end();
    if (!this.#isReplaced) this.#notify('STOPPING=1');
  }

  #end(): void {
    if (this.#timer !== null) clearInterval(this.#timer);
    this.#timer = null;
  }

  #notify(state: string): void {
    const { socketPath } = this.#options;
    if (socketPath === undefined || socketPath === '') return;
    try {
      sdNotify(socketPath, state);
    } catch (error) {
      this.#deps.log.warn('service manager could not be notified', { code: errorCode(error) });
    }
  }
}
