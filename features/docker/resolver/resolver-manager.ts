/**
 * Keeps one resolver running in each container that is on one of the plugin's networks. Docker
 * calls a container's network namespace its sandbox.
 *
 *   Join ─> namespace exists ─> queries are diverted and held ─> container identified ─> answered
 */

import { PendingDnsQueries } from '../../../dns/io/pending-queries.ts';
import type { NetnsHandle } from '../../../host/linux/netns-manager.ts';
import { errorCode, errorText } from '../../../lib/core/errors.ts';
import type { Follower } from '../../../lib/core/io/follower.ts';
import type { Problem } from '../../../lib/core/problem.ts';
import { sh } from '../../../lib/core/shell.ts';
import { type DockerContext, follow, isOpen } from '../context.ts';
import type { DockerLease } from '../leases.ts';
import type { NetworkDirectory } from '../network-directory.ts';
import { CONTAINER_DNS_FAILED } from '../problems.ts';
import type { LeaseOwnerContainer } from '../state.ts';
import { ContainerResolver } from './container-resolver.ts';
import { ContainerZone, type JoinedNetwork } from './container-zone.ts';
import { DnsDiversion } from './dns-diversion.ts';

/** Postpones a shutdown step until the next router is ready, if this one keeps forwarding. */
export interface Linger {
  readonly isEnabled: boolean;
  postpone(stop: () => Promise<void>): void;
}

interface Sandbox {
  readonly joinedAtMs: number;
  readonly zone: ContainerZone | null;
  container: LeaseOwnerContainer | null;
  /** Null until the namespace has been found. */
  netns: NetnsHandle | null;
  diversion: DnsDiversion | null;
  resolver: ContainerResolver | null;
  /** The reason why the container's queries are not diverted, or null. */
  failure: string | null;
  otherNetworks: { readonly atMs: number; readonly exist: Promise<boolean> } | null;
}

/**
 * Before version 28, Docker creates the namespace after the Join request, and sends no further
 * request before the container's program starts. That takes at least 50 ms, in which polling must
 * find the namespace.
 */
const POLL_MS = 2;
const MAX_POLL_MS = 60_000;
/** How long a container that has joined a network may delay the queries for unknown names. */
const START_MS = 5000;
/** If no router has taken over by then, queries go to Docker's resolver again. */
const HAND_OVER_MS = 60_000;
/** How long a container may remain unidentified before that is reported. */
const MAX_SET_UP_MS = 120_000;
const OTHER_NETWORKS_CACHE_MS = 5000;
/** Maximum number of unanswered queries from all containers. */
const MAX_PENDING_QUERIES = 2048;

export class ResolverManager {
  readonly #context: DockerContext;
  readonly #directory: NetworkDirectory;
  /** The sandboxes by path. There is at most one for each lease. */
  readonly #sandboxes = new Map<string, Sandbox>();
  readonly #pending = new PendingDnsQueries(MAX_PENDING_QUERIES);
  readonly #follower: Follower;
  #poll: NodeJS.Timeout | undefined;
  #state: 'running' | 'handing-over' | 'stopped' = 'running';

