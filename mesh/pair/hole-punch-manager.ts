/**
 * UDP hole punching between hosts that cannot open a TCP connection, because both are behind a NAT
 * or firewall. Both hosts start sending at the same moment, so that each NAT sees an outbound
 * datagram before the first inbound one:
 *
 *   pair key ─> waiting ─ "go", half an RTT ─> trying ─ heartbeats in both directions ─> open
 *                  ▲                             │ 3 s timeout                            │
 *                  └──────── next key ───────────┴──── link lost: request a new key ──────┘
 *
 * A direct link uses an overlay transport (UDP) but has no TCP session. Control messages that would
 * normally use TCP are sent as unicast gossip on a dedicated channel. `epoch` identifies the key
 * that the link started with:
 *
 *   0 ‖ epoch u8                                                  go
 *   1 ‖ epoch u8 ‖ number u32be ‖ tag u8 ‖ message ‖ MAC 16       transport control message
 *   2 ‖ epoch u8 ‖ number u32be ‖ newer epoch u8 ‖ MAC 16         ready to decrypt with that key
 *   3 ‖ epoch u8 ‖ number u32be ‖ 0 ‖ MAC 16                      close the link
 *
 * Direct links are not part of the topology, so they do not affect other peers.
 *
 * Without a gossip route to the peer, a closed link could not be opened again. An idle link then
 * stays open and keeps its key, and a lost link is `silent` for a while, in case its path returns.
 */
import { createHmac, hkdfSync, timingSafeEqual } from 'node:crypto';
import {
  ByteReader,
  ByteWriter,
  concatBytes,
  encodeUtf8,
  wipeBytes,
} from '../../lib/core/bytes.js';
import { DecodeError } from '../../lib/core/errors.js';
import { type Endpoint, ipFamily } from '../../lib/core/ip.js';
import type { PeerName } from '../../lib/core/peer-name.js';
import { TokenBucket } from '../../lib/core/rate-limits.js';
import { CONTROL_TAG } from '../control-message.js';
import {
  type GossipSender,
  NOOP_GOSSIP_SENDER,
  type PartialGossipChannel,
} from '../gossip-channel.js';
import { DEFAULT_TRANSPORT_NAME, type LinkCost } from '../overlay-transport.js';
import type { TransportSelector, TransportSelectorAction } from '../transport-selector.js';
import type { HostEndpoints } from './host-endpoints.js';
import { isCarrierNat, isSymmetricNat, type NatCandidate } from './nat-candidates.js';
import type { PairKeyExchangeResult } from './pair-key-exchange.js';

const DIRECT_CHANNEL = 'direct';
const KIND = { go: 0, control: 1, ready: 2, end: 3 } as const;
const MAC_BYTES = 16;
const HEAD_BYTES = 7;
const SECRETS_INFO = encodeUtf8('weave-net 3 direct link');
const SECRET_BYTES = { session: 32, uid: 8, mac: 32 } as const;
/**
 * The host that initiated the key exchange sends a "go" message to start hole punching. If that
 * message does not arrive within this time, the other host starts without it.
 */
const GO_MS = 1_500;
/** Timeout for a hole punching attempt. Nearly all successful attempts complete within a second. */
const TRY_MS = 3_000;
/**
 * Delay before a failed hole punching attempt is first retried. The delay lets NAT devices expire
 * the conntrack entries that the failed attempt created. Later retries come with each new pair key,
 * for as long as there is traffic.
 */
const RETRY_MS = 35_000;
/** Interval between rekeys of an open link. */
const RENEW_MS = 3 * 60_000;
/** Idle timeout, after which the link is closed and its NAT mapping is allowed to expire. */
const UNUSED_MS = 5 * 60_000;
/**
 * How long a lost link is probed if it cannot be replaced. It outlasts the restart of a modem, and
 * is limited because the peer's address may be given to someone else.
 */
const SILENT_MS = 10 * 60_000;
/** Interval between repeated key requests. */
const KEY_REQUEST_INTERVAL_MS = 1_000;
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

