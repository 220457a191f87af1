/**
 * Opens IPv4 sockets synchronously, so that they can be opened inside another network namespace.
 * Node binds and connects its own sockets in a later tick. Source: socket(2), ip(7).
 */
import { type Endpoint, formatEndpoint } from '../core/ip.ts';
import { SocketAddress } from '../core/socket-address.ts';
import { checkSyscall, Errno, errno, libc } from './libc.ts';
import { NativeMemory, SOCKADDR_IN_BYTES } from './native-memory.ts';
import {
  AF_INET,
  createSocket,
  SO_MARK,
  SO_REUSEPORT,
  SOCK_DGRAM,
  SOCK_NONBLOCK,
  SOL_SOCKET,
  setIntSocketOption,
} from './socket-options.ts';

const SOCK_STREAM = 1;
const SO_REUSEADDR = 2;

/**
 * Opens a non-blocking socket that is bound to `local`, and returns its descriptor. Another
 * process of the same user can share a fixed port, as a new router does during an upgrade.
 * @param remote If given, the socket starts to connect to this address.
 * @param mark The fwmark of the socket's packets.
 * @throws {SysError} For example `EADDRINUSE`.
 */
export function openInetSocket(
  transport: 'udp' | 'tcp',
  local: Endpoint,
  remote?: Endpoint,
  mark?: number,
): number {
  const type = (transport === 'udp' ? SOCK_DGRAM : SOCK_STREAM) | SOCK_NONBLOCK;
  const fd = createSocket(AF_INET, type, 0, transport);
  const address = new NativeMemory(SOCKADDR_IN_BYTES);
  const encode = (endpoint: Endpoint): Uint8Array => {
    address.setSocketAddress(0, SocketAddress.of(endpoint));
    return address.bytes;
  };
  try {
    if (mark !== undefined) setIntSocketOption(fd, SOL_SOCKET, SO_MARK, mark);
    if (transport === 'tcp') setIntSocketOption(fd, SOL_SOCKET, SO_REUSEADDR, 1);
    if (local.port !== 0) setIntSocketOption(fd, SOL_SOCKET, SO_REUSEPORT, 1);
    checkSyscall(libc.bind(fd, encode(local), SOCKADDR_IN_BYTES), 'bind', formatEndpoint(local));
    if (remote === undefined) return fd;
    const result = libc.connect(fd, encode(remote), SOCKADDR_IN_BYTES);
    if (result < 0 && errno() !== Errno.EINPROGRESS)
      checkSyscall(result, 'connect', formatEndpoint(remote));
    return fd;
  } catch (error) {
    libc.close(fd);
    throw error;
  }
}
