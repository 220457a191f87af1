/**
 * Connects real data planes through a simulated underlay with path MTUs, loss and NAT. The clock
 * jumps from one event to the next, so tests never sleep.
 */

import { DataPlane } from '../../../fastdp/data-plane.ts';
import type { DatagramPort, SendFailure, TapPort } from '../../../fastdp/datagram-and-tap-ports.ts';
import { OUTER_HEADER_BYTES } from '../../../fastdp/packet/datagram-layout.ts';
import type { GsoFrame } from '../../../fastdp/packet/gso-frame.ts';
import type { AeadCiphers, Secretbox } from '../../../lib/core/crypto/datagram-ciphers.ts';
import { secretboxOpen, secretboxSeal } from '../../../lib/core/crypto/nacl.ts';
import {
  type Endpoint,
  type Family,
  formatEndpoint,
  type Ip,
  parseIp,
} from '../../../lib/core/ip.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { SocketAddress, type UnderlayPath } from '../../../lib/core/socket-address.ts';
import { loadAesGcmBackend } from '../../../lib/sys/crypto/load-aead.ts';
import type {
  DataCipher,
  ForwardingTables,
  TransportAttributes,
  TransportEvent,
} from '../../../mesh/transport/overlay-transport.ts';
import { showBytes } from '../../support/golden.ts';
import { EventQueue } from './event-queue.ts';
import { SeededRandom } from './seeded-random.ts';

export const aead = loadAesGcmBackend();

/** In-place secretbox implementation that wraps the control plane's copying functions. */
export const plainSecretbox: Secretbox = {
  libraryName: 'libsodium-wrappers',
  seal(buffer, offset, plaintextBytes, nonce, key) {
    const message = buffer.slice(offset + 16, offset + 16 + plaintextBytes);
    buffer.set(secretboxSeal(message, nonce, key), offset);
  },
  open(buffer, offset, boxBytes, nonce, key) {
    const message = secretboxOpen(buffer.slice(offset, offset + boxBytes), nonce, key);
    if (message === null) return false;
    buffer.set(message, offset + 16);
    return true;
  },
};

export interface SentDatagram {
  readonly bytes: Uint8Array;
  readonly way: UnderlayPath;
  readonly df: boolean;
  readonly connId: number;
  /** The ECN codepoint of the outer IP header. */
  readonly ecn: number;
  /** ID shared by the datagrams of one GSO batch, or 0 for a datagram sent on its own. */
  readonly group: number;
}

/**
 * Fake UDP port that buffers committed datagrams until `flush`. It reserves regions at varying
 * offsets in the arena.
 */
export class FakeDatagrams implements DatagramPort {
  families: readonly Family[] = [4, 6];
  readonly sendBuffer = new Uint8Array(300_000);
  readonly sent: SentDatagram[] = [];
  #groups = 0;
  #next = 7;
  #region = 0;
  #pending: SentDatagram[] = [];
  onSendFailure: (failure: SendFailure) => void = () => {};
  /** Called for each flushed datagram. Returns the send failure, or null on success. */
  onFlush: (datagram: SentDatagram) => SendFailure | null = (datagram) => {
    this.sent.push(datagram);
    return null;
  };

  reserve(bytes: number): number {
    if (bytes > 65_507) throw new Error(`region of ${bytes} bytes`);
    if (this.#next + bytes > this.sendBuffer.length) {
      this.flush();
      this.#next = 0;
    }
    this.#region = this.#next;
    return this.#region;
  }

