/**
 * Simulates the UDP underlay between data planes: loss, delay, reordering, corruption, MTUs and
 * NAT. `SimNetwork` simulates TCP.
 */

import type { SendFailure } from '../../../fastdp/datagram-and-tap-ports.ts';
import { OUTER_HEADER_BYTES } from '../../../fastdp/packet/datagram-layout.ts';
import type { Ip } from '../../../lib/core/ip.ts';
import { SocketAddress } from '../../../lib/core/socket-address.ts';
import type { SentDatagram } from './data-planes.ts';
import type { EventQueue } from './event-queue.ts';
import type { SeededRandom } from './seeded-random.ts';

const NEAR_MS = 0.1;
const SPREAD_MS = 1;
const LATE_MS = 20;
/** Idle timeout of a NAT mapping. */
const MAPPING_MS = 30_000;
const PORT = 6783;

interface Mapping {
  port: number;
  usedMs: number;
  /**
   * The last time that the host sent to each endpoint, for a NAT that admits only replies. Null for
   * a full-cone NAT.
   */
  readonly answers: Map<string, number> | null;
}

type Receiver = (datagram: Uint8Array, from: SocketAddress) => void;

/** Returns a datagram's additional delay in milliseconds, or null to drop it. */
export type Impairment = (packetBytes: number) => number | null;

export class Underlay {
  /** Faults of individual directions, keyed by `FROM_IP TO_IP`. */
  readonly impairments = new Map<string, Impairment>();
  /** Fraction of datagrams lost, by source address. Other sources use `loss`. */
  readonly lossFrom = new Map<Ip, number>();
  loss = 0;
  /** One-way delay. Up to SPREAD_MS of jitter is added. */
  delayMs = NEAR_MS;
  /** Fraction of datagrams that are duplicated. `late` is the fraction that is reordered. */
  duplicates = 0;
  late = 0;
  /** Fraction of datagrams that arrive with one bit flipped, undetected by any checksum. */
  bitErrors = 0;
  /** Path MTU known to the kernel. Sending a larger packet with DF set fails with EMSGSIZE. */
  systemMtu = 1500;
  /** Actual path MTU. Larger packets with DF set are silently dropped. */
  mtu = 1500;
  isDown = false;
  /** Directions in which all datagrams are dropped, as `FROM_IP TO_IP` strings. */
  readonly blocked = new Set<string>();
  /** The public address of each host whose NAT has changed it. The former address is dead. */
  readonly publicIps = new Map<Ip, Ip>();
  /** The IPv6 address of each dual-stack host, by its IPv4 address. NAT applies only to IPv4. */
  readonly ipv6Addresses = new Map<Ip, Ip>();
  readonly #events: EventQueue;
  readonly #random: SeededRandom;
  readonly #receivers = new Map<Ip, Receiver>();
  /** NAT mappings, by host address. */
  readonly #mappings = new Map<Ip, Mapping>();

  constructor(events: EventQueue, random: SeededRandom) {
    this.#events = events;
    this.#random = random;
  }

  /** Registers the receiver for datagrams sent to this address. */
  listen(ip: Ip, receive: Receiver): void {
    this.#receivers.set(ip, receive);
  }

