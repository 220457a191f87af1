/**
 * Keeps the summaries of this host's attached containers up to date. An engine event only triggers
 * an inspection, so events and the recovery from missed events share one code path.
 */
import { parseComposeReplica } from '../../core/compose-labels.js';
import { isContainerId } from '../../core/container-types.js';
import type { Env } from '../../core/env.js';
import { errorText } from '../../core/errors.js';
import { SerialQueue } from '../../core/serial-queue.js';
import type { ContainerEvent } from '../registry/container-engine-api.js';
import type { InspectedContainer } from '../registry/container-inspector.js';
import type { WorkloadListener, WorkloadRegistryRunner } from '../registry/registry-runner.js';
import type { WorkloadStore } from '../registry/workload-store.js';
import type { ContainerDirectory } from './container-directory.js';
import type { ContainerSummary } from './container-summary.js';

export interface LocalContainerTrackerDeps {
  readonly env: Pick<Env, 'log'>;
  readonly directory: Pick<ContainerDirectory, 'publish'>;
  readonly workloads: Pick<WorkloadRegistryRunner, 'containerState'> & {
    readonly registry: Pick<WorkloadRegistryRunner['registry'], 'attachedWorkloads' | 'isAttached'>;
  };
  readonly workloadStore: Pick<WorkloadStore, 'registerProvider' | 'markDirty'> & {
    readonly loaded: Pick<WorkloadStore['loaded'], 'containers'>;
  };
  /** Inspects a container, or returns null if no running engine knows it. */
  readonly inspect: (id: string) => Promise<InspectedContainer | null>;
}

export class LocalContainerTracker implements WorkloadListener {
  readonly #deps: LocalContainerTrackerDeps;
  /** The summaries by container ID. The size is limited by the number of attached containers. */
  readonly #summaries = new Map<string, ContainerSummary>();
  /** The attached containers that have been inspected since they last may have changed. */
  readonly #upToDate = new Set<string>();
  /** Serialises the inspections of each container, so that the newest result is applied last. */
  readonly #queue = new SerialQueue();

  /**
   * Publishes the stored summaries. Without them, an unhealthy container would look healthy from
   * the moment its names are restored until its engine has been queried.
   */
  constructor(deps: LocalContainerTrackerDeps) {
    const { workloads, workloadStore, directory } = deps;
    this.#deps = deps;
    for (const summary of workloadStore.loaded.containers) {
      if (workloads.registry.isAttached(summary.id)) this.#summaries.set(summary.id, summary);
    }
    workloadStore.registerProvider('containers', () => [...this.#summaries.values()]);
    directory.publish([...this.#summaries.values()]);
  }

  /**
   * Inspects a container and publishes its summary. Await this before registering the container's
   * names, or it would be in DNS answers while it is still starting. It never rejects.
   */
  async refresh(id: string): Promise<void> {
    if (!isContainerId(id)) return;
    this.#upToDate.add(id);
    try {
      await this.#queue.run(id, async () => this.#update(id, await this.#deps.inspect(id)));
    } catch (error) {
      this.#upToDate.delete(id);
      this.#deps.env.log.warn('failed to get the health of a container; retrying', {
        container: id.slice(0, 12),
        error: errorText(error),
      });
    }
  }

  handleContainer({ id }: ContainerEvent): void {
    if (this.#summaries.has(id) || this.#upToDate.has(id)) void this.refresh(id);
  }

  async handleContainersListed(): Promise<void> {
    this.#upToDate.clear();
  }

  /** Adds and removes the containers that were attached or detached. Call this every second. */
  async check(): Promise<void> {
    const { workloads } = this.#deps;
    for (const id of [...this.#summaries.keys(), ...this.#upToDate]) {
      if (!workloads.registry.isAttached(id)) this.#remove(id);
    }
    for (const { id } of workloads.registry.attachedWorkloads()) {
      if (this.#upToDate.has(id) || !isContainerId(id)) continue;
      if (workloads.containerState(id) !== null) await this.refresh(id);
    }
  }

  #update(id: string, container: InspectedContainer | null): void {
    if (container?.isRunning === true) {
      const { name, labels, health } = container;
      const summary = { id, name, replica: parseComposeReplica(labels), health };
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
    if (this.#summaries.delete(id)) this.#publish();
  }

  #publish(): void {
    this.#deps.directory.publish([...this.#summaries.values()]);
    this.#deps.workloadStore.markDirty();
  }
}
