/**
 * Presents a lane (an additional data plane thread) to the mesh as an extra overlay on each
 * encrypted connection.
 */

import type { PeerName } from '../../../core/peer-name.js';
import { lanePort } from '../../../core/ports.js';
import type {
  ForwardingTables,
  Overlay,
  OverlayEvent,
  OverlayPeering,
} from '../../../mesh/overlay.js';
import { ControlTag } from '../../link/contact-interface.js';
import type { SleeveOverlay } from '../sleeve-overlay.js';
import type { QueueSteering } from '../steering.js';

const MAX_PORT = 65_535;

interface LaneLink {
  readonly peer: PeerName;
  /** Whether the local end considers the link up. */
  isUpHere: boolean;
  /**
   * Whether the peer reports the link as up. If only the peer's port is blocked, its probes still
   * arrive here.
   */
  isUpThere: boolean;
  /**
   * Whether the path MTU is known. Using the link earlier would make workloads lower their packet
   * size.
   */
  hasMtu: boolean;
}

const works = (link: LaneLink): boolean => link.isUpHere && link.isUpThere && link.hasMtu;

export class Lane implements Overlay {
  readonly name: string;
  readonly isPartial = true;
  readonly isLane = true;
  onEvent: (event: OverlayEvent) => void = () => {};
  readonly #number: number;
  readonly #plane: SleeveOverlay;
  readonly #steering: QueueSteering;
  /** Links by connection ID, oldest first. BOUNDED by the number of connections. */
  readonly #links = new Map<number, LaneLink>();
  /** Peers that are reachable without a relay. */
  #direct: ReadonlyMap<PeerName, PeerName> = new Map();
  /** Peers whose flows the eBPF program currently steers into this lane. */
  #steered: ReadonlySet<PeerName> = new Set();
  /** The reason the lane stopped, or null while it is running. */
  #stopReason: string | null = null;

  /** Creates a lane. `number` starts at 1 and is also the index of the lane's TAP queue. */
  constructor(number: number, plane: SleeveOverlay, steering: QueueSteering) {
    this.name = `lane${number}`;
    this.#number = number;
    this.#plane = plane;
    this.#steering = steering;
    plane.onEvent = (event) => this.#handleEvent(event);
  }

  prepare(peering: OverlayPeering): void {
    const { connId, remotePeer: peer, remotePort, alternativeEndpoints: others = [] } = peering;
    const port = remotePort === null ? null : lanePort(remotePort, this.#number);
    const fault =
      (port ?? 0) > MAX_PORT
        ? "the peer's UDP port for this lane would exceed 65535"
        : this.#stopReason;
    if (fault !== null) {
      peering.sessionKey?.fill(0);
      this.#fail(connId, fault);
      return;
    }
    this.#links.set(connId, { peer, isUpHere: false, isUpThere: false, hasMtu: false });
    const moved = others.map(({ ip, port }) => ({ ip, port: lanePort(port, this.#number) }));
    const usable = moved.filter(({ port }) => port <= MAX_PORT);
    this.#plane.prepare({ ...peering, remotePort: port, alternativeEndpoints: usable });
    this.#steer();
  }

  confirm(connId: number): void {
    this.#plane.confirm(connId);
  }

  handleControl(connId: number, subTag: number, data: Uint8Array): void {
    if (subTag === ControlTag.laneState) this.#change(connId, { isUpThere: data[0] === 1 });
    else this.#plane.handleControl(connId, subTag, data);
  }

  renewKey(connId: number, epoch: number, key: Uint8Array): void {
    this.#plane.renewKey(connId, epoch, key);
  }

  useNewKey(connId: number): void {
    this.#plane.useNewKey(connId);
  }

  testPath(connId: number): void {
    this.#plane.testPath(connId);
  }

  stop(connId: number): void {
    this.#links.delete(connId);
    this.#steer();
    this.#plane.stop(connId);
  }

  /**
   * Installs direct unicast routes only. The primary data plane handles relaying and broadcasts.
   */
  setForwarding({ peers, unicast, sealed }: ForwardingTables): void {
    const direct = [...unicast].filter(([peer, hop]) => hop === peer && sealed?.has(peer) !== true);
    this.#direct = new Map(direct);
    this.#plane.setForwarding({ peers, unicast: this.#direct, broadcast: new Map() });
    this.#steer();
  }

  forgetPeer(peer: PeerName): void {
    this.#plane.forgetPeer(peer);
  }

  /**
   * Stops the lane permanently. Connections continue without it, and rekeying no longer waits for
   * it.
   */
  end(fault: string): void {
    this.#stopReason = fault;
    for (const connId of [...this.#links.keys()]) this.#fail(connId, fault);
    void this.#plane.close();
  }

  #fail(connId: number, reason: string): void {
    this.#sendLaneState(connId, false);
    this.onEvent({ type: 'failed', connId, code: 'no-lane', reason });
  }

  #sendLaneState(connId: number, isUp: boolean): void {
    if ((this.#links.get(connId)?.isUpHere ?? isUp) === isUp) return;
    const data = Uint8Array.of(isUp ? 1 : 0);
    this.onEvent({ type: 'control', connId, subTag: ControlTag.laneState, data });
  }

  #handleEvent(event: OverlayEvent): void {
    // The observed address of a lane's port is not useful to other peers.
    if (event.type === 'seen') return;
    if (event.type === 'failed') this.#sendLaneState(event.connId, false);
    if (event.type === 'established' || event.type === 'held') {
      const isUpHere = event.type === 'established';
      this.#sendLaneState(event.connId, isUpHere);
      this.#change(event.connId, { isUpHere });
    }
    if (event.type === 'attributes') this.#change(event.connId, { hasMtu: true });
    if (event.type !== 'established') this.onEvent(event);
  }

  #change(connId: number, update: Partial<LaneLink>): void {
    const link = this.#links.get(connId);
    if (link === undefined) return;
    const worked = works(link);
    if (works(Object.assign(link, update)) === worked) return;
    this.#steer();
    if (!worked) {
      this.onEvent({ type: 'established', connId });
      return;
    }
    if (link.isUpHere)
      this.onEvent({ type: 'held', connId, reason: 'the peer stopped using this lane' });
    // Probe the connection's other links now, so that a complete path failure is detected on all of
    // them together.
    this.onEvent({ type: 'path-in-doubt', connId });
  }

  #steer(): void {
    // As in the data plane, the newest link to a peer replaces any older link.
    const newest = new Map([...this.#links.values()].map((link) => [link.peer, link]));
    const usable = [...newest.values()].filter(
      (link) => works(link) && this.#direct.has(link.peer),
    );
    const [before, now] = [this.#steered, new Set(usable.map(({ peer }) => peer))];
    this.#steered = now;
    for (const peer of new Set([...before, ...now])) {
      if (before.has(peer) === now.has(peer)) continue;
      this.#steering.setLane(peer, this.#number, now.has(peer));
    }
  }
}