  /** Takes over the containers that were running before this router started. */
  constructor(context: DockerContext, directory: NetworkDirectory, linger: Linger) {
    this.#context = context;
    this.#directory = directory;
    context.env.health.watch(() =>
      [...this.#sandboxes.values()].flatMap((sandbox) => this.#findProblem(sandbox) ?? []),
    );
    context.scope.add('container DNS', () => this.#stop(linger));
    this.#sync(Number.NEGATIVE_INFINITY);
    this.#follower = follow(context, 'container DNS', () => this.#sync());
  }

  /** Call this before answering a Join request, after which the container's program may start. */
  catchUp(): void {
    this.#follower.catchUp();
  }

  /**
   * Call this when a container's interface is up and its names are registered.
   * @param netnsPath Another path of the sandbox, for when the router cannot see Docker's mounts.
   */
  handleConfigured(container: LeaseOwnerContainer, path: string, netnsPath: string): void {
    const sandbox = this.#sandboxes.get(path);
    if (sandbox === undefined || this.#state !== 'running') return;
    sandbox.container = container;
    this.#sync();
    if (sandbox.netns === null) this.#enter(sandbox, netnsPath);
  }

  /**
   * Prepares for an upgrade. If this router exits before the next one listens, queries go
   * unanswered and are repeated. Docker's resolver would deny that remote containers exist.
   */
  prepareHandOver(): void {
    if (this.#state !== 'running') return;
    this.#state = 'handing-over';
    const untilWallMs = this.#context.env.clock.wallMs() + HAND_OVER_MS;
    for (const sandbox of this.#sandboxes.values()) {
      if (sandbox.resolver !== null)
        this.#attempt(sandbox, () => sandbox.diversion?.keepUntil(untilWallMs));
    }
  }

  async #stop(linger: Linger): Promise<void> {
    clearTimeout(this.#poll);
    const sandboxes = [...this.#sandboxes.values()];
    this.#sandboxes.clear();
    for (const sandbox of this.#state === 'running' ? sandboxes : [])
      this.#attempt(sandbox, () => sandbox.diversion?.stop());
    const keepsAnswering = this.#state === 'handing-over' && linger.isEnabled;
    this.#state = 'stopped';
    const closeAll = async (): Promise<void> => void (await Promise.all(sandboxes.map(close)));
    if (keepsAnswering) linger.postpone(closeAll);
    else await closeAll();
  }

  /** Adds and removes sandboxes to match the leases. */
  #sync(joinedAtMs = this.#context.env.clock.nowMs()): void {
    if (this.#state !== 'running') return;
    const { leases } = this.#context;
    const leasesByPath = new Map<string, DockerLease[]>();
    for (const lease of leases.list()) {
      const path = lease.endpoint?.sandbox ?? '';
      if (path !== '') leasesByPath.getOrInsert(path, []).push(lease);
    }
    for (const [path, sandbox] of this.#sandboxes) {
      if (leasesByPath.has(path)) continue;
      this.#sandboxes.delete(path);
      this.#attempt(sandbox, () => sandbox.diversion?.stop());
      void close(sandbox);
    }
    for (const [path, held] of leasesByPath) {
      // The lease of a container that has only just joined may still name its previous owner.
      const known = Number.isFinite(joinedAtMs) ? null : (held[0]?.container ?? null);
      const { zone, container } = this.#sandboxes.get(path) ?? this.#add(path, joinedAtMs, known);
      if (zone === null) continue;
      const isOneOff = container?.replica?.number === null;
      zone.client = { id: container?.id ?? null, isOneOff, networks: this.#listNetworks(held) };
    }
  }

  /** Returns a container's networks in Docker's order. Source: libnetwork, `Endpoint.Less`. */
  #listNetworks(leases: readonly DockerLease[]): JoinedNetwork[] {
    const { networks } = this.#context;
    return leases
      .map((lease) => {
        const { name = null, isInternal = false } =
          networks.get(lease.endpoint?.network ?? '') ?? {};
        const { links = [], priority = 0 } = lease.endpoint?.dns ?? {};
        const { cidr, ipv6 } = lease;
        return {
          name: name ?? '',
          isOpen: isOpen(this.#context, lease),
          cidr,
          ipv6,
          links,
          priority,
          isInternal,
        };
      })
      .sort(
        (a, b) =>
          b.priority - a.priority ||
          Number(a.isInternal) - Number(b.isInternal) ||
          (a.name < b.name ? -1 : 1),
      );
  }

  #add(path: string, joinedAtMs: number, container: LeaseOwnerContainer | null): Sandbox {
    const { names, containers } = this.#context;
    const zone = names && new ContainerZone(names, this.#directory, containers);
    const sandbox: Sandbox = {
      joinedAtMs,
      zone,
      container,
      otherNetworks: null,
      netns: null,
      diversion: null,
      resolver: null,
      failure: null,
    };
    this.#sandboxes.set(path, sandbox);
    this.#enter(sandbox, path);
    if (names !== null && sandbox.netns === null) this.#pollForNamespaces();
    return sandbox;
  }

  #pollForNamespaces(): void {
    clearTimeout(this.#poll);
    this.#poll = setTimeout(() => {
      const awaited = [...this.#sandboxes].filter(
        ([, sandbox]) => sandbox.netns === null && this.#ageOf(sandbox) < MAX_POLL_MS,
      );
      for (const [path, sandbox] of awaited) this.#enter(sandbox, path);
      if (awaited.length > 0) this.#pollForNamespaces();
    }, POLL_MS);
  }

  /** Starts serving a sandbox. Does nothing if there is no namespace at `path` yet. */
  #enter(sandbox: Sandbox, path: string): void {
    const { names, env } = this.#context;
    const { zone } = sandbox;
    let netns: NetnsHandle;
    try {
      netns = this.#context.hostDeps.netns.open(path);
    } catch (error) {
      if (!['netns-not-found', 'netns-invalid'].includes(errorCode(error)))
        this.#fail(sandbox, error);
      return;
    }
    sandbox.netns = netns;
    sandbox.failure = null;
    this.#attempt(sandbox, () => {
      sandbox.diversion = new DnsDiversion(netns);
      // An earlier router may have had DNS enabled.
      if (names === null || zone === null) return sandbox.diversion.stop();
      sandbox.resolver = new ContainerResolver(netns, {
        zone,
        server: names.server,
        isStarting: () => this.#isStarting(sandbox),
        expectsNames: () =>
          !this.#context.hasWaitedForPeers() ||
          this.#sandboxes.values().some((other) => this.#isStarting(other)),
        hasOtherNetworks: () => this.#hasOtherNetworks(sandbox),
        pending: this.#pending,
        clock: env.clock,
      });
      const giveUp = (error: unknown): void => {
        if (sandbox.netns === null) return;
        this.#attempt(sandbox, () => sandbox.diversion?.stop());
        this.#fail(sandbox, error);
      };
      sandbox.resolver.listen(giveUp).catch(giveUp);
      sandbox.diversion.start();
    });
  }

  #isStarting(sandbox: Sandbox): boolean {
    return sandbox.container === null && this.#ageOf(sandbox) < START_MS;
  }

  #ageOf({ joinedAtMs }: Sandbox): number {
    return this.#context.env.clock.nowMs() - joinedAtMs;
  }

