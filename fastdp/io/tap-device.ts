/**
 * The data plane's TAP device. Reads frames from the bridge, writes frames to it, reports when the
 * device goes down or is deleted, and recreates a deleted device. With offloads enabled, GSO frames
 * are segmented after reading, and segments are coalesced before writing.
 */
import { errorCode } from '../../core/errors.js';
import { Tap, type TapOptions } from '../../sys/ethernet/tap.js';
import { Errno, errnoName } from '../../sys/libc.js';
import { BufferAddressCache, NativeMemory } from '../../sys/native-memory.js';
import type { TapPort } from '../datagram-and-tap-ports.js';
import { PUNT_HEADER_BYTES } from '../kernel/bpf-map-layout.js';
import { PartialChecksum } from '../packet/partial-checksum.js';
import {
  type FrameSink,
  GsoFrameSegmenter,
  type GsoFrameSink,
} from './offload/gso-frame-segmenter.js';
import { type PuntedFrameSink, stripPuntHeader } from './offload/punted-frame.js';
import {
  type CoalescedFrame,
  type CoalescedFrameSink,
  MAX_COALESCED_SEGMENTS,
  SegmentCoalescer,
} from './offload/segment-coalescer.js';
import {
  VNET_FLAG_NEEDS_CHECKSUM,
  VNET_HEADER_BYTES,
  VnetHeaderOffset,
} from './offload/vnet-header.js';
import type { OffloadStateTracker } from './offload-state-tracker.js';
import type { DataPlaneDeviceEvent } from './thread-messages.js';

/**
 * Capture buffer size: the vnet header, a 65,535-byte IP packet, an Ethernet header and two VLAN
 * tags.
 */
export const CAPTURE_BUFFER_BYTES = VNET_HEADER_BYTES + 65535 + 14 + 8;
const REOPEN_MS = 1000;
const IOVEC_BYTES = 16;
/** Maximum iovecs per write: one for the headers and one per coalesced segment. */
const MAX_PIECES = 1 + MAX_COALESCED_SEGMENTS;

export interface TapDeviceOptions extends Pick<TapOptions, 'isMultiQueue' | 'steeringProgramFd'> {
  readonly name: string;
  readonly persist: boolean;
  /** The offloads to use. The device disables `tap-udp` if the kernel does not support it. */
  readonly offloads: OffloadStateTracker;
}

export class TapDevice implements TapPort {
  /** Number of frames read from the device. A GSO frame counts as one frame. */
  reads = 0;
  writes = 0;
  writeFailures = 0;
  reopens = 0;
  /** Number of frames dropped because of an inconsistent vnet header. */
  malformedFrames = 0;
  readonly #options: TapDeviceOptions;
  readonly #onEvent: (event: DataPlaneDeviceEvent) => void;
  readonly #memory: NativeMemory;
  /**
   * Callback for frames that the kernel fast path passes to user space. It is null while the fast
   * path is not in use.
   */
  onPuntedFrame: PuntedFrameSink | null = null;
  readonly #segmenter = new GsoFrameSegmenter();
  readonly #coalescer: SegmentCoalescer;
  readonly #bufferAddresses = new BufferAddressCache();
  readonly #emptyVnetHeader = new NativeMemory(VNET_HEADER_BYTES);
  /** The vnet header for a single frame with a partial checksum. */
  readonly #partialChecksumHeader = new NativeMemory(VNET_HEADER_BYTES);
  /** The iovec array for the next write. */
  readonly #iovecs = new NativeMemory(MAX_PIECES * IOVEC_BYTES);
  readonly #partialChecksum = new PartialChecksum();
  /** Size of the vnet header, or 0 if checksum offload is disabled. */
  readonly #vnetHeaderBytes: number;
  readonly #isCoalescingEnabled: boolean;
  #tap: Tap | null;
  #isDown = false;
  /** The time at which to try recreating the device. Valid only while the device is missing. */
  #reopenAtMs = 0;
  #lossErrorCode = '';

