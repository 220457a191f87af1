/**
 * Keeps workers from opening connections to an admin or its workloads, except through the
 * openings in its table. This is not done in nftables, because only the data plane knows which host
 * has sent a frame. So the gate also holds while the firewall is flushed, and needs no conntrack.
 *
 * TCP needs no state: without its SYN, a connection cannot exist. For other protocols, the gate
 * remembers the flows that leave this host, and admits their replies.
 * Source: spec/protocol.md 10.2.
 */
import { ipFromBytes } from '../../lib/core/ip.js';
import type { PeerName } from '../../lib/core/peer-name.js';
import { TokenBucket } from '../../lib/core/rate-limits.js';
import type { ForwardingTable } from '../forwarding-table.js';
import { readU32, readU48 } from '../packet/datagram-layout.js';
import { Frame, type FrameBytes, parseFrame } from '../packet/frame.js';
import { buildIcmpRefusal, MAX_ICMP_ERROR_FRAME_BYTES } from '../packet/icmp-errors.js';
import { createFlowBuffer, FLOW_KEY, FlowTable } from './flow-table.js';
import { admitsAttempt, type GateTable, isOpenTo, toSeconds } from './gate-table.js';
import { GatedPacket, PacketKind } from './gated-packet.js';

/** Receives the start of a refused IP packet. */
export type GateRefusalSink = (packet: Uint8Array) => void;

/** How long an idle flow is remembered, as conntrack does for a UDP stream. */
const FLOW_SECONDS = 120;
/** How long any host may answer a broadcast or multicast query, such as that of SSDP. */
const QUERY_SECONDS = 10;
/** This outlasts the time for which Linux keeps the first fragment of a DNS query. */
const DNS_CLIENT_SECONDS = 120;
const FOREVER_SECONDS = 2 ** 30 - 1;
const VERDICT_CACHE_BITS = 10;
const REPORTED_BYTES = 160;
const ANSWER_LIMIT = { capacity: 200, refillMs: 1 };
const REPORT_LIMIT = { capacity: 20, refillMs: 20 };

export class WorkerGate {
  readonly #routes: ForwardingTable;
  readonly #onRefused: GateRefusalSink | undefined;
  readonly #packet = new GatedPacket();
  readonly #key = new Int32Array(FLOW_KEY.words);
  /** The verdicts of the openings, by worker and destination. Only a miss allocates. */
  readonly #admitted = new FlowTable(createFlowBuffer(VERDICT_CACHE_BITS));
  readonly #refused = new FlowTable(createFlowBuffer(VERDICT_CACHE_BITS));
  readonly #answerLimit = new TokenBucket(ANSWER_LIMIT, 0);
  readonly #reportLimit = new TokenBucket(REPORT_LIMIT, 0);
  readonly #answer = new Frame();
  readonly #answerBytes = new Uint8Array(MAX_ICMP_ERROR_FRAME_BYTES);
  #state: { table: GateTable; flows: FlowTable; dnsClients: FlowTable } | null = null;
  /** The peer that was last found to be a worker, and its name as two words of a key. */
  readonly #lastWorker = new Float64Array(1).fill(-1);
  readonly #lastWorkerWords = new Int32Array(this.#lastWorker.buffer);

  constructor(routes: ForwardingTable, onRefused?: GateRefusalSink) {
    this.#routes = routes;
    this.#onRefused = onRefused;
  }

