/**
 * Tells the kernel where MAC addresses live, as the data plane's table learns, moves and forgets
 * them. The kernel wants short ids, which may change or be missing; frames for an address that is
 * not entered go through the router.
 *
 * Addresses stay in the kernel when their peer leaves the topology, which it also does when its
 * router restarts, and those of an earlier router stay, too. They go when no frame has come from
 * them for ten minutes.
 */
import type { Timeout } from '../../core/clock.js';
import type { PeerName } from '../../core/peer-name.js';

/** The kernel's table of addresses; io/kernel-tables.ts has it. */
export interface AddressTable {
  /** @returns false if it is full. */
  setAddress(mac: number, shortId: number): boolean;
  deleteAddress(mac: number): void;
  /** Whether frames came from the address since this was asked last. */
  takeSeen(mac: number): boolean;
  addresses(): number[];
}

const MAX_SILENCE_MS = 10 * 60_000;
const SCAN_MS = 60_000;

export class KernelAddresses {
  readonly #localPeer: PeerName;
  readonly #table: AddressTable;
  #shortIds: ReadonlyMap<PeerName, number> = new Map();
  /** Remote ones that the data plane knows. BOUNDED by its table. */
  readonly #known = new Map<number, PeerName>();
  /** Entered ones that it does not know, and since when they are silent. BOUNDED by the table. */
  readonly #unknown = new Map<number, number>();
  #scanAtMs: number | null = null;

  constructor(localPeer: PeerName, table: AddressTable, nowMs: number) {
    this.#localPeer = localPeer;
    this.#table = table;
    for (const mac of table.addresses()) this.#unknown.set(mac, nowMs);
    if (this.#unknown.size > 0) this.#scanAtMs = nowMs + SCAN_MS;
  }

  setShortIds(shortIds: ReadonlyMap<PeerName, number>): void {
    const before = this.#shortIds;
    this.#shortIds = shortIds;
    const changed = new Set<PeerName>();
    for (const [peer, shortId] of shortIds) if (before.get(peer) !== shortId) changed.add(peer);
    for (const peer of before.keys()) if (!shortIds.has(peer)) changed.add(peer);
    if (changed.size === 0) return;
    for (const [mac, peer] of this.#known) if (changed.has(peer)) this.#enter(mac, peer);
  }

  /** The address lives at this peer from now on. */
  placed(mac: number, peer: PeerName): void {
    this.#unknown.delete(mac);
    if (peer === this.#localPeer) {
      this.#known.delete(mac);
      this.#table.deleteAddress(mac);
      return;
    }
    this.#known.set(mac, peer);
    this.#enter(mac, peer);
  }

  /** Nobody knows any more where it lives. */
  removed(mac: number): void {
    if (this.#known.delete(mac)) this.#table.deleteAddress(mac);
  }

  /** The peer left the topology. */
  peerForgotten(peer: PeerName, nowMs: number): void {
    for (const [mac, owner] of this.#known) {
      if (owner !== peer) continue;
      this.#known.delete(mac);
      this.#unknown.set(mac, nowMs);
    }
    if (this.#unknown.size > 0) this.#scanAtMs ??= nowMs + SCAN_MS;
  }

  /** Whether frames from the address passed in the kernel since this was asked last. */
  takeSeen(mac: number): boolean {
    return this.#known.has(mac) && this.#table.takeSeen(mac);
  }

  nextTimeout(): Timeout | null {
    return this.#scanAtMs === null ? null : { atMs: this.#scanAtMs, reason: 'kernel-addresses' };
  }

  handleTimeout(nowMs: number): void {
    if (this.#scanAtMs === null || nowMs < this.#scanAtMs) return;
    for (const [mac, silentSinceMs] of this.#unknown) {
      if (this.#table.takeSeen(mac)) this.#unknown.set(mac, nowMs);
      else if (nowMs - silentSinceMs >= MAX_SILENCE_MS) {
        this.#unknown.delete(mac);
        this.#table.deleteAddress(mac);
      }
    }
    this.#scanAtMs = this.#unknown.size > 0 ? nowMs + SCAN_MS : null;
  }

  #enter(mac: number, peer: PeerName): void {
    const shortId = this.#shortIds.get(peer);
    // While the peer is away its address stays where it was, see above.
    if (shortId !== undefined) this.#table.setAddress(mac, shortId);
  }
}
