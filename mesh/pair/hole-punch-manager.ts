/**
 * UDP hole punching between hosts that cannot open a TCP connection, because both are behind a NAT
 * or firewall. This class decides when to send hellos, and to which addresses. The stream that they
 * open (stream-port.ts) carries an ordinary session.
 *
 * While a relay exists, each pair key exchange starts an attempt. Both hosts start sending at the
 * same moment, so that each NAT sees an outbound datagram before the first inbound one:
 *
 *   pair key ─> "go", half an RTT ─> hellos for 3 s ─> stream ─> failure: request a new key
 *
 * Without a route to a former neighbour, both hosts keep sending hellos to each other's last
 * addresses instead.
 * Source: spec/protocol.md 10.3.
 */
import { concatBytes } from '../../lib/core/bytes.ts';
import { DecodeError } from '../../lib/core/errors.ts';
import { type Endpoint, ipFamily } from '../../lib/core/ip.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { TokenBucket } from '../../lib/core/rate-limits.ts';
import {
  type GossipSender,
  NOOP_GOSSIP_SENDER,
  type PartialGossipChannel,
} from '../gossip/gossip-channel.ts';
import type { HostEndpoints } from './host-endpoints.ts';
import { isCarrierNat, isSymmetricNat, type NatCandidate } from './nat-candidates.ts';
import type { PairKeyExchangeResult } from './pair-key-exchange.ts';
import type { StreamEvent, StreamPort } from './stream-port.ts';

const DIRECT_CHANNEL = 'direct';
const KIND = { go: 0, reset: 1 } as const;
/**
 * The host that initiated the key exchange sends a "go" message to start hole punching. If that
 * message does not arrive within this time, the other host starts without it.
 */
const GO_MS = 1_500;
/**
 * The pauses after each round of hellos in an attempt, which fails after the last one. Nearly all
 * successful attempts complete within a second.
 */
const ROUND_PAUSES_MS = [40, 80, 160, 500, 500, 500, 500, 720];
/**
 * Delay before a failed hole punching attempt is first retried. The delay lets NAT devices expire
 * the conntrack entries that the failed attempt created. Later retries come with each new pair key,
 * for as long as there is traffic.
 */
const RETRY_MS = 35_000;
/** Idle timeout, after which a session that has an alternative is closed. */
const UNUSED_MS = 5 * 60_000;
/**
 * The interval between hellos to absent peers is this share of the time since the last one was
 * lost. Its maximum keeps a NAT mapping alive, so the two hosts need not agree on a moment.
 */
const SEARCH = { share: 1 / 30, minIntervalMs: 1_000, maxIntervalMs: 20_000, maxEndpoints: 4 };
/**
 * Delay before the first search after a start. A relay normally answers sooner, and an
 * uncoordinated hello can make the peer's NAT change its port.
 */
const FIRST_SEARCH_MS = 2_000;
/** Interval between repeated key requests. */
const KEY_REQUEST_INTERVAL_MS = 1_000;
/** Maximum number of peers with hole punching state, and thus of hole-punched sessions. */
const MAX_PAIRS = 200;
/**
 * Rate limits on hole punching attempts: ATTEMPTS for each peer, and ALL_ATTEMPTS for all peers
 * together. Limits are needed because each attempt sends a few dozen datagrams to addresses that
 * the peer chose, which may belong to a third party. A successful attempt to a single address is
 * not counted.
 *
 * The overall burst is large enough to try every peer of a full mesh (`--eager`) at once. Hole
 * punching only works if both hosts try at the same time, so attempts should not be delayed.
 */
const ATTEMPTS = { capacity: 3, refillMs: 30_000 };
const ALL_ATTEMPTS = { capacity: 50, refillMs: 200 };
/**
 * Rate limit on retries that are triggered by a change in this host's observed address. A neighbour
 * could otherwise force retries by reporting false changes.
 */
const ADDRESS_CHANGE_RATE = { capacity: 10, refillMs: 10_000 };

interface Attempt {
  readonly endpoints: readonly Endpoint[];
  /** The number of rounds of hellos sent so far. */
  rounds: number;
  nextRoundAtMs: number;
}

interface PeerPunchState {
  attempt: Attempt | null;
  /** The time at which traffic with this peer was last seen. */
  lastTrafficAtMs: number;
  failureCount: number;
  /**
   * The candidate addresses of this host and of the peer in the last hole punching attempt. They
   * are stored as JSON so that changes are easy to detect.
   */
  localCandidatesKey: string;
  remoteCandidatesKey: string;
  /** The time at which to request the next key, or null to wait until traffic requires a key. */
  requestAtMs: number | null;
  /** The likely cause if the last attempt failed, or null if no attempt has been made. */
  lastFailure: HolePunchFailure | null;
  readonly attemptLimiter: TokenBucket;
}

