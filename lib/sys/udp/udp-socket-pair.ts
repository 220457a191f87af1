/**
 * Opens the data plane's two UDP sockets for one address family, both bound to the same port. The
 * `plain` socket allows fragmentation and receives all traffic. The `df` socket sends with
 * fragmentation disabled. Source: udp(7), ip(7), ipv6(7), socket(7).
 */

import { totalmem } from 'node:os';
import { WeaveError } from '../../core/errors.ts';
import { type Family, formatEndpoint, type Ip, ipFamily } from '../../core/ip.ts';
import { DEFAULT_MESH_PORT } from '../../core/mesh-ports.ts';
import { SocketAddress, type UnderlayPath } from '../../core/socket-address.ts';
import { checkSyscall, Errno, libc, sysError } from '../libc.ts';
import { NativeMemory, SOCKADDR_BYTES } from '../native-memory.ts';
import {
  AF_INET,
  AF_INET6,
  createSocket,
  getIntSocketOption,
  SO_REUSEPORT,
  SO_TIMESTAMP,
  SOCK_DGRAM,
  SOCK_NONBLOCK,
  SOL_SOCKET,
  setIntSocketOption,
  setSocketBufferSizes,
  trySetIntSocketOption,
} from '../socket-options.ts';
import {
  attachSocketFilter,
  type ClassicBpfInstruction,
  ClassicBpfOpcode,
} from './socket-filter.ts';

const IPPROTO_UDP = 17;
const IPPROTO_IPV6 = 41;
const IPV6_V6ONLY = 26;
const IPV6_ADDR_PREFERENCES = 72;
const IPV6_PREFER_SRC_PUBLIC = 2;
const UDP_GRO = 104;
/** Socket option numbers for IPv4 and IPv6. */
const OPTIONS = {
  4: { domain: AF_INET, level: 0, mtuDiscover: 10, mtu: 14, receiveTos: 13 },
  6: { domain: AF_INET6, level: IPPROTO_IPV6, mtuDiscover: 23, mtu: 24, receiveTos: 66 },
} as const;
/** Values for IP_MTU_DISCOVER and IPV6_MTU_DISCOVER. */
const PMTUDISC_DONT = 0;
const PMTUDISC_DO = 2;
/**
 * The MTU to which the sending host fragments IPv6 datagrams. IPv6 routers never fragment packets,
 * so the sender uses 1280 bytes, which every IPv6 link supports.
 */
const IPV6_FRAGMENT_BYTES = 1280;
/**
 * The requested send buffer size. The kernel doubles it for bookkeeping, and allocates memory only
 * as needed.
 */
const SEND_BUFFER_BYTES = 4 << 20;
/**
 * The requested size of the UDP receive buffer. It absorbs bursts, and the times when the reading
 * thread is not scheduled. Hosts with less than 4 GiB of RAM use a smaller buffer.
 */
const RECEIVE_BUFFER_BYTES = Math.max(4 << 20, Math.min(16 << 20, Math.floor(totalmem() / 256)));
/**
 * The destination port for route lookups. Connecting a UDP socket selects a route without sending
 * anything. Routing rules keep the default mesh port on the underlay, even if the host uses an exit
 * node.
 */
const LOOKUP_PORT = DEFAULT_MESH_PORT;

export const ANY_ADDRESS = { 4: '0.0.0.0' as Ip, 6: '::' as Ip } as const;

export interface UdpSocketPairOptions {
  readonly port: number;
  /** The address to bind, which also determines the family. Defaults to 0.0.0.0. */
  readonly address?: Ip;
  readonly bufferBytes?: number;
  /** Whether to enable UDP GRO (see ReceiveBatch). Defaults to true. */
  readonly gro?: boolean;
}

/**
 * A classic BPF program for the SO_REUSEPORT group. It delivers every incoming datagram to socket 0
 * of the group, which is the socket that allows fragmentation (`plainFd`).
 */
const TO_PLAIN: readonly ClassicBpfInstruction[] = [[ClassicBpfOpcode.returnConstant, 0, 0, 0]];

export class UdpSocketPair {
  readonly family: Family;
  readonly plainFd: number;
  readonly dfFd: number;
  /** The bound port. If port 0 was requested, this is the port that the kernel chose. */
  readonly port: number;

  private constructor(family: Family, plainFd: number, dfFd: number, port: number) {
    this.family = family;
    this.plainFd = plainFd;
    this.dfFd = dfFd;
    this.port = port;
  }

