/** Sends and captures raw Ethernet frames with AF_PACKET sockets. Source: packet(7). */
import { writeSync } from 'node:fs';
import { checkSyscall, Errno, errno, libc, sysError } from '../libc.ts';
import { NativeMemory } from '../native-memory.ts';
import {
  AF_PACKET,
  createSocket,
  SO_ATTACH_FILTER,
  SOCK_NONBLOCK,
  SOCK_RAW,
} from '../socket-options.ts';
import { attachSocketFilter, type ClassicBpfInstruction } from '../udp/socket-filter.ts';

const SOCKADDR_LL_BYTES = 20;
const MAC_BYTES = 6;
/** The protocol that captures every frame, in both directions. */
export const ETH_P_ALL = 0x0003;
const MAX_FRAME_BYTES = 65_535 + 14;
/** Maximum number of frames per `receive` call, so that a flood cannot block the caller. */
const MAX_FRAMES = 256;

/**
 * Sends a complete Ethernet frame on an interface.
 * @throws {SysError} `ENODEV` if the interface does not exist, or `ENETDOWN` if it is down.
 */
export function sendFrame(interfaceName: string, frame: Uint8Array): void {
  const index = libc.ifNameToIndex(interfaceName);
  if (index === 0) throw sysError('if_nametoindex', interfaceName);
  using stack = new DisposableStack();
  const fd = stack.adopt(createSocket(AF_PACKET, SOCK_RAW, 0, 'AF_PACKET'), libc.close);
  const to = new NativeMemory(SOCKADDR_LL_BYTES);
  to.setShort(0, AF_PACKET);
  // Copy the EtherType from the frame, where it is already in network byte order.
  to.bytes.set(frame.subarray(12, 14), 2);
  to.setInt(4, index);
  to.bytes[11] = MAC_BYTES;
  to.bytes.set(frame.subarray(0, MAC_BYTES), 12);
  const sent = libc.sendto(fd, frame, frame.length, 0, to.bytes, to.bytes.length);
  checkSyscall(sent, 'sendto', `frame on ${interfaceName}`);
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

/** A packet socket that captures the frames which its filter accepts. */
export class PacketSocket {
  readonly #fd: number;
  readonly #frame = new NativeMemory(MAX_FRAME_BYTES);

  /** @throws {SysError} `ENODEV` if the interface does not exist. */
  constructor(interfaceName: string, protocol: number, filter: readonly ClassicBpfInstruction[]) {
    this.#fd = openPacketSocket(interfaceName, protocol, (fd) =>
      attachSocketFilter(fd, filter, SO_ATTACH_FILTER),
    );
  }

  setFilter(filter: readonly ClassicBpfInstruction[]): void {
    attachSocketFilter(this.#fd, filter, SO_ATTACH_FILTER);
  }

  /**
   * Returns the frames received since the last call.
   * @throws {SysError} `ENETDOWN` on the first call after the interface has gone down.
   */
  receive(): Uint8Array[] {
    const frames: Uint8Array[] = [];
    const { bytes } = this.#frame;
    while (frames.length < MAX_FRAMES) {
      const length = libc.read(this.#fd, bytes, MAX_FRAME_BYTES);
      if (length < 0 && errno() === Errno.EAGAIN) break;
      checkSyscall(length, 'read', 'captured frames');
      frames.push(bytes.slice(0, length));
    }
    return frames;
  }

  /**
   * Sends a frame. Unlike `sendFrame`, this does not block for the 15 ms that closing a packet socket
   * takes.
   * @throws {Error} `ENXIO` if the interface has been deleted.
   */
  send(frame: Uint8Array): void {
    writeSync(this.#fd, frame);
  }

  close(): void {
    libc.close(this.#fd);
  }
}
