/**
 * Resolves peer name collisions. A cloned disk or a restored backup can start a second host with
 * the name of a running one. The collision is resolved before the newcomer enters the topology, so
 * the running host loses no traffic:
 *
 *   newcomer ── connects ──> neighbour ── "who has this name?" ──> current owner
 *            <── "taken" ───           <─────── "I keep it" ──────
 *
 * The neighbour holds the newcomer's session until the owner replies. If the owner's connection
 * closes or the query times out, the newcomer is assumed to be the same host after a restart.
 *
 * Legacy peers do not perform this check. Two hosts that join through legacy peers each find their
 * own name in the topology, and query each other by gossip. If there is no reply, a recently
 * started host gives up the name.
 *
 * The host with the longer uptime keeps the name, and a host that has never exchanged data with
 * another host counts as the newer one. The loser reports `name-lost` and takes a new name.
 *
 * With a password, claims must be signed, because otherwise any member could evict a host with one
 * message. A clone has the same key but may belong to an attacker, so these rules also apply:
 *
 * - A connected host never yields to a clone outside the network, whatever uptime the clone claims.
 * - A refused host yields to its clone only while it has no other neighbour.
 * - A host yields to a different key only if it is new or no neighbour admits it.
 *
 * members/members.ts decides which of two keys is valid for a name.
 */
import {
  ByteReader,
  ByteWriter,
  concatBytes,
  encodeUtf8,
  equalBytes,
  fromUtf8,
} from '../../core/bytes.js';
import type { TimerDeadline } from '../../core/clock.js';
import { type HostKey, isSignedBy, SIGNATURE_BYTES } from '../../core/crypto/host-key.js';
import { DecodeError } from '../../core/errors.js';
import { formatPeerName, type PeerName } from '../../core/peer-name.js';
import { TokenBucket } from '../../core/rate-limit.js';
import { truncateText } from '../../core/text.js';
import { type OpaqueGossipData, RelayOnlyGossipChannel } from '../gossip/surrogate-channel.js';
import type { GossipSender, PartialGossipChannel } from '../gossip-channel.js';
import { MAX_NICKNAME_LENGTH } from '../topology/topology-codec.js';

/**
 * Feature map key for the router's seniority: its priority in peer name collisions, which is based
 * on its uptime in milliseconds.
 */
export const NAME_PRIORITY_FEATURE_KEY = 'Seniority';
const NAMES_CHANNEL = 'peer-names';
const PROOF_LABEL = 'weave-net 3 name';
const NO_PROOF = new Uint8Array(SIGNATURE_BYTES);
/** How long to wait for the name's owner to reply, allowing for a busy host and a slow network. */
export const PEER_NAME_QUERY_TIMEOUT_MS = 2_000;
/**
 * How long the UID of a terminated router is remembered, because its entry may linger in the
 * topology.
 */
const GONE_MEMORY_MS = 10_000;
/**
 * How long this host stands by a decision to keep its name. The other host may already have acted
 * on the decision, and the uptime-based priority jumps when a host connects to its first neighbour.
 */
const VERDICT_MS = 5_000;
const MAX_REMEMBERED = 256;
/**
 * Rate limit on processing claims to the local peer name, because each claim costs a signature
 * operation.
 */
const CLAIM_RATE = { capacity: 50, refillMs: 20 };
/**
 * Ten years are added to the announced uptime of a router that has exchanged data with another
 * router, so that it wins name collisions against new hosts.
 */
const MEMBER_BONUS_MS = 10 * 365 * 86_400_000;
/** The uptime that is assumed for legacy peers, which do not announce their uptime. */
const LEGACY_SENIORITY_MS = 10 * 60_000;
/**
 * If two hosts' announced uptimes differ by no more than this, the host with the lower UID keeps
 * the name.
 */
