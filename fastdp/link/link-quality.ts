/**
 * Derives the cost of the link to one peer from its loss, outages and delay. The state outlives
 * individual sessions. The mesh decides whether a costly link is avoided.
 *
 *   good ── a probe is lost ──▶ suspect ── repeated loss ──▶ degraded ◀── two outages
 *     ▲──────── no further loss ───┘                            │
 *     └──────── a clean window of probes, then the hold-down ───┘
 *
 * A good link is probed only while it carries frames. A probe counts as lost only after a later
 * probe has been answered (as in RFC 9002, section 6.1), so a stalled peer causes no loss. Loss
 * that the overlay's own traffic causes is ignored, because it would follow the traffic to a relay.
 */
import { GOOD_LINK_COST_MS, type LinkCost, type LinkTraffic } from '../../mesh/overlay.js';
import { DelayEstimator } from './delay-estimator.js';

/**
 * Interval between calls to `tick`. It is not a round number, so that probes do not synchronise
 * with periodic faults.
 */
export const QUALITY_TICK_MS = 270;
/** Number of probes per tick at the fast rate, which is used while the link's state is in doubt. */
const FAST_PROBES = 4;
/** Number of probe results from which loss is calculated. */
const WINDOW = 256;
/** A link is degraded when the window has this many losses, which is 4% of a full window. */
const DEGRADED_LOSSES = 10;
/** The losses must form this many separate bursts, so that a single outage does not count. */
const DEGRADED_RUNS = 4;
/** A full window counts as clean if it has at most this many losses. */
const CLEAN_LOSSES = 2;
/** Number of consecutive replies after which a suspect link is good again. */
const SUSPECT_REPLIES = 100;
/** Number of consecutive replies after which a degraded link is probed at the fast rate. */
const RECOVERY_REPLIES = 20;
/** How long a reply may arrive after the reply to a later probe. */
const REORDER_MS = 500;
/** Maximum number of probes that wait for a reply. */
export const MAX_PENDING_QUALITY_PROBES = 128;

/** The cost of each percent of round-trip loss, and the minimum cost of a flapping link. */
const LOSS_PERCENT_COST_MS = 100;
const FLAPPING_COST_MS = 3_000;
/** A new cost is reported only if it differs from the last report by this factor. */
const REPORT_RATIO = 1.25;
/** A link is flapping if two outages begin within this time. */
const FLAP_WINDOW_MS = 120_000;
/**
 * The hold-down is the time for which a degraded link must stay clean before it counts as good. It
 * applies if the link is degraded again within MAX_HOLD_MS after recovering, and doubles with each
 * relapse, similar to route flap damping (RFC 2439).
 */
const MIN_HOLD_MS = 30_000;
const MAX_HOLD_MS = 600_000;

/** How long a link counts as active, loaded or saturated after the traffic that made it so. */
const ACTIVITY_MS = 3_000;
/** How long a silent peer is still probed while this host is sending it no frames. */
const SILENCE_MS = 600;
/** Above this rate (0.5 Mbit/s), queues on the path are attributed to the overlay's traffic. */
export const LOADED_BYTES_PER_MS = 60;
/**
 * The queueing delay that indicates congestion. The first value applies if this link is loaded, and
 * the second if only the total traffic of either host is high.
 */
