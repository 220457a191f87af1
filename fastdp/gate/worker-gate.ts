/**
 * Keeps workers from opening connections to an admin or its workloads, except through the
 * openings in its table. This is not done in nftables, because only the data plane knows which host
 * has sent a frame. So the gate also holds while the firewall is flushed.
 *
 * TCP needs no state: without its SYN, a connection cannot exist. For other protocols, the gate
 * remembers the flows that leave this host, and admits their replies. Conntrack cannot do that for
 * it: bridged frames would need br_netfilter, which subjects them to other programs' firewalls, and
 * one busy workload could fill the table that the whole host shares.
 * Source: spec/protocol.md 10.2.
 */
import { ipFromBytes } from '../../lib/core/ip.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { TokenBucket } from '../../lib/core/rate-limits.ts';
import type { ForwardingTable } from '../forwarding-table.ts';
import { readU32, readU48 } from '../packet/datagram-layout.ts';
import { Frame, type FrameBytes, parseFrame } from '../packet/frame.ts';
import { buildIcmpRefusal, MAX_ICMP_ERROR_FRAME_BYTES } from '../packet/icmp-errors.ts';
import type { PublishedPortTable } from '../published-port-guard.ts';
import { NO_VERDICT, VerdictCache } from '../verdict-cache.ts';
import type { GateMemory } from './gate-memory.ts';
import {
  admitsAttempt,
  type GateAttempt,
  type GateTable,
  isOpenTo,
  type Opening,
} from './gate-table.ts';
import { GatedPacket, hasGroupMac, PacketKind } from './gated-packet.ts';

/** Receives the start of a refused IP packet. */
export type GateRefusalSink = (packet: Uint8Array) => void;

/** What the table says about a worker's packets to one destination. */
const Verdict = { closed: 1, open: 2, published: 3 } as const;
/** The words of a verdict's key, which starts with the destination address. */
const VERDICT_KEY = { worker: 4, service: 6, words: 7 } as const;
const REPORTED_BYTES = 160;
const ANSWER_LIMIT = { capacity: 200, refillMs: 1 };
const REPORT_LIMIT = { capacity: 20, refillMs: 20 };

export interface GateState {
  readonly table: GateTable;
  readonly memory: GateMemory;
}

export class WorkerGate {
  readonly #routes: ForwardingTable;
  readonly #onRefused: GateRefusalSink | undefined;
  readonly #packet = new GatedPacket();
  readonly #verdicts = new VerdictCache(VERDICT_KEY.words);
  readonly #answerLimit = new TokenBucket(ANSWER_LIMIT, 0);
  readonly #reportLimit = new TokenBucket(REPORT_LIMIT, 0);
  readonly #answer = new Frame();
  readonly #answerBytes = new Uint8Array(MAX_ICMP_ERROR_FRAME_BYTES);
  #state: GateState | null = null;
  #publishedPorts: PublishedPortTable | null = null;
  /** The peer that was last found to be a worker, and its name as two words of a key. */
  readonly #lastWorker = new Float64Array(1).fill(-1);
  readonly #lastWorkerWords = new Int32Array(this.#lastWorker.buffer);

  constructor(routes: ForwardingTable, onRefused?: GateRefusalSink) {
    this.#routes = routes;
    this.#onRefused = onRefused;
  }

  /** @param state Null opens the gate, as on a worker. */
  setState(state: GateState | null): void {
    this.#state = state;
    this.forgetPeers();
    this.#verdicts.clear();
  }

  setPublishedPorts(table: PublishedPortTable | null): void {
    this.#publishedPorts = table;
    this.#verdicts.clear();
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
    if (this.#state !== null && packet.read(frame) === PacketKind.datagram)
      this.#state.memory.noteOutbound(packet, frame, nowMs);
  }

  /** Returns whether a frame, which is provably from this peer, may reach the local bridge. */
  admits(peer: PeerName, frame: FrameBytes, nowMs: number): boolean {
    const state = this.#state;
    if (state === null || !this.restricts(peer)) return true;
    const packet = this.#packet;
    const kind = packet.read(frame);
    if (kind === PacketKind.control || kind === PacketKind.other)
      return kind === PacketKind.control;
    const { table, memory } = state;
    const { destinationPort } = packet;
    const mayBeDns = destinationPort === table.dnsPorts[0] || destinationPort === table.dnsPorts[1];
    if (kind === PacketKind.segment && !mayBeDns) return true;
    const verdict = this.#judge(table, peer, frame.buffer);
    if (verdict === Verdict.published) return true;
    const isAdmitted =
      verdict === Verdict.open ||
      kind === PacketKind.segment ||
      (kind === PacketKind.datagram &&
        // An answer of the router's DNS server must not lead to another server on its port.
        ((!mayBeDns && memory.isReply(packet, frame, nowMs)) ||
          this.#isConfinedBroadcast(table, peer, frame)));
    return isAdmitted && (!mayBeDns || memory.noteDnsClient(packet, frame, peer, nowMs));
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

  /** Returns the `Verdict` on the current packet. Only a miss in the cache allocates. */
  #judge({ openings }: GateTable, worker: PeerName, buffer: Uint8Array): number {
    const packet = this.#packet;
    const { key } = this.#verdicts;
    packet.copyAddress(buffer, packet.destinationAt, key, 0);
    key[VERDICT_KEY.worker] = this.#lastWorkerWords[0] as number;
    key[VERDICT_KEY.worker + 1] = this.#lastWorkerWords[1] as number;
    key[VERDICT_KEY.service] =
      (Number(packet.isIpv6) << 24) | (packet.protocol << 16) | packet.destinationPort;
    const cached = this.#verdicts.lookUp();
    if (cached !== NO_VERDICT) return cached;
    return this.#verdicts.store(this.#searchOpenings(openings, worker, buffer));
  }

  #searchOpenings(openings: readonly Opening[], worker: PeerName, buffer: Uint8Array): number {
    const { destinationAt, isIpv6, protocol, destinationPort: port } = this.#packet;
    const to = ipFromBytes(buffer.subarray(destinationAt, destinationAt + (isIpv6 ? 16 : 4)));
    const attempt = { worker, to, protocol, port };
    const found = openings.filter(
      (each) => admitsAttempt(each, attempt) && (!each.published || this.#isGuarded(attempt)),
    );
    if (found.some(({ published }) => published === 'workload')) return Verdict.published;
    return found.length > 0 || this.#packet.isForListeners(buffer) ? Verdict.open : Verdict.closed;
  }

  /**
   * Returns whether a published port is limited to public clients. The two tables arrive
   * separately, and in between, the server could otherwise connect from its own address.
   */
  #isGuarded({ worker, to, protocol, port }: GateAttempt): boolean {
    return (this.#publishedPorts?.targets ?? [])
      .flatMap(({ addresses, ports }) => (addresses.includes(to) ? ports : []))
      .filter((each) => each.server === worker && each.protocol === protocol)
      .some(({ first, last }) => first <= port && port <= last);
  }

  #isConfinedBroadcast({ openings }: GateTable, worker: PeerName, frame: FrameBytes): boolean {
    const { buffer, offset } = frame;
    const { isIpv6, destinationAt } = this.#packet;
    if (isIpv6 || !hasGroupMac(frame) || readU32(buffer, destinationAt) !== 0xffff_ffff)
      return false;
    const mac = readU48(buffer, offset + 6);
    return openings.some((opening) => {
      const { first = Infinity, last = 0 } = opening.confinedMacs ?? {};
      return first <= mac && mac <= last && isOpenTo(opening, worker);
    });
  }
}
