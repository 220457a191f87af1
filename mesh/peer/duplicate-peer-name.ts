/**
 * One peer name, one host. Copied disks and restored backups bring up a second host with the name
 * of a living one. Who of the two keeps the name is decided before the newcomer is in anybody's
 * topology, so that the other one loses no frame:
 *
 *   newcomer ── calls ──> neighbour ── "who has this name?" ──> holder
 *            <─ "taken" ──          <─────── "I keep it" ──────
 *
 * The neighbour lets the newcomer wait meanwhile. If the holder is dead, the newcomer is the same
 * host after a restart: its old connection ends, or nobody answers in `PATIENCE_MS`. Originals ask
 * nobody. Between two of their neighbours both hosts meet their own name in the topology, and ask
 * each other by gossip, which originals pass on. If no answer comes, a host that has just started
 * gives up the name.
 *
 * The host that has run longer keeps the name; one that has found no other host yet counts as the
 * younger. The other one reports `name-lost` and takes another name.
 *
 * With a password, a claim counts for the key that has signed it: otherwise one message of any
 * member would drive a host out. A copy has the same key, but may be a thief's. So a host in the
 * network never yields to one that calls from outside, whatever that says of its age, and a host
 * that is refused yields to its copy only while it has no other neighbour. To a host with another
 * key we yield only if no neighbour lets us in, or if we are new. Which of two keys counts for a
 * name, members/members.ts says.
 */
import {
  ByteReader,
  ByteWriter,
  concatBytes,
  equalBytes,
  fromUtf8,
  utf8,
} from '../../core/bytes.js';
import type { Timeout } from '../../core/clock.js';
import { type HostKey, isSignedBy, SIGNATURE_BYTES } from '../../core/crypto/host-key.js';
import { DecodeError } from '../../core/errors.js';
import { formatPeerName, type PeerName } from '../../core/peer-name.js';
import { TokenBucket } from '../../core/rate-limit.js';
import { clip } from '../../core/text.js';
import { SurrogateChannel, type SurrogateData } from '../gossip/surrogate-channel.js';
import type { AnyChannel, GossipSender } from '../gossip-channel.js';
import { MAX_NICKNAME_LENGTH } from '../topology/topology-codec.js';

/** Key in the feature map: how long the router has run, as `seniorityMs`. */
export const SENIORITY_FEATURE = 'Seniority';
const NAMES_CHANNEL = 'peer-names';
const PROOF_LABEL = 'weave-net 3 name';
const NO_PROOF = new Uint8Array(SIGNATURE_BYTES);
/** Longer than a busy holder takes to answer, and than a slow network to bring it. */
export const PATIENCE_MS = 2_000;
/** While its neighbours may still have a dead router in their topology. */
const GONE_MEMORY_MS = 10_000;
/**
 * How long we stand by an answer. The other host may have acted on it, and what both say of their
 * age changes when they find the first neighbour.
 */
const VERDICT_MS = 5_000;
const MAX_REMEMBERED = 256;
/** Claims to our name that are answered: signatures take a fraction of a millisecond. */
const CLAIMS = { capacity: 50, refillMs: 20 };
/** Added once a router has exchanged data with another one: 10 years. */
const MEMBER_MS = 10 * 365 * 86_400_000;
/** Originals don't say how long they have run. */
const ORIGINAL_SENIORITY_MS = 10 * 60_000;
/** Hosts that started within this time of each other: the lower UID keeps the name. */
const TIE_MS = 2_000;
/** Between two questions by gossip. */
const ASK_PAUSE_MS = 1_000;
/** After this time a rival that goes on without an answer will give none. */
const SILENT_MS = 5_000;
/** Other neighbours let us in by then, if they want to. */
const ALONE_MS = 5_000;
/** Both are called again by then, if only one of them can be connected at a time. */
const QUIET_MS = 120_000;

/** A run of a router, and how long it has lasted. */
export interface Claim {
  readonly name: PeerName;
  readonly uid: bigint;
  /** null: an original. */
  readonly seniorityMs: number | null;
}

/** The other host, as far as it is known. */
export interface NameHolder {
  readonly nickname: string;
  /** `ip:port`; empty: unknown. */
  readonly address: string;
}

/** `question`: who else has this name? `kept`: its holder goes on, `released`: it doesn't. */
const KINDS = ['question', 'kept', 'released'] as const;

