/**
 * Runs the quality measurements (link-quality.ts) for all links of a data plane on a single timer,
 * which stops while the links are idle and good. It reads the existing traffic counters, so it adds
 * no work per frame. A lane only reports its traffic, which the mesh passes to the primary thread.
 */
import type { TimerDeadline } from '../../core/clock.js';
import type { PeerName } from '../../core/peer-name.js';
import {
  GOOD_LINK_COST_MS,
  type LinkCost,
  type LinkTraffic,
  type OverlayEvent,
} from '../../mesh/overlay.js';
import { type PeerTrafficCounters, subtractTraffic } from '../counters.js';
import type { Link } from './link.js';
import {
  LinkQuality,
  LOADED_BYTES_PER_MS,
  MAX_PENDING_QUALITY_PROBES,
  QUALITY_TICK_MS,
  type QualityProbe,
} from './link-quality.js';
import type { Pong } from './round-trip-meter.js';

/** The size of a large probe. Its datagram fits the minimum IPv6 MTU of 1,280 bytes. */
const LARGE_PROBE_BYTES = 1_172;
/**
 * The smallest probe for a legacy peer. Weave Net 2 acknowledges a probe by its size, so each
 * pending probe needs a different size. Periodic RTT probes use smaller sizes.
 */
const LEGACY_PROBE_BYTES = 180;
/** Limit on the average number of routine probes per tick, on all links together. */
const ROUTINE_PROBES_PER_TICK = 8;
/**
 * Limit on the average number of links that are probed at the fast rate in one tick. A lossy uplink
 * makes all links suspect, and their probes must not overload it.
 */
const FAST_LINKS_PER_TICK = 4;

interface MonitoredLink {
  readonly quality: LinkQuality;
  /** The traffic counters at the last tick. */
  counters: PeerTrafficCounters;
  reportedCost: LinkCost | null;
}

export interface LinkQualityMonitorDeps {
  readonly onEvent: (event: OverlayEvent) => void;
  /** Sends a latency probe. The token is negative, unlike the tokens of `weave ping`. */
  readonly ping: (link: Link, token: number, frameBytes: number) => void;
}

export class LinkQualityMonitor {
  readonly #isLane: boolean;
  readonly #deps: LinkQualityMonitorDeps;
  /** The history of each peer's link. The size is limited by the number of known peers. */
  readonly #history = new Map<PeerName, LinkQuality>();
  /** The links that are currently established. */
  readonly #links = new Map<Link, MonitoredLink>();
  /** The traffic on all links since the last tick. */
  #hostBytes = 0;
  #timer: TimerDeadline | null = null;

  constructor(isLane: boolean, deps: LinkQualityMonitorDeps) {
    this.#isLane = isLane;
    this.#deps = deps;
  }

