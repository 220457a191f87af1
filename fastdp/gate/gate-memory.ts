/**
 * What the worker gate remembers: the flows other than TCP that this host or its workloads have
 * started, and the source addresses from which workers have sent packets to its DNS server.
 */
import { type Ip, ipBytes, ipFromBytes } from '../../lib/core/ip.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { readU32 } from '../packet/datagram-layout.ts';
import type { FrameBytes } from '../packet/frame.ts';
import { UDP } from '../packet/transport-protocol.ts';
import { FLOW_KEY, type FlowMemory, FlowTable } from './flow-table.ts';
import { type GatedPacket, hasGroupMac } from './gated-packet.ts';

/** How long an idle flow is remembered, as in conntrack for a UDP stream and for GRE or ESP. */
const FLOW_SECONDS = { udp: 120, other: 600 } as const;
/** How long any host may answer a broadcast or multicast query, such as that of SSDP. */
const QUERY_SECONDS = 10;
/** This outlasts the time for which Linux keeps the first fragment of a DNS query. */
const DNS_CLIENT_SECONDS = 120;
/** Replaces the IP protocol in the key of a DNS client, which has only a remote address. */
const DNS_CLIENT = -1;
/** The sign bit of a flow's owner tells a worker from a local MAC address. */
const WORKER_BIT = 1 << 31;
const IPV4_MAPPED = Buffer.from('00000000000000000000ffff', 'hex');

export interface GateOverflow {
  readonly kind: 'flows' | 'dns-clients';
  /** The address on this host that has too many flows, or one of a worker's source addresses. */
  readonly address: Ip;
}

/** In each method, `packet` has just read `frame`, and `nowMs` is from `performance.now()`. */
export class GateMemory {
  readonly #table: FlowTable;
  readonly #key = new Int32Array(FLOW_KEY.words);

  constructor(memory: FlowMemory) {
    this.#table = new FlowTable(memory);
  }

  /** Remembers the flow of a datagram from the local bridge. Its source MAC address owns it. */
  noteOutbound(packet: GatedPacket, frame: FrameBytes, nowMs: number): void {
    const isQuery = hasGroupMac(frame);
    // A service that announces itself from its own port is not asking for replies.
    if (isQuery && packet.sourcePort === packet.destinationPort) return;
    packet.toFlowKey(frame.buffer, false, this.#key);
    if (isQuery) this.#clearRemoteEnd();
    const owner = readU32(frame.buffer, frame.offset + 8) & ~WORKER_BIT;
    this.#table.add(this.#key, owner, isQuery ? QUERY_SECONDS : secondsFor(packet), nowMs);
  }

  /** Returns whether an inbound datagram answers a flow or a query. A reply extends its flow. */
  isReply(packet: GatedPacket, frame: FrameBytes, nowMs: number): boolean {
    packet.toFlowKey(frame.buffer, true, this.#key);
    if (this.#table.extend(this.#key, secondsFor(packet), nowMs)) return true;
    this.#clearRemoteEnd();
    return this.#table.has(this.#key, nowMs);
  }

  /** Remembers the source of a worker's DNS packet. Returns false if that worker has too many. */
  noteDnsClient(packet: GatedPacket, frame: FrameBytes, worker: PeerName, nowMs: number): boolean {
    packet.copyAddress(frame.buffer, packet.sourceAt, this.#startDnsClientKey(), FLOW_KEY.remote);
    // No entry is evicted, because the DNS server would then take that worker for a local client.
    return this.#table.add(this.#key, worker | WORKER_BIT, DNS_CLIENT_SECONDS, nowMs, false);
  }

  /** Returns whether a worker may have sent a DNS query that came from this address. */
  isWorkerDnsClient(address: Ip, nowMs: number): boolean {
    const bytes = Buffer.concat([IPV4_MAPPED, ipBytes(address)]).subarray(-16);
    const key = this.#startDnsClientKey();
    for (let i = 0; i < 4; i++) key[FLOW_KEY.remote + i] = bytes.readInt32BE(4 * i);
    return this.#table.has(key, nowMs);
  }

  /** Returns what the table has recently had no room for, or null. */
  findOverflow(nowMs: number): GateOverflow | null {
    const key = this.#table.findOverflow(nowMs);
    if (key === null) return null;
    const isDns = key[FLOW_KEY.protocol] === DNS_CLIENT;
    const bytes = Buffer.from(key.buffer, 4 * (isDns ? FLOW_KEY.remote : FLOW_KEY.local), 16);
    return { kind: isDns ? 'dns-clients' : 'flows', address: ipFromBytes(bytes.swap32()) };
  }

  #startDnsClientKey(): Int32Array {
    this.#key.fill(0)[FLOW_KEY.protocol] = DNS_CLIENT;
    return this.#key;
  }

  /** Turns the key of a flow into that of a query which any host may answer. */
  #clearRemoteEnd(): void {
    const key = this.#key.fill(0, FLOW_KEY.remote, FLOW_KEY.ports);
    key[FLOW_KEY.ports] = (key[FLOW_KEY.ports] as number) & 0xffff_0000;
  }
}

const secondsFor = ({ protocol }: GatedPacket): number =>
  protocol === UDP.protocol ? FLOW_SECONDS.udp : FLOW_SECONDS.other;
