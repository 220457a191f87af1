/**
 * The book of this host's workloads, one line each. Whether a workload runs is decided here alone:
 * its names, its addresses and its interface follow.
 *
 *   attached ─> running ── port gone, or its engine says so ──> resting: its names are gone
 *                  ▲                                              │
 *                  │ started again: gets what it had              │ 30 s, or container removed
 *                  └──────────── stopped: has no addresses <──────┘
 *
 * The line of a stopped container stays until its engine removes it. A state machine as in
 * docs/state-machines.md; book-runner.ts drives it. Source: docs/reference/ipam.md 13.
 */
import type { HostsWishes } from '../../api/workloads.js';
import { type ContainerState, isContainerId } from '../../core/containers.js';
import { formatCidr, networkOf, parseCidr } from '../../core/ip.js';
import type { ContainerEvent } from './engine-api.js';

/** How a workload was attached: a container gets the same at each start. */
export interface Wish {
  /** `a.b.c.d/n`; `net:a.b.c.d/n` or `net:default` for one that is still to be chosen. */
  readonly cidrs: readonly string[];
  /** The user chose the addresses: others would be useless. */
  readonly isExact: boolean;
  readonly multicastRoute: boolean;
  /** Other workloads have the same addresses on purpose. */
  readonly anycast: boolean;
  /** Given with `--name`. */
  readonly names: readonly string[];
  /** Those of `cidrs` without any name, not even the container's own. */
  readonly nameless: readonly string[];
  /** Its engine writes the file anew at each start. */
  readonly hosts: HostsWishes | null;
}

export const NO_WISH: Wish = {
  cidrs: [],
  isExact: false,
  multicastRoute: false,
  anycast: false,
  names: [],
  nameless: [],
  hosts: null,
};

/** A route of a workload through this host; wanted-configuration.ts chooses the gateway. */
export interface RouteOut {
  readonly destination: string;
  /** Address of this host; null: it has none beside the workload now. */
  readonly gateway: string | null;
}

/** A line as it is stored. */
export interface StoredWorkload {
  /** As the allocator files its addresses: a container's full id, or the name of a namespace. */
  readonly id: string;
  /** The end of its interface on the host; null: not known. */
  readonly port: string | null;
  /** Socket of a container's engine, which alone can tell that it is gone; null: not known. */
  readonly engine: string | null;
  readonly wish: Wish | null;
  readonly routes: readonly RouteOut[];
}

export type WorkloadBookAction =
  /** Its names go, and requests of it that wait for an address are cancelled. */
  | { readonly type: 'ended'; readonly id: string }
  | { readonly type: 'release-addresses'; readonly id: string }
  /** The caller answers with `handleAttached` or `handleRefused`. */
  | {
      readonly type: 'attach';
      readonly id: string;
      readonly addresses: readonly string[];
      readonly wish: Wish;
    }
  /** `list()` has changed. */
  | { readonly type: 'save' };

/** What the book asks the host, at any time. */
export interface WorkloadBookView {
  /** @param id the full container id. @returns null if its engine can't tell. */
  containerState(id: string, engine: string | null): ContainerState | null;
  /** @returns the socket of the engine that has a container now; null: none. */
  engineOf(id: string): string | null;
  /** @param target a name in /run/netns, the path of a namespace, or a process id. */
  namespaceExists(target: string): boolean;
}

interface Line {
  readonly id: string;
  port: string | null;
  engine: string | null;
  wish: Wish | null;
  routes: readonly RouteOut[];
  state: 'running' | 'resting' | 'stopped';
  /** When it ended. */
  endedAtMs: number;
  /** Its port is no sign of life before. */
  portCountsAtMs: number;
  /** At the last look it seemed to have ended. */
  isDoubtful: boolean;
  /** By `weave detach`, from all addresses, and it has not started anew since. */
  isDetached: boolean;
  attaching: 'no' | 'as-before' | 'anew';
  /** Of the wish, as the attach that is under way began. */
  asked: readonly string[];
  /** It has started once more meanwhile. */
  isBehind: boolean;
  /** Why it runs without its addresses; null: it has them. */
  fault: string | null;
  retryAtMs: number;
}

/** Addresses of what has ended wait for so long, in case it comes back. */
const REST_MS = 30_000;
/**
 * The kernel removes a namespace some seconds after its last process has ended. A port that stays
 * for longer belongs to other containers that share the namespace, and they keep its addresses.
 */
const SHARED_AFTER_MS = 10_000;
const RETRY_MS = 15_000;

/** Nobody needs to be told: it has ended again, or is looked for when the router is ready. */
const QUIET = new Set(['container-not-running', 'target-not-found', 'router-starting']);
const TAKEN = new Set([
  ...['ipam-not-free', 'ipam-address-in-use', 'ipam-owned-by-peer'],
  // Found out by asking for it; no allocator knows who has it.
  'address-in-use',
]);

