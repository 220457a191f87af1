/**
 * Reloads the configuration on SIGHUP. Changes to the log level, the log format, the peers and flow
 * sampling take effect immediately, and the current network password makes a worker an admin. Any
 * other change needs a new router process. Under systemd, that process is started automatically and
 * takes over. Without systemd, the user must restart the router, and `weave status` lists the
 * settings that are waiting for the restart.
 */

import { isDeepStrictEqual } from 'node:util';
import { errorText } from '../../core/errors.js';
import type { HealthTracker } from '../../core/health-tracker.js';
import type { Logger } from '../../core/log.js';
import { createWarning } from '../../core/problem.js';
import type { LoadedConfig, StartupAction } from '../options/router-config.js';

/** The options that can be applied without a restart. */
const LIVE: ReadonlySet<string> = new Set(['log-level', 'log-format', 'sample-flows']);

/**
 * The options that can only be changed by stopping and starting the router. They cannot be changed
 * with `--take-over`, because the new process uses them to find the old process and its state.
 */
const NOT_HANDED_OVER: ReadonlySet<string> = new Set(['db-prefix', 'socket']);

export interface ConfigReloaderDeps {
  /** Reads all configuration sources again. */
  readonly read: () => StartupAction;
  readonly log: Logger;
  readonly health: HealthTracker;
  /**
   * Starts a new router process to replace this one. Returns false, without starting anything, if
   * the router is not running under systemd.
   */
  readonly replace: () => boolean;
  readonly setLog: (config: LoadedConfig['config']) => void;
  readonly router: {
    /**
     * Updates the list of peers that the router connects to, after the configured peers have
     * changed.
     */
    setPeers(peers: readonly string[]): Promise<void>;
    /** Enables or disables flow sampling. */
    sampleFlows(enabled: boolean): void;
    /** Applies the configured password. Returns false if that needs a restart. */
    reloadPassword(configured: Pick<LoadedConfig, 'password' | 'passwordFile'>): boolean;
    /**
     * Tells systemd that a configuration reload has started (`isFinished` is false) or has
     * finished.
     */
    reloading(isFinished: boolean): void;
  };
}

export class ConfigReloader {
  readonly #started: LoadedConfig;
  readonly #deps: ConfigReloaderDeps;
  #last: Promise<void>;
  #allow: () => void = () => {};

  /** Creates the reloader. `started` is the configuration with which the router was started. */
  constructor(started: LoadedConfig, deps: ConfigReloaderDeps) {
    this.#started = started;
    this.#deps = deps;
    this.#warnAboutOverrides(started);
    this.#last = new Promise((resolve) => {
      this.#allow = resolve;
    });
  }

  /**
   * Enables configuration reloads. Call this once the router is ready. Any reload that was
   * requested earlier is delayed until then.
   */
  allow(): void {
    this.#allow();
  }

  /**
   * Reloads the configuration, after waiting for any earlier reloads to finish. Errors are logged,
   * so the returned promise never rejects.
   */
  run(): Promise<void> {
    const { log, router } = this.#deps;
    this.#last = this.#last.then(async () => {
      router.reloading(false);
      try {
        await this.#run();
      } catch (error) {
        log.error('failed to reload the configuration', { error: errorText(error) });
      }
      router.reloading(true);
    });
    return this.#last;
  }

  async #run(): Promise<void> {
    const { read, log, health, replace, setLog, router } = this.#deps;
    const request = read();
    if (request.kind !== 'run') {
      const errors = request.kind === 'exit' ? request.stderr.trimEnd().split('\n') : [];
      health.set(
        'reload',
        errors.map((fault, index) =>
          createWarning(
            'reload-failed',
            `configuration/${index}`,
            `configuration not reloaded: ${fault}`,
          ),
        ),
      );
      return;
    }
    const { loaded } = request;
    setLog(loaded.config);
    this.#warnAboutOverrides(loaded);
    await router.setPeers(loaded.config.peers);
    router.sampleFlows(loaded.config.sampleFlows);
    for (const warning of loaded.warnings) log.warn(warning);
    const waiting = this.#waitingForRestart(loaded);
    if (!router.reloadPassword(loaded)) waiting.push('password');
    health.set(
      'reload',
      waiting.map((option) =>
        createWarning(
          'restart-needed',
          `configuration/${option}`,
          `${option} was changed`,
          'restart the router to apply it',
        ),
      ),
    );
    const options = waiting.join(' ');
    const canHandOver = !waiting.some((option) => NOT_HANDED_OVER.has(option));
    if (waiting.length > 0 && canHandOver && replace()) {
      log.info('starting a new process to apply the changed settings', { options });
    }
    log.info('configuration reloaded', { options: loaded.given });
  }

  #warnAboutOverrides({ overrideWarnings }: LoadedConfig): void {
    this.#deps.health.set(
      'configuration',
      overrideWarnings.map((text, index) =>
        createWarning('setting-overridden', `configuration/${index}`, text),
      ),
    );
  }

  /** Returns the names of the changed options that require a restart, except for the password. */
  #waitingForRestart(loaded: LoadedConfig): string[] {
    const { options } = loaded;
    const before = this.#started;
    return Object.keys(options).filter(
      (name) =>
        !LIVE.has(name) &&
        !name.startsWith('password') &&
        !isDeepStrictEqual(options[name], before.options[name]),
    );
  }
}
