/**
 * Runs the real data plane for a simulated router. The data plane's thread processes inputs in
 * order, with an optional delay to simulate a busy host.
 */

import { DataPlane } from '../../../fastdp/data-plane.ts';
import type { Endpoint } from '../../../lib/core/ip.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import type {
  ForwardingTables,
  OverlayTransport,
  PairKey,
  TransportConnectionParams,
  TransportEvent,
} from '../../../mesh/transport/overlay-transport.ts';
import { aead, FakeDatagrams, plainSecretbox } from './data-planes.ts';
import { Driver } from './driver.ts';
import type { EventQueue } from './event-queue.ts';
import { ipOfName, type SimNetwork } from './sim-network.ts';

export class DataPath implements OverlayTransport {
  readonly name = 'sleeve';
  onEvent: (event: TransportEvent) => void = () => {};
  /** Called for each frame that is written to the bridge. */
  onFrame: (frame: Uint8Array) => void = () => {};
  /** Called for each received datagram, after this router has decrypted as much of it as it can. */
  onRead: (datagram: Uint8Array) => void = () => {};
  readonly plane: DataPlane;
  protected readonly driver: Driver;

  constructor({ events, underlay }: SimNetwork, name: PeerName, lagMs?: () => number) {
    const ip = ipOfName(name);
    const datagrams = new FakeDatagrams();
    datagrams.onFlush = (datagram) => underlay.sendDatagram(ip, datagram);
    underlay.listen(ip, (datagram, from) => {
      this.driver.input((nowMs) => {
        this.plane.handleDatagram(datagram, 0, datagram.length, from, nowMs);
        this.onRead(datagram);
      });
    });
    const tap = {
      write: (buffer: Uint8Array, offset: number, bytes: number) => {
        this.onFrame(buffer.slice(offset, offset + bytes));
        return true;
      },
    };
    this.plane = new DataPlane(
      { localPeer: name },
      { datagramPort: datagrams, tap, secretbox: plainSecretbox, aesGcm: aead, aegis: aead },
    );
    this.driver = new Driver(events, {
      dueMs: () => Math.ceil(this.plane.nextTimeoutMs()),
      handleTimeout: (nowMs) => this.plane.handleTimeout(nowMs),
      drain: (nowMs) => this.#drain(events, nowMs),
      lagMs,
      hasOwnThread: true,
    });
  }

  /** Injects a frame sent by the local workload. */
  capture(frame: Uint8Array): void {
    this.driver.input((nowMs) => this.plane.handleFrame(frame, 0, frame.length, nowMs));
  }

  prepare(peering: TransportConnectionParams): void {
    this.driver.input(() => this.plane.prepare(peering));
  }

  confirm(connId: number): void {
    this.driver.input((nowMs) => this.plane.confirm(connId, nowMs));
  }

  handleControl(connId: number, subTag: number, data: Uint8Array): void {
    this.driver.input((nowMs) => this.plane.handleControl(connId, subTag, data, nowMs));
  }

  renewKey(connId: number, epoch: number, key: Uint8Array): void {
    this.driver.input(() => this.plane.renewKey(connId, epoch, key));
  }

  useNewKey(connId: number): void {
    this.driver.input(() => this.plane.useNewKey(connId));
  }

  setEndpoints(connId: number, endpoints: readonly Endpoint[]): void {
    this.driver.input((nowMs) => this.plane.setEndpoints(connId, endpoints, nowMs));
  }

  testPath(connId: number, isTcpLost?: boolean): void {
    this.driver.input((nowMs) => this.plane.testPath(connId, nowMs, isTcpLost));
  }

  stop(connId: number): void {
    this.driver.input(() => this.plane.stop(connId));
  }

  setForwarding(tables: ForwardingTables): void {
    this.driver.input(() => this.plane.setForwarding(tables));
  }

  setPairKey(peer: PeerName, key: PairKey): void {
    this.driver.input((nowMs) => this.plane.setPairKey(peer, key, nowMs));
  }

  setPairMtu(peer: PeerName, mtu: number): void {
    this.driver.input((nowMs) => this.plane.setPairMtu(peer, mtu, nowMs));
  }

  setBranches(source: PeerName, branches: ReadonlyMap<PeerName, PeerName>): void {
    this.driver.input(() => this.plane.setBranches(source, branches));
  }

  setStreamAliases(aliases: readonly number[]): void {
    this.driver.input(() => this.plane.streams.setAliases(aliases));
  }

  sendStreamDatagram(to: Endpoint, datagram: Uint8Array): void {
    this.driver.input(() => this.plane.streams.send(to, datagram));
  }

  forgetPeer(peer: PeerName): void {
    this.driver.input(() => this.plane.forgetPeer(peer));
  }

  kill(): void {
    this.driver.kill();
  }

  #drain(events: EventQueue, nowMs: number): void {
    const { plane } = this;
    plane.flush(nowMs);
    for (let event = plane.pollEvent(); event !== null; event = plane.pollEvent()) {
      const given = event;
      events.after(0, () => this.driver.alive && this.onEvent(given));
    }
  }
}

/** A data path that can also carry its datagrams over the TCP session. */
export class TcpCapableDataPath extends DataPath {
  handleDatagram(connId: number, datagram: Uint8Array): void {
    const copy = datagram.slice();
    this.driver.input((nowMs) => this.plane.handleTcpDatagram(connId, copy, copy.length, nowMs));
  }

  forceTcp(connId: number): void {
    this.driver.input((nowMs) => this.plane.forceTcp(connId, nowMs));
  }
}
