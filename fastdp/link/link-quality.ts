/**
 * Calculates the cost of the link to one peer from its packet loss, outages and delay. The state is
 * kept across reconnections. The mesh uses the cost to decide whether to route around the link.
 *
 *   good ── a probe is lost ──▶ suspect ── repeated loss ──▶ degraded ◀── two outages
 *     ▲──────── no further loss ───┘                            │
 *     └──────── a clean window of probes, then the hold-down ───┘
 *
 * A healthy link is probed only while it carries frames. A probe counts as lost only after a later
 * probe has been answered (as in RFC 9002, section 6.1), so a stalled peer is not mistaken for
 * packet loss. Loss is ignored while the overlay's own traffic congests the link, because rerouting
 * that traffic would only move the congestion.
 */

import { nextBackoffMs } from '../../lib/core/backoff.ts';
import {
  GOOD_LINK_COST_MS,
  type LinkCost,
  type LinkTraffic,
} from '../../mesh/transport/overlay-transport.ts';
import { DelayEstimator } from './delay-estimator.ts';

/**
 * Interval at which link quality is evaluated and probes are sent (see `LinkQuality.tick`). It is
 * not a round number, so that probes do not synchronise with periodic faults.
 */
export const QUALITY_TICK_MS = 270;
/**
 * Number of probes to send per tick during fast probing, which is used to confirm quickly that a
 * link is losing packets or has recovered.
 */
const FAST_PROBES = 4;
/** Size of the sliding window of probe results that is used to calculate packet loss. */
const WINDOW = 256;
/** A link is marked as degraded when this many of the last WINDOW probes (about 4%) were lost. */
const DEGRADED_LOSSES = 10;
/**
 * Minimum number of separate bursts of probe loss before a link is marked as degraded. This
 * prevents a single outage from being mistaken for persistent packet loss.
 */
const DEGRADED_RUNS = 4;
/** A degraded link can recover only if at most this many of the last WINDOW probes were lost. */
const CLEAN_LOSSES = 2;
/** Number of consecutive probe replies that return a link from the `suspect` state to `good`. */
const SUSPECT_REPLIES = 100;
/**
 * Idle time after which the probe results of a link that is not degraded are discarded. The link
 * may be idle because the peer detected the loss first, and old results must not degrade it after
 * the repair. The peer needs longer than this to collect a clean window.
 */
const STALE_RESULTS_MS = 15_000;
/** Number of consecutive replies after which a degraded link is probed at the fast rate. */
const RECOVERY_REPLIES = 20;
/**
 * The allowance for packet reordering. An unanswered probe is declared lost this long after a later
 * probe was answered.
 */
const REORDER_MS = 500;
/** Maximum number of outstanding probes per link. */
export const MAX_PENDING_QUALITY_PROBES = 128;

/**
 * Penalties that are added to a link's cost. The first is added for each percentage point of
 * round-trip packet loss. The second is the minimum penalty for a flapping link.
 */
const LOSS_PERCENT_COST_MS = 100;
const FLAPPING_COST_MS = 3_000;
/** A link's cost is reported again only when it has changed by at least this factor. */
const REPORT_RATIO = 1.25;
/** A link is flapping if two outages begin within this time. */
const FLAP_WINDOW_MS = 120_000;
/**
 * Bounds for the hold-down time, during which a degraded link must stay almost free of loss before
 * it is considered healthy. The hold-down applies if the link degrades again within `maxMs` of
 * recovering. It doubles each time this happens, as in route flap damping (RFC 2439).
 */
const HOLD_DOWN = { firstMs: 30_000, maxMs: 600_000 };

/** How long a link stays classified as active, loaded or saturated after its traffic drops. */
const ACTIVITY_MS = 3_000;
/** Traffic has ended when a pause exceeds its longest earlier pause by this much. */
const PAUSE_MARGIN_MS = 2 * QUALITY_TICK_MS;
/**
 * How long to keep probing after the last datagram from the peer, if this host has no frames to
 * send to that peer.
 */
const SILENCE_MS = 600;
/**
 * The traffic rate (about 0.5 Mbit/s) above which a link counts as loaded. Queueing delay on a
 * loaded link is assumed to be caused by the overlay's own traffic.
 */
export const LOAD_THRESHOLD_BYTES_PER_MS = 60;
/**
 * The queueing delay that indicates congestion. The first value applies if this link is loaded, and
 * the second if only the total traffic of either host is high.
 */
