/**
 * Manages the router's lifecycle: start, stop, and restart with a new peer name or host
 * key. The components are assembled in router-instance.ts.
 */

import { EventEmitter } from 'node:events';
import { type ConfiguredPassword, MembershipStore } from '../features/membership/index.ts';
import type { HostContext } from '../host/context.ts';
import { EventQueue } from '../lib/api/event-queue.ts';
import type { RunningSettings } from '../lib/api/settings-endpoint.ts';
import type { Env } from '../lib/core/env.ts';
import { errorText, WeaveError } from '../lib/core/errors.ts';
import { forgetUnfinishedRequests } from '../lib/core/io/commit-barrier.ts';
import { Scheduler } from '../lib/core/io/scheduler.ts';
import { areWritesFrozen, assertWritesAllowed } from '../lib/core/io/write-freeze.ts';
import { Scope } from '../lib/core/scope.ts';
import type { RouterContext } from './context.ts';
import type { LoadedConfig, RouterConfig } from './options/router-config.ts';
import {
  createPeerNameConflictError,
  discardHostKey,
  type IdentityChange,
  replacePeerIdentity,
} from './peers/change-identity.ts';
import { rankSupportedCiphers } from './process/supported-ciphers.ts';
import { type Lifecycle, type RouterInstance, startInstance } from './router-instance.ts';
import { formatResetCommand } from './state/format-reset-command.ts';
import { StateStore } from './state/state-store.ts';
import { Linger } from './upgrade/lingering-router.ts';

/** What the process provides to the router. */
interface RouterProcess
  extends Pick<RouterContext, 'version' | 'processEnv' | 'kubernetes' | 'features'> {
  readonly env: Pick<Env, 'clock' | 'random' | 'log' | 'health'>;
  /** Describes the options in effect, which a configuration reload can change. */
  readonly describeOptions: () => Pick<RunningSettings, 'options' | 'hasSuccessor'>;
}

interface RouterEvents {
  /** The process must exit, on request or because an essential component has this fault. */
  exit: [fault: string | null];
  /** A new router process has asked this one to exit so that it can take over. */
  handOver: [];
}

/** A change of identity, and the context of the instance that needs it. */
type PendingChange = IdentityChange & { readonly previous: HostContext };

/** The problems of the stores and of background work end when a successor replaces them. */
function createEnv({ env }: RouterProcess): Env {
  const health = env.health.createChild();
  return { ...env, health, scheduler: new Scheduler(health) };
}

export class Router extends EventEmitter<RouterEvents> {
  readonly #process: RouterProcess;
  readonly #startInstance: typeof startInstance;
  /** The context from which the next instance starts. `scope` and `linger` are the last one's. */
  #context: Omit<RouterContext, 'register' | 'events' | 'isReady'>;
  /** The running instance, or null while the router is starting or has handed over. */
  #instance: RouterInstance | null = null;
  /** The instance that was running when the take-over began, or null if none has begun. */
  #handedOver: RouterInstance | null = null;
  #isStopping = false;
  #identityChange: PendingChange | null = null;