const TIE_MS = 2_000;
/** Minimum interval between gossip queries about the local peer name. */
const QUERY_INTERVAL_MS = 1_000;
/** How long to wait before concluding that a conflicting host will never reply. */
const SILENT_MS = 5_000;
/** How long to wait for another neighbour to admit this host after a refusal. */
const ALONE_MS = 5_000;
/**
 * A name conflict is considered over after this long without a conflicting topology entry. The
 * delay is long because the two hosts may be connected only alternately.
 */
const QUIET_MS = 120_000;

/** A running router's claim to a peer name. */
export interface PeerNameClaim {
  readonly name: PeerName;
  readonly uid: bigint;
  /** The router's uptime-based priority in name collisions, or null for a legacy peer. */
  readonly seniorityMs: number | null;
}

/** Describes the other host that uses the local peer name. */
export interface PeerNameOwner {
  readonly nickname: string;
  /** The host's `ip:port`, or an empty string if unknown. */
  readonly address: string;
}

/**
 * Message kinds. `question` asks who has the name, and the owner replies with `kept` or `released`.
 */
const KINDS = ['question', 'kept', 'released'] as const;

export interface PeerNameMessage extends PeerNameClaim {
  readonly kind: (typeof KINDS)[number];
  /** The UID of the host that the message is addressed to, or 0 in a query. */
  readonly about: bigint;
  /** The claimant's signature over all preceding fields. */
  readonly proof: Uint8Array;
  readonly nickname: string;
}

/**
 * Encodes a message as `kind u8 ‖ name u48 ‖ uid u64 ‖ seniority u64 ‖ about u64 ‖ proof 64 ‖
 * nickname`.
 */
export function encodePeerNameMessage(message: PeerNameMessage): Uint8Array {
  return concatBytes(encodeClaim(message), message.proof, encodeUtf8(message.nickname));
}

type SignedClaim = Omit<PeerNameMessage, 'proof' | 'nickname'>;

function encodeClaim({ kind, name, uid, seniorityMs, about }: SignedClaim): Uint8Array {
  const writer = new ByteWriter(31).u8(KINDS.indexOf(kind)).u48be(name).u64be(uid);
  return writer
    .u64be(BigInt(seniorityMs ?? LEGACY_SENIORITY_MS))
    .u64be(about)
    .finish();
}

/**
 * Decodes a message on the `peer-names` channel.
 * @throws {DecodeError} If the message is malformed.
 */
export function decodePeerNameMessage(payload: Uint8Array): PeerNameMessage {
  const reader = new ByteReader(payload);
  const code = reader.u8();
  const kind = KINDS[code];
  if (kind === undefined) {
    throw new DecodeError('name-message', `unknown peer name message type ${code}`);
  }
  const name = reader.u48be() as PeerName;
  const uid = reader.u64be();
  const seniorityMs = Number(reader.u64be());
  const about = reader.u64be();
  const proof = reader.bytes(SIGNATURE_BYTES).slice();
  const nickname = truncateText(fromUtf8(reader.rest()), MAX_NICKNAME_LENGTH);
  return { kind, name, uid, seniorityMs, about, proof, nickname };
}

/**
 * Encodes the refusal that a neighbour sends to the newcomer.
 * @param address The address of the name's owner, or an empty string if unknown.
 * @param answer The owner's reply, unmodified.
 */
export function encodeNameTakenRefusal(address: string, answer: Uint8Array): Uint8Array {
  const bytes = encodeUtf8(address).subarray(0, 255);
  return concatBytes(Uint8Array.of(bytes.length), bytes, answer);
}

/**
 * Parses the `Seniority` feature. Returns null if it is invalid or missing, as with legacy peers.
 */
export const parseNamePriorityFeature = (feature: string | undefined): number | null =>
  feature !== undefined && /^\d{1,15}$/.test(feature) ? Number(feature) : null;

/** Returns whether the host with claim `own` must give up the name to `other`. */
function yieldsTo(own: PeerNameClaim, other: PeerNameClaim): boolean {
  const ours = own.seniorityMs ?? LEGACY_SENIORITY_MS;
  const theirs = other.seniorityMs ?? LEGACY_SENIORITY_MS;
  return Math.abs(ours - theirs) > TIE_MS ? ours < theirs : own.uid > other.uid;
}

