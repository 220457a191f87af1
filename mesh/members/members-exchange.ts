/**
 * Synchronises membership state between neighbours, and decides which peers may have a session.
 * This is a sans-IO state machine: the owner passes in messages and the time, and calls `settle`
 * after each input. A connection has two phases.
 *
 * Admission: each side sends an `ask` message with its identity and a summary of its state. A side
 * that accepts the peer replies with a `tell` message, which contains the records that the peer
 * lacks. The session starts once a side has both sent and received a `tell`.
 *
 *     ask ──><── ask    tell ──><── tell
 *
 * A host that was offline for a long time refuses members that it does not know yet. It still
 * processes their `tell` messages, and accepts them if those contain a list that includes them. If
 * the two sides use different membership lists, they first exchange the votes for their lists.
 *
 * Established: a host announces changes by sending a digest and its vote. Neighbours whose digest
 * differs request the changes.
 *
 * A membership list contains the network password, so it is sent only to members and never relayed.
 */
import { toHex } from '../../core/bytes.js';
import type { TimerDeadline } from '../../core/clock.js';
import { DecodeError } from '../../core/errors.js';
import type { PeerName } from '../../core/peer-name.js';
import { TokenBucket } from '../../core/rate-limit.js';
import { createMemberIdentity, type MemberIdentity, type MemberRecord } from './member-identity.js';
import type { NetworkMembership } from './members.js';
import {
  computeMemberBucketDigests,
  computeMemberBucketIndex,
  decodeMembershipMessage,
  encodeMembershipMessage,
  isUnknownMembershipMessage,
  MAX_VOTES_PER_MESSAGE,
  type MembershipMessage,
  type MembershipRefusalReason,
  type MembershipRequest,
  type MembershipResponse,
  parseHostIdPrefix,
} from './messages.js';

const ADMISSION_TIMEOUT_MS = 5_000;
/** How long to wait for a response before querying another neighbour. */
const RESPONSE_TIMEOUT_MS = 1_000;
/**
 * How long to wait before querying a neighbour again after it had nothing new or did not respond.
 */
const RETRY_MS = 30_000;
/** Minimum interval between two digest announcements. */
const DIGEST_PAUSE_MS = 200;
/**
 * How often recently joined hosts are added to the signed membership list. Only one host does this:
 * the reachable member with the lowest peer name.
 */
const LIST_UPDATE_INTERVAL_MS = 3600_000;
/** Per-neighbour rate limit, applied separately to requests and responses. */
const RATE_LIMIT = { capacity: 20, refillMs: 50 };
/**
 * When another key claims this host's peer name, the host defends the name by raising its key
 * generation number. This is the minimum interval between two such increases.
 */
const GENERATION_INTERVAL_MS = 2_000;
/**
 * When another key claims a host's peer name, the host has this long to announce a higher key
 * generation number. Otherwise it loses the name.
 */
const NAME_DEFENCE_TIMEOUT_MS = 5_000;

/** The handshake feature that carries the digest of the sender's membership state. */
export const MEMBERSHIP_DIGEST_FEATURE_KEY = 'Members';

/** The reason why a session was refused. `silent` means that the peer did not respond in time. */
export interface MembershipRejection {
  readonly reason: MembershipRefusalReason | 'silent';
  /** Whether the remote peer, rather than the local host, caused the rejection. */
  readonly byPeer: boolean;
}

export interface MembershipExchangeDeps {
  readonly members: NetworkMembership;
  readonly send: (connId: number, payload: Uint8Array) => void;
  /**
   * Called when the admission exchange ends, and when a neighbour stops being a member.
   * @param rejection The reason for refusing the session, or null if the session may start.
   */
  readonly onDecided: (
    connId: number,
    rejection: MembershipRejection | null,
    nowMs: number,
  ) => void;
  /** Called after the membership state has changed. */
  readonly onChanged: (nowMs: number) => void;
  readonly isReachable: (name: PeerName) => boolean;
}

