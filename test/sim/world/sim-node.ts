/**
 * One simulated router: a `Mesh` with its sockets, overlays and a test gossip channel. See
 * machines.ts for adding DNS and IPAM.
 */

import type { Clock } from '../../../lib/core/clock.ts';
import type { Ip } from '../../../lib/core/ip.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import type { ResolvedTarget } from '../../../mesh/dial/configured-peers.ts';
import type { KnownPeer } from '../../../mesh/dial/known-neighbours.ts';
import type { GossipChannel, GossipSender } from '../../../mesh/gossip/gossip-channel.ts';
import type { NetworkMembership } from '../../../mesh/members/network-membership.ts';
import type { Mesh } from '../../../mesh/mesh.ts';
import type { MeshAction } from '../../../mesh/mesh-types.ts';
import type { LocalIdentityProvenance } from '../../../mesh/peer/decide-identity-reset.ts';
import type { PeerNameOwner } from '../../../mesh/peer/peer-name-conflict-resolver.ts';
import type { MeshStatus } from '../../../mesh/status/mesh-status-types.ts';
import type { OverlayTransport } from '../../../mesh/transport/overlay-transport.ts';
import { showBytes, showValue } from '../../support/golden.ts';
import { membersOf } from '../../support/members.ts';
import { Driver, type DriverOptions } from './driver.ts';
import { type NewMeshOptions, newMesh } from './new-mesh.ts';
import { SimChannel } from './sim-channel.ts';
import { SimOverlay } from './sim-overlay.ts';
import type { SimHost, SimWire, SimWorld } from './sim-world.ts';

const EPOCH_MS = 1_700_000_000_000;

/** A state machine whose timer is polled periodically. */
interface Polled {
  nextTimeoutMs(): number;
  handleTimeout(nowMs: number): void;
}

/** The options of a host that runs from another machine's disk, and of a newly installed host. */
export const COPIED_HOST = { evidence: { isCopied: true, isKeyNew: false } } as const;
export const NEW_HOST = { evidence: { isCopied: false, isKeyNew: true } } as const;

export interface SimNodeOptions extends NewMeshOptions {
  /** What the host knows about its identity. By default, it is neither a copy nor new. */
  readonly evidence?: LocalIdentityProvenance;
  /** Names of the gossip channels that this router implements. Defaults to `words`. */
  readonly channels?: readonly string[];
  readonly overlays?: readonly string[];
  /** Overlay implementations to use instead of `overlays`, such as a real data plane. */
  readonly dataPaths?: readonly (OverlayTransport & { kill(): void })[];
  /**
   * Returns the delay in milliseconds before the router processes its next input. Defaults to no
   * delay.
   */
  readonly lagMs?: () => number;
}

export class SimNode implements SimHost {
  readonly name: PeerName;
  readonly ip: Ip;
  readonly network: SimWorld;
  readonly clock: Clock = {
    nowMs: () => this.network.nowMs,
    wallMs: () => EPOCH_MS + this.network.nowMs,
  };
  readonly mesh: Mesh;
  /** The membership state, or null if the host has no password. */
  readonly members: NetworkMembership | null;
  readonly overlays: readonly SimOverlay[];
  readonly channels = new Map<string, SimChannel>();
  readonly senders = new Map<string, GossipSender>();
  readonly sockets = new Map<number, SimWire>();
  readonly gone: PeerName[] = [];
  targets: readonly string[] = [];
  savedNeighbours: readonly KnownPeer[] = [];
  /** The host that won this host's peer name in a collision, or null if the name was not lost. */
  lostTo: PeerNameOwner | null = null;
  /** Whether the router has stopped because it must replace its host key. */
  isKeyRevoked = false;
  /** Total bytes sent to other routers over TCP. */
  bytesSent = 0;
  readonly #driver: Driver;
  /** Components to stop when the process dies. */
  readonly #parts: { kill(): void }[] = [];

