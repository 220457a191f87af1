/**
 * Manages the router's lifecycle: start, stop, and restart with a new peer name or host
 * key. The components are assembled in router-instance.ts.
 */

import { type ConfiguredPassword, MembershipStore } from '../features/membership/index.js';
import { systemClock } from '../lib/core/clock.js';
import { errorText, WeaveError } from '../lib/core/errors.js';
import { Scheduler } from '../lib/core/io/scheduler.js';
import { ShutdownCoordinator } from '../lib/core/shutdown-coordinator.js';
import type { RouterDeps, RouterInstanceContext } from './instance-context.js';
import type { LoadedConfig, RouterConfig } from './options/router-config.js';
import {
  discardHostKey,
  type IdentityChange,
  replacePeerIdentity,
} from './peers/change-identity.js';
import { createPeerNameConflictError } from './peers/peer-name-conflict.js';
import { rankSupportedCiphers } from './process/supported-ciphers.js';
import { RouterInstance } from './router-instance.js';
import type { RunningComponents } from './started-components.js';
import { formatResetCommand } from './state/format-reset-command.js';
import { StateStore } from './state/state-store.js';
import { Linger } from './upgrade/lingering-router.js';

export class Router {
  readonly #deps: RouterDeps;
  /**
   * The configuration and services that are kept when the router restarts within this process,
   * which it does to change its identity or after a failed take-over.
   */
  #context: Omit<RouterInstanceContext, 'shutdown' | 'linger'>;
  #instance: RouterInstance;
  #isStopping = false;
  /** The reason why this router must restart with another identity, or null if there is none. */
  #identityChange: IdentityChange | null = null;
  /** The components that were running when the take-over began, or null if none has begun. */
  #handedOverComponents: RunningComponents | null = null;
  /** The started components, or null until the router is ready. */
  #runningComponents: RunningComponents | null = null;