  /**
   * Opens the TAP device.
   * @param memory The capture buffer, CAPTURE_BUFFER_BYTES long. The device takes ownership of it.
   * @throws {SysError} See Tap.open.
   */
  constructor(
    options: TapDeviceOptions,
    onEvent: (event: DataPlaneDeviceEvent) => void,
    memory = new NativeMemory(CAPTURE_BUFFER_BYTES),
  ) {
    this.#memory = memory;
    this.#options = options;
    this.#onEvent = onEvent;
    this.#vnetHeaderBytes = options.offloads.isEnabled('tap-checksum') ? VNET_HEADER_BYTES : 0;
    this.#isCoalescingEnabled = options.offloads.isEnabled('tap-join');
    this.#partialChecksumHeader.bytes[VnetHeaderOffset.flags] = VNET_FLAG_NEEDS_CHECKSUM;
    this.#tap = openTap(options);
    if (!this.#tap.supportsUdpGso)
      options.offloads.markUnavailable('tap-udp', 'requires Linux 6.2 or later');
    const sink: CoalescedFrameSink = {
      writeSingle: (buffer, offset, frameBytes, mayBePartial) =>
        this.#writeSingle(buffer, offset, frameBytes, mayBePartial),
      writeCoalesced: (buffer, frame) => this.#writeCoalesced(buffer, frame),
    };
    this.#coalescer = new SegmentCoalescer(sink, options.offloads.isEnabled('tap-udp'));
  }

  /** The interface name assigned by the kernel. */
  get name(): string {
    return this.#tap?.name ?? this.#options.name;
  }

  /** The file descriptor, or −1 while the device is missing. */
  get fd(): number {
    return this.#tap?.fd ?? -1;
  }

  /** The time at which `reopenIfDue` should be called, or null while the device exists. */
  get reopenAtMs(): number | null {
    return this.#tap === null ? this.#reopenAtMs : null;
  }

  /**
   * Registers the buffer that holds incoming frames. Only frames in this buffer are coalesced. The
   * caller must not overwrite the buffer until it has called `flush`.
   */
  setStableBuffer(buffer: Uint8Array): void {
    this.#coalescer.setStableBuffer(buffer);
  }

  /**
   * Reads up to `limit` frames from the device, and returns true if more frames may be waiting. All
   * segments of a GSO frame are processed, even if that exceeds the limit.
   * @param shouldStop Called before each read. Reading stops if it returns true.
   */
  readFrames(
    limit: number,
    onFrame: FrameSink,
    onGsoFrame: GsoFrameSink,
    nowMs: number,
    shouldStop: () => boolean = () => false,
  ): boolean {
    for (let count = 0; count < limit && !shouldStop(); ) {
      if (this.#tap === null) return false;
      // If the device has no vnet header, leave that part of the buffer zeroed. An all-zero header
      // describes an ordinary frame.
      const skipped = VNET_HEADER_BYTES - this.#vnetHeaderBytes;
      const read = this.#tap.read(this.#memory.address + skipped, CAPTURE_BUFFER_BYTES - skipped);
      const bytes = read > 0 ? read + skipped : read;
      if (bytes <= 0) {
        if (bytes !== -Errno.EAGAIN && bytes !== -Errno.EINTR) this.#handleReadError(-bytes, nowMs);
        return false;
      }
      this.reads++;
      const { bytes: buffer, view } = this.#memory;
      const frames =
        this.#splitPunted(bytes) ?? this.#segmenter.split(buffer, view, bytes, onFrame, onGsoFrame);
      if (frames < 0) this.malformedFrames++;
      count += Math.max(1, frames);
    }
    return true;
  }

  /**
   * Writes a frame, or queues it for coalescing until `flush`. Returns false if the frame was
   * rejected.
   */
  write(buffer: Uint8Array, offset: number, frameBytes: number, mayBePartial: boolean): boolean {
    if (this.#tap === null || offset < 0 || offset + frameBytes > buffer.length) return false;
    if (!this.#isCoalescingEnabled)
      return this.#writeSingle(buffer, offset, frameBytes, mayBePartial);
    return this.#coalescer.write(buffer, offset, frameBytes, mayBePartial);
  }

  /** Writes any frames that are queued for coalescing. */
  flush(): void {
    this.#coalescer.flush();
  }

  /** Tries to recreate a deleted device if the retry time has passed. */
  reopenIfDue(nowMs: number): void {
    if (this.#tap !== null || nowMs < this.#reopenAtMs) return;
    try {
      this.reopenNow();
    } catch (error) {
      this.#handleDeviceLost(errorCode(error), nowMs);
    }
  }

  /**
   * Closes and reopens the device immediately. Unlike `reopenIfDue`, it does not wait for a read
   * error to show that the device was deleted.
   * @throws {WeaveError} If the device cannot be opened.
   */
  reopenNow(): void {
    this.close();
    this.#tap = openTap(this.#options);
    this.reopens++;
    this.#isDown = false;
    this.#lossErrorCode = '';
    this.#onEvent({ type: 'tap-opened', name: this.#tap.name });
  }

  close(): void {
    this.#tap?.close();
    this.#tap = null;
    this.#reopenAtMs = Number.POSITIVE_INFINITY;
  }

  /**
   * Handles a frame that the kernel fast path passed to user space. Returns the number of frames
   * delivered, or −1 if the frame is malformed. Returns null without doing anything if the frame
   * came from the bridge instead.
   */
  #splitPunted(bytes: number): number | null {
    const sink = this.onPuntedFrame;
    if (sink === null) return null;
    const { bytes: buffer, view } = this.#memory;
    const vni = stripPuntHeader(buffer, view, bytes);
    if (vni < 0) return null;
    return this.#segmenter.split(
      buffer,
      view,
      bytes - PUNT_HEADER_BYTES,
      (from, offset, length) => {
        sink(vni, from, offset, length);
        return true;
      },
    );
  }

  /** Handles a permanent read error, which means that the interface was deleted. */
  #handleReadError(errorNumber: number, nowMs: number): void {
    this.#tap?.close();
    this.#tap = null;
    this.#handleDeviceLost(errnoName(errorNumber), nowMs);
  }

  /** Schedules a reopen and reports the lost device, unless the same error was already reported. */
  #handleDeviceLost(code: string, nowMs: number): void {
    // Only the primary thread reopens the device on a timer. Lanes wait for a command, because the
    // kernel numbers the TAP queues in the order in which they are opened.
    const isLane = this.#options.steeringProgramFd !== undefined;
    this.#reopenAtMs = isLane ? Number.POSITIVE_INFINITY : nowMs + REOPEN_MS;
    if (code === this.#lossErrorCode) return;
    this.#lossErrorCode = code;
    this.#onEvent({ type: 'tap-lost', code });
  }

  #writeSingle(
    buffer: Uint8Array,
    offset: number,
    frameBytes: number,
    mayBePartial: boolean,
  ): boolean {
    let header = this.#emptyVnetHeader;
    if (mayBePartial) {
      if (this.#vnetHeaderBytes === 0) this.#partialChecksum.complete(buffer, offset, frameBytes);
      else if (this.#partialChecksum.detect(buffer, offset, frameBytes))
        header = this.#describePartialChecksum();
    }
    this.#setIovec(0, header.address, this.#vnetHeaderBytes);
    this.#setIovec(1, this.#bufferAddresses.addressOf(buffer) + offset, frameBytes);
    return this.#writeIovecs(2);
  }

  /**
   * Returns a vnet header that tells the kernel where to complete the frame's checksum. The offsets
   * come from the preceding call to `#partialChecksum.find`.
   */
  #describePartialChecksum(): NativeMemory {
    const header = this.#partialChecksumHeader;
    header.setShort(VnetHeaderOffset.checksumStart, this.#partialChecksum.transportOffset);
    header.setShort(VnetHeaderOffset.checksumOffset, this.#partialChecksum.checksumFieldOffset);
    return header;
  }

  #writeCoalesced(buffer: Uint8Array, frame: CoalescedFrame): boolean {
    const base = this.#bufferAddresses.addressOf(buffer);
    this.#setIovec(0, this.#bufferAddresses.addressOf(frame.header), frame.headerBytes);
    for (let i = 0; i < frame.segmentCount; i++) {
      const address = base + (frame.payloadOffsets[i] as number);
      this.#setIovec(1 + i, address, frame.payloadBytes[i] as number);
    }
    return this.#writeIovecs(1 + frame.segmentCount);
  }

  #setIovec(index: number, address: number, bytes: number): void {
    this.#iovecs.setWord(index * IOVEC_BYTES, address);
    this.#iovecs.setWord(index * IOVEC_BYTES + 8, bytes);
  }

  /** Writes the first `count` iovecs as one frame. Returns false if the kernel rejected it. */
  #writeIovecs(count: number): boolean {
    const written = this.#tap?.writev(this.#iovecs.address, count) ?? -Errno.EBADFD;
    if (written >= 0) {
      this.writes++;
      if (this.#isDown) this.#setDown(false);
      return true;
    }
    this.writeFailures++;
    // These errors mean that the device is down. If the device was deleted instead, the next read
    // detects that.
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
    hasOffloads: offloads.isEnabled('tap-checksum'),
    allowsTcpGso: offloads.isEnabled('tap-segmentation'),
    allowsUdpGso: offloads.isEnabled('tap-udp'),
  });
}