  /**
   * Puts the host behind a NAT, or gives it a new external port if it is already behind one.
   * @param isStrict Whether the NAT admits only endpoints that the host has sent to.
   */
  translate(ip: Ip, isStrict = false): void {
    const port = (this.#mappings.get(ip)?.port ?? 40_000) + 1;
    const answers = isStrict ? new Map<string, number>() : null;
    this.#mappings.set(ip, { port, usedMs: this.#events.nowMs, answers });
  }

  /** Returns the IPv4 address that identifies the host with this address. */
  hostOf(ip: Ip): Ip {
    for (const [host, ipv6] of this.ipv6Addresses) if (ipv6 === ip) return host;
    return ip;
  }

  /** Sends a datagram as a UDP socket would. Returns the send failure, or null on success. */
  sendDatagram(fromIp: Ip, { bytes, way, df, connId }: SentDatagram): SendFailure | null {
    const { remote } = way;
    const packetBytes = bytes.length + OUTER_HEADER_BYTES[remote.family];
    if (df && packetBytes > this.systemMtu) {
      return { connId, errno: 90, pathMtuBytes: this.systemMtu };
    }
    if (remote.family === 6) {
      this.#sendIpv6(fromIp, remote.ip, bytes, df);
      return null;
    }
    if (this.publicIps.has(remote.ip)) return null;
    const [ip = remote.ip] = [...this.publicIps].find(([, outer]) => outer === remote.ip) ?? [];
    const to = { ip, port: remote.port };
    if (this.blocked.has(`${fromIp} ${to.ip}`)) return null;
    const port = this.#sourcePort(fromIp, `${remote.ip} ${to.port}`);
    const from = SocketAddress.of({ ip: this.publicIps.get(fromIp) ?? fromIp, port });
    const extraMs = this.impairments.get(`${fromIp} ${to.ip}`)?.(packetBytes);
    if (extraMs === null) return null;
    const arrive = (): void => {
      // Copy the datagram for each delivery, because the receiver decrypts it in place.
      const copy = bytes.slice();
      this.#corrupt(copy);
      if (!this.#isReachable(to.ip, to.port, `${from.ip} ${port}`)) return;
      this.#receivers.get(to.ip)?.(copy, from);
    };
    this.sendPacket(
      fromIp,
      packetBytes,
      df,
      extraMs ? () => this.#events.after(extraMs, arrive) : arrive,
    );
    return null;
  }

  /**
   * Sends an IP packet of `packetBytes` bytes and calls `arrive` for each copy that is delivered.
   */
  sendPacket(fromIp: Ip, packetBytes: number, df: boolean, arrive: () => void): void {
    const random = this.#random;
    if (this.isDown || (df && packetBytes > this.mtu)) return;
    if (random.chance(this.lossFrom.get(fromIp) ?? this.loss)) return;
    const earliestMs = this.#events.nowMs + this.delayMs;
    const copies = random.chance(this.duplicates) ? 2 : 1;
    for (let copy = 0; copy < copies; copy++) {
      const lateMs = random.chance(this.late) ? random.float() * LATE_MS : 0;
      this.#events.at(earliestMs + random.float() * SPREAD_MS + lateMs, arrive);
    }
  }

  #sendIpv6(host: Ip, toIp: Ip, bytes: Uint8Array, df: boolean): void {
    const ip = this.ipv6Addresses.get(host);
    if (ip === undefined || this.blocked.has(`${ip} ${toIp}`)) return;
    const from = SocketAddress.of({ ip, port: PORT });
    const packetBytes = bytes.length + OUTER_HEADER_BYTES[6];
    const extraMs = this.impairments.get(`${ip} ${toIp}`)?.(packetBytes);
    if (extraMs === null) return;
    const arrive = () => this.#receivers.get(this.hostOf(toIp))?.(bytes.slice(), from);
    this.sendPacket(host, packetBytes, df, () => this.#events.after(extraMs ?? 0, arrive));
  }

  /**
   * Returns the host's external source port and refreshes its NAT mapping.
   * @param to The destination, as `IP PORT`.
   */
  #sourcePort(ip: Ip, to: string): number {
    const mapping = this.#mappings.get(ip);
    if (mapping === undefined) return PORT;
    const { nowMs } = this.#events;
    if (nowMs - mapping.usedMs > MAPPING_MS) mapping.port += 1;
    mapping.usedMs = nowMs;
    mapping.answers?.set(to, nowMs);
    return mapping.port;
  }

  /**
   * Returns whether a datagram to this port currently reaches the host.
   * @param from The source, as `IP PORT`.
   */
  #isReachable(ip: Ip, port: number, from: string): boolean {
    const mapping = this.#mappings.get(ip);
    if (mapping === undefined) return port === PORT;
    const { answers, usedMs } = mapping;
    const sentMs = answers === null ? usedMs : (answers.get(from) ?? Number.NEGATIVE_INFINITY);
    return mapping.port === port && this.#events.nowMs - sentMs <= MAPPING_MS;
  }

  /** Flips one random bit in place, with probability `bitErrors`. */
  #corrupt(bytes: Uint8Array): void {
    const random = this.#random;
    if (!random.chance(this.bitErrors)) return;
    const at = random.below(bytes.length);
    bytes[at] = (bytes[at] as number) ^ (1 << random.below(8));
  }
}