  commit(
    bytes: number,
    segmentBytes: number,
    way: UnderlayPath,
    df: boolean,
    connId: number,
    ecn = 0,
  ): void {
    const region = this.sendBuffer.subarray(this.#region, this.#region + bytes);
    this.#next = this.#region + bytes;
    const group = bytes > segmentBytes ? ++this.#groups : 0;
    for (let at = 0; at < bytes; at += segmentBytes) {
      const copy = region.slice(at, at + segmentBytes);
      this.#pending.push({ bytes: copy, way, df, connId, ecn, group });
    }
  }

  flush(): void {
    const pending = this.#pending;
    this.#pending = [];
    for (const datagram of pending) {
      const failure = this.onFlush(datagram);
      if (failure !== null) this.onSendFailure(failure);
    }
  }
}

export class FakeTap implements TapPort {
  readonly frames: Uint8Array[] = [];
  /** The segment size of each frame in `frames` that was written as a GSO frame. */
  readonly segmentSizes = new Map<Uint8Array, number>();
  readonly writeGsoFrame: TapPort['writeGsoFrame'];
  refuses = false;
  onFrame: (frame: Uint8Array) => void = () => {};

  constructor(takesGsoFrames = false) {
    if (!takesGsoFrames) return;
    this.writeGsoFrame = ({
      buffer,
      offset,
      headerBytes,
      payloadBytes,
      segmentBytes,
    }: GsoFrame) => {
      if (!this.write(buffer, offset, headerBytes + payloadBytes)) return false;
      this.segmentSizes.set(this.frames.at(-1) as Uint8Array, segmentBytes);
      return true;
    };
  }

  write(buffer: Uint8Array, offset: number, frameBytes: number): boolean {
    if (this.refuses) return false;
    const frame = buffer.slice(offset, offset + frameBytes);
    this.frames.push(frame);
    this.onFrame(frame);
    return true;
  }
}

export interface DataPlaneNode {
  readonly name: PeerName;
  readonly ip: Ip;
  readonly ipv6: Ip;
  readonly plane: DataPlane;
  readonly tap: FakeTap;
  readonly datagrams: FakeDatagrams;
  readonly established: Set<number>;
  readonly failed: Map<number, string>;
  readonly attributes: Map<number, TransportAttributes>;
  /** Peers whose workloads have exchanged frames with local workloads. */
  readonly active: Set<PeerName>;
  /** The reports of the address guard. */
  readonly refusals: [PeerName, Ip][];
  /** The packets that the worker gate has reported. */
  readonly gated: Uint8Array[];
}

interface Connection {
  readonly ends: readonly [
    { node: DataPlaneNode; connId: number },
    { node: DataPlaneNode; connId: number },
  ];
}

/** Properties of the simulated network between the nodes. */
export interface UnderlayConditions {
  /**
   * Path MTU known to the kernel, in bytes. Sending a larger packet with DF set fails with
   * EMSGSIZE.
   */
  systemMtu: number;
  /** Actual path MTU, in bytes. Larger packets with DF set are silently dropped. */
  realMtu: number;
  /** Fraction of datagrams lost, from 0 to 1. */
  loss: number;
  /** Whether to drop the first datagram of each GSO batch. */
  breaksGroups: boolean;
  /** Whether to drop ECN-capable datagrams. */
  dropsEcn: boolean;
  /** Whether to drop all IP fragments. */
  dropsFragments: boolean;
  /** Rewrites the source address and port, to simulate NAT. */
  translate: (ip: Ip, port: number) => Endpoint;
}

export const PORT = 6783;
/**
 * Fragment size that the router's sockets use for IPv6. IPv6 packets are never fragmented in
 * transit.
 */
const IPV6_FRAGMENT_BYTES = 1280;
export const UID = 0xfedc_ba98_7654_3210n;

export class DataPlaneNetwork {
  /** Event log for golden transcripts. Each line has the time, the node's letter and the event. */
  readonly journal: string[] = [];
  readonly nodes: DataPlaneNode[] = [];
  /** Address family for new connections. */
  family: Family = 4;
  /** The ID of the next connection's first end. Hole-punched links have negative IDs. */
  nextConnId = 1;
  /** Whether new connections may fall back to TCP. */
  hasTcpFallback = false;
  /** Whether peers that use NaCl or no cipher run Weave Net 3. */
  areV3Peers = false;
  /** Whether the TAP devices of new nodes take GSO frames. */
  takesGsoFrames = false;
  /** Whether everything that is sent over TCP sessions is lost. */
  isTcpBroken = false;
  readonly underlay: UnderlayConditions = {
    systemMtu: 1500,
    realMtu: 1500,
    loss: 0,
    breaksGroups: false,
    dropsEcn: false,
    dropsFragments: false,
    translate: (ip, port) => ({ ip, port }),
  };
  /** Called when a node needs an end-to-end key for relayed frames to or from the peer. */
  onPairWanted: (node: DataPlaneNode, peer: PeerName) => void = () => {};
  /** Cache of sender addresses. Like the real socket, the network reuses one object per address. */
  readonly #senders = new Map<string, SocketAddress>();
  readonly #connections: Connection[] = [];
  readonly #events = new EventQueue();
  readonly #random = new SeededRandom(12345);
  #inBrokenGroup = false;
  /** The batch in flight, to which further datagrams of the same batch are appended. */
  #arriving: { from: DataPlaneNode; group: number; parts: Uint8Array[] } | null = null;

