/**
 * Detects peer name collisions. A cloned disk or a restored backup can start a second host with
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
 * own name in the topology, and query each other by gossip.
 *
 * This module only reports a conflict and how it was authenticated. decide-identity-reset.ts
 * decides whether this host takes a new name. If it does not, it warns and stops allocating
 * addresses.
 */

import { LRUCache } from 'lru-cache';
import {
  ByteReader,
  ByteWriter,
  concatBytes,
  decodeUtf8,
  encodeUtf8,
  equalBytes,
} from '../../lib/core/bytes.ts';
import { type HostKey, isSignedBy, SIGNATURE_BYTES } from '../../lib/core/crypto/host-key.ts';
import { DecodeError } from '../../lib/core/errors.ts';
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.ts';
import type { Problem } from '../../lib/core/problem.ts';
import { TokenBucket } from '../../lib/core/rate-limits.ts';
import { sh } from '../../lib/core/shell.ts';
import { toSafeNickname } from '../../lib/core/untrusted-text.ts';
import type { GossipSender, PartialGossipChannel } from '../gossip/gossip-channel.ts';
import { type OpaqueGossipData, RelayOnlyGossipChannel } from '../gossip/relay-only-channel.ts';
import { PEER_NAME_CONFLICT } from '../problems.ts';
import { toSafeLinkAddress } from '../topology/link-address.ts';
import type { IdentityChallenge } from './decide-identity-reset.ts';

/**
 * The handshake feature in which a router announces its name priority. If two hosts have the same
 * peer name, the one with the higher priority keeps it. The priority is based on the router's
 * uptime in milliseconds.
 */
export const NAME_PRIORITY_FEATURE_KEY = 'NamePriority';
const NAMES_CHANNEL = 'peer-names';
const PROOF_LABEL = 'weave-net 3 name claim';
const NO_PROOF = new Uint8Array(SIGNATURE_BYTES);
/**
 * How long to wait for a reply after asking the current owner of a peer name whether it is alive.
 * The value allows for a busy host and a slow network.
 */
const PEER_NAME_QUERY_TIMEOUT_MS = 2_000;
/**
 * How long to remember that a router process has exited. Its entry may stay in the topology for a
 * while, and must not be mistaken for a running host with the same name.
 */
const GONE_MEMORY_MS = 10_000;
/**
 * How long this host sticks to a decision to keep its peer name in a name collision. The decision
 * must not change, because the other host may already have acted on it. A new comparison could give
 * a different result, because a host's priority rises when it gets its first neighbour.
 */
const VERDICT_MS = 5_000;
const MAX_REMEMBERED = 256;
/**
 * Rate limit on processing messages in which another host claims this router's peer name. Each such
 * message requires creating or verifying a signature.
 */
const CLAIM_RATE = { capacity: 50, refillMs: 20 };
/**
 * A bonus of ten years, which a router adds to its announced uptime once it has exchanged data with
 * another router. The longer uptime wins a peer name collision, so an established host always beats
 * a new one.
 */
const MEMBER_BONUS_MS = 10 * 365 * 86_400_000;
/** A flag in the name priority. A host with a key adds it unless it may be a copy. */
const ORIGINAL_FLAG = 1e12;
/**
 * Peer name collisions are decided by uptime, which Weave Net 2 peers do not announce. This is the
 * uptime that is assumed for them.
 */
const LEGACY_NAME_PRIORITY_MS = 10 * 60_000;
/**
 * In a peer name collision, two uptimes that differ by no more than this count as a tie. The host
 * with the lower UID then keeps the name.
 */
const TIE_MS = 2_000;
/**
 * Minimum interval between gossip queries that ask whether another host is using this router's peer
 * name.
 */
const QUERY_INTERVAL_MS = 1_000;
/**
 * How long to wait for a reply from another host that uses this router's peer name, before assuming
 * that it will never reply.
 */
const SILENT_MS = 5_000;
/**
 * A peer name collision is considered resolved when no topology entry from the other host has
 * arrived for this long. The period is long because the two hosts may keep displacing each other's
 * connections.
 */
const QUIET_MS = 120_000;

/** A running router's claim to a peer name. */
export interface PeerNameClaim {
  readonly name: PeerName;
  readonly uid: bigint;
  /**
   * The router's priority in a peer name collision. The priority is based on uptime. It is null if
   * the router runs Weave Net 2.
   */
  readonly namePriorityMs: number | null;
}