export class WorkloadBook {
  readonly #view: WorkloadBookView;
  /** BOUNDED by the workloads of this host. */
  readonly #lines = new Map<string, Line>();
  #actions: WorkloadBookAction[] = [];

  constructor(stored: readonly StoredWorkload[], view: WorkloadBookView) {
    this.#view = view;
    for (const { id, port, engine, wish, routes } of stored) {
      Object.assign(this.#lineOf(id), { port, engine, wish, routes });
    }
  }

  /** Lines that must outlive the router. */
  list(): readonly StoredWorkload[] {
    return [...this.#lines.values()]
      .filter(({ port, wish }) => port !== null || wish !== null)
      .map(({ id, port, engine, wish, routes }) => ({ id, port, engine, wish, routes }));
  }

  /** Those that run, with an interface on the bridge. */
  attached(): readonly StoredWorkload[] {
    return this.list().filter(({ id }) => this.isAttached(id));
  }

  wishOf(id: string): Wish | null {
    return this.#lines.get(id)?.wish ?? null;
  }

  /** It reaches other networks through this host. */
  isLed(id: string): boolean {
    return (this.#lines.get(id)?.routes ?? []).length > 0;
  }

  /** It runs, with an interface on the bridge. */
  isAttached(id: string): boolean {
    const line = this.#lines.get(id);
    return line?.state === 'running' && line.port !== null;
  }

  /** Identifiers of workloads by the names of their ports. */
  ports(): ReadonlyMap<string, string> {
    return new Map([...this.#lines.values()].flatMap(({ id, port }) => (port ? [[port, id]] : [])));
  }

  /** It has ended and may come back. */
  isResting(id: string): boolean {
    return this.#lines.get(id)?.state === 'resting';
  }

  isDetached(id: string): boolean {
    return this.#lines.get(id)?.isDetached === true;
  }

  /** @returns false if the identifier is certainly not that of a running workload. */
  mayRun(id: string): boolean {
    if (!isContainerId(id)) return this.#view.namespaceExists(id);
    return ['running', null].includes(this.#containerState(id));
  }

  /** One sentence for each container that runs without its addresses. */
  faults(): readonly string[] {
    return [...this.#lines.values()]
      .filter(({ fault }) => fault !== null)
      .map(
        ({ id, fault }) =>
          `the container ${id.slice(0, 12)} has restarted without its addresses on the ` +
          `overlay, which is tried again: ${fault}`,
      );
  }

  /**
   * At the start. What ended while no router ran has no names and addresses any more.
   * @param holders identifiers of workloads that have addresses, with their ports.
   * @param interfaces names of the host's interfaces.
   */
  begin(
    holders: ReadonlyMap<string, string | null>,
    interfaces: ReadonlySet<string>,
    nowMs: number,
  ): void {
    for (const [id, port] of holders) this.expect(id, port ?? undefined);
    for (const line of [...this.#lines.values()]) {
      const hasPort = line.port !== null && interfaces.has(line.port);
      // A container may have started anew, and its engine may not answer yet.
      if (!hasPort) line.port = null;
      if (hasPort || (holders.has(line.id) && this.mayRun(line.id))) line.state = 'running';
      else this.#release(line);
    }
    this.#retryMissing(nowMs);
  }

  /**
   * Whoever gets an address or a name has a line from now on, and loses them when it ends.
   * @param port null: it has none now; as before unless given.
   */
  expect(id: string, port?: string | null | undefined): void {
    const line = this.#lineOf(id);
    if (port !== undefined && port !== line.port) {
      // Ports are named after namespaces, whose numbers the kernel gives again at once.
      for (const other of this.#lines.values()) if (other.port === port) other.port = null;
      line.port = port;
      this.#actions.push({ type: 'save' });
    }
    line.state = 'running';
    line.isDoubtful = false;
  }

  /** A workload was given something, besides what it has. */
  wish(id: string, given: Wish): void {
    const line = this.#lineOf(id);
    const before = line.wish;
    line.isDetached = false;
    line.wish = {
      ...given,
      cidrs: union(before?.cidrs, given.cidrs),
      names: union(before?.names, given.names),
      nameless: [
        ...(before?.nameless ?? []).filter((cidr) => !given.cidrs.includes(cidr)),
        ...given.nameless,
      ],
      isExact: given.isExact && before?.isExact !== false,
      hosts: bothOf(before?.hosts ?? null, given.hosts),
    };
    this.#actions.push({ type: 'save' });
  }

  /** Its interface has these routes through this host now. */
  lead(id: string, routes: readonly RouteOut[]): void {
    const line = this.#lines.get(id);
    if (line === undefined) return;
    line.routes = routes;
    this.#actions.push({ type: 'save' });
  }

  /** @param cidrs removed from the workload. @param isLast its interface has gone with them. */
  detach(id: string, cidrs: readonly string[], isLast: boolean): void {
    const line = this.#lines.get(id);
    if (line === undefined) return;
    this.#actions.push({ type: 'save' });
    if (isLast) Object.assign(line, { port: null, routes: [] });
    if (isLast && isContainerId(id) && !this.#hasEngine(line)) this.#lines.delete(id);
    if (line.wish === null) return;
    const left = isLast ? [] : line.wish.cidrs.filter((cidr) => !cidrs.includes(cidr));
    line.isDetached = left.length === 0;
    line.wish = line.isDetached ? null : { ...line.wish, cidrs: left };
    if (line.isDetached) line.fault = null;
  }

  /** An engine reports the start or the end of a container. */
  handleContainer({ kind, id }: Pick<ContainerEvent, 'kind' | 'id'>, nowMs: number): void {
    if (kind === 'renamed' || kind === 'created') return;
    const line = this.#lines.get(id);
    if (kind !== 'started') this.#actions.push({ type: 'ended', id });
    if (line === undefined) return;
    line.fault = null;
    if (kind === 'died') {
      line.state = 'resting';
      line.endedAtMs = nowMs;
      line.portCountsAtMs = nowMs + SHARED_AFTER_MS;
      return;
    }
    line.isDetached = false;
    if (kind === 'started') {
      line.state = 'running';
      line.portCountsAtMs = nowMs;
      this.#attach(line);
    } else {
      line.wish = null;
      this.#release(line);
    }
  }

  /** To be called every few seconds. @param interfaces names of all interfaces of the host. */
  handleInterfaces(interfaces: ReadonlySet<string>, nowMs: number): void {
    for (const line of [...this.#lines.values()]) {
      if (line.state === 'stopped') continue;
      if (nowMs >= line.portCountsAtMs) this.#judge(line, this.#runs(line, interfaces), nowMs);
      if (line.state !== 'resting' || nowMs - line.endedAtMs <= REST_MS) continue;
      if (!this.#hasEngine(line)) line.wish = null;
      this.#release(line);
    }
    this.#retryMissing(nowMs);
  }

  /**
   * An engine was reached, perhaps after a time without events.
   * @param present addresses of workloads, `a.b.c.d/n`, by their ports.
   */
  handleListed(present: ReadonlyMap<string, readonly string[]>, nowMs: number): void {
    for (const line of [...this.#lines.values()]) {
      const { id, wish } = line;
      if (!isContainerId(id)) continue;
      if (line.engine === null) this.#actions.push({ type: 'save' });
      line.engine ??= this.#view.engineOf(id);
      const state = this.#containerState(id);
      const own = present.get(line.port ?? '');
      // If it is here, an engine that is away has it.
      if (state === 'gone' && line.engine === null && own !== undefined) continue;
      if (state === 'gone') this.handleContainer({ kind: 'destroyed', id }, nowMs);
      if (state === 'stopped' && line.state === 'running') {
        this.handleContainer({ kind: 'died', id }, nowMs);
      }
      if (state !== 'running' || wish === null || line.attaching !== 'no') continue;
      // Another workload may have its address by now.
      if (wish.cidrs.every((cidr) => own?.includes(cidr))) continue;
      line.state = 'running';
      this.#attach(line);
    }
  }

  /** An `attach` has succeeded. @param cidrs in the order of the addresses that were asked for. */
  handleAttached(id: string, cidrs: readonly string[], nowMs: number): void {
    const line = this.#lines.get(id);
    if (line === undefined) return;
    if (line.wish !== null) {
      const { asked } = line;
      const { nameless: unnamed } = line.wish;
      const wordsFor = line.attaching === 'anew' ? networksOf : (same: readonly string[]) => same;
      const words = wordsFor(asked);
      const named = new Set(wordsFor(asked.filter((cidr) => !unnamed.includes(cidr))));
      const nameless = cidrs.filter((_, index) => !named.has(words[index] ?? ''));
      // The user may have attached it to more addresses meanwhile.
      const added = line.wish.cidrs.filter((cidr) => !asked.includes(cidr));
      line.wish = {
        ...line.wish,
        cidrs: union(cidrs, added),
        nameless: union(
          nameless,
          added.filter((cidr) => unnamed.includes(cidr)),
        ),
      };
      this.#actions.push({ type: 'save' });
    }
    line.fault = null;
    this.#endAttach(line, nowMs);
  }

  /** An `attach` has failed. What was to be attached stays: others may leave, or peers may come. */
  handleRefused(id: string, { code, text }: { code: string; text: string }, nowMs: number): void {
    const line = this.#lines.get(id);
    if (line === undefined) return;
    const isReplaceable = line.wish?.isExact === false && line.attaching === 'as-before';
    if (isReplaceable && TAKEN.has(code)) {
      // It was stopped for so long that others have its addresses: it gets new ones.
      line.attaching = 'anew';
      this.#askToAttach(line);
      return;
    }
    // It may have been detached, or have ended, while it waited for an address.
    const isWanted = line.wish !== null && line.state === 'running';
    line.fault = isWanted && !QUIET.has(code) ? text : null;
    this.#endAttach(line, nowMs);
  }

  /** @returns what is to be done next, in this order; null: nothing. */
  pollAction(): WorkloadBookAction | null {
    return this.#actions.shift() ?? null;
  }

  #containerState(id: string): ContainerState | null {
    return this.#view.containerState(id, this.#lines.get(id)?.engine ?? null);
  }

  /** Else nobody starts the container again, or would tell that it is gone. */
  #hasEngine(line: Line): boolean {
    line.engine ??= this.#view.engineOf(line.id);
    return line.engine !== null;
  }

  #lineOf(id: string): Line {
    const known = this.#lines.get(id);
    if (known !== undefined) {
      known.engine ??= this.#view.engineOf(id);
      return known;
    }
    const line: Line = {
      id,
      port: null,
      engine: this.#view.engineOf(id),
      wish: null,
      state: 'running',
      routes: [],
      endedAtMs: 0,
      portCountsAtMs: 0,
      isDoubtful: false,
      isDetached: false,
      attaching: 'no',
      isBehind: false,
      asked: [],
      fault: null,
      retryAtMs: 0,
    };
    this.#lines.set(id, line);
    return line;
  }

  #runs(line: Line, interfaces: ReadonlySet<string>): boolean {
    const { id, port } = line;
    if (port === null) return this.mayRun(id);
    if (interfaces.has(port)) return true;
    // A running container gets its interface back. Without an engine there is no sign that it runs.
    if (!isContainerId(id) || this.#containerState(id) !== 'running') return false;
    // It has lost this one only, and still runs if its engine falls silent.
    line.port = null;
    return true;
  }

  #judge(line: Line, runs: boolean, nowMs: number): void {
    const wasDoubtful = line.isDoubtful;
    line.isDoubtful = !runs;
    if (runs) line.state = 'running';
    if (runs || line.state === 'resting') return;
    // Without a port, news of its start may come a moment late.
    if (line.port === null && !wasDoubtful) return;
    line.state = 'resting';
    line.endedAtMs = nowMs;
    this.#actions.push({ type: 'ended', id: line.id });
  }

  #release(line: Line): void {
    const { id, isDetached } = line;
    // Another namespace of that name is another workload.
    const wish = isContainerId(id) ? line.wish : null;
    line.state = 'stopped';
    line.port = null;
    line.routes = [];
    line.fault = null;
    if (wish === null && !isDetached) this.#lines.delete(id);
    this.#actions.push({ type: 'release-addresses', id }, { type: 'save' });
  }

  #attach(line: Line): void {
    if (line.wish === null) return;
    line.isBehind = line.attaching !== 'no';
    if (line.isBehind) return;
    line.attaching = 'as-before';
    this.#askToAttach(line);
  }

  #askToAttach(line: Line): void {
    const { id, wish, attaching } = line;
    if (wish === null) return;
    line.asked = wish.cidrs;
    const addresses = attaching === 'anew' ? networksOf(wish.cidrs) : wish.cidrs;
    this.#actions.push({ type: 'attach', id, addresses, wish });
  }

  #endAttach(line: Line, nowMs: number): void {
    line.attaching = 'no';
    line.retryAtMs = nowMs + RETRY_MS;
    if (line.isBehind) this.#attach(line);
  }

  #retryMissing(nowMs: number): void {
    for (const line of this.#lines.values()) {
      const isDue = line.fault !== null && line.attaching === 'no' && nowMs >= line.retryAtMs;
      if (isDue) this.#attach(line);
    }
  }
}

const networksOf = (cidrs: readonly string[]): string[] => [
  ...new Set(
    cidrs.map((cidr) =>
      cidr.startsWith('net:') ? cidr : `net:${formatCidr(networkOf(parseCidr(cidr)))}`,
    ),
  ),
];

const union = (a: readonly string[] = [], b: readonly string[]): string[] => [
  ...new Set([...a, ...b]),
];

function bothOf(a: HostsWishes | null, b: HostsWishes | null): HostsWishes | null {
  if (a === null || b === null) return a ?? b;
  return { own: a.own || b.own, others: union(a.others, b.others) };
}
