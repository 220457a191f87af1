/** Socket constants and socket options. Source: socket(7), ip(7), tcp(7). */
import { checkSyscall, libc } from './libc.ts';
import { NativeMemory } from './native-memory.ts';

export const AF_UNIX = 1;
export const AF_INET = 2;
export const AF_INET6 = 10;
export const AF_PACKET = 17;
export const SOCK_DGRAM = 2;
export const SOCK_RAW = 3;
export const SOCK_NONBLOCK = 0x800;
export const SOCK_CLOEXEC = 0x80000;
export const MSG_DONTWAIT = 0x40;
export const MSG_NOSIGNAL = 0x4000;

export const SOL_SOCKET = 1;
const SO_SNDBUF = 7;
export const SO_RCVBUF = 8;
export const SO_REUSEPORT = 15;
export const SO_ATTACH_FILTER = 26;
export const SO_TIMESTAMP = 29;
const SO_SNDBUFFORCE = 32;
export const SO_RCVBUFFORCE = 33;
export const SO_MARK = 36;
export const SO_ATTACH_REUSEPORT_CBPF = 51;
const IPPROTO_IP = 0;
const IP_TOS = 1;
export const IPPROTO_TCP = 6;
export const TCP_MAXSEG = 2;
export const TCP_DEFER_ACCEPT = 9;
export const TCP_USER_TIMEOUT = 18;

/** Creates a socket that child processes do not inherit. `detail` describes it in a `SysError`. */
export function createSocket(domain: number, type: number, protocol: number, detail = ''): number {
  return checkSyscall(libc.socket(domain, type | SOCK_CLOEXEC, protocol), 'socket', detail);
}

/** Opens a UDP socket whose packets carry an fwmark, and returns its descriptor. */
export const openMarkedUdpSocket = (mark: number, family: 4 | 6 = 4): number =>
  openUdpSocketWith(family, SOL_SOCKET, SO_MARK, mark);

/** Opens an IPv4 UDP socket whose packets carry a DSCP value, and returns its descriptor. */
export const openDscpUdpSocket = (dscp: number): number =>
  openUdpSocketWith(4, IPPROTO_IP, IP_TOS, dscp << 2);

function openUdpSocketWith(family: 4 | 6, level: number, option: number, value: number): number {
  const fd = createSocket(family === 4 ? AF_INET : AF_INET6, SOCK_DGRAM, 0, 'UDP');
  try {
    setIntSocketOption(fd, level, option, value);
    return fd;
  } catch (error) {
    libc.close(fd);
    throw error;
  }
}

/** Sets an integer socket option, and throws a SysError on failure. */
export function setIntSocketOption(fd: number, level: number, option: number, value: number): void {
  if (!trySetIntSocketOption(fd, level, option, value)) {
    checkSyscall(-1, 'setsockopt', `level ${level} option ${option}`);
  }
}

/** Sets an integer socket option. Returns false on failure, with the cause in `errno()`. */
export function trySetIntSocketOption(
  fd: number,
  level: number,
  option: number,
  value: number,
): boolean {
  const memory = new NativeMemory(4);
  memory.setInt(0, value);
  return libc.setsockopt(fd, level, option, memory.bytes, 4) === 0;
}

/**
 * Sets the sizes of a socket's buffers. Exceeding the system's limits requires CAP_NET_ADMIN, so
 * without it the buffers may be smaller.
 */
export function setSocketBufferSizes(fd: number, receiveBytes: number, sendBytes: number): void {
  if (!trySetIntSocketOption(fd, SOL_SOCKET, SO_RCVBUFFORCE, receiveBytes)) {
    trySetIntSocketOption(fd, SOL_SOCKET, SO_RCVBUF, receiveBytes);
  }
  if (!trySetIntSocketOption(fd, SOL_SOCKET, SO_SNDBUFFORCE, sendBytes)) {
    trySetIntSocketOption(fd, SOL_SOCKET, SO_SNDBUF, sendBytes);
  }
}

/** Reads an integer socket option, and throws a SysError on failure. */
export function getIntSocketOption(fd: number, level: number, option: number): number {
  const memory = new NativeMemory(8);
  memory.setInt(4, 4);
  checkSyscall(
    libc.getsockopt(fd, level, option, memory.bytes, memory.bytes.subarray(4)),
    'getsockopt',
  );
  return memory.getInt(0);
}

/**
 * Returns the descriptor of a socket or server, or -1 if it is closed. Node.js has no API for it.
 */
export const fdOf = (socket: object): number =>
  (socket as { _handle?: { fd?: number } | null })._handle?.fd ?? -1;