interface Neighbour {
  readonly connId: number;
  /** The neighbour's member record. The handshake has authenticated its name and key. */
  self: MemberRecord;
  /**
   * The progress of the membership check for this neighbour. It is null after the neighbour has
   * passed the check and its session has started.
   */
  admission: AdmissionExchange | null;
  /** The digest of the neighbour's membership state. */
  digest: string;
  sentDigest: string;
  /** The version of this host's membership vote that was last sent to the neighbour. */
  sentVoteVersion: number;
  /** The time at which the last request was sent to the neighbour. */
  askedMs: number;
  settledDigest: string;
  /**
   * The pagination cursor for the next request to this neighbour, or 0 to start from the beginning
   * (see `MembershipRequest.after`).
   */
  after: number;
  readonly requests: TokenBucket;
  readonly responses: TokenBucket;
}

interface AdmissionExchange {
  /** The deadline for the admission exchange, or Infinity once the exchange has succeeded. */
  endMs: number;
  ask: MembershipRequest | null;
  hasResponded: boolean;
  hasReceivedResponse: boolean;
  /**
   * Whether the peer has refused this host once already. The first refusal is not final, because
   * the peer may not have seen this host's membership state yet.
   */
  isRefused: boolean;
}

export class MembershipExchange {
  readonly #deps: MembershipExchangeDeps;
  /** Neighbours by connection ID. BOUNDED by the number of sessions. */
  readonly #neighbours = new Map<number, Neighbour>();
  #hasChanged = false;
  /**
   * Whether a message, connection event or membership change has occurred since `settle` was last
   * called.
   */
  #isDue = false;
  /** The neighbour whose response is pending, or null if there is none. */
  #asked: Neighbour | null = null;
  #digestAtMs = Number.POSITIVE_INFINITY;
  #lastDigestMs = Number.NEGATIVE_INFINITY;
  #listAtMs = Number.NEGATIVE_INFINITY;
  /**
   * The time at which this host will next raise its key generation number to defend its peer name.
   * It is Infinity if no other key claims the name.
   */
  #claimAtMs = Number.POSITIVE_INFINITY;
  #isNameDisputed = false;
  /**
   * Peer names that are disputed, because a key with a higher generation number claims them. Each
   * entry holds the currently trusted identity and the time at which it will lose the name. BOUNDED
   * by the number of members.
   */
  #challenges = new Map<PeerName, { readonly trusted: MemberIdentity; readonly endMs: number }>();
  #nextMs = Number.POSITIVE_INFINITY;

  constructor(deps: MembershipExchangeDeps) {
    this.#deps = deps;
  }

  /** Records that the membership state has changed. */
  noteChanged(): void {
    this.#hasChanged = true;
    this.#isDue = true;
  }

  /**
   * Starts the admission exchange with a peer whose key the handshake has authenticated. Returns
   * true if the peer is a member and both sides have the same state, so that the session can start
   * immediately. Otherwise, `onDecided` reports the result later.
   * @param digests The digests that the two sides announced in the handshake.
   */
  meet(
    connId: number,
    host: { readonly name: PeerName; readonly publicKey: Uint8Array },
    digests: { readonly own: string; readonly theirs: string },
    nowMs: number,
  ): boolean {
    const card = createMemberIdentity(host.name, host.publicKey);
    const isEqual = digests.own === digests.theirs && this.#deps.members.isMember(card.id);
    const neighbour: Neighbour = {
      connId,
      self: { card, mark: '', vote: null },
      admission: {
        endMs: isEqual ? Number.POSITIVE_INFINITY : nowMs + ADMISSION_TIMEOUT_MS,
        ask: null,
        hasResponded: false,
        hasReceivedResponse: false,
        isRefused: false,
      },
      digest: digests.theirs,
      sentDigest: digests.own,
      askedMs: nowMs,
      settledDigest: '',
      after: 0,
      sentVoteVersion: 0,
      requests: new TokenBucket(RATE_LIMIT, nowMs),
      responses: new TokenBucket(RATE_LIMIT, nowMs),
    };
    this.#neighbours.set(connId, neighbour);
    this.#isDue = true;
    if (!isEqual) this.#ask(neighbour, nowMs);
    return isEqual;
  }

