/**
 * Captures and sends DHCP frames on an interface with a packet socket. This leaves UDP port 67 free
 * for other servers and bypasses the firewall. Source: packet(7).
 */
import { writeSync } from 'node:fs';
import { checkSyscall, Errno, errno, libc } from '../libc.js';
import { NativeMemory } from '../native-memory.js';
import { SO_ATTACH_FILTER } from '../socket-options.js';
import {
  attachSocketFilter,
  type ClassicBpfInstruction,
  ClassicBpfOpcode,
} from '../udp/socket-filter.js';
import { openPacketSocket } from './packet-socket.js';

const ETH_P_IPV4 = 0x0800;
const MAX_BYTES = 1514;
/** Maximum number of frames per `receive` call, so that a flood cannot block the caller. */
const MAX_FRAMES = 256;

/** A socket filter that accepts UDP to port 67 or 68 in IPv4 packets without IP options. */
const DHCP_ONLY: readonly ClassicBpfInstruction[] = [
  [ClassicBpfOpcode.loadByte, 0, 0, 14],
  [ClassicBpfOpcode.jumpIfEqual, 0, 5, 0x45],
  [ClassicBpfOpcode.loadByte, 0, 0, 23],
  [ClassicBpfOpcode.jumpIfEqual, 0, 3, 17],
  [ClassicBpfOpcode.loadHalf, 0, 0, 36],
  [ClassicBpfOpcode.jumpIfEqual, 2, 0, 67],
  [ClassicBpfOpcode.jumpIfEqual, 1, 0, 68],
  [ClassicBpfOpcode.returnConstant, 0, 0, 0],
  [ClassicBpfOpcode.returnConstant, 0, 0, MAX_BYTES],
];

export class DhcpSocket {
  readonly #fd: number;
  readonly #frame = new NativeMemory(MAX_BYTES);

  /**
   * Opens a DHCP capture socket on an interface.
   * @throws {SysError} `ENODEV` if the interface does not exist.
   */
  constructor(interfaceName: string) {
    this.#fd = openPacketSocket(interfaceName, ETH_P_IPV4, (fd) =>
      attachSocketFilter(fd, DHCP_ONLY, SO_ATTACH_FILTER),
    );
  }

  /**
   * Returns the frames received since the last call.
   * @throws {SysError} `ENETDOWN` if the interface has been deleted.
   */
  receive(): Uint8Array[] {
    const frames: Uint8Array[] = [];
    const { bytes } = this.#frame;
    while (frames.length < MAX_FRAMES) {
      const length = libc.read(this.#fd, bytes, MAX_BYTES);
      if (length < 0 && errno() === Errno.EAGAIN) break;
      checkSyscall(length, 'read', 'DHCP');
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
