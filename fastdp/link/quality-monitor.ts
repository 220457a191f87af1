/**
 * Measures the quality of all data plane links (see link-quality.ts). All links share one timer,
 * which stops while they are idle and healthy. The monitor reads the existing traffic counters, so
 * it adds no work per frame.
 *
 * On a lane, the monitor sends no probes. It only reports the lane's traffic counts, which the mesh
 * passes to the primary data plane thread.
 */
import type { PeerName } from '../../lib/core/peer-name.ts';
import {
  GOOD_LINK_COST_MS,
  type LinkCost,
  type LinkTraffic,
  type TransportEvent,
} from '../../mesh/transport/overlay-transport.ts';
import { type PeerTrafficCounters, subtractTraffic } from '../counters.ts';
import type { Link } from './link.ts';
import {
  LinkQuality,
  LOAD_THRESHOLD_BYTES_PER_MS,
  MAX_PENDING_QUALITY_PROBES,
  QUALITY_TICK_MS,
  type QualityProbe,
} from './link-quality.ts';
import type { Pong } from './rtt-prober.ts';

/**
 * The frame size of a large probe, chosen so that it fits the minimum IPv6 MTU of 1,280 bytes after
 * encapsulation.
 */
const LARGE_PROBE_BYTES = 1_172;
/**
 * The minimum size of a link quality probe to a Weave Net 2 peer. That peer's acknowledgement
 * identifies a probe only by its size, so each outstanding probe needs a different size. Smaller
 * sizes are reserved for the periodic RTT probes.
 */
const LEGACY_PROBE_BYTES = 180;
/** Limit on the average number of routine probes per timer tick, summed over all links. */
const ROUTINE_PROBES_PER_TICK = 8;
/**
 * Limit on the average number of links that send a burst of probes in one timer tick. If the host's
 * uplink is lossy, all links start fast probing together, which could otherwise overload the
 * uplink.
 */
const FAST_LINKS_PER_TICK = 4;

interface MonitoredLink {
  readonly quality: LinkQuality;
  /** The traffic counters at the last tick. */
  counters: PeerTrafficCounters;
  reportedCost: LinkCost | null;
}

export interface LinkQualityMonitorDeps {
  readonly onEvent: (event: TransportEvent) => void;
  /**
   * Sends a latency probe. `token` identifies the probe in the reply. This monitor uses negative
   * tokens, to distinguish its probes from those of `weave ping`.
   */
  readonly ping: (link: Link, token: number, frameBytes: number) => void;
}

export class LinkQualityMonitor {
  readonly #isLane: boolean;
  readonly #deps: LinkQualityMonitorDeps;
  /** The link quality state for each known peer, which is kept across reconnections. */
  readonly #qualityByPeer = new Map<PeerName, LinkQuality>();
  /** The links that are currently established. */
  readonly #links = new Map<Link, MonitoredLink>();
  /** The traffic on all links since the last tick. */
  #hostBytesSinceTick = 0;
  #tickAtMs: number | null = null;

  constructor(isLane: boolean, deps: LinkQualityMonitorDeps) {
    this.#isLane = isLane;
    this.#deps = deps;
  }

