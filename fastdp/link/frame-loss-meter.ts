/**
 * Measures how many workload frames a link loses in each direction, by comparing the frame counters
 * of its two ends (direct loss measurement, RFC 6374 2.2). The loss of probes cannot replace this:
 * a policer lets a few small probes pass while it drops much of the traffic.
 *
 * Latency probes and their replies travel among the frames, so a frame that was sent before a probe
 * has normally arrived before it. The counters are cumulative, so a lost probe does no harm,
 * and the measurement adds no work per frame. The result never affects routing, because it includes
 * loss from congestion.
 */

import type { FrameLossCounts, FrameLossStats } from '../../lib/core/protocol-status.ts';
import type { PeerTrafficCounters } from '../counters.ts';

/** How long a measurement stays in the recent statistics. */
const WINDOW_MS = 60_000;
/** Minimum time between two readings, which bounds the number of intervals in the window. */
const MIN_INTERVAL_MS = 1_000;
/** An interval is lossy if either direction lost at least this fraction of its frames. */
const LOSSY_FRACTION = 0.05;

/** Both ends' frame counters for one direction. Only their lowest 32 bits are used. */
export interface DirectionCounters {
  readonly sent: number;
  readonly received: number;
}

interface Interval {
  readonly endMs: number;
  readonly durationMs: number;
  readonly outbound: FrameLossCounts;
  readonly inbound: FrameLossCounts;
  readonly deliveredBytes: number;
}

const NO_FRAMES: FrameLossCounts = { frames: 0, lost: 0 };

const addCounts = (a: FrameLossCounts, b: FrameLossCounts): FrameLossCounts => ({
  frames: a.frames + b.frames,
  lost: a.lost + b.lost,
});

const lostFraction = ({ frames, lost }: FrameLossCounts): number => lost / Math.max(frames, 1);

/** Counts the frames and the losses of one direction. */
class DirectionMeter {
  total = NO_FRAMES;
  #counters: DirectionCounters;
  /** Frames between the last two readings. Their losses are confirmed by the next reading. */
  #unconfirmedFrames = 0;
  /** Frames that had not arrived at the last reading, and have not been counted as lost. */
  #missingFrames = 0;

  constructor(counters: DirectionCounters) {
    this.#counters = counters;
  }