  get nowMs(): number {
    return this.#events.nowMs;
  }

  addNode(
    name: number,
    { lane = 0 } = {},
    ciphers: AeadCiphers = { aesGcm: aead, chaCha: aead, aegis: aead },
  ): DataPlaneNode {
    const datagrams = new FakeDatagrams();
    const tap = new FakeTap(this.takesGsoFrames);
    const localPeer = name as PeerName;
    const refusals: [PeerName, Ip][] = [];
    const onAddressRefused = (peer: PeerName, ip: Ip): void => void refusals.push([peer, ip]);
    const gated: Uint8Array[] = [];
    const sinks = { onAddressRefused, onWorkerRefused: (packet: Uint8Array) => gated.push(packet) };
    const plane = new DataPlane(
      { localPeer, lane },
      // By default, AES-GCM stands in for the other AEADs, as libaegis may not be installed.
      { datagramPort: datagrams, tap, secretbox: plainSecretbox, ...sinks, ...ciphers },
    );
    const node: DataPlaneNode = {
      name: localPeer,
      ip: parseIp(`198.51.100.${name & 0xff}`),
      ipv6: parseIp(`2001:db8::${(name & 0xff).toString(16)}`),
      plane,
      tap,
      datagrams,
      established: new Set(),
      failed: new Map(),
      attributes: new Map(),
      active: new Set(),
      refusals,
      gated,
    };
    datagrams.onFlush = (datagram) => this.#send(node, datagram);
    tap.onFrame = (frame) => this.#note(node, `writes ${showBytes(frame)}`);
    this.nodes.push(node);
    return node;
  }

