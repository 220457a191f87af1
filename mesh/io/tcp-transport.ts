/**
 * The mesh's TCP transport: one listener per address family, outbound connections, and the socket
 * table. It is protocol-agnostic and passes all events to the handlers given to `listen`.
 */

import { once } from 'node:events';
import { connect, createServer, type Server, Socket } from 'node:net';
import { errorCode, errorText, WeaveError } from '../../lib/core/errors.ts';
import { readOrNull } from '../../lib/core/io/tolerant-read.ts';
import {
  type Endpoint,
  formatEndpoint,
  type Ip,
  ipFamily,
  isIpv6,
  parseEndpoint,
  parseEndpointIp,
  parseIp,
  parseIpOrNull,
} from '../../lib/core/ip.ts';
import type { Logger } from '../../lib/core/log.ts';
import {
  fdOf,
  IPPROTO_TCP,
  TCP_MAXSEG,
  trySetIntSocketOption,
} from '../../lib/sys/socket-options.ts';
import { selectSourceAddress } from '../../lib/sys/udp/udp-socket-pair.ts';
import type { DialAction } from '../dial/dial-types.ts';
import type { DialError } from '../peer/close-reasons.ts';
import type { NewTcpConnection } from '../peer/connection.ts';
import { HappyEyeballs } from './happy-eyeballs.ts';
import { createListenError, describeDialFailure } from './socket-errors.ts';
import { TcpSession, WRITE_STALL_TIMEOUT_MS } from './tcp-session.ts';

/**
 * Idle time before the kernel sends TCP keepalive probes. The mesh sends its own heartbeats at half
 * this interval, so keepalive probes are only sent if the heartbeats stop.
 */
const KEEPALIVE_MS = 60_000;
/** TCP connect timeout. The kernel sends four SYNs within this time. */
const CONNECT_TIMEOUT_MS = 10_000;
/** How often `probeConnection` checks whether the peer has acknowledged the outstanding TCP data. */
const PROBE_MS = 1_500;
const PROBES = 8;
/** The listen(2) backlog. */
const BACKLOG = 128;
/**
 * The TCP MSS for accepted connections, which is small enough for any common tunnel. With a larger
 * MSS, a path that filters ICMP could black-hole full-size segments until the session times out.
 */
export const TCP_MSS_BYTES = 1200;

const ANY = ['0.0.0.0', '::'].map(parseIp) as [Ip, Ip];
const NO_IPV6: ReadonlySet<string> = new Set(['EAFNOSUPPORT', 'EADDRNOTAVAIL']);

export interface TcpOptions {
  /**
   * Called just before each connection attempt, so that the host can prepare a route for it. If it
   * throws, the attempt fails with that error.
   */
  readonly beforeDial?: (remote: Endpoint) => void;
  /**
   * Local addresses to listen on and dial from, at most one per family. An empty list means all
   * addresses.
   */
  readonly localAddresses: readonly Ip[];
  /** The port to listen on. Tests pass 0 to get any free port. */
  readonly listenPort: number;
  readonly writeStallTimeoutMs?: number;
}

export interface TcpDeps {
  readonly log: Logger;
}

export interface TcpHandlers {
  readonly onAccepted: (session: NewTcpConnection) => void;
  readonly onDialed: (session: NewTcpConnection, direct: boolean) => void;
  /** Called when a dial fails. `address` is the target address that the error refers to. */
  readonly onDialFailed: (target: string, failure: DialError, address: string) => void;
  readonly onBytes: (connId: number, chunk: Uint8Array) => void;
  readonly onWritable: (connId: number) => void;
  readonly onClosed: (connId: number, error: Error | null) => void;
}

export class TcpTransport {
  readonly #options: TcpOptions;
  readonly #log: Logger;
  /** The listeners, one per address family. */
  readonly #servers: Server[] = [];
  #handlers: TcpHandlers | null = null;
  #nextConnId = 1;
  /** Open connections by ID. The size of the map is limited by the mesh's connection limits. */
  readonly #sessions = new Map<number, TcpSession>();
  /**
   * For each connection, its remote address and the last known source address for reaching it.
   * The source address starts as the socket's local address, and `takeReroutedConnections` updates it.
   */
  readonly #addressesByConnId = new Map<number, { readonly remoteIp: Ip; localIp: Ip }>();
  /** Pending outbound connections. There is at most one attempt for each dial target. */
  readonly #pendingDials = new Set<HappyEyeballs>();

