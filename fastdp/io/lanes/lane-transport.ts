/**
 * Wraps a lane (fastdp/README.md) in the `OverlayTransport` interface, so that each encrypted peer
 * connection can use it as an extra transport.
 */

import { getLaneUdpPort } from '../../../lib/core/mesh-ports.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import type {
  ForwardingTables,
  OverlayTransport,
  TransportConnectionParams,
  TransportEvent,
} from '../../../mesh/transport/overlay-transport.ts';
import { LinkControlMessageType } from '../../link/reachability-monitor.ts';
import type { SleeveTransport } from '../sleeve-transport.ts';
import type { TapQueueSteering } from '../tap-queue-steering.ts';

const MAX_PORT = 65_535;

interface LaneLink {
  readonly peer: PeerName;
  /** Whether the local end considers the link up. */
  isUpLocally: boolean;
  /**
   * Whether the peer reports the link as up. The local state is not enough, because a firewall may
   * block only one direction.
   */
  isUpRemotely: boolean;
  /**
   * Whether path MTU discovery has finished. The link is not used before then, because its
   * provisional MTU could make workloads reduce their packet size unnecessarily.
   */
  hasMtu: boolean;
}

const isLinkUsable = (link: LaneLink): boolean =>
  link.isUpLocally && link.isUpRemotely && link.hasMtu;

export class LaneTransport implements OverlayTransport {
  readonly name: string;
  readonly isPartial = true;
  readonly isLane = true;
  onEvent: (event: TransportEvent) => void = () => {};
  readonly #laneIndex: number;
  readonly #sleeve: SleeveTransport;
  readonly #steering: TapQueueSteering;
  /** The state of this thread's link for each connection, keyed by connection ID, oldest first. */
  readonly #links = new Map<number, LaneLink>();
  /** Peers that are reachable without a relay. */
  #directPeers: ReadonlyMap<PeerName, PeerName> = new Map();
  /** Peers whose flows the eBPF program currently steers to this thread. */
  #steeredPeers: ReadonlySet<PeerName> = new Set();
  /** The reason this data plane thread stopped, or null while it is running. */
  #stopReason: string | null = null;

  /**
   * Wraps the thread of a lane. `number` is the index of the thread and of its TAP queue, starting
   * at 1.
   */
  constructor(number: number, plane: SleeveTransport, steering: TapQueueSteering) {
    this.name = `lane${number}`;
    this.#laneIndex = number;
    this.#sleeve = plane;
    this.#steering = steering;
    plane.onEvent = (event) => this.#handleEvent(event);
  }

