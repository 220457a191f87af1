/**
 * Keeps the lists of members of neighbours in step, and decides which peers may have a session. A
 * state machine: its owner passes messages and time in, and calls `settle` after each input.
 *
 *   meeting   Each end says who it is and what it knows. An end that accepts the other one tells it
 *             what it lacks; once it has heard the same from it, the session begins.
 *
 *                 ask ──><── ask    tell ──><── tell
 *
 *             A host that was off for long refuses members that it doesn't know yet. It still reads
 *             what they tell, and accepts them if they are listed there.
 *             If both follow different rosters, they first tell each other who follows theirs.
 *   member    A host announces changes by a digest, and which roster it follows. Neighbours with
 *             another digest ask.
 *
 * A roster contains the password. So it is told to members only, and never passes a relay.
 */
import { toHex } from '../../core/bytes.js';
import type { Timeout } from '../../core/clock.js';
import { DecodeError } from '../../core/errors.js';
import type { PeerName } from '../../core/peer-name.js';
import { TokenBucket } from '../../core/rate-limit.js';
import { type Card, type HostRecord, makeCard } from './card.js';
import type { Members } from './members.js';
import {
  type Ask,
  decodeMessage,
  encodeMessage,
  isUnknownMessage,
  MAX_VOTES,
  type MembersMessage,
  partOf,
  partsOf,
  placeOf,
  type Refusal,
  type Tell,
} from './messages.js';

const MEETING_MS = 5_000;
/** For an answer; then another neighbour is asked. */
const ANSWER_MS = 1_000;
/** Until a neighbour is asked again that had nothing new, or gave no answer. */
const RETRY_MS = 30_000;
/** Between two digests, while much changes. */
const DIGEST_PAUSE_MS = 200;
/** The first member by name puts newcomers on the list. */
const LIST_MS = 3600_000;
/** Questions to one neighbour, and answers for it. */
const PACE = { capacity: 20, refillMs: 50 };
/** Between two turns that we take, because another member has a card with our name. */
const TURN_PAUSE_MS = 2_000;
/** By then a host has taken its next turn, if it is there, and everybody knows. */
const DEFENCE_MS = 5_000;

/** Key in the feature map: the digest of what the host knew of members when the call began. */
export const MEMBERS_FEATURE = 'Members';

/** Why there is no session. `silent`: the other end didn't answer in time. */
export interface Rejection {
  readonly reason: Refusal | 'silent';
  /** The other end refuses us. */
  readonly byPeer: boolean;
}

export interface MembersExchangeDeps {
  readonly members: Members;
  readonly send: (connId: number, payload: Uint8Array) => void;
  /** After a meeting, and when a neighbour is no longer a member. @param rejection null: go on */
  readonly onDecided: (connId: number, rejection: Rejection | null, nowMs: number) => void;
  /** `members` has changed. */
  readonly onChanged: (nowMs: number) => void;
  readonly isReachable: (name: PeerName) => boolean;
}

interface Neighbour {
  readonly connId: number;
  /** Name and key have been proved. */
  self: HostRecord;
  /** null: it is over. */
  meeting: Meeting | null;
  /** What it knows, and what it was told that we know. */
  digest: string;
  toldDigest: string;
  /** Version of our vote that it was told. */
  toldVote: number;
  /** When it was last asked, and the digest for which it had nothing more to tell. */
  askedMs: number;
  settledDigest: string;
  /** Where its last answer has ended, see `Ask.after`. */
  after: number;
  readonly questions: TokenBucket;
  readonly answers: TokenBucket;
}

interface Meeting {
  /** Infinity: it has gone well, and the session may begin. */
  endMs: number;
  ask: Ask | null;
  hasTold: boolean;
  hasHeard: boolean;
  /** The other end has refused us, before it heard what we know. */
  isRefused: boolean;
}

export class MembersExchange {
  readonly #deps: MembersExchangeDeps;
  /** BOUNDED by the sessions. */
  readonly #neighbours = new Map<number, Neighbour>();
  #hasChanged = false;
  /** There was input since the last `settle`. */
  #isDue = false;
  /** Whose answer is awaited. */
  #asked: Neighbour | null = null;
  #digestAtMs = Number.POSITIVE_INFINITY;
  #lastDigestMs = Number.NEGATIVE_INFINITY;
  #listAtMs = Number.NEGATIVE_INFINITY;
  /** When we take our next turn; Infinity: nobody else claims our name. */
  #claimAtMs = Number.POSITIVE_INFINITY;
  #isNameDisputed = false;
  /** Keys that another one may replace, and when. BOUNDED by the members. */
  #challenges = new Map<PeerName, { readonly holder: Card; readonly endMs: number }>();
  #nextMs = Number.POSITIVE_INFINITY;

  constructor(deps: MembersExchangeDeps) {
    this.#deps = deps;
  }