  constructor(options: TcpOptions, deps: TcpDeps) {
    this.#options = options;
    this.#log = deps.log;
  }

  /** The port in use, which is the configured port unless that was 0. */
  get port(): number {
    const address = this.#servers[0]?.address();
    return typeof address === 'object' && address !== null
      ? address.port
      : this.#options.listenPort;
  }

  /**
   * Opens the listeners. May be called again after a failure.
   * @throws {WeaveError} If listening fails, for example with code `tcp-eaddrinuse`.
   */
  async listen(handlers: TcpHandlers): Promise<void> {
    this.#handlers = handlers;
    const { localAddresses } = this.#options;
    try {
      for (const ip of localAddresses.length > 0 ? localAddresses : ANY) await this.#listenOn(ip);
    } catch (error) {
      await this.#closeServers();
      throw error;
    }
  }

  async #listenOn(ip: Ip): Promise<void> {
    const server = createServer({
      noDelay: true,
      keepAlive: true,
      keepAliveInitialDelay: KEEPALIVE_MS,
    });
    const { port } = this;
    try {
      server.listen({ host: ip, port, ipv6Only: isIpv6(ip), backlog: BACKLOG });
      await once(server, 'listening');
    } catch (error) {
      // Skip the IPv6 listener if IPv6 is unavailable, for example because of `ipv6.disable=1`. The
      // data plane already logs that condition.
      if (ip === ANY[1] && NO_IPV6.has(errorCode(error))) return;
      throw createListenError(error as Error, ANY.includes(ip) ? '' : ip, port);
    }
    trySetIntSocketOption(fdOf(server), IPPROTO_TCP, TCP_MAXSEG, TCP_MSS_BYTES);
    // An accept error such as EMFILE loses one connection, but the listener keeps working.
    server.on('error', (error) =>
      this.#log.warn('failed to accept connection', { error: errorText(error) }),
    );
    server.on('connection', (socket) => this.#handleAccept(socket));
    this.#servers.push(server);
  }

  dial({ target, addresses, direct, timeoutMs = CONNECT_TIMEOUT_MS }: DialAction): void {
    const attempt = new HappyEyeballs({
      addresses,
      timeoutMs,
      open: (address) => this.#connect(address),
      onConnected: (socket, address) => {
        this.#pendingDials.delete(attempt);
        this.#handlers?.onDialed({ ...this.#registerSocket(socket, address), target }, direct);
      },
      onFailed: (error, address) => {
        this.#pendingDials.delete(attempt);
        const failure = describeDialFailure(error, this.#options.localAddresses, address);
        this.#handlers?.onDialFailed(target, failure, address);
      },
    });
    this.#pendingDials.add(attempt);
  }

  #connect(address: string): Socket {
    const remote = parseEndpoint(address);
    try {
      if (remote === null) throw new WeaveError('EINVAL', address);
      this.#options.beforeDial?.(remote);
      const localAddress = this.#localIpFor(remote.ip);
      return connect({
        host: remote.ip,
        port: remote.port,
        noDelay: true,
        keepAlive: true,
        keepAliveInitialDelay: KEEPALIVE_MS,
        ...(localAddress === null ? {} : { localAddress }),
      });
    } catch (error) {
      return new Socket().destroy(error as Error);
    }
  }

