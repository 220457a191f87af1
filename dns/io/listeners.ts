/**
 * Manages the DNS server's listening sockets. The server can listen on one address, on all of the
 * host's addresses, or on the addresses of the bridges that workloads and containers use. Each
 * address has its own UDP and TCP socket instead of a wildcard socket, so that responses are sent
 * from the address that was queried.
 */

import { readFileSync } from 'node:fs';
import { isDockerBridge } from '../../core/docker-bridges.js';
import { errorCode } from '../../core/errors.js';
import { ipBytes, parseIp } from '../../core/ip.js';
import { describeBindError } from '../../core/listen-address.js';
import type { Logger } from '../../core/log.js';
import { type LocalAddress, listHostInterfaceAddresses } from './served-networks.js';
import { type DnsTcpQueryHandler, listenForDnsOverTcp } from './tcp-listener.js';
import {
  type DnsSocketListener,
  type DnsUdpQueryHandler,
  listenForDnsOverUdp,
} from './udp-listener.js';

const UDP_SOCKET_TABLES = ['udp', 'udp6'].map((name) => `/proc/net/${name}`);

export interface DnsListenOptions {
  /**
   * The address to listen on. `0.0.0.0` means all IPv4 addresses, and null or `::` means all IPv4
   * and IPv6 addresses.
   */
  readonly host: string | null;
  readonly port: number;
  /**
   * The port to which clients send their DNS queries. If it differs from the listening port
   * (`port`), an nftables rule redirects the queries. The server then listens only on bridge and
   * loopback addresses.
   */
  readonly clientPort?: number;
  /** The overlay bridge's name, followed by any Docker bridges that have non-standard names. */
  readonly bridges?: readonly string[];
}

export interface DnsListenersDeps {
  readonly log: Logger;
  readonly onDatagram: DnsUdpQueryHandler;
  readonly onMessage: DnsTcpQueryHandler;
  readonly isServed: (client: string) => boolean;
}

/** Maximum number of addresses to listen on. Real hosts have a few dozen at most. */
const MAX_ADDRESSES = 128;
const LOOPBACK = '127.0.0.1';
const WILDCARDS: readonly (string | null)[] = [null, '0.0.0.0', '::'];

export class DnsListeners {
  readonly #options: DnsListenOptions;
  readonly #deps: DnsListenersDeps;
  /** Open listeners, keyed by address. The map holds at most MAX_ADDRESSES entries. */
  readonly #open = new Map<string, readonly DnsSocketListener[]>();
  /** The error code for each address that could not be bound. */
  #failed = new Map<string, string>();
  #refreshing: Promise<void> = Promise.resolve();
  #closed = false;

  constructor(options: DnsListenOptions, deps: DnsListenersDeps) {
    this.#options = options;
    this.#deps = deps;
  }

  /** The addresses that currently have listeners. */
  get addresses(): readonly string[] {
    return [...this.#open.keys()];
  }

  /**
   * The addresses that could not be bound, each with the reason. They are retried on every refresh.
   */
  get failures(): readonly string[] {
    const { port } = this.#options;
    return [...this.#failed].map(
      ([address, code]) => `${address} port ${port}: ${describeBindError(code)}`,
    );
  }

  get port(): number {
    return [...this.#open.values()][0]?.[0]?.port ?? this.#options.port;
  }

  /**
   * Opens and closes sockets to match the host's current addresses. Concurrent calls are
   * serialised.
   */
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

  /**
   * Returns the addresses to listen on. Docker bridges that already have another DNS server are
   * skipped.
   */
  #wanted(): readonly string[] {
    const { host, clientPort = 0, bridges: [overlay, ...docker] = [] } = this.#options;
    if (!this.#isWildcard) return [host as string];
    const addresses = listHostInterfaceAddresses().filter(({ isLinkLocal }) => !isLinkLocal);
    if (!this.#isOnBridges) {
      const chosen = addresses.filter(({ isIpv4 }) => isIpv4 || host !== '0.0.0.0');
      return chosen.map(({ address }) => address).slice(0, MAX_ADDRESSES);
    }
    const isTaken = portsInUse(clientPort);
    const isServed = ({ interfaceName: name, address, isIpv4 }: LocalAddress): boolean =>
      name === overlay ||
      // Also listen on loopback, so that processes on the host can query the server directly.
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

  async #listen(address: string): Promise<readonly DnsSocketListener[]> {
    const { onDatagram, onMessage, isServed, log } = this.#deps;
    const tcp = await listenForDnsOverTcp(address, this.#options.port, onMessage, isServed);
    try {
      const udp = await listenForDnsOverUdp(address, tcp.port, onDatagram, (error) => {
        log.warn('DNS socket failed; reopening it', { address, code: errorCode(error) });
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
 * Reads the kernel's UDP socket tables, and returns a function that tests whether `port` is taken
 * on a given IPv4 address. If a socket is bound to the wildcard address, the port is considered
 * taken on every address.
 *
 * The tables list addresses in hexadecimal and in host byte order, which is assumed to be
 * little-endian.
 * Source: proc_net(5).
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
