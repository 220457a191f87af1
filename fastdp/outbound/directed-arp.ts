/**
 * Workloads ask who has an IP address by broadcast. Among many hosts most of these questions are
 * for one that is known, so it is asked alone:
 *
 *   question of a workload here ── it has a new address, or one not told for long ──> everybody
 *        │                         nobody knows who has the other address ──────────> everybody
 *        ▼
 *   the owner alone: the frame gets its MAC address as destination
 *        │ no answer within PATIENCE_MS, or asked again
 *        ▼
 *   everybody, as ever
 *
 * The owner answers by itself, so nothing is ever answered from memory. Whoever has moved is found
 * after PATIENCE_MS at the latest. Announcements and the search for duplicate addresses always go
 * to everybody. Routers of any kind carry such frames, as they are ordinary ones.
 */
import { ETHERNET_HEADER_BYTES } from '../../core/limits.js';
import { type IpKey, type Resolution, readResolution } from '../packet/arp-ndp.js';
import { writeU48 } from '../packet/datagram-layout.js';
import type { Frame } from '../packet/frame.js';

/** More than a round trip between most hosts; workloads ask again after a second. */
export const PATIENCE_MS = 100;
/** A question that is repeated so soon was not answered. */
const REPEATED_MS = 5_000;
/**
 * By a question others also hear of its sender. All are to hear of it now and then, since routers
 * forget silent addresses after ten minutes.
 */
export const TOLD_MS = 4 * 60_000;
/** Further ones are not remembered, and their questions go to everybody. */
const MAX_ADDRESSES = 16_384;
const MAX_WAITING = 256;

interface Owner {
  readonly mac: number;
  askedBy: IpKey | null;
  askedMs: number;
}

interface Waiting {
  readonly mac: number;
  readonly frame: Uint8Array;
  readonly untilMs: number;
}

export class DirectedArp {
  /** Workloads of other hosts. BOUNDED by MAX_ADDRESSES, oldest first. */
  readonly #owners = new Map<IpKey, Owner>();
  /** Workloads here, and when everybody was told. BOUNDED as #owners. */
  readonly #told = new Map<IpKey, { readonly mac: number; readonly atMs: number }>();
  /** Questions without an answer, oldest first. BOUNDED by MAX_WAITING. */
  readonly #waiting = new Map<IpKey, Waiting>();
  #asked = 0;

  /** Questions that only the owner was asked. */
  get asked(): number {
    return this.#asked;
  }

  /** A frame of another host's workload: it may tell who has an address. */
  noteRemote(frame: Frame): void {
    const message = readResolution(frame);
    if (message === null || message.ip === null) return;
    const { ip, mac } = message;
    this.#waiting.delete(ip);
    this.#told.delete(ip);
    if (this.#owners.get(ip)?.mac === mac) return;
    remember(this.#owners, ip, { mac, askedBy: null, askedMs: Number.NEGATIVE_INFINITY });
  }

  /**
   * For a frame to a group.
   * @returns the MAC address of the only one to ask; null: the frame is for everybody.
   */
  ownerFor(frame: Frame, nowMs: number): number | null {
    const message = readResolution(frame);
    if (message === null || message.ip === null) return null;
    this.#owners.delete(message.ip);
    if (!this.#isTold(message, nowMs) || message.target === null) return null;
    const { target } = message;
    const owner = this.#owners.get(target);
    if (owner === undefined) return null;
    const isRepeated = owner.askedBy === message.ip && nowMs - owner.askedMs < REPEATED_MS;
    if (isRepeated || this.#waiting.has(target) || this.#waiting.size >= MAX_WAITING) return null;
    owner.askedBy = message.ip;
    owner.askedMs = nowMs;
    this.#waiting.set(target, {
      mac: owner.mac,
      frame: frame.buffer.slice(frame.offset, frame.offset + frame.bytes),
      untilMs: nowMs + PATIENCE_MS,
    });
    return owner.mac;
  }

  /** Makes the frame one for its owner. */
  direct(frame: Frame, mac: number): void {
    this.#asked += 1;
    writeU48(frame.buffer, frame.offset, mac);
    frame.destinationMac = mac;
  }

  /**
   * A question whose answer has not come, to be sent to everybody; null: there is none now.
   * @param wasHeard whether frames of the owner may have passed unseen since it was asked
   */
  takeUnanswered(wasHeard: (mac: number) => boolean, nowMs: number): Uint8Array | null {
    for (const [target, { mac, frame, untilMs }] of this.#waiting) {
      if (nowMs < untilMs) return null;
      this.#waiting.delete(target);
      if (wasHeard(mac)) continue;
      this.#owners.delete(target);
      return frame;
    }
    return null;
  }

  /** Infinity: nothing is waited for. */
  nextTimeoutMs(): number {
    for (const { untilMs } of this.#waiting.values()) return untilMs;
    return Number.POSITIVE_INFINITY;
  }

  /** Whether everybody knows the sender; if not, they are about to be told. */
  #isTold({ ip, mac, target }: Resolution, nowMs: number): boolean {
    const told = this.#told.get(ip as IpKey);
    if (target !== null && told?.mac === mac && nowMs - told.atMs < TOLD_MS) return true;
    remember(this.#told, ip as IpKey, { mac, atMs: nowMs });
    return false;
  }
}

function remember<T>(map: Map<IpKey, T>, ip: IpKey, value: T): void {
  map.delete(ip);
  if (map.size >= MAX_ADDRESSES) {
    const [oldest] = map.keys();
    map.delete(oldest as IpKey);
  }
  map.set(ip, value);
}

/** Neither ARP nor neighbour discovery is longer; most frames to groups are not looked at. */
export const MAX_QUESTION_BYTES = ETHERNET_HEADER_BYTES + 128;