interface HolePunchedLink {
  readonly peer: PeerName;
  readonly connId: number;
  readonly epoch: number;
  readonly macKey: Uint8Array;
  /** Whether the attempt probed only one IP address. */
  readonly isSingleAddress: boolean;
  state: 'waiting' | 'trying' | 'open' | 'silent';
  /**
   * The time of the link's next timer. Depending on `state`, the timer starts hole punching
   * (`waiting`), renews the key (`open`) or abandons the link (`trying` and `silent`).
   */
  dueAtMs: number;
  /** Sequence numbers of the last control messages sent and received. */
  lastSentSequence: number;
  lastReceivedSequence: number;
  /**
   * The new key that the peer has not confirmed yet, or null if no rekey is in progress. The peer
   * uses this `macKey` only if it has lost the link and starts another one with the new key.
   */
  rekey: { readonly epoch: number; readonly macKey: Uint8Array } | null;
}

interface PeerPunchState {
  link: HolePunchedLink | null;
  /** The message that closed the previous link. It is lost if no relay was reachable. */
  lastEnd: { readonly epoch: number; readonly message: Uint8Array } | null;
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

export interface DirectLinkStatus {
  readonly peer: PeerName;
  readonly isOpen: boolean;
  readonly fault: HolePunchFailure | null;
}

export interface HolePunchManagerDeps {
  readonly transports: Pick<
    TransportSelector,
    'prepare' | 'confirm' | 'stop' | 'handleControl' | 'renewKey' | 'useNewKey' | 'testPath'
  >;
  /**
   * Starts a new end-to-end key exchange with the peer. Its completion triggers a hole punching
   * attempt or a rekey.
   */
  readonly requestPairKey: (peer: PeerName, nowMs: number) => void;
  /** Returns the IP addresses and ports at which this host may currently be reachable. */
  readonly localCandidates: () => readonly NatCandidate[];
  /**
   * Returns whether this router has a TCP session with the peer. If it has, hole punching is
   * unnecessary.
   */
  readonly hasSession: (peer: PeerName) => boolean;
  readonly canGossipWith: (peer: PeerName) => boolean;
  readonly endpoints: Pick<HostEndpoints, 'usable'>;
  /** Called when the cost of a link changes. The cost is null if the link is good or closed. */
  readonly onLinkCostChanged: (peer: PeerName, cost: LinkCost | null) => void;
  /** Called when the set of open links changes, and when a silent link is abandoned. */
  readonly onOpenLinksChanged: () => void;
  readonly countEvent: (event: string) => void;
}

export class HolePunchManager implements PartialGossipChannel {
  readonly name = DIRECT_CHANNEL;
  /** The gossip sender, which the mesh sets when it registers this channel. */
  sender: GossipSender = NOOP_GOSSIP_SENDER;
  readonly #localPeer: PeerName;
  readonly #deps: HolePunchManagerDeps;
  /**
   * The hole punching state for each peer, least recently used first. The map holds at most
   * MAX_PAIRS entries.
   */
  readonly #stateByPeer = new Map<PeerName, PeerPunchState>();
  /** Links by connection ID. The map holds at most MAX_PAIRS entries. */
  readonly #links = new Map<number, HolePunchedLink>();
  readonly #attemptLimiter = new TokenBucket(ALL_ATTEMPTS, 0);
  readonly #addressChangeLimiter = new TokenBucket(ADDRESS_CHANGE_RATE, 0);
  /**
   * The connection ID for the next hole-punched link. These IDs are negative, so that they cannot
   * clash with the positive IDs of TCP sessions.
   */
  #nextConnId = -1;

  constructor(self: PeerName, deps: HolePunchManagerDeps) {
    this.#localPeer = self;
    this.#deps = deps;
  }