  constructor(loaded: LoadedConfig, process: RouterProcess, start = startInstance) {
    super();
    const { config, args, password, passwordFile, isMember } = loaded;
    const { dbPrefix, nickname } = config;
    const env = createEnv(process);
    const isKubernetesNode = config.kubernetes !== null;
    const resetCommand = (): string => formatResetCommand(dbPrefix);
    const membershipStore = new MembershipStore(
      { dbPrefix, resetCommand, password, passwordFile, isMember, isKubernetesNode, nickname },
      env,
    );
    this.#process = process;
    this.#startInstance = start;
    this.#context = {
      ...process,
      config: { ...config, ciphers: rankSupportedCiphers(config.ciphers) },
      args,
      hasPassword: membershipStore.isEncrypted,
      env,
      store: new StateStore(config, env),
      membershipStore,
      scope: new Scope(env.log),
      linger: new Linger(env.log),
      exit: (fault) => this.emit('exit', fault),
    };
  }

  /**
   * Starts the router. If startup reveals that it needs another peer name or host key, the router
   * changes its identity and starts again.
   * @throws {WeaveError} If startup fails. The components that had started are stopped first.
   */
  async start(): Promise<void> {
    const { config } = this.#context;
    try {
      this.#throwIfAborted();
      const running = await this.#startNewInstance();
      this.#throwIfAborted();
      this.#instance = running;
      // Apply a reload that has arrived in the meantime.
      const { peers, sampleFlows } = this.#context.config;
      if (sampleFlows !== config.sampleFlows) this.sampleFlows(sampleFlows);
      if (peers !== config.peers) await this.setPeers(peers);
    } catch (error) {
      const change = this.#identityChange;
      if (change === null || this.#isStopping) {
        await this.#stopInstance();
        throw error;
      }
      await this.#changeIdentity(change);
      await this.start();
    }
  }

  /** Whether an instance is running, and is not being replaced, reset or stopped. */
  get isReady(): boolean {
    return !this.#isStopping && this.#instance?.context.isReady() === true;
  }

  /**
   * Stops a ready router as for a take-over, and discards all that it has in memory. Its data plane
   * keeps forwarding until `start`, which must follow, has a new one.
   */
  async retire(): Promise<void> {
    const { linger, store, membershipStore } = this.#context;
    this.#instance?.systemd.notifyRestarting();
    this.#instance?.prepareHandOver(true);
    this.#instance = null;
    await Promise.race([this.#stopInstance(), linger.released]);
    await Promise.all([store.close(), membershipStore.close()]);
    forgetUnfinishedRequests();
    const env = createEnv(this.#process);
    this.#context = {
      ...this.#context,
      env,
      store: new StateStore(this.#context.config, env),
      membershipStore: membershipStore.createSuccessor(env),
    };
    this.#updateConfig({ takeOver: false });
  }

  /** Call this before `stop` if the router stops because of a fault. */
  handleCrash(): void {
    this.#instance?.context.mesh.handleCrash();
  }

  /** Shuts down cleanly. The bridge, the workloads and their addresses are left in place. */
  stop(): Promise<void> {
    this.#isStopping = true;
    return this.#stopInstance();
  }

  /**
   * Stops the router so that a new router process can take over. Returns true if that process has
   * died in the meantime, in which case the caller may call `resume`.
   */
  async handOver(): Promise<boolean> {
    this.#handedOver = this.#instance;
    this.#instance = null;
    this.#handedOver?.systemd.notifyRestarting();
    await this.#stopInstance();
    return this.#context.linger.isAbandoned && !this.#isStopping;
  }

  /**
   * Starts the router again from the stored state after a failed take-over.
   * @throws {WeaveError} If startup fails, for example because another router holds the state lock.
   */
  async resume(): Promise<void> {
    const { store, membershipStore } = this.#context;
    store.reopen();
    membershipStore.reopen();
    this.#updateConfig({ takeOver: false });
    await this.start();
  }

  /**
   * Updates the list of peers that the router connects to, after the configured peers have changed.
   */
  async setPeers(peers: readonly string[]): Promise<void> {
    this.#updateConfig({ peers });
    await this.#instance?.context.peers.setPeers(peers);
  }

  /** Applies the password of a reloaded configuration. Returns false if that needs a restart. */
  reloadPassword(configured: ConfiguredPassword): boolean {
    return this.#context.membershipStore.reloadPassword(configured);
  }

  /** Enables or disables flow sampling. */
  sampleFlows(enabled: boolean): void {
    this.#updateConfig({ sampleFlows: enabled });
    if (enabled) this.#instance?.dataPlane.flowSampler.start();
    else this.#instance?.dataPlane.flowSampler.stop();
  }

  /**
   * Tells systemd that the process with this PID has replaced this one as the service's main
   * process.
   */
  notifyReplacedBy(pid: number): void {
    this.#handedOver?.systemd.notifyReplacedBy(pid);
  }

  /**
   * Tells systemd that a configuration reload has started (`isFinished` is false) or has finished.
   */
  notifyReloading(isFinished: boolean): void {
    this.#instance?.systemd.notifyReloading(isFinished);
  }

  /** Changes the configuration of the instances that are created from now on. */
  #updateConfig(changes: Partial<RouterConfig>): void {
    this.#context = { ...this.#context, config: { ...this.#context.config, ...changes } };
  }

  #startNewInstance(): Promise<RouterInstance> {
    const { env, membershipStore } = this.#context;
    this.#context = { ...this.#context, scope: new Scope(env.log), linger: new Linger(env.log) };
    const lifecycle: Lifecycle = {
      phase: 'starting',
      changeIdentity: (change, previous) => this.#handleIdentityChange({ ...change, previous }),
      throwIfAborted: () => this.#throwIfAborted(),
      handOver: () => this.emit('handOver'),
      describeSettings: () => ({
        ...this.#process.describeOptions(),
        ...membershipStore.describe(),
      }),
    };
    const features = [...this.#process.features];
    const context: RouterContext = {
      ...this.#context,
      // The problems of an instance end with it.
      env: { ...env, health: env.health.createChild() },
      features,
      register: (feature) => features.push(feature),
      events: new EventQueue(),
      isReady: () => lifecycle.phase === 'ready',
    };
    return this.#startInstance(context, lifecycle);
  }

  #stopInstance(): Promise<void> {
    this.#context.env.scheduler.stop();
    return this.#context.scope.stop();
  }

  /**
   * Aborts startup if the router is stopping, or if this host needs another identity.
   * @throws {WeaveError} With code `stopping`, `name-taken` or `key-replaced`.
   */
  #throwIfAborted(): void {
    if (this.#isStopping) throw new WeaveError('stopping', 'the router is stopping');
    const change = this.#identityChange;
    if (change === null) return;
    if (change.type === 'name-lost') throw createPeerNameConflictError(change.nameOwner);
    throw new WeaveError('key-replaced', 'this host must restart with a new host key');
  }

  /**
   * Restarts the router with another identity. If the router is still starting, `start` performs
   * the restart instead.
   */
  #handleIdentityChange(change: PendingChange): void {
    // A faulty router must not discard its identity. Its successor meets the same cause.
    if (areWritesFrozen()) return;
    this.#identityChange ??= change;
    if (this.#instance === null) return;
    this.#instance.systemd.notifyRestarting();
    this.#instance = null;
    const restart = async (): Promise<void> => {
      await this.#changeIdentity(change);
      await this.start();
    };
    restart().catch((error: unknown) => {
      if (!this.#isStopping) this.emit('exit', errorText(error));
    });
  }

  /**
   * Stops the router and discards the identity that it must no longer use. Addresses are discarded
   * only with the peer name.
   */
  async #changeIdentity(change: PendingChange): Promise<void> {
    await this.#stopInstance();
    assertWritesAllowed();
    const { config, env } = this.#context;
    const { localPeer: previousName, host } = change.previous;
    if (change.type === 'name-lost' || (change.type === 'joined' && change.isRenamed)) {
      for (const { cidr } of host.exposures()) await host.hide(cidr);
    }
    this.#identityChange = null;
    if (change.type === 'name-lost') {
      await replacePeerIdentity(previousName, change.nameOwner, this.#context);
    } else if (change.type === 'key-revoked') {
      env.log.warn('the host key has been revoked; restarting with a new key');
      discardHostKey(config.dbPrefix);
    }
  }
}
