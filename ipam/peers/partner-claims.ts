/**
 * What each peer has said of itself, and whether it is to be believed: who owns what if two claim
 * it, whether ours is still ours, and which ring stays of several. range-handshake.ts asks them.
 */
import { MAX_PEERS } from '../../core/limits.js';
import type { PeerName } from '../../core/peer-name.js';
import { chooseRing } from '../ring/choose-ring.js';
import { type AddressRange, isSameRange } from '../space/range.js';
import { RangeSet } from '../space/range-set.js';
import { subtract } from '../space/space.js';
import type { Handshake, NamedAddress, Word } from './codec.js';
import { MIN_ABSENCE_MS } from './rmpeer-check.js';

/** Until a peer has said anything: it may have no allocator, or be an original without a ring. */
export const STRANGER_PATIENCE_MS = 5_000;
/** After a peer was met, others that were lost with it may follow. */
const GATHERING_MS = 500;
/** Rings known to have originals in them. */
const MAX_RINGS = 256;
/** Ranges and addresses that all peers together have told us of. */
const MAX_TOLD = 262_144;
const NOTHING = new RangeSet();

/** The part of the allocator's state that others are told. */
export interface OwnWord {
  /** 0: no ring. */
  readonly ring: bigint;
  readonly universe: AddressRange;
  readonly owns: readonly AddressRange[];
  /** In use outside of `owns`. */
  readonly strays: readonly AddressRange[];
  /** How readily we give up this ring, see choose-ring.ts. */
  readonly readiness: number;
}

export interface PartnersModules {
  /** See `IpamMeshView`. */
  readonly uidOf: (peer: PeerName) => bigint;
  readonly word: () => OwnWord;
  /** Of our ring. */
  readonly owners: () => ReadonlySet<PeerName>;
  /** All of these are the peer's, as our ring has it. */
  readonly isOwner: (peer: PeerName, ranges: readonly AddressRange[]) => boolean;
  readonly isHealer: (peer: PeerName) => boolean;
  /** It has a key, and was not removed. */
  readonly isMember: (peer: PeerName) => boolean;
  /** See `IpamMeshView`. */
  readonly admitsOriginals: () => boolean;
  /** Nobody is about to take the peer's ranges over, as far as we have promised. */
  readonly mayConfirm: (peer: PeerName) => boolean;
}

/** What it has said of itself. */
interface Said {
  /** Of the word that `ring` and `owns` come from. */
  uid: bigint;
  version: bigint;
  /** null: not known yet. */
  ring: bigint | null;
  readiness: number;
  universe: AddressRange | null;
  owns: RangeSet;
  uses: RangeSet;
  wanted: readonly AddressRange[];
  shared: readonly NamedAddress[];
  /** How many ranges and addresses these are, as they were told. */
  told: number;
  /** Its copy of the ring gives addresses to another one of those that say to own them. */
  objects: boolean | null;
}

/** What it and we have asked and answered. */
interface Talk {
  /** Its last one; 0: it has not shaken hands. */
  epoch: bigint;
  /** Number of our first message in our epoch; null: there was none yet. */
  asked: bigint | null;
  /** Whether it agrees that our ranges are ours; null: it has not answered since we asked. */
  vote: boolean | null;
  confirmed: boolean;
  /** It waits for our confirmation, which we could not give. */
  isRefused: boolean;
  /** Number of our last message to it, of its last one to us, and of ours that it had by then. */
  sent: bigint;
  received: bigint;
  answered: bigint;
  /** Version of the word that it was told last. */
  toldVersion: bigint;
  /** What we said last, without numbers. */
  summary: string;
}

interface Times {
  /** Since when its confirmation is awaited. */
  sinceMs: number;
  heardMs: number;
  saidMs: number;
  repeatAtMs: number;
  pauseMs: number;
  /** Waited for long enough. */
  isSilent: boolean;
}

/** Space that passes between the two. */
interface Gifts {
  /** Ours, until it is known to have it. */
  gift: AddressRange | null;
  /** Theirs that we know of. */
  accepted: AddressRange | null;
  /** Space it asked for before we could give any. */
  request: AddressRange | null;
}

export interface Partner extends Said, Talk, Times, Gifts {}

/** How many owners agree that our ranges are ours: more than half; half or less; not known yet. */
export type Support = 'most' | 'few' | 'unknown';

