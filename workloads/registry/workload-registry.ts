/**
 * The registry of this host's workloads. It decides whether each workload is running, and therefore
 * when the workload's DNS names and addresses are released. A workload is in one of three states:
 *
 *    running  The workload has its addresses and DNS names.
 *    resting  The workload has exited. Its names are removed, but its addresses are kept for 30 s.
 *    stopped  The addresses are released. The entry remains until the container is removed.
 *
 * A container that restarts is reattached and becomes `running` again. This is a sans-IO state
 * machine (docs/development/state-machines.md), driven by `WorkloadRegistryRunner`. Each workload's
 * state, port, spec and routes are facts.
 * Source: spec/weave-net-2/ipam.md 13.
 */

import * as z from 'zod';
import type { EtcHostsSpec } from '../../lib/api/workload-endpoints.ts';
import { type ContainerState, isContainerId } from '../../lib/core/containers.ts';
import { announce, dependOn } from '../../lib/core/facts.ts';
import { formatCidr, networkOf, parseCidr } from '../../lib/core/ip.ts';
import type { Problem } from '../../lib/core/problem.ts';
import { OPERATION_FAILED } from '../../lib/core/problems.ts';
import type { ContainerEvent } from './container-engine-api.ts';

const strings = z.array(z.string()).readonly();

/** A route inside a workload that uses this host as its gateway. */
const routeSchema = z.object({
  destination: z.string(),
  /** This host's address in the workload's subnet, or null if the host has no address there. */
  gateway: z.string().nullable(),
});
export type GatewayRoute = Readonly<z.infer<typeof routeSchema>>;

/**
 * The addresses and options with which a workload was attached. They are stored so that a container
 * can be reattached in the same way when it restarts.
 */
const attachSpecSchema = z.object({
  /**
   * The workload's addresses in CIDR notation. An address that has not been allocated yet is given
   * as `net:CIDR` or `net:default`.
   */
  cidrs: strings,
  /**
   * Whether the user specified the exact addresses. If so, the workload must not be given different
   * addresses when it restarts.
   */
  hasStaticAddresses: z.boolean(),
  multicastRoute: z.boolean(),
  /** The addresses in `cidrs` that are intentionally shared with other workloads. */
  anycastCidrs: strings.default([]),
  /** The DNS names given with `--name`. */
  names: strings,
  /**
   * The addresses in `cidrs` that were attached with DNS registration disabled. No DNS name
   * resolves to them.
   */
  cidrsWithoutDns: strings,
  /** The entries to restore in /etc/hosts, which the engine regenerates on every start. */
  hosts: z.object({ own: z.boolean(), others: strings }).nullable(),
  /**
   * A pod's routes that do not follow this host's address, in the order of installation. An on-link
   * route has no gateway.
   */
  staticRoutes: z.array(routeSchema).readonly().optional(),
});
export type AttachSpec = Readonly<z.infer<typeof attachSpecSchema>>;

export const EMPTY_ATTACH_SPEC: AttachSpec = {
  cidrs: [],
  hasStaticAddresses: false,
  multicastRoute: false,
  anycastCidrs: [],
  names: [],
  cidrsWithoutDns: [],
  hosts: null,
};

/** The stored form of a registry entry. */
export const storedWorkloadSchema = z.object({
  /**
   * The ID under which the workload's addresses are allocated, such as a full container ID or a
   * namespace name.
   */
  id: z.string(),
  /** The name of the host end of the workload's veth pair, or null if unknown. */
  port: z.string().nullable(),
  /**
   * The socket path of the engine that runs the container, or null if it is unknown. The container
   * only counts as removed if this engine no longer lists it.
   */
  engine: z.string().nullable(),
  spec: attachSpecSchema.nullable(),
  routes: z.array(routeSchema).readonly(),
});
export type StoredWorkload = Readonly<z.infer<typeof storedWorkloadSchema>>;

