/**
 * Addresses that are in use at other peers, whoever owns them: they are not handed out here, are
 * shown if they are in use here, too, and nobody gets one outside of the range without a question.
 */
import type { Ipv4 } from '../../core/ipv4.js';
import type { PeerName } from '../../core/peer-name.js';
import { type AddressRange, overlaps, sizeOf } from '../space/range.js';
import { RangeSet } from '../space/range-set.js';
import type { NamedAddress } from './codec.js';
import type { OwnWord, Partner, Partners } from './partner-claims.js';

/** Peers that have not answered a question by then are not waited for. */
const INQUIRY_MS = 2_000;

export interface SharedAddressesModules {
  readonly word: () => OwnWord;
  /** All addresses in use here. */
  readonly used: () => readonly AddressRange[];
  /** What uses an address here; undefined: nothing. */
  readonly holderOf: (address: Ipv4) => string | undefined;
}

/** An address in use at two peers, this one among them. */
export interface SharedAddress {
  readonly address: Ipv4;
  readonly peer: PeerName;
  /** What uses it there; empty: not known yet. */
  readonly ident: string;
}

export class SharedAddresses {
  readonly #localPeer: PeerName;
  readonly #partners: Partners;
  readonly #modules: SharedAddressesModules;
  /** Asks all peers of our kind what they use. @returns the number of the message to each */
  readonly #askAll: (nowMs: number) => ReadonlyMap<PeerName, bigint>;
  #blocked: { readonly revision: number; readonly ranges: readonly AddressRange[] } | null = null;
  /** Addresses outside of the range that somebody waits for. BOUNDED by the requests that wait. */
  readonly #inquiries = new Map<Ipv4, { atMs: number; asked: ReadonlyMap<PeerName, bigint> }>();

  constructor(
    localPeer: PeerName,
    partners: Partners,
    modules: SharedAddressesModules,
    askAll: (nowMs: number) => ReadonlyMap<PeerName, bigint>,
  ) {
    this.#localPeer = localPeer;
    this.#partners = partners;
    this.#modules = modules;
    this.#askAll = askAll;
  }

  /** Ranges of ours that must not be handed out: in use elsewhere, or of a smaller universe. */
  get blocked(): readonly AddressRange[] {
    const { revision } = this.#partners;
    if (this.#blocked?.revision !== revision) {
      this.#blocked = { revision, ranges: this.#computeBlocked() };
    }
    return this.#blocked.ranges;
  }

  #computeBlocked(): readonly AddressRange[] {
    const { universe } = this.#modules.word();
    const blocked: AddressRange[] = [];
    for (const partner of this.#partners.all.values()) {
      for (const range of partner.uses.within(universe)) blocked.push(range);
      const theirs = partner.universe;
      // Of two different ranges the smaller one is left to those who have it.
      if (theirs === null || !overlaps(theirs, universe)) continue;
      if (sizeOf(theirs) < sizeOf(universe)) blocked.push(theirs);
    }
    return RangeSet.of(blocked).ranges;
  }

  /** Addresses of our ranges that peers of our ring use, to be given to them. */
  *strays(): Iterable<{ readonly peer: PeerName; readonly ranges: readonly AddressRange[] }> {
    const { ring } = this.#modules.word();
    for (const [peer, partner] of this.#partners.all) {
      const { ranges } = partner.uses;
      if (partner.ring === ring && ranges.length > 0) yield { peer, ranges };
    }
  }

  /** Addresses in use here and there. */
  list(): SharedAddress[] {
    return [...this.#partners.all].flatMap(([peer, partner]) => {
      const names = new Map(partner.shared.map(({ address, ident }) => [address, ident]));
      const found = this.with(peer, partner, []);
      return found.map(({ address }) => ({ address, peer, ident: names.get(address) ?? '' }));
    });
  }

  /**
   * Addresses in use here that the peer uses or wants, too.
   * @param wanted by the peer
   */
  with(peer: PeerName, partner: Partner, wanted = partner.wanted): NamedAddress[] {
    const { holderOf, used } = this.#modules;
    const found = new Map<Ipv4, string>();
    const { uses } = partner;
    const note = (address: Ipv4): void => {
      const ident = holderOf(address);
      if (ident !== undefined) found.set(address, ident);
    };
    // Whoever claims to use everything costs no more than what is in use here.
    for (const range of uses.size === 0 ? [] : used()) {
      for (const { start, end } of uses.within(range)) {
        for (let address = start; address < end; address++) note(address as Ipv4);
      }
    }
    for (const { start } of wanted) {
      const address = start as Ipv4;
      // Both want it: the lower name gets it.
      const isOurs = this.#inquiries.has(address) && !uses.has(address) && this.#localPeer < peer;
      if (isOurs) found.set(address, '');
      note(address);
    }
    for (const { address } of partner.shared) note(address);
    return [...found].map(([address, ident]) => ({ address, ident }));
  }

  /** Addresses outside of the range that are about to be used here. */
  get wanted(): readonly AddressRange[] {
    return [...this.#inquiries.keys()].map((start) => ({ start, end: start + 1 }));
  }

  /**
   * Asks everybody about an address outside of the shared range.
   * @returns who uses it; `null`: nobody does; `undefined`: not all have answered
   */
  inquire(address: Ipv4, nowMs: number): SharedAddress | null | undefined {
    let inquiry = this.#inquiries.get(address);
    if (inquiry === undefined) {
      inquiry = { atMs: nowMs, asked: new Map() };
      // The question names all that are wanted.
      this.#inquiries.set(address, inquiry);
      inquiry.asked = this.#askAll(nowMs);
    }
    const isLate = nowMs - inquiry.atMs >= INQUIRY_MS;
    let isComplete = true;
    for (const [peer, number] of inquiry.asked) {
      const partner = this.#partners.get(peer);
      if (partner === undefined) continue;
      // What it said before may not be true any more.
      if (partner.answered < number && !isLate) {
        isComplete = false;
        continue;
      }
      const shared = partner.shared.find((one) => one.address === address);
      if (shared !== undefined || partner.uses.has(address)) {
        return { address, peer, ident: shared?.ident ?? '' };
      }
    }
    return isComplete ? null : undefined;
  }

  /** Nobody waits for the address any more. */
  endInquiry(address: Ipv4): void {
    this.#inquiries.delete(address);
  }
}