  /** Reports whether a container is also on a Docker network that is not part of the overlay. */
  async #hasOtherNetworks(sandbox: Sandbox): Promise<boolean> {
    const { container, otherNetworks: cached } = sandbox;
    if (container === null) return false;
    const atMs = this.#context.env.clock.nowMs();
    if (cached === null || atMs - cached.atMs > OTHER_NETWORKS_CACHE_MS) {
      const { engines, networks } = this.#context;
      const exist = engines
        .endpoints(container.engine, container.id)
        .then((endpoints) => endpoints.keys().some((id) => networks.get(id) === null))
        .catch(() => false);
      sandbox.otherNetworks = { atMs, exist };
    }
    // Only the first query waits for the engine. Later ones use the result that they found.
    return (await (cached ?? sandbox.otherNetworks)?.exist) ?? false;
  }

  #attempt(sandbox: Sandbox, work: () => void): void {
    try {
      work();
    } catch (error) {
      this.#fail(sandbox, error);
    }
  }

  #fail(sandbox: Sandbox, error: unknown): void {
    sandbox.failure ??= errorText(error);
  }

  #findProblem(sandbox: Sandbox): Problem | null {
    const { container, failure, netns, zone } = sandbox;
    if (container !== null) {
      if (failure === null) return null;
      return CONTAINER_DNS_FAILED.create(
        `Docker/${container.name}`,
        `container ${container.name} cannot resolve the names of other hosts' containers: ${failure}`,
        sh`free port 6787 in the container if a program uses it, and run 'docker restart ${container.name}'`,
      );
    }
    if (netns === null || zone === null) return null;
    if (!Number.isFinite(sandbox.joinedAtMs) || this.#ageOf(sandbox) < MAX_SET_UP_MS) return null;
    const address = zone.client.networks[0]?.cidr.address;
    const text = `the container at ${address} could not be set up, so it has no DNS names and cannot resolve short names`;
    return CONTAINER_DNS_FAILED.create(`Docker/${address}`, text);
  }
}

async function close(sandbox: Sandbox): Promise<void> {
  const { resolver, diversion, netns } = sandbox;
  Object.assign(sandbox, { resolver: null, diversion: null, netns: null });
  diversion?.close();
  await resolver?.close();
  netns?.close();
}
