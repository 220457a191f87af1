/**
 * Applies an upgrade or a configuration change with minimal downtime. On reload, the router spawns
 * a successor process with `--take-over` if another version was installed or a changed setting
 * requires a restart. When the successor requests the handover, the router tells the service
 * manager the successor's PID. If the successor fails to start, the current process keeps running.
 * Source: sd_notify(3), MAINPID.
 */
import { type ChildProcess, spawn } from 'node:child_process';
import type { Logger } from '../../core/log.js';
import { movePasswordToEnvironment, type UnredactedInvocation } from './conceal-secrets.js';

export interface ReplacementRouterProcessDeps {
  /** The script path, arguments and environment with which this process was started. */
  readonly program: string;
  readonly given: UnredactedInvocation;
  readonly running: string;
  /** Returns the currently installed version. */
  readonly installed: () => string;
  readonly log: Logger;
}

export class ReplacementRouterProcess {
  readonly #deps: ReplacementRouterProcessDeps;
  #process: ChildProcess | null = null;
  /**
   * Whether another reload was requested after the successor process started. If so, the successor
   * may have read outdated settings.
   */
  #isOutdated = false;

  constructor(deps: ReplacementRouterProcessDeps) {
    this.#deps = deps;
  }

  /** The successor's PID, or null if no successor is starting. */
  get pid(): number | null {
    return this.#process?.pid ?? null;
  }

  /**
   * Prepares for the handover. Returns the successor's PID, or null if the handover was requested
   * by a process that this router did not start.
   */
  takesOver(): number | null {
    // The successor has installed its SIGHUP handler by now, so it can be told to reload.
    if (this.#isOutdated) this.#process?.kill('SIGHUP');
    this.#isOutdated = false;
    return this.#process?.pid ?? null;
  }

  /**
   * Starts a successor if a different version is installed. Returns whether a successor is
   * starting.
   */
  upgrade(): boolean {
    const { running, installed, log } = this.#deps;
    let version: string;
    try {
      version = installed();
    } catch {
      // The version cannot be read while a package installation is in progress.
      return false;
    }
    if (version === running || !this.start()) return false;
    log.info('a different version is installed; starting it to take over', { version });
    return true;
  }

  /**
   * Starts a successor. Returns false if there is no service manager to notify of the new main
   * process.
   */
  start(): boolean {
    const { program, given, log } = this.#deps;
    if (!given.env['NOTIFY_SOCKET']) return false;
    if (this.#process !== null) {
      this.#isOutdated = true;
      return true;
    }
    // This process may itself have been started with --take-over, so avoid passing it twice.
    const { argv: args, env } = movePasswordToEnvironment(given);
    const options = args.filter((argument) => argument !== '--take-over');
    const argv = [...process.execArgv, program, ...options, '--take-over'];
    const successor = spawn(process.execPath, argv, { stdio: 'inherit', env });
    this.#process = successor;
    const fail = (reason: string): void => {
      this.#process = null;
      const isOutdated = this.#isOutdated;
      this.#isOutdated = false;
      log.error('the new router process failed to start; the current process keeps running', {
        reason,
      });
      if (isOutdated) this.start();
    };
    successor.once('error', (error) => fail(error.message));
    successor.once('exit', (code, signal) => fail(`exited with ${signal ?? code}`));
    return true;
  }
}
