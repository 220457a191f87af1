/**
 * The sans-IO core of the data plane, which turns Ethernet frames into UDP datagrams and back.
 *
 * The data plane owns the tables, its internal buffers and the link supervisor. The I/O buffers
 * belong to the UDP and TAP implementations (datagram-and-tap-ports.ts). The caller owns the
 * devices, sockets and clock, makes all calls from one thread, and ends every batch with `flush`.
 * No input from peers or workloads causes an exception. See README.md for the pipeline stages.
 */

import {
  type AeadCiphers,
  MAX_BATCH_DATAGRAMS,
  type Secretbox,
} from '../lib/core/crypto/datagram-ciphers.ts';
import type { Endpoint } from '../lib/core/ip.ts';
import { type Logger, silentLogger } from '../lib/core/log.ts';
import type { Mac } from '../lib/core/mac.ts';
import type {
  MulticastMembershipQuery,
  MulticastSnoopingEvent,
} from '../lib/core/multicast-group.ts';
import type { PeerName } from '../lib/core/peer-name.ts';
import type { DataPlaneStatus } from '../lib/core/protocol-status.ts';
import { TokenBucket } from '../lib/core/rate-limits.ts';
import type { SocketAddress } from '../lib/core/socket-address.ts';
import type {
  ForwardingTables,
  LinkTraffic,
  PairKey,
  TransportConnectionParams,
  TransportEvent,
} from '../mesh/transport/overlay-transport.ts';
import { ActivePeerTracker } from './active-peer-tracker.ts';
import { AddressGuard, type AddressGuardTable, type AddressRefusalSink } from './address-guard.ts';
import { DataPlaneCounters } from './counters.ts';
import type { DatagramPort, SendFailure, TapPort } from './datagram-and-tap-ports.ts';
import { DropReason, errnoToDropReason } from './drop-reason.ts';
import { ForwardingLoopDetector } from './forwarding-loop-detector.ts';
import { ForwardingTable } from './forwarding-table.ts';
import { type GateRefusalSink, type GateState, WorkerGate } from './gate/worker-gate.ts';
import { InboundFrameDispatcher } from './inbound/frame-dispatcher.ts';
import { PieceReassembler } from './inbound/piece-reassembler.ts';
import { InboundPipeline } from './inbound/pipeline.ts';
import { ReceivedDatagram } from './inbound/received-datagram.ts';
import { StreamDatagrams } from './inbound/stream-datagrams.ts';
import {
  getDestinationPeerIdFromVni,
  getSourcePeerIdFromVni,
  isRelayedVni,
} from './kernel/bpf-map-layout.ts';
import type { BpfMacTableMirror } from './kernel/mac-table-mirror.ts';
import { DecryptResult } from './keys/aead-keys.ts';
import type { Pong } from './link/rtt-prober.ts';
import { TCP_SOURCE } from './link/tcp-fallback.ts';
import { LinkSupervisor } from './link-supervisor.ts';
import {
  type MacLookup,
  MacTable,
  type MacTableObserver,
  type MacTableOptions,
} from './mac-table.ts';
import { ArpUnicastConverter } from './outbound/arp-unicast-converter.ts';
import { OutboundDatagramBuilder } from './outbound/datagram-builder.ts';
import { EndToEndFrameSealer } from './outbound/end-to-end-frame-sealer.ts';
import { FrameForwarder } from './outbound/frame-forwarder.ts';
import { MulticastLinkSelector } from './outbound/multicast-link-selector.ts';
import { OutboundPipeline } from './outbound/pipeline.ts';
import { Frame, parseFrame } from './packet/frame.ts';
import type { GsoFrame } from './packet/gso-frame.ts';
import type { IcmpErrorSink } from './packet/icmp-errors.ts';
import { buildMembershipQuery } from './packet/igmp-mld.ts';
import { isRunOfPieces } from './packet/pieces.ts';
import type { PublishedPortTable } from './published-port-guard.ts';
import { RelayedPeerKeyStore } from './relayed-peer-key-store.ts';
import type { ObservedMac } from './shared-mac-table-reader.ts';

