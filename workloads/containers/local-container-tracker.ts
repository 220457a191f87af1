/**
 * Keeps the summaries of this host's attached containers up to date. An engine event only triggers
 * an inspection, so events and the recovery from missed events share one code path.
 */
import { parseComposeReplica } from '../../core/compose-labels.js';
import { isContainerId } from '../../core/container-types.js';
import type { Env } from '../../core/env.js';
import { errorText } from '../../core/errors.js';
import { RateLimitedLog } from '../../core/rate-limited-log.js';
import { SerialQueue } from '../../core/serial-queue.js';
import type { ContainerEvent } from '../registry/container-engine-api.js';
import type { InspectedContainer } from '../registry/container-inspector.js';
import type { WorkloadListener, WorkloadRegistryRunner } from '../registry/registry-runner.js';
import type { WorkloadStore } from '../registry/workload-store.js';
import type { ContainerDirectory } from './container-directory.js';
import type { ContainerSummary } from './container-summary.js';

/** The time that an engine needs, after a container's stop timeout, to kill it and report that. */
const KILL_MS = 5_000;

export interface LocalContainerTrackerDeps {
  readonly env: Pick<Env, 'log' | 'clock'>;
  readonly directory: Pick<ContainerDirectory, 'publish'>;
  readonly workloads: Pick<WorkloadRegistryRunner, 'containerState'> & {
    readonly registry: Pick<WorkloadRegistryRunner['registry'], 'attachedWorkloads' | 'isAttached'>;
  };
  readonly workloadStore: Pick<WorkloadStore, 'registerProvider' | 'markDirty'> & {
    readonly loaded: Pick<WorkloadStore['loaded'], 'containers'>;
  };
  readonly hasNames: (id: string) => boolean;
  /** Inspects a container, or returns null if no running engine knows it. */
  readonly inspect: (id: string) => Promise<InspectedContainer | null>;
}

export class LocalContainerTracker implements WorkloadListener {
  readonly #deps: LocalContainerTrackerDeps;
  /** The summaries by container ID. The size is limited by the number of attached containers. */
  readonly #summaries = new Map<string, ContainerSummary>();
  /** The attached containers that have been inspected since they last may have changed. */
  readonly #upToDate = new Set<string>();
  /**
   * The containers that have been sent their stop signal, with the time by which they should have
   * exited. One that still runs then has ignored a `docker kill`, and is no longer stopping.
   */
  readonly #stoppingUntilMs = new Map<string, number>();
  readonly #log: RateLimitedLog;
  /** Serialises the inspections of each container, so that the newest result is applied last. */
  readonly #queue = new SerialQueue();

  /**
   * Publishes the stored summaries. Without them, an unhealthy container would look healthy from
   * the moment its names are restored until its engine has been queried.
   */
  constructor(deps: LocalContainerTrackerDeps) {
    const { workloads, workloadStore, directory } = deps;
    this.#deps = deps;
    this.#log = new RateLimitedLog(deps.env);
    for (const summary of workloadStore.loaded.containers) {
      if (workloads.registry.isAttached(summary.id)) this.#summaries.set(summary.id, summary);
    }
    workloadStore.registerProvider('containers', () => [...this.#summaries.values()]);
    directory.publish([...this.#summaries.values()]);
  }

  /**
   * Inspects a container and publishes its summary. Await this before registering the container's
   * names, or it would be in DNS answers while it is still starting. It never rejects.
   * @param event The event that prompted the call, if any.
   */
  async refresh(id: string, event?: ContainerEvent): Promise<void> {
    if (!isContainerId(id)) return;
    this.#upToDate.add(id);
    try {
      await this.#queue.run(id, async () => {
        if (event?.kind === 'started') this.#stoppingUntilMs.delete(id);
        this.#update(id, await this.#deps.inspect(id), event?.signal);
      });
    } catch (error) {
      this.#upToDate.delete(id);
      const text = 'failed to get the health of a container; retrying';
      const fields = { container: id.slice(0, 12), error: errorText(error) };
      this.#log.warn('inspect', text, fields, this.#deps.env.clock.nowMs());
    }
  }

  handleContainer(event: ContainerEvent): void {
    const { id } = event;
    if (this.#summaries.has(id) || this.#upToDate.has(id)) void this.refresh(id, event);
  }

  async handleContainersListed(): Promise<void> {
    this.#upToDate.clear();
  }

  /** Adds and removes the containers that were attached or detached. Call this every second. */
  async check(): Promise<void> {
    const { workloads, hasNames, env } = this.#deps;
    for (const id of new Set([...this.#summaries.keys(), ...this.#upToDate])) {
      // The registry knows only one port, so a container may have left it and kept another.
      if (!workloads.registry.isAttached(id) && !hasNames(id)) this.#remove(id);
    }
    for (const [id, untilMs] of this.#stoppingUntilMs) {
      if (env.clock.nowMs() < untilMs) continue;
      this.#stoppingUntilMs.delete(id);
      this.#upToDate.delete(id);
    }
    const attached = workloads.registry.attachedWorkloads().map(({ id }) => id);
    for (const id of new Set([...this.#summaries.keys(), ...attached])) {
      if (this.#upToDate.has(id) || !isContainerId(id)) continue;
      if (workloads.containerState(id) !== null) await this.refresh(id);
    }
  }

  #update(id: string, container: InspectedContainer | null, signal?: number): void {
    if (container?.isRunning === true) {
      const { name, labels, stopSignal, stopTimeoutMs } = container;
      if (signal === stopSignal)
        this.#stoppingUntilMs.set(id, this.#deps.env.clock.nowMs() + stopTimeoutMs + KILL_MS);
      const health = this.#stoppingUntilMs.has(id) ? 'stopping' : container.health;
      const summary: ContainerSummary = { id, name, replica: parseComposeReplica(labels), health };
      if (JSON.stringify(summary) === JSON.stringify(this.#summaries.get(id))) return;
      this.#summaries.set(id, summary);
      this.#publish();
      return;
    }
    // The names are removed when the engine reports the exit, and the summary must outlast them.
    const state = this.#deps.workloads.containerState(id);
    if ((state === 'stopped' || state === 'gone') && this.#summaries.delete(id)) this.#publish();
  }

  #remove(id: string): void {
    this.#upToDate.delete(id);
    this.#stoppingUntilMs.delete(id);
    if (this.#summaries.delete(id)) this.#publish();
  }

  #publish(): void {
    this.#deps.directory.publish([...this.#summaries.values()]);
    this.#deps.workloadStore.markDirty();
  }
}