  /** `members` has changed. */
  noteChanged(): void {
    this.#hasChanged = true;
    this.#isDue = true;
  }

  /**
   * The other end of a new session has proved its key.
   * @param digests what each end has announced in the handshake; both ends compare the same two
   * @returns whether both know the same, so the session may begin. Otherwise `onDecided` follows.
   */
  meet(
    connId: number,
    host: { readonly name: PeerName; readonly publicKey: Uint8Array },
    digests: { readonly own: string; readonly theirs: string },
    nowMs: number,
  ): boolean {
    const card = makeCard(host.name, host.publicKey);
    const isEqual = digests.own === digests.theirs && this.#deps.members.isMember(card.id);
    const neighbour: Neighbour = {
      connId,
      self: { card, mark: '', vote: null },
      meeting: {
        endMs: isEqual ? Number.POSITIVE_INFINITY : nowMs + MEETING_MS,
        ask: null,
        hasTold: false,
        hasHeard: false,
        isRefused: false,
      },
      digest: digests.theirs,
      toldDigest: digests.own,
      askedMs: nowMs,
      settledDigest: '',
      after: 0,
      toldVote: 0,
      questions: new TokenBucket(PACE, nowMs),
      answers: new TokenBucket(PACE, nowMs),
    };
    this.#neighbours.set(connId, neighbour);
    this.#isDue = true;
    if (!isEqual) this.#ask(neighbour, nowMs);
    return isEqual;
  }