  prepare(peering: TransportConnectionParams): void {
    const { connId, remotePeer: peer, remotePort, alternativeEndpoints: others = [] } = peering;
    const port = remotePort === null ? null : getLaneUdpPort(remotePort, this.#laneIndex);
    const failureReason =
      (port ?? 0) > MAX_PORT
        ? "the peer's UDP port for this data plane thread would exceed 65535"
        : this.#stopReason;
    if (failureReason !== null) {
      peering.sessionKey?.fill(0);
      this.#fail(connId, failureReason);
      return;
    }
    this.#links.set(connId, { peer, isUpLocally: false, isUpRemotely: false, hasMtu: false });
    const moved = others.map(({ ip, port }) => ({
      ip,
      port: getLaneUdpPort(port, this.#laneIndex),
    }));
    const usable = moved.filter(({ port }) => port <= MAX_PORT);
    this.#sleeve.prepare({ ...peering, remotePort: port, alternativeEndpoints: usable });
    this.#updateSteering();
  }

  confirm(connId: number): void {
    this.#sleeve.confirm(connId);
  }

  handleControl(connId: number, subTag: number, data: Uint8Array): void {
    if (subTag === LinkControlMessageType.laneState)
      this.#updateLink(connId, { isUpRemotely: data[0] === 1 });
    else this.#sleeve.handleControl(connId, subTag, data);
  }

  renewKey(connId: number, epoch: number, key: Uint8Array): void {
    this.#sleeve.renewKey(connId, epoch, key);
  }

  useNewKey(connId: number): void {
    this.#sleeve.useNewKey(connId);
  }

  testPath(connId: number, isTcpLost?: boolean): void {
    this.#sleeve.testPath(connId, isTcpLost);
  }

  stop(connId: number): void {
    this.#links.delete(connId);
    this.#updateSteering();
    this.#sleeve.stop(connId);
  }

  /**
   * Installs routes to direct neighbours only. A lane does not handle relayed or broadcast frames,
   * which go through the primary data plane thread.
   */
  setForwarding({ peers, unicast, sealed }: ForwardingTables): void {
    const direct = [...unicast].filter(([peer, hop]) => hop === peer && sealed?.has(peer) !== true);
    this.#directPeers = new Map(direct);
    this.#sleeve.setForwarding({ peers, unicast: this.#directPeers, broadcast: new Map() });
    this.#updateSteering();
  }

  forgetPeer(peer: PeerName): void {
    this.#sleeve.forgetPeer(peer);
  }

  /** Stops this lane permanently. Connections and rekeying continue without it. */
  end(failureReason: string): void {
    this.#stopReason = failureReason;
    for (const connId of [...this.#links.keys()]) this.#fail(connId, failureReason);
    void this.#sleeve.close();
  }

  #fail(connId: number, reason: string): void {
    this.#sendLaneState(connId, false);
    this.onEvent({ type: 'failed', connId, code: 'no-lane', reason });
  }

  #sendLaneState(connId: number, isUp: boolean): void {
    if ((this.#links.get(connId)?.isUpLocally ?? isUp) === isUp) return;
    const data = Uint8Array.of(isUp ? 1 : 0);
    this.onEvent({ type: 'control', connId, subTag: LinkControlMessageType.laneState, data });
  }

  #handleEvent(event: TransportEvent): void {
    // These events concern this thread's UDP port. The mesh only needs the primary thread's.
    if (event.type === 'seen' || event.type === 'moved') return;
    if (event.type === 'failed') this.#sendLaneState(event.connId, false);
    if (event.type === 'established' || event.type === 'held') {
      const isUpLocally = event.type === 'established';
      this.#sendLaneState(event.connId, isUpLocally);
      this.#updateLink(event.connId, { isUpLocally });
    }
    if (event.type === 'attributes') this.#updateLink(event.connId, { hasMtu: true });
    if (event.type !== 'established') this.onEvent(event);
  }

  #updateLink(connId: number, update: Partial<LaneLink>): void {
    const link = this.#links.get(connId);
    if (link === undefined) return;
    const wasUsable = isLinkUsable(link);
    if (isLinkUsable(Object.assign(link, update)) === wasUsable) return;
    this.#updateSteering();
    if (!wasUsable) {
      this.onEvent({ type: 'established', connId });
      return;
    }
    if (link.isUpLocally)
      this.onEvent({
        type: 'held',
        connId,
        reason: 'the peer stopped using this data plane thread',
      });
    // The whole network path may have failed. Ask the connection's other transports to probe it
    // now, so that they all detect such a failure at about the same time.
    this.onEvent({ type: 'path-in-doubt', connId });
  }

  #updateSteering(): void {
    // If there are several links to the same peer, use only the newest link. The data plane applies
    // the same rule.
    const newest = new Map([...this.#links.values()].map((link) => [link.peer, link]));
    const usable = [...newest.values()].filter(
      (link) => isLinkUsable(link) && this.#directPeers.has(link.peer),
    );
    const before = this.#steeredPeers;
    const now = new Set(usable.map(({ peer }) => peer));
    this.#steeredPeers = now;
    for (const peer of before.union(now)) {
      if (before.has(peer) === now.has(peer)) continue;
      this.#steering.setLaneUsable(peer, this.#laneIndex, now.has(peer));
    }
  }
}
