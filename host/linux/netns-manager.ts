/**
 * Finds, enters and inspects network namespaces, using procfs, /run/netns and `setns`.
 * Source: namespaces(7), ip-netns(8).
 */

import {
  closeSync,
  constants,
  fstatSync,
  openSync,
  readdirSync,
  readFileSync,
  statSync,
} from 'node:fs';
import { setTimeout as delay } from 'node:timers/promises';
import { errorCode, isResourceExhaustion, RequestError } from '../../lib/core/errors.ts';
import { dependOn } from '../../lib/core/facts.ts';
import { assertCanEnterNamespaces } from '../../lib/core/io/router-requirements.ts';
import { readOrNull, readTextOrNull } from '../../lib/core/io/tolerant-read.ts';
import { readIptablesLegacyFilter } from '../../lib/sys/iptables-legacy-filter.ts';
import { libc } from '../../lib/sys/libc.ts';
import { HostMonitor, ownHostMonitor } from '../../lib/sys/netlink/host-monitor.ts';
import { RouteNetlink, withRouteNetlink } from '../../lib/sys/netlink/rtnetlink.ts';
import { withNetns } from '../../lib/sys/netns.ts';
import { type KernelTableUsage, parseNeighbourOverflows } from './kernel-table-monitor.ts';

const NAMED_DIRS = ['/run/netns', '/var/run/netns'];
/**
 * Returns the directories that contain named namespaces. If the router runs in a container, it
 * reaches the host's /run/netns through `1/root` in the host's procfs.
 */
const namedDirsOf = (procPath: string): readonly string[] =>
  procPath === '/proc' ? NAMED_DIRS : [...NAMED_DIRS, `${procPath}/1/root/run/netns`];
/**
 * How long to wait for a new bridge port to start forwarding frames. The kernel may delay a carrier
 * change by up to a second. Source: linux/net/core/link_watch.c.
 */
const PORT_WAIT_MS = 1500;
const PORT_POLL_MS = 2;

/**
 * An open handle to a network namespace. It keeps the namespace alive, and is not affected by PID
 * reuse.
 */
export interface NetnsHandle extends Disposable {
  /**
   * A path for `setns` that is valid while the handle is open, or null for the router's own
   * namespace.
   */
  readonly path: string | null;
  /** The namespace's 32-bit inode number, which is unique among existing namespaces. */
  readonly inode: number;
  /** Closes the handle. Idempotent. */
  close(): void;
}

/**
 * Runs `work` inside the network namespace. `work` must be synchronous, because the calling thread
 * returns to its previous namespace as soon as `work` returns.
 */
export const runInsideNetns = <T>(netns: NetnsHandle, work: () => T): T =>
  netns.path === null ? work() : withNetns(netns.path, work);

/**
 * Calls `work` with a netlink socket in the namespace, and then closes the socket. `work` must be
 * synchronous.
 * @throws {SysError} If the socket cannot be opened.
 */
export function withNetlink<T>(netns: NetnsHandle, work: (netlink: RouteNetlink) => T): T {
  dependOn(monitorOf(netns), 'paths');
  using netlink = runInsideNetns(netns, () => new RouteNetlink());
  return work(netlink);
}

const monitors = new WeakMap<NetnsHandle, HostMonitor>();

/** Returns the monitor of a namespace. The handle must stay open while the monitor is used. */
export function monitorOf(netns: NetnsHandle): HostMonitor {
  if (netns.path === null) return ownHostMonitor;
  return monitors.getOrInsertComputed(
    netns,
    () => new HostMonitor((work) => runInsideNetns(netns, work)),
  );
}

export interface DiscoveredNetns {
  /** The namespace's name in /run/netns, or null if it is only reachable through a process. */
  readonly name: string | null;
  /** The namespace's name if it has one, and otherwise the PID of a process in it. */
  readonly target: string;
  readonly path: string;
  readonly inode: number;
}

/** The cumulative receive counters of each bridge port, sampled at time `atMs`. */
export interface PortTrafficCounters {
  readonly atMs: number;
  readonly ports: ReadonlyMap<string, { readonly frames: number; readonly bytes: number }>;
}

export type NetnsManager = ReturnType<typeof createNetnsManager>;

