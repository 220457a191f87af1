/**
 * Measures RTT and packet loss to a neighbour with small probe datagrams. A Weave Net 3 peer
 * replies over UDP. Probes and replies have the same length and layout:
 *
 *   offset  bytes  field
 *   0       14     all-zero Ethernet header
 *   14      4      PROBE_MARKER, REPLY_MARKER or LOADED_REPLY_MARKER
 *   18      4      probe number
 *   22      4      in a reply, the frames that its sender had received (see frame-loss-meter.ts)
 *   26      4      in a reply, the frames that its sender had sent
 *   30      rest   zero padding
 *
 * Weave Net 2 does not support these probes, so this host sends MTU probes instead, and the peer
 * acknowledges them over TCP. For such a peer, loss is measured in one direction only, and the RTT
 * includes the delay of the TCP connection.
 */

import { ByteWriter } from '../../lib/core/bytes.ts';
import type { RoundTripStats } from '../../lib/core/protocol-status.ts';
import { TokenBucket } from '../../lib/core/rate-limits.ts';
import type { PeerTrafficCounters } from '../counters.ts';
import { readU32 } from '../packet/datagram-layout.ts';
import { Ecn } from '../packet/ecn.ts';
import { ECN_PROBE_TOKEN } from './ecn-validator.ts';
import { FrameLossMeter } from './frame-loss-meter.ts';
import {
  FIRST_GSO_PROBE_NUMBER,
  GSO_PROBE_BYTES,
  GSO_PROBE_COUNT,
  UdpGsoLossDetector,
} from './udp-gso-loss-detector.ts';

/**
 * Markers that identify RTT probes and replies. Each consists of the ASCII letters `WNR` and a type
 * byte. MTU probes have zeros in the same position.
 */
const PROBE_MARKER = 0x574e_5201;
const REPLY_MARKER = 0x574e_5202;
const LOADED_REPLY_MARKER = 0x574e_5203;
const MARK_AT = 14;
const NUMBER_AT = 18;
const FRAMES_RECEIVED_AT = 22;
const FRAMES_SENT_AT = 26;
/**
 * Minimum size of an RTT probe, which is the minimum Ethernet frame size. Heartbeats are shorter,
 * so the receiver can tell the two apart by length.
 */
const MIN_PROBE_BYTES = 60;
/** Delays before the first probes, kept short so that an RTT is available soon after connecting. */
const FIRST_WAITS_MS = [100, 400];
/**
 * Time after which an unanswered probe counts as lost. If a reply arrives later, the result is
 * corrected.
 */
const LOST_MS = 1_500;
/** How long a late reply is still accepted. Queues on slow links can delay packets by seconds. */
export const PROBE_REPLY_TIMEOUT_MS = 5_000;
/**
 * Number of probes in the statistics window. This covers five minutes at the fastest probe rate.
 */
const WINDOW = 150;
/**
 * On an idle link, probe results older than this are discarded. Idle links are probed rarely, so an
 * old loss would otherwise stay in the statistics for hours.
 */
const MAX_AGE_MS = 11 * 60_000;
/**
 * A link counts as idle if the interval between its RTT probes is longer than this. On an idle
 * link, probe results expire after MAX_AGE_MS.
 */
const IDLE_GAP_MS = 60_000;
/** Number of recent samples used for the reported RTT. The median is taken to filter out spikes. */
const RECENT = 9;
/** Rate limit for replying to one neighbour's probes. */
const ANSWER_BURST = 256;
const REPLY_REFILL_MS = 5;
/** Maximum number of outstanding probes. */
const MAX_PENDING = 256;
/**
 * Weave Net 2 identifies a probe only by its size, so each outstanding probe needs a different
 * size. TEST_MTU is the smallest size in bytes, and TEST_MTUS is the number of sizes used.
 */
const TEST_MTU = 100;
const TEST_MTUS = 64;

/**
 * Minimum interval between RTT probes to a neighbour. The actual interval is the number of links
 * times PROBE_INTERVAL_PER_LINK_MS, clamped between this value and MAX_PROBE_INTERVAL_MS.
 */
export const PROBE_INTERVAL_MS = 2_000;
export const PROBE_INTERVAL_PER_LINK_MS = 400;
export const MAX_PROBE_INTERVAL_MS = 30_000;
/** Probe interval for an idle link. */
export const IDLE_PROBE_INTERVAL_MS = 5 * 60_000;

