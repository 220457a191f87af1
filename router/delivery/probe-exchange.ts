/**
 * One host's half of a delivery check: the probes that it still awaits, and what it has seen at the
 * overlay's bridge port. Both halves are alike, and send each other their state in messages.
 * Source: spec/protocol.md 6.4.
 */
import { ByteReader, ByteWriter } from '../../lib/core/bytes.ts';
import type { CapturedProbe, Probe } from './probe-frames.ts';

/** The bit of the ARP probe in a set of probes. The other seven bits are TCP flows. */
export const ARP_PROBE = 1;
/** The lowest MTU that an ICMP error can set, which is the minimum of IPv4. */
const MIN_PACKET_BYTES = 68;
const Flag = { reply: 1, suspect: 2, bridgeAtFault: 4 } as const;

/** What the host that starts a check chooses. */
export interface CheckPlan {
  /**
   * The random IDs in the probes. They differ because the ARP probe may be flooded, and so be seen
   * by workloads.
   */
  readonly arpId: number;
  readonly tcpId: number;
  /** The set of probes that must arrive in each direction. */
  readonly wanted: number;
}

export interface CheckMessage extends CheckPlan {
  /** The MAC address of the sender's bridge. */
  readonly mac: number;
  /** The set of probes that the sender has not received. */
  readonly missing: number;
  readonly isReply: boolean;
  readonly isSuspect: boolean;
  readonly isBridgeAtFault: boolean;
}

export interface Bridge {
  readonly mac: number;
  readonly mtu: number;
}

/** @throws {DecodeError} If the payload is too short. */
export function decodeCheckMessage(payload: Uint8Array): CheckMessage {
  const reader = new ByteReader(payload);
  const flags = reader.u8();
  return {
    arpId: reader.u32be(),
    tcpId: reader.u32be(),
    wanted: reader.u8(),
    missing: reader.u8(),
    mac: reader.u48be(),
    isReply: (flags & Flag.reply) !== 0,
    isSuspect: (flags & Flag.suspect) !== 0,
    isBridgeAtFault: (flags & Flag.bridgeAtFault) !== 0,
  };
}

export class ProbeExchange {
  readonly plan: CheckPlan;
  readonly mac: number;
  /** The MAC address of the other bridge, once a message has named it. */
  peerMac: number | null = null;
  /** The size of a TCP probe: the bridge's MTU, or the path's if the router reports a lower one. */
  packetBytes: number;
  /** The set of probes that have not arrived at this host's bridge. */
  missing: number;
  /** Whether probes are overdue. Only then is the bridge port watched. */
  isSuspect = false;
  #seenAtPort = 0;
  /** The sets of probes that were sent while the port was watched, and that left through it. */
  #sent = 0;
  #left = 0;

  constructor(plan: CheckPlan, { mac, mtu }: Bridge) {
    this.plan = plan;
    this.mac = mac;
    this.packetBytes = mtu;
    this.missing = plan.wanted;
  }

  /** Whether probes vanish between this host's bridge and its port, in either direction. */
  get isBridgeAtFault(): boolean {
    return (this.#sent & ~this.#left) !== 0 || (this.#seenAtPort & this.missing) !== 0;
  }

  handleProbe({ source, destination, id, index, mtu }: CapturedProbe, isAtPort: boolean): void {
    if (id !== this.#idOf(index)) return;
    // A workload can learn the IDs, so only frames between the two bridges count.
    if (isAtPort && source === this.mac && destination === this.peerMac) this.#left |= 1 << index;
    if (source !== this.peerMac || destination !== this.mac) return;
    if (mtu !== undefined) {
      this.packetBytes = Math.max(MIN_PACKET_BYTES, Math.min(this.packetBytes, mtu));
    } else if (isAtPort) this.#seenAtPort |= 1 << index;
    else this.missing &= ~(1 << index);
  }

  /**
   * Returns the probes to send in response to a message. The TCP probes wait until a frame from the
   * other bridge has arrived, because its address is then known and they are not flooded.
   */
  takeProbes({ mac: destination, missing }: CheckMessage): Probe[] {
    const due = missing & (this.missing === this.plan.wanted ? ARP_PROBE : this.plan.wanted);
    if (this.isSuspect) this.#sent |= due;
    return [0, 1, 2, 3, 4, 5, 6, 7]
      .filter((index) => (due & (1 << index)) !== 0)
      .map((index) => ({ destination, id: this.#idOf(index), index }));
  }

  encodeMessage(isReply: boolean): Uint8Array {
    const { arpId, tcpId, wanted } = this.plan;
    const flags =
      (isReply ? Flag.reply : 0) |
      (this.isSuspect ? Flag.suspect : 0) |
      (this.isBridgeAtFault ? Flag.bridgeAtFault : 0);
    const writer = new ByteWriter().u8(flags).u32be(arpId).u32be(tcpId).u8(wanted);
    return writer.u8(this.missing).u48be(this.mac).finish();
  }

  #idOf(index: number): number {
    return index === 0 ? this.plan.arpId : this.plan.tcpId;
  }
}