  /** Starts monitoring a link, and reports the cost that is known from its history. */
  handleEstablished(link: Link, nowMs: number): void {
    if (this.#links.has(link)) return;
    const quality = this.#history.get(link.remotePeer) ?? new LinkQuality();
    this.#history.set(link.remotePeer, quality);
    const monitored = { quality, counters: { ...link.traffic }, reportedCost: null };
    this.#links.set(link, monitored);
    this.#settle(link, monitored, nowMs);
  }

  /** Records an outage if the link was established. */
  handleDown(link: Link, nowMs: number): void {
    if (!this.#isLane) this.#links.get(link)?.quality.handleOutage(nowMs);
    this.#links.delete(link);
  }

  /** Stops monitoring a closed link, but keeps the peer's history. */
  handleClosed(link: Link): void {
    this.#links.delete(link);
  }

  forgetPeer(peer: PeerName): void {
    this.#history.delete(peer);
  }

  /** Returns true if the link costs enough that it may be avoided. */
  isCostly(link: Link): boolean {
    return (this.#links.get(link)?.reportedCost?.ms ?? 0) > 2 * GOOD_LINK_COST_MS;
  }

  /** Adds traffic that the kernel or a lane has carried. */
  noteTraffic(link: Link, traffic: LinkTraffic, nowMs: number): void {
    this.#links.get(link)?.quality.noteTraffic(traffic);
    this.#hostBytes += traffic.bytes;
    this.wake(nowMs);
  }

  /** Adds an RTT sample from any kind of probe. */
  handleRoundTrip(link: Link, roundTripMs: number, nowMs: number): void {
    const monitored = this.#links.get(link);
    if (monitored === undefined || this.#isLane) return;
    const { isHostLoaded, isPeerLoaded } = link.meter;
    if (isHostLoaded || isPeerLoaded) monitored.quality.noteHostLoad(nowMs);
    monitored.quality.handleRoundTrip(roundTripMs, nowMs);
    this.#settle(link, monitored, nowMs);
  }

  /** Handles the reply to a ping. Returns false if this monitor did not send the ping. */
  handlePong(link: Link, { token }: Pong, nowMs: number): boolean {
    if (token >= 0) return false;
    this.#links.get(link)?.quality.handleReply(-token, nowMs);
    return true;
  }

  /** Schedules a tick. Call this regularly while frames are flowing. */
  wake(nowMs: number): void {
    this.#timer ??= { atMs: nowMs + QUALITY_TICK_MS, reason: 'link-quality' };
  }

  nextTimeout(): TimerDeadline | null {
    return this.#timer;
  }

  handleTimeout(nowMs: number): void {
    if (this.#timer === null || nowMs < this.#timer.atMs) return;
    this.#timer = null;
    const probed = [...this.#links.values()].filter(({ quality }) => quality.needsTicks(nowMs));
    const stride = Math.max(1, Math.ceil(probed.length / ROUTINE_PROBES_PER_TICK));
    const fast = probed.filter(({ quality }) => quality.wantsFastProbes);
    const fastStride = Math.max(1, Math.ceil(fast.length / FAST_LINKS_PER_TICK));
    for (const [link, monitored] of this.#links) {
      const { quality, counters } = monitored;
      const traffic = subtractTraffic(link.traffic, counters);
      monitored.counters = { ...link.traffic };
      if (traffic !== null) this.wake(nowMs);
      if (this.#isLane) {
        if (traffic !== null) this.#deps.onEvent({ type: 'traffic', connId: link.connId, traffic });
        continue;
      }
      if (traffic !== null) this.noteTraffic(link, traffic, nowMs);
      if (link.traffic.datagramsReceived !== counters.datagramsReceived) quality.noteHeard(nowMs);
      for (const probe of quality.tick(stride, fastStride, nowMs)) {
        this.#deps.ping(link, -probe.number, chooseProbeBytes(link, probe));
      }
      this.#settle(link, monitored, nowMs);
    }
    const isLoaded = this.#hostBytes > LOADED_BYTES_PER_MS * QUALITY_TICK_MS;
    this.#hostBytes = 0;
    for (const { meter } of this.#links.keys()) meter.isHostLoaded = isLoaded;
    // Schedule another tick, which clears `isHostLoaded` if the traffic has stopped.
    if (isLoaded) this.wake(nowMs);
  }

  /** Reports a changed cost, and schedules the next tick if the link needs one. */
  #settle({ connId }: Link, monitored: MonitoredLink, nowMs: number): void {
    const { quality } = monitored;
    if (quality.needsTicks(nowMs)) this.wake(nowMs);
    if (quality.cost === monitored.reportedCost) return;
    monitored.reportedCost = quality.cost;
    this.#deps.onEvent({ type: 'cost', connId, source: 'probes', cost: quality.cost });
  }
}

/** Returns the frame size for a probe, where 0 selects the minimum size. */
function chooseProbeBytes(link: Link, { number, isLarge }: QualityProbe): number {
  const isLegacyPeer = !link.partialChecksums;
  if (isLegacyPeer) return LEGACY_PROBE_BYTES + (number % MAX_PENDING_QUALITY_PROBES);
  return isLarge ? Math.min(LARGE_PROBE_BYTES, link.path.mtu) : 0;
}
