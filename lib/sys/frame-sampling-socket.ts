/**
 * Samples IP frames on an interface. A socket filter selects frames at random in the kernel, so the
 * other frames are never copied.
 * Source: packet(7), linux/filter.h (SKF_AD_OFF).
 */
import { ETH_P_ALL, openPacketSocket } from './ethernet/packet-socket.ts';
import { checkSyscall, Errno, errno, libc } from './libc.ts';
import { NativeMemory } from './native-memory.ts';
import {
  SO_ATTACH_FILTER,
  SO_RCVBUFFORCE,
  SOL_SOCKET,
  trySetIntSocketOption,
} from './socket-options.ts';
import {
  attachSocketFilter,
  type ClassicBpfInstruction,
  ClassicBpfOpcode,
} from './udp/socket-filter.ts';

const ETH_P_IPV4 = 0x0800;
const ETH_P_IPV6 = 0x86dd;
/**
 * Number of bytes captured from each sampled frame. This covers the Ethernet header (14 bytes), the
 * largest IPv4 header (60 bytes), and the TCP or UDP port numbers (4 bytes).
 */
const HEAD_BYTES = 78;
/**
 * Size of the socket receive buffer. It has to be large because the kernel counts the full size of
 * each sampled frame against the buffer, even though only the headers are read.
 */
const BUFFER_BYTES = 4 * 1024 * 1024;
/**
 * Maximum number of samples per `receive` call. The limit is high enough to empty the socket
 * buffer, but stops a flood from blocking the caller.
 */
const MAX_SAMPLES = 8_192;

/**
 * Special offsets from which a classic BPF program loads the packet type (SKF_AD_PKTTYPE) and a
 * random number (SKF_AD_RANDOM).
 */
const PACKET_TYPE = 0xffff_f004 | 0;
const RANDOM = 0xffff_f038 | 0;
const PACKET_OUTGOING = 4;

export interface FrameSamplingSocketOptions {
  readonly interfaceName: string;
  /** Whether to sample only the frames that the host transmits on the interface. */
  readonly sentOnly: boolean;
}

export class FrameSamplingSocket {
  readonly #fd: number;
  readonly #sentOnly: boolean;
  readonly #sampleBuffer = new NativeMemory(HEAD_BYTES);

  /**
   * Opens a sampling socket that initially captures every IP frame.
   * @throws {SysError} `ENODEV` if the interface does not exist.
   */
  constructor({ interfaceName, sentOnly }: FrameSamplingSocketOptions) {
    this.#sentOnly = sentOnly;
    this.#fd = openPacketSocket(interfaceName, ETH_P_ALL, (fd) => {
      trySetIntSocketOption(fd, SOL_SOCKET, SO_RCVBUFFORCE, BUFFER_BYTES);
      attachSocketFilter(fd, samplingFilter(1, sentOnly), SO_ATTACH_FILTER);
    });
  }

  /** Sets the sampling rate to one in `count` frames. */
  setSamplingRate(count: number): void {
    attachSocketFilter(this.#fd, samplingFilter(count, this.#sentOnly), SO_ATTACH_FILTER);
  }

  /**
   * Reads the queued samples and returns their number.
   * @param take Receives the first bytes of each frame, in a buffer that is reused.
   * @throws {SysError} `ENETDOWN` if the interface has gone down.
   */
  receive(take: (head: Uint8Array) => void): number {
    const { bytes } = this.#sampleBuffer;
    for (let count = 0; count < MAX_SAMPLES; count++) {
      const length = libc.read(this.#fd, bytes, HEAD_BYTES);
      if (length < 0 && errno() === Errno.EAGAIN) return count;
      checkSyscall(length, 'read', 'sampled frames');
      take(bytes.subarray(0, length));
    }
    return MAX_SAMPLES;
  }

  close(): void {
    libc.close(this.#fd);
  }
}

/** Builds a socket filter that accepts each IP frame with a probability of 1 / `count`. */
function samplingFilter(count: number, sentOnly: boolean): ClassicBpfInstruction[] {
  return [
    ...(sentOnly
      ? ([
          [ClassicBpfOpcode.loadWord, 0, 0, PACKET_TYPE],
          [ClassicBpfOpcode.jumpIfEqual, 0, 6, PACKET_OUTGOING],
        ] as const)
      : []),
    [ClassicBpfOpcode.loadHalf, 0, 0, 12],
    [ClassicBpfOpcode.jumpIfEqual, 1, 0, ETH_P_IPV4],
    [ClassicBpfOpcode.jumpIfEqual, 0, 3, ETH_P_IPV6],
    [ClassicBpfOpcode.loadWord, 0, 0, RANDOM],
    [ClassicBpfOpcode.modulo, 0, 0, count],
    [ClassicBpfOpcode.jumpIfEqual, 1, 0, 0],
    [ClassicBpfOpcode.returnConstant, 0, 0, 0],
    [ClassicBpfOpcode.returnConstant, 0, 0, HEAD_BYTES],
  ];
}
