/**
 * A set of flows that expire, in memory that several threads and successive routers share.
 *
 * The table has levels of growing size, and a key has one bucket in each. A flow goes to the first
 * level with room, so memory follows the number of flows, and a lookup allocates nothing.
 *
 * Every flow has an owner, such as a workload. An owner never evicts another's flow, and leaves
 * part of every bucket free for the others.
 *
 * There are no locks. If two threads add flows to one bucket concurrently, one flow may be lost
 * until its next packet.
 */

/**
 * The words of a key: an address on this host (4), a remote address (4), the ports and the IP
 * protocol. IPv4 addresses are mapped into ::ffff:0:0/96.
 */
export const FLOW_KEY = { local: 0, remote: 4, ports: 8, protocol: 9, words: 10 } as const;

/** Memory of `FLOW_TABLE_BYTES`, of which only the reserved parts may be accessed. */
export interface FlowMemory {
  /** The first `FLOW_BASE_BYTES` are always reserved. */
  readonly words: Int32Array;
  /** The seed of the hash function, which keeps a sender from aiming flows at one bucket. */
  readonly seed: number;
  /** Converts this process's monotonic clock to the one that all users of the memory share. */
  readonly clockOffsetMs: number;
  /** Makes a part accessible, without changing its content. Returns false if memory is short. */
  reserve(offset: number, bytes: number): boolean;
  release(offset: number, bytes: number): void;
}

const WAYS = 16;
/**
 * A bucket starts with one array for each of these fields, so that a search reads one cache line.
 * The keys follow. `rank` orders an owner's flows for eviction.
 */
const FIELD = { hash: 0, until: WAYS, owner: 2 * WAYS, rank: 3 * WAYS, keys: 4 * WAYS } as const;
const BUCKET_WORDS = FIELD.keys + WAYS * FLOW_KEY.words;
/** The flows that one owner can count on. Conntrack holds as many on a host with over 4 GB. */
export const MAX_FLOWS_PER_OWNER = 262_144;
/** The number of buckets in each level, as a power of two. Together they take 33 MB. */
const LEVEL_BITS = [6, 9, 12, 13, 13, 13, 13];
/** An owner takes a free slot only while it holds fewer than this many for each free one. */
const SHARE_FACTOR = 2;

const HEADER_BYTES = 4096;
/** The header has the time at which each level's last flow expires, or 0 if the level is unused. */
const HEADER = { levelUntil: 0, overflowUntil: 8, overflowKey: 9 } as const;
/** The first word of each level, and the end of the last. */
const LEVEL_STARTS = [HEADER_BYTES / 4];
for (const bits of LEVEL_BITS)
  LEVEL_STARTS.push((LEVEL_STARTS.at(-1) as number) + (BUCKET_WORDS << bits));
/** The size of the header and the first level. */
export const FLOW_BASE_BYTES = 4 * (LEVEL_STARTS[1] as number);
export const FLOW_TABLE_BYTES = 4 * (LEVEL_STARTS.at(-1) as number);

/** A flow that has lasted beyond its first second is evicted after all that have not. */
const STREAM_RANK = 2 ** 29;
/** How long conntrack keeps a UDP flow that is not a stream. An earlier eviction is an overflow. */
const MIN_SECONDS = 30;
const OVERFLOW_SECONDS = 120;

export class FlowTable {
  readonly #memory: FlowMemory;
  readonly #words: Int32Array;
  /** The hash of the key that `#find` was last given, and the level in which it found that key. */
  #hash = 0;
  #level = 0;
  /** The time at which reserving memory last failed. It is retried once a second. */
  #shortAt = -1;

  constructor(memory: FlowMemory) {
    this.#memory = memory;
    this.#words = memory.words;
  }

  has(key: Int32Array, nowMs: number): boolean {
    return this.#find(key, this.#toSeconds(nowMs)) !== -1;
  }

