/**
 * Drives the book of workloads (workload-book.ts): follows the ports of the bridge and the
 * container engines, and has done what the book decides.
 *
 *   ports, engines, attach, API ──> book ──┬──> names are removed
 *                                          ├──> addresses are released
 *                                          └──> restarted containers are attached again
 */

import { ATTACHMENT_PREFIX } from '../../api/cni.js';
import type { ContainerState } from '../../core/containers.js';
import type { Env } from '../../core/env.js';
import { errorCode, errorText, WeaveError } from '../../core/errors.js';
import type { Names } from '../../dns/names.js';
import type { HostNetwork } from '../../host/host-network.js';
import { EXPOSE_IDENT } from '../../ipam/interfaces.js';
import type { IpamRunner } from '../../ipam/io/runner.js';
import { bridgePorts } from './bridge-ports.js';
import { ContainerWatch } from './container-watch.js';
import type { ContainerEvent } from './engine-api.js';
import type { WeaveAttach, WorkloadIdentity } from './weave-attach.js';
import {
  type RouteOut,
  type Wish,
  WorkloadBook,
  type WorkloadBookAction,
} from './workload-book.js';
import type { WorkloadStore } from './workload-store.js';

/** Also finds workloads without a port, whose namespaces end unannounced. */
const LOOK_INTERVAL_MS = 5000;

/** A service that follows what happens to workloads, besides what the book decides. */
export interface WorkloadListener {
  /** A port joined or left the bridge. A call that rejects is repeated a second later. */
  handlePortsChanged?(): Promise<void>;
  /** An engine reports the start, the end or another name of a container. */
  handleContainer?(event: ContainerEvent): void;
  /** An engine was reached and its list read: `containerState` may have other answers now. */
  handleContainersListed?(): Promise<void>;
}

/** Who does what the book decides; absent while it is off or not ready. */
export interface BookExecutors {
  readonly addresses: Pick<IpamRunner, 'cancelOf' | 'holderOf' | 'workloadGone'>;
  readonly names: Pick<Names, 'remove'>;
  /** Attaches a restarted container. */
  readonly attach: (
    id: string,
    addresses: readonly string[],
    wish: Wish,
  ) => Promise<readonly string[]>;
}

export interface BookRunnerOptions {
  readonly bridge: string;
  /** Unix sockets with Docker's API. */
  readonly engineSockets: readonly string[];
}

export interface BookRunnerDeps {
  readonly env: Env;
  readonly workloadStore: Pick<WorkloadStore, 'loaded' | 'keep' | 'touch'>;
  readonly host: Pick<HostNetwork, 'attachments' | 'interfaceNames'>;
  readonly weaveAttach: Pick<WeaveAttach, 'identify'>;
  /** See `BookView`. */
  readonly namespaceExists: (target: string) => boolean;
  /** Names of the bridge's ports, sorted; null: there is no bridge. Default: the kernel's list. */
  readonly ports?: (bridge: string) => readonly string[] | null;
}

export class BookRunner {
  readonly #bridge: string;
  readonly #deps: BookRunnerDeps;
  readonly #book: WorkloadBook;
  readonly #containers: ContainerWatch;
  #endChecks: () => void = () => {};
  #executors: Partial<BookExecutors> = {};
  /** BOUNDED by the services of the router. */
  readonly #listeners: WorkloadListener[] = [];
  /** Containers that are being attached again. BOUNDED by the containers that start together. */
  readonly #attaching = new Map<string, Promise<void>>();
  #ports: string;
  #lookedMs = 0;

