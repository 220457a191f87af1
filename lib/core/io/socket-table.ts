/**
 * Reads the kernel's TCP and UDP socket tables for the network namespace of the calling thread.
 * Source: proc_pid_net(5), `/proc/net/tcp`.
 */
import { closeSync, openSync, readFileSync, readSync } from 'node:fs';
import { endianness } from 'node:os';
import { type Ip, ipFromBytes } from '../ip.ts';
import { readOrNull, readTextIfExists } from './tolerant-read.ts';

/** Socket states. An unconnected UDP socket is `closed`. Source: include/net/tcp_states.h. */
export const SocketState = { established: 1, closed: 7, listening: 10 } as const;

/** One socket. Its addresses are parsed on demand, because a table can be very large. */
export interface SocketEntry {
  readonly state: number;
  readonly uid: number;
  readonly inode: number;
  readonly localPort: number;
  /** The datagrams that a UDP socket has dropped. It is meaningless for TCP. */
  readonly drops: number;
  localIp(): Ip;
  remoteIp(): Ip;
}

/** Matches the slot, both endpoints, state, three other columns, UID, timeout, inode and drops. */
const ROW =
  /^ *\d+: (\w+):(\w{4}) (\w+):\w{4} (\w\w)(?: +\S+){3} +(\d+) +\S+ +(\d+)(?: +\S+ +\S+ +(\d+))?/gm;

/** Parses the contents of one or more socket tables. */
export function parseSocketTable(text: string): SocketEntry[] {
  return Array.from(
    text.matchAll(ROW),
    ([, local = '', port = '', remote = '', state = '', uid, inode, drops = '0']) => ({
      state: Number.parseInt(state, 16),
      uid: Number(uid),
      inode: Number(inode),
      drops: Number(drops),
      localPort: Number.parseInt(port, 16),
      localIp: () => parseAddress(local),
      remoteIp: () => parseAddress(remote),
    }),
  );
}

/**
 * Returns the IPv4 and IPv6 sockets of a protocol.
 * @throws If a table cannot be read. The IPv6 table may be missing, because IPv6 can be disabled.
 */
export function readSockets(protocol: 'tcp' | 'udp'): SocketEntry[] {
  const path = `/proc/thread-self/net/${protocol}`;
  return parseSocketTable(readFileSync(path, 'utf8') + (readTextIfExists(`${path}6`) ?? ''));
}

/** Like `readSockets`, for the sockets that accept new clients. It is fast on a busy TCP server. */
export function readListeningSockets(protocol: 'tcp' | 'udp'): SocketEntry[] {
  if (protocol === 'udp')
    return readSockets(protocol).filter(({ state }) => state === SocketState.closed);
  const path = '/proc/thread-self/net/tcp';
  return [...readTcpListeners(path), ...(readOrNull(() => readTcpListeners(`${path}6`)) ?? [])];
}

/** The kernel lists the listeners first, so this stops at the first connection. */
function readTcpListeners(path: string): SocketEntry[] {
  using stack = new DisposableStack();
  const fd = stack.adopt(openSync(path, 'r'), closeSync);
  const chunk = Buffer.alloc(4096);
  const listeners: SocketEntry[] = [];
  for (let rest = '', bytes = readSync(fd, chunk); bytes > 0; bytes = readSync(fd, chunk)) {
    const text = rest + chunk.toString('latin1', 0, bytes);
    const end = text.lastIndexOf('\n') + 1;
    rest = text.slice(end);
    for (const socket of parseSocketTable(text.slice(0, end))) {
      if (socket.state !== SocketState.listening) return listeners;
      listeners.push(socket);
    }
  }
  return listeners;
}

/** Like `readSockets`, but returns an empty list instead of throwing. */
export const readSocketsOrNone = (protocol: 'tcp' | 'udp'): SocketEntry[] =>
  readOrNull(() => readSockets(protocol)) ?? [];

/** Parses an address, which the kernel prints as hexadecimal 32-bit words in host byte order. */
function parseAddress(hex: string): Ip {
  const bytes = Buffer.from(hex, 'hex');
  return ipFromBytes(endianness() === 'LE' ? bytes.swap32() : bytes);
}