  /**
   * Starts monitoring a link. If earlier measurements for the same peer resulted in a link cost,
   * that cost is reported immediately.
   */
  handleEstablished(link: Link, nowMs: number): void {
    if (this.#links.has(link)) return;
    const quality = this.#qualityByPeer.get(link.remotePeer) ?? new LinkQuality();
    this.#qualityByPeer.set(link.remotePeer, quality);
    const monitored = { quality, counters: { ...link.traffic }, reportedCost: null };
    this.#links.set(link, monitored);
    this.#reportCost(link, monitored, nowMs);
  }

  /** Stops monitoring a link that has failed, and counts an outage if it had been established. */
  handleLinkDown(link: Link, nowMs: number): void {
    if (!this.#isLane) this.#links.get(link)?.quality.handleOutage(nowMs);
    this.#links.delete(link);
  }

  /** Stops monitoring a closed link, but keeps its measurements in case the peer reconnects. */
  handleClosed(link: Link): void {
    this.#links.delete(link);
  }

  forgetPeer(peer: PeerName): void {
    this.#qualityByPeer.delete(peer);
  }

  /** Returns true if the link's cost is high enough that the mesh might route around it. */
  isCostly(link: Link): boolean {
    return (this.#links.get(link)?.reportedCost?.ms ?? 0) > 2 * GOOD_LINK_COST_MS;
  }

  /**
   * Records traffic on a link, including traffic that the kernel fast path or a lane has forwarded.
   */
  noteTraffic(link: Link, traffic: LinkTraffic, nowMs: number): void {
    this.#links.get(link)?.quality.noteTraffic(traffic);
    this.#hostBytesSinceTick += traffic.bytes;
    this.ensureTimerRunning(nowMs);
  }

  /** Adds an RTT sample from any kind of probe. */
  handleRoundTrip(link: Link, roundTripMs: number, nowMs: number): void {
    const monitored = this.#links.get(link);
    if (monitored === undefined || this.#isLane) return;
    const { isHostLoaded, isPeerLoaded } = link.rttProber;
    if (isHostLoaded || isPeerLoaded) monitored.quality.noteHeavyHostTraffic(nowMs);
    monitored.quality.handleRoundTrip(roundTripMs, nowMs);
    this.#reportCost(link, monitored, nowMs);
  }

  /** Handles the reply to a ping. Returns false if this monitor did not send the ping. */
  handlePong(link: Link, { token }: Pong, nowMs: number): boolean {
    if (token >= 0) return false;
    this.#links.get(link)?.quality.handleReply(-token, nowMs);
    return true;
  }

  /** Starts the monitor's timer if it is stopped. Call this regularly while frames are flowing. */
  ensureTimerRunning(nowMs: number): void {
    this.#tickAtMs ??= nowMs + QUALITY_TICK_MS;
  }

  nextTimeoutMs(): number {
    return this.#tickAtMs ?? Infinity;
  }

  handleTimeout(nowMs: number): void {
    if (nowMs < this.nextTimeoutMs()) return;
    this.#tickAtMs = null;
    const probed = [...this.#links.values()].filter(({ quality }) => quality.needsTicks(nowMs));
    const stride = Math.max(1, Math.ceil(probed.length / ROUTINE_PROBES_PER_TICK));
    const fast = probed.filter(({ quality }) => quality.wantsFastProbes);
    const fastStride = Math.max(1, Math.ceil(fast.length / FAST_LINKS_PER_TICK));
    for (const [link, monitored] of this.#links) {
      const { quality, counters } = monitored;
      const traffic = subtractTraffic(link.traffic, counters);
      monitored.counters = { ...link.traffic };
      if (traffic !== null) this.ensureTimerRunning(nowMs);
      if (this.#isLane) {
        if (traffic !== null) this.#deps.onEvent({ type: 'traffic', connId: link.connId, traffic });
        continue;
      }
      if (traffic !== null) this.noteTraffic(link, traffic, nowMs);
      if (link.traffic.datagramsReceived !== counters.datagramsReceived)
        quality.noteReceived(nowMs);
      for (const probe of quality.tick(stride, fastStride, nowMs)) {
        this.#deps.ping(link, -probe.number, chooseProbeBytes(link, probe));
      }
      this.#reportCost(link, monitored, nowMs);
    }
    const isLoaded = this.#hostBytesSinceTick > LOAD_THRESHOLD_BYTES_PER_MS * QUALITY_TICK_MS;
    this.#hostBytesSinceTick = 0;
    for (const { rttProber } of this.#links.keys()) rttProber.isHostLoaded = isLoaded;
    // Schedule another tick, which clears `isHostLoaded` if the traffic has stopped.
    if (isLoaded) this.ensureTimerRunning(nowMs);
  }

  /** Reports the link's cost if it has changed, and starts the timer if the link needs probing. */
  #reportCost({ connId }: Link, monitored: MonitoredLink, nowMs: number): void {
    const { quality } = monitored;
    if (quality.needsTicks(nowMs)) this.ensureTimerRunning(nowMs);
    if (quality.cost === monitored.reportedCost) return;
    monitored.reportedCost = quality.cost;
    this.#deps.onEvent({ type: 'cost', connId, source: 'probes', cost: quality.cost });
  }
}

/** Returns the frame size for a probe. A result of 0 means the smallest possible probe. */
function chooseProbeBytes(link: Link, { number, isLarge }: QualityProbe): number {
  const isLegacyPeer = !link.allowsPartialChecksums;
  if (isLegacyPeer) return LEGACY_PROBE_BYTES + (number % MAX_PENDING_QUALITY_PROBES);
  return isLarge ? Math.min(LARGE_PROBE_BYTES, link.lifecycle.mtu) : 0;
}
