/**
 * The UDP sockets of the data plane for one family, both bound to one port: `plain`, whose datagrams
 * may be fragmented and which receives everything, and `df`, whose datagrams may not. Source:
 * udp(7), ip(7), ipv6(7), socket(7).
 */
import { totalmem } from 'node:os';
import { WeaveError } from '../../core/errors.js';
import { type Family, formatEndpoint, type Ip } from '../../core/ip.js';
import { SocketAddress, type Way } from '../../core/socket-address.js';
import { check, Errno, libc, sysError } from '../libc.js';
import { Memory, SOCKADDR_BYTES } from '../memory.js';
import {
  AF_INET,
  AF_INET6,
  getIntOption,
  SO_RCVBUF,
  SO_RCVBUFFORCE,
  SO_REUSEPORT,
  SO_SNDBUF,
  SO_SNDBUFFORCE,
  SOCK_CLOEXEC,
  SOCK_DGRAM,
  SOCK_NONBLOCK,
  SOL_SOCKET,
  setIntOption,
  trySetIntOption,
} from '../socket.js';
import { attachSocketFilter, Bpf, type Instruction } from './socket-filter.js';

const IPPROTO_UDP = 17;
const IPPROTO_IPV6 = 41;
const IPV6_V6ONLY = 26;
const IPV6_ADDR_PREFERENCES = 72;
const IPV6_PREFER_SRC_PUBLIC = 2;
const UDP_GRO = 104;
/** The options that both families have, by other numbers. */
const OPTIONS = {
  4: { domain: AF_INET, level: 0, mtuDiscover: 10, mtu: 14 },
  6: { domain: AF_INET6, level: IPPROTO_IPV6, mtuDiscover: 23, mtu: 24 },
} as const;
/** Of IP_MTU_DISCOVER and IPV6_MTU_DISCOVER. */
const PMTUDISC_DONT = 0;
const PMTUDISC_DO = 2;
/** Routers don't fragment IPv6, so the kernel makes fragments that pass every link. */
const IPV6_FRAGMENT_BYTES = 1280;
/** The kernel doubles both for its own bookkeeping, and takes the memory only while it is used. */
const SEND_BUFFER_BYTES = 4 << 20;
/**
 * Where the receiving router is the slowest part of the path, all that TCP streams have in flight
 * waits here. Machines with less than 4 GiB keep less.
 */
const RECEIVE_BUFFER_BYTES = Math.max(4 << 20, Math.min(16 << 20, Math.floor(totalmem() / 256)));
/** Any will do: connecting a UDP socket sends nothing, it only selects the route. */
const ANY_PORT = 9;

export const ANY_ADDRESS = { 4: '0.0.0.0' as Ip, 6: '::' as Ip } as const;

export interface UdpPairOptions {
  readonly port: number;
  /** Address to bind, which decides about the family; all IPv4 addresses unless given. */
  readonly address?: Ip;
  readonly bufferBytes?: number;
  /** Let the kernel join datagrams of one flow on receipt (see ReceiveBatch). Default true. */
  readonly gro?: boolean;
}

/** Of the sockets that share the port, the one bound first receives everything. */
const TO_PLAIN: readonly Instruction[] = [[Bpf.returnConstant, 0, 0, 0]];

export class UdpPair {
  readonly family: Family;
  readonly plainFd: number;
  readonly dfFd: number;
  /** The port bound, also when 0 was asked for. */
  readonly port: number;
  /** Receive buffer in bytes that the kernel granted. */
  readonly receiveBufferBytes: number;

  private constructor(family: Family, plainFd: number, dfFd: number, port: number) {
    this.family = family;
    this.plainFd = plainFd;
    this.dfFd = dfFd;
    this.port = port;
    this.receiveBufferBytes = getIntOption(plainFd, SOL_SOCKET, SO_RCVBUF);
  }

  /**
   * @throws {WeaveError} `udp-port-in-use` if anybody else has the port.
   * @throws {SysError} for other failures: `EAFNOSUPPORT` on a host without IPv6.
   */
  static open(options: UdpPairOptions): UdpPair {
    const fds: number[] = [];
    const { port, address = ANY_ADDRESS[4] } = options;
    const { family } = SocketAddress.of({ ip: address, port });
    try {
      const plain = openSocket(fds, family, PMTUDISC_DONT, options);
      if (family === 6) {
        setIntOption(plain, IPPROTO_IPV6, OPTIONS[6].mtu, IPV6_FRAGMENT_BYTES);
      }
      // Bound without SO_REUSEPORT, so this fails if any other socket uses the port. The port is
      // shared only afterwards, which the kernel allows only within one user.
      bind(plain, SocketAddress.of({ ip: address, port }));
      setIntOption(plain, SOL_SOCKET, SO_REUSEPORT, 1);
      const bound = SocketAddress.of({ ip: address, port: localAddress(plain).port });
      const df = openSocket(fds, family, PMTUDISC_DO, options);
      setIntOption(df, SOL_SOCKET, SO_REUSEPORT, 1);
      bind(df, bound);
      attachSocketFilter(plain, TO_PLAIN);
      // Kernels before 5.0 lack it; datagrams then come one by one. The kernel asks a socket that
      // it picks by hash, so both have to say it.
      if (options.gro !== false) for (const fd of fds) trySetIntOption(fd, IPPROTO_UDP, UDP_GRO, 1);
      return new UdpPair(family, plain, df, bound.port);
    } catch (error) {
      for (const fd of fds) libc.close(fd);
      throw error;
    }
  }