export type WorkloadRegistryAction =
  /**
   * Tells the caller that the workload has exited. The caller removes its DNS names and cancels its
   * pending address requests.
   */
  | { readonly type: 'ended'; readonly id: string }
  | { readonly type: 'remove-names'; readonly id: string }
  | { readonly type: 'release-addresses'; readonly id: string }
  /** Reattach the workload, and report the result with `handleAttached` or `handleRefused`. */
  | {
      readonly type: 'attach';
      readonly id: string;
      readonly addresses: readonly string[];
      readonly spec: AttachSpec;
    }
  /** Tells the caller to write the registry to disk, because its persistent state has changed. */
  | { readonly type: 'save' };

/** The host state that the registry can query at any time. */
export interface WorkloadRegistryHostState {
  /**
   * Returns the state of the container with the given full ID, or null if its engine is
   * unreachable.
   */
  containerState(id: string, engine: string | null): ContainerState | null;
  /**
   * Returns the socket of the engine that currently has the container, or null if there is none.
   */
  engineOf(id: string): string | null;
  /** Returns whether a name in /run/netns, a path or a PID refers to an existing namespace. */
  namespaceExists(target: string): boolean;
}

/** The fields whose changes are announced, so only `#update` may set them. */
interface AnnouncedFields extends Pick<StoredWorkload, 'port' | 'spec' | 'routes'> {
  readonly state: 'running' | 'resting' | 'stopped';
  /**
   * The error message from the last attempt to reattach the restarted container, or null if there
   * was no error.
   */
  readonly attachError: string | null;
}

interface WorkloadEntry extends AnnouncedFields {
  readonly id: string;
  engine: StoredWorkload['engine'];
  /** The time at which the workload exited. */
  endedAtMs: number;
  /**
   * The time before which this workload is not checked for liveness. The delay is needed because a
   * container's bridge port remains for a few seconds after the container exits, which makes the
   * container appear to be running.
   */
  portCountsAtMs: number;
  /** Whether the workload appeared to have exited at the last check. */
  mayHaveExited: boolean;
  /**
   * Whether `weave detach` has removed all of the workload's addresses and the workload has not
   * restarted since.
   */
  isDetached: boolean;
  attaching: 'no' | 'as-before' | 'with-new-addresses';
  /** The addresses that were requested when the current attach operation began. */
  requestedAddresses: readonly string[];
  /** Whether the container restarted again during the current attach. */
  needsReattach: boolean;
  retryAtMs: number;
  /** The last result of `toStored`. */
  stored: StoredWorkload | null;
}

/** How long an exited workload keeps its addresses, in case it restarts. */
const GRACE_PERIOD_MS = 30_000;
/**
 * How long to wait for an exited container's bridge port to disappear. The kernel normally removes
 * the port within a few seconds. If the port still exists after this time, another container must
 * be sharing the network namespace, so the addresses stay allocated.
 */
const SHARED_AFTER_MS = 10_000;
const RETRY_MS = 15_000;

/**
 * The error codes of failed reattach attempts that do not raise a warning. These errors mean that
 * the container has exited again or that the router is still starting.
 */
const SILENT_ERRORS = new Set(['container-not-running', 'target-not-found', 'router-starting']);
const ADDRESS_TAKEN_ERRORS = new Set([
  ...['ipam-not-free', 'ipam-address-in-use', 'ipam-owned-by-peer'],
  // This code means that an ARP probe found the address in use. The codes above come from the
  // allocator.
  'address-in-use',
]);

export class WorkloadRegistry {
  readonly #hostState: WorkloadRegistryHostState;
  /** The entries by workload ID. The size is limited by the number of workloads on this host. */
  readonly #entries = new Map<string, WorkloadEntry>();
  #actions: WorkloadRegistryAction[] = [];

