/** A lane as the mesh sees it: one more overlay of each encrypted connection. */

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
import type { Steering } from '../steering.js';

const MAX_PORT = 65_535;

interface LaneLink {
  readonly peer: PeerName;
  /** The link works, as far as this end can tell. */
  isUpHere: boolean;
  /** The other end says so. If only its port is closed, this end still hears its questions. */
  isUpThere: boolean;
  /** Until then the link would tell workloads to send small packets. */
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
  readonly #steering: Steering;
  /** By connection, oldest first. BOUNDED by the connections. */
  readonly #links = new Map<number, LaneLink>();
  /** Peers to which frames go without a relay. */
  #direct: ReadonlyMap<PeerName, PeerName> = new Map();
  /** Peers whose flows the kernel puts into this lane. */
  #steered: ReadonlySet<PeerName> = new Set();
  /** Why it has ended; null: it runs. */
  #fault: string | null = null;

  /** @param number from 1 on; also that of its queue. */
  constructor(number: number, plane: SleeveOverlay, steering: Steering) {
    this.name = `lane${number}`;
    this.#number = number;
    this.#plane = plane;
    this.#steering = steering;
    plane.onEvent = (event) => this.#handleEvent(event);
  }

  prepare(peering: OverlayPeering): void {
    const { connId, remotePeer: peer, remotePort, others = [] } = peering;
    const port = remotePort === null ? null : lanePort(remotePort, this.#number);
    const fault = (port ?? 0) > MAX_PORT ? 'the port of the other end is too high' : this.#fault;
    if (fault !== null) {
      peering.sessionKey?.fill(0);
      this.#fail(connId, fault);
      return;
    }
    this.#links.set(connId, { peer, isUpHere: false, isUpThere: false, hasMtu: false });
    const moved = others.map(({ ip, port }) => ({ ip, port: lanePort(port, this.#number) }));
    const usable = moved.filter(({ port }) => port <= MAX_PORT);
    this.#plane.prepare({ ...peering, remotePort: port, others: usable });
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

  /** Relays and broadcasts are left to the first data plane. */
  setForwarding({ peers, unicast, sealed }: ForwardingTables): void {
    const direct = [...unicast].filter(([peer, hop]) => hop === peer && sealed?.has(peer) !== true);
    this.#direct = new Map(direct);
    this.#plane.setForwarding({ peers, unicast: this.#direct, broadcast: new Map() });
    this.#steer();
  }

  forgetPeer(peer: PeerName): void {
    this.#plane.forgetPeer(peer);
  }

  /** For good. Connections go on without it, and don't wait for it when they renew their keys. */
  end(fault: string): void {
    this.#fault = fault;
    for (const connId of [...this.#links.keys()]) this.#fail(connId, fault);
    void this.#plane.close();
  }

  #fail(connId: number, reason: string): void {
    this.#tell(connId, false);
    this.onEvent({ type: 'failed', connId, code: 'no-lane', reason });
  }

  #tell(connId: number, isUp: boolean): void {
    if ((this.#links.get(connId)?.isUpHere ?? isUp) === isUp) return;
    const data = Uint8Array.of(isUp ? 1 : 0);
    this.onEvent({ type: 'control', connId, subTag: ControlTag.laneState, data });
  }

  #handleEvent(event: OverlayEvent): void {
    // Where the neighbour sees this port is of no use to anyone else.
    if (event.type === 'seen') return;
    if (event.type === 'failed') this.#tell(event.connId, false);
    if (event.type === 'established' || event.type === 'held') {
      const isUpHere = event.type === 'established';
      this.#tell(event.connId, isUpHere);
      this.#change(event.connId, { isUpHere });
    }
    if (event.type === 'attributes') this.#change(event.connId, { hasMtu: true });
    if (event.type !== 'established') this.onEvent(event);
  }

  #change(connId: number, news: Partial<LaneLink>): void {
    const link = this.#links.get(connId);
    if (link === undefined) return;
    const worked = works(link);
    if (works(Object.assign(link, news)) === worked) return;
    this.#steer();
    if (!worked) {
      this.onEvent({ type: 'established', connId });
      return;
    }
    if (link.isUpHere) this.onEvent({ type: 'held', connId, reason: 'the other end has left it' });
    // If the whole path has failed, the others find out together, and not one after the other.
    this.onEvent({ type: 'path-in-doubt', connId });
  }

  #steer(): void {
    // As in the data plane, the newest link to a peer replaces the one before.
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