  /** The peers that currently have an open direct link. */
  get peersWithOpenLink(): ReadonlySet<PeerName> {
    const links = [...this.#links.values()];
    return new Set(links.filter(({ state }) => state === 'open').map(({ peer }) => peer));
  }

  isOpen(peer: PeerName): boolean {
    return this.#stateByPeer.get(peer)?.link?.state === 'open';
  }

  /** Returns whether the link to the peer is open, or is silent and may work again. */
  isEstablished(peer: PeerName): boolean {
    return this.isOpen(peer) || this.#stateByPeer.get(peer)?.link?.state === 'silent';
  }

  /** Tests the open link to a peer, if there is one, and takes it down if it does not respond. */
  probe(peer: PeerName): void {
    const link = this.#stateByPeer.get(peer)?.link;
    if (link?.state === 'open') this.#deps.transports.testPath(link.connId);
  }

  /** Abandons a silent link to a peer that has a route again, so that a new one can be opened. */
  handleRouteRestored(peer: PeerName, nowMs: number): void {
    const link = this.#stateByPeer.get(peer)?.link;
    if (link?.state === 'silent') link.dueAtMs = nowMs;
  }

  status(): readonly DirectLinkStatus[] {
    return [...this.#stateByPeer].map(([peer, { link, lastFailure, failureCount }]) => {
      return {
        peer,
        isOpen: link?.state === 'open',
        fault: failureCount === 0 ? null : lastFailure,
      };
    });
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
    const { peer, epoch, localCandidates, remoteCandidates, roundTripMs } = paired;
    if (this.#deps.hasSession(peer)) return;
    const pair = this.#stateOf(peer, nowMs);
    if (pair.link?.state === 'silent') this.#failAttempt(pair.link, nowMs);
    pair.requestAtMs = null;
    if (pair.link?.state === 'open') {
      this.#renewKey(pair.link, paired, nowMs);
      return;
    }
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
    // The peer may already have opened the link that this attempt replaces.
    this.#closeLink(pair);
    pair.lastFailure = diagnoseNat(localCandidates, remoteCandidates);
    pair.link = this.#prepare(paired, endpoints, nowMs);
    if (roundTripMs !== null) this.sender.unicast(peer, Uint8Array.of(KIND.go, epoch));
  }

  /**
   * Immediately retries hole punching to unconnected peers if this host's NAT traversal candidates
   * have changed since the last attempt. Open links are probed, because an idle or avoided one
   * would otherwise seem to work, and it can only be replaced while a relay exists.
   */
  handleAddressObserved(nowMs: number): void {
    const ours = JSON.stringify(this.#deps.localCandidates());
    const moved = [...this.#stateByPeer].filter(([, pair]) => pair.localCandidatesKey !== ours);
    if (moved.length === 0 || !this.#addressChangeLimiter.tryTake(nowMs)) return;
    for (const [peer, pair] of moved) {
      if (this.isOpen(peer)) {
        pair.localCandidatesKey = ours;
        this.probe(peer);
      } else pair.requestAtMs = nowMs;
    }
  }

  /** Closes any link to the peer and discards its state. */
  forget(peer: PeerName): void {
    const pair = this.#stateByPeer.get(peer);
    if (pair === undefined) return;
    const wasOpen = this.isEstablished(peer);
    this.#stateByPeer.delete(peer);
    this.#closeLink(pair);
    if (wasOpen) this.#deps.onOpenLinksChanged();
  }

  /** Closes the links to all peers for which `shouldKeep` returns false. */
  retainPeers(shouldKeep: (peer: PeerName) => boolean): void {
    for (const peer of [...this.#stateByPeer.keys()]) if (!shouldKeep(peer)) this.forget(peer);
  }

  onGossipUnicast(payload: Uint8Array, source: PeerName, nowMs: number): void {
    const reader = new ByteReader(payload);
    const kind = reader.u8();
    const epoch = reader.u8();
    const { link = null, lastEnd = null } = this.#stateByPeer.get(source) ?? {};
    if (kind > KIND.end)
      throw new DecodeError('direct-message', `unknown NAT traversal message type ${kind}`);
    if (
      kind === KIND.end &&
      link?.rekey?.epoch === epoch &&
      hasValidMac(link.rekey.macKey, source, payload)
    ) {
      // The link is half-open, for example because the peer has restarted. The peer used the new
      // key for hole punching, which cannot succeed while this host treats each key as a rekey.
      this.#failAttempt(link, nowMs);
      return;
    }
    if (link?.epoch !== epoch) {
      // The peer is rekeying a link that this host has closed, so it missed the notification.
      if (kind === KIND.ready && lastEnd?.epoch === epoch)
        this.sender.unicast(source, lastEnd.message);
      return;
    }
    if (kind === KIND.go) {
      if (link.state === 'waiting') this.#startPunching(link, nowMs);
      return;
    }
    const number = reader.u32be();
    const tag = reader.u8();
    const message = this.#authenticate(link, payload, number);
    if (message === null) this.#deps.countEvent('direct-control-refused');
    else if (kind === KIND.ready) this.#handleKeyReady(link, tag);
    else if (kind === KIND.end) this.#handleEnd(link, nowMs);
    else this.#deps.transports.handleControl(link.connId, message, nowMs);
  }

  /** Handles a transport action. Returns false if the action does not belong to a direct link. */
  handleTransportAction(action: TransportSelectorAction, nowMs: number): boolean {
    if (!('connId' in action) || action.connId >= 0) return false;
    const link = this.#links.get(action.connId);
    if (link === undefined) return true;
    if (action.type === 'send')
      this.#send(link, KIND.control, CONTROL_TAG.overlayControl, action.payload);
    else if (action.type === 'cost') this.#deps.onLinkCostChanged(link.peer, action.cost);
    else if (action.type === 'established') this.#markOpen(link, nowMs);
    else if (action.type === 'held') this.#handlePathLost(link, nowMs);
    else if (action.type === 'exhausted') this.#failAttempt(link, nowMs);
    return true;
  }

  nextTimeoutMs(): number {
    let next = Infinity;
    for (const { link, requestAtMs, lastTrafficAtMs } of this.#stateByPeer.values()) {
      const unusedAtMs = lastTrafficAtMs + UNUSED_MS;
      next = Math.min(next, link?.dueAtMs ?? Infinity, requestAtMs ?? Infinity, unusedAtMs);
    }
    return next;
  }

  handleTimeout(nowMs: number): void {
    for (const [peer, pair] of [...this.#stateByPeer]) {
      const { link } = pair;
      if (nowMs - pair.lastTrafficAtMs >= UNUSED_MS) {
        if (!this.#isIrreplaceable(peer)) {
          this.forget(peer);
          continue;
        }
        pair.lastTrafficAtMs = nowMs;
      }
      if (link !== null && nowMs >= link.dueAtMs) {
        if (link.state === 'waiting') this.#startPunching(link, nowMs);
        else if (link.state !== 'open') this.#failAttempt(link, nowMs);
        else {
          link.dueAtMs = nowMs + RENEW_MS;
          pair.requestAtMs = nowMs;
        }
      }
      if (pair.requestAtMs !== null && nowMs >= pair.requestAtMs) {
        pair.requestAtMs = nowMs + KEY_REQUEST_INTERVAL_MS;
        this.#deps.requestPairKey(peer, nowMs);
      }
    }
  }

  #prepare(
    paired: PairKeyExchangeResult,
    endpoints: readonly Endpoint[],
    nowMs: number,
  ): HolePunchedLink {
    const { peer, epoch, cipher, roundTripMs } = paired;
    const { sessionKey, connectionUid, macKey } = deriveSecrets(paired.linkKey);
    const connId = this.#nextConnId--;
    const [first, ...others] = endpoints as readonly [Endpoint, ...Endpoint[]];
    this.#deps.transports.prepare(
      {
        connId,
        localPeer: this.#localPeer,
        remotePeer: peer,
        outbound: this.#localPeer < peer,
        connectionUid,
        cipher,
        sessionKey,
        localIp: '',
        remoteIp: first.ip,
        remotePort: first.port,
        alternativeEndpoints: others,
        isDirect: true,
      },
      [DEFAULT_TRANSPORT_NAME],
    );
    wipeBytes(sessionKey);
    const dueAtMs = nowMs + (roundTripMs === null ? GO_MS : roundTripMs / 2);
    const link: HolePunchedLink = {
      peer,
      connId,
      epoch,
      macKey,
      state: 'waiting',
      dueAtMs,
      isSingleAddress: others.every(({ ip }) => ip === first.ip),
      lastSentSequence: 0,
      lastReceivedSequence: 0,
      rekey: null,
    };
    this.#links.set(connId, link);
    return link;
  }

  #startPunching(link: HolePunchedLink, nowMs: number): void {
    link.state = 'trying';
    link.dueAtMs = nowMs + TRY_MS;
    this.#deps.countEvent('direct-attempts');
    this.#deps.transports.confirm(link.connId);
  }

  #markOpen(link: HolePunchedLink, nowMs: number): void {
    const pair = this.#stateByPeer.get(link.peer);
    if (pair === undefined || link.state === 'open') return;
    const isRefunded = link.isSingleAddress && link.state !== 'silent';
    link.state = 'open';
    link.dueAtMs = nowMs + RENEW_MS;
    pair.failureCount = 0;
    // Refund the rate limit token only if the attempt probed a single address. Otherwise a peer
    // could list a third party's address along with its real one and trigger unlimited probes.
    if (isRefunded)
      for (const bucket of [pair.attemptLimiter, this.#attemptLimiter]) bucket.refund();
    this.#deps.countEvent('direct-links-opened');
    this.#deps.onOpenLinksChanged();
  }

  #isIrreplaceable(peer: PeerName): boolean {
    return this.isEstablished(peer) && !this.#deps.canGossipWith(peer);
  }

  #handlePathLost(link: HolePunchedLink, nowMs: number): void {
    if (!this.#isIrreplaceable(link.peer)) this.#failAttempt(link, nowMs);
    else if (link.state === 'open') {
      link.state = 'silent';
      link.dueAtMs = nowMs + SILENT_MS;
      this.#deps.onOpenLinksChanged();
    }
  }

  #failAttempt(link: HolePunchedLink, nowMs: number): void {
    const pair = this.#stateByPeer.get(link.peer);
    if (pair === undefined) return;
    const wasOpen = this.isEstablished(link.peer);
    this.#closeLink(pair);
    if (wasOpen) {
      // Retry immediately, because a NAT may have restarted and assigned a different port.
      pair.requestAtMs = nowMs;
      this.#deps.countEvent('direct-links-lost');
      this.#deps.onOpenLinksChanged();
      return;
    }
    pair.failureCount += 1;
    this.#deps.countEvent('direct-attempts-failed');
    if (pair.failureCount === 1) pair.requestAtMs = nowMs + RETRY_MS;
  }

  /**
   * Closes the link and notifies the peer. Without the notification, the peer would keep sending on
   * the link until a timeout.
   */
  #closeLink(pair: PeerPunchState): void {
    const { link } = pair;
    if (link === null) return;
    pair.lastEnd = { epoch: link.epoch, message: this.#send(link, KIND.end, 0, new Uint8Array(0)) };
    pair.link = null;
    this.#links.delete(link.connId);
    this.#deps.transports.stop(link.connId);
    this.#deps.onLinkCostChanged(link.peer, null);
    wipeBytes(link.macKey);
    clearRekey(link);
  }

  /**
   * Installs a new key for decryption and notifies the peer. This host starts encrypting with the
   * key once the peer confirms that it has installed the key too.
   */
  #renewKey(link: HolePunchedLink, { linkKey, epoch }: PairKeyExchangeResult, nowMs: number): void {
    const { sessionKey, macKey } = deriveSecrets(linkKey);
    link.dueAtMs = nowMs + RENEW_MS;
    clearRekey(link);
    link.rekey = { epoch, macKey };
    this.#deps.transports.renewKey(link.connId, keyNumber(link, epoch), sessionKey);
    wipeBytes(sessionKey);
    this.#send(link, KIND.ready, epoch, new Uint8Array(0));
  }

  /** Handles a message in which the peer closes the link. */
  #handleEnd(link: HolePunchedLink, nowMs: number): void {
    const wasRekeying = link.rekey !== null;
    this.#failAttempt(link, nowMs);
    // The peer has used the new key for another attempt, so both hosts must start again.
    if (wasRekeying) return;
    // The peer closed a working link deliberately, so cancel the retry that `#failAttempt` has just
    // scheduled. If the peer needs the link again, it will start a new key exchange.
    const pair = this.#stateByPeer.get(link.peer);
    if (link.state === 'open' && pair !== undefined) pair.requestAtMs = null;
  }

  #handleKeyReady(link: HolePunchedLink, epoch: number): void {
    if (link.rekey?.epoch === epoch) {
      clearRekey(link);
      this.#deps.transports.useNewKey(link.connId);
    }
  }