/** A probe or reply that the data plane should send to the neighbour immediately. */
export interface LatencyProbeFrame {
  readonly frameBytes: number;
  /** The marker and probe number, which occupy bytes 14 to 21 of the frame. */
  readonly marker: number;
  readonly probeNumber: number;
  /** Number of frames to send as one UDP GSO batch, with consecutive probe numbers. */
  readonly batchSize: number;
  /** The frame counters of a reply, which follow the probe number. */
  readonly payload?: Uint8Array;
  /** The ECN codepoint of the datagram, if it is a probe for the EcnValidator. */
  readonly ecn?: number;
}

interface QueuedFrame extends LatencyProbeFrame {
  /** The count of received workload frames when the probe arrived. Only replies have it. */
  readonly framesReceived?: number;
}

/** The reply to an on-demand ping. */
export interface Pong {
  readonly token: number;
  readonly roundTripMs: number;
}

interface ProbeResult {
  readonly sentMs: number;
  /** The measured RTT, or null if the probe was lost. */
  roundTripMs: number | null;
}

interface PendingRttProbe {
  readonly sentMs: number;
  /** The caller's token for an on-demand ping, or null for a periodic probe. */
  readonly token: number | null;
  /**
   * The statistics entry that marked this probe as lost, or null if the probe has not timed out. A
   * late reply updates this entry.
   */
  result: ProbeResult | null;
  /** The number of workload frames that were sent before this probe. */
  framesSent: number;
}

export class RttProber {
  /**
   * Whether this host's total overlay traffic is high enough to cause queueing delay. Probe replies
   * pass this flag to the neighbour.
   */
  isHostLoaded = false;
  /** The neighbour's `isHostLoaded` flag, from its latest reply. */
  isPeerLoaded = false;
  readonly frameLossMeter: FrameLossMeter;
  readonly #isV3Peer: boolean;
  readonly #traffic: PeerTrafficCounters;
  readonly #gsoLossDetector = new UdpGsoLossDetector();
  /**
   * Probes that are waiting for a reply. The key is the probe number, or the probe size for a Weave
   * Net 2 peer. Holds at most MAX_PENDING entries.
   */
  readonly #pendingProbes = new Map<number, PendingRttProbe>();
  /** Recent probe results, oldest first. Holds at most WINDOW entries. */
  readonly #recentResults: ProbeResult[] = [];
  /**
   * RTT probes and replies that are waiting to be sent. The caller empties the queue after every
   * event.
   */
  readonly #framesToSend: QueuedFrame[] = [];
  readonly #pongs: Pong[] = [];
  readonly #replyLimit = new TokenBucket({ capacity: ANSWER_BURST, refillMs: REPLY_REFILL_MS }, 0);
  #probeAtMs: number | null = null;
  #periodicProbesSent = 0;
  #newSampleMs: number | null = null;
  #nextProbeNumber = 1;
  #totalProbes = 0;
  #totalLost = 0;

  constructor(isV3Peer: boolean, traffic: PeerTrafficCounters) {
    this.#isV3Peer = isV3Peer;
    this.#traffic = traffic;
    this.frameLossMeter = new FrameLossMeter(traffic);
  }

  /**
   * Records that a large datagram was sent, which makes the link eligible for the UDP GSO test.
   * This only sets a flag, so it can be called for every datagram.
   */
  noteLargeTraffic(): void {
    this.#gsoLossDetector.noteLargeTraffic();
  }

  /** Whether UDP GSO batches are being lost while individual datagrams arrive. */
  get losesGsoBatches(): boolean {
    return this.#gsoLossDetector.isGsoBroken;
  }

  /** Starts periodic probing, unless it is already running. */
  start(nowMs: number): void {
    this.#probeAtMs ??= nowMs + (FIRST_WAITS_MS[0] as number);
  }

