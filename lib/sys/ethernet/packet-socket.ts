/** Sends and captures raw Ethernet frames with AF_PACKET sockets. Source: packet(7). */
import { checkSyscall, libc, sysError } from '../libc.js';
import { NativeMemory } from '../native-memory.js';
import { AF_PACKET, createSocket, SOCK_NONBLOCK, SOCK_RAW } from '../socket-options.js';

const SOCKADDR_LL_BYTES = 20;
const MAC_BYTES = 6;

/**
 * Sends a complete Ethernet frame on an interface.
 * @throws {SysError} `ENODEV` if the interface does not exist, or `ENETDOWN` if it is down.
 */
export function sendFrame(interfaceName: string, frame: Uint8Array): void {
  const index = libc.ifNameToIndex(interfaceName);
  if (index === 0) throw sysError('if_nametoindex', interfaceName);
  const fd = createSocket(AF_PACKET, SOCK_RAW, 0, 'AF_PACKET');
  try {
    const to = new NativeMemory(SOCKADDR_LL_BYTES);
    to.setShort(0, AF_PACKET);
    // Copy the EtherType from the frame, where it is already in network byte order.
    to.bytes.set(frame.subarray(12, 14), 2);
    to.setInt(4, index);
    to.bytes[11] = MAC_BYTES;
    to.bytes.set(frame.subarray(0, MAC_BYTES), 12);
    const sent = libc.sendto(fd, frame, frame.length, 0, to.bytes, to.bytes.length);
    checkSyscall(sent, 'sendto', `frame on ${interfaceName}`);
  } finally {
    libc.close(fd);
  }
}

/**
 * Opens a non-blocking packet socket on an interface and returns its descriptor.
 * @param protocol The EtherType to capture, as in linux/if_ether.h.
 * @param prepare Configures the socket before it can receive any frames.
 * @throws {SysError} `ENODEV` if the interface does not exist.
 */
export function openPacketSocket(
  interfaceName: string,
  protocol: number,
  prepare: (fd: number) => void,
): number {
  const index = libc.ifNameToIndex(interfaceName);
  if (index === 0) throw sysError('if_nametoindex', interfaceName);
  // Create the socket with protocol 0, so that it receives no frames until `bind` sets the real
  // protocol. This gives `prepare` time to attach a filter first.
  const type = SOCK_RAW | SOCK_NONBLOCK;
  const fd = createSocket(AF_PACKET, type, 0, 'AF_PACKET');
  try {
    prepare(fd);
    const place = new NativeMemory(SOCKADDR_LL_BYTES);
    place.setShort(0, AF_PACKET);
    place.view.setUint16(2, protocol);
    place.setInt(4, index);
    checkSyscall(libc.bind(fd, place.bytes, SOCKADDR_LL_BYTES), 'bind', interfaceName);
    return fd;
  } catch (error) {
    libc.close(fd);
    throw error;
  }
}
