/**
 * Finds the sockets that listen on published ports, and recognises the userland proxies among them.
 * Such a proxy hides each client behind a private address, which a service may trust.
 */
import { readdirSync, readlinkSync } from 'node:fs';
import type { HostContext } from '../../host/context.ts';
import { type NetnsHandle, runInsideNetns } from '../../host/linux/netns-manager.ts';
import { announce, dependOn, derive, type Fact } from '../../lib/core/facts.ts';
import { readListeningSockets } from '../../lib/core/io/socket-table.ts';
import { readOrNull, readTextOrNull } from '../../lib/core/io/tolerant-read.ts';
import { type Family, type Ip, ipFamily } from '../../lib/core/ip.ts';
import type { Ports } from './publication.ts';

/**
 * Docker's proxy gets only the clients for which Docker has no NAT rule. The proxy of a rootless
 * engine gets all of them.
 */
export type ProxyKind = 'docker-proxy' | 'rootless-proxy';

export interface Listener {
  readonly protocol: Ports['protocol'];
  readonly port: number;
  readonly address: Ip;
  readonly inode: number;
  readonly proxy: ProxyKind | null;
}

/** The proxies by the name of their program. Podman's is `rootlessport`. */
const PROXIES = new Map<string, ProxyKind>([
  ['docker-proxy', 'docker-proxy'],
  ['rootlesskit', 'rootless-proxy'],
  ['rootlessport', 'rootless-proxy'],
  ['containers-rootlessport', 'rootless-proxy'],
]);
/** A proxy is blocked at most this long after it has started. */
const SCAN_INTERVAL_MS = 5_000;
/** Docker opens a socket before it starts the proxy, so a new socket's owner can still change. */
const OWNER_SETTLE_MS = 10_000;

export const isOnPorts = (
  { protocol, port }: Pick<Listener, 'protocol' | 'port'>,
  ports: Ports,
): boolean => protocol === ports.protocol && ports.first <= port && port <= ports.last;

/**
 * Returns the listeners that get the packets for an address. The socket table does not show
 * `IPV6_V6ONLY`, so `[::]` is taken to accept IPv4 on each port that has no IPv4 socket.
 */
export function selectListenersFor(listeners: readonly Listener[], address: Ip): Listener[] {
  const wildcards: Record<Family, string> = { 4: '0.0.0.0', 6: '::' };
  const own = listeners.filter((each) =>
    [address, wildcards[ipFamily(address)]].includes(each.address),
  );
  const isDualStack = (each: Listener): boolean =>
    each.address === '::' &&
    !own.some(({ protocol, port }) => protocol === each.protocol && port === each.port);
  return [...own, ...listeners.filter(isDualStack)];
}

/** Lists a namespace's listeners on some ports, without looking for proxies. */
export function readListeners(netns: NetnsHandle, wanted: readonly Ports[]): Listener[] {
  return [...new Set(wanted.map(({ protocol }) => protocol))].flatMap((protocol) =>
    runInsideNetns(netns, () => readListeningSockets(protocol))
      .map(({ localPort: port, localIp, inode }) => ({
        ...{ protocol, port, inode },
        address: localIp(),
        proxy: null,
      }))
      .filter((listener) => wanted.some((ports) => isOnPorts(listener, ports))),
  );
}

/** Follows the host's listeners, and reads all of /proc only while one of them is new. */
export class HostListeners {
  /** The listeners on the wanted ports, as of the last scan. */
  readonly found: Fact<readonly Listener[]>;
  /** The sockets of the last scan, by inode. */
  #owners = new Map<number, { readonly sinceMs: number; readonly proxy: ProxyKind | null }>();

  constructor({ env, scope, hostDeps }: HostContext, wanted: Fact<readonly Ports[]>) {
    this.found = derive(() => {
      dependOn(this);
      return this.#findProxies(readListeners(hostDeps.netns.host, wanted.value), env.clock.nowMs());
    });
    // The kernel does not announce new sockets.
    const [name, isNeeded] = ['the listeners on published ports', () => wanted.value.length > 0];
    const stop = env.scheduler.everyWhile(isNeeded, SCAN_INTERVAL_MS, name, () => this.rescan());
    scope.add('listeners', stop);
  }

  rescan(): void {
    announce(this);
  }

  #findProxies(sockets: readonly Listener[], nowMs: number): Listener[] {
    const sinceMs = (inode: number): number => this.#owners.get(inode)?.sinceMs ?? nowMs;
    const hasNew = sockets.some(({ inode }) => nowMs - sinceMs(inode) < OWNER_SETTLE_MS);
    const proxies = hasNew ? findProxySockets() : null;
    const found = sockets.map((socket) => ({
      ...socket,
      proxy: (proxies ? proxies.get(socket.inode) : this.#owners.get(socket.inode)?.proxy) ?? null,
    }));
    this.#owners = new Map(
      found.map(({ inode, proxy }) => [inode, { sinceMs: sinceMs(inode), proxy }]),
    );
    return found;
  }
}

/** Returns the sockets of all proxies, by inode. A process may exit while it is being read. */
function findProxySockets(): Map<number, ProxyKind> {
  const sockets = new Map<number, ProxyKind>();
  for (const pid of readdirSync('/proc').filter((name) => /^\d+$/.test(name))) {
    const [program = ''] = (readTextOrNull(`/proc/${pid}/cmdline`) ?? '').split('\0', 1);
    const kind = PROXIES.get(program.slice(program.lastIndexOf('/') + 1));
    if (kind !== undefined) for (const inode of listOpenInodes(pid)) sockets.set(inode, kind);
  }
  return sockets;
}

/**
 * The router's capabilities do not open another user's `fd` directory. From Linux 5.14 on, they
 * open `fdinfo`, which then has the inode too. Source: proc_pid_fdinfo(5).
 */
function listOpenInodes(pid: string): number[] {
  return (readOrNull(() => readdirSync(`/proc/${pid}/fdinfo`)) ?? []).flatMap((fd) => {
    const text =
      readOrNull(() => readlinkSync(`/proc/${pid}/fd/${fd}`)) ??
      readTextOrNull(`/proc/${pid}/fdinfo/${fd}`);
    const [, inode] = /^(?:socket:\[|ino:\s+)(\d+)/m.exec(text ?? '') ?? [];
    return inode === undefined ? [] : Number(inode);
  });
}