  /**
   * Connects two nodes, with `a` as the initiator. Returns the connection IDs at `a` and at `b`.
   */
  connect(
    a: DataPlaneNode,
    b: DataPlaneNode,
    sessionKey: Uint8Array | null,
    cipher: DataCipher = sessionKey === null ? 'none' : 'nacl',
  ): [number, number] {
    const aId = this.nextConnId++;
    const bId = this.nextConnId++;
    const [aIp, bIp] = this.family === 4 ? [a.ip, b.ip] : [a.ipv6, b.ipv6];
    const common = {
      connectionUid: UID + BigInt(aId),
      cipher,
      sessionKey,
      hasTcpFallback: this.hasTcpFallback,
      partialChecksums: this.areV3Peers,
    };
    a.plane.prepare({
      ...common,
      connId: aId,
      localPeer: a.name,
      remotePeer: b.name,
      outbound: true,
      localIp: aIp,
      remoteIp: bIp,
      remotePort: PORT,
    });
    b.plane.prepare({
      ...common,
      connId: bId,
      localPeer: b.name,
      remotePeer: a.name,
      outbound: false,
      localIp: bIp,
      remoteIp: aIp,
      remotePort: null,
    });
    this.#connections.push({
      ends: [
        { node: a, connId: aId },
        { node: b, connId: bId },
      ],
    });
    b.plane.confirm(bId, this.nowMs);
    a.plane.confirm(aId, this.nowMs);
    this.#pollEvents();
    return [aId, bId];
  }

  /** Rekeys a connection. As in a real session, both ends install the key before either uses it. */
  renewKeys(connId: number, epoch: number): void {
    const ends = this.#connections.find(({ ends }) => ends[0].connId === connId)?.ends ?? [];
    const key = new Uint8Array(32).fill(epoch);
    for (const { node, connId } of ends) node.plane.renewKey(connId, epoch, key);
    for (const { node, connId } of ends) node.plane.useNewKey(connId);
    this.#pollEvents();
  }

  /** Injects a batch of frames from the node's workload and returns the result for each frame. */
  capture(node: DataPlaneNode, ...frames: readonly Uint8Array[]): number[] {
    const reasons = frames.map((frame) =>
      node.plane.handleFrame(frame, 0, frame.length, this.nowMs),
    );
    node.plane.flush(this.nowMs);
    this.#pollEvents();
    return reasons;
  }

  /** Simulates an end-to-end key exchange started by `asking`, with a 2 ms round trip. */
  agree(asking: DataPlaneNode, other: DataPlaneNode, key: Uint8Array, epoch: number): void {
    const agreed = { cipher: 'aes-256-gcm', key, epoch } as const;
    this.#events.after(1, () => {
      other.plane.setPairKey(asking.name, { ...agreed, isReady: false }, this.nowMs);
      this.#pollEvents();
    });
    this.#events.after(2, () => {
      asking.plane.setPairKey(other.name, { ...agreed, isReady: true }, this.nowMs);
      this.#pollEvents();
    });
  }

  /** Advances simulated time, processing each event in order. */
  run(forMs: number): void {
    const endMs = this.nowMs + forMs;
    for (let steps = 0; ; steps++) {
      if (steps > 200_000) throw new Error('the network did not converge');
      const next = this.#nextEventMs();
      if (next > endMs) break;
      this.#events.nowMs = Math.max(this.nowMs, next);
      for (const node of this.nodes) {
        if (node.plane.nextTimeoutMs() <= this.nowMs) node.plane.handleTimeout(this.nowMs);
      }
      this.#events.runTo(this.nowMs);
      this.#pollEvents();
    }
    this.#events.nowMs = endMs;
  }

  /** Delivers an arbitrary datagram to the node from the given source address. */
  inject(node: DataPlaneNode, bytes: Uint8Array, ip: Ip, port = PORT): void {
    this.#deliver(node, [bytes], { ip, port });
  }

  /** Delivers datagrams as one GRO batch. All but the last must have the same size. */
  injectBatch(node: DataPlaneNode, parts: readonly Uint8Array[], ip: Ip, ecn = 0): void {
    this.#deliver(node, parts, { ip, port: PORT }, ecn);
  }

  drops(node: DataPlaneNode): Record<string, number> {
    const { drops } = node.plane.status(this.nowMs);
    return Object.fromEntries(Object.entries(drops).filter(([, count]) => count > 0));
  }

  #nextEventMs(): number {
    let next = this.#events.nextMs;
    for (const { plane } of this.nodes) {
      next = Math.min(next, plane.nextTimeoutMs());
    }
    return next;
  }

  #send(from: DataPlaneNode, datagram: SentDatagram): SendFailure | null {
    const { systemMtu, realMtu, loss, dropsFragments, translate } = this.underlay;
    const { remote, source } = datagram.way;
    const packetBytes = datagram.bytes.length + OUTER_HEADER_BYTES[remote.family];
    if (datagram.df && packetBytes > systemMtu) {
      return { connId: datagram.connId, errno: 90, pathMtuBytes: systemMtu };
    }
    from.datagrams.sent.push(datagram);
    this.#note(from, `sends ${datagram.df ? 'df ' : ''}${showBytes(datagram.bytes)}`);
    if (datagram.df && packetBytes > realMtu) return null;
    const wholeBytes = remote.family === 4 ? realMtu : IPV6_FRAGMENT_BYTES;
    if (!datagram.df && packetBytes > wholeBytes && dropsFragments) return null;
    if (datagram.ecn !== 0 && this.underlay.dropsEcn) return null;
    if (this.#random.chance(loss)) return null;
    const isGrouped = datagram.group !== 0;
    if (this.underlay.breaksGroups && isGrouped && !this.#inBrokenGroup) {
      this.#inBrokenGroup = true;
      return null;
    }
    this.#inBrokenGroup = isGrouped;
    const seen = translate(source?.ip ?? from.ip, PORT);
    const to = this.nodes.find(({ ip, ipv6 }) => remote.ip === ip || remote.ip === ipv6);
    if (to === undefined) return { connId: datagram.connId, errno: 113, pathMtuBytes: 0 };
    const last = this.#arriving;
    if (isGrouped && last?.from === from && last.group === datagram.group) {
      last.parts.push(datagram.bytes);
      return null;
    }
    const parts = [datagram.bytes];
    this.#arriving = { from, group: datagram.group, parts };
    this.#events.after(1, () => this.#deliver(to, parts, seen));
    return null;
  }

  /** Delivers a batch of datagrams in one buffer, as the kernel does with UDP_GRO. */
  #deliver(to: DataPlaneNode, parts: readonly Uint8Array[], seen: Endpoint, ecn = 0): void {
    const key = formatEndpoint(seen);
    const from = this.#senders.get(key) ?? SocketAddress.of(seen);
    this.#senders.set(key, from);
    if (this.#arriving?.parts === parts) this.#arriving = null;
    const [first = new Uint8Array(0)] = parts;
    const stride = first.length;
    const buffer = new Uint8Array(5 + stride * parts.length);
    for (const [i, part] of parts.entries()) buffer.set(part, 5 + i * stride);
    const lastBytes = parts.at(-1)?.length ?? 0;
    const bytes = stride * (parts.length - 1) + lastBytes;
    if (parts.length > 1 && to.plane.isRunOfPieces(buffer, 5, bytes, stride)) {
      to.plane.handleDatagram(buffer, 5, bytes, from, this.nowMs, 0, ecn, 0, stride);
    } else {
      const opened =
        parts.length === 1 ? null : to.plane.openBatch(buffer, 5, bytes, stride).slice();
      for (const [i, part] of parts.entries()) {
        const at = 5 + i * stride;
        to.plane.handleDatagram(buffer, at, part.length, from, this.nowMs, opened?.[i], ecn);
      }
    }
    to.plane.flush(this.nowMs);
    this.#pollEvents();
  }

  #pollEvents(): void {
    for (const node of this.nodes) {
      for (let event = node.plane.pollEvent(); event !== null; event = node.plane.pollEvent()) {
        const { type, ...rest } = event;
        const details = Object.values(rest).map((value) =>
          value instanceof Uint8Array ? `[${showBytes(value)}]` : JSON.stringify(value),
        );
        this.#note(node, [type, ...details].join(' '));
        if (event.type === 'established') node.established.add(event.connId);
        else if (event.type === 'failed') node.failed.set(event.connId, event.code);
        else if (event.type === 'attributes') node.attributes.set(event.connId, event.attributes);
        else if (event.type === 'active') node.active.add(event.peer);
        else if (event.type === 'control' || event.type === 'datagram') this.#sendOverTcp(event);
        else if (event.type === 'pair-wanted') this.onPairWanted(node, event.peer);
        else if (event.type === 'pair-too-big') {
          const source = this.nodes.find(({ name }) => name === event.source);
          source?.plane.setPairMtu(event.destination, event.mtu, this.nowMs);
        }
      }
    }
  }

  #sendOverTcp(event: Extract<TransportEvent, { type: 'control' | 'datagram' }>): void {
    const { connId } = event;
    const ends = this.#connections.find(({ ends }) =>
      ends.some((end) => end.connId === connId),
    )?.ends;
    const other = ends?.find((end) => end.connId !== connId);
    if (other === undefined || this.isTcpBroken) return;
    this.#events.after(1, () => {
      const { plane } = other.node;
      if (event.type === 'control') {
        plane.handleControl(other.connId, event.subTag, event.data, this.nowMs);
      } else {
        plane.handleTcpDatagram(other.connId, event.datagram, event.datagram.length, this.nowMs);
        plane.flush(this.nowMs);
      }
      this.#pollEvents();
    });
  }

  #note(node: DataPlaneNode, text: string): void {
    this.journal.push(`${this.nowMs} ${'abcdefgh'[this.nodes.indexOf(node)]} ${text}`);
  }
}

