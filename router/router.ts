/**
 * Manages the router's lifecycle: start, stop, and restart under a new peer name after a name
 * conflict. The components are assembled in compose.ts.
 */
import { systemClock } from '../core/clock.js';
import { errorText } from '../core/errors.js';
import { Scheduler } from '../core/io/scheduler.js';
import { ShutdownCoordinator } from '../core/shutdown.js';
import type { PeerNameOwner } from '../mesh/peer/duplicate-peer-name.js';
import { RouterInstance } from './compose.js';
import type { LoadedConfig } from './options/router-config.js';
import { replacePeerIdentity } from './peers/change-identity.js';
import { MembersStore } from './peers/members-store.js';
import { createPeerNameConflictError } from './peers/name-taken.js';
import { filterSupportedCiphers } from './process/usable-ciphers.js';
import type { RouterDeps, RouterInstanceContext } from './run-context.js';
import type { RunningComponents } from './started-parts.js';
import { StateStore } from './state/state-store.js';

export class Router {
  readonly #deps: RouterDeps;
  /**
   * The configuration and services that are kept when the router restarts within this process,
   * which it does after a peer name conflict.
   */
  readonly #context: Omit<RouterInstanceContext, 'shutdown'>;
  #run: RouterInstance;
  #isStopping = false;
  /**
   * Set when another host turns out to have the same peer name, and describes that host. This
   * router must then restart under a new name. It is null if there is no conflict.
   */
  #nameOwner: PeerNameOwner | null = null;
  /** The started components, or null until the router is ready. */
  #running: RunningComponents | null = null;

  constructor({ config, args, password, passwordFile }: LoadedConfig, deps: RouterDeps) {
    const { log, random, health, version } = deps;
    const { dbPrefix } = config;
    const env = { clock: systemClock, random, log, health, scheduler: new Scheduler(health) };
    const store = new StateStore({ dbPrefix }, deps);
    this.#deps = deps;
    this.#context = {
      config: { ...config, ciphers: filterSupportedCiphers(config.ciphers) },
      args,
      hasPassword: password !== null,
      version,
      env,
      store,
      members: new MembersStore({ dbPrefix, password, passwordFile }, env),
    };
    this.#run = this.#makeRun();
  }

  /**
   * Starts the router. If startup reveals that another host has the same peer name, the router
   * takes a new name and starts again.
   * @throws {WeaveError} If startup fails. The components that had started are stopped first.
   */
  async start(): Promise<void> {
    try {
      const running = await this.#run.start();
      this.#checkNameConflict();
      this.#running = running;
    } catch (error) {
      const holder = this.#nameOwner;
      if (holder === null || this.#isStopping) {
        await this.#run.stop();
        throw error;
      }
      await this.#giveUpName(holder);
      await this.start();
    }
  }

  /** Shuts down cleanly. The bridge, the workloads and their addresses are left in place. */
  stop(): Promise<void> {
    this.#isStopping = true;
    return this.#run.stop();
  }

  /**
   * Updates the list of peers that the router connects to, after the configured peers have changed.
   * This has no effect until the router is ready.
   */
  async setPeers(peers: readonly string[]): Promise<void> {
    await this.#running?.peering.setPeers(peers);
  }

  /** Returns whether `password` is the current network password or a previous one. */
  isOwnPassword(password: Uint8Array): boolean {
    return this.#context.members.isKnownPassword(password);
  }

  /** Enables or disables flow sampling. */
  sampleFlows(enabled: boolean): void {
    if (enabled) this.#running?.flows.start();
    else this.#running?.flows.stop();
  }

  /**
   * Tells systemd that the process with this PID has replaced this one as the service's main
   * process.
   */
  replacedBy(pid: number): void {
    this.#running?.service.replacedBy(pid);
  }

  /**
   * Tells systemd that a configuration reload has started (`isFinished` is false) or has finished.
   */
  reloading(isFinished: boolean): void {
    this.#running?.service.reloading(isFinished);
  }

  #makeRun(): RouterInstance {
    const { log } = this.#deps;
    return new RouterInstance(
      { ...this.#context, shutdown: new ShutdownCoordinator(log) },
      {
        ...this.#deps,
        onNameLost: (holder) => this.#handleNameLost(holder),
        checkNameConflict: () => this.#checkNameConflict(),
      },
    );
  }

  /**
   * Aborts startup if another host has been found to have the same peer name.
   * @throws {WeaveError} With code `name-taken`.
   */
  #checkNameConflict(): void {
    if (this.#nameOwner !== null) throw createPeerNameConflictError(this.#nameOwner);
  }

  /**
   * Called when another host has the same peer name and this host must give the name up. Restarts
   * the router under a new name. If the router is still starting, `start` performs the restart
   * instead.
   */
  #handleNameLost(holder: PeerNameOwner): void {
    this.#nameOwner = holder;
    if (this.#running === null) return;
    this.#running.service.restarting();
    this.#running = null;
    const restart = async (): Promise<void> => {
      await this.#giveUpName(holder);
      await this.start();
    };
    restart().catch((error: unknown) => {
      if (!this.#isStopping) this.#deps.onEnd(errorText(error));
    });
  }

  /**
   * Stops the router, discards its peer name and its overlay addresses, and creates a new
   * `RouterInstance` that is ready to be started.
   */
  async #giveUpName(holder: PeerNameOwner): Promise<void> {
    await this.#run.stop();
    const { name: former = null, host = null } = this.#run.host ?? {};
    for (const { cidr } of host?.exposures() ?? []) await host?.hide(cidr);
    this.#nameOwner = null;
    const { config, store, env } = this.#context;
    const options = {
      dbPrefix: config.dbPrefix,
      isOption: config.name !== null,
      former,
      holder,
    };
    await replacePeerIdentity(options, { store, env });
    this.#run = this.#makeRun();
  }
}
