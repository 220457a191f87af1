/**
 * Keeps the summaries of this host's containers up to date, from their attachment until they are
 * detached or removed. An engine event only triggers an inspection, so events and the recovery from
 * missed events share one code path.
 */

import { isDeepStrictEqual } from 'node:util';
import type { DnsNameTable } from '../../dns/name-table.ts';
import { parseComposeReplica, REPLICATED_LABEL } from '../../lib/core/compose-labels.ts';
import { isContainerId } from '../../lib/core/containers.ts';
import { errorText } from '../../lib/core/errors.ts';
import { announce, dependOn } from '../../lib/core/facts.ts';
import { hasPassed } from '../../lib/core/io/deadlines.ts';
import { RateLimitedLog } from '../../lib/core/log.ts';
import type { Problem } from '../../lib/core/problem.ts';
import { SerialQueue } from '../../lib/core/promises.ts';
import { sh } from '../../lib/core/shell.ts';
import { COMPOSE_SERVICE_SPLIT, CONTAINER_LABEL_AMBIGUOUS } from '../problems.ts';
import type { ContainerEvent } from '../registry/container-engine-api.ts';
import type { InspectedContainer } from '../registry/container-inspector.ts';
import type { RegistryContext, WorkloadListener } from '../registry/registry-runner.ts';
import type { WorkloadStore } from '../registry/workload-store.ts';
import type { ContainerDirectory } from './container-directory.ts';

/** The time that an engine needs, after a container's stop timeout, to kill it and report that. */
const KILL_MS = 5_000;
/** The interval between scans for address changes that no event reports, like `ip address add`. */
const ADDRESS_SCAN_INTERVAL_MS = 60_000;
/**
 * The longest time from a change to the check. The check is not immediate, because a container is
 * inspected before it counts as attached, and a burst of starts should share one scan.
 */
const CHECK_INTERVAL_MS = 1000;

interface TrackerContext extends RegistryContext {
  readonly containers: ContainerDirectory;
  /** The label that `--hostname-from-label` names, or null. */
  readonly nameLabel: string | null;
  /** The DNS names, unless DNS is disabled. */
  readonly nameTable: DnsNameTable | undefined;
  /** Inspects a container, or returns null if no running engine knows it. */
  readonly inspect: (id: string) => Promise<InspectedContainer | null>;
}

type LocalSummary = WorkloadStore['loaded']['containers'][number];

export class LocalContainerTracker implements WorkloadListener {
  readonly #context: TrackerContext;
  /** The summaries by container ID. The size is limited by the number of containers. */
  readonly #summaries = new Map<string, LocalSummary>();
  /** The IPv4 addresses by container ID, as of the last scan of the bridge's ports. */
  #cidrs = new Map<string, string[]>();
  #nextScanMs = 0;
  #scannedPorts: readonly number[] | null = null;
  /** The attached containers that have been inspected since they last may have changed. */
  readonly #upToDate = new Set<string>();
  /**
   * The containers that have been sent their stop signal, with the time by which they should have
   * exited. One that still runs then has ignored a `docker kill`, and is no longer stopping.
   */
  readonly #stoppingUntilMs = new Map<string, number>();
  /** The containers that store data in a volume, and lack `REPLICATED_LABEL`. */
  readonly #stateful = new Set<string>();
  readonly #log: RateLimitedLog;
  /** Serialises the inspections of each container, so that the newest result is applied last. */
  readonly #queue = new SerialQueue();

