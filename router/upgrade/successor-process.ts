/**
 * Applies an upgrade or a configuration change with minimal downtime, by starting a new router
 * process (the successor) with `--take-over`. A reload starts a successor in two cases: a different
 * version has been installed, or a changed setting requires a restart.
 *
 * When the successor has taken over, this process tells systemd the successor's PID. If the
 * successor fails to start, this process keeps running.
 * Source: sd_notify(3), MAINPID.
 */
import { type ChildProcess, spawn } from 'node:child_process';
import { readOrNull } from '../../lib/core/io/tolerant-read.ts';
import type { Logger } from '../../lib/core/log.ts';
import {
  movePasswordToEnvironment,
  type UnredactedArgsAndEnv,
} from '../options/conceal-secrets.ts';

export interface SuccessorProcessDeps {
  /**
   * The path of the script that this process is running. The replacement process runs the same
   * path, with the arguments and environment in `originalArgsAndEnv`.
   */
  readonly programPath: string;
  readonly originalArgsAndEnv: UnredactedArgsAndEnv;
  readonly runningVersion: string;
  /** Returns the currently installed version. */
  readonly readInstalledVersion: () => string;
  readonly log: Logger;
}

export class SuccessorProcess {
  readonly #deps: SuccessorProcessDeps;
  #process: ChildProcess | null = null;
  /**
   * Whether another reload was requested after the replacement process was started. If so, that
   * process may have read outdated settings and must reload them.
   */
  #isOutdated = false;

  constructor(deps: SuccessorProcessDeps) {
    this.#deps = deps;
  }

  /** The PID of the replacement process, or null if none is starting. */
  get pid(): number | null {
    return this.#process?.pid ?? null;
  }

  /**
   * Call this when another process has taken over from this router. Returns the PID of the
   * replacement process that this object started, or null if it did not start one.
   */
  handleTakeOver(): number | null {
    // If the configuration changed again while the new process was starting, tell it to reload. It
    // has installed its SIGHUP handler by now, so the signal will not kill it.
    if (this.#isOutdated) this.#process?.kill('SIGHUP');
    this.#isOutdated = false;
    return this.#process?.pid ?? null;
  }

  /** Makes the replacement process, if there is one, reload its settings after it takes over. */
  requestReload(): void {
    this.#isOutdated = this.#process !== null;
  }

  /** Returns the installed version, or null while a package installation makes it unreadable. */
  readInstalledVersion(): string | null {
    return readOrNull(this.#deps.readInstalledVersion);
  }

  /**
   * Checks whether the version installed on disk differs from the running version. If so, starts a
   * new router process to replace this one. Returns true if a new process is starting.
   */
  startIfUpgraded(): boolean {
    const { runningVersion, log } = this.#deps;
    const version = this.readInstalledVersion();
    if (version === null || version === runningVersion || !this.start()) return false;
    log.info('a different router version is installed; starting it to replace this process', {
      version,
    });
    return true;
  }

  /**
   * Starts a new router process that will replace this one. Returns false, without starting
   * anything, if the router is not running under systemd.
   */
  start(): boolean {
    const { programPath, originalArgsAndEnv, log } = this.#deps;
    if (!originalArgsAndEnv.env['NOTIFY_SOCKET']) return false;
    if (this.#process !== null) {
      this.#isOutdated = true;
      return true;
    }
    const { argv: args, env } = movePasswordToEnvironment(originalArgsAndEnv);
    // The option comes first, because an argument after `--` is a peer. This process may itself
    // have been started with it.
    const options = args.filter((argument) => !/^--take-over(=|$)/.test(argument));
    const argv = [...process.execArgv, programPath, '--take-over', ...options];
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
    successor.once('exit', (code, signal) => fail(`the process exited with ${signal ?? code}`));
    return true;
  }
}
