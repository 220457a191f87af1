/**
 * Reads the configuration again while the router runs: log level, format of the log, peers and the
 * sampling of flows change at once. For other settings a new process takes over if a
 * service manager can be told of it; else they need a restart, and the log and `weave status` name
 * them.
 */
import { isDeepStrictEqual } from 'node:util';
import { errorText } from '../../core/errors.js';
import type { Health } from '../../core/health.js';
import type { Logger } from '../../core/log.js';
import type { LoadedConfig, StartRequest } from '../options/router-config.js';

/** Options that change while the router runs. */
const LIVE: ReadonlySet<string> = new Set(['log-level', 'log-format', 'sample-flows']);

/** By these a new process finds the running one and what it has. */
const NOT_HANDED_OVER: ReadonlySet<string> = new Set(['db-prefix', 'socket']);

export interface ReloadDeps {
  /** Reads all sources again. */
  readonly read: () => StartRequest;
  readonly log: Logger;
  readonly health: Health;
  /** Starts a process that takes over. @returns false if that is not possible. */
  readonly replace: () => boolean;
  readonly setLog: (config: LoadedConfig['config']) => void;
  readonly router: {
    /** Replaces the list of peers that the configuration gives. */
    setPeers(peers: readonly string[]): Promise<void>;
    /** Whether to look at who talks to whom. */
    sampleFlows(isWanted: boolean): void;
    /** Whether it leads into the network that this router is in, even if it isn't the newest. */
    isOwnPassword(password: Uint8Array): boolean;
    /** Tells the service manager. @param isOver false when a reload begins, true at its end. */
    reloading(isOver: boolean): void;
  };
}

export class Reload {
  readonly #started: LoadedConfig;
  readonly #deps: ReloadDeps;
  #last: Promise<void>;
  #allow: () => void = () => {};

  /** @param started the configuration with which the router was started. */
  constructor(started: LoadedConfig, deps: ReloadDeps) {
    this.#started = started;
    this.#deps = deps;
    this.#complain(started);
    this.#last = new Promise((resolve) => {
      this.#allow = resolve;
    });
  }

  /** Call this once the router is ready; until then `run` waits. */
  allow(): void {
    this.#allow();
  }

  /** Runs after earlier calls have ended. Never rejects. */
  run(): Promise<void> {
    const { log, router } = this.#deps;
    this.#last = this.#last.then(async () => {
      router.reloading(false);
      try {
        await this.#run();
      } catch (error) {
        log.error('configuration could not be reloaded', { error: errorText(error) });
      }
      router.reloading(true);
    });
    return this.#last;
  }

  async #run(): Promise<void> {
    const { read, log, health, replace, setLog, router } = this.#deps;
    const request = read();
    if (request.kind !== 'run') {
      const faults = request.kind === 'exit' ? request.stderr.trimEnd().split('\n') : [];
      health.set(
        'reload',
        faults.map((fault) => `configuration not reloaded: ${fault}`),
      );
      return;
    }
    const { loaded } = request;
    setLog(loaded.config);
    this.#complain(loaded);
    await router.setPeers(loaded.config.peers);
    router.sampleFlows(loaded.config.sampleFlows);
    for (const warning of loaded.warnings) log.warn(warning);
    const waiting = this.#waitingForRestart(loaded);
    health.set(
      'reload',
      waiting.map((option) => `${option} was changed; restart the router to apply it`),
    );
    const options = waiting.join(' ');
    const canHandOver = !waiting.some((option) => NOT_HANDED_OVER.has(option));
    if (waiting.length > 0 && canHandOver && replace()) {
      log.info('a new process takes over with the changed settings', { options });
    }
    log.info('configuration reloaded', { options: loaded.given });
  }

  #complain({ withoutEffect }: LoadedConfig): void {
    this.#deps.health.set('configuration', withoutEffect);
  }

  /** @returns names of options. */
  #waitingForRestart(loaded: LoadedConfig): string[] {
    const { options, password } = loaded;
    const before = this.#started;
    const names = Object.keys(options).filter(
      (name) =>
        !LIVE.has(name) &&
        !name.startsWith('password') &&
        !isDeepStrictEqual(options[name], before.options[name]),
    );
    const isSame =
      isDeepStrictEqual(password, before.password) ||
      (password !== null && this.#deps.router.isOwnPassword(password));
    return isSame ? names : [...names, 'password'];
  }
}
