/**
 * Before a peer hands out an address, every peer in contact has confirmed its ranges. Two peers
 * that meet, or meet again, tell each other what they own and use, and confirm what they were told.
 * The one that confirms promises to hand out nothing of it. While a confirmation is missing, new
 * addresses wait.
 *
 *   met ── our word ──> they confirm it ──> settled
 *    ^                                         │
 *    └───────────── a new epoch ───────────────┘
 *
 * A new epoch begins after anything that may have changed who owns what without the owner: a start,
 * a standstill, another ring, a conflict, a take-over.
 *
 * Peers of one network may have founded several rings. partner-claims.ts says which one stays; the
 * others ask for that ring and adopt it.
 *
 * Original routers don't shake hands. Any state of theirs with our ring in it confirms us.
 *
 * This file says when we ask, answer and wait: partner-claims.ts what to make of the answers, and
 * shared-addresses.ts what is in use at several peers.
 */
import type { PeerName } from '../../core/peer-name.js';
import type { Random } from '../../core/random.js';
import { type AddressRange, isSameRange } from '../space/range.js';
import { type Handshake, MAX_HANDSHAKE_ENTRIES, type Word } from './codec.js';
import {
  type Partner,
  Partners,
  type PartnersModules,
  STRANGER_PATIENCE_MS,
} from './partner-claims.js';
import { SharedAddresses, type SharedAddressesModules } from './shared-addresses.js';

/** Until a peer of our kind has answered; it has left the topology long before, if it is dead. */
const PATIENCE_MS = 60_000;
/** A peer that is not in the topology yet may write already. */
const EARLY_MS = 5_000;
/** New addresses wait for such peers again after so long without any. */
const EARLY_PAUSE_MS = 60_000;
const FIRST_PAUSE_MS = 50;
const MAX_PAUSE_MS = 2_000;
/** After so long without a new epoch the next ones come quickly again. */
const QUIET_MS = 10_000;
/** Addresses in use twice, or of ours in use elsewhere, may be released without a word. */
const REFRESH_MS = 10_000;

export interface RangeHandshakesModules extends PartnersModules, SharedAddressesModules {
  readonly random: Random;
  /** As our ring has it. */
  readonly ownerOf: (address: number) => PeerName;
  readonly send: (to: PeerName, handshake: Handshake) => void;
  /** Makes a peer of unknown kind tell its state. */
  readonly ping: (to: PeerName) => void;
  readonly sendRing: (to: PeerName) => void;
  /** The peer was started with another address range. */
  readonly onOtherRange: (peer: PeerName, range: AddressRange) => void;
  /** Something a peer said may matter to those who wait, or to what is blocked. */
  readonly onNews: () => void;
}

/** What a message says that depends on what the peer has said. */
type Reply = Pick<Handshake, 'confirms' | 'wantsRing' | 'shared'>;

export class RangeHandshakes {
  readonly #modules: RangeHandshakesModules;
  readonly #localPeer: PeerName;
  /** Off: as the originals, nobody asks and everybody counts as having confirmed. */
  readonly isOn: boolean;
  readonly partners: Partners;
  readonly shared: SharedAddresses;
  /** Those whose confirmation is awaited. BOUNDED by the partners. */
  readonly #awaited = new Set<PeerName>();
  /** When peers that are not in the topology began to write, and when one was last waited for. */
  #early = { sinceMs: Number.NEGATIVE_INFINITY, lastMs: Number.NEGATIVE_INFINITY };
  #epoch: bigint;
  /** The last change of the epoch, and whether there is to be another one. */
  #renewal = { atMs: Number.NEGATIVE_INFINITY, pauseMs: 0, isDue: false };
  #ringAskedMs = Number.NEGATIVE_INFINITY;

  constructor(localPeer: PeerName, isOn: boolean, modules: RangeHandshakesModules) {
    this.#localPeer = localPeer;
    this.isOn = isOn;
    this.#modules = modules;
    this.#epoch = newEpoch(modules.random);
    this.partners = new Partners(localPeer, modules);
    this.shared = new SharedAddresses(localPeer, this.partners, modules, (nowMs) =>
      this.#askAll(nowMs),
    );
  }

  /** Peers in contact that have not confirmed our ranges. */
  get awaited(): ReadonlySet<PeerName> {
    return this.#awaited;
  }

  hasConfirmed(peer: PeerName): boolean {
    return this.partners.get(peer)?.confirmed ?? false;
  }

  // What happens: peers come and go, ranges change, messages arrive, time passes.