const LINK_QUEUE_MS = 1;
const HOST_QUEUE_MS = 5;
/** Above these rates (200 Mbit/s, 20,000 frames/s), all loss is attributed to congestion. */
const SATURATED_BYTES_PER_MS = 25_000;
const SATURATED_FRAMES_PER_MS = 20;
/**
 * If the average frame on a link is larger than this, every second probe is padded to a large size,
 * in order to detect loss that affects only large packets.
 */
const LARGE_FRAME_BYTES = 400;

export interface QualityProbe {
  /** The sequence number to pass to `handleReply`. It starts at 1. */
  readonly number: number;
  readonly isLarge: boolean;
}

interface PendingProbe {
  readonly number: number;
  readonly sentMs: number;
  isAnswered: boolean;
  /** The time at which a later probe was first answered, or Infinity if none has been. */
  overtakenMs: number;
}

export class LinkQuality {
  readonly #delayEstimator = new DelayEstimator();
  #state: 'good' | 'suspect' | 'degraded' = 'good';
  #cost: LinkCost | null = null;
  #pendingProbes: PendingProbe[] = [];
  /**
   * The recent probe results since the link left the `good` state, oldest first. `true` means that
   * the probe was lost.
   */
  #recentProbeResults: boolean[] = [];
  #consecutiveReplies = 0;
  #probesSent = 0;
  #ticks = 0;
  #wantsFastProbes = false;
  #usesLargeProbes = false;
  #isFlapping = false;
  #holdDownMs = 0;
  /** The longest time between two ticks with outgoing frames since the link became active. */
  #longestPauseMs = 0;
  /** The traffic since the last tick. */
  #trafficSinceTick = { hasSent: false, frames: 0, bytes: 0 };
  /** The time at which each of these conditions was last observed. */
  readonly #lastObservedMs = {
    sent: -Infinity,
    heard: -Infinity,
    active: -Infinity,
    loaded: -Infinity,
    hostLoaded: -Infinity,
    saturated: -Infinity,
    outage: -Infinity,
    lossy: -Infinity,
    recovered: -Infinity,
  };

  /**
   * The link's cost, or null if the link is healthy and has low latency. The same object is
   * returned until the cost changes significantly, so callers can compare it by identity.
   */
  get cost(): LinkCost | null {
    return this.#cost;
  }

  /** Whether the last call to `tick` found that the link should be probed at the higher rate. */
  get wantsFastProbes(): boolean {
    return this.#wantsFastProbes;
  }

  /**
   * Returns true if this host has recently been sending frames on the link. A single burst within
   * one tick does not count. A link without any sign of loss becomes inactive as soon as its
   * traffic has ended, so that probes do not keep waking both hosts.
   */
  isActive(nowMs: number): boolean {
    const isHealthy = this.#state === 'good' && this.#pendingProbes.length === 0;
    const graceMs = isHealthy ? this.#longestPauseMs + PAUSE_MARGIN_MS : ACTIVITY_MS;
    return nowMs < this.#lastObservedMs.active + Math.min(graceMs, ACTIVITY_MS);
  }

  /** Returns true if `tick` must be called even if no more frames flow. */
  needsTicks(nowMs: number): boolean {
    return this.#state === 'degraded' || this.#delayEstimator.isChanging || this.isActive(nowMs);
  }

  /** Records traffic that was exchanged with the peer, over any transport. */
  noteTraffic({ framesSent, framesReceived, bytes }: LinkTraffic): void {
    this.#trafficSinceTick.hasSent ||= framesSent > 0;
    this.#trafficSinceTick.frames += framesSent + framesReceived;
    this.#trafficSinceTick.bytes += bytes;
  }

  /** Records that a datagram has arrived from the peer. */
  noteReceived(nowMs: number): void {
    this.#lastObservedMs.heard = nowMs;
  }

  /**
   * Records that this host or the peer has heavy traffic in total. Traffic to other peers can
   * congest this link too, because all of a host's links probably share one uplink.
   */
  noteHeavyHostTraffic(nowMs: number): void {
    this.#lastObservedMs.hostLoaded = nowMs;
  }

  /** Adds an RTT sample from any kind of probe. */
  handleRoundTrip(roundTripMs: number, nowMs: number): void {
    this.#delayEstimator.addSample(
      roundTripMs,
      nowMs < this.#lastObservedMs.hostLoaded + ACTIVITY_MS,
      nowMs,
    );
    this.#updateCost();
  }

  /** Handles the reply to a probe that `tick` returned. */
  handleReply(number: number, nowMs: number): void {
    for (const probe of this.#pendingProbes) {
      if (probe.number === number) probe.isAnswered = true;
      else if (probe.number < number) probe.overtakenMs = Math.min(probe.overtakenMs, nowMs);
    }
  }

  /** Records that the established link has stopped working. */
  handleOutage(nowMs: number): void {
    const periodMs = nowMs - this.#lastObservedMs.outage;
    this.#lastObservedMs.outage = nowMs;
    this.#pendingProbes = [];
    const isRelapse = nowMs < this.#lastObservedMs.recovered + FLAP_WINDOW_MS;
    if (periodMs > FLAP_WINDOW_MS && !isRelapse) return;
    this.#degrade(nowMs);
    this.#isFlapping = true;
    this.#recentProbeResults = [];
    // Hold the link in the degraded state for at least twice the interval between its outages, so
    // that it does not recover if it is still flapping.
    this.#holdDownMs = Math.max(this.#holdDownMs, 2 * Math.min(periodMs, FLAP_WINDOW_MS));
    this.#updateCost();
  }

  /**
   * Updates the link's state from the probe replies so far, and returns the probes to send now.
   * @param stride The number of ticks between routine probes. The caller increases it to limit the
   *   total probe rate across all links.
   * @param fastStride The number of ticks between bursts of probes during fast probing.
   */
  tick(stride: number, fastStride: number, nowMs: number): QualityProbe[] {
    this.#ticks += 1;
    if (this.#state !== 'degraded' && nowMs > this.#lastObservedMs.active + STALE_RESULTS_MS) {
      this.#pendingProbes = [];
      this.#markGood();
    }
    this.#classifyTraffic(nowMs);
    for (let [probe] = this.#pendingProbes; probe !== undefined; [probe] = this.#pendingProbes) {
      if (!probe.isAnswered && nowMs < probe.overtakenMs + REORDER_MS) break;
      this.#pendingProbes.shift();
      if (!this.#isCongested(nowMs)) this.#recordProbeResult(!probe.isAnswered, nowMs);
    }
    this.#updateCost();
    const due = this.#countProbesDue(stride, nowMs);
    this.#wantsFastProbes = due === FAST_PROBES;
    if (this.#wantsFastProbes && this.#ticks % fastStride !== 0) return [];
    return Array.from({ length: due }, () => {
      const number = ++this.#probesSent;
      this.#pendingProbes.push({ number, sentMs: nowMs, isAnswered: false, overtakenMs: Infinity });
      if (this.#pendingProbes.length > MAX_PENDING_QUALITY_PROBES) this.#pendingProbes.shift();
      return { number, isLarge: this.#usesLargeProbes && number % 2 === 0 };
    });
  }

  #classifyTraffic(nowMs: number): void {
    const { hasSent, frames, bytes } = this.#trafficSinceTick;
    this.#trafficSinceTick = { hasSent: false, frames: 0, bytes: 0 };
    const last = this.#lastObservedMs;
    if (hasSent) {
      const pauseMs = nowMs - last.sent;
      if (pauseMs < ACTIVITY_MS) last.active = nowMs;
      this.#longestPauseMs = pauseMs < ACTIVITY_MS ? Math.max(this.#longestPauseMs, pauseMs) : 0;
      last.sent = nowMs;
    }
    if (bytes > LOAD_THRESHOLD_BYTES_PER_MS * QUALITY_TICK_MS) last.loaded = nowMs;
    if (bytes > SATURATED_BYTES_PER_MS * QUALITY_TICK_MS) last.saturated = nowMs;
    if (frames > SATURATED_FRAMES_PER_MS * QUALITY_TICK_MS) last.saturated = nowMs;
    // Stop using large probes only while the link is healthy. Otherwise, a link that drops only
    // large packets would appear to have recovered.
    if (bytes > frames * LARGE_FRAME_BYTES) this.#usesLargeProbes = true;
    else if (frames > 0 && this.#state === 'good') this.#usesLargeProbes = false;
  }

  #isCongested(nowMs: number): boolean {
    const { loaded, hostLoaded, saturated } = this.#lastObservedMs;
    if (nowMs < saturated + ACTIVITY_MS) return true;
    if (nowMs < loaded + ACTIVITY_MS) return this.#delayEstimator.isQueueing(LINK_QUEUE_MS);
    return nowMs < hostLoaded + ACTIVITY_MS && this.#delayEstimator.isQueueing(HOST_QUEUE_MS);
  }

  #countProbesDue(stride: number, nowMs: number): number {
    const oneEvery = (ticks: number): number => (this.#ticks % ticks === 0 ? 1 : 0);
    const { sent, heard } = this.#lastObservedMs;
    // Stop probing a silent peer unless frames are being sent to it anyway. The peer treats any
    // incoming datagram as proof that the path works. If only the direction from the peer to this
    // host has failed, further probes would hide that failure from the peer.
    const mayProbe = sent === nowMs || nowMs < heard + SILENCE_MS;
    if (this.#state === 'degraded') {
      const isRecovering = this.#consecutiveReplies >= RECOVERY_REPLIES && !this.#isClean;
      const needsResults = isRecovering || this.#recentProbeResults.length < WINDOW / 2;
      if (mayProbe && needsResults && !this.#isCongested(nowMs)) return FAST_PROBES;
      return oneEvery(this.isActive(nowMs) ? stride : 2 * stride);
    }
    if (!mayProbe || !this.isActive(nowMs))
      return this.#delayEstimator.isChanging ? oneEvery(2) : 0;
    const waitedMs = nowMs - (this.#pendingProbes[0]?.sentMs ?? nowMs);
    const isInDoubt = this.#state === 'suspect' || waitedMs > 2 * this.#delayEstimator.delayMs;
    return isInDoubt && !this.#isCongested(nowMs) ? FAST_PROBES : oneEvery(stride);
  }

  get #lostProbeCount(): number {
    return this.#recentProbeResults.filter((isLost) => isLost).length;
  }

  get #isClean(): boolean {
    return this.#recentProbeResults.length === WINDOW && this.#lostProbeCount <= CLEAN_LOSSES;
  }

  #recordProbeResult(isLost: boolean, nowMs: number): void {
    this.#consecutiveReplies = isLost ? 0 : this.#consecutiveReplies + 1;
    if (this.#state === 'good') {
      if (!isLost) return;
      this.#state = 'suspect';
    }
    const window = this.#recentProbeResults;
    if (window.push(isLost) > WINDOW) window.shift();
    if (this.#state === 'suspect') {
      const runs = window.filter((lost, i) => lost && window[i - 1] !== true).length;
      if (this.#lostProbeCount >= DEGRADED_LOSSES && runs >= DEGRADED_RUNS) this.#degrade(nowMs);
      else if (this.#consecutiveReplies >= SUSPECT_REPLIES) this.#markGood();
    } else if (!this.#isClean) this.#lastObservedMs.lossy = nowMs;
    else if (nowMs >= this.#lastObservedMs.lossy + this.#holdDownMs) {
      this.#lastObservedMs.recovered = nowMs;
      this.#markGood();
    }
  }

  #degrade(nowMs: number): void {
    if (this.#state === 'degraded') return;
    this.#state = 'degraded';
    const isRelapse = nowMs < this.#lastObservedMs.recovered + HOLD_DOWN.maxMs;
    this.#holdDownMs = isRelapse ? nextBackoffMs(HOLD_DOWN, this.#holdDownMs) : 0;
  }

  #markGood(): void {
    this.#state = 'good';
    this.#isFlapping = false;
    this.#recentProbeResults = [];
  }

  #updateCost(): void {
    const before = this.#cost;
    const now = this.#computeCost();
    const isSimilar =
      before !== null &&
      now !== null &&
      Math.max(now.ms / before.ms, before.ms / now.ms) < REPORT_RATIO;
    if (!isSimilar) this.#cost = now;
  }

  #computeCost(): LinkCost | null {
    const { delayMs } = this.#delayEstimator;
    if (this.#state !== 'degraded') {
      if (delayMs === GOOD_LINK_COST_MS) return null;
      return { ms: delayMs, reason: 'delay' };
    }
    const losses = this.#lostProbeCount;
    const isLossy = losses >= DEGRADED_LOSSES;
    const fraction = isLossy ? losses / this.#recentProbeResults.length : DEGRADED_LOSSES / WINDOW;
    const percent = Math.round(100 * fraction);
    const penaltyMs = percent * LOSS_PERCENT_COST_MS;
    if (this.#isFlapping) {
      return { ms: delayMs + Math.max(penaltyMs, FLAPPING_COST_MS), reason: 'outages' };
    }
    return { ms: delayMs + penaltyMs, reason: 'loss', lossPercent: isLossy ? percent : 0 };
  }
}