  /** Authenticates and sends a control message, and returns the bytes that were sent. */
  #send(link: HolePunchedLink, kind: number, tag: number, message: Uint8Array): Uint8Array {
    link.lastSentSequence += 1;
    const head = new ByteWriter(HEAD_BYTES)
      .u8(kind)
      .u8(link.epoch)
      .u32be(link.lastSentSequence)
      .u8(tag);
    const content = concatBytes(head.finish(), message);
    const bytes = concatBytes(content, macOf(link.macKey, this.#localPeer, content));
    this.sender.unicast(link.peer, bytes);
    return bytes;
  }

  /** Authenticates a message and returns its body, or null if the message is forged or replayed. */
  #authenticate(link: HolePunchedLink, payload: Uint8Array, number: number): Uint8Array | null {
    if (number <= link.lastReceivedSequence || !hasValidMac(link.macKey, link.peer, payload))
      return null;
    link.lastReceivedSequence = number;
    return payload.slice(HEAD_BYTES, -MAC_BYTES);
  }

  #stateOf(peer: PeerName, nowMs: number): PeerPunchState {
    const known = this.#stateByPeer.get(peer);
    if (known !== undefined) return known;
    const pair: PeerPunchState = {
      link: null,
      lastEnd: null,
      lastTrafficAtMs: nowMs,
      failureCount: 0,
      localCandidatesKey: '',
      remoteCandidatesKey: '',
      requestAtMs: null,
      lastFailure: null,
      attemptLimiter: new TokenBucket(ATTEMPTS, nowMs),
    };
    this.#stateByPeer.set(peer, pair);
    const [oldest] = this.#stateByPeer.keys();
    if (this.#stateByPeer.size > MAX_PAIRS && oldest !== undefined) this.forget(oldest);
    return pair;
  }
}

function clearRekey(link: HolePunchedLink): void {
  if (link.rekey !== null) wipeBytes(link.rekey.macKey);
  link.rekey = null;
}

function hasValidMac(key: Uint8Array, source: PeerName, payload: Uint8Array): boolean {
  const end = payload.length - MAC_BYTES;
  if (end < HEAD_BYTES) return false;
  return timingSafeEqual(payload.subarray(end), macOf(key, source, payload.subarray(0, end)));
}

function deriveSecrets(key: Uint8Array) {
  const { session, uid, mac } = SECRET_BYTES;
  const none = new Uint8Array(0);
  const bytes = new Uint8Array(hkdfSync('sha512', key, none, SECRETS_INFO, session + uid + mac));
  const reader = new ByteReader(bytes);
  const sessionKey = reader.bytes(session).slice();
  const connectionUid = reader.u64be();
  const macKey = reader.rest().slice();
  wipeBytes(bytes);
  return { sessionKey, connectionUid, macKey };
}

/**
 * Converts the sequence number (epoch) of an end-to-end key to the numbering that the data
 * transport uses. End-to-end epochs start at a random value and wrap at 256. The transport numbers
 * the keys of each link from 1.
 */
const keyNumber = (link: HolePunchedLink, epoch: number): number =>
  1 + ((epoch - link.epoch) & 0xff);

/** Computes a message's MAC. The sender's name is included to prevent reflection attacks. */
const macOf = (key: Uint8Array, source: PeerName, content: Uint8Array): Uint8Array =>
  createHmac('sha256', key)
    .update(new ByteWriter(6).u48be(source).finish())
    .update(content)
    .digest()
    .subarray(0, MAC_BYTES);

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