  /**
   * Reschedules the next periodic probe to `atMs` if it is currently scheduled for a later time.
   */
  probeNoLaterThan(atMs: number): void {
    if (this.#probeAtMs !== null) this.#probeAtMs = Math.min(this.#probeAtMs, atMs);
  }

  /**
   * Sends an on-demand ping. All `preciseMs` arguments must come from the same high-resolution
   * clock.
   */
  ping(token: number, frameBytes: number, preciseMs: number): void {
    this.#send(Math.max(frameBytes, MIN_PROBE_BYTES), token, preciseMs);
  }

  /**
   * Handles a control frame other than a heartbeat. Returns `taken` for a latency probe or reply,
   * `flood` if the rate limit is exceeded, or `other` for any other frame.
   */
  handleFrame(
    buffer: Uint8Array,
    offset: number,
    frameBytes: number,
    preciseMs: number,
  ): 'taken' | 'other' | 'flood' {
    if (!this.#isV3Peer || frameBytes < MIN_PROBE_BYTES) return 'other';
    const mark = readU32(buffer, offset + MARK_AT);
    const probeNumber = readU32(buffer, offset + NUMBER_AT);
    const replyMark = this.isHostLoaded ? LOADED_REPLY_MARKER : REPLY_MARKER;
    const { framesReceived } = this.#traffic;
    if (mark === REPLY_MARKER || mark === LOADED_REPLY_MARKER) {
      this.isPeerLoaded = mark === LOADED_REPLY_MARKER;
      const probe = this.#pendingProbes.get(probeNumber);
      if (probe !== undefined) {
        this.frameLossMeter.handleCounters(
          { sent: probe.framesSent, received: readU32(buffer, offset + FRAMES_RECEIVED_AT) },
          { sent: readU32(buffer, offset + FRAMES_SENT_AT), received: framesReceived },
          preciseMs,
        );
      }
      this.#handleReply(probeNumber, preciseMs);
    } else if (mark !== PROBE_MARKER) return 'other';
    else if (!this.#replyLimit.tryTake(preciseMs)) return 'flood';
    else {
      const reply = { frameBytes, marker: replyMark, probeNumber, batchSize: 1, framesReceived };
      this.#framesToSend.push(reply);
    }
    return 'taken';
  }

  /**
   * Handles a probe acknowledgement from a Weave Net 2 peer, which identifies the probe by its size
   * (`mtu`).
   */
  handleMtuProbeAck(mtu: number, preciseMs: number): void {
    if (!this.#isV3Peer) this.#handleReply(mtu, preciseMs);
  }

  nextTimeoutMs(): number {
    return Math.min(this.#probeAtMs ?? Infinity, this.#gsoLossDetector.nextTimeoutMs());
  }

  /** Returns true if a periodic probe is due by `untilMs`. */
  isProbeDue(untilMs: number): boolean {
    return this.#probeAtMs !== null && this.#probeAtMs <= untilMs;
  }

  /**
   * Sends the periodic RTT probe if it is due, and schedules the next probe `intervalMs` later.
   * @param untilMs A probe that is due by this time is sent now, so that probes on different links
   *   go out together. The first few probes of a new link are never sent early.
   */
  handleTimeout(nowMs: number, intervalMs: number, preciseMs: number, untilMs = nowMs): void {
    if (this.#isV3Peer && this.#probeAtMs !== null) this.#runGsoTest(nowMs);
    if (!this.isProbeDue(this.#periodicProbesSent < FIRST_WAITS_MS.length ? nowMs : untilMs))
      return;
    this.#probeAtMs = nowMs + (FIRST_WAITS_MS[this.#periodicProbesSent + 1] ?? intervalMs);
    this.probe(preciseMs);
  }

  /** Sends a probe immediately and includes its result in the statistics. */
  probe(preciseMs: number): void {
    this.#expireProbes(preciseMs);
    const testBytes = TEST_MTU + (this.#periodicProbesSent % TEST_MTUS) + MARK_AT;
    this.#periodicProbesSent += 1;
    this.#send(this.#isV3Peer ? MIN_PROBE_BYTES : testBytes, null, preciseMs);
  }

  /**
   * Returns the next probe or reply. The caller must send it before any further workload frame,
   * because this method records how many frames precede it.
   */
  pollFrame(): LatencyProbeFrame | null {
    const frame = this.#framesToSend.shift();
    if (frame === undefined) return null;
    const { framesSent } = this.#traffic;
    if (frame.framesReceived !== undefined) {
      const counters = new ByteWriter(8).u32be(frame.framesReceived >>> 0).u32be(framesSent >>> 0);
      return { ...frame, payload: counters.finish() };
    }
    const probe = this.#pendingProbes.get(frame.probeNumber);
    if (probe !== undefined) probe.framesSent = framesSent;
    const testsEcn = frame.marker === PROBE_MARKER && probe?.token === ECN_PROBE_TOKEN;
    return testsEcn ? { ...frame, ecn: Ecn.ect0 } : frame;
  }

  /** Returns the latest RTT in milliseconds, or null if there is no new sample. */
  takeRoundTripSampleMs(): number | null {
    const sampleMs = this.#newSampleMs;
    this.#newSampleMs = null;
    return sampleMs;
  }

  pollPong(): Pong | null {
    return this.#pongs.shift() ?? null;
  }

  /** Returns the RTT and loss statistics, or null if there are no results yet. */
  status(): RoundTripStats | null {
    if (this.#recentResults.length === 0) return null;
    const recent = this.#recentResults
      .slice(-RECENT)
      .map(({ roundTripMs }) => roundTripMs)
      .filter((ms) => ms !== null)
      .sort((a, b) => a - b);
    return {
      // Take the lower median, because a new idle link has only two samples for five minutes.
      roundTripMs: recent[(recent.length - 1) >> 1] ?? null,
      probes: this.#recentResults.length,
      lost: this.#recentResults.filter(({ roundTripMs }) => roundTripMs === null).length,
      totalProbes: this.#totalProbes,
      totalLost: this.#totalLost,
      answersByDatagram: this.#isV3Peer,
    };
  }

  #send(frameBytes: number, token: number | null, sentMs: number): void {
    if (this.#pendingProbes.size >= MAX_PENDING) this.#expireProbes(sentMs);
    if (this.#pendingProbes.size >= MAX_PENDING) return;
    if (this.#isV3Peer) {
      const probeNumber = this.#nextProbeNumber;
      this.#nextProbeNumber = (probeNumber + 1) >>> 0;
      this.#pendingProbes.set(probeNumber, { sentMs, token, result: null, framesSent: 0 });
      this.#framesToSend.push({ frameBytes, marker: PROBE_MARKER, probeNumber, batchSize: 1 });
      return;
    }
    this.#pendingProbes.set(frameBytes - MARK_AT, { sentMs, token, result: null, framesSent: 0 });
    this.#framesToSend.push({ frameBytes, marker: 0, probeNumber: 0, batchSize: 1 });
  }

  #runGsoTest(nowMs: number): void {
    const probes = this.#gsoLossDetector.handleTimeout(nowMs);
    if (probes === null) return;
    const { firstProbeNumber, usesGso } = probes;
    const batchSize = usesGso ? GSO_PROBE_COUNT : 1;
    for (let i = 0; i < GSO_PROBE_COUNT; i += batchSize) {
      const probeNumber = firstProbeNumber + i;
      this.#framesToSend.push({
        frameBytes: GSO_PROBE_BYTES,
        marker: PROBE_MARKER,
        probeNumber,
        batchSize,
      });
    }
  }

  #handleReply(key: number, preciseMs: number): void {
    if (key >= FIRST_GSO_PROBE_NUMBER) this.#gsoLossDetector.handleReply(key);
    const probe = this.#pendingProbes.get(key);
    if (probe === undefined) return;
    this.#pendingProbes.delete(key);
    const roundTripMs = preciseMs - probe.sentMs;
    this.#newSampleMs = roundTripMs;
    if (probe.token !== null) {
      this.#pongs.push({ token: probe.token, roundTripMs });
      return;
    }
    this.#totalProbes += 1;
    if (probe.result === null) this.#recordResult(probe, roundTripMs);
    else probe.result.roundTripMs = roundTripMs;
  }

  #expireProbes(preciseMs: number): void {
    for (const [key, probe] of this.#pendingProbes) {
      const ageMs = preciseMs - probe.sentMs;
      if (ageMs > LOST_MS && probe.token === null) probe.result ??= this.#recordResult(probe, null);
      if (ageMs <= PROBE_REPLY_TIMEOUT_MS) continue;
      this.#pendingProbes.delete(key);
      if (probe.token !== null) continue;
      this.#totalProbes += 1;
      this.#totalLost += 1;
    }
  }

  #recordResult({ sentMs }: PendingRttProbe, roundTripMs: number | null): ProbeResult {
    const result = { sentMs, roundTripMs };
    const isIdle = sentMs - (this.#recentResults.at(-1)?.sentMs ?? sentMs) > IDLE_GAP_MS;
    this.#recentResults.push(result);
    if (this.#recentResults.length > WINDOW) this.#recentResults.shift();
    const oldestMs = isIdle ? sentMs - MAX_AGE_MS : Number.NEGATIVE_INFINITY;
    while ((this.#recentResults[0] as ProbeResult).sentMs < oldestMs) this.#recentResults.shift();
    return result;
  }
}