  /**
   * Returns the source address for an outbound connection, or null to let the kernel choose. For
   * IPv6, this method always chooses the address itself, because the kernel might pick a temporary
   * address.
   * @throws {WeaveError} With code `ENETUNREACH` if there is no route, or `EAFNOSUPPORT` if no
   *   configured local address is in the remote address's family.
   */
  #localIpFor(remoteIp: Ip): Ip | null {
    const { localAddresses } = this.#options;
    const own = localAddresses.find((ip) => ipFamily(ip) === ipFamily(remoteIp));
    if (own !== undefined) return own;
    if (localAddresses.length > 0) throw new WeaveError('EAFNOSUPPORT', remoteIp);
    return isIpv6(remoteIp) ? selectSourceAddress(remoteIp) : null;
  }

  /**
   * Queues bytes for sending on a connection. Returns false if the socket is now blocked. In that
   * case, `onWritable` is called once the backlog has been written.
   */
  write(connId: number, bytes: Uint8Array): boolean {
    const session = this.#sessions.get(connId);
    session?.write(bytes);
    return session?.isWriteBlocked !== true;
  }

  /** See `TcpSession.limitUnsent`. */
  limitUnsent(connId: number): void {
    this.#sessions.get(connId)?.limitUnsent();
  }

  /** Closes a connection. After this, `onClosed` is the only handler called for it. */
  close(connId: number, graceful: boolean): void {
    this.#sessions.get(connId)?.close(graceful);
  }

  /**
   * Aborts all connection attempts in progress. Call this after a network change, because the
   * attempts would otherwise keep using the old source address and route.
   */
  abortDials(): void {
    for (const attempt of [...this.#pendingDials]) attempt.failWithTimeout();
  }

  /**
   * Returns the connections whose preferred source address has changed since the last call, for
   * example because a VPN came up.
   */
  takeReroutedConnections(): number[] {
    const found: number[] = [];
    for (const [connId, route] of this.#addressesByConnId) {
      const localIp = readOrNull(() => selectSourceAddress(route.remoteIp)) ?? route.localIp;
      if (localIp !== route.localIp) found.push(connId);
      route.localIp = localIp;
    }
    return found;
  }

  /** Closes the connection unless the peer acknowledges outstanding data soon. */
  probeConnection(connId: number, probes = PROBES): void {
    const timer = setTimeout(() => {
      const isSettled = this.#sessions.get(connId)?.failIfLost(probes === 1) ?? true;
      if (!isSettled) this.probeConnection(connId, probes - 1);
    }, PROBE_MS);
    timer.unref();
  }

  /**
   * Stops listening and dialling, and closes all connections. Resolves when the listeners have
   * closed.
   */
  async shutDown(): Promise<void> {
    this.stopListening();
    for (const session of [...this.#sessions.values()]) session.close(true);
    await this.#closeServers();
  }

  async #closeServers(): Promise<void> {
    const servers = this.#servers.splice(0);
    await Promise.all(
      servers.map((server) => new Promise<void>((resolve) => server.close(() => resolve()))),
    );
  }

  /** Stops accepting and dialling, but leaves existing connections open. */
  stopListening(): void {
    for (const attempt of this.#pendingDials) attempt.cancel();
    this.#pendingDials.clear();
    for (const server of this.#servers) {
      server.removeAllListeners('connection');
      server.on('connection', (socket: Socket) => socket.destroy());
    }
  }

  #handleAccept(socket: Socket): void {
    const { remoteAddress, remotePort } = socket;
    // The peer may already have closed the connection.
    if (remoteAddress === undefined || remotePort === undefined) {
      socket.destroy();
      return;
    }
    const remoteAddr = formatEndpoint({
      ip: parseIp(withoutZone(remoteAddress)),
      port: remotePort,
    });
    this.#handlers?.onAccepted(this.#registerSocket(socket, remoteAddr));
  }

  #registerSocket(socket: Socket, remoteAddr: string): NewTcpConnection {
    const connId = this.#nextConnId++;
    const { localAddress = '', localPort = 0 } = socket;
    const localIp = parseIpOrNull(withoutZone(localAddress));
    // A socket without a local address has already been closed.
    const localAddr = localIp === null ? '' : formatEndpoint({ ip: localIp, port: localPort });
    const session = new TcpSession(
      {
        socket,
        remoteAddr,
        writeStallTimeoutMs: this.#options.writeStallTimeoutMs ?? WRITE_STALL_TIMEOUT_MS,
      },
      {
        onBytes: (chunk) => this.#handlers?.onBytes(connId, chunk),
        onWritable: () => this.#handlers?.onWritable(connId),
        onClosed: (error) => {
          this.#sessions.delete(connId);
          this.#addressesByConnId.delete(connId);
          this.#handlers?.onClosed(connId, error);
        },
      },
    );
    this.#sessions.set(connId, session);
    const remoteIp = parseEndpointIp(remoteAddr);
    if (remoteIp !== null && localIp !== null)
      this.#addressesByConnId.set(connId, { remoteIp, localIp });
    return { connId, localAddr, remoteAddr };
  }
}

/** Strips the `%interface` zone suffix from a link-local address. */
const withoutZone = (ip: string): string => ip.split('%')[0] ?? '';
