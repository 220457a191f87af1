/**
 * The overlay `fastdp`: unencrypted connections whose frames the kernel forwards. Runs on the main
 * thread, since it only makes and watches paths. What the kernel leaves over goes by sleeve.
 */
import { errorCode, errorText } from '../../../core/errors.js';
import type { Ip } from '../../../core/ip.js';
import type { Logger } from '../../../core/log.js';
import type { PeerName } from '../../../core/peer-name.js';
import { wayTo } from '../../../core/socket-address.js';
import {
  ACTIVE_INTERVAL_MS,
  type ForwardingTables,
  type Overlay,
  type OverlayEvent,
  type OverlayPeering,
} from '../../../mesh/overlay.js';
import { pathMtu } from '../../../sys/udp/udp-pair.js';
import type { PeerTraffic } from '../../status.js';
import { KernelPaths, type KernelRoute } from '../kernel-paths.js';
import { type Refusal, vniSource } from '../map-layout.js';
import { KernelDevice, removeKernelDevice, takesSource } from './kernel-device.js';
import { KernelTables, type KernelTraffic } from './kernel-tables.js';
import { VxlanSocket } from './vxlan-socket.js';

/** Of an ordinary Ethernet, where the system can't tell. */
const DEFAULT_MTU = 1500;
/** To ask for a route, when nothing is sent. */
const ANY_PORT = 9;
const NO_TRAFFIC: KernelTraffic = {
  framesSent: 0,
  bytesSent: 0,
  framesReceived: 0,
  bytesReceived: 0,
};

export interface KernelOverlayOptions {
  readonly localPeer: PeerName;
  /** Of the mesh; VXLAN has the next one. */
  readonly port: number;
  /** Largest packet of workloads. */
  readonly workloadMtu: number;
  readonly deviceName: string;
  readonly tapName: string;
  /**
   * Whether paths that an earlier router left may be used until ours are there. Never if some
   * connections are to be encrypted: nobody knows any more whose paths those are.
   */
  readonly mayInherit: boolean;
}

/** A picture at one moment. */
export interface KernelStatus {
  readonly traffic: readonly Omit<PeerTraffic, 'datagramsSent' | 'datagramsReceived'>[];
  readonly refused: Readonly<Record<Refusal, number>>;
}

export class KernelOverlay implements Overlay {
  readonly name = 'fastdp';
  readonly isPartial = true;
  onEvent: (event: OverlayEvent) => void = () => {};
  /** Our short id as an earlier router had it; frames that are on their way carry it. */
  readonly inheritedShortId: number | null;
  readonly #options: KernelOverlayOptions;
  readonly #device: KernelDevice;
  readonly #tables: KernelTables;
  readonly #socket: VxlanSocket;
  readonly #paths: KernelPaths;
  readonly #log: Logger;
  /** Counters as they were when a neighbour got its short id. BOUNDED by the peers of the mesh. */
  readonly #traffic = new Map<PeerName, { shortId: number; before: KernelTraffic }>();
  /** Frames exchanged with each neighbour when it was last looked at. BOUNDED as #traffic. */
  #framesSeen = new Map<PeerName, number>();
  readonly #activityTimer = setInterval(() => this.#reportActive(), ACTIVE_INTERVAL_MS).unref();
  #timer: NodeJS.Timeout | null = null;
  #isClosed = false;
  #isAbandoned = false;

