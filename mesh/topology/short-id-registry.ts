/**
 * Tracks the owners of short IDs, the 12-bit numbers that identify peers in VXLAN headers. Each
 * router picks its ID at random, and picks again if a peer with a lower name has the same ID.
 * Source: spec/weave-net-2/wire-protocol.md 4.3.
 */
import { MAX_PEERS } from '../../lib/core/limits.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { type Random, randomIntBelow } from '../../lib/core/random.ts';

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

  /** Records that a peer claims a short ID. Null and IDs above 12 bits are ignored. */
  add(name: PeerName, shortId: number | null): void {
    if (!isUsableShortId(shortId)) return;
    const claimants = this.#claimants.getOrInsertComputed(shortId, () => ({
      owner: null,
      secondaries: new Set(),
    }));
    this.#owners = null;
    const { owner, secondaries } = claimants;
    if (owner === null || name < owner) {
      secondaries.delete(name);
      if (owner !== null) secondaries.add(owner);
      claimants.owner = name;
    } else if (name !== owner && secondaries.size < MAX_PEERS) secondaries.add(name);
  }

  /** Withdraws a claim. If the peer owned the ID, the claimant with the lowest name inherits it. */
  remove(name: PeerName, shortId: number | null): void {
    if (!isUsableShortId(shortId)) return;
    const claimants = this.#claimants.get(shortId);
    claimants?.secondaries.delete(name);
    if (claimants?.owner !== name) return;
    this.#owners = null;
    let successor: PeerName | null = null;
    for (const peer of claimants.secondaries)
      if (successor === null || peer < successor) successor = peer;
    claimants.owner = successor;
    if (successor !== null) claimants.secondaries.delete(successor);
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