/** @param procPath The mount point of the host's /proc (`--proc-path`). */
export function createNetnsManager(procPath: string, hostNetnsPath?: string) {
  const namedDirs = namedDirsOf(procPath);
  const host = hostNetnsPath === undefined ? ownNetns() : openNetns(hostNetnsPath);
  return {
    /**
     * The host's network namespace, in which the router runs. Tests can substitute another
     * namespace.
     */
    host,
    /**
     * Opens the namespace at `path`. Resource exhaustion errors are rethrown unchanged (see
     * `isResourceExhaustion`).
     * @throws {WeaveError} `netns-not-found` or `netns-invalid`.
     */
    open: openNetns,
    /** Returns the path of a namespace created by `ip netns add`, or null if there is none. */
    findNamed(name: string): string | null {
      if (name === '' || name === '.' || name === '..' || name.includes('/')) return null;
      return (
        namedDirs.map((dir) => `${dir}/${name}`).find((path) => inodeOf(path) !== null) ?? null
      );
    },
    /** Returns the path of a process's network namespace, or null if there is no such process. */
    findProcess: (pid: number) => {
      const path = `${procPath}/${pid}/ns/net`;
      return inodeOf(path) === null ? null : path;
    },
    /** Returns the `ip netns` name of a namespace, or null if it has none. */
    nameOf(inode: number): string | null {
      for (const dir of namedDirs) {
        const name = entries(dir).find((entry) => inodeOf(`${dir}/${entry}`) === inode);
        if (name !== undefined) return name;
      }
      return null;
    },
    /**
     * Returns the full ID of a process's container, or null if it has none or that is ambiguous.
     */
    containerOf: (pid: number) => {
      // The router's own container, and any around it, are not workloads.
      const own = listContainerIds(`${procPath}/self/cgroup`);
      const ids = listContainerIds(`${procPath}/${pid}/cgroup`).filter((id) => !own.includes(id));
      // A second ID is a nested container, or a cgroup that a container named after another one.
      return ids.length === 1 ? (ids[0] as string) : null;
    },
    /**
     * Returns the namespace's ID (nsid) as seen from the host, or null if no ID is assigned. The ID
     * equals the `peerNetnsId` of host veths that lead into the namespace.
     */
    idOf: (netns: NetnsHandle) => runInsideNetns(host, () => idOf(netns)),
    /**
     * Returns every network namespace that is named in /run/netns or used by a process, without
     * duplicates. Throws if the host is out of file descriptors or memory.
     */
    list: (): readonly DiscoveredNetns[] => listNetns(namedDirs, procPath),
    /**
     * Sends gratuitous ARP requests for an interface's addresses, after waiting for its bridge port
     * to start forwarding.
     */
    async announceAddresses(netns: NetnsHandle, interfaceName: string): Promise<void> {
      const endMs = performance.now() + PORT_WAIT_MS;
      while (isComingUp(host, netns, interfaceName) && performance.now() < endMs) {
        await delay(PORT_POLL_MS);
      }
      withNetlink(netns, (netlink) => netlink.triggerGratuitousArp(netlink.link(interfaceName)));
    },
    /**
     * Asks the kernel to load a module through the host's modprobe. This has no effect without the
     * required privileges.
     */
    loadModule(name: string): void {
      // Looking up a non-existent interface makes the kernel try to load a module with that name.
      // Source: linux/net/core/dev_ioctl.c, `dev_load`.
      libc.ifNameToIndex(name);
    },
    /** Returns the receive counters of all interfaces. */
    readPortTraffic: (netns: NetnsHandle): PortTrafficCounters =>
      withNetlink(netns, (netlink) => ({
        atMs: performance.now(),
        ports: netlink.receiveCounters(),
      })),
    /** Returns whether any process is capturing packets on the interface. */
    hasPacketCapture: (netns: NetnsHandle, interfaceIndex: number) =>
      // Read from /proc/thread-self rather than /proc/self, because only the current thread has
      // entered the network namespace.
      runInsideNetns(netns, () => readFileSync('/proc/thread-self/net/packet', 'utf8'))
        .split('\n')
        .slice(1)
        .some((line) => Number(line.trim().split(/\s+/)[4]) === interfaceIndex),
    /** Returns the usage of the kernel's neighbour and conntrack tables. */
    readTableUsage: (netns: NetnsHandle) => runInsideNetns(netns, readTables),
    /**
     * Returns a summary of the iptables-legacy `filter` table, or null if it does not exist.
     * @throws {SysError} If the table cannot be read.
     */
    readIptablesLegacyFilter: (netns: NetnsHandle) =>
      runInsideNetns(netns, () =>
        readLegacyTables().includes('filter') ? readIptablesLegacyFilter() : null,
      ),
  };
}