export interface PeerNameConflictResolverOptions {
  readonly name: PeerName;
  readonly nickname: string;
}

export interface PeerNameConflictResolverDeps {
  /** The key for signing claims, or null if there is no password and claims are unsigned. */
  readonly hostKey: HostKey | null;
  readonly uid: () => bigint;
  /** Returns the public key registered for a peer name, or null if none is known. */
  readonly keyOf: (name: PeerName) => Uint8Array | null;
  /** Whether this host's key was unknown to the network before this run. */
  readonly isNew: () => boolean;
  /** Whether this host has no established connections. */
  readonly isAlone: () => boolean;
  /** Whether all neighbours are legacy peers, which do not check for name collisions. */
  readonly hasOnlyLegacyNeighbours: () => boolean;
  /**
   * Called when the name's owner replies about a newcomer. `kept` is the reply, or null if the
   * newcomer may be admitted.
   */
  readonly onAnswer: (uid: bigint, kept: Uint8Array | null) => void;
  /** Called when this host must give up its name to another host. */
  readonly onLost: (holder: PeerNameOwner) => void;
}

export class PeerNameConflictResolver implements PartialGossipChannel {
  readonly name = NAMES_CHANNEL;
  /** The gossip sender, which the mesh sets when it registers this channel. */
  sender: GossipSender | null = null;
  readonly #options: PeerNameConflictResolverOptions;
  readonly #deps: PeerNameConflictResolverDeps;
  /** Deduplicates relayed messages, so that queries do not loop. */
  readonly #relay = new RelayOnlyGossipChannel(NAMES_CHANNEL);
  /**
   * The query deadline for each waiting newcomer, by UID. BOUNDED by the number of sessions in the
   * handshake.
   */
  readonly #pendingQueries = new Map<bigint, number>();
  /**
   * The time at which each terminated router was last seen, by UID, oldest first. BOUNDED by
   * MAX_REMEMBERED.
   */
  readonly #gone = new Map<bigint, number>();
  /**
   * The time at which this host last decided to keep its name, by the UID of the competing host.
   * BOUNDED by MAX_REMEMBERED.
   */
  readonly #keptAgainst = new Map<bigint, number>();
  readonly #claims = new TokenBucket(CLAIM_RATE, 0);
  #startedMs = 0;
  #isMember = false;
  #askedMs = Number.NEGATIVE_INFINITY;
  /**
   * The time at which a neighbour first refused this host in favour of a different key, or null if
   * this host has been admitted since.
   */
  #refusedMs: number | null = null;
  /**
   * The period during which another host has been publishing topology entries under the local peer
   * name.
   */
  readonly #rival = { sinceMs: 0, lastMs: Number.NEGATIVE_INFINITY };

  constructor(options: PeerNameConflictResolverOptions, deps: PeerNameConflictResolverDeps) {
    this.#options = options;
    this.#deps = deps;
  }

  /**
   * Resets the uptime that decides name collisions. It is called at startup and after this VM has
   * been cloned.
   */
  start(nowMs: number): void {
    this.#startedMs = nowMs;
    this.#isMember = false;
  }

  /**
   * Records that this router has exchanged data with another host, which raises its priority in
   * name collisions.
   */
  noteMember(): void {
    this.#isMember = true;
    this.#refusedMs = null;
  }

