/**
 * Reloads the configuration on SIGHUP. Changes to the log level, the log format, the peers and flow
 * sampling take effect immediately, and the current network password makes a worker an admin. Any
 * other change needs a new router process. Under systemd, that process is started automatically and
 * takes over. Without systemd, the user must restart the router, and `weave status` lists the
 * settings that are waiting for the restart.
 */

import { isDeepStrictEqual } from 'node:util';
import { errorText } from '../../lib/core/errors.ts';
import type { HealthTracker } from '../../lib/core/health-tracker.ts';
import type { Logger } from '../../lib/core/log.ts';
import type { Problem } from '../../lib/core/problem.ts';
import type { LoadedConfig, StartupAction } from '../options/router-config.ts';
import { SETTING_NOT_APPLIED } from '../problems.ts';

/** The options that can be applied without a restart. */
const LIVE: ReadonlySet<string> = new Set(['log-level', 'log-format', 'sample-flows']);

/**
 * The options that can only be changed by stopping and starting the router. They cannot be changed
 * with `--take-over`, because the new process uses them to find the old process and its state.
 */
const NOT_HANDED_OVER: ReadonlySet<string> = new Set(['db-prefix', 'socket']);

export interface ConfigReloaderDeps {
  /** Reads all configuration sources again. */
  readonly readConfig: () => StartupAction;
  readonly log: Logger;
  readonly health: HealthTracker;
  /**
   * Starts a new router process to replace this one. Returns false, without starting anything, if
   * the router is not running under systemd.
   */
  readonly startSuccessor: () => boolean;
  readonly applyLogOptions: (config: LoadedConfig['config']) => void;
}

interface ReloadedRouter {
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
  notifyReloading(isFinished: boolean): void;
}

export class ConfigReloader {
  /** The values of the options in effect: those at startup, and later changes to live options. */
  readonly options: Record<string, unknown>;
  readonly #deps: ConfigReloaderDeps;
  /** The overridden settings in the last valid configuration. */
  #overrides: readonly string[];
  /** The changed options in the last valid configuration that need a restart. */
  #optionsAwaitingRestart: readonly string[] = [];
  /** The reasons why the last reload failed. */
  #errors: readonly string[] = [];
  #lastReload = Promise.resolve();

  /** Creates the reloader. `started` is the configuration with which the router was started. */
  constructor(started: LoadedConfig, deps: ConfigReloaderDeps) {
    this.options = { ...started.options };
    this.#deps = deps;
    this.#overrides = started.overrideWarnings;
    deps.health.watch(() => this.#findProblems());
  }

  /**
   * Reloads the configuration, after waiting for any earlier reloads to finish. Errors are logged,
   * so the returned promise never rejects.
   */
  reload(router: ReloadedRouter): Promise<void> {
    const { health } = this.#deps;
    this.#lastReload = this.#lastReload.then(async () => {
      router.notifyReloading(false);
      this.#errors = await this.#reload(router).catch((error: unknown) => [errorText(error)]);
      // Log the outcome now, because the user is looking for it.
      health.list();
      router.notifyReloading(true);
    });
    return this.#lastReload;
  }

  /** Returns the errors in the configuration. */
  async #reload(router: ReloadedRouter): Promise<readonly string[]> {
    const { readConfig, log, startSuccessor, applyLogOptions } = this.#deps;
    const request = readConfig();
    if (request.kind !== 'run')
      return request.kind === 'exit' ? request.stderr.trimEnd().split('\n') : [];
    const { loaded } = request;
    applyLogOptions(loaded.config);
    this.#overrides = loaded.overrideWarnings;
    await router.setPeers(loaded.config.peers);
    router.sampleFlows(loaded.config.sampleFlows);
    for (const name of LIVE) this.options[name] = loaded.options[name];
    for (const warning of loaded.warnings) log.warn(warning);
    const waiting = this.#optionsNeedingRestart(loaded);
    if (!router.reloadPassword(loaded)) waiting.push('password');
    this.#optionsAwaitingRestart = waiting;
    const options = waiting.join(' ');
    const canHandOver = !waiting.some((option) => NOT_HANDED_OVER.has(option));
    if (waiting.length > 0 && canHandOver && startSuccessor()) {
      log.info('starting a new process to apply the changed settings', { options });
    }
    log.info('configuration reloaded', { options: loaded.optionsForLog });
    return [];
  }

  #findProblems(): Problem[] {
    const describe = (text: string, advice?: string): Problem =>
      SETTING_NOT_APPLIED.create(`configuration/${text}`, text, advice);
    return [
      ...this.#errors.map((error) => describe(`configuration not reloaded: ${error}`)),
      ...this.#overrides.map((text) => describe(text, 'remove one of the two settings')),
      ...this.#optionsAwaitingRestart.map((option) =>
        describe(`${option} was changed`, 'restart the router to apply it'),
      ),
    ];
  }

  /** Returns the names of the changed options that require a restart, except for the password. */
  #optionsNeedingRestart(loaded: LoadedConfig): string[] {
    const { options } = loaded;
    return Object.keys(options).filter(
      (name) =>
        !name.startsWith('password') && !isDeepStrictEqual(options[name], this.options[name]),
    );
  }
}