  constructor(stored: readonly StoredWorkload[], view: WorkloadRegistryHostState) {
    this.#hostState = view;
    for (const workload of stored) Object.assign(this.#getOrCreate(workload.id), workload);
  }

  /** Returns the entries that must be persisted across router restarts. */
  list(): readonly StoredWorkload[] {
    return this.#readAll()
      .filter(({ port, spec }) => port !== null || spec !== null)
      .map(toStored);
  }

  /** Returns the running workloads that have an interface on the bridge. */
  attachedWorkloads(): readonly StoredWorkload[] {
    return this.#readAll().filter(isAttached).map(toStored);
  }

  /** Returns a workload in any state, or null if it is unknown. */
  find(id: string): StoredWorkload | null {
    const entry = this.#read(id);
    return entry === undefined ? null : toStored(entry);
  }

  getSpec(id: string): AttachSpec | null {
    return this.#read(id)?.spec ?? null;
  }

  /** Returns whether the workload uses this host as its gateway. */
  usesHostGateway(id: string): boolean {
    return (this.#read(id)?.routes ?? []).length > 0;
  }

  /** Returns whether the workload is running and has an interface on the bridge. */
  isAttached(id: string): boolean {
    return isAttached(this.#read(id));
  }

  /** Returns a map from each bridge port name to the ID of its workload. */
  ports(): ReadonlyMap<string, string> {
    const ports = new Map<string, string>();
    for (const { id, port } of this.#readAll()) if (port) ports.set(port, id);
    return ports;
  }

  /** Returns whether a running workload's port is not among the host's interfaces. */
  hasLostPort(interfaces: ReadonlySet<string>): boolean {
    return this.#readAll().some((entry) => isAttached(entry) && !interfaces.has(entry.port ?? ''));
  }

  /** Whether a workload's state can change without a change to the bridge's ports. */
  get needsPolling(): boolean {
    return this.#readAll().some(
      (entry) => entry.attachError !== null || (entry.state !== 'stopped' && !isAttached(entry)),
    );
  }

  /** Returns whether the workload has exited but still holds its addresses in case it restarts. */
  isResting(id: string): boolean {
    return this.#read(id)?.state === 'resting';
  }

  isDetached(id: string): boolean {
    return this.#entries.get(id)?.isDetached === true;
  }

  /**
   * Returns whether the workload may be running. The result is true for a container whose engine is
   * unreachable, because its state is unknown.
   */
  mayRun(id: string): boolean {
    if (!isContainerId(id)) return this.#hostState.namespaceExists(id);
    return ['running', null].includes(this.#containerState(id));
  }

  /** Returns a warning for each container that is running without its addresses. */
  warnings(): readonly Problem[] {
    return [...this.#entries.values()]
      .filter(({ attachError }) => attachError !== null)
      .map(({ id, attachError }) =>
        OPERATION_FAILED.create(
          `workloads/reattach/${id}`,
          `failed to reattach restarted container ${id.slice(0, 12)}: ${attachError}`,
        ),
      );
  }

  /**
   * Initialises the registry at startup, and releases the addresses of workloads that exited while
   * the router was down.
   * @param addressOwners The bridge port of each workload that owns addresses, keyed by workload
   *   ID.
   * @param interfaces The names of the host's interfaces.
   */
  begin(
    addressOwners: ReadonlyMap<string, string | null>,
    interfaces: ReadonlySet<string>,
    nowMs: number,
  ): void {
    for (const [id, port] of addressOwners) this.expectWorkload(id, port ?? undefined);
    for (const entry of [...this.#entries.values()]) {
      const hasPort = entry.port !== null && interfaces.has(entry.port);
      // Forget a bridge port that no longer exists. A missing port does not prove that the workload
      // has exited, because a container may have restarted while the router was down.
      if (!hasPort) this.#update(entry, { port: null });
      if (hasPort || (addressOwners.has(entry.id) && this.mayRun(entry.id)))
        this.#update(entry, { state: 'running' });
      else this.#release(entry);
    }
    this.#retryMissing(nowMs);
  }

  /**
   * Marks a workload as running, so that its addresses and DNS names are released when it exits.
   * @param port The name of the workload's bridge port, or null if it has none. If omitted, the
   *   recorded name is unchanged.
   */
  expectWorkload(id: string, port?: string | null | undefined): void {
    const entry = this.#getOrCreate(id);
    if (port !== undefined && port !== entry.port) {
      // Another workload's entry may still have the same bridge port name, so clear it there. Port
      // names are derived from namespace inode numbers, which the kernel reuses immediately.
      for (const other of this.#entries.values())
        if (other.port === port) this.#update(other, { port: null });
      this.#update(entry, { port });
      this.#actions.push({ type: 'save' });
    }
    this.#update(entry, { state: 'running' });
    entry.mayHaveExited = false;
  }

  /**
   * Drops the names and settings of an earlier namespace with this ID, which may have been deleted
   * since the last liveness check. Call this before a workload gets its interface. A container
   * keeps its settings, because it is the same workload after a restart.
   */
  forgetPredecessor(id: string): void {
    const entry = this.#entries.get(id);
    if (entry === undefined || entry.spec === null || isContainerId(id)) return;
    this.#update(entry, { spec: null, routes: [] });
    this.#actions.push({ type: 'remove-names', id }, { type: 'save' });
  }

  /** Merges newly attached addresses and names into the workload's attach spec. */
  addSpec(id: string, given: AttachSpec): void {
    const entry = this.#getOrCreate(id);
    const before = entry.spec;
    entry.isDetached = false;
    // Keep the order, so that attaching with the same arguments again gives an equal spec.
    const merge = (key: 'anycastCidrs' | 'cidrsWithoutDns'): string[] =>
      union(before?.[key], given[key]).filter(
        (cidr) => given[key].includes(cidr) || !given.cidrs.includes(cidr),
      );
    const spec = {
      ...given,
      cidrs: union(before?.cidrs, given.cidrs),
      names: union(before?.names, given.names),
      anycastCidrs: merge('anycastCidrs'),
      cidrsWithoutDns: merge('cidrsWithoutDns'),
      hasStaticAddresses: given.hasStaticAddresses && before?.hasStaticAddresses !== false,
      hosts: mergeHosts(before?.hosts ?? null, given.hosts),
    };
    this.#update(entry, { spec });
    this.#actions.push({ type: 'save' });
  }

  /** Undoes `addSpec` after a refused attach. */
  restoreSpec(id: string, spec: AttachSpec): void {
    this.#update(this.#getOrCreate(id), { spec });
    this.#actions.push({ type: 'save' });
  }

  /** Records the routes for which the workload uses this host as its gateway. */
  setRoutes(id: string, routes: readonly GatewayRoute[]): void {
    const entry = this.#entries.get(id);
    if (entry === undefined) return;
    this.#update(entry, { routes });
    this.#actions.push({ type: 'save' });
  }

  /**
   * Records that addresses were removed from a workload.
   * @param isLast Whether its interface was removed too.
   */
  detach(id: string, cidrs: readonly string[], isLast: boolean): void {
    const entry = this.#entries.get(id);
    if (entry === undefined) return;
    this.#actions.push({ type: 'save' });
    if (isLast) this.#update(entry, { port: null, routes: [] });
    if (isLast && isContainerId(id) && !this.#hasEngine(entry)) this.#delete(entry);
    if (entry.spec === null) return;
    const left = isLast ? [] : entry.spec.cidrs.filter((cidr) => !cidrs.includes(cidr));
    entry.isDetached = left.length === 0;
    if (entry.isDetached) this.#update(entry, { spec: null, attachError: null });
    else this.#update(entry, { spec: { ...entry.spec, cidrs: left } });
  }

  /** Handles a container event from an engine. */
  handleContainer({ kind, id }: Pick<ContainerEvent, 'kind' | 'id'>, nowMs: number): void {
    if (kind !== 'started' && kind !== 'died' && kind !== 'destroyed') return;
    const entry = this.#entries.get(id);
    if (kind !== 'started') this.#actions.push({ type: 'ended', id });
    if (entry === undefined) return;
    this.#update(entry, { attachError: null });
    if (kind === 'died') {
      this.#update(entry, { state: 'resting' });
      entry.endedAtMs = nowMs;
      entry.portCountsAtMs = nowMs + SHARED_AFTER_MS;
      return;
    }
    entry.isDetached = false;
    if (kind === 'started') {
      this.#update(entry, { state: 'running' });
      entry.portCountsAtMs = nowMs;
      this.#attach(entry);
    } else {
      this.#update(entry, { spec: null });
      this.#release(entry);
    }
  }

  /**
   * Checks which workloads are still running, given the names of all host interfaces. Call this
   * soon after `hasLostPort`, and every few seconds while `needsPolling`.
   */
  handleLivenessCheck(interfaces: ReadonlySet<string>, nowMs: number): void {
    for (const entry of [...this.#entries.values()]) {
      if (entry.state === 'stopped') continue;
      if (nowMs >= entry.portCountsAtMs)
        this.#updateLiveness(entry, this.#isRunning(entry, interfaces), nowMs);
      if (entry.state !== 'resting' || nowMs - entry.endedAtMs <= GRACE_PERIOD_MS) continue;
      if (!this.#hasEngine(entry)) this.#update(entry, { spec: null });
      this.#release(entry);
    }
    this.#retryMissing(nowMs);
  }

  /**
   * Compares the registry with the container engines' current container lists, and handles any
   * starts, exits and removals that were missed.
   * @param present The current addresses of each attached workload, keyed by bridge port name.
   */
  handleListed(present: ReadonlyMap<string, readonly string[]>, nowMs: number): void {
    for (const entry of [...this.#entries.values()]) {
      const { id, spec } = entry;
      if (!isContainerId(id)) continue;
      if (entry.engine === null) this.#actions.push({ type: 'save' });
      entry.engine ??= this.#hostState.engineOf(id);
      const state = this.#containerState(id);
      const presentCidrs = present.get(entry.port ?? '');
      // No reachable engine lists this container, but its bridge port still exists. Keep the entry,
      // because the container probably belongs to an engine that is unreachable.
      if (state === 'gone' && entry.engine === null && presentCidrs !== undefined) continue;
      if (state === 'gone') this.handleContainer({ kind: 'destroyed', id }, nowMs);
      if (state === 'stopped' && entry.state === 'running') {
        this.handleContainer({ kind: 'died', id }, nowMs);
      }
      if (state !== 'running' || spec === null || entry.attaching !== 'no') continue;
      // The container is running. If it lacks any of its stored addresses, it must have restarted
      // unnoticed, so reattach it.
      if (spec.cidrs.every((cidr) => presentCidrs?.includes(cidr))) continue;
      this.#update(entry, { state: 'running' });
      this.#attach(entry);
    }
  }

  /**
   * Handles a successful `attach` action.
   * @param cidrs The resulting addresses, in the order in which they were requested.
   */
  handleAttached(id: string, cidrs: readonly string[], nowMs: number): void {
    const entry = this.#entries.get(id);
    if (entry === undefined) return;
    if (entry.spec !== null) {
      const { requestedAddresses } = entry;
      const { cidrsWithoutDns: unnamed, anycastCidrs } = entry.spec;
      const toArguments = (list: readonly string[]): readonly string[] =>
        entry.attaching === 'with-new-addresses' ? networksOf(list, anycastCidrs) : list;
      const args = toArguments(requestedAddresses);
      const named = new Set(
        toArguments(requestedAddresses.filter((cidr) => !unnamed.includes(cidr))),
      );
      const cidrsWithoutDns = cidrs.filter((_, index) => !named.has(args[index] ?? ''));
      // Keep any addresses that the user added with `weave attach` while the container was being
      // reattached.
      const added = entry.spec.cidrs.filter((cidr) => !requestedAddresses.includes(cidr));
      const spec = {
        ...entry.spec,
        cidrs: union(cidrs, added),
        cidrsWithoutDns: union(
          cidrsWithoutDns,
          added.filter((cidr) => unnamed.includes(cidr)),
        ),
      };
      this.#update(entry, { spec });
      this.#actions.push({ type: 'save' });
    }
    this.#update(entry, { attachError: null });
    this.#endAttach(entry, nowMs);
  }

  /**
   * Handles a failed `attach` action. The workload's attachment settings are kept, because a later
   * retry may succeed.
   */
  handleRefused(id: string, { code, text }: { code: string; text: string }, nowMs: number): void {
    const entry = this.#entries.get(id);
    if (entry === undefined) return;
    const isReplaceable =
      entry.spec?.hasStaticAddresses === false && entry.attaching === 'as-before';
    if (isReplaceable && ADDRESS_TAKEN_ERRORS.has(code)) {
      // The container's previous addresses were reallocated while it was stopped, so request new
      // addresses.
      entry.attaching = 'with-new-addresses';
      this.#requestAttach(entry);
      return;
    }
    // Only record the error if the workload still needs its addresses. It may have exited or been
    // detached while the attach was in progress.
    const isWanted = entry.spec !== null && entry.state === 'running';
    this.#update(entry, { attachError: isWanted && !SILENT_ERRORS.has(code) ? text : null });
    this.#endAttach(entry, nowMs);
  }

  /** Returns the next pending action, or null if there is none. */
  pollAction(): WorkloadRegistryAction | null {
    return this.#actions.shift() ?? null;
  }

  #read(id: string): WorkloadEntry | undefined {
    const entry = this.#entries.get(id);
    dependOn(entry ?? this);
    return entry;
  }

  #readAll(): WorkloadEntry[] {
    dependOn(this);
    return [...this.#entries.values()];
  }

  #update(entry: WorkloadEntry, changes: Partial<AnnouncedFields>): void {
    const keys = Object.keys(changes) as (keyof AnnouncedFields)[];
    if (keys.every((key) => entry[key] === changes[key])) return;
    Object.assign(entry, changes);
    for (const source of [entry, this]) announce(source);
  }

  #delete(entry: WorkloadEntry): void {
    this.#entries.delete(entry.id);
    for (const source of [entry, this]) announce(source);
  }

  #containerState(id: string): ContainerState | null {
    return this.#hostState.containerState(id, this.#entries.get(id)?.engine ?? null);
  }

  /**
   * Returns whether the router knows which container engine runs this container. Without a known
   * engine, the router receives no events when the container restarts or is removed.
   */
  #hasEngine(entry: WorkloadEntry): boolean {
    entry.engine ??= this.#hostState.engineOf(entry.id);
    return entry.engine !== null;
  }

  #getOrCreate(id: string): WorkloadEntry {
    const known = this.#entries.get(id);
    if (known !== undefined) {
      known.engine ??= this.#hostState.engineOf(id);
      return known;
    }
    const entry: WorkloadEntry = {
      id,
      port: null,
      engine: this.#hostState.engineOf(id),
      spec: null,
      state: 'running',
      routes: [],
      endedAtMs: 0,
      portCountsAtMs: 0,
      mayHaveExited: false,
      isDetached: false,
      attaching: 'no',
      needsReattach: false,
      requestedAddresses: [],
      attachError: null,
      retryAtMs: 0,
      stored: null,
    };
    this.#entries.set(id, entry);
    announce(this);
    return entry;
  }

  #isRunning(entry: WorkloadEntry, interfaces: ReadonlySet<string>): boolean {
    const { id, port } = entry;
    if (port === null) return this.mayRun(id);
    if (interfaces.has(port)) return true;
    // The bridge port is gone, so the workload only counts as running if its container engine says
    // that it is.
    if (!isContainerId(id) || this.#containerState(id) !== 'running') return false;
    // The container is running but its bridge port is gone, so forget the port's name. Otherwise,
    // if the container engine later became unreachable, the missing port would be mistaken for an
    // exit.
    this.#update(entry, { port: null });
    return true;
  }

  #updateLiveness(entry: WorkloadEntry, isRunning: boolean, nowMs: number): void {
    const wasDoubtful = entry.mayHaveExited;
    entry.mayHaveExited = !isRunning;
    if (isRunning) this.#update(entry, { state: 'running' });
    if (isRunning || entry.state === 'resting') return;
    // If the workload has no bridge port, wait for a second check before treating it as exited,
    // because the engine's start event may be delayed.
    if (entry.port === null && !wasDoubtful) return;
    this.#update(entry, { state: 'resting' });
    entry.endedAtMs = nowMs;
    this.#actions.push({ type: 'ended', id: entry.id });
  }

  #release(entry: WorkloadEntry): void {
    const { id, isDetached } = entry;
    // Keep the attach settings only for containers, which can be restarted. If a network namespace
    // is later created with the same name, it is a different workload.
    const spec = isContainerId(id) ? entry.spec : null;
    this.#update(entry, { state: 'stopped', port: null, routes: [], attachError: null });
    if (spec === null && !isDetached) this.#delete(entry);
    this.#actions.push({ type: 'release-addresses', id }, { type: 'save' });
  }

  #attach(entry: WorkloadEntry): void {
    if (entry.spec === null) return;
    entry.needsReattach = entry.attaching !== 'no';
    if (entry.needsReattach) return;
    entry.attaching = 'as-before';
    this.#requestAttach(entry);
  }

  #requestAttach(entry: WorkloadEntry): void {
    const { id, spec, attaching } = entry;
    if (spec === null) return;
    entry.requestedAddresses = spec.cidrs;
    const addresses =
      attaching === 'with-new-addresses' ? networksOf(spec.cidrs, spec.anycastCidrs) : spec.cidrs;
    this.#actions.push({ type: 'attach', id, addresses, spec });
  }

  #endAttach(entry: WorkloadEntry, nowMs: number): void {
    entry.attaching = 'no';
    entry.retryAtMs = nowMs + RETRY_MS;
    if (entry.needsReattach) this.#attach(entry);
  }