  private constructor(
    options: KernelOverlayOptions,
    device: KernelDevice,
    socket: VxlanSocket,
    log: Logger,
  ) {
    this.#options = options;
    this.#log = log;
    this.#device = device;
    this.#socket = socket;
    this.#tables = new KernelTables(device.maps);
    const choosesSource = takesSource();
    this.#paths = new KernelPaths(options, {
      tables: this.#tables,
      // From the same address as the frames, or the other end would not know these.
      sendHeartbeat: (way, uid, frameBytes) =>
        socket.sendHeartbeat(choosesSource ? way : { ...way, localIp: null }, uid, frameBytes),
      underlayMtu,
    });
    const inherited = device.adopted ? this.#tables.routes() : new Map<number, KernelRoute>();
    this.#tables.forgetHeartbeats();
    for (const shortId of inherited.keys()) this.#tables.resetTraffic(shortId);
    this.#paths.inherit(inherited, this.#tables.pairs(), performance.now());
    const [first] = inherited.values();
    this.inheritedShortId = first === undefined ? null : vniSource(first.vni);
  }

  /**
   * Makes the VXLAN device, or takes over that of an earlier router. The TAP device must be there.
   * @throws {WeaveError} whatever the kernel refuses.
   */
  static open(options: KernelOverlayOptions, log: Logger): KernelOverlay {
    const { port, deviceName: name, tapName, mayInherit: mayAdopt } = options;
    const socket = new VxlanSocket(port + 1, log);
    try {
      const device = KernelDevice.open({ name, port: port + 1, tapName, mayAdopt }, log);
      return new KernelOverlay(options, device, socket, log);
    } catch (error) {
      socket.close();
      throw error;
    }
  }

  /** Where the router's data plane enters the addresses that it learns. */
  get addressesFd(): number {
    return this.#device.maps.addresses.fd;
  }

  /** The TAP device has been made anew. @throws {SysError} */
  bindTap(): void {
    if (!this.#isAbandoned) this.#device.bindTap();
  }

  /** @returns whether other software had changed the device. @throws {SysError} */
  repair(): boolean {
    if (this.#isClosed || this.#isAbandoned) return false;
    const fault = this.#device.repair();
    if (fault === null) return false;
    const text =
      'the VXLAN device was changed by other software, so that frames got lost; repaired';
    this.#log.warn(text, { fault });
    return true;
  }

  prepare(peering: OverlayPeering): void {
    this.#run((nowMs) => this.#paths.prepare(peering, nowMs));
  }

  confirm(connId: number): void {
    this.#run((nowMs) => this.#paths.confirm(connId, nowMs));
  }

  handleControl(connId: number, subTag: number, data: Uint8Array): void {
    this.#run((nowMs) => this.#paths.handleControl(connId, subTag, data, nowMs));
  }

  renewKey(connId: number, epoch: number, key: Uint8Array): void {
    this.#run(() => this.#paths.renewKey(connId, epoch));
    key.fill(0);
  }

  useNewKey(): void {}

  setPathMtu(connId: number, pathMtu: number): void {
    this.#run((nowMs) => this.#paths.setPathMtu(connId, pathMtu, nowMs));
  }

  stop(connId: number): void {
    this.#run((nowMs) => this.#paths.stop(connId, nowMs));
  }

  setForwarding(tables: ForwardingTables): void {
    this.#run((nowMs) => this.#paths.setForwarding(tables, nowMs));
  }

  /** Its path ends by itself, as the peer may only have restarted. */
  forgetPeer(peer: PeerName): void {
    this.#traffic.delete(peer);
  }

  /** The device is gone: connections go on without it, and later ones don't try. */
  abandon(reason: string): void {
    this.#isAbandoned = true;
    try {
      removeKernelDevice(this.#options.deviceName, this.#options.tapName);
    } catch (error) {
      this.#log.error('the TAP device could not be freed', { error: errorText(error) });
    }
    this.#run(() => this.#paths.abandon(reason));
  }

  /** @throws {SysError} */
  status(): KernelStatus {
    const traffic = [...this.#paths.neighbours()].map(([peer, shortId]) => {
      const now = this.#tables.traffic(shortId);
      let known = this.#traffic.get(peer);
      if (known?.shortId !== shortId) {
        known = { shortId, before: known === undefined ? NO_TRAFFIC : now };
        this.#traffic.set(peer, known);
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
    return { traffic, refused: this.#tables.refusals() };
  }

  /** Frames pass as before; the next router finds everything. */
  close(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    clearInterval(this.#activityTimer);
    if (this.#timer !== null) clearTimeout(this.#timer);
    this.#socket.close();
    this.#device.close();
  }

  /** The router sees none of these frames. */
  #reportActive(): void {
    const before = this.#framesSeen;
    this.#framesSeen = new Map();
    this.#run(() => {
      for (const [peer, shortId] of this.#paths.neighbours()) {
        const { framesSent, framesReceived } = this.#tables.traffic(shortId);
        const frames = framesSent + framesReceived;
        this.#framesSeen.set(peer, frames);
        if (frames !== (before.get(peer) ?? frames)) this.onEvent({ type: 'active', peer });
      }
    });
  }

  /** Errors of the kernel's tables end nothing: what is not entered goes by sleeve. */
  #run(work: (nowMs: number) => void): void {
    if (this.#isClosed) return;
    try {
      work(performance.now());
    } catch (error) {
      const fields = { code: errorCode(error), error: errorText(error) };
      this.#log.error('could not update the forwarding table in the kernel', fields);
    }
    for (let event = this.#paths.pollEvent(); event !== null; event = this.#paths.pollEvent()) {
      this.onEvent(event);
    }
    this.#schedule();
  }

  #schedule(): void {
    if (this.#timer !== null) clearTimeout(this.#timer);
    this.#timer = null;
    const timeout = this.#paths.nextTimeout();
    if (timeout === null || this.#isClosed) return;
    const waitMs = Math.max(1, Math.ceil(timeout.atMs - performance.now()));
    this.#timer = setTimeout(() => {
      this.#run((nowMs) => this.#paths.handleTimeout(nowMs));
    }, waitMs);
    this.#timer.unref();
  }
}

function underlayMtu(remoteIp: Ip, localIp: Ip): number {
  try {
    return pathMtu(wayTo({ ip: remoteIp, port: ANY_PORT }, localIp));
  } catch {
    // There is no way to it now, or not for us to know; heartbeats find out what passes.
    return DEFAULT_MTU;
  }
}
