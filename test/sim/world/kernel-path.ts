/**
 * The `fastdp` overlay of a simulated router. It runs the real path state machine against in-memory
 * kernel tables, and supports only two hosts. Like the eBPF program, a host accepts a frame only
 * from a sender that its tables allow.
 */

import { ANY_VNI } from '../../../fastdp/kernel/bpf-map-layout.ts';
import { vxlanOverheadBytes } from '../../../fastdp/kernel/heartbeat-frame.ts';
import {
  type FastPathMapOperations,
  type FrameCounts,
  type RecordedHeartbeats,
  type VxlanPeerRoute,
  type VxlanSender,
  VxlanTunnelManager,
} from '../../../fastdp/kernel/vxlan-tunnel-manager.ts';
import { type Ip, parseIp } from '../../../lib/core/ip.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import type {
  ForwardingTables,
  OverlayTransport,
  TransportConnectionParams,
  TransportEvent,
} from '../../../mesh/transport/overlay-transport.ts';
import { Driver } from './driver.ts';
import { ipOfName, type SimNetwork } from './sim-network.ts';
import type { Underlay } from './underlay.ts';

const WORKLOAD_MTU = 1376;
const UNSPECIFIED_IP = parseIp('0.0.0.0');
/** The `WNK` marker that v3 routers put in their heartbeats. */
const MARK = [0x57, 0x4e, 0x4b, 1];

type Tunnel = Pick<VxlanPeerRoute, 'localIp' | 'remoteIp'>;

class Tables implements FastPathMapOperations {
  readonly routes = new Map<number, VxlanPeerRoute>();
  /** The allowed senders, as `IP VNI` strings. */
  readonly senders = new Set<string>();
  readonly noted = new Map<bigint, RecordedHeartbeats>();
  readonly frames = { framesSent: 0, framesReceived: 0, bytesSent: 0, bytesReceived: 0 };

  setRoute(shortId: number, route: VxlanPeerRoute): void {
    this.routes.set(shortId, route);
  }

  deleteRoute(shortId: number): void {
    this.routes.delete(shortId);
  }

  allowSender({ remoteIp, vni }: VxlanSender): void {
    this.senders.add(`${remoteIp} ${vni}`);
  }

  removeSender({ remoteIp, vni }: VxlanSender): void {
    this.senders.delete(`${remoteIp} ${vni}`);
  }

  expectHeartbeats(uid: bigint): void {
    this.noted.set(uid, {
      count: 0,
      remoteIp: UNSPECIFIED_IP,
      lengthAndVersion: new Uint8Array(8),
    });
  }

  ignoreHeartbeats(uid: bigint): void {
    this.noted.delete(uid);
  }

  heartbeats(uid: bigint): RecordedHeartbeats | null {
    return this.noted.get(uid) ?? null;
  }

  traffic(): FrameCounts {
    return { ...this.frames };
  }
}

export class KernelPath implements OverlayTransport {
  readonly name = 'fastdp';
  readonly isPartial = true;
  onEvent: (event: TransportEvent) => void = () => {};
  readonly #underlay: Underlay;
  readonly #others: Map<Ip, KernelPath>;
  readonly #ip: Ip;
  readonly #tables = new Tables();
  readonly #paths: VxlanTunnelManager;
  readonly #driver: Driver;

  /**
   * Creates the overlay and registers it in `others`, which maps each host's IP address to its
   * overlay.
   * @param lagMs Returns the delay before the main thread processes its next input.
   */
  constructor(
    { events, underlay }: SimNetwork,
    name: PeerName,
    others: Map<Ip, KernelPath>,
    lagMs?: () => number,
  ) {
    this.#underlay = underlay;
    this.#others = others;
    this.#ip = ipOfName(name);
    others.set(this.#ip, this);
    this.#paths = new VxlanTunnelManager(
      { localPeer: name, meshPort: 6783, workloadMtu: WORKLOAD_MTU },
      {
        maps: this.#tables,
        underlayMtu: () => 1500,
        sendHeartbeat: (to, uid, bytes) => this.#sendHeartbeat(to, uid, bytes),
      },
    );
    this.#driver = new Driver(events, {
      dueMs: () => {
        const atMs = this.#paths.nextTimeoutMs();
        return Math.max(Math.ceil(atMs), events.nowMs + 1);
      },
      handleTimeout: (nowMs) => this.#paths.handleTimeout(nowMs),
      drain: () => this.#drain(),
      lagMs,
    });
  }

  /** Sends a workload frame to the other host. Returns false if the kernel path cannot carry it. */
  forward(bytes: number, arrive: () => void): boolean {
    const [route] = this.#tables.routes.values();
    if (route === undefined || bytes > route.maxFrameBytes) return false;
    this.#tables.frames.framesSent += 1;
    this.#send(route, bytes, ({ senders, frames }) => {
      if (![route.vni, ANY_VNI].some((vni) => senders.has(`${route.localIp} ${vni}`))) return;
      frames.framesReceived += 1;
      arrive();
    });
    return true;
  }

  prepare(peering: TransportConnectionParams): void {
    this.#driver.input((nowMs) => this.#paths.prepare(peering, nowMs));
  }

  confirm(connId: number): void {
    this.#driver.input((nowMs) => this.#paths.confirm(connId, nowMs));
  }

  handleControl(connId: number, subTag: number, data: Uint8Array): void {
    this.#driver.input((nowMs) => this.#paths.handleControl(connId, subTag, data, nowMs));
  }

  setPathMtu(connId: number, pathMtu: number): void {
    this.#driver.input((nowMs) => this.#paths.setPathMtu(connId, pathMtu, nowMs));
  }

  stop(connId: number): void {
    this.#driver.input((nowMs) => this.#paths.stop(connId, nowMs));
  }

  setForwarding(tables: ForwardingTables): void {
    this.#driver.input((nowMs) => this.#paths.setForwarding(tables, nowMs));
  }

  forgetPeer(): void {}

  kill(): void {
    this.#driver.kill();
  }

  /** Sends a VXLAN packet, and calls `arrive` with the receiver's tables. */
  #send({ localIp, remoteIp }: Tunnel, bytes: number, arrive: (tables: Tables) => void): void {
    const underlay = this.#underlay;
    if (underlay.blocked.has(`${localIp} ${remoteIp}`)) return;
    underlay.sendPacket(this.#ip, bytes + vxlanOverheadBytes(remoteIp), true, () =>
      arrive((this.#others.get(underlay.hostOf(remoteIp)) as KernelPath).#tables),
    );
  }

  #sendHeartbeat(tunnel: Tunnel, uid: bigint, bytes: number): void {
    this.#send(tunnel, bytes, ({ noted: beats }) => {
      const noted = beats.get(uid);
      if (noted === undefined) return;
      const rest = Uint8Array.of(bytes >> 8, bytes & 0xff, ...MARK, 0, 0);
      beats.set(uid, { count: noted.count + 1, remoteIp: tunnel.localIp, lengthAndVersion: rest });
    });
  }

  #drain(): void {
    for (let event = this.#paths.pollEvent(); event !== null; event = this.#paths.pollEvent()) {
      this.onEvent(event);
    }
  }
}
