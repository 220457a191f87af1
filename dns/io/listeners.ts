/**
 * Listens on one address, on all addresses of this host, or on those of the bridges by which
 * workloads and containers reach it. There is a UDP and a TCP socket per address rather than a
 * wildcard: answers then leave from the address that was queried.
 */

import { readFileSync } from 'node:fs';
import { isDockerBridge } from '../../core/docker-bridges.js';
import { errorCode } from '../../core/errors.js';
import { ipBytes, parseIp } from '../../core/ip.js';
import { whyTaken } from '../../core/listen-address.js';
import type { Logger } from '../../core/log.js';
import { type LocalAddress, localAddresses } from './served-networks.js';
import { listenTcp, type TcpHandler } from './tcp-listener.js';
import { type Listener, listenUdp, type UdpHandler } from './udp-listener.js';

const UDP_SOCKET_TABLES = ['udp', 'udp6'].map((name) => `/proc/net/${name}`);

export interface ListenOptions {
  /** `0.0.0.0`: all IPv4 addresses; null or `::`: all addresses of both families. */
  readonly host: string | null;
  readonly port: number;
  /** Where clients ask. If the packet filter leads them from there, only the bridges are served. */
  readonly clientPort?: number;
  /** Of the overlay, if there is one, and of Docker, unless they have the usual names. */
  readonly bridges?: readonly string[];
}

export interface ListenersModules {
  readonly log: Logger;
  readonly onDatagram: UdpHandler;
  readonly onMessage: TcpHandler;
  readonly isServed: (client: string) => boolean;
}

/** Addresses that we listen on at the same time; hosts have a few dozen at most. */
const MAX_ADDRESSES = 128;
const LOOPBACK = '127.0.0.1';
const WILDCARDS: readonly (string | null)[] = [null, '0.0.0.0', '::'];

export class Listeners {
  readonly #options: ListenOptions;
  readonly #modules: ListenersModules;
  /** By address. BOUNDED by MAX_ADDRESSES. */
  readonly #open = new Map<string, readonly Listener[]>();
  /** Addresses that we failed to listen on, with the error's code. */
  #failed = new Map<string, string>();
  #refreshing: Promise<void> = Promise.resolve();
  #closed = false;

  constructor(options: ListenOptions, modules: ListenersModules) {
    this.#options = options;
    this.#modules = modules;
  }

  /** Addresses that we listen on now. */
  get addresses(): readonly string[] {
    return [...this.#open.keys()];
  }

  /** Addresses that we failed to listen on, each with the reason. They are tried again. */
  get failures(): readonly string[] {
    const { port } = this.#options;
    return [...this.#failed].map(([address, code]) => `${address} port ${port}: ${whyTaken(code)}`);
  }

  get port(): number {
    return [...this.#open.values()][0]?.[0]?.port ?? this.#options.port;
  }

  /** Adapts the sockets to the addresses of this host. Calls may overlap. */
  refresh(): Promise<void> {
    this.#refreshing = this.#refreshing.then(() => this.#refresh());
    return this.#refreshing;
  }

  async close(): Promise<void> {
    this.#closed = true;
    await this.#refreshing;
    for (const address of [...this.#open.keys()]) await this.#closeAddress(address);
  }

  get #isWildcard(): boolean {
    return WILDCARDS.includes(this.#options.host);
  }

  get #isOnBridges(): boolean {
    const { port, clientPort = port } = this.#options;
    return clientPort !== port;
  }

  /** Of Docker's bridges, those are left out where another name server answers already. */
  #wanted(): readonly string[] {
    const { host, clientPort = 0, bridges: [overlay, ...docker] = [] } = this.#options;
    if (!this.#isWildcard) return [host as string];
    const addresses = localAddresses().filter(({ isLinkLocal }) => !isLinkLocal);
    if (!this.#isOnBridges) {
      const chosen = addresses.filter(({ isIpv4 }) => isIpv4 || host !== '0.0.0.0');
      return chosen.map(({ address }) => address).slice(0, MAX_ADDRESSES);
    }
    const isTaken = portsInUse(clientPort);
    const isServed = ({ interfaceName: name, address, isIpv4 }: LocalAddress): boolean =>
      name === overlay ||
      // For programs of this host, by the port itself.
      address === LOOPBACK ||
      (isIpv4 && isDockerBridge(name, docker) && (this.#open.has(address) || !isTaken(address)));
    return addresses
      .filter(isServed)
      .map(({ address }) => address)
      .slice(0, MAX_ADDRESSES);
  }

  async #refresh(): Promise<void> {
    if (this.#closed) return;
    const wanted = this.#wanted();
    for (const address of this.#open.keys()) {
      if (!wanted.includes(address)) await this.#closeAddress(address);
    }
    const failed = new Map<string, string>();
    for (const address of wanted.filter((one) => !this.#open.has(one))) {
      try {
        this.#open.set(address, await this.#listen(address));
      } catch (error) {
        failed.set(address, errorCode(error));
      }
    }
    this.#failed = failed;
  }

  async #listen(address: string): Promise<readonly Listener[]> {
    const { onDatagram, onMessage, isServed, log } = this.#modules;
    const tcp = await listenTcp(address, this.#options.port, onMessage, isServed);
    try {
      const udp = await listenUdp(address, tcp.port, onDatagram, (error) => {
        log.warn('dns socket failed; opening it again', { address, code: errorCode(error) });
        void this.#closeAddress(address);
      });
      return [tcp, udp];
    } catch (error) {
      await tcp.close();
      throw error;
    }
  }

  async #closeAddress(address: string): Promise<void> {
    const listeners = this.#open.get(address) ?? [];
    this.#open.delete(address);
    await Promise.all(listeners.map((listener) => listener.close()));
  }
}

/**
 * @returns whether a UDP socket receives what is sent to an IPv4 address and this port. Source:
 *   proc_net(5): addresses in hexadecimal, as they are in the memory of a little-endian machine.
 */
function portsInUse(port: number): (address: string) => boolean {
  const end = `:${port.toString(16).toUpperCase().padStart(4, '0')}`;
  const bound = UDP_SOCKET_TABLES.flatMap((file) => {
    try {
      return readFileSync(file, 'utf8').split('\n');
    } catch {
      return [];
    }
  }).flatMap((line) => {
    const local = line.trim().split(/\s+/)[1] ?? '';
    return local.endsWith(end) ? [local.slice(0, -end.length)] : [];
  });
  return (address) => {
    const hex = Buffer.from(ipBytes(parseIp(address)).reverse())
      .toString('hex')
      .toUpperCase();
    return bound.some((one) => /^0+$/.test(one) || one === hex);
  };
}