/**
 * Why hole punching failed: a carrier-grade NAT (`carrier`) or a symmetric NAT (`ports`) at the
 * local end, the remote end or both, or no response (`silent`).
 */
export type HolePunchFailure = `${'carrier' | 'ports'}-${'here' | 'there' | 'both'}` | 'silent';

export interface HolePunchManagerDeps {
  readonly streams: StreamPort;
  /** Starts a new end-to-end key exchange with the peer, which triggers an attempt. */
  readonly requestPairKey: (peer: PeerName, nowMs: number) => void;
  /** Returns the IP addresses and ports at which this host may currently be reachable. */
  readonly localCandidates: () => readonly NatCandidate[];
  /** Returns false if the peer has a session, or if UDP must not be used with it. */
  readonly wantsStream: (peer: PeerName) => boolean;
  readonly canReach: (peer: PeerName) => boolean;
  /** Returns the last addresses of the peers whose last session was hole-punched. */
  readonly formerEndpoints: () => ReadonlyMap<PeerName, readonly Endpoint[]>;
  readonly endpoints: Pick<HostEndpoints, 'usable'>;
  /** Called every few minutes while the stream to a peer carries no workload traffic. */
  readonly onUnused: (peer: PeerName, nowMs: number) => void;
  readonly countEvent: (event: string) => void;
}

export class HolePunchManager implements PartialGossipChannel {
  readonly name = DIRECT_CHANNEL;
  /** The gossip sender, which the mesh sets when it registers this channel. */
  sender: GossipSender = NOOP_GOSSIP_SENDER;
  readonly #deps: HolePunchManagerDeps;
  /** The state for each peer, least recently used first. It has at most MAX_PAIRS entries. */
  readonly #stateByPeer = new Map<PeerName, PeerPunchState>();
  readonly #attemptLimiter = new TokenBucket(ALL_ATTEMPTS, 0);
  readonly #addressChangeLimiter = new TokenBucket(ADDRESS_CHANGE_RATE, 0);
  #search: { readonly sinceMs: number; nextRoundAtMs: number } | null = null;

  constructor(deps: HolePunchManagerDeps) {
    this.#deps = deps;
  }

  start(nowMs: number): void {
    this.#startSearch(nowMs + FIRST_SEARCH_MS);
  }

  /** Returns the peers whose last attempt has failed, with the likely cause. */
  listFailures(): { readonly peer: PeerName; readonly fault: HolePunchFailure }[] {
    return [...this.#stateByPeer].flatMap(([peer, { lastFailure, failureCount }]) =>
      failureCount === 0 || lastFailure === null ? [] : { peer, fault: lastFailure },
    );
  }

  /** Records that local workloads are exchanging frames with the peer. */
  noteTraffic(peer: PeerName, nowMs: number): void {
    const pair = this.#stateByPeer.get(peer);
    if (pair === undefined) return;
    pair.lastTrafficAtMs = nowMs;
    this.#stateByPeer.delete(peer);
    this.#stateByPeer.set(peer, pair);
  }

