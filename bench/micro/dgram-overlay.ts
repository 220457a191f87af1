/**
 * Runs a complete data plane over a node:dgram socket, without a TAP device. It is slow, but is
 * enough for idle benchmark peers and for scripts/demo-loopback.ts.
 */
import { createSocket, type Socket } from 'node:dgram';
import { DataPlane } from '../../fastdp/data-plane.ts';
import type { DatagramPort, SendFailure, TapPort } from '../../fastdp/datagram-and-tap-ports.ts';
import { systemClock } from '../../lib/core/clock.ts';
import type { AeadFactory, Secretbox } from '../../lib/core/crypto/datagram-ciphers.ts';
import { type Family, parseIp } from '../../lib/core/ip.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { SocketAddress, type UnderlayPath } from '../../lib/core/socket-address.ts';
import type {
  ForwardingTables,
  OverlayTransport,
  TransportConnectionParams,
  TransportEvent,
} from '../../mesh/transport/overlay-transport.ts';
import { DiscardingTapPort } from './ports.ts';

/** The size of the send buffer, which only needs to hold one maximum-size datagram at a time. */
const ARENA_BYTES = 65_536;
const MAX_SLEEP_MS = 1_000;

class DgramPort implements DatagramPort {
  readonly families: readonly Family[] = [4];
  readonly sendBuffer = new Uint8Array(ARENA_BYTES);
  onSendFailure: (failure: SendFailure) => void = () => {};
  readonly #socket: Socket;

  constructor(socket: Socket) {
    this.#socket = socket;
  }

  reserve(): number {
    return 0;
  }

  /**
   * Sends the data in the send buffer as datagrams of `segmentBytes` each. Each datagram is copied,
   * because sending is asynchronous and the buffer is reused. Send errors are ignored, since they
   * are expected for oversized MTU probes.
   */
  commit(bytes: number, segmentBytes: number, { remote }: UnderlayPath): void {
    for (let at = 0; at < bytes; at += segmentBytes) {
      const copy = this.sendBuffer.slice(at, Math.min(bytes, at + segmentBytes));
      this.#socket.send(copy, remote.port, remote.ip, () => {});
    }
  }

  flush(): void {}
}

export class DgramOverlay implements OverlayTransport {
  readonly name = 'sleeve';
  onEvent: (event: TransportEvent) => void = () => {};
  /** The UDP socket, which the caller must bind. */
  readonly socket = createSocket('udp4');
  readonly plane: DataPlane;
  #timer: NodeJS.Timeout | null = null;

  constructor(
    localPeer: PeerName,
    deps: { readonly secretbox: Secretbox; readonly aesGcm: AeadFactory },
    tap: TapPort = new DiscardingTapPort(),
  ) {
    const datagramPort = new DgramPort(this.socket);
    this.plane = new DataPlane({ localPeer }, { datagramPort, tap, ...deps });
    this.socket.on('error', () => {});
    this.socket.on('message', (message, { address, port }) => {
      const from = SocketAddress.of({ ip: parseIp(address), port });
      this.plane.handleDatagram(message, 0, message.length, from, systemClock.nowMs());
      this.#flushAndSchedule();
    });
  }

  /** Forwards an Ethernet frame as if it had been read from the TAP device. */
  sendFrame(frame: Uint8Array): void {
    this.plane.handleFrame(frame, 0, frame.length, systemClock.nowMs());
    this.#flushAndSchedule();
  }

  prepare(peering: TransportConnectionParams): void {
    this.plane.prepare(peering);
    this.#flushAndSchedule();
  }

  confirm(connId: number): void {
    this.plane.confirm(connId, systemClock.nowMs());
    this.#flushAndSchedule();
  }

  handleControl(connId: number, subTag: number, data: Uint8Array): void {
    this.plane.handleControl(connId, subTag, data, systemClock.nowMs());
    this.#flushAndSchedule();
  }

  stop(connId: number): void {
    this.plane.stop(connId);
  }

  setForwarding(tables: ForwardingTables): void {
    this.plane.setForwarding(tables);
  }

  forgetPeer(peer: PeerName): void {
    this.plane.forgetPeer(peer);
  }

  /**
   * Sends the data plane's pending datagrams and schedules its next timeout. Events are delivered
   * asynchronously with `setImmediate`, so that `onEvent` is never called re-entrantly.
   */
  #flushAndSchedule(): void {
    const nowMs = systemClock.nowMs();
    this.plane.flush(nowMs);
    if (this.#timer !== null) clearTimeout(this.#timer);
    const dueMs = this.plane.nextTimeoutMs() - nowMs;
    this.#timer = setTimeout(
      () => {
        this.plane.handleTimeout(systemClock.nowMs());
        this.#flushAndSchedule();
      },
      Math.min(MAX_SLEEP_MS, Math.max(1, dueMs)),
    );
    setImmediate(() => {
      for (let event = this.plane.pollEvent(); event !== null; event = this.plane.pollEvent()) {
        this.onEvent(event);
      }
    });
  }
}
