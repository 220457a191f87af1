/**
 * Counts the multicast traffic sent by local workloads, for status reports and rate measurement.
 */

import type { Mac } from '../../lib/core/mac.ts';
import { formatMulticastGroup, readMulticastGroup } from '../../lib/core/multicast-group.ts';
import type { MulticastStreamStats } from '../../lib/core/protocol-status.ts';
import type { Frame } from '../packet/frame.ts';
import { getFrameIpFamily, getMulticastDestinationOffset } from '../packet/igmp-mld.ts';

/** Maximum number of streams tracked. A stream is the traffic from one workload to one group. */
const MAX_STREAMS = 1_024;
/** Idle time after which a stream may be evicted to make room for another. */
const IDLE_MS = 60_000;
/**
 * Minimum period over which a multicast stream's frame rate is averaged. It is also used as the
 * minimum interval between scans for idle streams.
 */
const WINDOW_MS = 1_000;
/** Idle time after which a stream's rate is reported as zero. */
const SILENCE_MS = 5_000;

class MulticastStream {
  frames = 0;
  copies = 0;
  droppedCopies = 0;
  framesPerSecond = 0;
  windowFrames = 0;
  windowStartMs: number;
  lastFrameMs: number;
  readonly mac: number;
  readonly groupMac: number;
  readonly group: string;

  constructor({ sourceMac, destinationMac }: Frame, group: string, nowMs: number) {
    this.mac = sourceMac;
    this.groupMac = destinationMac;
    this.group = group;
    this.windowStartMs = nowMs;
    this.lastFrameMs = nowMs;
  }
}

export class MulticastCounters {
  /**
   * Multicast streams, keyed by source MAC address and then by group MAC address. Holds at most
   * MAX_STREAMS streams in total.
   */
  readonly #streams = new Map<number, Map<number, MulticastStream>>();
  #streamCount = 0;
  #lastStream: MulticastStream | null = null;
  /** Time of the last scan for idle streams. */
  #lastIdleScanMs = Number.NEGATIVE_INFINITY;

  /**
   * Adds a multicast frame to its stream's counters. About once a second, returns the stream's
   * newly measured rate in frames per second. All other calls return 0.
   * @param copies `asked` is the number of copies for hosts that joined the group, and `unasked` is
   *   the number for other hosts. If `floods` is false, the `unasked` copies count as dropped.
   */
  countFrame(
    frame: Frame,
    copies: { readonly asked: number; readonly unasked: number; readonly floods: boolean },
    nowMs: number,
  ): number {
    const stream = this.#findOrAddStream(frame, nowMs);
    if (stream === null) return 0;
    stream.frames += 1;
    stream.copies += copies.asked;
    if (copies.floods) stream.copies += copies.unasked;
    else stream.droppedCopies += copies.unasked;
    stream.lastFrameMs = nowMs;
    const windowMs = nowMs - stream.windowStartMs;
    const isMeasured = windowMs >= WINDOW_MS;
    if (isMeasured) {
      stream.framesPerSecond = Math.round((stream.windowFrames * 1_000) / windowMs);
      stream.windowFrames = 0;
      stream.windowStartMs = nowMs;
    }
    stream.windowFrames += 1;
    return isMeasured ? stream.framesPerSecond : 0;
  }

  status(nowMs: number): MulticastStreamStats[] {
    const all = [...this.#streams.values()].flatMap((streams) => [...streams.values()]);
    return all.map(({ mac, group, frames, copies, droppedCopies, ...rest }) => ({
      mac: mac as Mac,
      group,
      frames,
      copies,
      droppedCopies,
      framesPerSecond: nowMs - rest.lastFrameMs > SILENCE_MS ? 0 : rest.framesPerSecond,
    }));
  }

  /** Returns the frame's stream, creating it if necessary. Returns null if the table is full. */
  #findOrAddStream(frame: Frame, nowMs: number): MulticastStream | null {
    const { sourceMac, destinationMac } = frame;
    const last = this.#lastStream;
    if (last?.mac === sourceMac && last.groupMac === destinationMac) return last;
    let streams = this.#streams.get(sourceMac);
    let stream = streams?.get(destinationMac);
    if (stream === undefined) {
      if (this.#streamCount >= MAX_STREAMS) this.#removeIdle(nowMs);
      if (this.#streamCount >= MAX_STREAMS) return null;
      const family = getFrameIpFamily(frame);
      const group = readMulticastGroup(frame.buffer, getMulticastDestinationOffset(frame), family);
      stream = new MulticastStream(frame, formatMulticastGroup(group), nowMs);
      streams ??= new Map();
      this.#streams.set(sourceMac, streams.set(destinationMac, stream));
      this.#streamCount++;
    }
    this.#lastStream = stream;
    return stream;
  }

  #removeIdle(nowMs: number): void {
    if (nowMs - this.#lastIdleScanMs < WINDOW_MS) return;
    this.#lastIdleScanMs = nowMs;
    this.#lastStream = null;
    for (const [source, streams] of this.#streams) {
      for (const [group, { lastFrameMs }] of streams) {
        if (nowMs - lastFrameMs > IDLE_MS && streams.delete(group)) this.#streamCount--;
      }
      if (streams.size === 0) this.#streams.delete(source);
    }
  }
}
