/**
 * Manages the DNS server's listening sockets. The server can listen on one address, on all of the
 * host's addresses, or on the addresses of the bridges that workloads and containers use. Each
 * address has its own UDP and TCP socket instead of a wildcard socket, so that responses are sent
 * from the address that was queried.
 *
 * If nftables redirects the clients' queries, the listening port makes no difference to them. The
 * server then also listens on a fallback port for as long as another program has the usual one.
 */

import { isDockerBridge } from '../../lib/core/containers.ts';
import { errorCode } from '../../lib/core/errors.ts';
import { announce, dependOn } from '../../lib/core/facts.ts';
import { readOrNull } from '../../lib/core/io/tolerant-read.ts';
import { describeBindError } from '../../lib/core/listen-address.ts';
import type { Logger } from '../../lib/core/log.ts';
import { PortListenerReader } from '../../lib/sys/netlink/port-listeners.ts';
import { type LocalAddress, listHostInterfaceAddresses } from './client-allowlist.ts';
import { type DnsTcpQueryHandler, listenForDnsOverTcp } from './tcp-listener.ts';
import {
  type DnsSocketListener,
  type DnsUdpQueryHandler,
  listenForDnsOverUdp,
} from './udp-listener.ts';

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
  readonly onUdpQuery: DnsUdpQueryHandler;
  readonly onTcpQuery: DnsTcpQueryHandler;
  readonly isClientAllowed: (client: string) => boolean;
}

/** Maximum number of addresses to listen on. Real hosts have a few dozen at most. */
const MAX_ADDRESSES = 128;
/**
 * The fallback ports, as offsets from the configured port. They are fixed, so that a firewall rule
 * for one of them still applies after a reboot.
 */
const FALLBACK_PORT_OFFSETS = [10_000, 20_000];
const LOOPBACK = '127.0.0.1';
const WILDCARDS: readonly (string | null)[] = [null, '0.0.0.0', '::'];

interface BoundAddress {
  readonly address: string;
  /** The requested port, which is 0 if the kernel chose one. */
  readonly port: number;
  readonly sockets: readonly DnsSocketListener[];
}

export class DnsListeners {
  readonly #options: DnsListenOptions;
  readonly #deps: DnsListenersDeps;
  /** The open sockets. The set holds at most MAX_ADDRESSES entries for each port. */
  readonly #boundAddresses = new Set<BoundAddress>();
  /** The port that serves clients: the configured port, or a fallback port. */
  #activePort: number;
  /** The error code for each address that could not be bound on the active port. */
  #bindErrorByAddress = new Map<string, string>();
  #pendingRefresh: Promise<void> = Promise.resolve();
  /** The host's addresses at the last refresh, or null if the next one may have work anyway. */
  #settledFor: readonly LocalAddress[] | null = null;
  #isClosed = false;

  constructor(options: DnsListenOptions, deps: DnsListenersDeps) {
    this.#options = options;
    this.#deps = deps;
    this.#activePort = options.port;
  }

  /** The addresses that currently have listeners. */
  get addresses(): readonly string[] {
    return this.#bindingsOn(this.#activePort).map(({ address }) => address);
  }