export interface DataPlaneOptions extends MacTableOptions {
  /**
   * A random key for the tokens in path probes, so that even the neighbour cannot answer a probe
   * that went to a third party. Simulations omit it.
   */
  readonly pathSecret?: string;
  /**
   * Whether to accept unencrypted frames only from the address that the neighbour's heartbeats come
   * from. Defaults to true. Encrypted frames are accepted from any address.
   */
  readonly strictSource?: boolean;
  /**
   * Whether to flood every ARP and NDP request to all hosts. By default, a request is sent only to
   * the host that is known to have the requested address.
   */
  readonly floodsArp?: boolean;
  /**
   * Index of the thread that runs this data plane. The primary thread has index 0, which is the
   * default. Lanes are numbered from 1.
   */
  readonly lane?: number;
}

export interface DataPlaneDeps extends AeadCiphers {
  readonly datagramPort: DatagramPort;
  readonly tap: TapPort;
  readonly secretbox: Secretbox;
  /**
   * Looks up MAC addresses in the primary thread's MAC table. It is set only on lanes, which have
   * no MAC table of their own.
   */
  readonly sharedMacTable?: MacLookup;
  /** The counters, if the caller shares them with its queues. */
  readonly counters?: DataPlaneCounters;
  readonly log?: Logger;
  readonly onAddressRefused?: AddressRefusalSink;
  readonly onWorkerRefused?: GateRefusalSink;
  /**
   * Returns a high-resolution time in milliseconds, for measuring RTTs. If omitted, the data plane
   * uses the `nowMs` argument of the method that is running.
   */
  readonly preciseMs?: () => number;
}

/**
 * Maximum number of additional send passes in one `flush` call. Several passes may be needed
 * because one send can trigger another. For example, an MTU probe that fails with EMSGSIZE is
 * followed by a smaller probe.
 */
const MAX_FLUSH_ROUNDS = 8;
const EMSGSIZE = 90;
/**
 * The source MAC address of IGMP and MLD queries is the local peer name with its top bit flipped.
 * Adding this value modulo 2^48 flips that bit.
 */
const QUERIER_MAC_OFFSET = 2 ** 47;
/**
 * Rate limit for "frame too big" notifications. When a relayed sealed frame exceeds the MTU of the
 * next hop, this host notifies the peer that sent the frame.
 */
const TOO_BIG_REPORTS = { capacity: 16, refillMs: 100 };
/** Minimum datagram size for batch decryption. Shorter datagrams are decrypted individually. */
const MIN_BATCH_DATAGRAM_BYTES = 64;