  constructor(options: SimNodeOptions, ip: Ip, network: SimWorld) {
    this.name = options.name;
    this.ip = ip;
    this.network = network;
    this.#driver = this.drive({
      dueMs: () => this.mesh.nextTimeoutMs(),
      handleTimeout: (nowMs) => this.mesh.handleTimeout(nowMs),
      drain: () => this.#drain(),
      lagMs: options.lagMs,
    });
    const names = options.dataPaths === undefined ? (options.overlays ?? ['sleeve']) : [];
    this.overlays = names.map((name) => new SimOverlay(name, ip, network));
    const { random } = network;
    const identity = { uid: random.uint64() | 1n, shortId: random.below(4096) };
    const transports = options.dataPaths ?? this.overlays;
    this.#parts.push(...transports);
    const { isSigned: verifySignature } = network.hostKeys;
    const members = options.members ?? membersOf(options.name, options.password ?? null);
    this.members = members;
    const hasKey = (options.maxVersion ?? 3) >= 3 && members === null;
    const keys = hasKey ? { keys: network.hostKeys.of(options.name) } : {};
    this.mesh = newMesh(
      { ...identity, ...options, members },
      { random, transports, verifySignature, identityProvenance: options.evidence, ...keys },
    );
    for (const name of options.channels ?? ['words']) this.#addChannel(new SimChannel(name));
    this.mesh.onPeerGone((name) => this.gone.push(name));
    this.mesh.onPending = () => {
      // Defer the work, because this callback can run during another call into the mesh.
      network.events.after(0, () => this.input((nowMs) => this.mesh.handlePending(nowMs)));
    };
    this.input((nowMs) => this.mesh.start(nowMs));
  }

  get alive(): boolean {
    return this.#driver.alive;
  }

  get words(): SimChannel {
    return this.channels.get('words') as SimChannel;
  }

  sender(channel = 'words'): GossipSender {
    return this.senders.get(channel) as GossipSender;
  }

  status(): MeshStatus {
    return this.mesh.status(this.clock.nowMs(), this.clock.wallMs());
  }

  connect(others: readonly SimNode[], replace = false): void {
    const items = others.map(
      (other): ResolvedTarget => ({ text: other.ip, ips: [other.ip], port: null }),
    );
    this.input((nowMs) => this.mesh.connect(items, replace, nowMs));
  }

  /** Passes an input to the mesh and performs the resulting actions. Does nothing after `kill`. */
  input(feed: (nowMs: number) => void): void {
    this.#driver.input(feed);
  }

  /** Runs an additional state machine that stops when this router does. */
  drive(options: DriverOptions): Driver {
    const driver = new Driver(this.network.events, options);
    this.#parts.push(driver);
    return driver;
  }

  /**
   * Polls a state machine's timer. Use this instead of `drive` if the mesh or the test calls the
   * state machine directly.
   */
  poll(machine: Polled, everyMs: number): void {
    if (!this.alive) return;
    const { nowMs, events } = this.network;
    if (machine.nextTimeoutMs() <= nowMs) this.input(() => machine.handleTimeout(nowMs));
    events.after(everyMs, () => this.poll(machine, everyMs));
  }

  /** Stops the router without closing its sockets, so its peers are not notified. */
  losePower(): void {
    for (const part of this.#parts) part.kill();
  }

  /** Kills the router process and resets its sockets, as the kernel would. */
  kill(): void {
    this.losePower();
    for (const socket of [...this.sockets.values()]) socket.close(false);
    this.sockets.clear();
  }

  #addChannel(channel: SimChannel & GossipChannel): void {
    this.channels.set(channel.name, channel);
    this.senders.set(channel.name, this.mesh.registerChannel(channel));
  }

  #drain(): void {
    for (let action = this.mesh.pollAction(); action !== null; action = this.mesh.pollAction()) {
      this.#perform(action);
    }
  }

  #perform(action: MeshAction): void {
    const { journal, nowMs } = this.network;
    journal?.push(`${Math.round(nowMs)} host${this.name} ${showAction(action)}`);
    switch (action.type) {
      case 'write':
        this.bytesSent += action.bytes.length;
        if (this.sockets.get(action.connId)?.write(action.bytes) === false) {
          this.mesh.handleBlocked(action.connId);
        }
        break;
      case 'close':
        this.sockets.get(action.connId)?.close(action.graceful);
        this.sockets.delete(action.connId);
        break;
      case 'dial':
        this.network.dial(this, action);
        break;
      case 'probe':
        // Probes are unnecessary, because simulated sockets detect a closed peer immediately.
        break;
      case 'name-lost':
        this.lostTo = action.holder;
        break;
      case 'key-revoked':
        this.isKeyRevoked = true;
        break;
      case 'targets-changed':
        this.targets = action.texts;
        this.savedNeighbours = action.neighbours;
    }
  }
}

function showAction(action: MeshAction): string {
  if (action.type === 'dial') return `dial ${showValue(action.addresses.join())} ${action.direct}`;
  const { type, ...rest } = action;
  const details = Object.values(rest).map((value) =>
    value instanceof Uint8Array ? showBytes(value) : showValue(value),
  );
  return [type, ...details].join(' ');
}