  /**
   * The addresses that could not be bound, each with the reason. They are retried on every refresh.
   */
  get failures(): readonly string[] {
    const port = this.#activePort;
    const failures = [...this.#bindErrorByAddress].map(
      ([address, code]) => `${address} port ${port}: ${describeBindError(code)}`,
    );
    if (port === this.#options.port) return failures;
    const moved = `port ${this.#options.port}, which another program uses; workloads are served on port ${port}, but resolvers that forward to the usual port get no answers until that program is stopped`;
    return [moved, ...failures];
  }

  /** The port on which all of `addresses` are served. */
  get port(): number {
    return this.#bindingsOn(this.#activePort)[0]?.sockets[0]?.port ?? this.#activePort;
  }

  #bindingsOn(port: number): readonly BoundAddress[] {
    dependOn(this);
    return [...this.#boundAddresses].filter((binding) => binding.port === port);
  }

  /**
   * Opens and closes sockets to match the host's current addresses. Concurrent calls are
   * serialised.
   */
  refresh(): Promise<void> {
    if (this.#settledFor === listHostInterfaceAddresses()) return this.#pendingRefresh;
    this.#pendingRefresh = this.#pendingRefresh.then(() => this.#refresh());
    return this.#pendingRefresh;
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    await this.#pendingRefresh;
    for (const binding of [...this.#boundAddresses]) await this.#unbind(binding);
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
  #wantedAddresses(): readonly string[] {
    const { host, clientPort = 0, bridges: [overlay, ...docker] = [] } = this.#options;
    if (!this.#isWildcard) return [host as string];
    const addresses = listHostInterfaceAddresses().filter(({ isLinkLocal }) => !isLinkLocal);
    if (!this.#isOnBridges) {
      const chosen = addresses.filter(({ isIpv4 }) => isIpv4 || host !== '0.0.0.0');
      return chosen.map(({ address }) => address).slice(0, MAX_ADDRESSES);
    }
    // The sockets are needed only for a Docker bridge without a listener.
    using sockets = new PortListenerReader();
    let isPortTaken: ((address: string) => boolean) | undefined;
    const isTaken = (address: string): boolean => {
      // The other server may stop without an event.
      this.#settledFor = null;
      isPortTaken ??= readOrNull(() => sockets.read('udp', clientPort)) ?? (() => false);
      return isPortTaken(address);
    };
    const open = this.addresses;
    const isServed = ({ interfaceName: name, address, isIpv4 }: LocalAddress): boolean =>
      name === overlay ||
      // Also listen on loopback, so that processes on the host can query the server directly.
      address === LOOPBACK ||
      (isIpv4 && isDockerBridge(name, docker) && (open.includes(address) || !isTaken(address)));
    return addresses
      .filter(isServed)
      .map(({ address }) => address)
      .slice(0, MAX_ADDRESSES);
  }

  async #refresh(): Promise<void> {
    if (this.#isClosed) return;
    this.#settledFor = listHostInterfaceAddresses();
    const wanted = this.#wantedAddresses();
    const { port } = this.#options;
    const previous = this.#activePort;
    let chosen = { port, failed: await this.#bindAll(wanted, port) };
    for (const offset of FALLBACK_PORT_OFFSETS) {
      if (!this.#isOnBridges || !isPortInUse(chosen.failed)) break;
      const failed = await this.#bindAll(wanted, port + offset);
      if (!isPortInUse(failed)) chosen = { port: port + offset, failed };
    }
    this.#activePort = chosen.port;
    if (chosen.port !== previous) announce(this);
    this.#bindErrorByAddress = chosen.failed;
    if (previous !== port) this.#settledFor = null;
    // Keep the previous port until the next refresh, because the redirect still points to it.
    const ports = [port, chosen.port, previous];
    for (const binding of [...this.#boundAddresses]) {
      const isNeeded = wanted.includes(binding.address) && ports.includes(binding.port);
      if (!isNeeded) await this.#unbind(binding);
    }
  }

  /** Opens the sockets that are missing. Returns the error code for each address that failed. */
  async #bindAll(addresses: readonly string[], port: number): Promise<Map<string, string>> {
    const open = new Set(this.#bindingsOn(port).map(({ address }) => address));
    const failed = new Map<string, string>();
    for (const address of new Set(addresses.filter((wanted) => !open.has(wanted)))) {
      await this.#bind(address, port).catch((error: unknown) => {
        failed.set(address, errorCode(error));
        this.#settledFor = null;
      });
    }
    return failed;
  }

  async #bind(address: string, port: number): Promise<void> {
    const { onUdpQuery, onTcpQuery, isClientAllowed, log } = this.#deps;
    const tcp = await listenForDnsOverTcp(address, port, onTcpQuery, isClientAllowed);
    const binding = { address, port, sockets: [tcp] };
    try {
      const udp = await listenForDnsOverUdp(address, tcp.port, onUdpQuery, (error) => {
        log.warn('DNS socket failed; reopening it', { address, code: errorCode(error) });
        void this.#unbind(binding);
      });
      binding.sockets.push(udp);
      this.#boundAddresses.add(binding);
      announce(this);
    } catch (error) {
      await tcp.close();
      throw error;
    }
  }

  async #unbind(binding: BoundAddress): Promise<void> {
    this.#boundAddresses.delete(binding);
    this.#settledFor = null;
    announce(this);
    await Promise.all(binding.sockets.map((socket) => socket.close()));
  }
}

const isPortInUse = (failed: ReadonlyMap<string, string>): boolean =>
  [...failed.values()].includes('EADDRINUSE');