  /** @param known the peers in the topology */
  meet(known: ReadonlySet<PeerName>, nowMs: number): void {
    if (!this.isOn) return;
    const { partners } = this;
    const before = partners.known;
    partners.follow(known, nowMs);
    for (const [peer, { heardMs }] of partners.all) {
      if (known.has(peer) || nowMs - heardMs < EARLY_MS) continue;
      partners.forget(peer);
      this.#awaited.delete(peer);
    }
    for (const peer of known) {
      if (peer === this.#localPeer) continue;
      const partner = partners.get(peer);
      if (partner === undefined) this.#say(peer, this.#add(peer, nowMs), nowMs);
      else if (!before.has(peer) && !partner.confirmed) {
        // It wrote early, and may not have been waited for.
        partner.sinceMs = nowMs;
        this.#awaited.add(peer);
      }
    }
  }

  /** Who owns what may have changed without its owner: everybody is asked again. */
  renew(nowMs: number): void {
    if (!this.isOn) return;
    for (const [peer, partner] of this.partners.all) {
      partner.sinceMs = nowMs;
      partner.confirmed = false;
      partner.vote = null;
      partner.isSilent = false;
      this.#await(peer, partner, nowMs);
    }
    // Peers that keep contradicting each other must not keep each other busy.
    const { atMs, pauseMs } = this.#renewal;
    if (nowMs < atMs + pauseMs) {
      this.#renewal.isDue = true;
      return;
    }
    const isQuiet = nowMs >= atMs + QUIET_MS;
    this.#renewal = {
      atMs: nowMs,
      pauseMs: isQuiet ? FIRST_PAUSE_MS : Math.min(2 * pauseMs, MAX_PAUSE_MS),
      isDue: false,
    };
    this.#epoch = newEpoch(this.#modules.random);
    for (const [peer, partner] of this.partners.all) {
      partner.asked = null;
      this.#hurry(partner);
      this.#say(peer, partner, nowMs);
    }
  }

