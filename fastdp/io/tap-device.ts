/**
 * The data plane's TAP device. Reports when the device goes down or is deleted, and recreates a
 * deleted device. See tap-reader.ts and tap-writer.ts for the handling of frames.
 */
import { errorCode } from '../../lib/core/errors.ts';
import { Tap, type TapOptions } from '../../lib/sys/ethernet/tap.ts';
import { Errno, errnoName } from '../../lib/sys/libc.ts';
import type { NativeMemory } from '../../lib/sys/native-memory.ts';
import { VNET_HEADER_BYTES } from './offload/vnet-header.ts';
import type { OffloadStateTracker } from './offload-state-tracker.ts';
import type { DataPlaneDeviceEvent } from './thread-messages.ts';

const REOPEN_MS = 1000;

export interface TapDeviceOptions extends Pick<TapOptions, 'isMultiQueue' | 'steeringProgramFd'> {
  readonly name: string;
  readonly persist: boolean;
  /** The offloads to use. The device disables `tap-udp` if the kernel does not support it. */
  readonly offloads: OffloadStateTracker;
}

/** The part of the device that the reader and the writer use. */
export type TapFrameIo = Pick<TapDevice, 'fd' | 'vnetHeaderBytes' | 'read' | 'writev'>;

export class TapDevice {
  /** Number of frames read from the device. A GSO frame counts as one frame. */
  reads = 0;
  writes = 0;
  writeFailures = 0;
  reopens = 0;
  /** Size of the vnet header that precedes each frame, or 0 if checksum offload is disabled. */
  readonly vnetHeaderBytes: number;
  readonly #options: TapDeviceOptions;
  readonly #onEvent: (event: DataPlaneDeviceEvent) => void;
  #tap: Tap | null;
  #isDown = false;
  /** The time at which to try recreating the device. Valid only while the device is missing. */
  #reopenAtMs = 0;
  #lossErrorCode = '';

  /**
   * Opens the TAP device.
   * @throws {SysError} See Tap.open.
   */
  constructor(options: TapDeviceOptions, onEvent: (event: DataPlaneDeviceEvent) => void) {
    this.#options = options;
    this.#onEvent = onEvent;
    this.vnetHeaderBytes = options.offloads.isEnabled('tap-checksum') ? VNET_HEADER_BYTES : 0;
    this.#tap = openTap(options);
    if (!this.#tap.supportsUdpGso)
      options.offloads.markUnavailable('tap-udp', 'requires Linux 6.2 or later');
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

  /** Reads one frame to `offset` in `memory`. Returns its length, or 0 if no frame is waiting. */
  read(memory: NativeMemory, offset: number, maxBytes: number, nowMs: number): number {
    if (this.#tap === null) return 0;
    const bytes = this.#tap.read(memory, offset, maxBytes);
    if (bytes > 0) {
      this.reads++;
      return bytes;
    }
    if (bytes !== -Errno.EAGAIN && bytes !== -Errno.EINTR) this.#handleReadError(-bytes, nowMs);
    return 0;
  }

  /** Writes `count` iovecs as one frame. Returns false if the kernel rejected it. */
  writev(iovecs: NativeMemory, count: number): boolean {
    const written = this.#tap?.writev(iovecs, count) ?? -Errno.EBADFD;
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
