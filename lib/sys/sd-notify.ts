/**
 * Sends service state notifications to systemd through the socket in NOTIFY_SOCKET. This uses libc
 * because Node has no Unix datagram sockets. Source: sd_notify(3), unix(7).
 */
import { checkSyscall, libc } from './libc.ts';
import { NativeMemory } from './native-memory.ts';
import { AF_UNIX, createSocket, MSG_DONTWAIT, MSG_NOSIGNAL, SOCK_DGRAM } from './socket-options.ts';

/** Size of `sun_path` in `struct sockaddr_un`. */
const PATH_LIMIT_BYTES = 108;

/**
 * Sends a notification to systemd.
 * @param socketPath The value of NOTIFY_SOCKET: a path, or `@name` for an abstract socket.
 * @param state Lines such as `READY=1`, `WATCHDOG=1`, `STOPPING=1` or `STATUS=text`.
 * @throws {SysError} `ECONNREFUSED` if no process is listening.
 * @throws {RangeError} If the path is too long.
 */
export function sdNotify(socketPath: string, state: string): void {
  const path = Buffer.from(socketPath, 'utf8');
  const text = Buffer.from(state, 'utf8');
  const abstract = path[0] === 0x40;
  // A path needs room for a terminating NUL, but an abstract name does not.
  if (path.length > PATH_LIMIT_BYTES - (abstract ? 0 : 1)) {
    throw new RangeError(
      `the systemd notification socket path (NOTIFY_SOCKET) is too long: ${path.length} bytes`,
    );
  }
  const address = new NativeMemory(2 + PATH_LIMIT_BYTES);
  address.setShort(0, AF_UNIX);
  address.bytes.set(path, 2);
  if (abstract) address.bytes[2] = 0;
  const addressBytes = 2 + path.length + (abstract ? 0 : 1);
  using stack = new DisposableStack();
  const fd = stack.adopt(createSocket(AF_UNIX, SOCK_DGRAM, 0, 'AF_UNIX'), libc.close);
  const flags = MSG_DONTWAIT | MSG_NOSIGNAL;
  const sent = libc.sendto(fd, text, text.length, flags, address.bytes, addressBytes);
  checkSyscall(sent, 'sendto', 'service notification');
}
