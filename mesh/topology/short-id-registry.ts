/**
 * Tracks the owners of short IDs, the 12-bit numbers that identify peers in VXLAN headers. Each
 * router picks its ID at random, and picks again if a peer with a lower name has the same ID.
 * Source: docs/weave-net-2/wire-protocol.md 4.3.
 */
import { MAX_PEERS } from '../../lib/core/limits.js';
import type { PeerName } from '../../lib/core/peer-name.js';
import { type Random, randomIntBelow } from '../../lib/core/random.js';

/**
 * The number of short IDs that fit in the 12 bits of a VXLAN header field. Gossip may contain IDs
 * that do not fit. This router relays such IDs to other peers, but does not use them.
 */
export const SHORT_ID_COUNT = 4096;

/** Number of random draws to try before falling back to listing all free IDs. */
const RANDOM_DRAWS = 10;

interface ShortIdClaimants {
  /** The current owner, or null if the ID had an owner but is now free. */
  owner: PeerName | null;
  /**
   * Other peers that announce the same short ID but may not use it, because the lowest peer name
   * wins. The set holds at most MAX_PEERS entries.
   */
  readonly secondaries: Set<PeerName>;
}

function isUsableShortId(shortId: number | null): shortId is number {
  return shortId !== null && shortId < SHORT_ID_COUNT;
}

export class ShortIdRegistry {
  /** The peers that announce each ID. The map holds at most SHORT_ID_COUNT entries. */
  readonly #claimants = new Map<number, ShortIdClaimants>();
  /** The cached result of `owners`, or null if it must be recomputed. */
  #owners: ReadonlyMap<PeerName, number> | null = null;

  ownerOf(shortId: number): PeerName | null {
    return this.#claimants.get(shortId)?.owner ?? null;
  }

  /**
   * Returns the short ID of every peer that owns one. The same object is returned until ownership
   * may have changed.
   */
  owners(): ReadonlyMap<PeerName, number> {
    if (this.#owners !== null) return this.#owners;
    const owners = new Map<PeerName, number>();
    for (const [shortId, { owner }] of this.#claimants) {
      if (owner !== null) owners.set(owner, shortId);
    }
    this.#owners = owners;
    return owners;
  }

  /** Returns true if the peer may use this ID in VXLAN headers. */
  owns(name: PeerName, shortId: number | null): boolean {
    return shortId !== null && this.ownerOf(shortId) === name;
  }

  /**
   * Records that a peer announces this short ID. Null and IDs above 12 bits are ignored. Returns
   * true if the peer takes over an ID that has had an owner before. The caller must then invalidate
   * any cache that is keyed by short ID.
   */
  add(name: PeerName, shortId: number | null): boolean {
    if (!isUsableShortId(shortId)) return false;
    const claimants = this.#claimants.get(shortId);
    this.#owners = null;
    if (claimants === undefined) {
      this.#claimants.set(shortId, { owner: name, secondaries: new Set() });
      return false;
    }
    const { owner } = claimants;
    if (owner === name) return false;
    if (owner === null) {
      claimants.owner = name;
      return true;
    }
    if (owner < name) {
      if (claimants.secondaries.size < MAX_PEERS) claimants.secondaries.add(name);
      return false;
    }
    claimants.secondaries.delete(name);
    claimants.secondaries.add(owner);
    claimants.owner = name;
    return true;
  }

  /**
   * Records that a peer no longer announces this short ID. If other peers announce the same ID, the
   * one with the lowest name becomes its owner.
   *
   * Returns true if the ID has passed to a new owner. If the ID merely becomes free, caches need
   * not be invalidated yet, because `add` returns true when the ID is next taken.
   */
  remove(name: PeerName, shortId: number | null): boolean {
    if (!isUsableShortId(shortId)) return false;
    const claimants = this.#claimants.get(shortId);
    if (claimants === undefined) return false;
    if (claimants.owner !== name) {
      claimants.secondaries.delete(name);
      return false;
    }
    this.#owners = null;
    let successor: PeerName | null = null;
    for (const peer of claimants.secondaries)
      if (successor === null || peer < successor) successor = peer;
    claimants.owner = successor;
    if (successor === null) return false;
    claimants.secondaries.delete(successor);
    return true;
  }

  /** Returns a random unowned ID, or null if all 4096 are taken. */
  chooseUnused(random: Random): number | null {
    for (let i = 0; i < RANDOM_DRAWS; i++) {
      const drawn = randomIntBelow(random, SHORT_ID_COUNT);
      if (this.ownerOf(drawn) === null) return drawn;
    }
    const free: number[] = [];
    for (let id = 0; id < SHORT_ID_COUNT; id++) if (this.ownerOf(id) === null) free.push(id);
    return free.length === 0 ? null : (free[randomIntBelow(random, free.length)] as number);
  }
}
