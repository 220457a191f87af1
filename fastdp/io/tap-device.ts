/**
 * The TAP device as the loop uses it: reads captured frames, writes frames to the bridge, and
 * reports once if it is set down or deleted. A deleted device is created again. With offloads,
 * large frames are split after reading, and segments joined before writing.
 */
import { errorCode } from '../../core/errors.js';
import { Tap, type TapOptions } from '../../sys/ethernet/tap.js';
import { Errno, errnoName } from '../../sys/libc.js';
import { AddressCache, Memory } from '../../sys/memory.js';
import { HANDED_UP_BYTES } from '../kernel/map-layout.js';
import { OpenChecksum } from '../packet/open-checksum.js';
import type { TapPort } from '../port-interfaces.js';
import type { DeviceEvent } from './messages.js';
import { type HandedUpSink, takeOrigin } from './offload/handed-up.js';
import {
  FrameJoiner,
  type JoinedFrame,
  type JoinSink,
  MAX_JOINED,
} from './offload/join-segments.js';
import { type FrameSink, FrameSplitter, type LargeFrameSink } from './offload/split-segments.js';
import { NEEDS_CHECKSUM, VNET_HEADER_BYTES, VnetField } from './offload/vnet-header.js';
import type { Offloads } from './offloads.js';

/** Vnet header and the largest frame: an IP packet of 65 535 bytes, Ethernet header, VLAN tags. */
export const CAPTURE_BYTES = VNET_HEADER_BYTES + 65535 + 14 + 8;
const REOPEN_MS = 1000;
const IOVEC_BYTES = 16;
/** A header, and the payloads of a joined frame. */
const MAX_PIECES = 1 + MAX_JOINED;

export interface TapDeviceOptions extends Pick<TapOptions, 'isMultiQueue' | 'steeringFd'> {
  readonly name: string;
  readonly persist: boolean;
  /** What the device may do; it withdraws `tap-udp` if the kernel can't. */
  readonly offloads: Offloads;
}

export class TapDevice implements TapPort {
  /** Frames read and written; joined ones are counted once. */
  reads = 0;
  writes = 0;
  writeFailures = 0;
  reopens = 0;
  /** Frames whose vnet header contradicts them; dropped. */
  malformed = 0;
  readonly #options: TapDeviceOptions;
  readonly #onEvent: (event: DeviceEvent) => void;
  readonly #memory: Memory;
  /** Takes what the kernel's own forwarding hands up; null while there is no such thing. */
  onHandedUp: HandedUpSink | null = null;
  readonly #splitter = new FrameSplitter();
  readonly #joiner: FrameJoiner;
  readonly #addresses = new AddressCache();
  readonly #noHeader = new Memory(VNET_HEADER_BYTES);
  /** For a frame of its own with an open checksum. */
  readonly #openHeader = new Memory(VNET_HEADER_BYTES);
  /** Iovecs of the frame to be written. */
  readonly #pieces = new Memory(MAX_PIECES * IOVEC_BYTES);
  readonly #open = new OpenChecksum();
  /** 0 if frames are plain. */
  readonly #vnetBytes: number;
  readonly #joins: boolean;
  #tap: Tap | null;
  #isDown = false;
  /** Only while there is no device. */
  #reopenAtMs = 0;
  #lostCode = '';

