/**
 * The `fastdp` transport, in which the kernel forwards the frames of unencrypted connections. This
 * code only sets up and monitors the VXLAN paths and never forwards frames, so it can run on the
 * main thread. Frames that the kernel cannot forward use sleeve, the user-space transport.
 */
import { errorCode, errorText } from '../../../lib/core/errors.ts';
import type { Ip } from '../../../lib/core/ip.ts';
import type { Logger } from '../../../lib/core/log.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import type { PeerTraffic } from '../../../lib/core/protocol-status.ts';
import { createUnderlayPath } from '../../../lib/core/socket-address.ts';
import { getPathMtu } from '../../../lib/sys/udp/udp-socket-pair.ts';
import {
  type ForwardingTables,
  type OverlayTransport,
  PEER_ACTIVITY_REPORT_INTERVAL_MS,
  type TransportConnectionParams,
  type TransportEvent,
} from '../../../mesh/transport/overlay-transport.ts';
import { subtractTraffic } from '../../counters.ts';
import { getSourcePeerIdFromVni, type KernelDropReason } from '../bpf-map-layout.ts';
import {
  type FrameCounts,
  type VxlanPeerRoute,
  VxlanTunnelManager,
  type VxlanTunnelManagerOptions,
} from '../vxlan-tunnel-manager.ts';
import { BpfMaps } from './bpf-maps.ts';
import { removeVxlanDevice, supportsTunnelSourceAddress, VxlanDevice } from './vxlan-device.ts';
import { VxlanSocket } from './vxlan-socket.ts';

/** The standard Ethernet MTU, assumed if the kernel cannot report a path MTU. */
const DEFAULT_MTU = 1500;
/** Placeholder port for route lookups. Nothing is sent to it. */
const ANY_PORT = 9;
const NO_TRAFFIC: FrameCounts = {
  framesSent: 0,
  bytesSent: 0,
  framesReceived: 0,
  bytesReceived: 0,
};

export interface VxlanTransportOptions extends VxlanTunnelManagerOptions {
  readonly deviceName: string;
  readonly tapName: string;
  /**
   * Whether to keep using the VXLAN routes that the previous router process left in the kernel.
   * This must be false if any connection needs encryption, because an old route could send that
   * connection's traffic in plaintext.
   */
  readonly mayInheritRoutes: boolean;
}

/** A snapshot of the kernel fast path's counters. */
export interface FastPathCounters {
  readonly traffic: readonly Omit<PeerTraffic, 'datagramsSent' | 'datagramsReceived'>[];
  readonly refused: Readonly<Record<KernelDropReason, number>>;
}

export class VxlanTransport implements OverlayTransport {
  readonly name = 'fastdp';
  readonly isPartial = true;
  onEvent: (event: TransportEvent) => void = () => {};
  /**
   * The 12-bit short peer ID that this host used before the router restarted. It is read from the
   * VXLAN routes that the previous process left in the kernel, and is null if there are none.
   */
  readonly inheritedShortId: number | null;
  readonly #options: VxlanTransportOptions;
  readonly #device: VxlanDevice;
  readonly #maps: BpfMaps;
  readonly #socket: VxlanSocket;
  readonly #tunnels: VxlanTunnelManager;
  readonly #log: Logger;
  /**
   * Baseline values of the kernel's traffic counters for each neighbour. The counters are indexed
   * by short peer ID, and IDs can be reused, so `status` reports only the increase since the
   * baseline.
   */
  readonly #trafficBaselines = new Map<PeerName, { shortId: number; before: FrameCounts }>();
  /** Each neighbour's counters when this host last checked for activity. */
  #lastFrameCounts = new Map<PeerName, FrameCounts>();
  readonly #activityTimer: NodeJS.Timeout;
  #timer: NodeJS.Timeout | undefined;
  #isClosed = false;
  #isAbandoned = false;