export class Partners {
  readonly #localPeer: PeerName;
  readonly #modules: PartnersModules;
  /** BOUNDED by the peers of the topology, and MAX_PEERS for others that wrote lately. */
  readonly #all = new Map<PeerName, Partner>();
  /** The sum over all partners. BOUNDED by MAX_TOLD. */
  #told = 0;
  /** In the topology, as of the last `follow`. */
  #known: ReadonlySet<PeerName> = new Set();
  /** When a peer was last met. */
  #metMs = Number.NEGATIVE_INFINITY;
  /**
   * Of members that have left the topology a short time ago. null: it has not spoken, and what our
   * ring says counts. BOUNDED by MAX_PEERS.
   */
  readonly #lastWords = new Map<PeerName, { owns: RangeSet | null; atMs: number }>();
  /** BOUNDED by MAX_RINGS. */
  readonly #withOriginals = new Set<bigint>();
  #ownWord: Word = { uid: 0n, version: 0n, ring: 0n, owns: [] };
  /**
   * Of the last message to anybody. A peer may remember us although we have lost sight of it and
   * forgotten it, and would take numbers that begin anew for old ones.
   */
  #number = 0n;
  /** Number of the last message before we came to own more: votes until then don't cover it. */
  #grownAt = 0n;
  /** Rises when what any of them uses may have changed. */
  revision = 0;

  constructor(localPeer: PeerName, modules: PartnersModules) {
    this.#localPeer = localPeer;
    this.#modules = modules;
  }

  get all(): ReadonlyMap<PeerName, Partner> {
    return this.#all;
  }

  get known(): ReadonlySet<PeerName> {
    return this.#known;
  }

  get(peer: PeerName): Partner | undefined {
    return this.#all.get(peer);
  }