  handlePairKey(paired: PairKeyExchangeResult, nowMs: number): void {
    const { peer, localCandidates, remoteCandidates, roundTripMs } = paired;
    // A peer that needs a key may have lost its end of the stream.
    if (this.#probeStream(peer, nowMs) || !this.#deps.wantsStream(peer)) return;
    const pair = this.#stateOf(peer, nowMs);
    if (pair === null) return;
    pair.requestAtMs = null;
    if (JSON.stringify(this.#deps.localCandidates()) !== JSON.stringify(localCandidates)) {
      // This host's candidate addresses changed during the key exchange. Repeat the exchange, so
      // that the peer receives the new addresses.
      pair.requestAtMs = nowMs;
      return;
    }
    const tried = {
      localCandidatesKey: JSON.stringify(localCandidates),
      remoteCandidatesKey: JSON.stringify(remoteCandidates),
    };
    const isNew =
      pair.localCandidatesKey !== tried.localCandidatesKey ||
      pair.remoteCandidatesKey !== tried.remoteCandidatesKey;
    if (isNew) Object.assign(pair, tried, { failureCount: 0 });
    const endpoints = inCommonFamilies(
      this.#deps.endpoints.usable(peer, remoteCandidates),
      localCandidates,
    );
    if (endpoints.length === 0) return;
    if (!pair.attemptLimiter.tryTake(nowMs) || !this.#attemptLimiter.tryTake(nowMs)) {
      pair.requestAtMs = nowMs + RETRY_MS;
      return;
    }
    pair.lastFailure = diagnoseNat(localCandidates, remoteCandidates);
    const nextRoundAtMs = nowMs + (roundTripMs === null ? GO_MS : roundTripMs / 2);
    pair.attempt = { endpoints, rounds: 0, nextRoundAtMs };
    this.#deps.countEvent('direct-attempts');
    if (roundTripMs !== null) this.sender.unicast(peer, Uint8Array.of(KIND.go));
  }

  /**
   * Immediately retries hole punching to unconnected peers if this host's NAT traversal candidates
   * have changed since the last attempt. Open streams are probed, because an idle one would
   * otherwise seem to work, and a new address can only be announced while a relay exists.
   */
  handleAddressObserved(nowMs: number): void {
    const ours = JSON.stringify(this.#deps.localCandidates());
    const moved = [...this.#stateByPeer].filter(([, pair]) => pair.localCandidatesKey !== ours);
    if (moved.length === 0 || !this.#addressChangeLimiter.tryTake(nowMs)) return;
    for (const [peer, pair] of moved) {
      if (this.#probeStream(peer, nowMs)) pair.localCandidatesKey = ours;
      else pair.requestAtMs = nowMs;
    }
  }

  /** Ends any attempt and retry, because the peer has a session. */
  handleConnected(peer: PeerName): void {
    const pair = this.#stateByPeer.get(peer);
    if (pair !== undefined)
      Object.assign(pair, { attempt: null, requestAtMs: null, failureCount: 0 });
  }

  handlePeerGone(peer: PeerName, nowMs: number): void {
    if (this.#deps.formerEndpoints().has(peer)) this.#startSearch(nowMs);
  }

  /** Handles a stream's event, after the session has handled it. */
  handleStreamEvent(event: StreamEvent, nowMs: number): void {
    const { peer } = event;
    const pair = this.#stateByPeer.get(peer);
    if (pair === undefined) return;
    if (event.type === 'opened') {
      // Refund the rate limit token only if the attempt probed a single address. Otherwise a peer
      // could list a third party's address along with its real one and trigger unlimited probes.
      if (pair.attempt?.endpoints.every(({ ip }) => ip === event.remote.ip))
        for (const bucket of [pair.attemptLimiter, this.#attemptLimiter]) bucket.refund();
      this.handleConnected(peer);
      this.#deps.countEvent('direct-links-opened');
    } else if (event.type === 'closed' && event.error !== null) {
      // Without the reset, the peer would keep sending on the dead path until its own timeout.
      if (event.reset !== null && this.#deps.canReach(peer))
        this.sender.unicast(peer, concatBytes(Uint8Array.of(KIND.reset), event.reset));
      // Retry immediately, because a NAT may have restarted and assigned a different port.
      pair.requestAtMs = nowMs;
      this.#deps.countEvent('direct-links-lost');
    }
  }

  onGossipUnicast(payload: Uint8Array, source: PeerName, nowMs: number): void {
    const [kind] = payload;
    const attempt = this.#stateByPeer.get(source)?.attempt;
    if (kind === KIND.reset) this.#deps.streams.handleDatagram(payload.subarray(1), null, nowMs);
    else if (kind !== KIND.go)
      throw new DecodeError('direct-message', `unknown NAT traversal message type ${kind}`);
    else if (attempt?.rounds === 0) this.#sendRound(source, attempt, nowMs);
  }

  nextTimeoutMs(): number {
    let next = Math.min(
      this.#search?.nextRoundAtMs ?? Infinity,
      this.#deps.streams.nextTimeoutMs(),
    );
    for (const { attempt, requestAtMs, lastTrafficAtMs } of this.#stateByPeer.values()) {
      const dueAtMs = Math.min(attempt?.nextRoundAtMs ?? Infinity, requestAtMs ?? Infinity);
      next = Math.min(next, dueAtMs, lastTrafficAtMs + UNUSED_MS);
    }
    return next;
  }

  handleTimeout(nowMs: number): void {
    const { streams, wantsStream, canReach } = this.#deps;
    streams.handleTimeout(nowMs);
    if (nowMs >= (this.#search?.nextRoundAtMs ?? Infinity)) this.#searchAbsentPeers(nowMs);
    for (const [peer, pair] of [...this.#stateByPeer]) {
      if (nowMs >= pair.lastTrafficAtMs + UNUSED_MS) {
        if (streams.connIdOf(peer) === undefined) {
          this.#forget(peer, nowMs);
          continue;
        }
        pair.lastTrafficAtMs = nowMs;
        this.#deps.onUnused(peer, nowMs);
      }
      if (pair.attempt !== null && nowMs >= pair.attempt.nextRoundAtMs) {
        if (pair.attempt.rounds < ROUND_PAUSES_MS.length)
          this.#sendRound(peer, pair.attempt, nowMs);
        else this.#failAttempt(pair, nowMs);
      }
      if (pair.requestAtMs !== null && nowMs >= pair.requestAtMs) {
        pair.requestAtMs = wantsStream(peer) ? nowMs + KEY_REQUEST_INTERVAL_MS : null;
        if (pair.requestAtMs !== null && canReach(peer)) this.#deps.requestPairKey(peer, nowMs);
      }
    }
  }

  /** Probes the stream to a peer. Returns false if there is none. */
  #probeStream(peer: PeerName, nowMs: number): boolean {
    const connId = this.#deps.streams.connIdOf(peer);
    if (connId !== undefined) this.#deps.streams.probe(connId, nowMs);
    return connId !== undefined;
  }

  #sendRound(peer: PeerName, attempt: Attempt, nowMs: number): void {
    for (const endpoint of attempt.endpoints) this.#deps.streams.sendHello(peer, endpoint);
    attempt.nextRoundAtMs = nowMs + (ROUND_PAUSES_MS[attempt.rounds++] as number);
  }

  #failAttempt(pair: PeerPunchState, nowMs: number): void {
    pair.attempt = null;
    pair.failureCount += 1;
    this.#deps.countEvent('direct-attempts-failed');
    if (pair.failureCount === 1) pair.requestAtMs = nowMs + RETRY_MS;
  }

  #startSearch(atMs: number): void {
    this.#search = { sinceMs: atMs, nextRoundAtMs: atMs };
  }

  /** Sends hellos to the former neighbours without a route, or ends the search if none is left. */
  #searchAbsentPeers(nowMs: number): void {
    const { formerEndpoints, canReach, wantsStream, streams } = this.#deps;
    const absent = [...formerEndpoints()].filter(([peer]) => !canReach(peer));
    if (this.#search === null || absent.length === 0) {
      this.#search = null;
      return;
    }
    const intervalMs = Math.max(
      (nowMs - this.#search.sinceMs) * SEARCH.share,
      SEARCH.minIntervalMs,
    );
    this.#search.nextRoundAtMs = nowMs + Math.ceil(Math.min(intervalMs, SEARCH.maxIntervalMs));
    for (const [peer, endpoints] of absent) {
      if (streams.connIdOf(peer) !== undefined || !wantsStream(peer)) continue;
      if (this.#stateOf(peer, nowMs) === null) continue;
      this.noteTraffic(peer, nowMs);
      for (const to of endpoints.slice(0, SEARCH.maxEndpoints)) streams.sendHello(peer, to);
    }
  }

  /** Returns null if the peer has no usable key, or if MAX_PAIRS other peers have streams. */
  #stateOf(peer: PeerName, nowMs: number): PeerPunchState | null {
    const { streams } = this.#deps;
    if (!this.#stateByPeer.has(peer) && this.#stateByPeer.size >= MAX_PAIRS) {
      const idle = this.#stateByPeer.keys().find((p) => streams.connIdOf(p) === undefined);
      if (idle === undefined) return null;
      this.#forget(idle, nowMs);
    }
    if (!streams.addPeer(peer, nowMs)) return null;
    return this.#stateByPeer.getOrInsertComputed(peer, () => ({
      attempt: null,
      lastTrafficAtMs: nowMs,
      failureCount: 0,
      localCandidatesKey: '',
      remoteCandidatesKey: '',
      requestAtMs: null,
      lastFailure: null,
      attemptLimiter: new TokenBucket(ATTEMPTS, nowMs),
    }));
  }

  #forget(peer: PeerName, nowMs: number): void {
    this.#stateByPeer.delete(peer);
    this.#deps.streams.removePeer(peer, nowMs);
  }
}

/**
 * Returns the peer's endpoints in address families that both hosts have. IPv6 comes first, because
 * it rarely uses NAT.
 */
function inCommonFamilies(theirs: readonly Endpoint[], ours: readonly Endpoint[]): Endpoint[] {
  const own = new Set(ours.map(({ ip }) => ipFamily(ip)));
  const common = theirs.filter(({ ip }) => own.has(ipFamily(ip)));
  return common.sort((a, b) => ipFamily(b.ip) - ipFamily(a.ip));
}

function diagnoseNat(
  ours: readonly NatCandidate[],
  theirs: readonly NatCandidate[],
): HolePunchFailure {
  const kind = [ours, theirs].some(isCarrierNat) ? 'carrier' : 'ports';
  const [here, there] = [ours, theirs].map(kind === 'carrier' ? isCarrierNat : isSymmetricNat);
  if (here && there) return `${kind}-both`;
  return here ? `${kind}-here` : there ? `${kind}-there` : 'silent';
}