export class DataPlane {
  readonly streams: StreamDatagrams;
  readonly #localPeer: PeerName;
  readonly #lane: number;
  readonly #datagramPort: DatagramPort;
  readonly #tap: TapPort;
  readonly #counters: DataPlaneCounters;
  readonly #routes: ForwardingTable;
  readonly #activePeers = new ActivePeerTracker((peer) =>
    this.#events.push({ type: 'active', peer }),
  );
  readonly #guard: AddressGuard;
  readonly #gate: WorkerGate;
  readonly #macs: MacTable;
  readonly #links: LinkSupervisor;
  readonly #pairKeys: RelayedPeerKeyStore;
  readonly #tooBigReportLimit = new TokenBucket(TOO_BIG_REPORTS, 0);
  readonly #datagramBuilder: OutboundDatagramBuilder;
  readonly #forwarder: FrameForwarder;
  readonly #arpConverter: ArpUnicastConverter | null;
  readonly #multicastSelector: MulticastLinkSelector;
  readonly #outbound: OutboundPipeline;
  readonly #inbound: InboundPipeline;
  readonly #reassembler: PieceReassembler;
  readonly #dispatcher: InboundFrameDispatcher;
  /** The datagram being processed. The object is reused to avoid allocation. */
  readonly #datagram = new ReceivedDatagram();
  readonly #batchDecryptResults = new Uint8Array(MAX_BATCH_DATAGRAMS);
  /**
   * Events waiting to be returned by `pollEvent`. A remote peer cannot flood this queue, because
   * replies to probes are rate-limited.
   */
  readonly #events: TransportEvent[] = [];
  /**
   * Copies learnt MAC addresses to the eBPF map of the kernel fast path. It is null if the fast
   * path is not in use.
   */
  #bpfMacMirror: BpfMacTableMirror | null = null;
  #shortIds: ReadonlyMap<PeerName, number> = new Map();
  /**
   * The time that the caller passed to the method now running. It is stored for callbacks that
   * receive no timestamp, such as the send error handler.
   */
  #nowMs = 0;
  /** The version of the forwarding table at the last flush. */
  #flushedRoutesVersion = 0;

  constructor(options: DataPlaneOptions, deps: DataPlaneDeps) {
    const { localPeer, lane = 0 } = options;
    this.#lane = lane;
    const { datagramPort, tap, secretbox } = deps;
    this.#tap = tap;
    const counters = deps.counters ?? new DataPlaneCounters();
    this.#counters = counters;
    this.#localPeer = localPeer;
    this.#datagramPort = datagramPort;
    const ciphers = { aesGcm: deps.aesGcm, chaCha: deps.chaCha ?? null, aegis: deps.aegis ?? null };
    const preciseMs = deps.preciseMs ?? (() => this.#nowMs);
    const routes = new ForwardingTable(localPeer);
    this.#routes = routes;
    this.#macs = new MacTable(options);
    const macs = deps.sharedMacTable ?? this.#macs;
    const datagramBuilder = new OutboundDatagramBuilder(options, {
      datagramPort,
      secretbox,
      counters,
    });
    this.#datagramBuilder = datagramBuilder;
    datagramBuilder.onTcpDatagram = (connId, datagram, flow) =>
      void this.#events.push({ type: 'datagram', connId, datagram, flow });
    this.#links = new LinkSupervisor(lane, {
      pathSecret: options.pathSecret,
      ciphers,
      counters,
      datagramPort,
      routes,
      datagramBuilder,
      preciseMs,
      log: deps.log ?? silentLogger,
      onEvent: (event) => this.#events.push(event),
      onLinksChange: () => this.#dispatcher.invalidateFlowCache(),
    });
    const activePeers = this.#activePeers;
    const arpConverter = options.floodsArp === true || lane > 0 ? null : new ArpUnicastConverter();
    this.#arpConverter = arpConverter;
    const multicastSelector = new MulticastLinkSelector(options, { routes, activePeers });
    this.#multicastSelector = multicastSelector;
    multicastSelector.onBranchesWanted = (source) =>
      void this.#events.push({ type: 'branches-wanted', source });
    this.#macs.onNewLocalMac = (mac, nowMs) =>
      multicastSelector.snooping.handleNewLocalMac(mac, nowMs);
    const guard = new AddressGuard(routes, deps.onAddressRefused);
    this.#guard = guard;
    const gate = new WorkerGate(routes, deps.onWorkerRefused);
    this.#gate = gate;
    const common = { guard, gate, macs, counters, activePeers, arpConverter, multicastSelector };
    const onKeyNeeded = (peer: PeerName): void =>
      void this.#events.push({ type: 'pair-wanted', peer });
    const pairKeys = new RelayedPeerKeyStore(options, { ...ciphers, counters, onKeyNeeded });
    this.#pairKeys = pairKeys;
    pairKeys.onKeyReady = (peer) => {
      this.#forwarder.confirmPairKey(peer, this.#nowMs);
      this.#sendFramesAwaitingKey(peer);
    };
    const frameSealer = new EndToEndFrameSealer({ pairKeys, datagramBuilder, counters });
    const forwarder = new FrameForwarder(options, {
      ...common,
      routes,
      datagramBuilder,
      frameSealer,
    });
    this.#forwarder = forwarder;
    forwarder.onUnanswered = () => void this.#events.push({ type: 'unanswered' });
    const loopDetector = new ForwardingLoopDetector();
    const dispatcher = new InboundFrameDispatcher(
      { localPeer, strictSource: options.strictSource ?? true, isLane: lane > 0 },
      { ...common, tap, forwarder, routes, pairKeys, preciseMs, loopDetector },
    );
    this.#dispatcher = dispatcher;
    const onIcmpError: IcmpErrorSink = (buffer, frameBytes, source, destination) =>
      dispatcher.deliverLocalIcmpError(buffer, frameBytes, source, destination, this.#nowMs);
    forwarder.onIcmpError = onIcmpError;
    frameSealer.onIcmpError = onIcmpError;
    forwarder.onSealedTooBig = (source, destination, mtu) => {
      if (!this.#tooBigReportLimit.tryTake(this.#nowMs)) return;
      this.#events.push({ type: 'pair-too-big', source, destination, mtu });
    };
    this.#outbound = new OutboundPipeline(options, { macs, forwarder, counters, loopDetector });
    this.#reassembler = new PieceReassembler(counters, datagramPort.reassemblyBuffer);
    this.streams = new StreamDatagrams(datagramPort, (event) => this.#events.push(event));
    this.#inbound = new InboundPipeline({
      streams: this.streams,
      routes,
      dispatcher,
      secretbox,
      counters,
      reassembler: this.#reassembler,
      tap,
      resequencerBuffer: datagramPort.resequencerBuffer,
      onLinkActions: (link) => this.#links.markDirty(link),
    });
    datagramPort.onSendFailure = (failure) => this.#handleSendFailure(failure);
  }

  /** Sets the bridge's MTU, which is the highest MTU that ICMP errors advertise. */
  setWorkloadMtu(mtu: number): void {
    this.#forwarder.setWorkloadMtu(mtu);
  }

  setAddressGuard(table: AddressGuardTable | null): void {
    this.#guard.setTable(table);
  }

  setPublishedPorts(table: PublishedPortTable | null): void {
    this.#guard.setPublishedPorts(table);
    this.#gate.setPublishedPorts(table);
  }

  setWorkerGate(state: GateState | null): void {
    this.#gate.setState(state);
  }

  setForwarding(tables: ForwardingTables): void {
    this.#gate.forgetPeers();
    this.#dispatcher.invalidateFlowCache();
    this.#routes.setTables(tables);
    this.#shortIds = tables.shortIds ?? this.#shortIds;
    this.#bpfMacMirror?.setShortIds(this.#shortIds);
  }

  /**
   * Installs the key for end-to-end encryption with a peer that is reachable only through a relay.
   * See `Overlay.setPairKey`.
   */
  setPairKey(peer: PeerName, key: PairKey, nowMs: number): void {
    // Only the primary data plane thread uses end-to-end keys. Sharing a key between threads would
    // cause nonce reuse.
    if (this.#lane > 0) return;
    this.#nowMs = nowMs;
    this.#pairKeys.install(peer, key, nowMs);
    this.flush(nowMs);
  }

  setPairMtu(peer: PeerName, mtu: number, nowMs: number): void {
    this.#pairKeys.setRelayedPathMtu(peer, mtu, nowMs);
  }

  /**
   * Sets the distribution tree for multicast from the `source` peer. `branches` maps each
   * destination host to the neighbour that leads to it. See `Overlay.setBranches`.
   */
  setBranches(source: PeerName, branches: ReadonlyMap<PeerName, PeerName>): void {
    this.#multicastSelector.setBranches(source, branches);
  }

  /**
   * Creates the UDP link for a new peer connection. Emits a `failed` event if the connection's
   * addresses or cipher cannot be used.
   */
  prepare(peering: TransportConnectionParams): void {
    this.#links.prepare(peering);
  }

  /** Activates a prepared link: starts heartbeats and begins accepting the peer's datagrams. */
  confirm(connId: number, nowMs: number): void {
    this.#links.confirm(connId, nowMs);
    this.flush(nowMs);
  }

  /**
   * Installs the next session key for a connection, so that this host can decrypt datagrams when
   * the neighbour switches to that key. The caller may wipe `key` after the call.
   */
  renewKey(connId: number, epoch: number, key: Uint8Array): void {
    const link = this.#links.get(connId);
    if (link === undefined) return;
    link.addKey(epoch, key);
    this.#events.push({ type: 'key-ready', connId, epoch });
  }

  /** Switches to the newest send key. Call this once the neighbour has installed the key. */
  useNewKey(connId: number): void {
    const link = this.#links.get(connId);
    if (link === undefined) return;
    link.useNewKey();
    this.#counters.keyChanges++;
  }

  handleControl(connId: number, subTag: number, data: Uint8Array, nowMs: number): void {
    this.#nowMs = nowMs;
    this.#links.handleControl(connId, subTag, data, nowMs);
    this.flush(nowMs);
  }

  /** Stops using UDP for a connection, and sends all of its datagrams over the TCP session. */
  forceTcp(connId: number, nowMs: number): void {
    this.#links.forceTcp(connId, nowMs);
    this.flush(nowMs);
  }

  suspendUdp(connId: number, durationMs: number, nowMs: number): void {
    this.#links.suspendUdp(connId, durationMs, nowMs);
    this.flush(nowMs);
  }

  setEndpoints(connId: number, endpoints: readonly Endpoint[], nowMs: number): void {
    this.#links.setEndpoints(connId, endpoints, nowMs);
  }

  testPath(connId: number, nowMs: number, isTcpLost?: boolean): void {
    this.#links.testPath(connId, nowMs, isTcpLost);
    this.flush(nowMs);
  }

  /** Records traffic that the kernel or a lane has exchanged with the neighbour. */
  noteTraffic(connId: number, traffic: LinkTraffic, nowMs: number): void {
    this.#links.noteTraffic(connId, traffic, nowMs);
  }

  /** Removes a connection's link and wipes its keys. Unknown connection IDs are ignored. */
  stop(connId: number): void {
    this.#links.stop(connId);
  }

  /**
   * Removes the state for a peer that left the topology. The peer's traffic counters are kept if it
   * is still a neighbour.
   */
  forgetPeer(peer: PeerName): void {
    this.#dispatcher.invalidateFlowCache();
    this.#bpfMacMirror?.onPeerForgotten(peer, this.#nowMs);
    this.#macs.forgetPeer(peer);
    this.#activePeers.forget(peer);
    this.#pairKeys.forget(peer);
    this.#links.forgetPeer(peer);
  }

  /**
   * Forwards a frame captured on the bridge. Returns `DropReason.none` on success, or the drop
   * reason, which has already been counted.
   */
  handleFrame(buffer: Uint8Array, offset: number, frameBytes: number, nowMs: number): DropReason {
    this.#nowMs = nowMs;
    return this.#outbound.handleFrame(buffer, offset, frameBytes, nowMs);
  }

  /** Starts mirroring learnt MAC addresses to the kernel fast path. */
  mirrorMacsToKernel(addresses: BpfMacTableMirror): void {
    this.#bpfMacMirror = addresses;
    addresses.setShortIds(this.#shortIds);
    this.#macs.addObserver(addresses);
  }

  /**
   * Registers an observer of the MAC table. The observer copies learnt addresses to a shared table,
   * which the lanes read.
   */
  addMacObserver(observer: MacTableObserver): void {
    this.#macs.addObserver(observer);
  }

  /** Updates the MAC table with a source address seen by a lane. */
  learnMacFromLane({ mac, peer, isMove }: ObservedMac, nowMs: number): void {
    if (!isMove && this.#macs.lookup(mac) !== peer) return;
    if (peer === this.#localPeer) this.#macs.learnLocal(mac, nowMs);
    else if (this.#routes.isKnownPeer(peer)) this.#macs.learnRemote(mac, peer, nowMs);
  }

  /**
   * Handles a VXLAN frame that the kernel fast path punted to user space. The VNI encodes the
   * source and destination peers.
   */
  handlePuntedFrame(
    vni: number,
    buffer: Uint8Array,
    offset: number,
    frameBytes: number,
    nowMs: number,
  ): void {
    this.#nowMs = nowMs;
    const source = this.#routes.peerByShortId(getSourcePeerIdFromVni(vni));
    const destination = this.#routes.peerByShortId(getDestinationPeerIdFromVni(vni));
    if (source === -1 || destination === -1) {
      this.#counters.countDrop(DropReason.unknownPeer);
      return;
    }
    const dispatcher = this.#dispatcher;
    dispatcher.invalidateFlowCache();
    this.#counters.countDrop(
      dispatcher.handleForwarded(
        buffer,
        offset,
        frameBytes,
        source,
        destination,
        isRelayedVni(vni),
        nowMs,
      ),
    );
  }

  /**
   * Tries to forward a GSO frame without segmenting it first. Returns the number of frames that it
   * counts as. The caller uses this number to limit how many frames it reads per loop iteration.
   *
   * Returns 0 if the frame cannot be forwarded whole. The caller must then segment the frame and
   * pass each segment to `handleFrame`.
   */
  handleGsoFrame(frame: GsoFrame, nowMs: number): number {
    this.#nowMs = nowMs;
    return this.#outbound.handleGsoFrame(frame, nowMs);
  }

  /** Returns whether a UDP GRO batch can be passed to `handleDatagram` in a single call. */
  isRunOfPieces(buffer: Uint8Array, offset: number, bytes: number, segmentBytes: number): boolean {
    if (this.#routes.aliasLink(buffer, offset) === undefined) return false;
    return isRunOfPieces(buffer, offset, bytes, segmentBytes);
  }

  /**
   * Decrypts a UDP GRO batch in place where possible. All datagrams but the last are `segmentBytes`
   * long. Returns one `DecryptResult` per datagram, in an array that the next call overwrites. The
   * caller must still pass each datagram and its result to `handleDatagram`.
   */
  openBatch(buffer: Uint8Array, offset: number, bytes: number, segmentBytes: number): Uint8Array {
    const results = this.#batchDecryptResults.fill(DecryptResult.notTried);
    if (segmentBytes < MIN_BATCH_DATAGRAM_BYTES) return results;
    const link = this.#routes.senderLink(buffer, offset);
    link?.receiveKeys?.openBatch(buffer, offset, bytes, segmentBytes, results);
    return results;
  }

  /**
   * Decrypts a received datagram in place and processes its frames. If the datagram was part of a
   * batch given to `openBatch`, pass its decryption result as `opened`.
   * @param ecn The ECN codepoint of the outer IP header.
   * @param waitedMs How long the datagram waited in the socket.
   * @param pieceBytes The segment size of a UDP GRO batch that `isRunOfPieces` has accepted.
   */
  handleDatagram(
    buffer: Uint8Array,
    offset: number,
    bytes: number,
    from: SocketAddress,
    nowMs: number,
    opened: number = DecryptResult.notTried,
    ecn = 0,
    waitedMs = 0,
    pieceBytes = bytes,
  ): void {
    this.#nowMs = nowMs;
    const datagram = this.#datagram;
    datagram.batchDecryptResult = opened as DecryptResult;
    datagram.buffer = buffer;
    datagram.offset = offset;
    datagram.bytes = bytes;
    datagram.pieceBytes = pieceBytes;
    datagram.from = from;
    datagram.nowMs = nowMs;
    datagram.ecn = ecn;
    datagram.waitedMs = waitedMs;
    this.#inbound.handleDatagram(datagram);
  }

  /** Processes a datagram from a connection's TCP session. The datagram starts at offset 0. */
  handleTcpDatagram(connId: number, buffer: Uint8Array, bytes: number, nowMs: number): void {
    const link = this.#routes.senderLink(buffer, 0);
    // Without encryption, only this check stops a neighbour from using another sender's name.
    if (link?.connId === connId && link.lifecycle.handleTcpDatagram(nowMs)) {
      this.handleDatagram(buffer, 0, bytes, TCP_SOURCE, nowMs);
    } else this.#counters.countDrop(DropReason.unknownSender);
  }

  /**
   * Encrypts and sends all queued frames. Call this after processing each batch of frames or
   * datagrams.
   */
  flush(nowMs: number): void {
    this.#nowMs = nowMs;
    if (this.#flushedRoutesVersion !== this.#routes.version) this.#sendWaitingToNeighbours();
    this.#links.scheduleSilenceCheck(nowMs);
    this.#datagramBuilder.sealAll();
    this.#datagramPort.flush();
    for (let round = 0; round < MAX_FLUSH_ROUNDS && this.#links.hasPendingActions; round++) {
      this.#links.performActions(nowMs);
      this.#datagramPort.flush();
    }
  }

  handleTimeout(nowMs: number): void {
    this.#nowMs = nowMs;
    this.#macs.handleTimeout(nowMs);
    this.#pairKeys.handleTimeout(nowMs);
    this.#reassembler.handleTimeout(nowMs);
    this.#inbound.resequencer.handleTimeout(nowMs);
    this.#bpfMacMirror?.handleTimeout(nowMs);
    this.#floodUnansweredArp(nowMs);
    this.#links.handleTimeout(nowMs, this.#bpfMacMirror === null);
    this.flush(nowMs);
  }

  nextTimeoutMs(): number {
    if (this.#links.hasPendingActions) return this.#nowMs;
    return Math.min(
      this.#links.nextTimeoutMs(),
      this.#macs.nextTimeoutMs(),
      this.#pairKeys.nextTimeoutMs(),
      this.#inbound.resequencer.nextTimeoutMs(),
      this.#arpConverter?.nextTimeoutMs() ?? Infinity,
      this.#bpfMacMirror?.nextTimeoutMs() ?? Infinity,
    );
  }

  /** Total number of workload frames captured, injected or relayed. */
  get framesMoved(): number {
    return this.#counters.framesMoved;
  }

  /**
   * Sends an unfragmented probe of `frameBytes` to a neighbour. The reply, if any, is available
   * from `pollPong`. Returns false if the peer is not a neighbour.
   */
  ping(peer: PeerName, frameBytes: number, token: number, nowMs: number): boolean {
    this.#nowMs = nowMs;
    if (!this.#links.ping(peer, frameBytes, token)) return false;
    this.flush(nowMs);
    return true;
  }

  pollPong(): Pong | null {
    return this.#links.pollPong();
  }

  /**
   * Dequeues a neighbour that is not receiving this host's UDP GSO batches, or returns null if the
   * queue is empty. A neighbour is queued at most once per connection.
   */
  pollGsoLossPeer(): PeerName | null {
    return this.#links.pollGsoLossPeer();
  }

  /** Returns the next snooped IGMP or MLD event, or null if there is none. */
  pollSnoopingEvent(): MulticastSnoopingEvent | null {
    return this.#multicastSelector.snooping.pollEvent();
  }

  /** Sends an IGMP or MLD query to local workloads. */
  sendMulticastQuery(groupQuery: MulticastMembershipQuery): void {
    const query = buildMembershipQuery(groupQuery, this.#querierMac);
    if (!this.#tap.write(query, 0, query.length, false))
      this.#counters.countDrop(DropReason.tapRefused);
  }

  /**
   * Sets the multicast groups that a remote host subscribes to, identified by their MAC addresses.
   * If `macs` is null, the host receives all groups.
   */
  setMulticastSubscriptions(host: PeerName, macs: readonly Mac[] | null): void {
    this.#multicastSelector.setSubscriptions(host, macs);
  }

  /**
   * Sets whether IGMP and MLD reports from other hosts are delivered to local workloads. Delivery
   * is enabled by default.
   */
  setIgmpReportDelivery(isWanted: boolean): void {
    this.#multicastSelector.deliversIgmpReports = isWanted;
  }

  /** Disables UDP GSO on the current connections to a neighbour. */
  disableUdpGso(peer: PeerName): void {
    this.#links.disableUdpGso(peer);
  }

  pollEvent(): TransportEvent | null {
    return this.#events.shift() ?? null;
  }

  status(nowMs: number): DataPlaneStatus {
    const { framesCaptured, framesInjected, datagramsSealed, datagramsOpened } = this.#counters;
    return {
      macs: this.#macs.status(nowMs).concat(this.#bpfMacMirror?.listKernelOnlyMacs(nowMs) ?? []),
      traffic: this.#counters.trafficStatus(),
      links: this.#links.status(),
      drops: this.#counters.dropStatus(),
      framesCaptured,
      framesInjected,
      datagramsSealed,
      datagramsOpened,
      keyChanges: this.#counters.keyChanges,
      macMoves: this.#macs.moveCount,
      contestedMacs: this.#macs.flappingMacs(nowMs),
      macsNotLearnt: this.#macs.notLearntCount,
      unicastArpRequests: this.#arpConverter?.unicastCount ?? 0,
      mssClamped: this.#counters.mssClamped,
      lostToMtu: this.#counters.lostToMtu,
      congestionMarks: this.#counters.congestionMarks,
      streams: this.#multicastSelector.counters.status(nowMs),
    };
  }

  /**
   * Sends the frames that were waiting for a peer's end-to-end key. The frames are routed again,
   * because the peer may have become a direct neighbour in the meantime.
   */
  #sendFramesAwaitingKey(peer: PeerName): void {
    const nowMs = this.#nowMs;
    for (const bytes of this.#pairKeys.takeWaitingFrames(peer)) {
      const frame = parseFrame(new Frame(), bytes, 0, bytes.length);
      frame.mayHavePartialChecksum = true;
      this.#forwarder.sendToPeer(frame, peer, nowMs);
    }
  }

  /** Sends the frames that no longer need an end-to-end key, because their route is now direct. */
  #sendWaitingToNeighbours(): void {
    this.#flushedRoutesVersion = this.#routes.version;
    for (const peer of this.#pairKeys.waitingPeers()) {
      if (this.#routes.plainLink(peer)?.remotePeer === peer) this.#sendFramesAwaitingKey(peer);
    }
  }

  /** Broadcasts the ARP and NDP requests that were sent as unicast and got no reply in time. */
  #floodUnansweredArp(nowMs: number): void {
    const wasHeard = (mac: number): boolean => this.#macs.takeSeen(mac, nowMs);
    for (;;) {
      const bytes = this.#arpConverter?.takeUnanswered(wasHeard, nowMs) ?? null;
      if (bytes === null) return;
      const frame = parseFrame(new Frame(), bytes, 0, bytes.length);
      this.#forwarder.broadcast(frame, this.#localPeer, null, nowMs);
    }
  }

  /**
   * Returns the source MAC address for IGMP and MLD queries. The address is derived from the local
   * peer name. It cannot be the peer name itself, because the bridge already uses that as its MAC
   * address.
   */
  get #querierMac(): Mac {
    return ((this.#localPeer + QUERIER_MAC_OFFSET) % 2 ** 48) as Mac;
  }

  /**
   * Handles a failure to send a UDP datagram. This callback runs in the middle of a send, so it
   * must not send anything itself.
   */
  #handleSendFailure(failure: SendFailure): void {
    this.#counters.countDrop(errnoToDropReason(failure.errno));
    if (failure.errno !== EMSGSIZE) return;
    this.#links.handleTooBig(failure.connId, failure.pathMtuBytes, this.#nowMs);
  }
}
