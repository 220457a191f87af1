/**
 * Tracks the peers that local workloads exchange frames with, so that the mesh can connect to those
 * peers directly. Multicast traffic marks a peer as active only if it is a steady stream
 * (outbound/multicast-link-selector.ts). Broadcasts never mark a peer as active.
 */
import type { PeerName } from '../lib/core/peer-name.ts';
import { PEER_ACTIVITY_REPORT_INTERVAL_MS } from '../mesh/transport/overlay-transport.ts';
import { isDeliveryProbe } from './packet/delivery-probe.ts';
import type { Frame } from './packet/frame.ts';

export class ActivePeerTracker {
  readonly #onActive: (peer: PeerName) => void;
  /** The time at which each peer was last reported as active. */
  readonly #reportedMsByPeer = new Map<PeerName, number>();
  /**
   * The peer of the previous frame. It is cached to skip the map lookup, because consecutive frames
   * usually involve the same peer.
   */
  #lastPeer = -1;
  #lastPeerCachedUntilMs = 0;

  /**
   * Creates a tracker that calls `onActive` when a peer has traffic. For each peer, the callback
   * runs at most once per PEER_ACTIVITY_REPORT_INTERVAL_MS.
   */
  constructor(onActive: (peer: PeerName) => void) {
    this.#onActive = onActive;
  }

  /** @param frame The frame, unless it cannot be a probe of the delivery check. */
  noteTraffic(peer: PeerName, nowMs: number, frame?: Frame): void {
    if (peer === this.#lastPeer && nowMs < this.#lastPeerCachedUntilMs) return;
    let reportedMs = this.#reportedMsByPeer.get(peer);
    if (reportedMs === undefined || nowMs - reportedMs >= PEER_ACTIVITY_REPORT_INTERVAL_MS) {
      if (frame !== undefined && isDeliveryProbe(frame)) return;
      reportedMs = nowMs;
      this.#reportedMsByPeer.set(peer, nowMs);
      this.#onActive(peer);
    }
    this.#lastPeer = peer;
    this.#lastPeerCachedUntilMs = reportedMs + PEER_ACTIVITY_REPORT_INTERVAL_MS;
  }

  forget(peer: PeerName): void {
    this.#reportedMsByPeer.delete(peer);
    this.#lastPeer = -1;
  }
}