  own(nowMs: number): PeerNameClaim & { readonly seniorityMs: number } {
    const seniorityMs =
      Math.floor(nowMs - this.#startedMs) + (this.#isMember ? MEMBER_BONUS_MS : 0);
    return { name: this.#options.name, uid: this.#deps.uid(), seniorityMs };
  }

  /** Returns the feature map entry that announces this router's priority in name collisions. */
  introduce(nowMs: number): Record<string, string> {
    return { [NAME_PRIORITY_FEATURE_KEY]: `${this.own(nowMs).seniorityMs}` };
  }

  /** Records that the router with this UID has terminated. */
  handleEnded(uid: bigint, nowMs: number): void {
    remember(this.#gone, uid, nowMs);
  }

  isGone(uid: bigint, nowMs: number): boolean {
    return isFresh(this.#gone, uid, nowMs, GONE_MEMORY_MS);
  }

  /**
   * Asks the current owner of a name whether a newcomer may use it. Returns false if the owner is
   * unreachable.
   */
  queryOwner(newcomer: PeerNameClaim & Pick<PeerNameOwner, 'nickname'>, nowMs: number): boolean {
    const { uid } = newcomer;
    if (this.#pendingQueries.has(uid)) return true;
    const question = encodePeerNameMessage({
      ...newcomer,
      kind: 'question',
      about: 0n,
      proof: NO_PROOF,
    });
    if (this.sender?.unicast(newcomer.name, question) !== true) return false;
    this.#pendingQueries.set(uid, nowMs + PEER_NAME_QUERY_TIMEOUT_MS);
    return true;
  }

  /** Removes and returns the UIDs of the newcomers whose query has timed out. */
  takeUnanswered(nowMs: number): bigint[] {
    const due = [...this.#pendingQueries]
      .filter(([, untilMs]) => nowMs >= untilMs)
      .map(([uid]) => uid);
    for (const uid of due) this.#pendingQueries.delete(uid);
    return due;
  }

  /** Cancels the query for a newcomer that has disconnected. */
  forget(uid: bigint): void {
    this.#pendingQueries.delete(uid);
  }

  nextTimeout(): TimerDeadline | null {
    const atMs = Math.min(...this.#pendingQueries.values());
    return atMs === Number.POSITIVE_INFINITY ? null : { atMs, reason: 'peer name query timeout' };
  }

  /**
   * Returns whether another host may be using the local peer name. Just after startup, a
   * conflicting entry is assumed to be from this router's previous run. That assumption is not made
   * if a neighbour is a legacy peer, because legacy peers do not check for collisions.
   */
  isInDoubt(hasLegacyPeers: boolean, nowMs: number): boolean {
    const isStart = this.#askedMs - this.#startedMs < GONE_MEMORY_MS;
    return nowMs - this.#askedMs < PEER_NAME_QUERY_TIMEOUT_MS && (hasLegacyPeers || !isStart);
  }

  /**
   * Handles a topology entry that has the local peer name but comes from this router's previous run
   * or from another host.
   */
  handleRival({ uid, nickname }: { uid: bigint; nickname: string }, nowMs: number): void {
    this.#queryOwnName(nowMs);
    if (nowMs - this.#startedMs < GONE_MEMORY_MS) return;
    if (nowMs - this.#rival.lastMs > QUIET_MS) this.#rival.sinceMs = nowMs;
    this.#rival.lastMs = nowMs;
    // A v3 neighbour would have queried this host before admitting another with the same name, so
    // the entry may be forged.
    if (!this.#deps.hasOnlyLegacyNeighbours()) return;
    // The other host has not replied. Either it is a legacy peer, or the two hosts keep displacing
    // each other at the same neighbour.
    const isYoung = nowMs - this.#startedMs < LEGACY_SENIORITY_MS;
    const timeoutMs = this.#deps.uid() > uid ? SILENT_MS : 3 * SILENT_MS;
    if (isYoung && nowMs - this.#rival.sinceMs >= timeoutMs) {
      this.#deps.onLost({ nickname, address: '' });
    }
  }

  /**
   * Returns a warning if another host has been using the local peer name without responding to
   * queries.
   */
  warnings(nowMs: number): string[] {
    if (this.#disputeMs(nowMs) < 3 * SILENT_MS) return [];
    const name = formatPeerName(this.#options.name);
    return [
      `another host has the same peer name as this one, ${name}, so both lose connections; if it ` +
        'runs Weave Net 2, restart it with another --name',
    ];
  }

  /**
   * Returns how long another host has been using the local peer name, or 0 if the conflict is over.
   */
  #disputeMs(nowMs: number): number {
    const { sinceMs, lastMs } = this.#rival;
    return nowMs - lastMs > QUIET_MS ? 0 : lastMs - sinceMs;
  }

  #queryOwnName(nowMs: number): void {
    if (nowMs - this.#askedMs < QUERY_INTERVAL_MS) return;
    this.#askedMs = nowMs;
    this.#spread(this.#signedMessage('question', 0n, nowMs), nowMs);
  }

  onGossip(payload: Uint8Array, sender: PeerName, nowMs: number): OpaqueGossipData | null {
    const message = decodePeerNameMessage(payload);
    const relayed = this.#relay.onGossip(payload, sender, nowMs);
    if (relayed === null || message.name !== this.#options.name) return relayed;
    const own = this.own(nowMs);
    if (message.uid === own.uid || !this.#claims.tryTake(nowMs)) return relayed;
    // The query may be from this router's previous run. Only a reply proves that the other host is
    // alive.
    if (message.kind === 'question') {
      if (this.#keeps(own, message, nowMs)) {
        this.#spread(this.#signedMessage('kept', message.uid, nowMs), nowMs);
      } else if (this.#hasOurKey(message)) this.#queryOwnName(nowMs);
    } else if (message.kind === 'kept' && this.#mustYield(message, nowMs)) {
      this.#deps.onLost({ nickname: message.nickname, address: '' });
    }
    return relayed;
  }

  /**
   * Handles a name query from the neighbour of a newly connected host, or the reply to a query that
   * this router sent.
   */
  onGossipUnicast(payload: Uint8Array, source: PeerName, nowMs: number): void {
    const message = decodePeerNameMessage(payload);
    if (message.kind !== 'question') {
      const key = this.#deps.keyOf(message.name);
      if (!this.#pendingQueries.has(message.about) || (key !== null && !isFrom(key, message)))
        return;
      this.#pendingQueries.delete(message.about);
      this.#deps.onAnswer(message.about, message.kind === 'released' ? null : payload);
      return;
    }
    if (message.name !== this.#options.name) return;
    const own = this.own(nowMs);
    const isSame = message.uid === own.uid;
    if (!isSame && !this.#claims.tryTake(nowMs)) return;
    // If the network has a password, never give up the name here, because this host is already
    // connected and the other host is not.
    const hasKey = this.#deps.hostKey !== null;
    const isLost = !isSame && !hasKey && !this.#keeps(own, message, nowMs);
    const kind = isSame || isLost ? 'released' : 'kept';
    this.sender?.unicast(
      source,
      encodePeerNameMessage(this.#signedMessage(kind, message.uid, nowMs)),
    );
    if (isLost) this.#deps.onLost({ nickname: message.nickname, address: '' });
  }

  /**
   * Handles a direct connection to a host that has the local peer name. Both ends decide from the
   * same two uptime-based priorities.
   * @param session.ownSeniorityMs The priority that this router announced, or null if it acted as a
   *   legacy peer.
   */
  handleSameNamePeer(
    peer: PeerNameClaim & Pick<PeerNameOwner, 'nickname'> & { readonly hostKey: Uint8Array | null },
    session: { readonly ownSeniorityMs: number | null; readonly remoteAddr: string },
    nowMs: number,
  ): void {
    const { name, nickname } = peer;
    const { hostKey, uid } = this.#deps;
    const own = { name, uid: uid(), seniorityMs: session.ownSeniorityMs };
    const isClone = hostKey === null || equalBytes(peer.hostKey ?? NO_PROOF, hostKey.publicKey);
    if (this.#isSettled && isClone) return;
    if (this.#keeps(own, peer, nowMs) || !(isClone || this.#mayGiveUp(nowMs))) return;
    this.#deps.onLost({ nickname, address: session.remoteAddr });
  }

  /**
   * Handles a refusal from a neighbour that reports the local peer name as taken.
   * @throws {DecodeError} If the refusal is malformed.
   */
  handleRefusal(refusal: Uint8Array, nowMs: number): void {
    const reader = new ByteReader(refusal);
    const address = fromUtf8(reader.bytes(reader.u8()));
    const message = decodePeerNameMessage(reader.rest());
    // Ignore clones while connected. Otherwise an attacker with a copy of the disk could evict this
    // host.
    const isClone = this.#isSettled && this.#isFromClone(message);
    if (isClone || !this.#mustYield(message, nowMs)) return;
    this.#deps.onLost({ nickname: message.nickname, address });
  }

  /** Returns the refusal to send to a host that connects with the local peer name. */
  refusalFor(uid: bigint, nowMs: number): Uint8Array {
    return encodeNameTakenRefusal(
      '',
      encodePeerNameMessage(this.#signedMessage('kept', uid, nowMs)),
    );
  }

  /**
   * Whether this host has a host key and an established connection. If so, it never gives up its
   * name to a clone outside the network.
   */
  get #isSettled(): boolean {
    return this.#deps.hostKey !== null && !this.#deps.isAlone();
  }

  /** Decides whether this host keeps the name, and remembers a positive decision for VERDICT_MS. */
  #keeps(own: PeerNameClaim, other: PeerNameClaim, nowMs: number): boolean {
    if (isFresh(this.#keptAgainst, other.uid, nowMs, VERDICT_MS)) return true;
    if (yieldsTo(own, other)) return false;
    remember(this.#keptAgainst, other.uid, nowMs);
    return true;
  }

  /** Returns true if this host must give up its name after receiving a `kept` message. */
  #mustYield(message: PeerNameMessage, nowMs: number): boolean {
    if (message.about !== this.#deps.uid() || this.#winsTie(message.uid, nowMs)) return false;
    return this.#isFromClone(message) || this.#mayGiveUp(nowMs);
  }

  /**
   * Returns true if this host may yield to a host with a different key, because it is new or no
   * neighbour admits it.
   */
  #mayGiveUp(nowMs: number): boolean {
    const isYoung = nowMs - this.#startedMs < LEGACY_SENIORITY_MS;
    return this.#isIsolated(nowMs) || (isYoung && this.#deps.isNew());
  }

  /** Records a refusal, and returns true if this host has been isolated for at least ALONE_MS. */
  #isIsolated(nowMs: number): boolean {
    if (!this.#deps.isAlone()) this.#refusedMs = null;
    else this.#refusedMs ??= nowMs;
    return this.#refusedMs !== null && nowMs - this.#refusedMs >= ALONE_MS;
  }

  /**
   * Returns whether the message is signed with the local host key and addressed to the current UID.
   * The UID check rules out replays.
   */
  #isFromClone(message: PeerNameMessage): boolean {
    const isToUs = this.#deps.hostKey === null || message.about === this.#deps.uid();
    return isToUs && this.#hasOurKey(message);
  }

  #hasOurKey(message: PeerNameMessage): boolean {
    const { hostKey } = this.#deps;
    return hostKey === null || isFrom(hostKey.publicKey, message);
  }

  /** Breaks the tie when both hosts have decided to keep the name. The lower UID wins. */
  #winsTie(other: bigint, nowMs: number): boolean {
    return isFresh(this.#keptAgainst, other, nowMs, VERDICT_MS) && this.#deps.uid() < other;
  }

  #signedMessage(kind: PeerNameMessage['kind'], about: bigint, nowMs: number): PeerNameMessage {
    const claim = { ...this.own(nowMs), kind, about };
    const proof = this.#deps.hostKey?.sign(PROOF_LABEL, encodeClaim(claim)) ?? NO_PROOF;
    return { ...claim, proof, nickname: this.#options.nickname };
  }

  #spread(message: PeerNameMessage, nowMs: number): void {
    // Record the message as seen, so that it is not relayed again when it comes back.
    const data = this.#relay.onGossip(encodePeerNameMessage(message), message.name, nowMs);
    if (data !== null) this.sender?.neighbours(data);
  }
}

const isFrom = (key: Uint8Array, message: PeerNameMessage): boolean =>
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
