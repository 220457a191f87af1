/**
 * An upgrade or a change of settings without a pause. When a service manager tells the router to
 * reload, and another version has been installed meanwhile, or settings have changed that a running
 * process keeps, the router starts a new process beside itself with `--take-over`. Once that one
 * asks for the hand-over, the service manager is told that it is the service's main process. If it
 * does not start, this one goes on.
 * Source: sd_notify(3), MAINPID.
 */
import { type ChildProcess, spawn } from 'node:child_process';
import type { Logger } from '../../core/log.js';
import { type GivenSecrets, inEnvironment } from './conceal-secrets.js';

export interface SuccessorDeps {
  /** How this process was started: the program's file, and what it was given. */
  readonly program: string;
  readonly given: GivenSecrets;
  readonly running: string;
  /** Reads the version that is installed now. */
  readonly installed: () => string;
  readonly log: Logger;
}

export class Successor {
  readonly #deps: SuccessorDeps;
  #process: ChildProcess | null = null;
  /** It was asked for again, so that it may have read older settings. */
  #isOutdated = false;

  constructor(deps: SuccessorDeps) {
    this.#deps = deps;
  }

  /** null: none is starting. */
  get pid(): number | null {
    return this.#process?.pid ?? null;
  }

  /** It takes over now. @returns its process id; null: another process does. */
  takesOver(): number | null {
    // By now it handles the signal.
    if (this.#isOutdated) this.#process?.kill('SIGHUP');
    this.#isOutdated = false;
    return this.#process?.pid ?? null;
  }

  /** @returns false if no other version has been installed, or as `start`. */
  upgrade(): boolean {
    const { running, installed, log } = this.#deps;
    let version: string;
    try {
      version = installed();
    } catch {
      // In the middle of an installation.
      return false;
    }
    if (version === running || !this.start()) return false;
    log.info('another version was installed; it takes over', { version });
    return true;
  }

  /** @returns false if there is nobody to tell who the service is then. */
  start(): boolean {
    const { program, given, log } = this.#deps;
    if (!given.env['NOTIFY_SOCKET']) return false;
    if (this.#process !== null) {
      this.#isOutdated = true;
      return true;
    }
    // This one may have been started in the same way.
    const { argv: words, env } = inEnvironment(given);
    const options = words.filter((word) => word !== '--take-over');
    const argv = [...process.execArgv, program, ...options, '--take-over'];
    const successor = spawn(process.execPath, argv, { stdio: 'inherit', env });
    this.#process = successor;
    const fail = (reason: string): void => {
      this.#process = null;
      const isOutdated = this.#isOutdated;
      this.#isOutdated = false;
      log.error('the new process did not start; this one goes on', { reason });
      if (isOutdated) this.start();
    };
    successor.once('error', (error) => fail(error.message));
    successor.once('exit', (code, signal) => fail(`ended with ${signal ?? code}`));
    return true;
  }
}