  /** Records that the session has started, and registers the neighbour as a member. */
  welcome(connId: number, nowMs: number): void {
    const neighbour = this.#neighbours.get(connId);
    if (neighbour === undefined) return;
    neighbour.admission = null;
    this.#deps.members.welcome(neighbour.self);
    // The local membership state may have changed during the handshake.
    if (neighbour.sentDigest !== toHex(this.#deps.members.digest())) {
      this.#digestAtMs = Math.min(this.#digestAtMs, nowMs + DIGEST_PAUSE_MS);
    }
    this.#isDue = true;
  }

  forget(connId: number): void {
    if (this.#asked?.connId === connId) this.#asked = null;
    this.#isDue = true;
    this.#neighbours.delete(connId);
  }

  /**
   * Handles a membership message from a neighbour.
   * @throws {DecodeError} If the message is invalid. The caller must then close the session.
   */
  handleMessage(connId: number, payload: Uint8Array, nowMs: number): void {
    const neighbour = this.#neighbours.get(connId);
    if (neighbour === undefined || isUnknownMembershipMessage(payload)) return;
    this.#isDue = true;
    const message = decodeMembershipMessage(payload);
    const { admission } = neighbour;
    if (admission === null) this.#handleEstablished(neighbour, message, nowMs);
    else this.#handleAdmission(neighbour, admission, message, nowMs);
  }

  /**
   * Runs expired timers and sends any membership messages that are due. Call this after every
   * message, connection event or membership change, and at the time that `nextTimeout` returns.
   */
  settle(nowMs: number): void {
    if (!this.#isDue && nowMs < this.#nextMs) return;
    this.#isDue = false;
    for (const { connId, admission } of [...this.#neighbours.values()]) {
      if (admission === null || nowMs < admission.endMs) continue;
      this.#deps.onDecided(connId, { reason: 'silent', byPeer: true }, nowMs);
    }
    if (nowMs >= this.#listAtMs) {
      this.#listAtMs = nowMs + LIST_UPDATE_INTERVAL_MS;
      if (this.#hasLowestName()) this.#deps.members.listRecentJoiners();
    }
    this.#closeNonMemberSessions(nowMs);
    const { members } = this.#deps;
    if (members.isChallenged) this.#keepName(nowMs);
    else this.#claimAtMs = Number.POSITIVE_INFINITY;
    this.#expireChallenges(nowMs);
    if (this.#hasChanged) this.#handleChanged(nowMs);
    if (nowMs >= this.#digestAtMs) this.#sendDigests(nowMs);
    this.#askNext(nowMs);
    const challengeMs = [...this.#challenges.values()].map(({ endMs }) => endMs);
    const timerMs = Math.min(this.#digestAtMs, this.#listAtMs, this.#claimAtMs, ...challengeMs);
    this.#nextMs = Math.min(timerMs, this.#nextAdmissionOrRequestMs(nowMs));
  }

  nextTimeout(): TimerDeadline | null {
    return this.#nextMs === Number.POSITIVE_INFINITY
      ? null
      : { atMs: this.#nextMs, reason: 'membership exchange' };
  }

  #handleAdmission(
    from: Neighbour,
    admission: AdmissionExchange,
    message: MembershipMessage,
    nowMs: number,
  ): void {
    if (message.kind === 'ask' && admission.ask === null) {
      // Keep the name and key that the handshake authenticated, and ignore those in the message.
      const { card, mark, vote } = message.self;
      from.self = { card: { ...from.self.card, turn: card.turn }, mark, vote };
      from.digest = message.digest;
      admission.ask = message;
    } else if (admission.ask === null || message.kind === 'ask' || message.kind === 'digest') {
      throw new DecodeError(
        'members-message',
        `unexpected '${message.kind}' message during the membership check`,
      );
    } else if (message.kind === 'tell') {
      if (admission.hasReceivedResponse)
        throw new DecodeError(
          'members-message',
          'the peer sent a duplicate response during the membership check',
        );
      admission.hasReceivedResponse = true;
      this.#learn(message, from);
    }

    const theirs = message.kind === 'refuse' ? message.reason : null;
    const refusal = this.#deps.members.refusalOf(from.self);
    if (refusal === null) this.#accept(from, admission, theirs, nowMs);
    else this.#refuse(from, refusal, { theirs, isLast: admission.hasReceivedResponse }, nowMs);
  }

  /**
   * Continues the membership check after this host has recognised the peer as a member.
   * @param theirs If the peer has just refused this host, the reason that it gave. Otherwise null.
   */
  #accept(
    from: Neighbour,
    admission: AdmissionExchange,
    theirs: MembershipRefusalReason | null,
    nowMs: number,
  ): void {
    const { onDecided } = this.#deps;
    if (!admission.hasResponded && admission.ask !== null)
      this.#send(from, this.#buildResponse(admission.ask, from));
    admission.hasResponded = true;
    if (admission.hasReceivedResponse) {
      admission.endMs = Number.POSITIVE_INFINITY;
      onDecided(from.connId, null, nowMs);
    } else if (theirs !== null) {
      // The peer may accept this host after it has processed the response. Only a second refusal is
      // final.
      const isFinal = admission.isRefused;
      admission.isRefused = true;
      if (isFinal) onDecided(from.connId, { reason: theirs, byPeer: true }, nowMs);
    }
  }

  /**
   * Continues the membership check when this host does not recognise the peer as a member.
   * @param context.isLast Whether the peer has already sent its membership state, so that no
   *   further message can change the result.
   */
  #refuse(
    from: Neighbour,
    refusal: MembershipRefusalReason,
    {
      theirs,
      isLast,
    }: { readonly theirs: MembershipRefusalReason | null; readonly isLast: boolean },
    nowMs: number,
  ): void {
    if (theirs === null) this.#send(from, { kind: 'refuse', reason: refusal });
    if (theirs === null && !isLast) return;
    // If both sides refuse each other, report the rejection against the side that was removed or
    // has the older network password.
    const isOutdated = this.#deps.members.isOutdated(from.admission?.ask?.roster ?? '');
    const rejection =
      theirs === null || refusal === 'removed' || (isOutdated && theirs !== 'removed')
        ? { reason: refusal, byPeer: false }
        : { reason: theirs, byPeer: true };
    this.#deps.onDecided(from.connId, rejection, nowMs);
  }

  #handleEstablished(from: Neighbour, message: MembershipMessage, nowMs: number): void {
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
        // Do not send the new membership list, which contains the new password, to a host that has
        // just been removed.
        if (members.refusalOf(from.self) !== null || !from.responses.tryTake(nowMs)) return;
        this.#send(from, this.#buildResponse(message, from));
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

  #learn(response: MembershipResponse, from: Neighbour): void {
    const last = from.admission === null && response.hasMore ? response.hosts.at(-1) : undefined;
    from.after = last === undefined ? 0 : parseHostIdPrefix(last.card.id);
    if (!response.hasMore) from.settledDigest = from.digest;
    this.#deps.members.learn(response, from.self);
  }

  /**
   * Stops trusting keys that failed to defend their peer name. When another key claims a name with
   * a higher generation number, the current owner must announce an even higher one within
   * NAME_DEFENCE_TIMEOUT_MS.
   */
  #expireChallenges(nowMs: number): void {
    const { members } = this.#deps;
    if (members.challenged.length + this.#challenges.size === 0) return;
    const before = this.#challenges;
    this.#challenges = new Map();
    for (const trusted of members.challenged) {
      const { name, turn } = trusted;
      const known = before.get(name);
      const isSame = known?.trusted.id === trusted.id && known.trusted.turn === turn;
      const challenge = isSame ? known : { trusted, endMs: nowMs + NAME_DEFENCE_TIMEOUT_MS };
      if (nowMs < challenge.endMs) this.#challenges.set(name, challenge);
      else {
        members.releaseName(name);
        this.#hasChanged = true;
      }
    }
  }

  /**
   * Defends this host's peer name against another key that claims it, by raising the local key's
   * generation number. The first increase happens immediately, because the other key usually
   * belongs to an earlier installation of this host.
   */
  #keepName(nowMs: number): void {
    const waitMs = this.#isNameDisputed ? GENERATION_INTERVAL_MS : 0;
    this.#claimAtMs = Math.min(this.#claimAtMs, nowMs + waitMs);
    if (nowMs < this.#claimAtMs) return;
    this.#claimAtMs = Number.POSITIVE_INFINITY;
    this.#isNameDisputed = true;
    this.#deps.members.keepName();
  }

  /** Closes the sessions with all neighbours that are not currently members. */
  #closeNonMemberSessions(nowMs: number): void {
    const { members, onDecided } = this.#deps;
    for (const neighbour of [...this.#neighbours.values()]) {
      const refusal = neighbour.admission === null ? members.refusalOf(neighbour.self) : null;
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

  /** Returns whether this host has the lowest peer name of all reachable members. */
  #hasLowestName(): boolean {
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
      if (neighbour.admission !== null || neighbour.sentDigest === digest) continue;
      neighbour.sentDigest = digest;
      const self = neighbour.sentVoteVersion === version ? null : own;
      neighbour.sentVoteVersion = version;
      this.#send(neighbour, { kind: 'digest', digest, self });
    }
  }

  /**
   * Queries the next neighbour whose digest differs. Only one request is pending at a time, because
   * one response may also resolve the differences with the other neighbours.
   */
  #askNext(nowMs: number): void {
    if (this.#asked !== null) {
      if (nowMs < this.#asked.askedMs + RESPONSE_TIMEOUT_MS) return;
      this.#asked.settledDigest = this.#asked.digest;
      this.#asked = null;
    }
    const due = this.#differing().filter(
      (peer) => nowMs >= retryAtMs(peer) && peer.requests.nextTokenMs(nowMs) <= nowMs,
    );
    // Prefer a neighbour whose last response was incomplete.
    const [next] = due.sort((a, b) => b.after - a.after || a.askedMs - b.askedMs);
    if (next === undefined) return;
    next.requests.tryTake(nowMs);
    this.#asked = next;
    this.#ask(next, nowMs);
  }

  #differing(): Neighbour[] {
    const own = toHex(this.#deps.members.digest());
    const neighbours = [...this.#neighbours.values()];
    return neighbours.filter(({ admission, digest }) => admission === null && digest !== own);
  }

  #nextAdmissionOrRequestMs(nowMs: number): number {
    const ends = [...this.#neighbours.values()].flatMap(({ admission }) => admission?.endMs ?? []);
    const requests =
      this.#asked === null
        ? this.#differing().map((peer) =>
            Math.max(retryAtMs(peer), peer.requests.nextTokenMs(nowMs)),
          )
        : [this.#asked.askedMs + RESPONSE_TIMEOUT_MS];
    return Math.min(...ends, ...requests);
  }

  #ask(to: Neighbour, nowMs: number): void {
    const { members } = this.#deps;
    const digest = toHex(members.digest());
    to.askedMs = nowMs;
    to.sentDigest = digest;
    to.sentVoteVersion = members.own.vote?.version ?? 0;
    const parts = computeMemberBucketDigests(members.hosts());
    const { own: self, rosterId: roster } = members;
    this.#send(to, { kind: 'ask', digest, self, roster, after: to.after, parts });
  }

  #buildResponse(
    { roster: known, after, parts }: MembershipRequest,
    to: Neighbour,
  ): MembershipResponse {
    const { members } = this.#deps;
    const roster = members.rosterBeyond(known);
    if (to.admission !== null && roster !== null) {
      return { kind: 'tell', hasMore: true, roster, hosts: members.supportingVotes() };
    }
    const own = computeMemberBucketDigests(members.hosts(), parts.length);
    // During the membership check, leave this host's own record out of the response. The peer adds
    // that record itself once it has admitted this host.
    const isIntroduced = to.admission === null;
    const { id: localId } = members.own.card;
    const differing = [...members.hosts().values()].filter(({ card: { id } }) => {
      const at = computeMemberBucketIndex(id, own.length);
      const isIncluded = isIntroduced || id !== localId;
      return own[at] !== parts[at] && parseHostIdPrefix(id) >= after && isIncluded;
    });
    const sorted = differing.sort((a, b) => (a.card.id < b.card.id ? -1 : 1));
    const hosts = sorted.slice(0, MAX_VOTES_PER_MESSAGE);
    return { kind: 'tell', hasMore: sorted.length > hosts.length, roster, hosts };
  }

  #send({ connId }: Neighbour, message: MembershipMessage): void {
    this.#deps.send(connId, encodeMembershipMessage(message));
  }
}

const retryAtMs = ({ digest, settledDigest, askedMs }: Neighbour): number =>
  digest === settledDigest ? askedMs + RETRY_MS : 0;
