/**
 * Connects the multicast membership table to the mesh, the data plane and the clock:
 *
 *   data plane ── IGMP and MLD reports ──> table <── record store ──> mesh
 *        <─── queries, remote memberships ───┘
 */

import type { SleeveTransport } from '../../fastdp/io/sleeve-transport.js';
import type { Env } from '../../lib/core/env.js';
import type { PeerName } from '../../lib/core/peer-name.js';
import type { Mesh } from '../../mesh/mesh.js';
import type { MulticastFloodReason } from './flood-reasons.js';
import { type MulticastAction, type MulticastStatus, MulticastTable } from './multicast-table.js';

export interface MulticastServiceDeps {
  readonly mesh: Mesh;
  readonly dataPlane: SleeveTransport;
  readonly env: Env;
}

export class MulticastService {
  readonly #deps: MulticastServiceDeps;
  readonly #table: MulticastTable;
  #timer: NodeJS.Timeout | null = null;
  #isStopped = false;

  /**
   * Creates the multicast service. Call this before the mesh starts, so that no host's group
   * subscriptions are missed.
   */
  constructor(localPeer: PeerName, deps: MulticastServiceDeps) {
    const { mesh, dataPlane } = deps;
    const { clock } = deps.env;
    this.#deps = deps;
    const { peers } = mesh.topology;
    this.#table = new MulticastTable(
      localPeer,
      {
        records: mesh.records,
        hosts: () => peers.keys(),
        uidOf: (host) => peers.get(host)?.uid ?? null,
      },
      clock.nowMs(),
    );
    this.#table.onAction = (action) => this.#perform(action);
    mesh.onPeersChanged(() => this.#table.handlePeersChanged());
    dataPlane.onSnoopingEvent = (message) =>
      this.#run(() => this.#table.handleMessage(message, clock.nowMs()));
    this.#setTimer();
  }

  status(): MulticastStatus {
    return this.#table.status();
  }

  /**
   * Requests that this host receive every multicast group, or withdraws the request if `reason` is
   * null. Each component's request is tracked separately.
   */
  setReceiveAllGroups(component: string, reason: MulticastFloodReason | null): void {
    this.#run(() =>
      this.#table.setReceiveAllGroups(component, reason, this.#deps.env.clock.nowMs()),
    );
  }

  stop(): void {
    this.#isStopped = true;
    if (this.#timer !== null) clearTimeout(this.#timer);
  }

  #run(input: () => void): void {
    input();
    this.#setTimer();
  }

  #perform(action: MulticastAction): void {
    const { dataPlane } = this.#deps;
    switch (action.type) {
      case 'ask':
        dataPlane.sendMulticastQuery(action.question);
        return;
      case 'needs':
        dataPlane.setGroups(action.host, action.macs);
        return;
      case 'hear-reports':
        dataPlane.setReportDelivery(action.isWanted);
    }
  }

  #setTimer(): void {
    if (this.#timer !== null) clearTimeout(this.#timer);
    if (this.#isStopped) return;
    const { clock } = this.#deps.env;
    const sleepMs = Math.max(0, this.#table.nextTimeoutMs() - clock.nowMs());
    const handleTimeout = (): void => this.#run(() => this.#table.handleTimeout(clock.nowMs()));
    // Defer with setImmediate so that, after a process stall, queued reports are handled before the
    // timeout.
    this.#timer = setTimeout(() => setImmediate(handleTimeout), Math.ceil(sleepMs));
  }
}
