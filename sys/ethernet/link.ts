/**
 * Network interface ioctls. The data plane's self-test uses them to create a bridge, add ports and
 * bring interfaces up. Source: netdevice(7), linux/sockios.h.
 */
import { checkSyscall, libc } from '../libc.js';
import { NativeMemory } from '../memory.js';
import { AF_INET, SOCK_CLOEXEC, SOCK_DGRAM } from '../socket.js';

const SIOCGIFFLAGS = 0x8913;
const SIOCSIFFLAGS = 0x8914;
const SIOCBRADDBR = 0x89a0;
const SIOCBRADDIF = 0x89a2;
const IFF_UP = 1;
/** Size of `struct ifreq`: the interface name followed by a request-specific union. */
const IFREQ_BYTES = 40;

/** Brings an interface up. */
export function setLinkUp(name: string): void {
  const request = createIfreq(name);
  runInterfaceIoctl(SIOCGIFFLAGS, request, `flags of ${name}`);
  request.setShort(16, request.getShort(16) | IFF_UP);
  runInterfaceIoctl(SIOCSIFFLAGS, request, `set ${name} up`);
}

/** Creates a Linux bridge. */
export function addBridge(name: string): void {
  runInterfaceIoctl(SIOCBRADDBR, createIfreq(name), `add bridge ${name}`);
}

/** Adds an interface to a bridge. */
export function addBridgePort(bridge: string, port: string): void {
  const request = createIfreq(bridge);
  request.setInt(16, checkSyscall(libc.ifNameToIndex(port) || -1, 'if_nametoindex', port));
  runInterfaceIoctl(SIOCBRADDIF, request, `add ${port} to ${bridge}`);
}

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
  const fd = checkSyscall(libc.socket(AF_INET, SOCK_DGRAM | SOCK_CLOEXEC, 0), 'socket');
  try {
    checkSyscall(libc.ioctl(fd, request, argument.address), 'ioctl', operation);
  } finally {
    libc.close(fd);
  }
}
