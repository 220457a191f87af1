/**
 * Notices with which peers workloads here exchange frames, so that the mesh can give them a
 * connection of their own (mesh/topology/chosen-links.ts). Of what goes to several, only steady
 * streams to multicast groups count (outbound/multicast-links.ts).
 */
import type { PeerName } from '../core/peer-name.js';
import { ACTIVE_INTERVAL_MS } from '../mesh/overlay.js';

export class ActivePeers {
  readonly #onActive: (peer: PeerName) => void;
  /** When each was reported. BOUNDED by the known peers. */
  readonly #reportedMs = new Map<PeerName, number>();
  /** The last one, as consecutive frames mostly belong to one flow. */
  #lastPeer = -1;
  #lastUntilMs = 0;

  /** @param onActive called for each peer at most once in ACTIVE_INTERVAL_MS */
  constructor(onActive: (peer: PeerName) => void) {
    this.#onActive = onActive;
  }

  note(peer: PeerName, nowMs: number): void {
    if (peer === this.#lastPeer && nowMs < this.#lastUntilMs) return;
    let reportedMs = this.#reportedMs.get(peer);
    if (reportedMs === undefined || nowMs - reportedMs >= ACTIVE_INTERVAL_MS) {
      reportedMs = nowMs;
      this.#reportedMs.set(peer, nowMs);
      this.#onActive(peer);
    }
    this.#lastPeer = peer;
    this.#lastUntilMs = reportedMs + ACTIVE_INTERVAL_MS;
  }

  forget(peer: PeerName): void {
    this.#reportedMs.delete(peer);
    this.#lastPeer = -1;
  }
}
