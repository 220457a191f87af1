/**
 * Follows the state of one network namespace: its interfaces, addresses, routes and nftables
 * ruleset. Nothing else in the router listens to the kernel for these, or polls for them.
 *
 * The monitor runs while it has a subscriber. At other times it caches nothing, and reports that
 * everything has changed.
 */
import { setTimeout as delay } from 'node:timers/promises';
import { isDeepStrictEqual } from 'node:util';
import { SysError } from '../../core/errors.ts';
import { announce, dependOn, untracked } from '../../core/facts.ts';
import { outsideRequests } from '../../core/io/commit-barrier.ts';
import { waitReadable } from './netlink-event-socket.ts';
import { NftablesEvents, type NftablesTableChange } from './nftables-events.ts';
import { readNftablesGeneration } from './nftables-listing.ts';
import { type RouteChange, RouteEvents } from './route-events.ts';
import { type InterfaceAddress, type NetlinkLink, RouteNetlink } from './rtnetlink.ts';

/**
 * - `interfaces`: any interface or address.
 * - `paths`: what decides where this host sends packets: routing rules, the routes that the filter
 *   passes, addresses, and interfaces other than workloads' ports.
 * - `sysctls`: the paths, and the `forwarding` and `rp_filter` settings of every interface.
 * - `ruleset`: every nftables table.
 *
 * Each topic is a fact (../../core/facts.ts).
 */
export type HostTopic = (typeof TOPICS)[number];
const TOPICS = ['interfaces', 'paths', 'sysctls', 'ruleset'] as const;

/**
 * How a caller reads the interfaces. By default, it depends on all of them, and each link for which
 * the kernel may omit an event is read again. That takes a netlink request for each such link.
 *
 * - `paths`: it depends only on that topic, because it ignores workloads' ports.
 * - `announced`: a link is read again only after an event. Indexes, names, masters and addresses
 *   are still current, but carrier and the other settings of a link that is down may not be.
 */
export type InterfaceView = 'paths' | 'announced';

export interface HostInterfaces {
  /** In the order of their indexes. */
  readonly links: readonly NetlinkLink[];
  readonly addresses: readonly InterfaceAddress[];
}

/** @param findLink Returns an interface as it was last read, or undefined. */
type RouteFilter = (
  change: RouteChange,
  findLink: (index: number) => NetlinkLink | undefined,
) => boolean;

/** @param changes The changed tables, or null if events were lost. */
type TableListener = (changes: readonly NftablesTableChange[] | null) => void;

/** A pending wait occupies a thread of the thread pool, and can delay the process's exit. */
const WAIT_MS = 60_000;
/** The pause after a socket could not be read. */
const RETRY_MS = 100;
/** Changes come in bursts, such as the steps of a container's start, which readers see as one. */
const BURST_MS = 50;
/** Listing all interfaces is faster than reading more than this many one by one. */
const MAX_SINGLE_READS = 64;

/**
 * Returns whether the kernel announces every change to a link in time. It does not for one that is
 * down, and it reports a change of carrier up to a second late, except on a veth.
 */
const isAnnounced = ({ kind, isUp, hasCarrier, peerNetnsId }: NetlinkLink): boolean =>
  kind === 'veth' && isUp && hasCarrier && peerNetnsId !== null;

