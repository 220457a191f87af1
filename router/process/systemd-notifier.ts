/**
 * Notifies systemd of readiness and shutdown. It also resets systemd's watchdog timer, at intervals
 * of half the watchdog timeout, as long as the main thread and the data plane threads are making
 * progress.
 * Source: sd_notify(3), sd_watchdog_enabled(3).
 */

import type { BaseContext } from '../../lib/api/router-context.ts';
import { errorCode } from '../../lib/core/errors.ts';
import { sdNotify } from '../../lib/sys/sd-notify.ts';
import { DATA_PLANE_STALL_TIMEOUT_MS } from '../report/health-probe-handler.ts';

/**
 * The message that resets systemd's watchdog timer. The timer keeps running while a new router
 * process replaces an old one, so both processes send this message.
 */
const ALIVE = 'WATCHDOG=1';

export class SystemdNotifier {
  readonly #context: BaseContext;
  readonly #dataPlane: { loopAgeMs(): number };
  #watchdogTimer: NodeJS.Timeout | undefined;
  #isReplaced = false;

  constructor(context: BaseContext, dataPlane: { loopAgeMs(): number }) {
    this.#context = context;
    this.#dataPlane = dataPlane;
    context.scope.add('service manager', () => this.notifyStopping());
  }

  notifyReady(status: string): void {
    this.#notify(`READY=1\n${ALIVE}\nSTATUS=${status.replaceAll('\n', ' ')}`);
    const periodMs = Number(this.#context.processEnv['WATCHDOG_USEC'] ?? 0) / 1000;
    if (!(periodMs > 0)) return;
    this.#watchdogTimer = setInterval(() => {
      if (this.#dataPlane.loopAgeMs() < DATA_PLANE_STALL_TIMEOUT_MS) this.#notify(ALIVE);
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
    clearInterval(this.#watchdogTimer);
    this.#isReplaced = true;
  }

  /**
   * Call this before the router restarts within the same process or hands over to another one. It
   * stops this object's watchdog messages and suppresses its "stopping" notification. The next
   * router creates a new `SystemdNotifier`.
   */
  notifyRestarting(): void {
    this.#notify(ALIVE);
    clearInterval(this.#watchdogTimer);
    this.#isReplaced = true;
  }

  notifyStopping(): void {
    clearInterval(this.#watchdogTimer);
    if (!this.#isReplaced) this.#notify('STOPPING=1');
  }

  #notify(state: string): void {
    const socketPath = this.#context.processEnv['NOTIFY_SOCKET'];
    if (socketPath === undefined || socketPath === '') return;
    try {
      sdNotify(socketPath, state);
    } catch (error) {
      this.#context.env.log.warn('failed to notify the service manager', {
        code: errorCode(error),
      });
    }
  }
}