  /** @param table Null opens the gate, as on a worker. */
  setTable(table: GateTable | null): void {
    this.#state = table && {
      table,
      flows: new FlowTable(table.memory.flows),
      dnsClients: new FlowTable(table.memory.dnsClients),
    };
    this.forgetPeers();
    this.#admitted.clear();
    this.#refused.clear();
  }

  /** Call this when the forwarding tables change, because they list the Weave Net 2 hosts. */
  forgetPeers(): void {
    this.#lastWorker[0] = -1;
  }

  /** Returns whether the gate applies to a peer's frames. */
  restricts(peer: PeerName): boolean {
    if (this.#state === null) return false;
    if (this.#lastWorker[0] === peer) return true;
    if (this.#state.table.trusted.has(peer)) return false;
    if (this.#routes.sealingPolicy?.legacyPeers.has(peer) === true) return false;
    this.#lastWorker[0] = peer;
    return true;
  }

  /** Returns whether the gate would treat a frame differently if a worker had sent it. */
  dependsOnSender(frame: FrameBytes): boolean {
    if (this.#state === null) return false;
    const kind = this.#packet.read(frame);
    if (kind === PacketKind.control || kind === PacketKind.segment) return false;
    return kind === PacketKind.other || !this.#packet.isForListeners(frame.buffer);
  }

  /** Remembers the flow of a frame from the local bridge, so that its replies are admitted. */
  noteOutbound(frame: FrameBytes, nowMs: number): void {
    const packet = this.#packet;
    if (this.#state === null || packet.read(frame) !== PacketKind.datagram) return;
    const isQuery = hasGroupMac(frame);
    // A service that announces itself from its own port is not asking for replies.
    if (isQuery && packet.sourcePort === packet.destinationPort) return;
    packet.toFlowKey(frame.buffer, false, this.#key);
    if (isQuery) this.#clearRemoteEnd();
    const untilSeconds = toSeconds(nowMs) + (isQuery ? QUERY_SECONDS : FLOW_SECONDS);
    this.#state.flows.add(this.#key, untilSeconds);
  }

  /** Returns whether a frame, which is provably from this peer, may reach the local bridge. */
  admits(peer: PeerName, frame: FrameBytes, nowMs: number): boolean {
    const state = this.#state;
    if (state === null || !this.restricts(peer)) return true;
    const packet = this.#packet;
    const kind = packet.read(frame);
    if (kind === PacketKind.control || kind === PacketKind.other)
      return kind === PacketKind.control;
    const { buffer } = frame;
    const key = this.#key;
    const { dnsPorts } = state.table;
    if (packet.destinationPort === dnsPorts[0] || packet.destinationPort === dnsPorts[1]) {
      // No entry is evicted, because the DNS server would then take that worker for a local client.
      packet.copyAddress(buffer, packet.sourceAt, key.fill(0), FLOW_KEY.remote);
      const nowSeconds = toSeconds(nowMs);
      if (!state.dnsClients.add(key, nowSeconds + DNS_CLIENT_SECONDS, nowSeconds)) return false;
    }
    if (kind === PacketKind.segment) return true;
    this.#toVerdictKey(buffer);
    if (this.#admitted.has(key, 0)) return true;
    if (kind === PacketKind.datagram) {
      if (this.#isReply(state.flows, buffer, toSeconds(nowMs))) return true;
      if (hasGroupMac(frame) && this.#isConfinedBroadcast(state.table, peer, frame)) return true;
      this.#toVerdictKey(buffer);
    }
    if (this.#refused.has(key, 0)) return false;
    const isAdmitted = packet.isForListeners(buffer) || this.#isOpened(state.table, peer, buffer);
    (isAdmitted ? this.#admitted : this.#refused).add(key, FOREVER_SECONDS);
    return isAdmitted;
  }

  /**
   * Reports a unicast frame that was not admitted. Returns the ICMP error that makes its sender
   * fail immediately, or null if none may be sent. The next call overwrites the result.
   */
  refuse(frame: Frame, nowMs: number): Frame | null {
    const kind = this.#packet.read(frame);
    if (kind === PacketKind.other || this.#state?.table.isComplete !== true) return null;
    const { ipAt } = this.#packet;
    const end = Math.min(frame.offset + frame.bytes, ipAt + REPORTED_BYTES);
    if (this.#reportLimit.tryTake(nowMs))
      this.#onRefused?.(new Uint8Array(frame.buffer.subarray(ipAt, end)));
    const bytes = this.#answerLimit.tryTake(nowMs) ? buildIcmpRefusal(this.#answerBytes, frame) : 0;
    return bytes === 0 ? null : parseFrame(this.#answer, this.#answerBytes, 0, bytes);
  }

  #isReply(flows: FlowTable, buffer: Uint8Array, nowSeconds: number): boolean {
    const key = this.#key;
    this.#packet.toFlowKey(buffer, true, key);
    if (flows.has(key, nowSeconds)) return flows.add(key, nowSeconds + FLOW_SECONDS);
    this.#clearRemoteEnd();
    return flows.has(key, nowSeconds);
  }

  /** Turns the key of a flow into that of a query which any host may answer. */
  #clearRemoteEnd(): void {
    const key = this.#key.fill(0, FLOW_KEY.remote, FLOW_KEY.ports);
    key[FLOW_KEY.ports] = (key[FLOW_KEY.ports] as number) & 0xffff_0000;
  }

  /** Writes a key that has the last worker in place of the remote end. */
  #toVerdictKey(buffer: Uint8Array): void {
    const packet = this.#packet;
    const key = this.#key;
    packet.copyAddress(buffer, packet.destinationAt, key, FLOW_KEY.local);
    key[FLOW_KEY.remote] = 0;
    key[FLOW_KEY.remote + 1] = 0;
    key[FLOW_KEY.remote + 2] = this.#lastWorkerWords[1] as number;
    key[FLOW_KEY.remote + 3] = this.#lastWorkerWords[0] as number;
    key[FLOW_KEY.ports] = packet.destinationPort;
    key[FLOW_KEY.protocol] = packet.protocol;
  }

  #isOpened({ openings }: GateTable, worker: PeerName, buffer: Uint8Array): boolean {
    const { destinationAt, isIpv6, protocol, destinationPort: port } = this.#packet;
    const to = ipFromBytes(buffer.subarray(destinationAt, destinationAt + (isIpv6 ? 16 : 4)));
    return openings.some((opening) => admitsAttempt(opening, { worker, to, protocol, port }));
  }

  #isConfinedBroadcast({ openings }: GateTable, worker: PeerName, frame: FrameBytes): boolean {
    const { buffer, offset } = frame;
    const { isIpv6, destinationAt } = this.#packet;
    if (isIpv6 || readU32(buffer, destinationAt) !== 0xffff_ffff) return false;
    const mac = readU48(buffer, offset + 6);
    return openings.some((opening) => {
      const { first = Infinity, last = 0 } = opening.confinedMacs ?? {};
      return first <= mac && mac <= last && isOpenTo(opening, worker);
    });
  }
}

const hasGroupMac = ({ buffer, offset }: FrameBytes): boolean =>
  ((buffer[offset] as number) & 1) === 1;
