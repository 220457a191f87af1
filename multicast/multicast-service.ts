/**
 * Connects the table of multicast groups (multicast/) with mesh, data plane and clock:
 *
 *   data plane ── what workloads say ──> table <── book ──> mesh
 *        <─── questions, what hosts need ──┘
 */
import type { Env } from '../core/env.js';
import type { PeerName } from '../core/peer-name.js';
import type { SleeveOverlay } from '../fastdp/io/sleeve-overlay.js';
import type { Mesh } from '../mesh/mesh.js';
import { type MulticastAction, type MulticastStatus, MulticastTable } from './multicast-table.js';

export interface MulticastServiceDeps {
  readonly mesh: Mesh;
  readonly dataPlane: SleeveOverlay;
  readonly env: Env;
}

export class MulticastService {
  readonly #deps: MulticastServiceDeps;
  readonly #table: MulticastTable;
  #timer: NodeJS.Timeout | null = null;
  #isStopped = false;

  /** Before the mesh starts. */
  constructor(localPeer: PeerName, deps: MulticastServiceDeps) {
    const { mesh, dataPlane } = deps;
    const { clock } = deps.env;
    this.#deps = deps;
    const { peers } = mesh.topology;
    this.#table = new MulticastTable(
      localPeer,
      {
        book: mesh.book,
        hosts: () => peers.keys(),
        uidOf: (host) => peers.get(host)?.uid ?? null,
      },
      clock.nowMs(),
    );
    this.#table.onAction = (action) => this.#perform(action);
    mesh.onPeersChanged(() => this.#table.handlePeersChanged());
    dataPlane.onGroupMessage = (message) =>
      this.#run(() => this.#table.handleMessage(message, clock.nowMs()));
    this.#setTimer();
  }

  status(): MulticastStatus {
    return this.#table.status();
  }

  /**
   * This host gets every group as long as one part of the router has a reason.
   * @param reason the end of a sentence: `it has workloads that Weave Net 2 attached`
   */
  needEverything(part: string, reason: string | null): void {
    this.#run(() => this.#table.needEverything(part, reason, this.#deps.env.clock.nowMs()));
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
        dataPlane.askGroups(action.question);
        return;
      case 'needs':
        dataPlane.setGroups(action.host, action.macs);
        return;
      case 'hear-reports':
        dataPlane.hearReports(action.isWanted);
    }
  }

  #setTimer(): void {
    if (this.#timer !== null) clearTimeout(this.#timer);
    if (this.#isStopped) return;
    const { clock } = this.#deps.env;
    const sleepMs = Math.max(0, this.#table.nextTimeout().atMs - clock.nowMs());
    const handleTimeout = (): void => this.#run(() => this.#table.handleTimeout(clock.nowMs()));
    // After a pause of this process, what workloads have said meanwhile is read first.
    this.#timer = setTimeout(() => setImmediate(handleTimeout), Math.ceil(sleepMs));
  }
}