export class HostMonitor {
  /** Selects the routes whose changes count. A routing daemon may change others all the time. */
  routeFilter: RouteFilter = () => true;
  readonly #enter: <T>(work: () => T) => T;
  readonly #listeners = new Map<() => void, HostTopic>();
  readonly #tableListeners = new Set<TableListener>();
  readonly #counts: Record<HostTopic, number> = {
    interfaces: 0,
    paths: 0,
    sysctls: 0,
    ruleset: 0,
  };
  readonly #unannounced = new Set<HostTopic>();
  readonly #unpublished = new Set<HostTopic>();
  #sockets: { readonly routes: RouteEvents; readonly tables: NftablesEvents } | null = null;
  #wait: Promise<void> = Promise.resolve();
  #links: Map<number, NetlinkLink> | null = null;
  readonly #staleLinks = new Set<number>();
  #addresses: readonly InterfaceAddress[] | null = null;
  /** The last result of `interfaces`, or null if a link has changed since. */
  #interfaces: HostInterfaces | null = null;
  #ruleset = { generation: -1, values: new Map<string, string>() };

  /** @param enter Runs a function inside the namespace. */
  constructor(enter: <T>(work: () => T) => T) {
    this.#enter = enter;
  }

  /**
   * Calls `listener` soon after each change, and never from within a call to this object. Returns a
   * function that unsubscribes.
   * @throws {SysError} If the sockets cannot be opened.
   */
  subscribe(topic: HostTopic, listener: () => void): () => Promise<void> {
    this.#open();
    this.#listeners.set(listener, topic);
    return () => this.#unsubscribe(this.#listeners.delete(listener));
  }

  /** Like `subscribe`, for changes to nftables. `dispatchTableChanges` calls the listener too. */
  subscribeToTables(listener: TableListener): () => Promise<void> {
    this.#open();
    this.#tableListeners.add(listener);
    return () => this.#unsubscribe(this.#tableListeners.delete(listener));
  }

  /** Returns a number that differs from the previous result if the topic has changed since. */
  changeCount(topic: HostTopic): number {
    dependOn(this, topic);
    if (this.#sockets === null) return ++this.#counts[topic];
    try {
      this.#readRouteEvents();
    } catch (error) {
      if (!(error instanceof SysError)) throw error;
      // Listeners are not told, because they would fail again immediately. `#listen` retries.
      [this.#links, this.#addresses] = [null, null];
      this.#raiseCounts();
    }
    return this.#counts[topic];
  }

  /**
   * Returns the interfaces as they are now. Its cost barely depends on the number of workloads.
   * The result keeps its identity until an interface or an address changes.
   * @throws {SysError} If a netlink request fails.
   */
  interfaces(view?: InterfaceView): HostInterfaces {
    dependOn(this, view === 'paths' ? view : 'interfaces');
    this.#readRouteEvents();
    const stale = this.#staleLinks;
    if (view !== 'announced')
      for (const link of this.#links?.values() ?? []) if (!isAnnounced(link)) stale.add(link.index);
    if (this.#links !== null && stale.size === 0 && this.#interfaces?.addresses === this.#addresses)
      return this.#interfaces;
    using netlink = this.#enter(() => new RouteNetlink());
    const links = this.#refreshLinks(netlink);
    const addresses = this.#addresses ?? netlink.addresses();
    if (this.#sockets !== null) [this.#links, this.#addresses] = [links, addresses];
    stale.clear();
    if (this.#interfaces?.addresses !== addresses)
      this.#interfaces = {
        links: [...links.values()].sort((a, b) => a.index - b.index),
        addresses,
      };
    return this.#interfaces;
  }

  /**
   * Returns the result of `read`, which is called again only after an nftables transaction.
   * @throws {SysError} If a netlink request fails.
   */
  readRuleset(key: string, read: () => string): string {
    if (this.#sockets === null) return this.#enter(read);
    // The generation is read first, so a transaction during `read` only causes another read.
    const generation = this.#enter(readNftablesGeneration);
    if (generation !== this.#ruleset.generation) this.#ruleset = { generation, values: new Map() };
    const value = this.#ruleset.values.get(key) ?? this.#enter(read);
    this.#ruleset.values.set(key, value);
    return value;
  }

  /** Announces the changes that have happened so far, without waiting for their burst to end. */
  announceChanges(): void {
    if (this.#sockets !== null) untracked(() => this.changeCount('ruleset'));
    this.#announceNoted();
  }

  #announceNoted(): void {
    const topics = [...this.#unannounced];
    this.#unannounced.clear();
    outsideRequests(() => {
      for (const topic of topics) announce(this, topic);
    });
  }

  /** Passes the changes to nftables that have happened so far to their listeners. */
  dispatchTableChanges(): void {
    const changes = this.#sockets?.tables.read();
    if (changes === undefined || changes?.length === 0) return;
    this.#noteChange('ruleset');
    for (const listener of [...this.#tableListeners]) listener(changes);
  }

  /**
   * Reads all interfaces again, and returns whether the kernel had changed one without an event.
   * @throws {SysError} If a netlink request fails.
   */
  sweep(): boolean {
    const count = this.changeCount('interfaces');
    const known = this.interfaces();
    [this.#links, this.#addresses] = [null, null];
    const isSame = isDeepStrictEqual(known, this.interfaces());
    if (isSame || count !== this.changeCount('interfaces')) return false;
    this.#noteChange('interfaces');
    return true;
  }

  #refreshLinks(netlink: RouteNetlink): Map<number, NetlinkLink> {
    const links = this.#links;
    const stale = this.#staleLinks;
    if (links === null || stale.size > MAX_SINGLE_READS) {
      this.#interfaces = null;
      return new Map(netlink.links().map((link) => [link.index, link]));
    }
    for (const index of stale) {
      const link = netlink.findLink(index);
      if (isDeepStrictEqual(link, links.get(index) ?? null)) continue;
      this.#interfaces = null;
      if (link === null) links.delete(index);
      else links.set(index, link);
    }
    return links;
  }

  #readRouteEvents(): void {
    const events = this.#sockets?.routes.read();
    if (events === null) this.#forgetInterfaces();
    const findLink = (index: number): NetlinkLink | undefined => this.#links?.get(index);
    for (const { subject, linkIndex, affectsPaths, routes } of events ?? []) {
      if (routes.length > 0 && !routes.some((each) => this.routeFilter(each, findLink))) continue;
      if (subject === 'address') this.#addresses = null;
      if (subject === 'link' && this.#links !== null) this.#staleLinks.add(linkIndex);
      if (this.#staleLinks.size > MAX_SINGLE_READS) this.#links = null;
      if (subject !== 'route') this.#noteChange(subject === 'sysctl' ? 'sysctls' : 'interfaces');
      if (affectsPaths) this.#noteChange('paths');
    }
  }

  #forgetInterfaces(): void {
    [this.#links, this.#addresses] = [null, null];
    for (const topic of ['interfaces', 'paths'] as const) this.#noteChange(topic);
  }

  #handleLostEvents(): void {
    this.#forgetInterfaces();
    this.#noteChange('ruleset');
    for (const listener of [...this.#tableListeners]) listener(null);
  }

  #noteChange(topic: HostTopic): void {
    if (this.#unpublished.size === 0) setImmediate(() => this.#publish());
    if (this.#unannounced.size === 0) setTimeout(() => this.#announceNoted(), BURST_MS).unref();
    for (const each of topic === 'paths' ? ([topic, 'sysctls'] as const) : [topic]) {
      this.#unannounced.add(each);
      this.#counts[each] += 1;
      this.#unpublished.add(each);
    }
  }

  #publish(): void {
    const due = [...this.#listeners].filter(([, topic]) => this.#unpublished.has(topic));
    this.#unpublished.clear();
    for (const [listener] of due) listener();
  }

  #open(): void {
    if (this.#sockets !== null) return;
    const routes = this.#enter(() => new RouteEvents());
    try {
      this.#sockets = { routes, tables: this.#enter(() => new NftablesEvents()) };
    } catch (error) {
      routes.socket.close();
      throw error;
    }
    this.#raiseCounts();
    // What has been read so far may have changed unnoticed.
    for (const topic of TOPICS) announce(this, topic);
    void this.#listen(this.#sockets);
  }

  #raiseCounts(): void {
    for (const topic of TOPICS) this.#counts[topic] += 1;
  }

  async #listen(sockets: { readonly routes: RouteEvents; readonly tables: NftablesEvents }) {
    const { routes, tables } = sockets;
    const wake = (): void => tables.wake();
    process.once('exit', wake);
    let hasFailed = false;
    while (this.#sockets === sockets) {
      // After a failure, the socket may still be readable, so retrying immediately would spin.
      this.#wait = hasFailed
        ? delay(RETRY_MS)
        : waitReadable([routes.socket, tables.socket], WAIT_MS);
      await this.#wait;
      try {
        if (hasFailed) this.#handleLostEvents();
        this.#readRouteEvents();
        this.dispatchTableChanges();
        hasFailed = false;
      } catch (error) {
        hasFailed = true;
        // The monitor outlives a faulty router, so it must not end with that router's error.
        if (!(error instanceof SysError)) void Promise.reject(error);
      }
    }
    process.off('exit', wake);
    for (const { socket } of [routes, tables]) socket.close();
  }

  async #unsubscribe(wasSubscribed: boolean): Promise<void> {
    if (!wasSubscribed || this.#listeners.size + this.#tableListeners.size > 0) return;
    this.#sockets?.tables.wake();
    [this.#sockets, this.#links, this.#addresses] = [null, null, null];
    this.#ruleset = { generation: -1, values: new Map() };
    await this.#wait;
  }
}

/** The monitor of the namespace in which this process runs. */
export const ownHostMonitor = new HostMonitor((work) => work());