  /** What we say of our ranges. */
  get ownWord(): Word {
    const { word, uidOf } = this.#modules;
    const { ring, owns } = word();
    const uid = uidOf(this.#localPeer);
    const before = this.#ownWord;
    const isKept = before.uid === uid && before.ring === ring && isSameList(before.owns, owns);
    if (isKept) return before;
    if (subtract(owns, before.owns).length > 0) this.#grownAt = this.#number;
    this.#ownWord = { uid, version: before.version + 1n, ring, owns };
    return this.#ownWord;
  }

  takeNumber(): bigint {
    return ++this.#number;
  }

  add(peer: PeerName, nowMs: number): Partner {
    const partner: Partner = {
      uid: 0n,
      version: 0n,
      ring: null,
      readiness: 0,
      universe: null,
      owns: NOTHING,
      uses: NOTHING,
      wanted: [],
      shared: [],
      told: 0,
      objects: null,
      epoch: 0n,
      asked: null,
      vote: null,
      confirmed: false,
      isRefused: false,
      sent: 0n,
      received: 0n,
      answered: 0n,
      toldVersion: 0n,
      summary: '',
      sinceMs: nowMs,
      heardMs: Number.NEGATIVE_INFINITY,
      saidMs: Number.NEGATIVE_INFINITY,
      repeatAtMs: nowMs,
      pauseMs: 0,
      isSilent: false,
      gift: null,
      accepted: null,
      request: null,
    };
    this.#all.set(peer, partner);
    this.#metMs = nowMs;
    return partner;
  }

  forget(peer: PeerName): void {
    this.#told -= this.#all.get(peer)?.told ?? 0;
    this.#all.delete(peer);
    this.revision++;
  }

  /** @param known the peers in the topology */
  follow(known: ReadonlySet<PeerName>, nowMs: number): void {
    const before = this.#known;
    this.#known = known;
    this.#keepLastWords(before, nowMs);
    for (const peer of known) {
      if (before.has(peer) || peer === this.#localPeer) continue;
      this.#metMs = nowMs;
      const partner = this.#all.get(peer);
      if (partner !== undefined) partner.vote = null;
    }
  }

  #keepLastWords(before: ReadonlySet<PeerName>, nowMs: number): void {
    for (const [peer, { atMs }] of this.#lastWords) {
      const isOver = nowMs - atMs >= MIN_ABSENCE_MS || !this.#modules.isMember(peer);
      if (isOver) this.#lastWords.delete(peer);
    }
    for (const peer of before) {
      const partner = this.#all.get(peer);
      if (partner === undefined || this.#known.has(peer) || !this.#modules.isMember(peer)) continue;
      const hasSpoken = partner.ring !== null;
      const owns = hasSpoken ? partner.owns : (this.#lastWords.get(peer)?.owns ?? null);
      this.#lastWords.set(peer, { owns, atMs: nowMs });
    }
  }

  /** Whether a word comes from the present run of the peer's router, and there is room for it. */
  mayHear(from: PeerName, { uid }: Word): boolean {
    const present = this.#modules.uidOf(from);
    return (
      (present === 0n || present === uid) && (this.#all.has(from) || this.#all.size < MAX_PEERS)
    );
  }

  /**
   * @param others ranges and addresses that it tells besides
   * @returns false: it is more than we can keep
   */
  learnWord(partner: Partner, { version, ring, owns }: Word, others: number): boolean {
    const ranges = RangeSet.of(owns);
    const told = ranges.ranges.length + others;
    if (this.#told - partner.told + told > MAX_TOLD) return false;
    this.#told += told - partner.told;
    Object.assign(partner, { told, version, ring, owns: ranges });
    if (!this.isConsistent(partner)) partner.vote = false;
    return true;
  }

  /** What a handshake tells besides the word. */
  learnUse(partner: Partner, message: Handshake): void {
    partner.readiness = message.readiness;
    partner.universe = message.universe;
    partner.uses = RangeSet.of(message.uses);
    partner.wanted = message.wanted;
    partner.shared = message.shared;
    this.revision++;
  }

  /** What the state of an original tells. @param ring 0: it has none */
  learnOriginal(from: PeerName, ring: bigint, universe: AddressRange | null): void {
    const partner = this.#all.get(from) as Partner;
    partner.ring = ring;
    partner.universe = universe;
    const isNew = ring !== 0n && this.#hasSay(from) && this.#withOriginals.size < MAX_RINGS;
    if (isNew) this.#withOriginals.add(ring);
    this.revision++;
  }

  /** What both say about themselves does not contradict. */
  isConsistent(partner: Partner): boolean {
    const { ring, universe, owns } = this.#modules.word();
    if (partner.ring === 0n || ring === 0n) return true;
    if (partner.universe !== null && !isSameRange(partner.universe, universe)) return true;
    if (partner.ring !== ring) return false;
    return owns.every((range) => partner.owns.countWithin(range) === 0);
  }

  /**
   * Our copy of the ring says the same about the peer's ranges. One of us may have started from an
   * old disk, and the present owner may be out of reach.
   */
  agrees(peer: PeerName, { ring, owns }: Partner): boolean {
    const isSameRing = ring !== 0n && ring === this.#modules.word().ring;
    return !isSameRing || this.#modules.isOwner(peer, owns.ranges);
  }

  /** The peer's epoch if its ranges are its own, and we promise to hand out nothing of them. */
  confirms(peer: PeerName, partner: Partner): bigint {
    const isTrue = this.isConsistent(partner) && this.agrees(peer, partner);
    return isTrue && this.#modules.mayConfirm(peer) ? partner.epoch : 0n;
  }

  /** Its copy of the ring may be newer than ours, or be the one that stays. */
  wantsRing(peer: PeerName, partner: Partner, nowMs: number): boolean {
    const { ring, universe } = this.#modules.word();
    if (partner.ring === null || partner.ring === 0n) return false;
    if (partner.universe !== null && !isSameRange(partner.universe, universe)) return false;
    if (partner.ring === ring) return !this.isConsistent(partner) || !this.agrees(peer, partner);
    return partner.ring === this.preferredRing(nowMs);
  }

  /**
   * Whether the peer is there, or may only be restarting, and says of itself that it owns the
   * address. One that has not spoken yet is taken to say what our ring says.
   */
  isHeldBy(peer: PeerName, address: number): boolean {
    if (!this.#modules.mayConfirm(peer)) return false;
    const partner = this.#all.get(peer);
    if (partner === undefined || !this.#known.has(peer)) {
      const last = this.#lastWords.get(peer);
      return last !== undefined && (last.owns?.has(address) ?? true);
    }
    return partner.ring === null || partner.owns.has(address);
  }

  /**
   * Whether a peer has said to own the address, while the one that our ring gives it to has had
   * time to say anything and hasn't. Else an invented owner that never speaks would stay for ever.
   */
  outweighs(peer: PeerName, silent: PeerName, address: number, nowMs: number): boolean {
    const [claimant, owner] = [this.#all.get(peer), this.#all.get(silent)];
    if (claimant === undefined || owner === undefined || owner.ring !== null) return false;
    const hasHadTime = nowMs - owner.sinceMs >= STRANGER_PATIENCE_MS;
    return hasHadTime && this.#known.has(peer) && claimant.owns.has(address);
  }

  /**
   * What the owners in contact say of our ranges. Those that are away don't count, unless we have
   * just met somebody.
   */
  support(nowMs: number): Support {
    const isGathering = nowMs - this.#metMs < GATHERING_MS;
    let [voters, agree, disagree] = [1, 1, 0];
    for (const peer of this.#modules.owners()) {
      const partner = this.#all.get(peer);
      if (peer === this.#localPeer) continue;
      const isThere = partner !== undefined && this.#known.has(peer) && !partner.isSilent;
      if (!isThere && !isGathering) continue;
      // Originals have no say: they never answer.
      if (isThere && partner.epoch === 0n && !this.#modules.isHealer(peer)) continue;
      voters++;
      if (isThere && partner.vote === true && this.#coversAll(partner)) agree++;
      if (isThere && partner.vote === false) disagree++;
    }
    if (agree > 1 && 2 * agree > voters) return 'most';
    return voters === 1 || 2 * disagree >= voters ? 'few' : 'unknown';
  }

  /** It has said whether all that we own now is ours. */
  hasVoted(partner: Partner): boolean {
    return partner.vote !== null && this.#coversAll(partner);
  }

  #coversAll({ answered }: Partner): boolean {
    return answered > this.#grownAt;
  }

  /**
   * A neighbour has sent its copy of the ring.
   * @param objects addresses that two living hosts say to own belong to the other one in it
   */
  noteCopy(from: PeerName, objects: boolean): void {
    const partner = this.#all.get(from);
    if (partner !== undefined) partner.objects = objects;
  }

  /** Most neighbours object to our copy, so who told us of it has lied. */
  get isMisled(): boolean {
    const copies = [...this.#all.values()].map(({ objects }) => objects);
    const objections = copies.filter((objects) => objects === true).length;
    return objections > 1 && objections > copies.filter((objects) => objects === false).length;
  }

  /** Original routers have this ring, or had it. */
  hasOriginals(ring: bigint): boolean {
    return this.#withOriginals.has(ring);
  }

  /**
   * Whether the peer's ring counts when one is chosen. Anybody can write in the names of peers that
   * don't exist, and any member can add routers without a key to the topology.
   */
  #hasSay(peer: PeerName): boolean {
    const { admitsOriginals, isMember } = this.#modules;
    return this.#known.has(peer) && (admitsOriginals() || isMember(peer));
  }

  /** The ring that stays; null: not all that are in contact have been heard. */
  preferredRing(nowMs: number): bigint | null {
    const own = this.#modules.word();
    const others: bigint[] = [];
    const readiness = new Map([[own.ring, own.readiness]]);
    let isComplete = true;
    for (const [peer, { ring, universe, sinceMs, readiness: theirs }] of this.#all) {
      if (!this.#known.has(peer)) continue;
      if (ring === null && nowMs - sinceMs < STRANGER_PATIENCE_MS) isComplete = false;
      if (ring === null || !this.#hasSay(peer)) continue;
      if (universe !== null && !isSameRange(universe, own.universe)) continue;
      others.push(ring);
      readiness.set(ring, Math.min(theirs, readiness.get(ring) ?? theirs));
    }
    const best = chooseRing([own.ring, ...others], this.#withOriginals, readiness);
    if (best === null) return null;
    // Originals decide at once: they end the connection over another ring.
    const isDecided = isComplete || own.ring === 0n || this.#withOriginals.has(best);
    return isDecided ? best : null;
  }

  /**
   * All in contact have one ring; or ours stays, and others have it already. Hosts that are alone
   * with their rings may each believe for a while that its own one stays.
   */
  isRingAgreed(nowMs: number): boolean {
    const own = this.#modules.word();
    const partners = [...this.#all];
    const mayHaveOther = ([peer, { ring, universe }]: [PeerName, Partner]): boolean =>
      (ring === null ? this.#modules.isHealer(peer) : ring !== 0n && ring !== own.ring) &&
      isSameRange(universe ?? own.universe, own.universe);
    if (!partners.some(mayHaveOther)) return true;
    const isShared = partners.some(([, { ring }]) => ring === own.ring);
    return isShared && (this.preferredRing(nowMs) ?? own.ring) === own.ring;
  }
}

const isSameList = (a: readonly AddressRange[], b: readonly AddressRange[]): boolean =>
  a === b ||
  (a.length === b.length && a.every((range, i) => isSameRange(range, b[i] as AddressRange)));