  /**
   * @param memory frames are read into, CAPTURE_BYTES long; the device's own from now on.
   * @throws {SysError} see Tap.open.
   */
  constructor(
    options: TapDeviceOptions,
    onEvent: (event: DeviceEvent) => void,
    memory = new Memory(CAPTURE_BYTES),
  ) {
    this.#memory = memory;
    this.#options = options;
    this.#onEvent = onEvent;
    this.#vnetBytes = options.offloads.enabled('tap-checksum') ? VNET_HEADER_BYTES : 0;
    this.#joins = options.offloads.enabled('tap-join');
    this.#openHeader.bytes[VnetField.flags] = NEEDS_CHECKSUM;
    this.#tap = openTap(options);
    if (!this.#tap.knowsLargeUdp) options.offloads.withdraw('tap-udp', 'needs Linux 6.2');
    const sink: JoinSink = {
      writeSingle: (buffer, offset, frameBytes, mayBeOpen) =>
        this.#writeSingle(buffer, offset, frameBytes, mayBeOpen),
      writeJoined: (buffer, frame) => this.#writeJoined(buffer, frame),
    };
    this.#joiner = new FrameJoiner(sink, options.offloads.enabled('tap-udp'));
  }

  /** As the kernel has it. */
  get name(): string {
    return this.#tap?.name ?? this.#options.name;
  }

  /** −1 while there is no device. */
  get fd(): number {
    return this.#tap?.fd ?? -1;
  }

  /** When to call `reopen`; null while there is a device. */
  get reopenAtMs(): number | null {
    return this.#tap === null ? this.#reopenAtMs : null;
  }

  /** Frames written from this buffer stay in place until `flush`, and may wait to be joined. */
  setStableBuffer(buffer: Uint8Array): void {
    this.#joiner.setStableBuffer(buffer);
  }

  /**
   * Reads waiting frames, about `limit`, as a large one is not interrupted.
   * @param isEnough asked after each; true ends the batch early.
   * @returns true if more may wait.
   */
  drain(
    limit: number,
    onFrame: FrameSink,
    onLarge: LargeFrameSink,
    nowMs: number,
    isEnough: () => boolean = () => false,
  ): boolean {
    for (let count = 0; count < limit && !isEnough(); ) {
      if (this.#tap === null) return false;
      // Without a vnet header its place before the frame stays zero, which is a header too.
      const skipped = VNET_HEADER_BYTES - this.#vnetBytes;
      const read = this.#tap.read(this.#memory.address + skipped, CAPTURE_BYTES - skipped);
      const bytes = read > 0 ? read + skipped : read;
      if (bytes <= 0) {
        if (bytes !== -Errno.EAGAIN && bytes !== -Errno.EINTR) this.#fail(-bytes, nowMs);
        return false;
      }
      this.reads++;
      const { bytes: buffer, view } = this.#memory;
      const frames =
        this.#splitHandedUp(bytes) ?? this.#splitter.split(buffer, view, bytes, onFrame, onLarge);
      if (frames < 0) this.malformed++;
      count += Math.max(1, frames);
    }
    return true;
  }

  /** @returns true also for a frame that waits; `flush` writes it. */
  write(buffer: Uint8Array, offset: number, frameBytes: number, mayBeOpen: boolean): boolean {
    if (this.#tap === null || offset < 0 || offset + frameBytes > buffer.length) return false;
    if (!this.#joins) return this.#writeSingle(buffer, offset, frameBytes, mayBeOpen);
    return this.#joiner.write(buffer, offset, frameBytes, mayBeOpen);
  }

  /** Writes what waits. */
  flush(): void {
    this.#joiner.flush();
  }

  /** Tries to create a lost device again. */
  reopen(nowMs: number): void {
    if (this.#tap !== null || nowMs < this.#reopenAtMs) return;
    try {
      this.openAgain();
    } catch (error) {
      this.#lose(errorCode(error), nowMs);
    }
  }

  /** The device has been replaced, also if no read has shown it yet. @throws {WeaveError} */
  openAgain(): void {
    this.close();
    this.#tap = openTap(this.#options);
    this.reopens++;
    this.#isDown = false;
    this.#lostCode = '';
    this.#onEvent({ type: 'tap-opened', name: this.#tap.name });
  }

  close(): void {
    this.#tap?.close();
    this.#tap = null;
    this.#reopenAtMs = Number.POSITIVE_INFINITY;
  }

  /** @returns null if it is a frame of the bridge, else as `FrameSplitter.split`. */
  #splitHandedUp(bytes: number): number | null {
    const sink = this.onHandedUp;
    if (sink === null) return null;
    const { bytes: buffer, view } = this.#memory;
    const vni = takeOrigin(buffer, view, bytes);
    if (vni < 0) return null;
    return this.#splitter.split(buffer, view, bytes - HANDED_UP_BYTES, (from, offset, length) => {
      sink(vni, from, offset, length);
      return true;
    });
  }

  /** Reading fails permanently only if the interface has been deleted. */
  #fail(errorNumber: number, nowMs: number): void {
    this.#tap?.close();
    this.#tap = null;
    this.#lose(errnoName(errorNumber), nowMs);
  }

  /** Reported again only if the reason changes. */
  #lose(code: string, nowMs: number): void {
    // A lane waits for its turn, as the order of opening decides which queue it gets.
    const isLane = this.#options.steeringFd !== undefined;
    this.#reopenAtMs = isLane ? Number.POSITIVE_INFINITY : nowMs + REOPEN_MS;
    if (code === this.#lostCode) return;
    this.#lostCode = code;
    this.#onEvent({ type: 'tap-lost', code });
  }

  #writeSingle(
    buffer: Uint8Array,
    offset: number,
    frameBytes: number,
    mayBeOpen: boolean,
  ): boolean {
    let header = this.#noHeader;
    if (mayBeOpen) {
      if (this.#vnetBytes === 0) this.#open.complete(buffer, offset, frameBytes);
      else if (this.#open.find(buffer, offset, frameBytes)) header = this.#describeOpen();
    }
    this.#setPiece(0, header.address, this.#vnetBytes);
    this.#setPiece(1, this.#addresses.of(buffer) + offset, frameBytes);
    return this.#writePieces(2);
  }

  /** The header of a frame whose open checksum has just been found. */
  #describeOpen(): Memory {
    const header = this.#openHeader;
    header.setShort(VnetField.checksumStart, this.#open.transport);
    header.setShort(VnetField.checksumOffset, this.#open.field);
    return header;
  }

  #writeJoined(buffer: Uint8Array, frame: JoinedFrame): boolean {
    const base = this.#addresses.of(buffer);
    this.#setPiece(0, this.#addresses.of(frame.header), frame.headerBytes);
    for (let i = 0; i < frame.pieceCount; i++) {
      const address = base + (frame.pieceOffsets[i] as number);
      this.#setPiece(1 + i, address, frame.pieceBytes[i] as number);
    }
    return this.#writePieces(1 + frame.pieceCount);
  }

  #setPiece(index: number, address: number, bytes: number): void {
    this.#pieces.setWord(index * IOVEC_BYTES, address);
    this.#pieces.setWord(index * IOVEC_BYTES + 8, bytes);
  }

  /** @returns false if the kernel refused the frame. */
  #writePieces(count: number): boolean {
    const written = this.#tap?.writev(this.#pieces.address, count) ?? -Errno.EBADFD;
    if (written >= 0) {
      this.writes++;
      if (this.#isDown) this.#setDown(false);
      return true;
    }
    this.writeFailures++;
    // A deleted device is noticed by the next read, which poll asks for.
    if (written === -Errno.EIO || written === -Errno.ENETDOWN) this.#setDown(true);
    return false;
  }

  #setDown(isDown: boolean): void {
    if (this.#isDown === isDown) return;
    this.#isDown = isDown;
    this.#onEvent({ type: isDown ? 'tap-down' : 'tap-up' });
  }
}

function openTap({ offloads, ...device }: TapDeviceOptions): Tap {
  return Tap.open({
    ...device,
    offloads: offloads.enabled('tap-checksum'),
    segmentation: offloads.enabled('tap-segmentation'),
    largeUdp: offloads.enabled('tap-udp'),
  });
}
