/**
 * Mirrors the data plane's MAC table to the kernel fast path. The eBPF map identifies each peer by
 * its 12-bit short ID. A peer's short ID can change, and may not be known yet. Frames for an
 * address that is not in the map are forwarded in user space.
 *
 * An address stays in the map when its peer leaves the topology, because the peer's router may only
 * be restarting. Addresses that were added before this host's router restarted are also kept. In
 * both cases, the address expires after ten minutes without traffic.
 */
import type { Mac } from '../../lib/core/mac.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { MacTableEntryStatus } from '../../lib/core/protocol-status.ts';

/** The kernel's MAC address map, implemented in io/bpf-mac-address-map.ts. */
export interface BpfMacMapOperations {
  /** Maps a MAC address to a peer's short ID. Returns false if the map is full. */
  setAddress(mac: number, shortId: number): boolean;
  deleteAddress(mac: number): void;
  /** Returns the short ID that an address maps to, or null if the address is not in the map. */
  shortIdOf(mac: number): number | null;
  /** Returns true if the kernel has received frames from the address since the last call. */
  takeSeenFlag(mac: number): boolean;
  addresses(): number[];
}

const MAX_SILENCE_MS = 10 * 60_000;
const SCAN_MS = 60_000;

export class BpfMacTableMirror {
  readonly #localPeer: PeerName;
  readonly #bpfMap: BpfMacMapOperations;
  #shortIds: ReadonlyMap<PeerName, number> = new Map();
  /** The remote MAC addresses in the data plane's MAC table, each with the peer that hosts it. */
  readonly #peerByMac = new Map<number, PeerName>();
  /** MAC addresses that are still in the eBPF map but no longer in the data plane's MAC table. */
  readonly #orphanedMacs = new Map<number, { readonly shortId: number; seenMs: number }>();
  #scanAtMs: number | null = null;

  constructor(localPeer: PeerName, table: BpfMacMapOperations, nowMs: number) {
    this.#localPeer = localPeer;
    this.#bpfMap = table;
    for (const mac of table.addresses()) this.#addOrphan(mac, nowMs);
    if (this.#orphanedMacs.size > 0) this.#scanAtMs = nowMs + SCAN_MS;
  }

  setShortIds(shortIds: ReadonlyMap<PeerName, number>): void {
    const before = this.#shortIds;
    this.#shortIds = shortIds;
    const changed = new Set<PeerName>();
    for (const [peer, shortId] of shortIds) if (before.get(peer) !== shortId) changed.add(peer);
    for (const peer of before.keys()) if (!shortIds.has(peer)) changed.add(peer);
    if (changed.size === 0) return;
    for (const [mac, peer] of this.#peerByMac) if (changed.has(peer)) this.#writeEntry(mac, peer);
  }

  /** Records that a MAC address is now hosted by `peer`. */
  onMacLearnt(mac: number, peer: PeerName): void {
    this.#orphanedMacs.delete(mac);
    if (peer === this.#localPeer) {
      this.#peerByMac.delete(mac);
      this.#bpfMap.deleteAddress(mac);
      return;
    }
    // The entry of an address that has moved is wrong, even if it cannot be replaced yet.
    if (this.#peerByMac.has(mac) && !this.#shortIds.has(peer)) this.#bpfMap.deleteAddress(mac);
    this.#peerByMac.set(mac, peer);
    this.#writeEntry(mac, peer);
  }

  /** Removes an address that has left the data plane's MAC table. */
  onMacRemoved(mac: number): void {
    if (this.#peerByMac.delete(mac)) this.#bpfMap.deleteAddress(mac);
  }

  /** Starts ageing out the addresses of a peer that left the topology. */
  onPeerForgotten(peer: PeerName, nowMs: number): void {
    for (const [mac, owner] of this.#peerByMac) {
      if (owner !== peer) continue;
      this.#peerByMac.delete(mac);
      this.#addOrphan(mac, nowMs);
    }
    if (this.#orphanedMacs.size > 0) this.#scanAtMs ??= nowMs + SCAN_MS;
  }

  /** Returns true if the kernel has received frames from the address since the last call. */
  takeSeenFlag(mac: number): boolean {
    return this.#peerByMac.has(mac) && this.#bpfMap.takeSeenFlag(mac);
  }

  /**
   * Lists the addresses of current peers that only the kernel knows. The data plane does not learn
   * them again when their peer returns, because their unicast frames bypass it.
   */
  listKernelOnlyMacs(nowMs: number): MacTableEntryStatus[] {
    if (this.#orphanedMacs.size === 0) return [];
    const peerByShortId = new Map([...this.#shortIds].map(([peer, shortId]) => [shortId, peer]));
    return [...this.#orphanedMacs].flatMap(([mac, { shortId, seenMs }]) => {
      const peer = peerByShortId.get(shortId);
      if (peer === undefined || peer === this.#localPeer) return [];
      return { mac: mac as Mac, peer, ageMs: Math.max(0, nowMs - seenMs) };
    });
  }

  nextTimeoutMs(): number {
    return this.#scanAtMs ?? Infinity;
  }

  handleTimeout(nowMs: number): void {
    if (this.#scanAtMs === null || nowMs < this.#scanAtMs) return;
    for (const [mac, orphan] of this.#orphanedMacs) {
      if (this.#bpfMap.takeSeenFlag(mac)) orphan.seenMs = nowMs;
      else if (nowMs - orphan.seenMs >= MAX_SILENCE_MS) {
        this.#orphanedMacs.delete(mac);
        this.#bpfMap.deleteAddress(mac);
      }
    }
    this.#scanAtMs = this.#orphanedMacs.size > 0 ? nowMs + SCAN_MS : null;
  }

  #addOrphan(mac: number, seenMs: number): void {
    const shortId = this.#bpfMap.shortIdOf(mac);
    if (shortId !== null) this.#orphanedMacs.set(mac, { shortId, seenMs });
  }

  #writeEntry(mac: number, peer: PeerName): void {
    const shortId = this.#shortIds.get(peer);
    // If the peer's short ID is unknown, keep the existing map entry. The peer's router may only be
    // restarting.
    if (shortId !== undefined) this.#bpfMap.setAddress(mac, shortId);
  }
}