export interface NameMessage extends Claim {
  readonly kind: (typeof KINDS)[number];
  /** UID of the host to which it is said; 0 in a question: not known yet. */
  readonly about: bigint;
  /** Signature of the host that makes the claim, over all before it. */
  readonly proof: Uint8Array;
  readonly nickname: string;
}

/** `kind u8 ‖ name u48 ‖ uid u64 ‖ seniority u64 ‖ about u64 ‖ proof 64 ‖ nickname`. */
export function encodeNameMessage(message: NameMessage): Uint8Array {
  return concatBytes(encodeClaim(message), message.proof, utf8(message.nickname));
}

type SignedClaim = Omit<NameMessage, 'proof' | 'nickname'>;

function encodeClaim({ kind, name, uid, seniorityMs, about }: SignedClaim): Uint8Array {
  const writer = new ByteWriter(31).u8(KINDS.indexOf(kind)).u48be(name).u64be(uid);
  return writer
    .u64be(BigInt(seniorityMs ?? ORIGINAL_SENIORITY_MS))
    .u64be(about)
    .finish();
}

/** @throws {DecodeError} */
export function decodeNameMessage(payload: Uint8Array): NameMessage {
  const reader = new ByteReader(payload);
  const code = reader.u8();
  const kind = KINDS[code];
  if (kind === undefined) {
    throw new DecodeError('name-message', `unknown message ${code} about a peer name`);
  }
  const name = reader.u48be() as PeerName;
  const uid = reader.u64be();
  const seniorityMs = Number(reader.u64be());
  const about = reader.u64be();
  const proof = reader.bytes(SIGNATURE_BYTES).slice();
  const nickname = clip(fromUtf8(reader.rest()), MAX_NICKNAME_LENGTH);
  return { kind, name, uid, seniorityMs, about, proof, nickname };
}

/**
 * What a neighbour tells the newcomer.
 * @param address of the holder, as the neighbour knows it; empty: unknown
 * @param answer as the holder gave it
 */
export function encodeRefusal(address: string, answer: Uint8Array): Uint8Array {
  const bytes = utf8(address).subarray(0, 255);
  return concatBytes(Uint8Array.of(bytes.length), bytes, answer);
}

/** @returns null if the text is no number, or absent: an original. */
export const parseSeniority = (feature: string | undefined): number | null =>
  feature !== undefined && /^\d{1,15}$/.test(feature) ? Number(feature) : null;

/** @returns whether the first of two hosts with one name gives it up. */
function yieldsTo(own: Claim, other: Claim): boolean {
  const ours = own.seniorityMs ?? ORIGINAL_SENIORITY_MS;
  const theirs = other.seniorityMs ?? ORIGINAL_SENIORITY_MS;
  return Math.abs(ours - theirs) > TIE_MS ? ours < theirs : own.uid > other.uid;
}

export interface NameClaimsOptions {
  readonly name: PeerName;
  readonly nickname: string;
}

export interface NameClaimsModules {
  /** null: no password, so claims need no proof. */
  readonly hostKey: HostKey | null;
  readonly uid: () => bigint;
  /** Of the host that has a name; null: it has none, or isn't known yet. */
  readonly keyOf: (name: PeerName) => Uint8Array | null;
  /** Nobody has known us by our key before this run. */
  readonly isNew: () => boolean;
  /** We exchange data with no other host. */
  readonly isAlone: () => boolean;
  /** No neighbour of ours asks who has a name before it lets a newcomer in. */
  readonly knowsOnlyOriginals: () => boolean;
  /** @param kept what the holder of the name answered about a newcomer; null: let it in. */
  readonly onAnswer: (uid: bigint, kept: Uint8Array | null) => void;
  /** Another host keeps our name. */
  readonly onLost: (holder: NameHolder) => void;
}