  #retryMissing(nowMs: number): void {
    for (const entry of this.#entries.values()) {
      const isDue =
        entry.attachError !== null && entry.attaching === 'no' && nowMs >= entry.retryAtMs;
      if (isDue) this.#attach(entry);
    }
  }
}

const isAttached = (entry: WorkloadEntry | undefined): boolean =>
  entry?.state === 'running' && entry.port !== null;

/** Returns the same frozen object until the entry changes, so that a save can reuse its text. */
function toStored(entry: WorkloadEntry): StoredWorkload {
  const { id, port, engine, spec, routes, stored: known } = entry;
  if (
    known?.port === port &&
    known.engine === engine &&
    known.spec === spec &&
    known.routes === routes
  )
    return known;
  entry.stored = Object.freeze({ id, port, engine, spec, routes });
  return entry.stored;
}

/** Returns the `net:` argument that requests an address in the same subnet. */
export const subnetArgument = (cidr: string): string =>
  `net:${formatCidr(networkOf(parseCidr(cidr)))}`;

/** Returns the arguments that request new addresses in the same subnets, except for `kept`. */
const networksOf = (cidrs: readonly string[], kept: readonly string[]): string[] => [
  ...new Set(
    cidrs.map((cidr) =>
      cidr.startsWith('net:') || kept.includes(cidr) ? cidr : subnetArgument(cidr),
    ),
  ),
];

const union = (a: readonly string[] = [], b: readonly string[]): string[] => [
  ...new Set([...a, ...b]),
];

function mergeHosts(a: EtcHostsSpec | null, b: EtcHostsSpec | null): EtcHostsSpec | null {
  if (a === null || b === null) return a ?? b;
  return { own: a.own || b.own, others: union(a.others, b.others) };
}