  /** Must be created before others read the workloads, so that no change is missed. */
  constructor({ bridge, engineSockets }: BookRunnerOptions, deps: BookRunnerDeps) {
    const { workloadStore, namespaceExists } = deps;
    const { log } = deps.env;
    this.#bridge = bridge;
    this.#deps = deps;
    this.#ports = this.#readPorts() ?? '';
    this.#containers = new ContainerWatch(
      engineSockets,
      {
        onEvent: (event) => this.#handleContainer(event),
        onListed: () => void this.handleListed(),
      },
      log,
    );
    this.#book = new WorkloadBook(workloadStore.loaded.workloads, {
      containerState: (id, engine) => this.containerState(id, engine),
      engineOf: (id) => this.#containers.engineOf(id),
      namespaceExists,
    });
    workloadStore.keep('workloads', () => [...this.#book.list()]);
  }

  /** For questions; changes go through this class. */
  get book(): Omit<
    WorkloadBook,
    'pollAction' | 'expect' | 'wish' | 'lead' | 'detach' | 'begin' | `handle${string}`
  > {
    return this.#book;
  }

  /** Adds to those who do what the book decides. */
  use(executors: Partial<BookExecutors>): void {
    this.#executors = { ...this.#executors, ...executors };
  }

  subscribe(listener: WorkloadListener): void {
    this.#listeners.push(listener);
  }

  /** With the bridge in place. @param holders as for `WorkloadBook.begin`. */
  async begin(holders: ReadonlyMap<string, string | null> = new Map()): Promise<void> {
    const interfaces = await this.#deps.host.interfaceNames();
    this.#drive((nowMs) => this.#book.begin(holders, interfaces, nowMs));
  }

  /** Once all others are subscribed and ready. */
  start(): void {
    const { scheduler } = this.#deps.env;
    this.#endChecks = scheduler.every(1000, 'workloads on the bridge', () => this.check());
    this.#containers.start();
  }

  /** Idempotent. */
  stop(): void {
    this.#endChecks();
    this.#containers.stop();
  }

  /** @param id the full id. @returns null if no engine can tell. */
  containerState(id: string, engine: string | null = null): ContainerState | null {
    return this.#containers.stateOf(id, engine);
  }

  /**
   * A workload can be written in several ways; its addresses tell which identifier was used first.
   * @throws {RequestError} as `WeaveAttach.identify`
   */
  async identify(target: string): Promise<WorkloadIdentity & { readonly id: string }> {
    const found = await this.#deps.weaveAttach.identify(target);
    const { addresses } = this.#executors;
    const holders = found.addresses.map(({ address }) => addresses?.holderOf(address) ?? null);
    const first = holders.find((holder) => holder !== null && holder !== EXPOSE_IDENT);
    return { ...found, id: first ?? found.ident };
  }

  /** See `WorkloadBook.expect`. */
  expect(id: string, port?: string | null): void {
    this.#drive(() => this.#book.expect(id, port));
  }

  /** See `WorkloadBook.wish`. */
  wish(id: string, wish: Wish): void {
    this.#drive(() => this.#book.wish(id, wish));
  }

  /** See `WorkloadBook.lead`. */
  lead(id: string, routes: readonly RouteOut[]): void {
    this.#drive(() => this.#book.lead(id, routes));
  }

  /** See `WorkloadBook.detach`. */
  detach(id: string, cidrs: readonly string[], isLast: boolean): void {
    this.#drive(() => this.#book.detach(id, cidrs, isLast));
  }

  /** A container has started. Resolves when it has what it had before, or cannot get it. */
  async restarted(id: string): Promise<void> {
    this.#drive((nowMs) => this.#book.handleContainer({ kind: 'started', id }, nowMs));
    // It may have to be tried with other addresses.
    for (let one = this.#attaching.get(id); one !== undefined; one = this.#attaching.get(id)) {
      await one;
    }
  }

  /** Called every second. */
  async check(): Promise<void> {
    // While there is no bridge, the last known ports count.
    const ports = this.#readPorts() ?? this.#ports;
    const isChanged = ports !== this.#ports;
    const { clock } = this.#deps.env;
    if (!isChanged && clock.nowMs() - this.#lookedMs < LOOK_INTERVAL_MS) return;
    const interfaces = await this.#deps.host.interfaceNames();
    this.#lookedMs = clock.nowMs();
    this.#drive((nowMs) => this.#book.handleInterfaces(interfaces, nowMs));
    if (!isChanged) return;
    for (const listener of this.#listeners) await listener.handlePortsChanged?.();
    this.#ports = ports;
  }

  #readPorts(): string | null {
    const { ports = bridgePorts } = this.#deps;
    return ports(this.#bridge)?.join(' ') ?? null;
  }

  #handleContainer(event: ContainerEvent): void {
    // The listeners first: they may ask what the book had before.
    for (const listener of this.#listeners) listener.handleContainer?.(event);
    this.#drive((nowMs) => this.#book.handleContainer(event, nowMs));
  }

  /** An engine's list was read: makes up for events that were missed. */
  async handleListed(): Promise<void> {
    const listeners = this.#listeners.map((listener) => () => listener.handleContainersListed?.());
    for (const match of [() => this.#matchListed(), ...listeners]) {
      try {
        await match();
      } catch (error) {
        this.#deps.env.log.warn('could not compare workloads with the containers of an engine', {
          code: errorCode(error),
          error: errorText(error),
        });
      }
    }
  }

  async #matchListed(): Promise<void> {
    const attachments = await this.#deps.host.attachments();
    const present = new Map(attachments.map(({ portName, cidrs }) => [portName, cidrs]));
    this.#drive((nowMs) => this.#book.handleListed(present, nowMs));
  }

  #drive(input: (nowMs: number) => void): void {
    input(this.#deps.env.clock.nowMs());
    for (let action = this.#book.pollAction(); action !== null; action = this.#book.pollAction()) {
      this.#perform(action);
    }
    this.#deps.env.health.set('restarted containers', this.#book.faults());
  }

  #perform(action: WorkloadBookAction): void {
    const { addresses, names } = this.#executors;
    switch (action.type) {
      case 'ended':
        names?.remove({ containerId: action.id });
        // What a pod waits for, its runtime ends; it may be adding the pod again.
        if (!action.id.startsWith(ATTACHMENT_PREFIX)) addresses?.cancelOf(action.id);
        return;
      case 'release-addresses':
        addresses?.workloadGone(action.id);
        return;
      case 'save':
        this.#deps.workloadStore.touch();
        return;
      case 'attach': {
        const { id } = action;
        const done = this.#attach(action).then(() => {
          if (this.#attaching.get(id) === done) this.#attaching.delete(id);
        });
        this.#attaching.set(id, done);
      }
    }
  }

  async #attach({ id, addresses, wish }: WorkloadBookAction & { type: 'attach' }): Promise<void> {
    const { log } = this.#deps.env;
    const fields = { container: id.slice(0, 12), before: wish.cidrs.join(' ') };
    try {
      const { attach } = this.#executors;
      if (attach === undefined) throw new WeaveError('router-starting', 'the router is starting');
      const cidrs = await attach(id, addresses, wish);
      const now = { ...fields, addresses: cidrs.join(' ') };
      if (addresses === wish.cidrs) log.info('reattached a restarted container', now);
      else
        log.warn(
          'reattached a restarted container with new addresses; others use those it had',
          now,
        );
      this.#drive((nowMs) => this.#book.handleAttached(id, cidrs, nowMs));
    } catch (error) {
      const refusal = { code: errorCode(error), text: errorText(error) };
      this.#drive((nowMs) => this.#book.handleRefused(id, refusal, nowMs));
    }
  }
}