  /**
   * Opens and binds both sockets.
   * @throws {WeaveError} `udp-port-in-use` if another socket is bound to the port.
   * @throws {SysError} For other failures, such as `EAFNOSUPPORT` on a host without IPv6.
   */
  static open(options: UdpSocketPairOptions): UdpSocketPair {
    const fds: number[] = [];
    const { port, address = ANY_ADDRESS[4] } = options;
    const family = ipFamily(address);
    try {
      const plain = openSocket(fds, family, PMTUDISC_DONT, options);
      if (family === 6) {
        setIntSocketOption(plain, IPPROTO_IPV6, OPTIONS[6].mtu, IPV6_FRAGMENT_BYTES);
      }
      // Bind the first socket before setting SO_REUSEPORT, so that the bind fails if another
      // process is using the UDP port. Setting the option afterwards lets the second socket share
      // the port. The kernel allows such sharing only between sockets of the same user.
      bind(plain, SocketAddress.of({ ip: address, port }));
      setIntSocketOption(plain, SOL_SOCKET, SO_REUSEPORT, 1);
      const bound = SocketAddress.of({ ip: address, port: localAddress(plain).port });
      const df = openSocket(fds, family, PMTUDISC_DO, options);
      setIntSocketOption(df, SOL_SOCKET, SO_REUSEPORT, 1);
      bind(df, bound);
      attachSocketFilter(plain, TO_PLAIN);
      // Ask for the ECN field and the time of arrival of each datagram (see ReceiveBatch).
      setIntSocketOption(plain, OPTIONS[family].level, OPTIONS[family].receiveTos, 1);
      setIntSocketOption(plain, SOL_SOCKET, SO_TIMESTAMP, 1);
      // Enable UDP GRO if available (Linux 5.0 and later). Set the option on both sockets, even
      // though only one receives traffic, because the kernel may check either socket when it
      // decides whether to coalesce datagrams.
      if (options.gro !== false)
        for (const fd of fds) trySetIntSocketOption(fd, IPPROTO_UDP, UDP_GRO, 1);
      return new UdpSocketPair(family, plain, df, bound.port);
    } catch (error) {
      for (const fd of fds) libc.close(fd);
      throw error;
    }
  }

  close(): void {
    libc.close(this.plainFd);
    libc.close(this.dfFd);
  }

  [Symbol.dispose](): void {
    this.close();
  }
}

function openSocket(
  fds: number[],
  family: Family,
  discovery: number,
  options: UdpSocketPairOptions,
): number {
  const fd = createSocket(OPTIONS[family].domain, SOCK_DGRAM | SOCK_NONBLOCK, 0, 'UDP');
  fds.push(fd);
  if (family === 6) setIntSocketOption(fd, IPPROTO_IPV6, IPV6_V6ONLY, 1);
  setRouteOptions(fd, family, discovery);
  const receiveBytes = options.bufferBytes ?? RECEIVE_BUFFER_BYTES;
  const sendBytes = options.bufferBytes ?? SEND_BUFFER_BYTES;
  setSocketBufferSizes(fd, receiveBytes, sendBytes);
  return fd;
}

/**
 * Sets the options that the data sockets share with route queries, so that both choose the same
 * source address. Peers are told only of stable IPv6 addresses, and their firewalls would drop a
 * hole punching probe from a temporary one (RFC 8981), which the kernel may otherwise prefer.
 */
function setRouteOptions(fd: number, family: Family, discovery: number): void {
  const { level, mtuDiscover } = OPTIONS[family];
  setIntSocketOption(fd, level, mtuDiscover, discovery);
  if (family === 6) setIntSocketOption(fd, level, IPV6_ADDR_PREFERENCES, IPV6_PREFER_SRC_PUBLIC);
}

function bind(fd: number, to: SocketAddress): void {
  const address = new NativeMemory(SOCKADDR_BYTES);
  const length = address.setSocketAddress(0, to);
  if (libc.bind(fd, address.bytes, length) === 0) return;
  const where = formatEndpoint(to);
  const error = sysError('bind', `UDP ${where}`);
  if (error.errno !== Errno.EADDRINUSE) throw error;
  throw new WeaveError(
    'udp-port-in-use',
    `failed to listen on UDP ${where}: address already in use`,
    { cause: error },
  );
}

function localAddress(fd: number): SocketAddress {
  const memory = new NativeMemory(SOCKADDR_BYTES + 4);
  memory.setInt(SOCKADDR_BYTES, SOCKADDR_BYTES);
  checkSyscall(
    libc.getsockname(fd, memory.bytes, memory.bytes.subarray(SOCKADDR_BYTES)),
    'getsockname',
  );
  return memory.getSocketAddress(0);
}

/** Calls `query` with a temporary UDP socket that is connected to `remote`. */
function withRoute<T>(
  remote: SocketAddress,
  source: SocketAddress | null,
  query: (fd: number) => T,
): T {
  using stack = new DisposableStack();
  const fd = stack.adopt(
    createSocket(OPTIONS[remote.family].domain, SOCK_DGRAM, 0, 'UDP'),
    libc.close,
  );
  const address = new NativeMemory(SOCKADDR_BYTES);
  if (source !== null) {
    const length = address.setSocketAddress(0, source);
    checkSyscall(libc.bind(fd, address.bytes, length), 'bind', 'route query');
  }
  setRouteOptions(fd, remote.family, PMTUDISC_DO);
  const length = address.setSocketAddress(0, remote);
  checkSyscall(libc.connect(fd, address.bytes, length), 'connect', 'route query');
  return query(fd);
}

/**
 * Returns the kernel's path MTU to a destination, as an IP packet size in bytes.
 * @throws {SysError} `ENETUNREACH` if there is no route.
 */
export function getPathMtu({ remote, source }: UnderlayPath): number {
  const { level, mtu } = OPTIONS[remote.family];
  const to = SocketAddress.of({ ip: remote.ip, port: LOOKUP_PORT });
  return withRoute(to, source, (fd) => getIntSocketOption(fd, level, mtu));
}

/**
 * Returns the source address that this host would use to reach `remote`. For IPv6, it prefers a
 * stable address to a temporary one (RFC 8981).
 * @throws {SysError} `ENETUNREACH` if there is no route.
 */
export function selectSourceAddress(remote: Ip): Ip {
  const to = SocketAddress.of({ ip: remote, port: LOOKUP_PORT });
  return withRoute(to, null, (fd) => localAddress(fd).ip);
}