  /** Our ring, or what we know of the peers, changed: a contradiction may be over. */
  retry(nowMs: number): void {
    const { partners } = this;
    const { ring } = this.#modules.word();
    for (const [peer, partner] of partners.all) {
      const isOther = partner.ring !== null && partner.ring !== 0n && partner.ring !== ring;
      if (isOther && !partners.isConsistent(partner)) this.#await(peer, partner, nowMs);
    }
    for (const [peer, partner] of partners.all) {
      if (partner.isRefused || this.#awaited.has(peer)) this.#answer(peer, partner, nowMs);
    }
  }

  /** @returns false if it is more than we can keep; nothing is done then. */
  handle(from: PeerName, message: Handshake, nowMs: number): boolean {
    if (from === this.#localPeer || !this.isOn) return true;
    const { partners } = this;
    const { word, uses, wanted, shared } = message;
    const ringWas = partners.get(from)?.ring ?? null;
    const partner = this.#speaker(from, word, nowMs);
    if (partner === null) return false;
    // It can't have heard more than we have said, unless one of us had another life then.
    const answers = message.answers <= partner.sent ? message.answers : 0n;
    // Messages overtake each other: the newer one counts. The last number may have been made up in
    // the peer's name, so what answers more than before is new in any case.
    if (message.number < partner.received && answers <= partner.answered) {
      this.#answer(from, partner, nowMs);
      return true;
    }
    const others = uses.length + wanted.length + shared.length;
    if (!partners.learnWord(partner, word, others)) return false;
    if (message.epoch !== partner.epoch) this.#hurry(partner);
    partner.epoch = message.epoch;
    partner.received = message.number;
    if (answers > partner.answered) partner.answered = answers;
    if (message.confirms === this.#epoch) partner.vote = partners.isConsistent(partner);
    else if (partner.asked !== null && answers >= partner.asked) partner.vote = false;
    partners.learnUse(partner, message);
    partner.isSilent = false;
    if (!isSameRange(message.universe, this.#modules.word().universe)) {
      this.#modules.onOtherRange(from, message.universe);
    }
    this.#noteGift(from, partner, message);
    const isConfirmed =
      message.confirms === this.#epoch && !this.#renewal.isDue && partners.isConsistent(partner);
    if (isConfirmed && !partner.confirmed) this.#hurry(partner);
    partner.confirmed = isConfirmed;
    if (isConfirmed) this.#awaited.delete(from);
    else this.#await(from, partner, nowMs);
    // Of two copies of one ring that differ the peer may have the older one.
    if (message.wantsRing || !partners.agrees(from, partner)) this.#modules.sendRing(from);
    const isDue = message.wantsWord || !isConfirmed || this.#hasNews(from, partner);
    if (message.wantsWord && wanted.length > 0) this.#say(from, partner, nowMs);
    else if (isDue) this.#answer(from, partner, nowMs);
    if (ringWas !== word.ring) this.#askForRing(nowMs);
    this.#modules.onNews();
    return true;
  }

  /**
   * Whether the word that came with a ring is new and matters. Of peers with another ring we wait
   * for the handshake, which also says how readily they give it up.
   */
  isNews(from: PeerName, word: Word): boolean {
    const { partners } = this;
    if (!this.isOn || from === this.#localPeer) return false;
    if (word.ring !== partners.ownWord.ring) return false;
    const partner = partners.get(from);
    return partner?.uid !== word.uid || partner.version < word.version;
  }

  /** What a peer says with its ring. */
  hearWord(from: PeerName, word: Word, nowMs: number): void {
    const partner = this.#speaker(from, word, nowMs);
    if (partner === null || partner.version >= word.version) return;
    this.partners.learnWord(partner, word, partner.told - partner.owns.ranges.length);
  }

  /** A peer that does not know our kind asks; it may have had another life before. */
  handlePing(from: PeerName, nowMs: number): void {
    const partner = this.partners.get(from);
    if (partner !== undefined && this.#modules.isHealer(from)) this.#answer(from, partner, nowMs);
  }

  /** A state that the peer itself has written. @param ring 0: it has none */
  hearState(from: PeerName, ring: bigint, universe: AddressRange | null, nowMs: number): void {
    if (from === this.#localPeer || !this.isOn) return;
    const partner = this.partners.get(from) ?? this.#add(from, nowMs);
    partner.heardMs = nowMs;
    if (this.#modules.isHealer(from) || this.#modules.isMember(from)) {
      // It will shake hands, now that we know its kind.
      if (partner.epoch === 0n) this.#answer(from, partner, nowMs);
      return;
    }
    this.partners.learnOriginal(from, ring, universe);
    partner.confirmed = true;
    this.#awaited.delete(from);
    this.#modules.onNews();
  }

  handleTimeout(nowMs: number): void {
    if (this.#renewal.isDue && nowMs >= this.#renewal.atMs + this.#renewal.pauseMs) {
      this.renew(nowMs);
    }
    for (const peer of this.#awaited) {
      const partner = this.partners.get(peer) as Partner;
      if (this.#hasWaited(peer, partner, nowMs)) {
        partner.isSilent = partner.vote === null && this.#isAnswerable(peer);
        this.#awaited.delete(peer);
        this.#modules.onNews();
      } else if (nowMs >= partner.repeatAtMs) this.#say(peer, partner, nowMs);
    }
  }

  /** Every TICK_MS. */
  handleTick(nowMs: number): void {
    const { version } = this.partners.ownWord;
    for (const [peer, partner] of this.partners.all) {
      if (!this.#modules.isHealer(peer)) continue;
      if (partner.toldVersion !== version) this.#say(peer, partner, nowMs);
      const isStale = nowMs - partner.saidMs >= REFRESH_MS;
      const matters = partner.uses.size + partner.shared.length > 0 || !partner.confirmed;
      if (isStale && (matters || partner.request !== null)) this.#say(peer, partner, nowMs, true);
    }
    this.#askForRing(nowMs);
  }

  /** Infinity: nothing is awaited. */
  nextTimeoutMs(): number {
    const { isDue, atMs, pauseMs } = this.#renewal;
    let next = isDue ? atMs + pauseMs : Number.POSITIVE_INFINITY;
    for (const peer of this.#awaited) {
      next = Math.min(next, (this.partners.get(peer) as Partner).repeatAtMs);
    }
    return next;
  }

  // Whom we tell, and ask, for a reason of ours.

  /** Everybody is to know at once what we own and use. */
  tellAll(nowMs: number): void {
    for (const [peer, partner] of this.partners.all) this.#say(peer, partner, nowMs);
  }

  /** Addresses were released: peers that use the same ones are to know at once. */
  tellSharers(nowMs: number): void {
    for (const [peer, partner] of this.partners.all) {
      if (partner.shared.length > 0) this.#answer(peer, partner, nowMs);
    }
  }

  /** The peer owns addresses that we use. */
  remind(peer: PeerName, nowMs: number): void {
    const partner = this.partners.get(peer);
    if (partner !== undefined) this.#answer(peer, partner, nowMs);
  }

  /** Somebody else claims what is ours, and we don't know yet what the other owners say. */
  askOwners(nowMs: number): void {
    for (const peer of this.#modules.owners()) {
      const partner = this.partners.get(peer);
      if (partner === undefined || !this.#isAnswerable(peer)) continue;
      const isOpen = !this.partners.hasVoted(partner);
      if (isOpen && nowMs - partner.saidMs >= FIRST_PAUSE_MS) this.#say(peer, partner, nowMs, true);
    }
  }

  #askAll(nowMs: number): ReadonlyMap<PeerName, bigint> {
    const asked = new Map<PeerName, bigint>();
    for (const [peer, partner] of this.partners.all) {
      if (!this.#modules.isHealer(peer)) continue;
      this.#say(peer, partner, nowMs, true);
      asked.set(peer, partner.sent);
    }
    return asked;
  }

  /** Of one of those that have the ring that stays, if it is not ours. */
  #askForRing(nowMs: number): void {
    const { ring } = this.#modules.word();
    if (nowMs - this.#ringAskedMs < FIRST_PAUSE_MS) return;
    const preferred = this.partners.preferredRing(nowMs);
    if (preferred === null || preferred === ring) return;
    const owner = [...this.partners.all].find(([, partner]) => partner.ring === preferred);
    if (owner !== undefined) this.#say(...owner, nowMs);
  }

  // Space that is given to a peer: it must be known to have the last gift.

  /**
   * Whether space may be given to a peer: it must share our ring and have accepted the last gift.
   * Otherwise it is asked, and `onNews` tells when to look at `takeRequests` again.
   */
  mayGive(to: PeerName, range: AddressRange, nowMs: number): boolean {
    if (!this.isOn) return true;
    const partner = this.partners.get(to) ?? this.#add(to, nowMs);
    const { ring } = this.#modules.word();
    if (partner.ring === ring && partner.gift === null) return true;
    partner.request = range;
    if (partner.gift !== null) this.#modules.sendRing(to);
    this.#say(to, partner, nowMs);
    return false;
  }

  /** We can't give anything now; the request is kept for `takeRequests`. */
  defer(from: PeerName, range: AddressRange): void {
    const partner = this.partners.get(from);
    if (partner !== undefined) partner.request = range;
  }

  /** Requests for space that can be looked at now, once. */
  takeRequests(): { readonly peer: PeerName; readonly range: AddressRange }[] {
    const { ring } = this.#modules.word();
    const ready: { peer: PeerName; range: AddressRange }[] = [];
    for (const [peer, partner] of this.partners.all) {
      if (partner.request === null || partner.gift !== null || partner.ring !== ring) continue;
      ready.push({ peer, range: partner.request });
      partner.request = null;
    }
    return ready;
  }

  noteGiven(to: PeerName, range: AddressRange): void {
    const partner = this.partners.get(to);
    if (partner !== undefined) partner.gift = range;
  }

  /** A ring that the peer has written says who owns its last gift. */
  noteOwner(peer: PeerName, ownerOf: (address: number) => PeerName): void {
    const partner = this.partners.get(peer);
    if (partner?.gift == null || ownerOf(partner.gift.start) === this.#localPeer) return;
    partner.gift = null;
  }

  #noteGift(from: PeerName, partner: Partner, { gift, accepted }: Handshake): void {
    const isKnown = gift !== null && this.#modules.ownerOf(gift.start) !== from;
    partner.accepted = isKnown ? gift : null;
    if (accepted !== null && partner.gift?.start === accepted.start) partner.gift = null;
  }

  // Whom we wait for.

  #add(peer: PeerName, nowMs: number): Partner {
    const partner = this.partners.add(peer, nowMs);
    this.#hurry(partner);
    this.#await(peer, partner, nowMs);
    return partner;
  }

  /** @returns null: the word comes from another run of its router, or there are too many peers */
  #speaker(from: PeerName, word: Word, nowMs: number): Partner | null {
    if (!this.partners.mayHear(from, word)) return null;
    const partner = this.partners.get(from) ?? this.#add(from, nowMs);
    partner.heardMs = nowMs;
    const { uid } = word;
    if (partner.uid !== uid) {
      Object.assign(partner, { uid, version: 0n, received: 0n, answered: 0n, epoch: 0n });
    }
    return partner;
  }

  /**
   * New addresses wait for the peer. Anybody can write in the names of peers that do not exist, so
   * all that are not in the topology together are waited for no longer than one.
   */
  #await(peer: PeerName, partner: Partner, nowMs: number): void {
    if (this.#hasWaited(peer, partner, nowMs)) return;
    if (!this.partners.known.has(peer)) {
      const { sinceMs, lastMs } = this.#early;
      const isFirst = nowMs - lastMs >= EARLY_PAUSE_MS;
      this.#early = { sinceMs: isFirst ? nowMs : sinceMs, lastMs: nowMs };
      if (nowMs - this.#early.sinceMs >= EARLY_MS) return;
    }
    this.#awaited.add(peer);
  }

  /** Long enough for its confirmation. Who alone disagrees with all others is not waited for. */
  #hasWaited(peer: PeerName, { sinceMs, vote }: Partner, nowMs: number): boolean {
    const passedMs = nowMs - sinceMs;
    if (passedMs >= PATIENCE_MS || passedMs < STRANGER_PATIENCE_MS) return passedMs >= PATIENCE_MS;
    if (!this.#isAnswerable(peer)) return true;
    return vote === false && this.partners.support(nowMs) === 'most';
  }

  /** Of our kind, and in the topology. */
  #isAnswerable(peer: PeerName): boolean {
    return this.#modules.isHealer(peer) && this.partners.known.has(peer);
  }

  // What we say.

  /** The next message may follow soon, whatever the last one said. */
  #hurry(partner: Partner): void {
    partner.pauseMs = FIRST_PAUSE_MS;
    partner.summary = '';
  }

  /** Said again only if it differs, or if the last word may have been lost. */
  #answer(peer: PeerName, partner: Partner, nowMs: number): void {
    const isRecent = nowMs - partner.saidMs < partner.pauseMs / 2;
    const isSaid = (): boolean =>
      partner.summary === this.#summary(partner, this.#reply(peer, partner, nowMs));
    if (!isRecent || !isSaid()) this.#say(peer, partner, nowMs);
  }

  #reply(peer: PeerName, partner: Partner, nowMs: number): Reply {
    return {
      shared: this.shared.with(peer, partner),
      confirms: this.partners.confirms(peer, partner),
      wantsRing: this.partners.wantsRing(peer, partner, nowMs),
    };
  }

  #summary({ gift, accepted }: Partner, { confirms, wantsRing, shared }: Reply): string {
    const word = `${this.partners.ownWord.version} ${startsOf(this.#modules.word().strays)}`;
    const addresses = shared.map(({ address }) => address);
    const gifts = `${gift?.start} ${accepted?.start}`;
    return `${this.#epoch} ${confirms} ${wantsRing} ${word} ${addresses} ${gifts}`;
  }

  #hasNews(peer: PeerName, partner: Partner): boolean {
    const known = new Set(partner.shared.map(({ address }) => address));
    return this.shared.with(peer, partner).some(({ address }) => !known.has(address));
  }

  #say(peer: PeerName, partner: Partner, nowMs: number, isRefresh = false): void {
    const { isHealer, ping, send, word, used } = this.#modules;
    partner.repeatAtMs = nowMs + partner.pauseMs;
    partner.pauseMs = Math.min(2 * partner.pauseMs, MAX_PAUSE_MS);
    partner.saidMs = nowMs;
    if (!isHealer(peer)) {
      ping(peer);
      return;
    }
    const reply = this.#reply(peer, partner, nowMs);
    partner.summary = this.#summary(partner, reply);
    partner.sent = this.partners.takeNumber();
    partner.asked ??= partner.sent;
    partner.isRefused = reply.confirms === 0n && partner.epoch !== 0n;
    if (reply.wantsRing) this.#ringAskedMs = nowMs;
    const { ownWord } = this.partners;
    partner.toldVersion = ownWord.version;
    const { ring, universe, strays, readiness } = word();
    const isKnown = partner.ring === null || partner.ring === ring;
    send(peer, {
      ...reply,
      epoch: this.#epoch,
      number: partner.sent,
      answers: partner.received,
      word: ownWord,
      universe,
      readiness,
      wantsWord: isRefresh || !partner.confirmed || partner.request !== null,
      uses: (isKnown ? strays : used()).slice(0, MAX_HANDSHAKE_ENTRIES),
      wanted: this.shared.wanted,
      gift: partner.gift,
      accepted: partner.accepted,
    });
  }
}

const newEpoch = (random: Random): bigint => random.uint64() | 1n;
const startsOf = (ranges: readonly AddressRange[]): number[] => ranges.map(({ start }) => start);
