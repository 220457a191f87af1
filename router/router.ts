/**
 * The life of one router in this process: starts, stops, and starts again under another name if
 * another host has that of this one. What is started is in compose.ts.
 */
import { systemClock } from '../core/clock.js';
import { errorText } from '../core/errors.js';
import { Scheduler } from '../core/io/scheduler.js';
import { Shutdown } from '../core/shutdown.js';
import type { NameHolder } from '../mesh/peer/duplicate-peer-name.js';
import { RouterRun, type Running } from './compose.js';
import type { LoadedConfig } from './options/router-config.js';
import { leaveName } from './peers/change-identity.js';
import { MembersStore } from './peers/members-store.js';
import { nameTaken } from './peers/name-taken.js';
import { usableCiphers } from './process/usable-ciphers.js';
import type { RouterDeps, RunContext } from './run-context.js';
import { StateStore } from './state/state-store.js';

export class Router {
  readonly #deps: RouterDeps;
  /** What all runs share. */
  readonly #context: Omit<RunContext, 'shutdown'>;
  #run: RouterRun;
  #isStopping = false;
  /** Another host keeps our peer name; the next start is to be with another one. */
  #nameHolder: NameHolder | null = null;
  /** null: not ready. */
  #running: Running | null = null;

  constructor({ config, words, password, passwordFile }: LoadedConfig, deps: RouterDeps) {
    const { log, random, health, version } = deps;
    const { dbPrefix } = config;
    const env = { clock: systemClock, random, log, health, scheduler: new Scheduler(health) };
    const store = new StateStore({ dbPrefix }, deps);
    this.#deps = deps;
    this.#context = {
      config: { ...config, ciphers: usableCiphers(config.ciphers) },
      words,
      hasPassword: password !== null,
      version,
      env,
      store,
      members: new MembersStore({ dbPrefix, password, passwordFile }, env),
    };
    this.#run = this.#makeRun();
  }

  /** @throws {WeaveError} with a sentence for the user; everything started is stopped again. */
  async start(): Promise<void> {
    try {
      const running = await this.#run.start();
      this.#expectName();
      this.#running = running;
    } catch (error) {
      const holder = this.#nameHolder;
      if (holder === null || this.#isStopping) {
        await this.#run.stop();
        throw error;
      }
      await this.#leaveName(holder);
      await this.start();
    }
  }

  /** Clean shutdown. The bridge, the workloads and their addresses stay. */
  stop(): Promise<void> {
    this.#isStopping = true;
    return this.#run.stop();
  }

  /** Replaces the peers that the configuration gives. No effect before the router is ready. */
  async setPeers(peers: readonly string[]): Promise<void> {
    await this.#running?.peering.setPeers(peers);
  }

  /** Whether it leads into the network that this router is in, even if it isn't the newest. */
  isOwnPassword(password: Uint8Array): boolean {
    return this.#context.members.knows(password);
  }

  /** Whether to look at who talks to whom. */
  sampleFlows(isWanted: boolean): void {
    if (isWanted) this.#running?.flows.start();
    else this.#running?.flows.stop();
  }

  /** Tells the service manager which process is the service from now on. */
  replacedBy(pid: number): void {
    this.#running?.service.replacedBy(pid);
  }

  /** Tells the service manager. @param isOver false when a reload begins, true at its end. */
  reloading(isOver: boolean): void {
    this.#running?.service.reloading(isOver);
  }

  #makeRun(): RouterRun {
    const { log } = this.#deps;
    return new RouterRun(
      { ...this.#context, shutdown: new Shutdown(log) },
      {
        ...this.#deps,
        onNameLost: (holder) => this.#handleNameLost(holder),
        expectName: () => this.#expectName(),
      },
    );
  }

  /** @throws {WeaveError} `name-taken` */
  #expectName(): void {
    if (this.#nameHolder !== null) throw nameTaken(this.#nameHolder);
  }

  /** The mesh has stopped. A start that is under way ends at `#expectName`. */
  #handleNameLost(holder: NameHolder): void {
    this.#nameHolder = holder;
    if (this.#running === null) return;
    this.#running.service.restarting();
    this.#running = null;
    const restart = async (): Promise<void> => {
      await this.#leaveName(holder);
      await this.start();
    };
    restart().catch((error: unknown) => {
      if (!this.#isStopping) this.#deps.onEnd(errorText(error));
    });
  }

  /** Stops everything, and leaves the peer name and what belongs to it to the other host. */
  async #leaveName(holder: NameHolder): Promise<void> {
    await this.#run.stop();
    const { name: former = null, host = null } = this.#run.host ?? {};
    for (const { cidr } of host?.exposures() ?? []) await host?.hide(cidr);
    this.#nameHolder = null;
    const { config, store, env } = this.#context;
    const options = {
      dbPrefix: config.dbPrefix,
      isOption: config.name !== null,
      former,
      holder,
    };
    await leaveName(options, { store, env });
    this.#run = this.#makeRun();
  }
}
