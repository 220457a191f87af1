/**
 * Converts broadcast ARP and NDP requests to unicast when the owner of the target address is known.
 * This avoids flooding most requests in a large network.
 *
 *   local request ── the sender is new, or has not been flooded recently ──> flood
 *        │           the owner of the target address is unknown ───────────> flood
 *        ▼
 *   unicast to the owner's MAC address
 *        │ no reply within the timeout, or the request is repeated
 *        ▼
 *      flood
 *
 * Unlike with proxy ARP, the reply always comes from the workload that owns the address, so it is
 * never stale. If the address has moved, the request is flooded after one timeout. Gratuitous ARP
 * and duplicate address detection are always flooded. Unicast requests are ordinary frames, so
 * legacy peers forward them too.
 */
import { ETHERNET_HEADER_BYTES } from '../../lib/core/limits.ts';
import {
  type AddressResolutionMessage,
  type IpAddressMapKey,
  parseArpOrNdp,
} from '../packet/arp-ndp.ts';
import { writeU48 } from '../packet/datagram-layout.ts';
import type { Frame } from '../packet/frame.ts';

/**
 * How long to wait for a reply before flooding. This exceeds most RTTs and is well below the
 * one-second ARP retry interval.
 */
export const ARP_REPLY_TIMEOUT_MS = 100;
/**
 * A request that is repeated within this time is assumed to have gone unanswered, and is flooded.
 */
const REPEATED_MS = 5_000;
/**
 * Once per this interval, an ARP or NDP request from each workload is flooded even if it could be
 * sent as unicast. Flooding keeps the workload's address in the MAC tables of other hosts, where
 * entries expire after ten minutes.
 */
const ARP_REFLOOD_INTERVAL_MS = 4 * 60_000;
/** Maximum number of cached addresses. Beyond this, the oldest entry is evicted. */
const MAX_ADDRESSES = 16_384;
const MAX_WAITING = 256;

interface IpAddressOwner {
  readonly mac: number;
  lastRequesterIp: IpAddressMapKey | null;
  lastRequestMs: number;
}

interface PendingArpRequest {
  readonly mac: number;
  readonly frame: Uint8Array;
  readonly untilMs: number;
}

export class ArpUnicastConverter {
  /**
   * The MAC address of each remote workload, keyed by IP address, oldest first. Holds at most
   * MAX_ADDRESSES entries.
   */
  readonly #ownerByIp = new Map<IpAddressMapKey, IpAddressOwner>();
  /**
   * The time at which a request from each local workload was last flooded. Holds at most
   * MAX_ADDRESSES entries.
   */
  readonly #lastFlooded = new Map<
    IpAddressMapKey,
    { readonly mac: number; readonly atMs: number }
  >();
  /**
   * Unicast requests that are awaiting a reply, oldest first. Holds at most MAX_WAITING entries.
   */
  readonly #pendingRequests = new Map<IpAddressMapKey, PendingArpRequest>();
  #unicastCount = 0;

  /** Number of requests that were converted to unicast. */
  get unicastCount(): number {
    return this.#unicastCount;
  }

  /**
   * Learns the sender's IP and MAC address from a remote ARP or NDP message. Other frames are
   * ignored.
   */
  learnFromRemoteFrame(frame: Frame): void {
    const message = parseArpOrNdp(frame);
    if (message === null || message.ip === null) return;
    const { ip, mac } = message;
    this.#pendingRequests.delete(ip);
    this.#lastFlooded.delete(ip);
    if (this.#ownerByIp.get(ip)?.mac === mac) return;
    remember(this.#ownerByIp, ip, {
      mac,
      lastRequesterIp: null,
      lastRequestMs: Number.NEGATIVE_INFINITY,
    });
  }

  /**
   * Returns the MAC address to use for sending an ARP or NDP request as unicast, or null if the
   * request must be flooded.
   */
  findTargetMac(frame: Frame, nowMs: number): number | null {
    const message = parseArpOrNdp(frame);
    if (message === null || message.ip === null) return null;
    this.#ownerByIp.delete(message.ip);
    if (!this.#wasFloodedRecently(message, nowMs) || message.targetIp === null) return null;
    const { targetIp } = message;
    const owner = this.#ownerByIp.get(targetIp);
    if (owner === undefined) return null;
    const isRepeated =
      owner.lastRequesterIp === message.ip && nowMs - owner.lastRequestMs < REPEATED_MS;
    if (
      isRepeated ||
      this.#pendingRequests.has(targetIp) ||
      this.#pendingRequests.size >= MAX_WAITING
    )
      return null;
    owner.lastRequesterIp = message.ip;
    owner.lastRequestMs = nowMs;
    this.#pendingRequests.set(targetIp, {
      mac: owner.mac,
      frame: frame.buffer.slice(frame.offset, frame.offset + frame.bytes),
      untilMs: nowMs + ARP_REPLY_TIMEOUT_MS,
    });
    return owner.mac;
  }

  /** Turns a broadcast ARP or NDP request into unicast by setting its destination to `mac`. */
  rewriteToUnicast(frame: Frame, mac: number): void {
    this.#unicastCount += 1;
    writeU48(frame.buffer, frame.offset, mac);
    frame.destinationMac = mac;
  }

  /**
   * Returns the next unicast ARP or NDP request that got no reply in time, so that the caller can
   * flood it. Returns null if there is no such request.
   * @param wasHeard Returns true if the kernel fast path has received frames from a MAC address.
   *   Such frames may have included the reply, so the request is not flooded.
   */
  takeUnanswered(wasHeard: (mac: number) => boolean, nowMs: number): Uint8Array | null {
    for (const [targetIp, { mac, frame, untilMs }] of this.#pendingRequests) {
      if (nowMs < untilMs) return null;
      this.#pendingRequests.delete(targetIp);
      if (wasHeard(mac)) continue;
      this.#ownerByIp.delete(targetIp);
      return frame;
    }
    return null;
  }

  /** Returns the earliest reply deadline, or Infinity if no request is pending. */
  nextTimeoutMs(): number {
    for (const { untilMs } of this.#pendingRequests.values()) return untilMs;
    return Number.POSITIVE_INFINITY;
  }

  /**
   * Returns true if an ARP or NDP message from this sender was flooded recently, so that this
   * request may be sent as unicast. Otherwise returns false and records that this message is being
   * flooded.
   */
  #wasFloodedRecently({ ip, mac, targetIp }: AddressResolutionMessage, nowMs: number): boolean {
    const flooded = this.#lastFlooded.get(ip as IpAddressMapKey);
    if (targetIp !== null && flooded?.mac === mac && nowMs - flooded.atMs < ARP_REFLOOD_INTERVAL_MS)
      return true;
    remember(this.#lastFlooded, ip as IpAddressMapKey, { mac, atMs: nowMs });
    return false;
  }
}

function remember<T>(map: Map<IpAddressMapKey, T>, ip: IpAddressMapKey, value: T): void {
  map.delete(ip);
  if (map.size >= MAX_ADDRESSES) {
    const [oldest] = map.keys();
    map.delete(oldest as IpAddressMapKey);
  }
  map.set(ip, value);
}

/** Maximum size of an ARP or NDP frame. Larger frames are not inspected. */
export const MAX_ARP_FRAME_BYTES = ETHERNET_HEADER_BYTES + 128;