  close(): void {
    libc.close(this.plainFd);
    libc.close(this.dfFd);
  }
}

function openSocket(
  fds: number[],
  family: Family,
  discovery: number,
  options: UdpPairOptions,
): number {
  const { domain, level, mtuDiscover } = OPTIONS[family];
  const kind = SOCK_DGRAM | SOCK_NONBLOCK | SOCK_CLOEXEC;
  const fd = check(libc.socket(domain, kind, 0), 'socket', 'UDP');
  fds.push(fd);
  if (family === 6) setIntOption(fd, IPPROTO_IPV6, IPV6_V6ONLY, 1);
  setIntOption(fd, level, mtuDiscover, discovery);
  const receiveBytes = options.bufferBytes ?? RECEIVE_BUFFER_BYTES;
  const sendBytes = options.bufferBytes ?? SEND_BUFFER_BYTES;
  // The first option exceeds the system's limit and needs CAP_NET_ADMIN; the second one is capped.
  if (!trySetIntOption(fd, SOL_SOCKET, SO_RCVBUFFORCE, receiveBytes)) {
    trySetIntOption(fd, SOL_SOCKET, SO_RCVBUF, receiveBytes);
  }
  if (!trySetIntOption(fd, SOL_SOCKET, SO_SNDBUFFORCE, sendBytes)) {
    trySetIntOption(fd, SOL_SOCKET, SO_SNDBUF, sendBytes);
  }
  return fd;
}

function bind(fd: number, to: SocketAddress): void {
  const address = new Memory(SOCKADDR_BYTES);
  const length = address.setSocketAddress(0, to);
  if (libc.bind(fd, address.address, length) === 0) return;
  const where = formatEndpoint(to);
  const error = sysError('bind', `UDP ${where}`);
  if (error.errno !== Errno.EADDRINUSE) throw error;
  throw new WeaveError('udp-port-in-use', `UDP ${where}: address already in use`, { cause: error });
}

function localAddress(fd: number): SocketAddress {
  const memory = new Memory(SOCKADDR_BYTES + 4);
  memory.setInt(SOCKADDR_BYTES, SOCKADDR_BYTES);
  check(libc.getsockname(fd, memory.address, memory.address + SOCKADDR_BYTES), 'getsockname');
  return memory.getSocketAddress(0);
}

/** Runs `ask` with a socket to which the kernel has given a route. */
function withRoute<T>(
  remote: SocketAddress,
  source: SocketAddress | null,
  ask: (fd: number) => T,
): T {
  const { domain, level, mtuDiscover } = OPTIONS[remote.family];
  const fd = check(libc.socket(domain, SOCK_DGRAM | SOCK_CLOEXEC, 0), 'socket', 'UDP');
  try {
    const address = new Memory(SOCKADDR_BYTES);
    if (source !== null) {
      const length = address.setSocketAddress(0, source);
      check(libc.bind(fd, address.address, length), 'bind', 'route query');
    } else if (remote.family === 6) {
      setIntOption(fd, IPPROTO_IPV6, IPV6_ADDR_PREFERENCES, IPV6_PREFER_SRC_PUBLIC);
    }
    setIntOption(fd, level, mtuDiscover, PMTUDISC_DO);
    const length = address.setSocketAddress(0, remote);
    check(libc.connect(fd, address.address, length), 'connect', 'route query');
    return ask(fd);
  } finally {
    libc.close(fd);
  }
}

/**
 * The system's path MTU to a destination: size of the IP packet in bytes.
 * @throws {SysError} e.g. `ENETUNREACH`.
 */
export function pathMtu({ remote, source }: Way): number {
  const { level, mtu } = OPTIONS[remote.family];
  return withRoute(remote, source, (fd) => getIntOption(fd, level, mtu));
}

/**
 * The address from which this host calls another one now; with IPv6, one that stays (RFC 8981 has
 * others, for privacy).
 * @throws {SysError} e.g. `ENETUNREACH`.
 */
export function sourceAddress(remote: Ip): Ip {
  const to = SocketAddress.of({ ip: remote, port: ANY_PORT });
  return withRoute(to, null, (fd) => localAddress(fd).ip);
}