export class NameClaims implements AnyChannel {
  readonly name = NAMES_CHANNEL;
  /** Set by the owner of this channel. */
  sender: GossipSender | null = null;
  readonly #options: NameClaimsOptions;
  readonly #modules: NameClaimsModules;
  /** So that questions do not circulate. */
  readonly #relay = new SurrogateChannel(NAMES_CHANNEL);
  /** Newcomers by UID, and until when they wait. BOUNDED by the sessions in the handshake. */
  readonly #asked = new Map<bigint, number>();
  /** Runs that have ended, by UID, and when; oldest first. BOUNDED by MAX_REMEMBERED. */
  readonly #gone = new Map<bigint, number>();
  /** Rivals that have heard that we keep the name, by UID, and when. BOUNDED by MAX_REMEMBERED. */
  readonly #beaten = new Map<bigint, number>();
  readonly #claims = new TokenBucket(CLAIMS, 0);
  #startedMs = 0;
  #isMember = false;
  #askedMs = Number.NEGATIVE_INFINITY;
  /** When the first neighbour refused us without proof; null: one has let us in since. */
  #refusedMs: number | null = null;
  /** Another host has written entries of ours, long after our start. */
  readonly #rival = { sinceMs: 0, lastMs: Number.NEGATIVE_INFINITY };

  constructor(options: NameClaimsOptions, modules: NameClaimsModules) {
    this.#options = options;
    this.#modules = modules;
  }

  /** Also when this machine turns out to be a copy. */
  start(nowMs: number): void {
    this.#startedMs = nowMs;
    this.#isMember = false;
  }

  /** Data flows between us and another host. */
  noteMember(): void {
    this.#isMember = true;
    this.#refusedMs = null;
  }

