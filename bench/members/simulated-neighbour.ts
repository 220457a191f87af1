/**
 * Implements a simulated member's end of a connection to the router under test. A real `Mesh`
 * instance handles the handshake, the membership check and the heartbeats, but its gossip channels
 * are replaced with channels that all simulated members share.
 */
import type { Socket } from 'node:net';
import { systemClock } from '../../lib/core/clock.ts';
import { DEFAULT_FULL_MESH_LIMIT } from '../../lib/core/limits.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { GossipMessage } from '../../mesh/gossip/control-message.ts';
import { Gossip, type GossipDeps } from '../../mesh/gossip/gossip.ts';
import {
  NOOP_GOSSIP_SENDER,
  type PartialGossipChannel,
  type TopologyGossipSender,
} from '../../mesh/gossip/gossip-channel.ts';
import type { NetworkMembership } from '../../mesh/members/network-membership.ts';
import type { Mesh } from '../../mesh/mesh.ts';
import { IPV4_RANGE_FEATURE_KEY } from '../../mesh/peer/handshake-features.ts';
import { FULL_MESH_LIMIT_FEATURE_KEY } from '../../mesh/topology/link-selector.ts';
import { createBenchmarkMesh } from '../micro/start-peer.ts';
import { ALLOCATION_CIDR, MEMBER_PORT, type SimulatedMember } from './simulated-member.ts';

const READ_BYTES = 8192;

export interface SimulatedNeighbourDeps {
  readonly router: PeerName;
  readonly membership: NetworkMembership;
  readonly channels: readonly PartialGossipChannel[];
  /** Called for each unicast from the router, whichever member it is addressed to. */
  readonly onUnicast: (message: GossipMessage & { readonly kind: 'unicast' }) => void;
  readonly onLinkChanged: (isUp: boolean) => void;
}

/**
 * A gossip layer that uses the channels shared by all simulated members, and can send messages on
 * behalf of any member.
 */
class SharedGossip extends Gossip {
  readonly senders = new Map<string, TopologyGossipSender>();
  readonly outbox: GossipMessage[] = [];
  readonly #deps: SimulatedNeighbourDeps;
  readonly #connections = new Set<number>();

  constructor(localPeer: PeerName, gossipDeps: GossipDeps, deps: SimulatedNeighbourDeps) {
    const routes = {
      unicastHop: () => deps.router,
      broadcastHops: () => [],
      // Pick the router half of the time, because a real host picks four of its eight neighbours
      // for each periodic digest comparison.
      randomNeighbours: () => (Math.random() < 0.5 ? [deps.router] : []),
    };
    super(localPeer, { ...gossipDeps, routes: () => routes, poorlyConnectedNeighbours: () => [] });
    this.#deps = deps;
    for (const channel of deps.channels) this.senders.set(channel.name, super.register(channel));
  }

  /** Ignores a gossip channel that the mesh registers, because the shared channels replace it. */
  override register(): TopologyGossipSender {
    const ignore = (): void => {};
    return {
      ...NOOP_GOSSIP_SENDER,
      sendToNeighbour: ignore,
      spreadLimited: ignore,
      compareDigests: ignore,
      requestStateParts: ignore,
    };
  }

  override addConnection(connId: number, comparesDigests: boolean, nowMs: number): void {
    super.addConnection(connId, comparesDigests, nowMs);
    this.#connections.add(connId);
    this.#deps.onLinkChanged(true);
  }

  override removeConnection(connId: number): void {
    super.removeConnection(connId);
    this.#connections.delete(connId);
    if (this.#connections.size === 0) this.#deps.onLinkChanged(false);
  }

  override handleMessage(connId: number, message: GossipMessage, nowMs: number): void {
    if (message.kind === 'unicast') this.#deps.onUnicast(message);
    else super.handleMessage(connId, message, nowMs);
  }

  override pendingConnections(): IterableIterator<number> {
    return this.#connections.values();
  }

  override takeNextMessage(connId: number): GossipMessage | null {
    return this.outbox.shift() ?? super.takeNextMessage(connId);
  }
}

export class SimulatedNeighbour {
  readonly member: SimulatedMember;
  readonly #mesh: Mesh;
  readonly #sockets: Socket[] = [];
  #gossip: SharedGossip | undefined;
  #timer: NodeJS.Timeout | undefined;
  #isScheduled = false;

  constructor(member: SimulatedMember, deps: SimulatedNeighbourDeps) {
    this.member = member;
    const { name, nickname, uid, shortId, underlayIp } = member;
    const extraFeatures = {
      [FULL_MESH_LIMIT_FEATURE_KEY]: `${DEFAULT_FULL_MESH_LIMIT}`,
      [IPV4_RANGE_FEATURE_KEY]: ALLOCATION_CIDR,
    };
    this.#mesh = createBenchmarkMesh(
      underlayIp,
      { name, nickname, uid, shortId, extraFeatures, members: deps.membership },
      (gossipDeps) => {
        this.#gossip = new SharedGossip(name, gossipDeps, deps);
        return this.#gossip;
      },
    );
    this.#mesh.onPending = () => this.#schedule();
    this.#mesh.start(systemClock.nowMs());
  }

  accept(socket: Socket): void {
    const connId = this.#sockets.push(socket) - 1;
    const remoteAddr = `${socket.remoteAddress}:${socket.remotePort}`;
    const localAddr = `${this.member.underlayIp}:${MEMBER_PORT}`;
    this.#mesh.handleAccepted({ connId, remoteAddr, localAddr }, systemClock.nowMs());
    socket.on('data', (chunk: Buffer) => {
      // Process at most READ_BYTES per event loop iteration, so that one busy connection does not
      // delay the other simulated members.
      socket.pause();
      if (chunk.length > READ_BYTES) socket.unshift(chunk.subarray(READ_BYTES));
      setImmediate(() => socket.resume());
      this.#mesh.handleBytes(connId, chunk.subarray(0, READ_BYTES), systemClock.nowMs());
    });
    socket.on('close', () => this.#mesh.handleSocketClosed(connId, null, systemClock.nowMs()));
    for (const event of ['data', 'close', 'error']) socket.on(event, () => this.#schedule());
    this.#schedule();
  }

  /** Sends a message to the router, as if this member were relaying it. */
  send(message: GossipMessage): void {
    this.#gossip?.outbox.push(message);
    this.#schedule();
  }

  /** Starts a digest comparison with the router. */
  compare(channel: string): void {
    this.#gossip?.senders.get(channel)?.compareDigests(null);
    this.#schedule();
  }

  #schedule(): void {
    if (this.#isScheduled) return;
    this.#isScheduled = true;
    setImmediate(() => this.#run());
  }

  #run(): void {
    const mesh = this.#mesh;
    this.#isScheduled = false;
    mesh.handleTimeout(systemClock.nowMs());
    for (let action = mesh.pollAction(); action !== null; action = mesh.pollAction()) {
      if (action.type === 'write') this.#sockets[action.connId]?.write(action.bytes);
      else if (action.type === 'close') this.#sockets[action.connId]?.end();
    }
    clearTimeout(this.#timer);
    const delayMs = Math.min(mesh.nextTimeoutMs() - systemClock.nowMs(), 60_000);
    this.#timer = setTimeout(() => this.#schedule(), Math.max(1, delayMs));
  }
}
