/**
 * Notifies systemd of readiness and shutdown. It also resets systemd's watchdog timer, at intervals
 * of half the watchdog timeout, as long as the main thread and the data plane threads are making
 * progress.
 * Source: sd_notify(3), sd_watchdog_enabled(3).
 */
import { errorCode } from '../../lib/core/errors.js';
import type { Logger } from '../../lib/core/log.js';
import { sdNotify } from '../../lib/sys/sd-notify.js';
import { DATA_PLANE_STALL_TIMEOUT_MS } from '../report/health-probe-handler.js';

/**
 * The message that resets systemd's watchdog timer. The timer keeps running while a new router
 * process replaces an old one, so both processes send this message.
 */
const ALIVE = 'WATCHDOG=1';

export interface SystemdNotifierOptions {
  /** The value of NOTIFY_SOCKET. It is undefined or empty if there is no service manager. */
  readonly socketPath: string | undefined;
  /**
   * The value of the WATCHDOG_USEC environment variable: systemd's watchdog timeout in
   * microseconds.
   */
  readonly watchdogMicros: string | undefined;
}

export interface SystemdNotifierDeps {
  readonly log: Logger;
  readonly dataPlaneLoopAgeMs: () => number;
}

export class SystemdNotifier {
  readonly #options: SystemdNotifierOptions;
  readonly #deps: SystemdNotifierDeps;
  #watchdogTimer: NodeJS.Timeout | null = null;
  #isReplaced = false;

  constructor(options: SystemdNotifierOptions, deps: SystemdNotifierDeps) {
    this.#options = options;
    this.#deps = deps;
  }

  notifyReady(status: string): void {
    this.#notify(`READY=1\n${ALIVE}\nSTATUS=${status.replaceAll('\n', ' ')}`);
    const periodMs = Number(this.#options.watchdogMicros ?? 0) / 1000;
    if (!(periodMs > 0)) return;
    this.#watchdogTimer = setInterval(() => {
      if (this.#deps.dataPlaneLoopAgeMs() < DATA_PLANE_STALL_TIMEOUT_MS) this.#notify(ALIVE);
    }, periodMs / 2);
    this.#watchdogTimer.unref();
  }

  /**
   * Tells systemd that a configuration reload has started (`isFinished` is false) or has finished.
   */
  notifyReloading(isFinished: boolean): void {
    const micros = process.hrtime.bigint() / 1000n;
    this.#notify(isFinished ? 'READY=1' : `RELOADING=1\nMONOTONIC_USEC=${micros}`);
  }

  /**
   * Tells systemd that the process with this PID is now the service's main process, and stops
   * sending watchdog messages.
   */
  notifyReplacedBy(pid: number): void {
    this.#notify(`${ALIVE}\nMAINPID=${pid}`);
    this.#stopWatchdog();
    this.#isReplaced = true;
  }

  /**
   * Call this before the router restarts within the same process or hands over to another one. It
   * stops this object's watchdog messages and suppresses its "stopping" notification. The next
   * router creates a new `SystemdNotifier`.
   */
  notifyRestarting(): void {
    this.#notify(ALIVE);
    this.#stopWatchdog();
    this.#isReplaced = true;
  }

  notifyStopping(): void {
    this.#stopWatchdog();
    if (!this.#isReplaced) this.#notify('STOPPING=1');
  }

  #stopWatchdog(): void {
    if (this.#watchdogTimer !== null) clearInterval(this.#watchdogTimer);
    this.#watchdogTimer = null;
  }

  #notify(state: string): void {
    const { socketPath } = this.#options;
    if (socketPath === undefined || socketPath === '') return;
    try {
      sdNotify(socketPath, state);
    } catch (error) {
      this.#deps.log.warn('failed to notify the service manager', { code: errorCode(error) });
    }
  }
}