  /** Returns true if the counters are older than the last reading, because of reordering. */
  isStale({ sent, received }: DirectionCounters): boolean {
    return ((sent - this.#counters.sent) | 0) < 0 || ((received - this.#counters.received) | 0) < 0;
  }

  /**
   * Takes a reading, and returns the counts of the interval that the previous reading ended. A
   * frame is lost only if it is missing at two readings, because a probe may have overtaken it.
   */
  read(counters: DirectionCounters): FrameLossCounts {
    const sent = (counters.sent - this.#counters.sent) | 0;
    const received = (counters.received - this.#counters.received) | 0;
    const missing = this.#missingFrames + sent - received;
    const lost = Math.max(0, Math.min(this.#missingFrames, missing));
    const frames = this.#unconfirmedFrames;
    const counts = { frames, lost: Math.min(lost, frames) };
    this.#counters = counters;
    this.#unconfirmedFrames = sent;
    this.#missingFrames = missing - lost;
    this.total = addCounts(this.total, counts);
    return counts;
  }
}

export class FrameLossMeter {
  readonly #traffic: PeerTrafficCounters;
  /** The meters of both directions, or null before the first reading. */
  #meters: { readonly outbound: DirectionMeter; readonly inbound: DirectionMeter } | null = null;
  #lastReading = { atMs: 0, bytesSent: 0, bytesReceived: 0 };
  /** The interval between the last two readings, whose losses are not confirmed yet. */
  #unconfirmed = { endMs: 0, durationMs: 0, bytesSent: 0, bytesReceived: 0 };
  /** The recent intervals that carried frames, oldest first. */
  #intervals: Interval[] = [];

  constructor(traffic: PeerTrafficCounters) {
    this.#traffic = traffic;
  }

  /** Handles the counters from one probe and its reply. The neighbour's values are untrusted. */
  handleCounters(outbound: DirectionCounters, inbound: DirectionCounters, nowMs: number): void {
    const meters = this.#meters;
    const last = this.#lastReading;
    const { bytesSent, bytesReceived } = this.#traffic;
    // A peer that only echoes probes returns their zero padding in place of the counters.
    const hasPeerCounters = outbound.received !== 0 || inbound.sent !== 0;
    if (meters === null) {
      this.#meters = {
        outbound: new DirectionMeter(outbound),
        inbound: new DirectionMeter(inbound),
      };
    } else if (hasPeerCounters) {
      if (nowMs < last.atMs + MIN_INTERVAL_MS) return;
      if (meters.outbound.isStale(outbound) || meters.inbound.isStale(inbound)) return;
      this.#confirmInterval(meters.outbound.read(outbound), meters.inbound.read(inbound), nowMs);
      this.#unconfirmed = {
        endMs: nowMs,
        durationMs: nowMs - last.atMs,
        bytesSent: bytesSent - last.bytesSent,
        bytesReceived: bytesReceived - last.bytesReceived,
      };
    }
    this.#lastReading = { atMs: nowMs, bytesSent, bytesReceived };
  }

  /** Returns the statistics, or null if no frames have been measured yet. */
  status(nowMs: number): FrameLossStats | null {
    if (this.#meters === null) return null;
    const { outbound, inbound } = this.#meters;
    if (outbound.total.frames + inbound.total.frames === 0) return null;
    const recent = this.#recentIntervals(nowMs);
    const lossy = recent.filter(
      (each) => Math.max(lostFraction(each.outbound), lostFraction(each.inbound)) >= LOSSY_FRACTION,
    );
    const lossyBytes = lossy.reduce((sum, each) => sum + each.deliveredBytes, 0);
    const lossyMs = lossy.reduce((sum, each) => sum + each.durationMs, 0);
    return {
      outbound: recent.map((each) => each.outbound).reduce(addCounts, NO_FRAMES),
      inbound: recent.map((each) => each.inbound).reduce(addCounts, NO_FRAMES),
      totalOutbound: outbound.total,
      totalInbound: inbound.total,
      lossyIntervals: lossy.length,
      lossyBitsPerSecond: Math.round((8_000 * lossyBytes) / Math.max(lossyMs, 1)),
    };
  }

  #confirmInterval(outbound: FrameLossCounts, inbound: FrameLossCounts, nowMs: number): void {
    this.#intervals = this.#recentIntervals(nowMs);
    if (outbound.frames + inbound.frames === 0) return;
    const { endMs, durationMs, bytesSent, bytesReceived } = this.#unconfirmed;
    const deliveredBytes = bytesSent * (1 - lostFraction(outbound)) + bytesReceived;
    this.#intervals.push({ endMs, durationMs, outbound, inbound, deliveredBytes });
  }

  #recentIntervals(nowMs: number): Interval[] {
    return this.#intervals.filter(({ endMs }) => nowMs - endMs < WINDOW_MS);
  }
}

/** Combines the statistics of two links that run in parallel, such as a main link and a lane. */
export const combineFrameLoss = (a: FrameLossStats, b: FrameLossStats): FrameLossStats => ({
  outbound: addCounts(a.outbound, b.outbound),
  inbound: addCounts(a.inbound, b.inbound),
  totalOutbound: addCounts(a.totalOutbound, b.totalOutbound),
  totalInbound: addCounts(a.totalInbound, b.totalInbound),
  lossyIntervals: Math.max(a.lossyIntervals, b.lossyIntervals),
  lossyBitsPerSecond: a.lossyBitsPerSecond + b.lossyBitsPerSecond,
});
