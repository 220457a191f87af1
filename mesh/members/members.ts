/**
 * Who belongs to the network. A host follows one roster at a time:
 *
 *   in         listed, or let in since by somebody who knows the roster's secret (a mark)
 *   replaced   by a roster with a higher number whose author knew the secret, and is not removed
 *   parted     if neither of two rosters replaces the other, the one that more hosts follow counts
 *
 * A network begins with a roster without members: all who know its password are let in. What a
 * message says of hosts counts in any order, so hosts with the same roster agree on all of it.
 */
import { createHash } from 'node:crypto';
import { equalBytes, fromHex, toHex, utf8 } from '../../core/bytes.js';
import { digest64 } from '../../core/crypto/digest.js';
import {
  formatFingerprint,
  type HostKey,
  isSignedBy,
  NO_HOST_KEY,
} from '../../core/crypto/host-key.js';
import {
  formatNetworkPassword,
  NETWORK_SECRET_BYTES,
  type NetworkPassword,
} from '../../core/crypto/network-password.js';
import { MAX_PEERS } from '../../core/limits.js';
import { type PeerName, UNKNOWN_PEER } from '../../core/peer-name.js';
import type { Random } from '../../core/random.js';
import {
  type Card,
  type HostRecord,
  hostFromHex,
  hostToHex,
  isVoteOf,
  MAX_FOLLOWED,
  makeCard,
  markOf,
  mergeCards,
  signVote,
  type Vote,
} from './card.js';
import { type ChosenKeys, chooseKeys } from './choose-keys.js';
import type { HandshakeCredentials } from './doorkeeper.js';
import type { KeyBook, SignatureCheck } from './key-book.js';
import type { Refusal } from './messages.js';
import {
  commonNumber,
  firstIdOf,
  firstRoster,
  isFor,
  joinRosters,
  type Roster,
  type RosterContent,
  reachesBackTo,
  readRoster,
  replacedBy,
  replaces,
  writeRoster,
} from './roster.js';

/** Whose votes decide between two rosters: those with the lowest ids, so all choose the same. */
export const JURY = 11;
/** After that, a host that came by the password is put on the list. */
const PROBATION_MS = 24 * 3600_000;
/** Between two rosters. Without it, one host could use up the numbers. */
const MAX_NUMBER_STEP = 2 ** 16;
/** Of one message, so that nobody ever uses up all turns. */
const MAX_TURN_STEP = 2 ** 16;
const MAX_TURN = 2 ** 48 - 1;
const MEMBERS_DIGEST_BYTES = 16;

export interface Member {
  readonly name: PeerName;
  /** 32 hex digits. */
  readonly id: string;
  /** The first 100 bits of the id, for people. */
  readonly fingerprint: string;
  /** False: removed. */
  readonly isMember: boolean;
  /** The host whose token it had; null: it came by the password. */
  readonly letInBy: PeerName | null;
  /** When we heard of it, if it is not on the list yet and had no token of ours. Wall clock. */
  readonly newSinceMs: number | null;
  /** null: it is a member. */
  readonly removedBy: PeerName | null;
}

/** A roster of this host on its way through the network. */
export interface Change {
  /** Members that have it, or a later one. This host is none of them. */
  readonly heard: readonly PeerName[];
  /** Members that haven't said so yet, also those that are off. */
  readonly awaited: readonly PeerName[];
}

/** For the disk. Secret. */
export interface MembersState {
  readonly version: 1;
  /** Hex; empty: the first one. */
  readonly roster: string;
  readonly hosts: readonly StoredHost[];
  /** Ids of hosts that came by tokens of this one. */
  readonly ownGuests: readonly string[];
}

interface StoredHost {
  /** See `hostToHex`. */
  readonly record: string;
  readonly seenMs: number;
  /** See `Members.#known`. */
  readonly since: number;
}

export interface MembersOptions {
  readonly name: PeerName;
  readonly hostKey: HostKey;
  readonly password: NetworkPassword;
  /** As saved by an earlier run. Not used if it doesn't know the password. */
  readonly state?: MembersState | null;
}

export interface MembersDeps {
  readonly random: Random;
  readonly wallMs: () => number;
  /** For simulations, in which many hosts check the same signatures. */
  readonly isSigned?: SignatureCheck;
}

