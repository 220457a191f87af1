/** What happens to the datagrams of simulated data planes. TCP is up to SimNetwork. */
import type { Ip } from '../../../core/ip.js';
import { SocketAddress } from '../../../core/socket-address.js';
import { OUTER_HEADER_BYTES } from '../../../fastdp/packet/datagram-layout.js';
import type { SendFailure } from '../../../fastdp/port-interfaces.js';
import type { SentDatagram } from './data-planes.js';
import type { EventQueue } from './event-queue.js';
import type { SeededRandom } from './seeded-random.js';

const NEAR_MS = 0.1;
const SPREAD_MS = 1;
const LATE_MS = 20;
/** How long address translation remembers a port that nobody uses. */
const MAPPING_MS = 30_000;
const PORT = 6783;

interface Mapping {
  port: number;
  usedMs: number;
  /** When the host last sent to each address, if nobody else may answer; null: everybody may. */
  readonly answers: Map<string, number> | null;
}

type Receiver = (datagram: Uint8Array, from: SocketAddress) => void;

export class Underlay {
  /** Share of datagrams that get lost, by the address of their sender; `loss` for others. */
  readonly lossFrom = new Map<Ip, number>();
  loss = 0;
  /** One way; up to SPREAD_MS are added to it. */
  delayMs = NEAR_MS;
  /** Shares of datagrams that arrive twice, or after later ones. */
  duplicates = 0;
  late = 0;
  /** Share of datagrams that arrive with one bit changed, as if they had no checksum. */
  bitErrors = 0;
  /** Largest IP packet that the systems send unfragmented; they refuse longer ones. */
  systemMtu = 1500;
  /** Largest one that arrives unfragmented; longer ones vanish. */
  mtu = 1500;
  isDown = false;
  /** `FROM TO`: no datagram passes in this direction. */
  readonly blocked = new Set<string>();
  readonly #events: EventQueue;
  readonly #random: SeededRandom;
  readonly #receivers = new Map<Ip, Receiver>();
  /** Of hosts behind address translation, by address. */
  readonly #mappings = new Map<Ip, Mapping>();

  constructor(events: EventQueue, random: SeededRandom) {
    this.#events = events;
    this.#random = random;
  }

  /** Datagrams for the host go here from now on. */
  listen(ip: Ip, receive: Receiver): void {
    this.#receivers.set(ip, receive);
  }

  /**
   * From now on the host is behind address translation, or has a new port there.
   * @param isStrict only those to whom the host has sent get through.
   */
  translate(ip: Ip, isStrict = false): void {
    const port = (this.#mappings.get(ip)?.port ?? 40_000) + 1;
    const answers = isStrict ? new Map<string, number>() : null;
    this.#mappings.set(ip, { port, usedMs: this.#events.nowMs, answers });
  }

  /** What a UDP socket does. @returns null if the system takes the datagram. */
  sendDatagram(fromIp: Ip, { bytes, way, df, connId }: SentDatagram): SendFailure | null {
    const packetBytes = bytes.length + OUTER_HEADER_BYTES[4];
    if (df && packetBytes > this.systemMtu) {
      return { connId, errno: 90, pathMtuBytes: this.systemMtu };
    }
    const to = way.remote;
    if (this.blocked.has(`${fromIp} ${to.ip}`)) return null;
    const port = this.#sourcePort(fromIp, `${to.ip} ${to.port}`);
    const from = SocketAddress.of({ ip: fromIp, port });
    this.sendPacket(fromIp, packetBytes, df, () => {
      // What arrives twice is decrypted in place twice.
      const copy = bytes.slice();
      this.#corrupt(copy);
      if (!this.#leadsTo(to.ip, to.port, `${fromIp} ${port}`)) return;
      this.#receivers.get(to.ip)?.(copy, from);
    });
    return null;
  }

  /** @param packetBytes of the IP packet. */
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

  /**
   * The port from which datagrams of the host that leave now seem to come.
   * @param to `IP PORT`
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

  /** Whether datagrams to this port reach the host now. @param from `IP PORT` */
  #leadsTo(ip: Ip, port: number, from: string): boolean {
    const mapping = this.#mappings.get(ip);
    if (mapping === undefined) return port === PORT;
    const { answers, usedMs } = mapping;
    const sentMs = answers === null ? usedMs : (answers.get(from) ?? Number.NEGATIVE_INFINITY);
    return mapping.port === port && this.#events.nowMs - sentMs <= MAPPING_MS;
  }

  /** @param bytes of a datagram that arrives; changed in place. */
  #corrupt(bytes: Uint8Array): void {
    const random = this.#random;
    if (!random.chance(this.bitErrors)) return;
    const at = random.below(bytes.length);
    bytes[at] = (bytes[at] as number) ^ (1 << random.below(8));
  }
}