  /**
   * Publishes the stored summaries. Without them, an unhealthy container would look healthy from
   * the moment its names are restored until its engine has been queried.
   */
  constructor(context: TrackerContext) {
    const { workloads, workloadStore } = context;
    this.#context = context;
    this.#log = new RateLimitedLog(context.env);
    context.env.health.watch(() => this.#findSplitServices());
    context.env.health.watch(() => [...this.#summaries.values()].flatMap(describeAmbiguity));
    for (const summary of workloadStore.loaded.containers) {
      const isAttached = workloads.registry.isAttached(summary.id);
      this.#summaries.set(summary.id, isAttached ? summary : toStopped(summary));
    }
    workloadStore.registerProvider('containers', () => [...this.#summaries.values()]);
    this.#publish();
  }

  start(): void {
    const { scheduler } = this.#context.env;
    const check = () => this.check().finally(() => announce(this));
    scheduler.everyWhile(() => this.#needsCheck(), CHECK_INTERVAL_MS, 'container check', check);
  }

  #needsCheck(): boolean {
    dependOn(this);
    return (
      this.#isScanDue() ||
      hasPassed(this.#context.env.clock, Math.min(...this.#stoppingUntilMs.values())) ||
      this.#listDetached().length + this.#listOutdated().length > 0
    );
  }

  /**
   * Inspects a container and publishes its summary. Await this before registering the container's
   * names, or it would be in DNS answers while it is still starting. It never rejects.
   * @param event The event that prompted the call, if any.
   */
  async refresh(id: string, event?: ContainerEvent): Promise<void> {
    if (isContainerId(id)) await this.#inspect(id, event);
  }

  /** Returns false if the engine failed. */
  async #inspect(id: string, event?: ContainerEvent): Promise<boolean> {
    this.#upToDate.add(id);
    this.#nextScanMs = 0;
    try {
      await this.#queue.run(id, async () => {
        if (event?.kind === 'started') this.#stoppingUntilMs.delete(id);
        this.#update(id, await this.#context.inspect(id), event?.signal);
      });
      return true;
    } catch (error) {
      this.#upToDate.delete(id);
      const text = 'failed to get the health of a container; retrying';
      const fields = { container: id.slice(0, 12), error: errorText(error) };
      this.#log.warn('inspect', text, fields, this.#context.env.clock.nowMs());
      return false;
    } finally {
      announce(this);
    }
  }

  #isAttached(id: string): boolean {
    const [name] = this.#context.nameTable?.entriesOfContainer(id) ?? [];
    // The registry knows only one port, so a container may have left it and kept another.
    return this.#context.workloads.registry.isAttached(id) || name !== undefined;
  }

  #isStopped(id: string): boolean {
    return this.#summaries.get(id)?.health === 'stopped';
  }

  /**
   * Returns whether a container lacks a name that its user may have intended. It may then be the
   * target of a rule that does not select it.
   */
  isAmbiguous(id: string): boolean {
    return this.#summaries.get(id)?.ambiguousLabel !== undefined;
  }

  handleContainer(event: ContainerEvent): void {
    const { id } = event;
    if (this.#summaries.has(id) || this.#upToDate.has(id)) void this.refresh(id, event);
  }

  async handleContainersListed(): Promise<void> {
    this.#upToDate.clear();
    announce(this);
  }

  /** Adds and removes the containers that were attached or detached. */
  async check(): Promise<void> {
    for (const id of this.#listDetached()) {
      // An exit can remove the port before the engine reports it, so ask the engine which it was.
      if (this.#summaries.has(id) && !(await this.#inspect(id))) continue;
      if (!this.#isAttached(id) && !this.#isStopped(id)) this.#remove(id);
    }
    for (const [id, untilMs] of this.#stoppingUntilMs) {
      if (this.#context.env.clock.nowMs() < untilMs) continue;
      this.#stoppingUntilMs.delete(id);
      this.#upToDate.delete(id);
    }
    for (const id of this.#listOutdated()) await this.refresh(id);
    if (this.#isScanDue()) await this.#scanAddresses();
  }

  #listDetached(): string[] {
    const known = new Set([...this.#summaries.keys(), ...this.#upToDate]);
    return [...known].filter((id) => !this.#isStopped(id) && !this.#isAttached(id));
  }

  /** Returns the containers that must be inspected, and whose engine is reachable. */
  #listOutdated(): string[] {
    const { workloads } = this.#context;
    const attached = workloads.registry.attachedWorkloads().map(({ id }) => id);
    return [...new Set([...this.#summaries.keys(), ...attached])].filter(
      (id) => !this.#upToDate.has(id) && isContainerId(id) && workloads.containerState(id) !== null,
    );
  }

  #isScanDue(): boolean {
    const { workloads, env } = this.#context;
    if (this.#summaries.size === 0) return false;
    const hasNewPorts = workloads.bridgePorts.value !== this.#scannedPorts;
    return hasNewPorts || hasPassed(env.clock, this.#nextScanMs);
  }

  /**
   * Warns about services that have separate data on several hosts under one name. Compose causes
   * this whenever it starts a database as a dependency, because it sees only its own host.
   * Stopping the extra container is not enough: `restart: always` starts it again at the next boot.
   */
  #findSplitServices(): Problem[] {
    return [...this.#summaries.values()].flatMap(({ id, name, replica }) => {
      if (!this.#stateful.has(id) || replica === null || replica.number === null) return [];
      if (!this.#context.containers.runsElsewhere(replica)) return [];
      const service = `${replica.service}.${replica.project}`;
      return COMPOSE_SERVICE_SPLIT.create(
        `Docker/${service}`,
        `the service ${service} has a writable volume on this host, but also runs on another host, so its name may resolve to containers with different data`,
        `if the replicas are intended, give the service the label ${REPLICATED_LABEL}; otherwise find them with 'weave ps', run '${sh`docker stop ${name} && docker rm ${name}`}' on the wrong host, which keeps its volumes, and say where each service runs with 'weave compose HOST=SERVICE,…'`,
      );
    });
  }

  async #scanAddresses(): Promise<void> {
    const { host, workloads, env } = this.#context;
    this.#nextScanMs = env.clock.nowMs() + ADDRESS_SCAN_INTERVAL_MS;
    this.#scannedPorts = workloads.bridgePorts.value;
    // If the scan fails, unknown addresses are better than outdated ones.
    const attachments = await host.attachments().catch(() => []);
    const ports = workloads.registry.ports();
    const found = new Map<string, string[]>();
    for (const { target, ident, portName, cidrs } of attachments) {
      // The registry knows only one port. The others have the container's ID as their alias.
      const id = [ports.get(portName) ?? '', target, ident].find(isContainerId);
      if (id === undefined) continue;
      found.set(id, [...(found.get(id) ?? []), ...cidrs.filter((cidr) => !cidr.includes(':'))]);
    }
    if (isDeepStrictEqual(found, this.#cidrs)) return;
    this.#cidrs = found;
    this.#publish();
  }

  #update(id: string, container: InspectedContainer | null, signal?: number): void {
    if (container?.isRunning === true) {
      const { name, labels, stopSignal, stopTimeoutMs } = container;
      if (container.hasWritableVolume && !(REPLICATED_LABEL in labels)) this.#stateful.add(id);
      if (signal === stopSignal)
        this.#stoppingUntilMs.set(id, this.#context.env.clock.nowMs() + stopTimeoutMs + KILL_MS);
      const health = this.#stoppingUntilMs.has(id) ? 'stopping' : container.health;
      // The names are not registered again if an unreadable image becomes readable.
      const ambiguousLabel =
        this.#summaries.get(id)?.ambiguousLabel ?? this.#findAmbiguousLabel(container);
      this.#set({ id, name, replica: parseComposeReplica(labels), health, ambiguousLabel });
      return;
    }
    const known = this.#summaries.get(id);
    if (this.#context.workloads.containerState(id) === 'gone') {
      if (this.#summaries.delete(id)) this.#saveAndPublish();
      return;
    }
    // Without its engine, a container counts as running for as long as it is attached.
    if (known === undefined || (container === null && this.#isAttached(id))) return;
    this.#stateful.delete(id);
    this.#set(toStopped({ ...known, name: container?.name ?? known.name }));
  }

  #set(summary: LocalSummary): void {
    if (JSON.stringify(summary) === JSON.stringify(this.#summaries.get(summary.id))) return;
    this.#summaries.set(summary.id, summary);
    this.#saveAndPublish();
  }

  #findAmbiguousLabel({ labels, claimedLabels }: InspectedContainer): string | undefined {
    const { nameLabel } = this.#context;
    if (parseComposeReplica(claimedLabels) && !parseComposeReplica(labels))
      return 'com.docker.compose.project';
    return nameLabel && claimedLabels[nameLabel] && !labels[nameLabel] ? nameLabel : undefined;
  }

  #remove(id: string): void {
    this.#upToDate.delete(id);
    this.#stateful.delete(id);
    this.#stoppingUntilMs.delete(id);
    if (this.#summaries.delete(id)) this.#saveAndPublish();
  }

  #saveAndPublish(): void {
    this.#publish();
    this.#context.workloadStore.markDirty();
  }

  #publish(): void {
    // The directory drops the summaries beyond its limit, so the running containers come first.
    this.#context.containers.publish(
      [...this.#summaries]
        .sort(([a], [b]) => Number(this.#isStopped(a)) - Number(this.#isStopped(b)))
        .map(([id, each]) => ({ ...each, cidrs: this.#cidrs.get(id) ?? [] })),
    );
  }
}

const toStopped = ({ id, name, replica }: LocalSummary): LocalSummary => ({
  id,
  name,
  replica,
  health: 'stopped',
});

function describeAmbiguity({ name, ambiguousLabel }: LocalSummary): Problem | [] {
  if (ambiguousLabel === undefined) return [];
  return CONTAINER_LABEL_AMBIGUOUS.create(
    `Docker/${name}`,
    `ignoring the label ${ambiguousLabel} of container ${name}, because it may come from the image; if the network has access rules, the container accepts no connections unless a rule selects it`,
    `recreate it with '${sh`--label=${ambiguousLabel}=`}' to drop the label; to use the label, set it yourself and use an image that does not have it`,
  );
}