/** Describes the other host that uses the local peer name. */
export interface PeerNameOwner {
  readonly nickname: string;
  /** The host's `ip:port`, or an empty string if unknown. */
  readonly address: string;
}

/**
 * The types of message that resolve a peer name collision. A `question` asks the current owner
 * whether it still uses the name. The owner replies with `kept` or `released`.
 */
const KINDS = ['question', 'kept', 'released'] as const;

export interface PeerNameMessage extends PeerNameClaim {
  readonly kind: (typeof KINDS)[number];
  /** In a reply, the UID of the competing router that the reply is about. It is 0 in a query. */
  readonly about: bigint;
  /** The claimant's signature over all preceding fields. */
  readonly proof: Uint8Array;
  readonly nickname: string;
}

/**
 * Encodes a message for the `peer-names` gossip channel. The fields are as follows, with sizes in
 * bytes:
 *
 *   kind 1 ‖ name 6 ‖ uid 8 ‖ priority 8 ‖ about 8 ‖ proof 64 ‖ nickname (UTF-8, to the end)
 */
export function encodePeerNameMessage(message: PeerNameMessage): Uint8Array {
  return concatBytes(encodeClaim(message), message.proof, encodeUtf8(message.nickname));
}

type SignedClaim = Omit<PeerNameMessage, 'proof' | 'nickname'>;

function encodeClaim({ kind, name, uid, namePriorityMs, about }: SignedClaim): Uint8Array {
  const writer = new ByteWriter(31).u8(KINDS.indexOf(kind)).u48be(name).u64be(uid);
  return writer
    .u64be(BigInt(namePriorityMs ?? LEGACY_NAME_PRIORITY_MS))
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
  const namePriorityMs = Number(reader.u64be());
  const about = reader.u64be();
  const proof = reader.bytes(SIGNATURE_BYTES).slice();
  const nickname = toSafeNickname(decodeUtf8(reader.rest()));
  return { kind, name, uid, namePriorityMs, about, proof, nickname };
}

/**
 * Encodes the message that tells a connecting host that its peer name is already taken.
 * @param address The address of the host that owns the name, or an empty string if unknown.
 * @param answer The encoded reply in which that host said that it keeps the name.
 */
export function encodePeerNameInUseMessage(address: string, answer: Uint8Array): Uint8Array {
  const bytes = encodeUtf8(address).subarray(0, 255);
  return concatBytes(Uint8Array.of(bytes.length), bytes, answer);
}

/**
 * Parses the `NamePriority` feature. Returns null if it is invalid or missing, as with legacy
 * peers.
 */
export const parseNamePriorityHandshakeField = (feature: string | undefined): number | null =>
  feature !== undefined && /^\d{1,15}$/.test(feature) ? Number(feature) : null;

/**
 * Compares two claims to the same peer name. Returns true if `own` loses, so that its host must
 * give up the name.
 */
function yieldsTo(own: PeerNameClaim, other: PeerNameClaim): boolean {
  const localPriorityMs = (own.namePriorityMs ?? LEGACY_NAME_PRIORITY_MS) % ORIGINAL_FLAG;
  const remotePriorityMs = (other.namePriorityMs ?? LEGACY_NAME_PRIORITY_MS) % ORIGINAL_FLAG;
  return Math.abs(localPriorityMs - remotePriorityMs) > TIE_MS
    ? localPriorityMs < remotePriorityMs
    : own.uid > other.uid;
}

const isOriginal = (claim: PeerNameClaim): boolean => (claim.namePriorityMs ?? 0) >= ORIGINAL_FLAG;