  private constructor(
    options: VxlanTransportOptions,
    device: VxlanDevice,
    socket: VxlanSocket,
    log: Logger,
  ) {
    this.#options = options;
    this.#log = log;
    this.#device = device;
    this.#socket = socket;
    this.#maps = new BpfMaps(device.maps);
    const choosesSource = supportsTunnelSourceAddress();
    this.#tunnels = new VxlanTunnelManager(options, {
      maps: this.#maps,
      // Send heartbeats from the same address as data frames, because the peer only accepts frames
      // from that address.
      sendHeartbeat: (endpoint, uid, frameBytes) =>
        socket.sendHeartbeat(
          choosesSource ? endpoint : { ...endpoint, localIp: null },
          uid,
          frameBytes,
        ),
      underlayMtu,
    });
    const inherited = device.hasReusedMaps
      ? this.#maps.routes()
      : new Map<number, VxlanPeerRoute>();
    this.#maps.forgetHeartbeats();
    for (const shortId of inherited.keys()) this.#maps.resetTraffic(shortId);
    this.#tunnels.inheritRoutes(inherited, this.#maps.allowedSenders(), performance.now());
    const [first] = inherited.values();
    this.inheritedShortId = first === undefined ? null : getSourcePeerIdFromVni(first.vni);
    // Start the timer last, so that it does not outlive a constructor that throws.
    this.#activityTimer = setInterval(
      () => this.#reportActivePeers(),
      PEER_ACTIVITY_REPORT_INTERVAL_MS,
    ).unref();
  }

  /**
   * Creates the VXLAN device, or adopts the previous router's device. The TAP device must already
   * exist.
   * @throws {WeaveError} If a kernel operation fails.
   */
  static open(options: VxlanTransportOptions, log: Logger): VxlanTransport {
    const { meshPort, deviceName: name, tapName, mayInheritRoutes: mayReuseMaps } = options;
    const socket = new VxlanSocket(meshPort + 1, log);
    try {
      const device = VxlanDevice.open({ name, udpPort: meshPort + 1, tapName, mayReuseMaps }, log);
      return new VxlanTransport(options, device, socket, log);
    } catch (error) {
      socket.close();
      throw error;
    }
  }

  /** File descriptor of the eBPF map in which the data plane stores learnt MAC addresses. */
  get macMapFd(): number {
    return this.#device.maps.addresses.fd;
  }

  /**
   * Reattaches the programs after the TAP device has been recreated.
   * @throws {SysError}
   */
  bindTap(): void {
    if (!this.#isAbandoned) this.#device.bindTap();
  }

  /**
   * Repairs the VXLAN device, and returns true if other software had changed it.
   * @throws {SysError}
   */
  repair(): boolean {
    if (this.#isClosed || this.#isAbandoned) return false;
    const fault = this.#device.repair();
    if (fault === null) return false;
    const text =
      'repaired the VXLAN device after other software changed it; some frames may have been lost';
    this.#log.warn(text, { fault });
    return true;
  }

  prepare(peering: TransportConnectionParams): void {
    this.#runAndDeliverEvents((nowMs) => this.#tunnels.prepare(peering, nowMs));
  }

  confirm(connId: number): void {
    this.#runAndDeliverEvents((nowMs) => this.#tunnels.confirm(connId, nowMs));
  }

  handleControl(connId: number, subTag: number, data: Uint8Array): void {
    this.#runAndDeliverEvents((nowMs) => this.#tunnels.handleControl(connId, subTag, data, nowMs));
  }

  renewKey(connId: number, epoch: number, key: Uint8Array): void {
    this.#runAndDeliverEvents(() => this.#tunnels.renewKey(connId, epoch));
    key.fill(0);
  }

  useNewKey(): void {}

  suspend(connId: number, durationMs: number): void {
    this.#runAndDeliverEvents((nowMs) => this.#tunnels.suspend(connId, durationMs, nowMs));
  }

  setPathMtu(connId: number, pathMtu: number): void {
    this.#runAndDeliverEvents((nowMs) => this.#tunnels.setPathMtu(connId, pathMtu, nowMs));
  }

  stop(connId: number, isFinal = false): void {
    this.#runAndDeliverEvents((nowMs) => this.#tunnels.stop(connId, nowMs, isFinal));
  }

  setForwarding(tables: ForwardingTables): void {
    this.#runAndDeliverEvents((nowMs) => this.#tunnels.setForwarding(tables, nowMs));
  }

  /**
   * Discards the saved traffic counters of a peer that left the topology. The peer's VXLAN route
   * stays in the kernel until it expires, because the peer may only be restarting.
   */
  forgetPeer(peer: PeerName): void {
    this.#trafficBaselines.delete(peer);
  }

  /**
   * Disables the fast path permanently after the device is lost. Connections continue without it.
   */
  abandon(reason: string): void {
    this.#isAbandoned = true;
    try {
      removeVxlanDevice(this.#options.deviceName, this.#options.tapName);
    } catch (error) {
      this.#log.error('failed to remove the kernel fast path from the TAP device', {
        error: errorText(error),
      });
    }
    this.#runAndDeliverEvents(() => this.#tunnels.abandon(reason));
  }

  /**
   * Reads the traffic and drop counters from the eBPF maps.
   * @throws {SysError}
   */
  status(): FastPathCounters {
    const traffic = [...this.#tunnels.neighbourShortIds()].map(([peer, shortId]) => {
      const now = this.#maps.traffic(shortId);
      let known = this.#trafficBaselines.get(peer);
      if (known?.shortId !== shortId) {
        known = { shortId, before: known === undefined ? NO_TRAFFIC : now };
        this.#trafficBaselines.set(peer, known);
      }
      const { before } = known;
      return {
        peer,
        framesSent: now.framesSent - before.framesSent,
        bytesSent: now.bytesSent - before.bytesSent,
        framesReceived: now.framesReceived - before.framesReceived,
        bytesReceived: now.bytesReceived - before.bytesReceived,
      };
    });
    return { traffic, refused: this.#maps.dropCounts() };
  }

  /**
   * Stops managing the fast path. The kernel keeps forwarding, and the next router process can
   * adopt the kernel state.
   */
  close(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    clearInterval(this.#activityTimer);
    clearTimeout(this.#timer);
    this.#socket.close();
    this.#device.close();
  }

  /**
   * Emits an `active` event for each neighbour whose kernel traffic counters have changed. The
   * user-space data plane cannot report this activity, because it never sees fast path frames.
   */
  #reportActivePeers(): void {
    const before = this.#lastFrameCounts;
    this.#lastFrameCounts = new Map();
    this.#runAndDeliverEvents(() => {
      for (const [peer, shortId] of this.#tunnels.neighbourShortIds()) {
        const counts = this.#maps.traffic(shortId);
        this.#lastFrameCounts.set(peer, counts);
        const traffic = subtractTraffic(counts, before.get(peer) ?? NO_TRAFFIC);
        if (traffic !== null)
          this.onEvent({ type: 'active', peer, kernelFrames: traffic.framesSent });
      }
    });
  }

  /**
   * Runs `work`, delivers the resulting events and reschedules the timer. A failure to update an
   * eBPF map is only logged, because frames without a map entry are still forwarded in user space.
   */
  #runAndDeliverEvents(work: (nowMs: number) => void): void {
    if (this.#isClosed) return;
    try {
      work(performance.now());
    } catch (error) {
      const fields = { code: errorCode(error), error: errorText(error) };
      this.#log.error('failed to update the kernel forwarding table', fields);
    }
    for (let event = this.#tunnels.pollEvent(); event !== null; event = this.#tunnels.pollEvent()) {
      this.onEvent(event);
    }
    this.#scheduleTimer();
  }

  #scheduleTimer(): void {
    clearTimeout(this.#timer);
    const atMs = this.#tunnels.nextTimeoutMs();
    if (atMs === Infinity || this.#isClosed) return;
    const waitMs = Math.max(1, Math.ceil(atMs - performance.now()));
    this.#timer = setTimeout(() => {
      this.#runAndDeliverEvents((nowMs) => this.#tunnels.handleTimeout(nowMs));
    }, waitMs);
    this.#timer.unref();
  }
}

function underlayMtu(remoteIp: Ip, localIp: Ip): number {
  try {
    return getPathMtu(createUnderlayPath({ ip: remoteIp, port: ANY_PORT }, localIp));
  } catch {
    // The route lookup failed. Heartbeats will discover the usable frame size.
    return DEFAULT_MTU;
  }
}