/** Returns whether the interface or its bridge port has carrier but is not yet operational. */
function isComingUp(host: NetnsHandle, netns: NetnsHandle, interfaceName: string): boolean {
  const link = withNetlink(netns, (netlink) => netlink.link(interfaceName));
  const port = link.kind === 'veth' ? withNetlink(host, (all) => all.link(link.peerIndex)) : link;
  return [link, port].some(({ hasCarrier, isRunning }) => hasCarrier && !isRunning);
}

function readTables(): KernelTableUsage {
  const numberIn = (key: string): number | null => {
    const text = readTextOrNull(`/proc/sys/net/${key}`);
    return text === null ? null : Number(text);
  };
  const statistics = readTextOrNull('/proc/thread-self/net/stat/arp_cache');
  return {
    neighbourOverflows: statistics === null ? null : parseNeighbourOverflows(statistics),
    maxNeighbours: numberIn('ipv4/neigh/default/gc_thresh3'),
    connections: numberIn('netfilter/nf_conntrack_count'),
    maxConnections: numberIn('netfilter/nf_conntrack_max'),
  };
}

/**
 * Returns the names of the iptables-legacy tables. Returns an empty list if the /proc file that
 * lists them is missing or unreadable.
 */
function readLegacyTables(): string[] {
  return readTextOrNull('/proc/thread-self/net/ip_tables_names')?.split('\n') ?? [];
}

function ownNetns(): NetnsHandle {
  const inode = statSync('/proc/thread-self/ns/net').ino;
  return { path: null, inode, close: () => {}, [Symbol.dispose]: () => {} };
}

function openNetns(path: string): NetnsHandle {
  assertCanEnterNamespaces();
  let fd: number;
  try {
    // Open without blocking, because a user-supplied path could be a FIFO with no writer.
    fd = openSync(path, constants.O_RDONLY | constants.O_NONBLOCK);
  } catch (error) {
    if (isResourceExhaustion(error)) throw error;
    const text = `no network namespace at ${path} (${errorCode(error)})`;
    throw new RequestError('netns-not-found', text);
  }
  let isOpen = true;
  const handle: NetnsHandle = {
    // Use a path that goes through the open file descriptor. The original path could later refer to
    // a different namespace, for example if a PID is reused.
    path: `/proc/${process.pid}/fd/${fd}`,
    inode: fstatSync(fd).ino,
    close: () => {
      if (isOpen) closeSync(fd);
      isOpen = false;
    },
    [Symbol.dispose]: () => handle.close(),
  };
  try {
    withNetns(handle.path as string, () => {});
    return handle;
  } catch (error) {
    handle.close();
    if (isResourceExhaustion(error)) throw error;
    throw new RequestError('netns-invalid', `${path} is not a network namespace`);
  }
}

/** Returns the container IDs in a process's cgroup paths. Source: cgroups(7). */
function listContainerIds(cgroupFile: string): string[] {
  return [...new Set(readTextOrNull(cgroupFile)?.match(/[0-9a-f]{64}/g))];
}

/**
 * Returns the ID (nsid) of a namespace. Each namespace has its own IDs for the other namespaces, so
 * this function must be called from the host's namespace.
 */
function idOf(netns: NetnsHandle): number | null {
  if (netns.path === null) return null;
  using stack = new DisposableStack();
  const fd = stack.adopt(openSync(netns.path, constants.O_RDONLY), closeSync);
  return withRouteNetlink((netlink) => netlink.netnsId(fd));
}

/**
 * Compares two decimal strings, such as PIDs, in numeric order. `Intl.Collator` is not used because
 * it would add 15 ms to startup.
 */
const byNumber = (a: string, b: string): number => a.length - b.length || (a < b ? -1 : 1);

/** Lists all namespaces, identifying each by its name if it has one, and otherwise by a PID. */
function listNetns(namedDirs: readonly string[], procPath: string): DiscoveredNetns[] {
  const byInode = new Map<number, DiscoveredNetns>();
  const add = (name: string | null, target: string, path: string): void => {
    const inode = inodeOf(path);
    if (inode !== null && !byInode.has(inode)) byInode.set(inode, { name, target, path, inode });
  };
  for (const dir of namedDirs) {
    for (const name of entries(dir)) add(name, name, `${dir}/${name}`);
  }
  for (const pid of entries(procPath)) {
    if (/^\d+$/.test(pid)) add(null, pid, `${procPath}/${pid}/ns/net`);
  }
  return [...byInode.values()];
}

function entries(dir: string): string[] {
  try {
    return readdirSync(dir).sort(byNumber);
  } catch (error) {
    if (isResourceExhaustion(error)) throw error;
    return [];
  }
}

const inodeOf = (path: string): number | null => readOrNull(() => statSync(path).ino);