  own(nowMs: number): Claim & { readonly seniorityMs: number } {
    const seniorityMs = Math.floor(nowMs - this.#startedMs) + (this.#isMember ? MEMBER_MS : 0);
    return { name: this.#options.name, uid: this.#modules.uid(), seniorityMs };
  }

  /** For the feature map. */
  introduce(nowMs: number): Record<string, string> {
    return { [SENIORITY_FEATURE]: `${this.own(nowMs).seniorityMs}` };
  }

  /** The router with this UID has ended. */
  noteGone(uid: bigint, nowMs: number): void {
    remember(this.#gone, uid, nowMs);
  }

  isGone(uid: bigint, nowMs: number): boolean {
    return isFresh(this.#gone, uid, nowMs, GONE_MEMORY_MS);
  }

  /**
   * Asks the holder of the name whether a newcomer may have it.
   * @returns false if no route leads to the holder any more.
   */
  ask(newcomer: Claim & Pick<NameHolder, 'nickname'>, nowMs: number): boolean {
    const { uid } = newcomer;
    if (this.#asked.has(uid)) return true;
    const question = encodeNameMessage({
      ...newcomer,
      kind: 'question',
      about: 0n,
      proof: NO_PROOF,
    });
    if (this.sender?.unicast(newcomer.name, question) !== true) return false;
    this.#asked.set(uid, nowMs + PATIENCE_MS);
    return true;
  }

  /** @returns UIDs of newcomers for which no answer came in time. */
  takeUnanswered(nowMs: number): bigint[] {
    const due = [...this.#asked].filter(([, untilMs]) => nowMs >= untilMs).map(([uid]) => uid);
    for (const uid of due) this.#asked.delete(uid);
    return due;
  }

  /** The newcomer no longer waits. */
  forget(uid: bigint): void {
    this.#asked.delete(uid);
  }

  nextTimeout(): Timeout | null {
    const atMs = Math.min(...this.#asked.values());
    return atMs === Number.POSITIVE_INFINITY ? null : { atMs, reason: 'owner of a peer name' };
  }

  /**
   * Another host may have our name. After a start it is our last run that is still in the topology:
   * neighbours have asked before they let us in, unless they are originals.
   */
  isInDoubt(hasOriginals: boolean, nowMs: number): boolean {
    const isStart = this.#askedMs - this.#startedMs < GONE_MEMORY_MS;
    return nowMs - this.#askedMs < PATIENCE_MS && (hasOriginals || !isStart);
  }

  /** The topology had an entry with our name that is not ours: of our last run, or another host. */
  handleRival({ uid, nickname }: { uid: bigint; nickname: string }, nowMs: number): void {
    this.#ask(nowMs);
    if (nowMs - this.#startedMs < GONE_MEMORY_MS) return;
    if (nowMs - this.#rival.lastMs > QUIET_MS) this.#rival.sinceMs = nowMs;
    this.#rival.lastMs = nowMs;
    // Other neighbours have asked us before they let it in, so any member may have made it up.
    if (!this.#modules.knowsOnlyOriginals()) return;
    // It doesn't answer: an original, or one that has its turns at the same neighbour as we.
    const isYoung = nowMs - this.#startedMs < ORIGINAL_SENIORITY_MS;
    const patienceMs = this.#modules.uid() > uid ? SILENT_MS : 3 * SILENT_MS;
    if (isYoung && nowMs - this.#rival.sinceMs >= patienceMs) {
      this.#modules.onLost({ nickname, address: '' });
    }
  }

  /** One sentence while another host uses our name and can't be asked. */
  warnings(nowMs: number): string[] {
    if (this.#disputeMs(nowMs) < 3 * SILENT_MS) return [];
    const name = formatPeerName(this.#options.name);
    return [
      `another host has the same peer name as this one, ${name}, so both lose connections; if it ` +
        'runs Weave Net 2, restart it with another --name',
    ];
  }

  /** How long another host has used our name. */
  #disputeMs(nowMs: number): number {
    const { sinceMs, lastMs } = this.#rival;
    return nowMs - lastMs > QUIET_MS ? 0 : lastMs - sinceMs;
  }

  #ask(nowMs: number): void {
    if (nowMs - this.#askedMs < ASK_PAUSE_MS) return;
    this.#askedMs = nowMs;
    this.#spread(this.#say('question', 0n, nowMs), nowMs);
  }

  onGossip(payload: Uint8Array, sender: PeerName, nowMs: number): SurrogateData | null {
    const message = decodeNameMessage(payload);
    const news = this.#relay.onGossip(payload, sender, nowMs);
    if (news === null || message.name !== this.#options.name) return news;
    const own = this.own(nowMs);
    if (message.uid === own.uid || !this.#claims.tryTake(nowMs)) return news;
    // A question may be from our last run, which has ended since: only who answers us is alive.
    if (message.kind === 'question') {
      if (this.#keeps(own, message, nowMs)) {
        this.#spread(this.#say('kept', message.uid, nowMs), nowMs);
      } else if (this.#hasOurKey(message)) this.#ask(nowMs);
    } else if (message.kind === 'kept' && this.#mustYield(message, nowMs)) {
      this.#modules.onLost({ nickname: message.nickname, address: '' });
    }
    return news;
  }

  /** From the neighbour of a newcomer, or the answer to such a question of ours. */
  onGossipUnicast(payload: Uint8Array, source: PeerName, nowMs: number): void {
    const message = decodeNameMessage(payload);
    if (message.kind !== 'question') {
      const key = this.#modules.keyOf(message.name);
      if (!this.#asked.has(message.about) || (key !== null && !isFrom(key, message))) return;
      this.#asked.delete(message.about);
      this.#modules.onAnswer(message.about, message.kind === 'released' ? null : payload);
      return;
    }
    if (message.name !== this.#options.name) return;
    const own = this.own(nowMs);
    const isSame = message.uid === own.uid;
    if (!isSame && !this.#claims.tryTake(nowMs)) return;
    // With a password we are a member, and the other host is outside.
    const hasKey = this.#modules.hostKey !== null;
    const isLost = !isSame && !hasKey && !this.#keeps(own, message, nowMs);
    const kind = isSame || isLost ? 'released' : 'kept';
    this.sender?.unicast(source, encodeNameMessage(this.#say(kind, message.uid, nowMs)));
    if (isLost) this.#modules.onLost({ nickname: message.nickname, address: '' });
  }

  /**
   * We and another host with our name have called each other. Both decide by the same two numbers.
   * @param session.ownSeniorityMs what we have told it; null: nothing, as an original
   */
  handleNamesake(
    peer: Claim & Pick<NameHolder, 'nickname'> & { readonly hostKey: Uint8Array | null },
    session: { readonly ownSeniorityMs: number | null; readonly remoteAddr: string },
    nowMs: number,
  ): void {
    const { name, nickname } = peer;
    const { hostKey, uid } = this.#modules;
    const own = { name, uid: uid(), seniorityMs: session.ownSeniorityMs };
    const isCopy = hostKey === null || equalBytes(peer.hostKey ?? NO_PROOF, hostKey.publicKey);
    if (this.#isSettled && isCopy) return;
    if (this.#keeps(own, peer, nowMs) || !(isCopy || this.#mayGiveUp(nowMs))) return;
    this.#modules.onLost({ nickname, address: session.remoteAddr });
  }

  /** A neighbour refuses us. @throws {DecodeError} */
  handleRefusal(refusal: Uint8Array, nowMs: number): void {
    const reader = new ByteReader(refusal);
    const address = fromUtf8(reader.bytes(reader.u8()));
    const message = decodeNameMessage(reader.rest());
    // A thief with a copy of this host's disk could otherwise drive it out.
    const isCopy = this.#isSettled && this.#isFromCopy(message);
    if (isCopy || !this.#mustYield(message, nowMs)) return;
    this.#modules.onLost({ nickname: message.nickname, address });
  }

  /** For a host that calls us with our own name. */
  refusalFor(uid: bigint, nowMs: number): Uint8Array {
    return encodeRefusal('', encodeNameMessage(this.#say('kept', uid, nowMs)));
  }

  /** Members know us by our key, so nobody outside can take our place. */
  get #isSettled(): boolean {
    return this.#modules.hostKey !== null && !this.#modules.isAlone();
  }

  /** Whether we keep the name. The other host hears of it. */
  #keeps(own: Claim, other: Claim, nowMs: number): boolean {
    if (isFresh(this.#beaten, other.uid, nowMs, VERDICT_MS)) return true;
    if (yieldsTo(own, other)) return false;
    remember(this.#beaten, other.uid, nowMs);
    return true;
  }

  /** @param message says that its author keeps the name */
  #mustYield(message: NameMessage, nowMs: number): boolean {
    if (message.about !== this.#modules.uid() || this.#insists(message.uid, nowMs)) return false;
    return this.#isFromCopy(message) || this.#mayGiveUp(nowMs);
  }

  /** To a host with another key. Nobody relies on a new host yet. */
  #mayGiveUp(nowMs: number): boolean {
    const isYoung = nowMs - this.#startedMs < ORIGINAL_SENIORITY_MS;
    return this.#isShutOut(nowMs) || (isYoung && this.#modules.isNew());
  }

  /** To be called when a neighbour refuses us. */
  #isShutOut(nowMs: number): boolean {
    if (!this.#modules.isAlone()) this.#refusedMs = null;
    else this.#refusedMs ??= nowMs;
    return this.#refusedMs !== null && nowMs - this.#refusedMs >= ALONE_MS;
  }

  /** It is no older message of ours, or of a copy to a copy. */
  #isFromCopy(message: NameMessage): boolean {
    const isToUs = this.#modules.hostKey === null || message.about === this.#modules.uid();
    return isToUs && this.#hasOurKey(message);
  }

  #hasOurKey(message: NameMessage): boolean {
    const { hostKey } = this.#modules;
    return hostKey === null || isFrom(hostKey.publicKey, message);
  }

  /** Each has told the other one that it keeps the name: then the lower UID does. */
  #insists(other: bigint, nowMs: number): boolean {
    return isFresh(this.#beaten, other, nowMs, VERDICT_MS) && this.#modules.uid() < other;
  }

  #say(kind: NameMessage['kind'], about: bigint, nowMs: number): NameMessage {
    const claim = { ...this.own(nowMs), kind, about };
    const proof = this.#modules.hostKey?.sign(PROOF_LABEL, encodeClaim(claim)) ?? NO_PROOF;
    return { ...claim, proof, nickname: this.#options.nickname };
  }

  #spread(message: NameMessage, nowMs: number): void {
    // Remembered, so that our own words are not passed on when they come back.
    const data = this.#relay.onGossip(encodeNameMessage(message), message.name, nowMs);
    if (data !== null) this.sender?.neighbours(data);
  }
}

const isFrom = (key: Uint8Array, message: NameMessage): boolean =>
  isSignedBy(key, message.proof, PROOF_LABEL, encodeClaim(message));

function remember(times: Map<bigint, number>, uid: bigint, nowMs: number): void {
  times.delete(uid);
  times.set(uid, nowMs);
  if (times.size > MAX_REMEMBERED) times.delete(times.keys().next().value as bigint);
}

const isFresh = (
  times: ReadonlyMap<bigint, number>,
  uid: bigint,
  nowMs: number,
  memoryMs: number,
): boolean => nowMs - (times.get(uid) ?? Number.NEGATIVE_INFINITY) < memoryMs;