  /** The session begins, so the neighbour is a member from now on. */
  welcome(connId: number, nowMs: number): void {
    const neighbour = this.#neighbours.get(connId);
    if (neighbour === undefined) return;
    neighbour.meeting = null;
    this.#deps.members.welcome(neighbour.self);
    // We may have learnt something during the handshake.
    if (neighbour.toldDigest !== toHex(this.#deps.members.digest())) {
      this.#digestAtMs = Math.min(this.#digestAtMs, nowMs + DIGEST_PAUSE_MS);
    }
    this.#isDue = true;
  }

  forget(connId: number): void {
    if (this.#asked?.connId === connId) this.#asked = null;
    this.#isDue = true;
    this.#neighbours.delete(connId);
  }

  /** @throws {DecodeError} the session must end */
  handleMessage(connId: number, payload: Uint8Array, nowMs: number): void {
    const neighbour = this.#neighbours.get(connId);
    if (neighbour === undefined || isUnknownMessage(payload)) return;
    this.#isDue = true;
    const message = decodeMessage(payload);
    const { meeting } = neighbour;
    if (meeting === null) this.#handleNews(neighbour, message, nowMs);
    else this.#handleMeeting(neighbour, meeting, message, nowMs);
  }

  /** Sends what is due. To be called after each input, and when `nextTimeout` says so. */
  settle(nowMs: number): void {
    if (!this.#isDue && nowMs < this.#nextMs) return;
    this.#isDue = false;
    for (const { connId, meeting } of [...this.#neighbours.values()]) {
      if (meeting === null || nowMs < meeting.endMs) continue;
      this.#deps.onDecided(connId, { reason: 'silent', byPeer: true }, nowMs);
    }
    if (nowMs >= this.#listAtMs) {
      this.#listAtMs = nowMs + LIST_MS;
      if (this.#isFirst()) this.#deps.members.listNewcomers();
    }
    this.#review(nowMs);
    const { members } = this.#deps;
    if (members.isChallenged) this.#keepName(nowMs);
    else this.#claimAtMs = Number.POSITIVE_INFINITY;
    this.#judgeChallenges(nowMs);
    if (this.#hasChanged) this.#handleChanged(nowMs);
    if (nowMs >= this.#digestAtMs) this.#sendDigests(nowMs);
    this.#askNext(nowMs);
    const challengeMs = [...this.#challenges.values()].map(({ endMs }) => endMs);
    const ownMs = Math.min(this.#digestAtMs, this.#listAtMs, this.#claimAtMs, ...challengeMs);
    this.#nextMs = Math.min(ownMs, this.#nextMeetingOrQuestionMs(nowMs));
  }

  nextTimeout(): Timeout | null {
    return this.#nextMs === Number.POSITIVE_INFINITY
      ? null
      : { atMs: this.#nextMs, reason: 'news of members' };
  }

  #handleMeeting(from: Neighbour, meeting: Meeting, message: MembersMessage, nowMs: number): void {
    if (message.kind === 'ask' && meeting.ask === null) {
      // Name and key are those that it has proved.
      const { card, mark, vote } = message.self;
      from.self = { card: { ...from.self.card, turn: card.turn }, mark, vote };
      from.digest = message.digest;
      meeting.ask = message;
    } else if (meeting.ask === null || message.kind === 'ask' || message.kind === 'digest') {
      throw new DecodeError('members-message', `unexpected message in a meeting: ${message.kind}`);
    } else if (message.kind === 'tell') {
      if (meeting.hasHeard) throw new DecodeError('members-message', 'told twice in a meeting');
      meeting.hasHeard = true;
      this.#learn(message, from);
    }

    const theirs = message.kind === 'refuse' ? message.reason : null;
    const refusal = this.#deps.members.refusalOf(from.self);
    if (refusal === null) this.#accept(from, meeting, theirs, nowMs);
    else this.#refuse(from, refusal, { theirs, isLast: meeting.hasHeard }, nowMs);
  }

  /** @param theirs the peer has just refused us */
  #accept(from: Neighbour, meeting: Meeting, theirs: Refusal | null, nowMs: number): void {
    const { onDecided } = this.#deps;
    if (!meeting.hasTold && meeting.ask !== null) this.#send(from, this.#answer(meeting.ask, from));
    meeting.hasTold = true;
    if (meeting.hasHeard) {
      meeting.endMs = Number.POSITIVE_INFINITY;
      onDecided(from.connId, null, nowMs);
    } else if (theirs !== null) {
      // What we tell it may change its mind. If not, it refuses once more.
      const isFinal = meeting.isRefused;
      meeting.isRefused = true;
      if (isFinal) onDecided(from.connId, { reason: theirs, byPeer: true }, nowMs);
    }
  }

  /** @param context.isLast the peer has told us all it knows, and is still no member */
  #refuse(
    from: Neighbour,
    refusal: Refusal,
    { theirs, isLast }: { readonly theirs: Refusal | null; readonly isLast: boolean },
    nowMs: number,
  ): void {
    if (theirs === null) this.#send(from, { kind: 'refuse', reason: refusal });
    if (theirs === null && !isLast) return;
    // Of two ends that refuse each other, the one that was removed or has the older password
    // hears so.
    const isOutdated = this.#deps.members.isOutdated(from.meeting?.ask?.roster ?? '');
    const rejection =
      theirs === null || refusal === 'removed' || (isOutdated && theirs !== 'removed')
        ? { reason: refusal, byPeer: false }
        : { reason: theirs, byPeer: true };
    this.#deps.onDecided(from.connId, rejection, nowMs);
  }

  #handleNews(from: Neighbour, message: MembersMessage, nowMs: number): void {
    const { members, onDecided } = this.#deps;
    switch (message.kind) {
      case 'digest':
        from.digest = message.digest;
        if (message.self?.card.id === from.self.card.id) {
          members.learn({ roster: null, hosts: [] }, message.self);
        }
        break;
      case 'ask':
        from.digest = message.digest;
        from.self = { ...from.self, vote: message.self.vote };
        // A host that was removed just now doesn't hear of it by the new roster.
        if (members.refusalOf(from.self) !== null || !from.answers.tryTake(nowMs)) return;
        this.#send(from, this.#answer(message, from));
        break;
      case 'tell':
        if (this.#asked !== from) return;
        this.#asked = null;
        this.#learn(message, from);
        break;
      case 'refuse':
        onDecided(from.connId, { reason: message.reason, byPeer: true }, nowMs);
    }
  }

  #learn(news: Tell, from: Neighbour): void {
    const last = from.meeting === null && news.hasMore ? news.hosts.at(-1) : undefined;
    from.after = last === undefined ? 0 : placeOf(last.card.id);
    if (!news.hasMore) from.settledDigest = from.digest;
    this.#deps.members.learn(news, from.self);
  }

  /** A key counts for a name until its host lets a turn pass. */
  #judgeChallenges(nowMs: number): void {
    const { members } = this.#deps;
    if (members.challenged.length + this.#challenges.size === 0) return;
    const before = this.#challenges;
    this.#challenges = new Map();
    for (const holder of members.challenged) {
      const { name, turn } = holder;
      const known = before.get(name);
      const isSame = known?.holder.id === holder.id && known.holder.turn === turn;
      const challenge = isSame ? known : { holder, endMs: nowMs + DEFENCE_MS };
      if (nowMs < challenge.endMs) this.#challenges.set(name, challenge);
      else {
        members.releaseName(name);
        this.#hasChanged = true;
      }
    }
  }

  /** At once the first time: the other key is mostly of an earlier installation. */
  #keepName(nowMs: number): void {
    const waitMs = this.#isNameDisputed ? TURN_PAUSE_MS : 0;
    this.#claimAtMs = Math.min(this.#claimAtMs, nowMs + waitMs);
    if (nowMs < this.#claimAtMs) return;
    this.#claimAtMs = Number.POSITIVE_INFINITY;
    this.#isNameDisputed = true;
    this.#deps.members.keepName();
  }

  /** Ends sessions with hosts that are no longer members, or were none when they began. */
  #review(nowMs: number): void {
    const { members, onDecided } = this.#deps;
    for (const neighbour of [...this.#neighbours.values()]) {
      const refusal = neighbour.meeting === null ? members.refusalOf(neighbour.self) : null;
      if (refusal === null) continue;
      this.#send(neighbour, { kind: 'refuse', reason: refusal });
      onDecided(neighbour.connId, { reason: refusal, byPeer: false }, nowMs);
    }
  }

  #handleChanged(nowMs: number): void {
    const { onChanged } = this.#deps;
    this.#hasChanged = false;
    onChanged(nowMs);
    this.#digestAtMs = Math.max(nowMs, this.#lastDigestMs + DIGEST_PAUSE_MS);
  }

  /** By name, of the members in reach. */
  #isFirst(): boolean {
    const { members, isReachable } = this.#deps;
    const { id, name: own } = members.own.card;
    const others = [...members.hosts().values()].filter(({ card }) => card.id !== id);
    return others.every(({ card: { name } }) => name > own || !isReachable(name));
  }

  #sendDigests(nowMs: number): void {
    this.#digestAtMs = Number.POSITIVE_INFINITY;
    this.#lastDigestMs = nowMs;
    const { members } = this.#deps;
    const digest = toHex(members.digest());
    const { own } = members;
    const version = own.vote?.version ?? 0;
    for (const neighbour of this.#neighbours.values()) {
      if (neighbour.meeting !== null || neighbour.toldDigest === digest) continue;
      neighbour.toldDigest = digest;
      const self = neighbour.toldVote === version ? null : own;
      neighbour.toldVote = version;
      this.#send(neighbour, { kind: 'digest', digest, self });
    }
  }

  /** One at a time: what it tells may be what the others know, too. */
  #askNext(nowMs: number): void {
    if (this.#asked !== null) {
      if (nowMs < this.#asked.askedMs + ANSWER_MS) return;
      this.#asked.settledDigest = this.#asked.digest;
      this.#asked = null;
    }
    const due = this.#differing().filter(
      (one) => nowMs >= retryAtMs(one) && one.questions.nextTokenMs(nowMs) <= nowMs,
    );
    // Who has more to tell comes first.
    const [next] = due.sort((a, b) => b.after - a.after || a.askedMs - b.askedMs);
    if (next === undefined) return;
    next.questions.tryTake(nowMs);
    this.#asked = next;
    this.#ask(next, nowMs);
  }

  #differing(): Neighbour[] {
    const own = toHex(this.#deps.members.digest());
    const neighbours = [...this.#neighbours.values()];
    return neighbours.filter(({ meeting, digest }) => meeting === null && digest !== own);
  }

  #nextMeetingOrQuestionMs(nowMs: number): number {
    const ends = [...this.#neighbours.values()].flatMap(({ meeting }) => meeting?.endMs ?? []);
    const questions =
      this.#asked === null
        ? this.#differing().map((one) => Math.max(retryAtMs(one), one.questions.nextTokenMs(nowMs)))
        : [this.#asked.askedMs + ANSWER_MS];
    return Math.min(...ends, ...questions);
  }

  #ask(to: Neighbour, nowMs: number): void {
    const { members } = this.#deps;
    const digest = toHex(members.digest());
    to.askedMs = nowMs;
    to.toldDigest = digest;
    to.toldVote = members.own.vote?.version ?? 0;
    const parts = partsOf(members.hosts());
    const { own: self, rosterId: roster } = members;
    this.#send(to, { kind: 'ask', digest, self, roster, after: to.after, parts });
  }

  #answer({ roster: known, after, parts }: Ask, to: Neighbour): Tell {
    const { members } = this.#deps;
    const roster = members.rosterBeyond(known);
    if (to.meeting !== null && roster !== null) {
      return { kind: 'tell', hasMore: true, roster, hosts: members.jury() };
    }
    const own = partsOf(members.hosts(), parts.length);
    // A host that begins a session isn't known by our word, but once it is admitted.
    const isIntroduced = to.meeting === null;
    const { id: ownId } = members.own.card;
    const differing = [...members.hosts().values()].filter(({ card: { id } }) => {
      const at = partOf(id, own.length);
      const isTold = isIntroduced || id !== ownId;
      return own[at] !== parts[at] && placeOf(id) >= after && isTold;
    });
    const sorted = differing.sort((a, b) => (a.card.id < b.card.id ? -1 : 1));
    const hosts = sorted.slice(0, MAX_VOTES);
    return { kind: 'tell', hasMore: sorted.length > hosts.length, roster, hosts };
  }

  #send({ connId }: Neighbour, message: MembersMessage): void {
    this.#deps.send(connId, encodeMessage(message));
  }
}

const retryAtMs = ({ digest, settledDigest, askedMs }: Neighbour): number =>
  digest === settledDigest ? askedMs + RETRY_MS : 0;