/** A host that has completed a handshake. Its key is null if the handshake does not use one. */
type ConnectingHost = PeerNameClaim & {
  readonly nickname: string;
  readonly hostKey: Uint8Array | null;
};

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
  /** Returns whether this host has local evidence that it is a copy of another host. */
  readonly isCopied: () => boolean;
  /** Returns the other host keys that have a valid certificate for this host's peer name. */
  readonly rivalKeys: () => readonly Uint8Array[];
  /** Whether this host has no established connections. */
  readonly hasNoConnections: () => boolean;
  /** Whether all neighbours are legacy peers, which do not check for name collisions. */
  readonly hasOnlyLegacyNeighbours: () => boolean;
  /**
   * Called when the current owner of a peer name answers a query about a connecting host with the
   * same name. `uid` identifies the connecting host. `kept` is the owner's encoded reply if it
   * keeps the name, or null if the connecting host may be admitted.
   */
  readonly onOwnerReply: (uid: bigint, kept: Uint8Array | null) => void;
  /** Called when another host keeps this host's name. Returns true if this host gives it up. */
  readonly onConflict: (challenge: IdentityChallenge, holder: PeerNameOwner) => boolean;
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
   * Unanswered queries about duplicate peer names. Maps the UID of each connecting host to the time
   * at which the query about that host times out. There is at most one entry for each session that
   * is waiting to be admitted.
   */
  readonly #pendingQueries = new Map<bigint, { untilMs: number; newcomer: ConnectingHost }>();
  /**
   * Router processes that are known to have exited. Maps each UID to the time at which the exit was
   * noticed.
   */
  readonly #exitedUids = new LRUCache<bigint, number>({ max: MAX_REMEMBERED });
  /**
   * Recent peer name conflicts that this host has won. Maps the UID of the competing host to the
   * time of the decision.
   */
  readonly #wonConflictsByUid = new LRUCache<bigint, number>({ max: MAX_REMEMBERED });
  readonly #claimLimiter = new TokenBucket(CLAIM_RATE, 0);
  #startedMs = 0;
  #isMember = false;
  #lastQueryAtMs = Number.NEGATIVE_INFINITY;
  /**
   * The UID that this router chose at random. A forged topology entry can change the current UID,
   * so only this one shows that a reply is not a replay.
   */
  #randomUid = 0n;
  /** The last authenticated conflict in which this host kept its name. */
  #conflict: { readonly sharesKey: boolean; readonly atMs: number; isCutOff: boolean } | null =
    null;
  /**
   * The times at which this router first and last saw a topology entry that another host published
   * under this router's peer name.
   */
  readonly #rivalEntrySeen = { sinceMs: 0, lastMs: Number.NEGATIVE_INFINITY };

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
    this.#randomUid = this.#deps.uid();
    this.#isMember = false;
  }

  /**
   * Records that this router has exchanged data with another host, which raises its priority in
   * name collisions.
   */
  noteMember(): void {
    this.#isMember = true;
    if (this.#conflict !== null) this.#conflict.isCutOff = false;
  }

  ownClaim(nowMs: number): PeerNameClaim & { readonly namePriorityMs: number } {
    const namePriorityMs =
      Math.floor(nowMs - this.#startedMs) +
      (this.#isMember ? MEMBER_BONUS_MS : 0) +
      (this.#deps.hostKey === null || this.#deps.isCopied() ? 0 : ORIGINAL_FLAG);
    return { name: this.#options.name, uid: this.#deps.uid(), namePriorityMs };
  }

  /** Returns the feature map entry that announces this router's priority in name collisions. */
  buildHandshakeFeatures(nowMs: number): Record<string, string> {
    return { [NAME_PRIORITY_FEATURE_KEY]: `${this.ownClaim(nowMs).namePriorityMs}` };
  }

  /** Records that the router with this UID has terminated. */
  handleEnded(uid: bigint, nowMs: number): void {
    this.#exitedUids.set(uid, nowMs);
  }

  hasExited(uid: bigint, nowMs: number): boolean {
    return isFresh(this.#exitedUids, uid, nowMs, GONE_MEMORY_MS);
  }

  /**
   * Asks the current owner of a peer name whether a connecting host with the same name may take it
   * over. Returns false if the owner is unreachable.
   */
  queryOwner(newcomer: ConnectingHost, nowMs: number): boolean {
    const { uid } = newcomer;
    if (this.#pendingQueries.has(uid)) return true;
    const question = encodePeerNameMessage({
      ...newcomer,
      kind: 'question',
      about: 0n,
      proof: NO_PROOF,
    });
    if (this.sender?.unicast(newcomer.name, question) !== true) return false;
    this.#pendingQueries.set(uid, { untilMs: nowMs + PEER_NAME_QUERY_TIMEOUT_MS, newcomer });
    return true;
  }

  /**
   * Removes the peer name queries that have timed out, and returns the UIDs of the connecting hosts
   * that those queries were about.
   */
  takeUnanswered(nowMs: number): bigint[] {
    const due = [...this.#pendingQueries]
      .filter(([, { untilMs }]) => nowMs >= untilMs)
      .map(([uid]) => uid);
    for (const uid of due) this.#pendingQueries.delete(uid);
    return due;
  }

  /** Cancels the peer name query for a connecting host that has disconnected. */
  forget(uid: bigint): void {
    this.#pendingQueries.delete(uid);
  }

  nextTimeoutMs(): number {
    return Math.min(...[...this.#pendingQueries.values()].map(({ untilMs }) => untilMs));
  }

  /**
   * Returns whether another host may be using this router's peer name.
   *
   * A conflicting topology entry that is seen just after startup is normally ignored, because it is
   * probably left over from before the restart. It is not ignored if a neighbour runs Weave Net 2,
   * because such a neighbour admits hosts without checking for duplicate names.
   */
  mayHaveConflict(hasLegacyPeers: boolean, nowMs: number): boolean {
    if (this.#hasConflict(nowMs)) return true;
    const isStart = this.#lastQueryAtMs - this.#startedMs < GONE_MEMORY_MS;
    return nowMs - this.#lastQueryAtMs < PEER_NAME_QUERY_TIMEOUT_MS && (hasLegacyPeers || !isStart);
  }

  /**
   * Handles a topology entry that has this router's peer name but a different UID. The entry is
   * either left over from before this router restarted, or was published by another host with the
   * same name.
   */
  handleRival({ uid, nickname }: { uid: bigint; nickname: string }, nowMs: number): void {
    this.#queryOwnName(nowMs);
    if (nowMs - this.#startedMs < GONE_MEMORY_MS) return;
    if (nowMs - this.#rivalEntrySeen.lastMs > QUIET_MS) this.#rivalEntrySeen.sinceMs = nowMs;
    this.#rivalEntrySeen.lastMs = nowMs;
    // Do not give up the name if any neighbour runs version 3. Such a neighbour would have asked
    // this host before admitting another host with the same name, so the topology entry may be
    // forged.
    if (!this.#deps.hasOnlyLegacyNeighbours()) return;
    // The host that shares this router's name has not answered any query. Either it runs Weave Net
    // 2, or the two hosts keep replacing each other's connection to the same neighbour. If this
    // router started recently, it reports a conflict after a timeout.
    const isYoung = nowMs - this.#startedMs < LEGACY_NAME_PRIORITY_MS;
    const timeoutMs = this.#deps.uid() > uid ? SILENT_MS : 3 * SILENT_MS;
    if (isYoung && nowMs - this.#rivalEntrySeen.sinceMs >= timeoutMs) {
      this.#deps.onConflict('unverified', { nickname, address: '' });
    }
  }

  /** Returns a warning if another host uses this router's peer name and neither gives it up. */
  warnings(nowMs: number): Problem[] {
    const name = formatPeerName(this.#options.name);
    const rejoin = (host: string) =>
      `run 'weave join-token' on an admin, then run 'weave stop' and the printed command on ${host} (on a Kubernetes node, delete /var/lib/weave and reboot instead)`;
    if (this.#hasConflict(nowMs)) {
      return [
        this.#conflict?.sharesKey
          ? PEER_NAME_CONFLICT.create(
              'membership',
              "another host has this host's peer name and host key, so this host allocates no addresses",
              `${rejoin('the copy')}. If you did not copy this host's disk, run '${sh`weave remove ${name}`}' on an admin`,
            )
          : PEER_NAME_CONFLICT.create(
              'membership',
              `another member has this host's peer name (${name}), so this host allocates no addresses`,
              rejoin('this host'),
            ),
      ];
    }
    if (this.#conflictDurationMs(nowMs) < 3 * SILENT_MS) return [];
    return [
      PEER_NAME_CONFLICT.create(
        'membership',
        `another host has the same peer name as this host (${name}), so both hosts lose connections`,
        'if the other host runs Weave Net 2, restart it with another --name',
      ),
    ];
  }

  #hasConflict(nowMs: number): boolean {
    const conflict = this.#conflict;
    return conflict !== null && (conflict.isCutOff || nowMs - conflict.atMs < QUIET_MS);
  }

  /**
   * Returns how long another host has been using the local peer name, or 0 if the conflict is over.
   */
  #conflictDurationMs(nowMs: number): number {
    const { sinceMs, lastMs } = this.#rivalEntrySeen;
    return nowMs - lastMs > QUIET_MS ? 0 : lastMs - sinceMs;
  }

  #queryOwnName(nowMs: number): void {
    if (nowMs - this.#lastQueryAtMs < QUERY_INTERVAL_MS) return;
    this.#lastQueryAtMs = nowMs;
    this.#gossipMessage(this.#signedMessage('question', 0n, nowMs), nowMs);
  }

  onGossip(payload: Uint8Array, sender: PeerName, nowMs: number): OpaqueGossipData | null {
    const message = decodePeerNameMessage(payload);
    const relayed = this.#relay.onGossip(payload, sender, nowMs);
    if (relayed === null || message.name !== this.#options.name) return relayed;
    const own = this.ownClaim(nowMs);
    if (this.#isOwnUid(message.uid) || !this.#claimLimiter.tryTake(nowMs)) return relayed;
    // Do not give up the name because of a query, which may have been sent by this router before it
    // restarted. Only a reply proves that another host with this name is running.
    if (message.kind === 'question') {
      const sharesKey = this.#hasOurKey(message);
      if (this.#keepsName(own, message, sharesKey, nowMs)) {
        this.#gossipMessage(this.#signedMessage('kept', message.uid, nowMs), nowMs);
      } else if (sharesKey) this.#queryOwnName(nowMs);
    } else this.#handleReply(message, '', nowMs);
    return relayed;
  }

  /**
   * Handles a unicast message about a duplicate peer name. There are two cases. A query means that
   * a host with this router's name has connected to the sender. A reply answers a query that this
   * router sent about one of its connecting peers.
   */
  onGossipUnicast(payload: Uint8Array, source: PeerName, nowMs: number): void {
    const message = decodePeerNameMessage(payload);
    if (message.kind !== 'question') {
      const { newcomer } = this.#pendingQueries.get(message.about) ?? {};
      const key = this.#deps.keyOf(message.name);
      if (newcomer?.name !== message.name || (key !== null && !isFrom(key, message))) return;
      this.#pendingQueries.delete(message.about);
      // Admit an original whose clone started first. The clone is then refused in turn.
      const isClone =
        isSameKey(key, newcomer.hostKey) && isOriginal(newcomer) && !isOriginal(message);
      this.#deps.onOwnerReply(
        message.about,
        message.kind === 'released' || isClone ? null : payload,
      );
      return;
    }
    if (message.name !== this.#options.name) return;
    const own = this.ownClaim(nowMs);
    const isSame = this.#isOwnUid(message.uid);
    if (!isSame && !this.#claimLimiter.tryTake(nowMs)) return;
    // A query is not signed, so a host with a key always keeps its name.
    const yields =
      !isSame && this.#deps.hostKey === null && !this.#keepsName(own, message, false, nowMs);
    const reply = this.#signedMessage(isSame || yields ? 'released' : 'kept', message.uid, nowMs);
    this.sender?.unicast(source, encodePeerNameMessage(reply));
    if (yields) this.#deps.onConflict('unverified', { nickname: message.nickname, address: '' });
  }

  /**
   * Handles a connection to a host that has the same peer name as this router. Each end compares
   * the two priorities that were announced in the handshake, so both agree on which host keeps the
   * name.
   * @param session.ownNamePriorityMs The priority that this router announced, or null if it
   *   announced none because it is imitating Weave Net 2.
   */
  handleSameNamePeer(
    peer: ConnectingHost,
    session: { readonly ownNamePriorityMs: number | null; readonly remoteAddr: string },
    nowMs: number,
  ): void {
    const { hostKey, uid } = this.#deps;
    const own = { name: peer.name, uid: uid(), namePriorityMs: session.ownNamePriorityMs };
    const sharesKey = isSameKey(hostKey?.publicKey ?? null, peer.hostKey);
    if ((sharesKey && isOriginal(peer)) || !this.#keepsName(own, peer, sharesKey, nowMs)) {
      this.#reportConflict(sharesKey, { ...peer, address: session.remoteAddr }, nowMs);
    }
  }

  /**
   * Handles a refusal from a neighbour that reports the local peer name as taken.
   * @throws {DecodeError} If the refusal is malformed.
   */
  handleRefusal(refusal: Uint8Array, nowMs: number): void {
    const reader = new ByteReader(refusal);
    const address = toSafeLinkAddress(decodeUtf8(reader.bytes(reader.u8())));
    const message = decodePeerNameMessage(reader.rest());
    if (this.#claimLimiter.tryTake(nowMs)) this.#handleReply(message, address, nowMs);
  }

  /** Reports a conflict if the message is another host's reply that it keeps this host's name. */
  #handleReply(message: PeerNameMessage, address: string, nowMs: number): void {
    const { kind, name, uid, about, nickname } = message;
    const isForThisRouter = name === this.#options.name && about === this.#randomUid;
    if (kind !== 'kept' || !isForThisRouter || this.#winsTie(uid, nowMs)) return;
    if (this.#deps.hostKey === null) this.#deps.onConflict('unverified', { nickname, address });
    else if (this.#hasOurKey(message)) this.#reportConflict(true, { ...message, address }, nowMs);
    else if (this.#deps.rivalKeys().some((key) => isFrom(key, message))) {
      this.#reportConflict(false, { ...message, address }, nowMs);
    }
  }

  /** Reports an authenticated conflict, and remembers it unless either host will resolve it. */
  #reportConflict(sharesKey: boolean, other: PeerNameClaim & PeerNameOwner, nowMs: number): void {
    const { nickname, address } = other;
    if (this.#deps.onConflict(sharesKey ? 'own-key' : 'other-key', { nickname, address })) return;
    const isCutOff = this.#deps.hasNoConnections();
    if (isCutOff || (sharesKey && isOriginal(other)))
      this.#conflict = { sharesKey, atMs: nowMs, isCutOff };
  }

  /**
   * Decides whether this host keeps its peer name. A decision by priority is remembered for
   * VERDICT_MS.
   */
  #keepsName(own: PeerNameClaim, other: PeerNameClaim, sharesKey: boolean, nowMs: number): boolean {
    if (sharesKey && (isOriginal(own) || isOriginal(other))) return isOriginal(own);
    if (isFresh(this.#wonConflictsByUid, other.uid, nowMs, VERDICT_MS)) return true;
    if (yieldsTo(own, other)) return false;
    this.#wonConflictsByUid.set(other.uid, nowMs);
    return true;
  }

  /** This router never signs `kept` about its own UID, so such a reply cannot be a reflection. */
  #isOwnUid(uid: bigint): boolean {
    return uid === this.#randomUid || uid === this.#deps.uid();
  }

  #hasOurKey(message: PeerNameMessage): boolean {
    const { hostKey } = this.#deps;
    return hostKey === null || isFrom(hostKey.publicKey, message);
  }

  /** Breaks the tie when both hosts have decided to keep the name. The lower UID wins. */
  #winsTie(other: bigint, nowMs: number): boolean {
    return isFresh(this.#wonConflictsByUid, other, nowMs, VERDICT_MS) && this.#deps.uid() < other;
  }

  #signedMessage(kind: PeerNameMessage['kind'], about: bigint, nowMs: number): PeerNameMessage {
    const claim = { ...this.ownClaim(nowMs), kind, about };
    const proof = this.#deps.hostKey?.sign(PROOF_LABEL, encodeClaim(claim)) ?? NO_PROOF;
    return { ...claim, proof, nickname: this.#options.nickname };
  }

  #gossipMessage(message: PeerNameMessage, nowMs: number): void {
    // Record the message as seen, so that it is not relayed again when it comes back.
    const data = this.#relay.onGossip(encodePeerNameMessage(message), message.name, nowMs);
    if (data !== null) this.sender?.sendToRandomNeighbours(data);
  }
}

const isSameKey = (a: Uint8Array | null, b: Uint8Array | null): boolean =>
  a !== null && b !== null && equalBytes(a, b);

const isFrom = (key: Uint8Array, message: PeerNameMessage): boolean =>
  isSignedBy(key, message.proof, PROOF_LABEL, encodeClaim(message));

const isFresh = (
  times: LRUCache<bigint, number>,
  uid: bigint,
  nowMs: number,
  memoryMs: number,
): boolean => nowMs - (times.peek(uid) ?? Number.NEGATIVE_INFINITY) < memoryMs;
