/**
 * Applies packet loss, reordering and delay to one direction of an emulated link. This module
 * performs no I/O. Every frame is preceded by a virtio-net header, as on a TAP device.
 *
 * A GSO frame stands for many packets on the wire, so each of its segments is lost or reordered
 * independently. The runs of segments in between are forwarded as smaller GSO frames, much as a NIC
 * with GRO would deliver them. This is much faster than forwarding every packet separately.
 */
import {
  GSO_UDP,
  TCP_PSH,
  VNET_HEADER_BYTES,
  VnetHeaderOffset,
} from '../../../fastdp/io/offload/vnet-header.ts';
import { foldChecksum, onesComplementSum } from '../../../fastdp/packet/checksum.ts';
import { SeededNumbers } from '../traffic/garbage.ts';

/** The faults of a link. Each one applies to both directions, and defaults to zero. */
export interface Impairments {
  readonly lossPercent?: number;
  /** The percentage of packets that arrive REORDER_DELAY_MS later than the others. */
  readonly reorderPercent?: number;
  /** The one-way delay. */
  readonly delayMs?: number;
}

export const REORDER_DELAY_MS = 2;
/** The capacity of each queue, which holds 25 ms of traffic at 20 Gbit/s. */
const QUEUE_BYTES = 64 << 20;
const IP_OFFSET = VNET_HEADER_BYTES + 14;
const UDP_HEADER_BYTES = 8;
const TCP_FIN = 1;

/** A FIFO queue of frames in a ring buffer. */
class DelayQueue {
  readonly #ring = Buffer.alloc(QUEUE_BYTES);
  readonly #entries: { readonly frame: Buffer; readonly dueMs: number }[] = [];
  #tail = 0;

  get nextDueMs(): number {
    return this.#entries[0]?.dueMs ?? Number.POSITIVE_INFINITY;
  }

  /** Appends a frame for the caller to fill in. Returns null if the queue is full. */
  append(bytes: number, dueMs: number): Buffer | null {
    const head = this.#entries[0]?.frame.byteOffset;
    let start = head === undefined ? 0 : this.#tail;
    if (head !== undefined && start > head && start + bytes > QUEUE_BYTES) start = 0;
    if (head !== undefined && start <= head && start + bytes > head) return null;
    this.#tail = start + bytes;
    const frame = this.#ring.subarray(start, this.#tail);
    this.#entries.push({ frame, dueMs });
    return frame;
  }

  shift(): Buffer | null {
    return this.#entries.shift()?.frame ?? null;
  }
}

export class ImpairedDirection {
  readonly #onTime = new DelayQueue();
  readonly #late = new DelayQueue();
  readonly #numbers: SeededNumbers;

  constructor(seed: number) {
    this.#numbers = new SeededNumbers(seed);
  }

  /** The time at which the next frame arrives, or infinity if the link is empty. */
  get nextDueMs(): number {
    return Math.min(this.#onTime.nextDueMs, this.#late.nextDueMs);
  }

  /** Copies a frame onto the link. */
  send(frame: Buffer, impairments: Impairments, nowMs: number): void {
    const { lossPercent = 0, reorderPercent = 0, delayMs = 0 } = impairments;
    const dueMs = nowMs + delayMs;
    const count = countSegments(frame);
    let first = 0;
    for (let index = 0; index < count; index++) {
      const isLost = this.#happens(lossPercent);
      if (!isLost && !this.#happens(reorderPercent)) continue;
      queueSegments(this.#onTime, frame, first, index, dueMs);
      if (!isLost) queueSegments(this.#late, frame, index, index + 1, dueMs + REORDER_DELAY_MS);
      first = index + 1;
    }
    queueSegments(this.#onTime, frame, first, count, dueMs);
  }

  /** Returns the next frame that has arrived, or null. The frame is valid until the next `send`. */
  receive(nowMs: number): Buffer | null {
    const queue = this.#late.nextDueMs < this.#onTime.nextDueMs ? this.#late : this.#onTime;
    return queue.nextDueMs <= nowMs ? queue.shift() : null;
  }

  #happens(percent: number): boolean {
    return percent > 0 && this.#numbers.below(10_000) < percent * 100;
  }
}

const isUdpGso = (frame: Buffer): boolean => frame[VnetHeaderOffset.gsoType] === GSO_UDP;

const transportOffset = (frame: Buffer): number =>
  VNET_HEADER_BYTES + frame.readUInt16LE(VnetHeaderOffset.checksumStart);

function payloadOffset(frame: Buffer): number {
  const start = transportOffset(frame);
  return start + (isUdpGso(frame) ? UDP_HEADER_BYTES : (frame.readUInt8(start + 12) >>> 4) * 4);
}

function countSegments(frame: Buffer): number {
  if (frame[VnetHeaderOffset.gsoType] === 0) return 1;
  const segmentBytes = frame.readUInt16LE(VnetHeaderOffset.gsoSize);
  return Math.ceil((frame.length - payloadOffset(frame)) / segmentBytes);
}

/** Queues the segments from `first` up to, but excluding, `end` as one frame. */
function queueSegments(
  queue: DelayQueue,
  frame: Buffer,
  first: number,
  end: number,
  dueMs: number,
): void {
  if (first === end) return;
  const isLast = end === countSegments(frame);
  if (first === 0 && isLast) {
    queue.append(frame.length, dueMs)?.set(frame);
    return;
  }
  const segmentBytes = frame.readUInt16LE(VnetHeaderOffset.gsoSize);
  const headerBytes = payloadOffset(frame);
  const skippedBytes = first * segmentBytes;
  const payload = frame.subarray(headerBytes + skippedBytes, headerBytes + end * segmentBytes);
  const part = queue.append(headerBytes + payload.length, dueMs);
  if (part === null) return;
  frame.copy(part, 0, 0, headerBytes);
  part.set(payload, headerBytes);

  const view = new DataView(part.buffer, part.byteOffset, part.length);
  const start = transportOffset(frame);
  updateIpHeader(view, start, first);
  if (isUdpGso(frame)) {
    view.setUint16(start + 4, part.length - start);
  } else {
    view.setUint32(start + 4, view.getUint32(start + 4) + skippedBytes);
    if (!isLast) view.setUint8(start + 13, view.getUint8(start + 13) & ~(TCP_PSH | TCP_FIN));
  }
  // The partial checksum covers the transport length, so subtract the bytes that were removed.
  const checksumAt = start + frame.readUInt16LE(VnetHeaderOffset.checksumOffset);
  const removedBytes = frame.length - part.length;
  view.setUint16(checksumAt, foldChecksum(view.getUint16(checksumAt) + 0xffff - removedBytes));
  if (end - first === 1) view.setUint8(VnetHeaderOffset.gsoType, 0);
}

/** Sets the IP length to match the frame. For IPv4, it also updates the ID and the checksum. */
function updateIpHeader(frame: DataView, headerEnd: number, skippedSegments: number): void {
  const packetBytes = frame.byteLength - IP_OFFSET;
  if (frame.getUint8(IP_OFFSET) >>> 4 === 6) {
    frame.setUint16(IP_OFFSET + 4, packetBytes - 40);
    return;
  }
  frame.setUint16(IP_OFFSET + 2, packetBytes);
  frame.setUint16(IP_OFFSET + 4, frame.getUint16(IP_OFFSET + 4) + skippedSegments);
  frame.setUint16(IP_OFFSET + 10, 0);
  frame.setUint16(IP_OFFSET + 10, ~onesComplementSum(frame, IP_OFFSET, headerEnd - IP_OFFSET));
}