const LINK_QUEUE_MS = 1;
const HOST_QUEUE_MS = 5;
/** Above these rates (200 Mbit/s, 20,000 frames/s), all loss is attributed to congestion. */
const SATURATED_BYTES_PER_MS = 25_000;
const SATURATED_FRAMES_PER_MS = 20;
/** If frames are larger than this on average, every second probe is large. */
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
  readonly #delay = new DelayEstimator();
  #state: 'good' | 'suspect' | 'degraded' = 'good';
  #cost: LinkCost | null = null;
  #pending: PendingProbe[] = [];
  /** Probe results since the link was last good, oldest first. A lost probe is `true`. */
  #window: boolean[] = [];
  #consecutiveReplies = 0;
  #probesSent = 0;
  #ticks = 0;
  #wantsFastProbes = false;
  #usesLargeProbes = false;
  #isFlapping = false;
  #holdMs = 0;
  /** The traffic since the last tick. */
  #traffic = { hasSent: false, frames: 0, bytes: 0 };
  /** The time at which each of these conditions was last observed. */
  readonly #lastMs = {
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

  /** The link's cost, or null if it is good. The object is replaced only on significant changes. */
  get cost(): LinkCost | null {
    return this.#cost;
  }

  /** Whether the last tick needed probes at the fast rate. */
  get wantsFastProbes(): boolean {
    return this.#wantsFastProbes;
  }

  /** Returns true if frames were recently sent in more than one tick. */
  isActive(nowMs: number): boolean {
    return nowMs < this.#lastMs.active + ACTIVITY_MS;
  }

  /** Returns true if `tick` must be called even if no more frames flow. */
  needsTicks(nowMs: number): boolean {
    return this.#state === 'degraded' || this.#delay.isChanging || this.isActive(nowMs);
  }

  /** Adds traffic that any transport has exchanged with the peer. */
  noteTraffic({ framesSent, framesReceived, bytes }: LinkTraffic): void {
    this.#traffic.hasSent ||= framesSent > 0;
    this.#traffic.frames += framesSent + framesReceived;
    this.#traffic.bytes += bytes;
  }

  /** Records that a datagram has arrived from the peer. */
  noteHeard(nowMs: number): void {
    this.#lastMs.heard = nowMs;
  }

  /** Records that the host at either end is loaded. Its links probably share one uplink. */
  noteHostLoad(nowMs: number): void {
    this.#lastMs.hostLoaded = nowMs;
  }

  /** Adds an RTT sample from any kind of probe. */
  handleRoundTrip(roundTripMs: number, nowMs: number): void {
    this.#delay.add(roundTripMs, nowMs < this.#lastMs.hostLoaded + ACTIVITY_MS, nowMs);
    this.#updateCost();
  }

  /** Handles the reply to a probe that `tick` returned. */
  handleReply(number: number, nowMs: number): void {
    for (const probe of this.#pending) {
      if (probe.number === number) probe.isAnswered = true;
      else if (probe.number < number) probe.overtakenMs = Math.min(probe.overtakenMs, nowMs);
    }
  }

  /** Records that the established link has stopped working. */
  handleOutage(nowMs: number): void {
    const periodMs = nowMs - this.#lastMs.outage;
    this.#lastMs.outage = nowMs;
    this.#pending = [];
    const isRelapse = nowMs < this.#lastMs.recovered + FLAP_WINDOW_MS;
    if (periodMs > FLAP_WINDOW_MS && !isRelapse) return;
    this.#degrade(nowMs);
    this.#isFlapping = true;
    this.#window = [];
    // Wait long enough to see the next outage, if there is one.
    this.#holdMs = Math.max(this.#holdMs, 2 * Math.min(periodMs, FLAP_WINDOW_MS));
    this.#updateCost();
  }

  /**
   * Evaluates the replies so far, and returns the probes to send now.
   * @param stride Routine probes are sent this many times less often, to limit their total rate.
   * @param fastStride The same factor for probes at the fast rate.
   */
  tick(stride: number, fastStride: number, nowMs: number): QualityProbe[] {
    this.#ticks += 1;
    this.#classifyTraffic(nowMs);
    for (let [probe] = this.#pending; probe !== undefined; [probe] = this.#pending) {
      if (!probe.isAnswered && nowMs < probe.overtakenMs + REORDER_MS) break;
      this.#pending.shift();
      if (!this.#isCongested(nowMs)) this.#record(!probe.isAnswered, nowMs);
    }
    this.#updateCost();
    const due = this.#countProbesDue(stride, nowMs);
    this.#wantsFastProbes = due === FAST_PROBES;
    if (this.#wantsFastProbes && this.#ticks % fastStride !== 0) return [];
    return Array.from({ length: due }, () => {
      const number = ++this.#probesSent;
      this.#pending.push({ number, sentMs: nowMs, isAnswered: false, overtakenMs: Infinity });
      if (this.#pending.length > MAX_PENDING_QUALITY_PROBES) this.#pending.shift();
      return { number, isLarge: this.#usesLargeProbes && number % 2 === 0 };
    });
  }

  #classifyTraffic(nowMs: number): void {
    const { hasSent, frames, bytes } = this.#traffic;
    this.#traffic = { hasSent: false, frames: 0, bytes: 0 };
    const last = this.#lastMs;
    if (hasSent && nowMs < last.sent + ACTIVITY_MS) last.active = nowMs;
    if (hasSent) last.sent = nowMs;
    if (bytes > LOADED_BYTES_PER_MS * QUALITY_TICK_MS) last.loaded = nowMs;
    if (bytes > SATURATED_BYTES_PER_MS * QUALITY_TICK_MS) last.saturated = nowMs;
    if (frames > SATURATED_FRAMES_PER_MS * QUALITY_TICK_MS) last.saturated = nowMs;
    // A link that has lost large probes must also prove its recovery with large probes.
    if (bytes > frames * LARGE_FRAME_BYTES) this.#usesLargeProbes = true;
    else if (frames > 0 && this.#state === 'good') this.#usesLargeProbes = false;
  }

  #isCongested(nowMs: number): boolean {
    const { loaded, hostLoaded, saturated } = this.#lastMs;
    if (nowMs < saturated + ACTIVITY_MS) return true;
    if (nowMs < loaded + ACTIVITY_MS) return this.#delay.isQueueing(LINK_QUEUE_MS);
    return nowMs < hostLoaded + ACTIVITY_MS && this.#delay.isQueueing(HOST_QUEUE_MS);
  }

  #countProbesDue(stride: number, nowMs: number): number {
    const oneEvery = (ticks: number): number => (this.#ticks % ticks === 0 ? 1 : 0);
    const { sent, heard } = this.#lastMs;
    // The peer treats any datagram as proof that the path works. If only its own datagrams are
    // being lost, continued probes from this host would keep it from noticing the failure.
    const mayProbe = sent === nowMs || nowMs < heard + SILENCE_MS;
    if (this.#state === 'degraded') {
      const isRecovering = this.#consecutiveReplies >= RECOVERY_REPLIES && !this.#isClean;
      const needsResults = isRecovering || this.#window.length < WINDOW / 2;
      if (mayProbe && needsResults && !this.#isCongested(nowMs)) return FAST_PROBES;
      return oneEvery(this.isActive(nowMs) ? stride : 2 * stride);
    }
    if (!mayProbe || !this.isActive(nowMs)) return this.#delay.isChanging ? oneEvery(2) : 0;
    const waitedMs = nowMs - (this.#pending[0]?.sentMs ?? nowMs);
    const isInDoubt = this.#state === 'suspect' || waitedMs > 2 * this.#delay.delayMs;
    return isInDoubt && !this.#isCongested(nowMs) ? FAST_PROBES : oneEvery(stride);
  }

  get #losses(): number {
    return this.#window.filter((isLost) => isLost).length;
  }

  get #isClean(): boolean {
    return this.#window.length === WINDOW && this.#losses <= CLEAN_LOSSES;
  }

  #record(isLost: boolean, nowMs: number): void {
    this.#consecutiveReplies = isLost ? 0 : this.#consecutiveReplies + 1;
    if (this.#state === 'good') {
      if (!isLost) return;
      this.#state = 'suspect';
    }
    const window = this.#window;
    if (window.push(isLost) > WINDOW) window.shift();
    if (this.#state === 'suspect') {
      const runs = window.filter((lost, i) => lost && window[i - 1] !== true).length;
      if (this.#losses >= DEGRADED_LOSSES && runs >= DEGRADED_RUNS) this.#degrade(nowMs);
      else if (this.#consecutiveReplies >= SUSPECT_REPLIES) this.#markGood();
    } else if (!this.#isClean) this.#lastMs.lossy = nowMs;
    else if (nowMs >= this.#lastMs.lossy + this.#holdMs) {
      this.#lastMs.recovered = nowMs;
      this.#markGood();
    }
  }

  #degrade(nowMs: number): void {
    if (this.#state === 'degraded') return;
    this.#state = 'degraded';
    const isRelapse = nowMs < this.#lastMs.recovered + MAX_HOLD_MS;
    this.#holdMs = isRelapse ? Math.min(Math.max(2 * this.#holdMs, MIN_HOLD_MS), MAX_HOLD_MS) : 0;
  }

  #markGood(): void {
    this.#state = 'good';
    this.#isFlapping = false;
    this.#window = [];
  }

  #updateCost(): void {
    const [before, now] = [this.#cost, this.#computeCost()];
    const isSimilar =
      before !== null &&
      now !== null &&
      Math.max(now.ms / before.ms, before.ms / now.ms) < REPORT_RATIO;
    if (!isSimilar) this.#cost = now;
  }

  #computeCost(): LinkCost | null {
    const { delayMs } = this.#delay;
    if (this.#state !== 'degraded') {
      if (delayMs === GOOD_LINK_COST_MS) return null;
      return { ms: delayMs, reason: `${delayMs} ms round-trip time` };
    }
    const losses = this.#losses;
    const isLossy = losses >= DEGRADED_LOSSES;
    const fraction = isLossy ? losses / this.#window.length : DEGRADED_LOSSES / WINDOW;
    const percent = Math.round(100 * fraction);
    const penaltyMs = percent * LOSS_PERCENT_COST_MS;
    if (this.#isFlapping) {
      return { ms: delayMs + Math.max(penaltyMs, FLAPPING_COST_MS), reason: 'repeated outages' };
    }
    return { ms: delayMs + penaltyMs, reason: `${isLossy ? `${percent}%` : 'recent'} packet loss` };
  }
}