  /** Makes a flow live for `seconds` from now. Returns false if the table does not have it. */
  extend(key: Int32Array, seconds: number, nowMs: number): boolean {
    const now = this.#toSeconds(nowMs);
    const slot = this.#find(key, now);
    // Skipping the write keeps the cache line shared between threads.
    if (slot !== -1 && this.#read(slot + FIELD.until) !== now + seconds)
      this.#keep(this.#level, slot, now + seconds, now + STREAM_RANK);
    return slot !== -1;
  }

  /**
   * Adds a flow, or extends its life. Returns false if there is no room.
   * @param mayEvict Whether the flow may replace an older one of the same owner.
   */
  add(key: Int32Array, owner: number, seconds: number, nowMs: number, mayEvict = true): boolean {
    if (this.extend(key, seconds, nowMs)) return true;
    const now = this.#toSeconds(nowMs);
    this.#releaseExpiredLevels(now);
    let victim = -1;
    let victimLevel = 0;
    for (let level = 0; level < LEVEL_BITS.length && this.#reserve(level, now); level++) {
      const bucket = this.#bucketOf(level);
      let free = -1;
      let freeCount = 0;
      let ownCount = 0;
      for (let slot = bucket; slot < bucket + WAYS; slot++) {
        if (this.#read(slot + FIELD.until) <= now) {
          if (freeCount++ === 0) free = slot;
        } else if (this.#read(slot + FIELD.owner) === owner) {
          ownCount += 1;
          if (victim !== -1 && this.#read(victim + FIELD.rank) <= this.#read(slot + FIELD.rank))
            continue;
          victim = slot;
          victimLevel = level;
        }
      }
      if (ownCount < SHARE_FACTOR * freeCount)
        return this.#write(level, free, key, owner, now + seconds, now);
    }
    const hasVictim = mayEvict && victim !== -1;
    if (!hasVictim || this.#read(victim + FIELD.rank) > now - MIN_SECONDS) {
      this.#words[HEADER.overflowUntil] = now + OVERFLOW_SECONDS;
      this.#words.set(key, HEADER.overflowKey);
    }
    return hasVictim && this.#write(victimLevel, victim, key, owner, now + seconds, now);
  }

  /** Returns the latest key of the last two minutes that found no room, or evicted too early. */
  findOverflow(nowMs: number): Int32Array | null {
    if (this.#read(HEADER.overflowUntil) <= this.#toSeconds(nowMs)) return null;
    return this.#words.slice(HEADER.overflowKey, HEADER.overflowKey + FLOW_KEY.words);
  }

  #read(at: number): number {
    return this.#words[at] as number;
  }

  #toSeconds(nowMs: number): number {
    return ((nowMs + this.#memory.clockOffsetMs) / 1000) | 0;
  }

  /** Returns the slot of a live flow, or -1. */
  #find(key: Int32Array, now: number): number {
    const words = this.#words;
    let hash = this.#memory.seed;
    for (let i = 0; i < FLOW_KEY.words; i++) hash = mix(hash, key[i] as number);
    this.#hash = hash;
    for (let level = 0; level < LEVEL_BITS.length; level++) {
      if (this.#read(HEADER.levelUntil + level) <= now) continue;
      const bucket = this.#bucketOf(level);
      for (let slot = bucket; slot < bucket + WAYS; slot++) {
        if (words[slot + FIELD.hash] !== hash || this.#read(slot + FIELD.until) <= now) continue;
        const at = locateKey(bucket, slot);
        let i = FLOW_KEY.words - 1;
        while (i >= 0 && words[at + i] === key[i]) i--;
        this.#level = level;
        if (i < 0) return slot;
      }
    }
    return -1;
  }

  #bucketOf(level: number): number {
    // Each level hashes differently, so keys that share one bucket rarely share the next.
    const index = mix(mix(this.#hash, level), 0) >>> (32 - (LEVEL_BITS[level] as number));
    return (LEVEL_STARTS[level] as number) + index * BUCKET_WORDS;
  }

  #write(level: number, slot: number, key: Int32Array, owner: number, until: number, now: number) {
    const words = this.#words;
    // The slot is dead while its key is incomplete, even if the router is killed here.
    words[slot + FIELD.until] = 0;
    words.set(key, locateKey(this.#bucketOf(level), slot));
    words[slot + FIELD.hash] = this.#hash;
    words[slot + FIELD.owner] = owner;
    this.#keep(level, slot, until, now);
    return true;
  }

  #keep(level: number, slot: number, until: number, rank: number): void {
    const words = this.#words;
    if (this.#read(HEADER.levelUntil + level) < until) words[HEADER.levelUntil + level] = until;
    words[slot + FIELD.rank] = rank;
    words[slot + FIELD.until] = until;
  }

  /** Returns whether a level's memory may be used. */
  #reserve(level: number, now: number): boolean {
    if (level === 0 || this.#read(HEADER.levelUntil + level) !== 0) return true;
    if (this.#shortAt !== now && this.#memory.reserve(...locateLevel(level))) return true;
    this.#shortAt = now;
    return false;
  }

  #releaseExpiredLevels(now: number): void {
    for (let level = 1; level < LEVEL_BITS.length; level++) {
      const until = this.#read(HEADER.levelUntil + level);
      if (until === 0 || until >= now) continue;
      this.#words[HEADER.levelUntil + level] = 0;
      this.#memory.release(...locateLevel(level));
    }
  }
}

function mix(hash: number, word: number): number {
  const product = Math.imul(hash ^ word, 0x9e37_79b1);
  return product ^ (product >>> 15);
}

const locateKey = (bucket: number, slot: number): number =>
  bucket + FIELD.keys + (slot - bucket) * FLOW_KEY.words;

function locateLevel(level: number): [offset: number, bytes: number] {
  return [4 * (LEVEL_STARTS[level] as number), (4 * BUCKET_WORDS) << (LEVEL_BITS[level] as number)];
}