/** What hosts tell each other. */
export interface MembersNews {
  /** As `writeRoster` has written it; null: the other end has it. */
  readonly roster: Uint8Array | null;
  readonly hosts: readonly HostRecord[];
}

export interface KnownHost extends HostRecord {
  /** 64 bits of card and vote. */
  readonly digest: bigint;
  /** Wall clock. */
  readonly seenMs: number;
}

/** What follows from all this. */
interface View extends ChosenKeys {
  readonly digest: Uint8Array;
}

export class Members implements HandshakeCredentials, KeyBook {
  readonly hostKey: HostKey;
  readonly door: Uint8Array;
  /** This is the first run with this key, or nobody has saved the others. */
  readonly isNew: boolean;
  /** Rises when a host turns out to be gone whose name another one has. */
  releasedNames = 0;
  /** Rises with each key or mark that changes. */
  keyChanges = 0;
  /** `state()` has changed. Set by the owner. */
  onChanged: () => void = () => {};
  readonly #deps: MembersDeps;
  readonly #password: NetworkPassword;
  #self: Card;
  #roster: Roster;
  /** All that are in, this one included, by id. BOUNDED by MAX_PEERS. */
  readonly #hosts = new Map<string, KnownHost>();
  /**
   * Number of the roster since which we have known a host, by id; one more if that didn't list it.
   * Kept for removed hosts, as a thief may have removed them. BOUNDED by 2 × MAX_PEERS.
   */
  readonly #known = new Map<string, number>();
  /** Ids of hosts that came by tokens of ours. BOUNDED by the members. */
  readonly #ownGuests: Set<string>;
  /** Alias of the last roster with which we removed hosts or changed the password. */
  #written: string | null = null;
  #cachedView: View | null = null;
  /** By name: the key that has counted until now. BOUNDED by the members. */
  #holders = new Map<PeerName, Card>();

  /** @throws {DecodeError} if the state is damaged */
  constructor({ name, hostKey, password, state }: MembersOptions, deps: MembersDeps) {
    this.#deps = deps;
    this.hostKey = hostKey;
    this.door = password.psk;
    this.isNew = (state ?? null) === null;
    this.#password = password;
    this.#self = makeCard(name, hostKey.publicKey);
    this.#ownGuests = new Set(state?.ownGuests);
    this.#roster = firstRoster(secretOf(password));
    if (state) this.#restore(state);
    this.#vote(this.#hosts.get(this.#self.id)?.vote ?? null);
    this.keepName();
  }

