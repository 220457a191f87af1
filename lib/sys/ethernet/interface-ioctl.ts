/** Runs ioctls on network interfaces. Source: netdevice(7). */
import { checkSyscall, libc } from '../libc.ts';
import { NativeMemory } from '../native-memory.ts';
import { AF_INET, createSocket, SOCK_DGRAM } from '../socket-options.ts';

/** Size of `struct ifreq`: the interface name followed by a request-specific union. */
const IFREQ_BYTES = 40;

/** Allocates a `struct ifreq` for the named interface. */
export function createIfreq(name: string): NativeMemory {
  const request = new NativeMemory(IFREQ_BYTES);
  request.setText(0, name);
  return request;
}

/**
 * Runs an interface ioctl on a temporary socket.
 * @param operation Describes the operation in the SysError that is thrown on failure.
 */
export function runInterfaceIoctl(
  request: number,
  argument: NativeMemory,
  operation: string,
): void {
  using stack = new DisposableStack();
  const fd = stack.adopt(createSocket(AF_INET, SOCK_DGRAM, 0), libc.close);
  checkSyscall(libc.ioctl(fd, request, argument.bytes), 'ioctl', operation);
}