  constructor(loaded: LoadedConfig, deps: RouterDeps) {
    const { config, args, password, passwordFile, isMember } = loaded;
    const { log, random, health, version } = deps;
    const { dbPrefix } = config;
    const env = { clock: systemClock, random, log, health, scheduler: new Scheduler(health) };
    const store = new StateStore({ dbPrefix }, deps);
    const isKubernetesNode = config.kubernetes !== null;
    const resetCommand = (): string => formatResetCommand(dbPrefix);
    const members = new MembershipStore(
      {
        dbPrefix,
        resetCommand,
        password,
        passwordFile,
        isMember,
        isKubernetesNode,
        nickname: config.nickname,
      },
      env,
    );
    this.#deps = deps;
    this.#context = {
      config: { ...config, ciphers: rankSupportedCiphers(config.ciphers) },
      args,
      hasPassword: members.isEncrypted,
      version,
      env,
      store,
      members,
    };
    this.#instance = this.#createInstance();
  }

  /**
   * Starts the router. If startup reveals that it needs another peer name or host key, the router
   * changes its identity and starts again.
   * @throws {WeaveError} If startup fails. The components that had started are stopped first.
   */
  async start(): Promise<void> {
    try {
      const running = await this.#instance.start();
      this.#checkIdentity();
      this.#runningComponents = running;
    } catch (error) {
      const change = this.#identityChange;
      if (change === null || this.#isStopping) {
        await this.#instance.stop();
        throw error;
      }
      await this.#changeIdentity(change);
      await this.start();
    }
  }

  /** Shuts down cleanly. The bridge, the workloads and their addresses are left in place. */
  stop(): Promise<void> {
    this.#isStopping = true;
    return this.#instance.stop();
  }

  /**
   * Stops the router so that a new router process can take over. Returns true if that process has
   * died in the meantime, in which case the caller may call `resume`.
   */
  async handOver(): Promise<boolean> {
    this.#handedOverComponents = this.#runningComponents;
    this.#runningComponents = null;
    this.#handedOverComponents?.systemdNotifier.notifyRestarting();
    await this.#instance.stop();
    return this.#instance.context.linger.isAbandoned && !this.#isStopping;
  }

  /**
   * Starts the router again from the stored state after a failed take-over.
   * @throws {WeaveError} If startup fails, for example because another router holds the state lock.
   */
  async resume(): Promise<void> {
    const { store, members } = this.#context;
    store.reopen();
    members.reopen();
    this.#updateConfig({ takeOver: false });
    this.#instance = this.#createInstance();
    await this.start();
  }

  /**
   * Updates the list of peers that the router connects to, after the configured peers have changed.
   * A router that is not ready uses them from its next restart.
   */
  async setPeers(peers: readonly string[]): Promise<void> {
    this.#updateConfig({ peers });
    await this.#runningComponents?.connectionService.setPeers(peers);
  }

  /** Applies the password of a reloaded configuration. Returns false if that needs a restart. */
  reloadPassword(configured: ConfiguredPassword): boolean {
    return this.#context.members.reloadPassword(configured);
  }

  /** Enables or disables flow sampling. */
  sampleFlows(enabled: boolean): void {
    this.#updateConfig({ sampleFlows: enabled });
    if (enabled) this.#runningComponents?.flowSampler.start();
    else this.#runningComponents?.flowSampler.stop();
  }

  /**
   * Tells systemd that the process with this PID has replaced this one as the service's main
   * process.
   */
  notifyReplacedBy(pid: number): void {
    this.#handedOverComponents?.systemdNotifier.notifyReplacedBy(pid);
  }

  /**
   * Tells systemd that a configuration reload has started (`isFinished` is false) or has finished.
   */
  notifyReloading(isFinished: boolean): void {
    this.#runningComponents?.systemdNotifier.notifyReloading(isFinished);
  }

  /** Changes the configuration of the instances that are created from now on. */
  #updateConfig(changes: Partial<RouterConfig>): void {
    this.#context = { ...this.#context, config: { ...this.#context.config, ...changes } };
  }

  #createInstance(): RouterInstance {
    const { log } = this.#deps;
    // The problems of an instance end with it.
    const env = { ...this.#context.env, health: this.#deps.health.createChild() };
    return new RouterInstance(
      { ...this.#context, env, shutdown: new ShutdownCoordinator(log), linger: new Linger(log) },
      {
        ...this.#deps,
        onIdentityChange: (change) => this.#handleIdentityChange(change),
        checkIdentity: () => this.#checkIdentity(),
      },
    );
  }

  /**
   * Aborts startup if this host needs another identity.
   * @throws {WeaveError} With code `name-taken` or `key-replaced`.
   */
  #checkIdentity(): void {
    const change = this.#identityChange;
    if (change === null) return;
    if (change.type === 'name-lost') throw createPeerNameConflictError(change.nameOwner);
    throw new WeaveError('key-replaced', 'this host must restart with a new host key');
  }

  /**
   * Restarts the router with another identity. If the router is still starting, `start` performs
   * the restart instead.
   */
  #handleIdentityChange(change: IdentityChange): void {
    this.#identityChange ??= change;
    if (this.#runningComponents === null) return;
    this.#runningComponents.systemdNotifier.notifyRestarting();
    this.#runningComponents = null;
    const restart = async (): Promise<void> => {
      await this.#changeIdentity(change);
      await this.start();
    };
    restart().catch((error: unknown) => {
      if (!this.#isStopping) this.#deps.onExit(errorText(error));
    });
  }

  /**
   * Stops the router, discards the identity that it must no longer use, and creates a new
   * `RouterInstance` that is ready to be started. Addresses are discarded only with the peer name.
   */
  async #changeIdentity(change: IdentityChange): Promise<void> {
    await this.#instance.stop();
    const { config, store, env } = this.#context;
    const { dbPrefix } = config;
    const { peerName: previousName = null, host = null } = this.#instance.host ?? {};
    if (change.type === 'name-lost' || (change.type === 'joined' && change.isRenamed)) {
      for (const { cidr } of host?.exposures() ?? []) await host?.hide(cidr);
    }
    this.#identityChange = null;
    if (change.type === 'name-lost') {
      const options = {
        dbPrefix,
        isNameConfigured: config.name !== null,
        previousName,
        nameOwner: change.nameOwner,
      };
      await replacePeerIdentity(options, { store, env });
    } else if (change.type === 'key-revoked') {
      env.log.warn('the host key has been revoked; restarting with a new key');
      discardHostKey(dbPrefix);
    }
    this.#instance = this.#createInstance();
  }
}