  #restore({ roster, hosts }: MembersState): void {
    const saved = roster === '' ? null : readRoster(fromHex(roster), () => true);
    // The state may belong to another password: start with the configured one.
    if (saved !== null && (replaces(saved, this.#roster) || saved.tag === this.#roster.tag)) {
      this.#roster = saved;
    }
    for (const { record, seenMs, since } of hosts) {
      const host = hostFromHex(record);
      this.#known.set(host.card.id, since);
      this.#add(host, seenMs);
    }
  }

  keyOf(name: PeerName): Uint8Array | null {
    const key = this.#view.byName.get(name)?.publicKey ?? NO_HOST_KEY;
    return equalBytes(key, NO_HOST_KEY) ? null : key;
  }

  /** Others may take another key for ours: of an earlier installation, or of another member. */
  get isChallenged(): boolean {
    return this.#view.rivalTurn >= this.#self.turn && this.#self.turn < MAX_TURN;
  }

  /** Shows the others that we are there. */
  keepName(): void {
    if (!this.isChallenged) return;
    this.#self = { ...this.#self, turn: turnAfter(this.#view.rivalTurn) };
    this.#admit(this.#self);
    this.onChanged();
  }

  /** See `View`. Their hosts should take the next turn soon, if they are there. */
  get challenged(): readonly Card[] {
    return this.#view.challenged;
  }

  /** The host that had the name until now is gone: the key with the highest turn counts. */
  releaseName(name: PeerName): void {
    if (!this.#holders.delete(name)) return;
    this.#cachedView = null;
    this.releasedNames++;
  }

  /** @param id of a host that has proved its key */
  isMember(id: string): boolean {
    return this.#hosts.has(id) || this.#roster.members.has(id);
  }

  /** Members and removed hosts. */
  list(): readonly Member[] {
    const cards = [...this.#view.byName.values()].filter(({ name }) => this.keyOf(name) !== null);
    const gone = [...this.#roster.removed].filter(([id]) => !this.isMember(id));
    return [
      ...cards.map((card) => this.#describe(card)),
      ...gone.map(([id, { name, by }]) => ({
        name,
        id,
        fingerprint: formatFingerprint(fromHex(id)),
        isMember: false,
        letInBy: null,
        newSinceMs: null,
        removedBy: by,
      })),
    ];
  }

  #describe({ id, name, letInBy }: Card): Member {
    const isEstablished =
      id === this.#self.id || this.#roster.members.has(id) || this.#ownGuests.has(id);
    return {
      name,
      id,
      fingerprint: formatFingerprint(fromHex(id)),
      isMember: true,
      letInBy: letInBy === UNKNOWN_PEER ? null : letInBy,
      newSinceMs: isEstablished ? null : (this.#hosts.get(id)?.seenMs ?? null),
      removedBy: null,
    };
  }

  /** The newest one, as text; null: it is still that with which the network began. */
  password(): string | null {
    const { secret, author } = this.#roster;
    const isUsers = this.#password.secret === null && equalBytes(secret, secretOf(this.#password));
    if (author === '' || isUsers) return null;
    return formatNetworkPassword(this.door, secret);
  }

  passwordForOriginals(): Uint8Array {
    const password = this.password();
    return password === null ? this.#password.text : utf8(password);
  }

  /** The password is the newest one, or one that it has replaced. */
  knows(password: NetworkPassword): boolean {
    const { tag } = firstRoster(secretOf(password));
    const isKnown = this.#roster.tag === tag || this.#roster.replaced.has(tag);
    return isKnown && equalBytes(password.psk, this.door);
  }

  /** @param id of a roster. @returns whether its host knows nothing but a former password. */
  isOutdated(id: string): boolean {
    return [...this.#roster.replaced.keys()].some((tag) => firstIdOf(tag) === id);
  }

  /** Stays the same, also after a restart, until the password changes. */
  get passwordId(): string {
    return this.#roster.alias;
  }

  /** The host has proved its key in an exchange by a token of this host. */
  admit(name: PeerName, publicKey: Uint8Array): void {
    const card = makeCard(name, publicKey, this.#self.name);
    for (const id of this.#ownGuests) if (!this.isMember(id)) this.#ownGuests.delete(id);
    this.#ownGuests.add(card.id);
    this.#admit(card);
    // A copy of this machine has our name until it starts.
    this.keepName();
    this.onChanged();
  }

  /**
   * Writes a roster without these hosts, which don't get it. Its secret is the new password.
   * @param back removed hosts that are members again
   */
  remove(names: readonly PeerName[], back: readonly PeerName[] = []): Change {
    const { byName } = this.#view;
    const number = this.#roster.number + 1;
    const removed = new Map(this.#roster.removed);
    const members = new Map<string, PeerName>();
    for (const [id, name] of this.#names()) {
      // Where a name has several keys, only one of them goes on.
      const isChosen = !this.#hosts.has(id) || byName.get(name)?.id === id;
      if (id === this.#self.id) members.set(id, name);
      else if (names.includes(name)) removed.set(id, { name, by: this.#self.name, number });
      else if (isChosen) members.set(id, name);
    }
    for (const [id, { name }] of removed) if (back.includes(name)) members.set(id, name);
    for (const id of members.keys()) removed.delete(id);
    const secret = this.#deps.random.bytes(NETWORK_SECRET_BYTES);
    this.#write({ number, secret, members, removed, replaced: replacedBy(this.#roster) });
    this.#written = this.#roster.alias;
    this.onChanged();
    return this.change() as Change;
  }

  /** Changes the password. */
  rotate(): Change {
    return this.remove([]);
  }

  /** Puts those on the list that came a day ago. The password stays. */
  listNewcomers(): void {
    const { number, members, removed, secret } = this.#roster;
    const untilMs = this.#deps.wallMs() - PROBATION_MS;
    const due = [...this.#hosts.values()].filter(
      ({ card, seenMs }) => !members.has(card.id) && seenMs <= untilMs,
    );
    if (due.length === 0) return;
    const listed = due.map(({ card }) => [card.id, card.name] as const);
    const all = new Map([...members, ...listed, [this.#self.id, this.#self.name]]);
    const left = new Map([...removed].filter(([id]) => !all.has(id)));
    const replaced = replacedBy(this.#roster);
    this.#write({ number: number + 1, secret, members: all, removed: left, replaced });
    this.onChanged();
  }

  /** The last change that this host has made since it started; null: none. */
  change(): Change | null {
    const alias = this.#written;
    if (alias === null) return null;
    const others = [...this.#view.byName.values()].filter(({ id }) => id !== this.#self.id);
    const hasHeard = ({ id }: Card): boolean => {
      const follows = this.#hosts.get(id)?.vote?.follows ?? [];
      return follows.includes(alias) || follows[0] === this.#roster.alias;
    };
    return {
      heard: others.filter(hasHeard).map(({ name }) => name),
      awaited: others.filter((card) => !hasHeard(card)).map(({ name }) => name),
    };
  }

  state(): MembersState {
    return {
      version: 1,
      roster: toHex(this.#roster.bytes),
      hosts: [...this.#hosts.values()].map((host) => ({
        record: hostToHex(host),
        seenMs: host.seenMs,
        since: this.#known.get(host.card.id) ?? this.#roster.number,
      })),
      ownGuests: [...this.#ownGuests],
    };
  }

  /** What this host knows. Equal digests: there is nothing to exchange. */
  digest(): Uint8Array {
    return this.#view.digest;
  }

  /** What we say of ourselves to a host that may not know us. */
  get own(): HostRecord {
    const mark = markOf(this.#roster.secret, this.#self.id);
    return { card: this.#self, mark, vote: this.#hosts.get(this.#self.id)?.vote ?? null };
  }

  /** Of all members, with marks for hosts that know the secret but not the roster. */
  cards(): readonly HostRecord[] {
    const { secret } = this.#roster;
    return [...this.#hosts.values()].map(({ card }) => ({
      card,
      mark: markOf(secret, card.id),
      vote: null,
    }));
  }

  /** @param host that has proved its key. @returns null: it may come in. */
  refusalOf({ card: { id }, mark }: HostRecord): Refusal | null {
    if (this.isMember(id) || mark === markOf(this.#roster.secret, id)) return null;
    return this.#roster.removed.has(id) ? 'removed' : 'new-password';
  }

  /** A session with it begins. */
  welcome(host: HostRecord): void {
    const { card } = host;
    const holder = this.#view.byName.get(card.name);
    if (holder?.id === card.id || this.refusalOf(host) !== null) return;
    this.#admit({ ...card, turn: Math.max(card.turn, turnAfter(holder?.turn ?? -1)) });
    // If the host with the other key were there, it would have kept its name.
    this.releaseName(card.name);
    this.onChanged();
  }

  /** An original has proved the password: the host has gone back to it, and signs nothing now. */
  welcomeOriginal(name: PeerName): void {
    if (this.keyOf(name) === null || name === this.#self.name) return;
    const { turn } = this.#view.byName.get(name) as Card;
    this.#admit(makeCard(name, NO_HOST_KEY, UNKNOWN_PEER, turnAfter(turn)));
    this.releaseName(name);
    this.onChanged();
  }

  /** For hosts to compare. It is no secret. */
  get rosterId(): string {
    return this.#roster.id;
  }

  /** What a member lacks. @param known id of the one that it follows */
  rosterBeyond(known: string): Uint8Array | null {
    return this.#roster.id === known || this.#roster.author === '' ? null : this.#roster.bytes;
  }

  /** All that are in, by id. */
  hosts(): ReadonlyMap<string, KnownHost> {
    return this.#hosts;
  }

  /** Those whose votes another host needs to decide between its roster and ours. */
  jury(): readonly HostRecord[] {
    const others = [...this.#hosts.values()].filter(
      ({ card, vote }) => card.id !== this.#self.id && vote !== null && isFor(vote, this.#roster),
    );
    return others.sort((a, b) => (a.card.id < b.card.id ? -1 : 1)).slice(0, JURY);
  }

  /**
   * Takes what another host knows. Each vote that is new takes a check of its signature.
   * @param from null: the marks are enough
   * @throws {DecodeError}
   */
  learn({ roster, hosts }: MembersNews, from: HostRecord | null): void {
    const before = this.digest();
    try {
      const records = (from === null ? hosts : [...hosts, from]).map((host) => this.#check(host));
      if (roster !== null) this.#judge(readRoster(roster, this.#deps.isSigned), records);
      if (from !== null && this.refusalOf(from) !== null) return;
      // The other end of a session becomes known once that begins.
      const isNews = ({ card }: HostRecord): boolean =>
        card.id !== from?.card.id || this.isMember(card.id);
      for (const record of records.filter(isNews)) this.#add(record);
    } finally {
      // What came before an error counts.
      if (!equalBytes(before, this.digest())) this.onChanged();
    }
  }

  /** @returns without its vote, if we have that, or it is forged */
  #check(host: HostRecord): HostRecord {
    const { card, vote } = host;
    const known = this.#hosts.get(card.id)?.vote?.version ?? 0;
    if (vote === null) return host;
    const isNews = vote.version > known && isVoteOf(card, vote, this.#deps.isSigned ?? isSignedBy);
    return isNews ? host : { ...host, vote: null };
  }

  #judge(theirs: Roster, records: readonly HostRecord[]): void {
    const mine = this.#roster;
    const isFirst = mine.author === '';
    if (theirs.id === mine.id || replaces(mine, theirs) || theirs.removed.has(this.#self.id))
      return;
    if (!isFirst && theirs.number > mine.number + MAX_NUMBER_STEP) return;
    if (replaces(theirs, mine) && !mine.removed.has(theirs.author)) this.#follow(theirs);
    else {
      const first = this.#isAhead(theirs, records) ? theirs : mine;
      const second = first === mine ? theirs : mine;
      // A host that the first one has removed may have written the other one.
      if (first.members.has(second.author)) this.#write(joinRosters(first, second));
      else if (first === theirs) this.#follow(theirs);
    }
  }

  /**
   * Whether more hosts follow this roster than ours, as neither replaces the other. Hosts that we
   * have known since the last roster that both replace have a vote: new keys of a thief have none.
   */
  #isAhead(theirs: Roster, records: readonly HostRecord[]): boolean {
    const mine = this.#roster;
    const votes = new Map<string, Vote>();
    for (const { card, vote } of [...this.#hosts.values(), ...records]) {
      const isNamed = [mine, theirs].some(
        ({ members, removed }) => members.has(card.id) || removed.has(card.id),
      );
      if (vote !== null && isNamed) votes.set(card.id, vote);
    }
    const common = commonNumber(mine, theirs);
    const since = (id: string): number => this.#known.get(id) ?? Number.POSITIVE_INFINITY;
    const old = [...votes].filter(([id]) => since(id) <= common);
    const jury = (old.length > 0 ? old : [...votes])
      .filter(([, vote]) => isFor(vote, mine) !== isFor(vote, theirs))
      .sort(([a], [b]) => (a < b ? -1 : 1))
      .slice(0, JURY);
    const lead = jury.reduce((sum, [, vote]) => sum + (isFor(vote, theirs) ? 1 : -1), 0);
    if (lead !== 0) return lead > 0;
    const [eldest] = jury.sort(([a], [b]) => since(a) - since(b) || (a < b ? -1 : 1));
    return eldest === undefined ? theirs.id < mine.id : isFor(eldest[1], theirs);
  }

  #write(content: RosterContent): void {
    this.#follow(writeRoster(content, this.#self.name, this.hostKey));
  }

  #follow(roster: Roster): void {
    const { number } = this.#roster;
    const guests = [...this.#ownGuests].flatMap((id) => this.#hosts.get(id)?.card ?? []);
    const own = this.#hosts.get(this.#self.id)?.vote ?? null;
    this.#roster = roster;
    this.#cachedView = null;
    for (const [id, host] of this.#hosts) {
      if (roster.members.has(id)) {
        if (host.mark !== '') this.#hosts.set(id, { ...host, mark: '' });
      } else if (host.mark !== markOf(roster.secret, id)) this.#hosts.delete(id);
    }
    for (const card of guests) {
      // The author hasn't heard of our guest yet, unless it has removed it.
      const isLost = roster.removed.has(card.id) || !reachesBackTo(number, roster.removed);
      if (!this.isMember(card.id) && !isLost) this.#admit(card);
    }
    this.keyChanges++;
    this.#vote(own);
  }

  /** Says which roster we follow. @param last what we have said */
  #vote(last: Vote | null): void {
    const before = last?.follows ?? [];
    const follows = [...new Set([this.#roster.alias, ...before])].slice(0, MAX_FOLLOWED);
    const next = { version: (last?.version ?? 0) + 1, follows };
    const isSame = last !== null && follows.join() === before.join();
    const vote = isSame ? last : signVote(this.hostKey, this.#self.id, next);
    this.#put({ ...this.own, vote }, this.#deps.wallMs());
  }

  #admit(card: Card): void {
    this.#add({ card, mark: markOf(this.#roster.secret, card.id), vote: null });
  }

  #add({ card, mark, vote }: HostRecord, seenMs = this.#deps.wallMs()): void {
    const { id } = card;
    const known = this.#hosts.get(id);
    const isListed = this.#roster.members.has(id);
    const isIn = known !== undefined || isListed || mark === markOf(this.#roster.secret, id);
    if (!isIn || (known === undefined && this.#hosts.size >= MAX_PEERS)) return;
    const holder = this.#holders.get(card.name)?.turn ?? card.turn;
    const merged = known === undefined ? card : mergeCards(known.card, card);
    if (merged.turn > holder + MAX_TURN_STEP) return;
    if (id === this.#self.id) this.#addSelf(merged, vote);
    else {
      const isNewer = (vote?.version ?? 0) > (known?.vote?.version ?? 0);
      const newest = isNewer ? vote : (known?.vote ?? null);
      const proof = isListed ? '' : known?.mark || mark;
      this.#put({ card: merged, mark: proof, vote: newest }, known?.seenMs ?? seenMs);
    }
  }

  /** What others have of us may be newer than our disk. */
  #addSelf(card: Card, vote: Vote | null): void {
    const own = this.#hosts.get(card.id)?.vote ?? null;
    this.#self = mergeCards(this.#self, card);
    this.#put({ ...this.own, vote: own ?? vote }, this.#deps.wallMs());
    if (vote === null || own === null || vote.version <= own.version) return;
    this.#vote({ ...vote, follows: own.follows.slice(1) });
  }

  #put(record: HostRecord, seenMs: number): void {
    const { card, vote } = record;
    const { id, turn, letInBy } = card;
    const known = this.#hosts.get(id);
    const isListed = this.#roster.members.has(id);
    const digest = digest64([id, turn, letInBy, vote?.version ?? 0].join());
    if (known?.digest === digest) return;
    if (known === undefined || known.card.turn !== turn) this.keyChanges++;
    this.#hosts.set(id, { ...record, mark: isListed ? '' : record.mark, digest, seenMs });
    if (!this.#known.has(id)) this.#known.set(id, this.#roster.number + (isListed ? 0 : 1));
    if (this.#known.size > 2 * MAX_PEERS) {
      for (const one of this.#known.keys()) if (!this.isMember(one)) this.#known.delete(one);
    }
    this.#cachedView = null;
  }

  /** Of all members, also those whose card hasn't arrived yet. */
  #names(): ReadonlyMap<string, PeerName> {
    const cards = [...this.#hosts.values()].map(({ card }) => [card.id, card.name] as const);
    return new Map([...this.#roster.members, ...cards]);
  }

  get #view(): View {
    this.#cachedView ??= this.#makeView();
    return this.#cachedView;
  }

  #makeView(): View {
    const cards = new Map<string, Card>();
    let sum = 0n;
    for (const [id, { card, digest }] of this.#hosts) {
      cards.set(id, card);
      sum ^= digest;
    }
    const hash = createHash('sha256').update(`${this.#roster.id} ${sum}`).digest();
    const keys = chooseKeys(cards, this.#self, this.#holders);
    this.#holders = keys.byName;
    return { ...keys, digest: new Uint8Array(hash.subarray(0, MEMBERS_DIGEST_BYTES)) };
  }
}

const turnAfter = (turn: number): number => Math.min(turn + 1, MAX_TURN);

/** A password that a user made has no secret but itself, and the door is as hard to guess. */
const secretOf = ({ secret, psk: door }: NetworkPassword): Uint8Array =>
  secret ??
  new Uint8Array(createHash('sha256').update('weave-net first secret').update(door).digest());