/**
 * Computes a peer's forwarding tables from a list of links, using the algorithm in section 7 of
 * spec/weave-net-2/wire-protocol.md.
 */
export function computeForwardingTables(
  self: PeerName,
  all: readonly PeerName[],
  links: readonly (readonly [PeerName, PeerName])[],
): ForwardingTables {
  const adjacent = new Map<PeerName, PeerName[]>(all.map((peer) => [peer, []]));
  for (const [a, b] of links) {
    adjacent.get(a)?.push(b);
    adjacent.get(b)?.push(a);
  }
  const walk = (start: PeerName, stop: PeerName | null) => {
    const table = new Map<PeerName, PeerName>([[start, 0 as PeerName]]);
    let level = [start];
    while (level.length > 0) {
      level.sort((x, y) => x - y);
      const next: PeerName[] = [];
      for (const current of level) {
        if (current === stop) return { met: true, table };
        for (const remote of adjacent.get(current) ?? []) {
          if (table.has(remote)) continue;
          next.push(remote);
          table.set(remote, current === start ? remote : (table.get(current) as PeerName));
        }
      }
      level = next;
    }
    return { met: false, table };
  };
  const unicast = walk(self, null).table;
  unicast.delete(self);
  const broadcast = new Map<PeerName, readonly PeerName[]>();
  for (const source of all) {
    const { met, table } = walk(source, self);
    if (met)
      broadcast.set(
        source,
        (adjacent.get(self) ?? []).filter((peer) => !table.has(peer)),
      );
  }
  return { peers: new Set(all), unicast, broadcast };
}

/**
 * Installs forwarding tables for the given links on every node.
 * @param sealing Nodes that know each other's keys and so encrypt relayed frames end to end.
 */
export function setRoutes(
  network: DataPlaneNetwork,
  links: readonly (readonly [DataPlaneNode, DataPlaneNode])[],
  sealing: readonly DataPlaneNode[] = [],
  { exemptsUnknownMacs = false } = {},
): void {
  const names = network.nodes.map((node) => node.name);
  const pairs = links.map(([a, b]) => [a.name, b.name] as const);
  for (const node of network.nodes) {
    const tables = computeForwardingTables(node.name, names, pairs);
    const isBehindRelay = ({ name }: DataPlaneNode): boolean =>
      sealing.includes(node) && (tables.unicast.get(name) ?? name) !== name;
    const sealed = new Set(sealing.filter(isBehindRelay).map(({ name }) => name));
    const legacyPeers = new Set(
      names.filter((name) => !sealing.some((plane) => plane.name === name)),
    );
    const sealingPolicy = sealing.includes(node) ? { legacyPeers, exemptsUnknownMacs } : undefined;
    node.plane.setForwarding({ ...tables, sealed, sealingPolicy });
  }
}
