/**
 * Negotiates end-to-end keys between two hosts whose frames are relayed, so that relays cannot read
 * the frames. Either host sends a request when it needs a key. The messages travel as unicast
 * gossip, which Weave Net 2 peers also relay. Each message starts with a one-byte type:
 *
 *   request      0 ‖ ciphers u8 ‖ candidates
 *   response     1 ‖ cipher u8 ‖ epoch u8 ‖ candidates
 *   MTU report   2 ‖ MTU u16be ‖ destination u48
 *
 * In a request or response, the fields after the type are the payload of a Noise handshake between
 * hosts that know each other's static keys. The data plane stores and expires the resulting key
 * (fastdp/keys/), and reports when it needs a new one. The candidates are addresses for NAT
 * traversal (nat-candidates.ts). Each exchange triggers a hole punching attempt
 * (hole-punch-manager.ts).
 *
 * A retransmitted request gets the same response. A replayed request produces a key that the other
 * host does not have, so the data plane never encrypts with it. If both hosts send requests at the
 * same time, the request from the lower peer name wins.
 *
 * A relay sends an MTU report to the source of an encrypted frame that is too large for the next
 * hop.
 */

import { LRUCache } from 'lru-cache';
import {
  ByteReader,
  ByteWriter,
  concatBytes,
  encodeUtf8,
  equalBytes,
} from '../../lib/core/bytes.ts';
import { computeHostId, extractX25519PublicKey } from '../../lib/core/crypto/host-key.ts';
import {
  KeyDerivationLabel,
  NOISE_KK_PATTERN,
  NoiseHandshake,
} from '../../lib/core/crypto/noise.ts';
import { DecodeError } from '../../lib/core/errors.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { Random } from '../../lib/core/random.ts';
import { TokenBucket } from '../../lib/core/rate-limits.ts';
import {
  type GossipSender,
  NOOP_GOSSIP_SENDER,
  type PartialGossipChannel,
} from '../gossip/gossip-channel.ts';
import type { MemberKeyring } from '../members/keyring.ts';
import { CHACHA, type Cipher, selectCommonCipher } from '../peer/negotiate-cipher.ts';
import type { PairKey } from '../transport/overlay-transport.ts';
import { encodeNatCandidates, type NatCandidate, readNatCandidates } from './nat-candidates.ts';

const PAIR_CHANNEL = 'pair';
const KIND = { request: 0, response: 1, mtu: 2 } as const;
/** The ciphers for sealed frames. A response names one by its index in this list. */
const CIPHERS = ['aes-256-gcm', 'aegis-256', CHACHA] as const;
/** The cipher that is used if the hosts have none in common, for example with `--cipher nacl`. */
const FALLBACK_CIPHER = 'aes-256-gcm';
/** The flags of a request that list the accepted ciphers. */
const ACCEPTS = { 'aegis-256': 0x01, 'aes-256-gcm': 0x02, [CHACHA]: 0x04, nacl: 0 } as const;
const PREFERS_CHACHA = 0x80;
/** How long a request stays valid. Busy relays can delay a response by several seconds. */
const REQUEST_LIFETIME_MS = 30_000;
/** A request is retransmitted every second for this long, and then with exponential backoff. */
const FAST_RETRY_PERIOD_MS = 4_000;
/**
 * After answering a peer's key request, this host sends no request of its own to that peer for this
 * long. The answered request already gives both hosts a key.
 */
const RESPONSE_HOLDOFF_MS = 1_000;
/** The lowest MTU accepted from a relay, which is the IPv6 minimum (RFC 8200). */
const MIN_MTU = 1280;
/**
 * Maximum number of peers tracked, which matches the size of the data plane's key table. The least
 * recently used peer is evicted first.
 */
const MAX_PEERS = 1024;
/**
 * Rate limit on handshake messages, which take 0.2 ms each to process. The limit is global rather
 * than per peer, because the source of a message can be spoofed.
 */
const HANDSHAKE_RATE = { capacity: 200, refillMs: 5 };
/**
 * Per-peer rate limit on answering authenticated key requests. Each response takes about 0.8 ms of
 * CPU time.
 */
const RESPONSE_RATE = { capacity: 4, refillMs: 1_000 };

/** The next hop for each destination peer. */
type NextHops = ReadonlyMap<PeerName, PeerName>;

interface KeyRequest {
  readonly message: Uint8Array;
  readonly noise: NoiseHandshake;
  readonly candidates: readonly NatCandidate[];
  readonly createdAtMs: number;
  /** The time at which the request was last transmitted. */
  lastSentAtMs: number;
}

/** The result of a completed end-to-end key exchange with a peer. */
export interface PairKeyExchangeResult {
  readonly peer: PeerName;
  /** The measured RTT, or null if the peer initiated the exchange. */
  readonly roundTripMs: number | null;
  /** The local and remote NAT traversal candidates that were exchanged. */
  readonly localCandidates: readonly NatCandidate[];
  readonly remoteCandidates: readonly NatCandidate[];
}

/** The state of the exchange with one peer. */
interface PeerExchangeState {
  /** The peer's host key when this state was created. */
  readonly peerHostKey: Uint8Array;
  /** The outstanding local request, or null if there is none. */
  request: KeyRequest | null;
  /** The peer's last request and the response to it, kept for retransmission. */
  lastAnswer: {
    readonly request: Uint8Array;
    readonly response: Uint8Array;
    readonly atMs: number;
  } | null;
  /**
   * The sequence number (epoch) of the last key agreed with this peer. When this host answers a
   * request, the new key gets the next number, modulo 256.
   */
  epoch: number;
  readonly answerLimiter: TokenBucket;
}

export interface PairKeyExchangeDeps {
  readonly keys: MemberKeyring;
  readonly random: Random;
  /** Passes a new key to the data plane, which copies it. */
  readonly onKey: (peer: PeerName, key: PairKey) => void;
  /** Returns the NAT traversal candidates that this host offers to a peer. */
  readonly localCandidates: (peer: PeerName) => readonly NatCandidate[];
  readonly onKeyAgreed: (paired: PairKeyExchangeResult, nowMs: number) => void;
  /** Called when a relay reports the path MTU to a peer. */
  readonly onPathMtu: (peer: PeerName, mtu: number) => void;
  /** Increments the counter for an event. */
  readonly countEvent: (name: string) => void;
}

export class PairKeyExchange implements PartialGossipChannel {
  readonly name = PAIR_CHANNEL;
  /** The gossip sender, which the mesh sets when it registers this channel. */
  sender: GossipSender = NOOP_GOSSIP_SENDER;
  readonly #localPeer: PeerName;
  readonly #ciphers: readonly Cipher[];
  readonly #deps: PairKeyExchangeDeps;
  readonly #handshakeLimiter = new TokenBucket(HANDSHAKE_RATE, 0);
  /** Exchange state by peer. Only `#exchangeWith` marks an entry as recently used. */
  readonly #exchanges = new LRUCache<PeerName, PeerExchangeState>({ max: MAX_PEERS });

  constructor(
    options: { readonly name: PeerName; readonly ciphers: readonly Cipher[] },
    deps: PairKeyExchangeDeps,
  ) {
    this.#localPeer = options.name;
    this.#ciphers = options.ciphers;
    this.#deps = deps;
  }

  /**
   * Sends or retransmits a key request. The data plane calls this every second while it needs a
   * key.
   */
  requestKey(peer: PeerName, nowMs: number): void {
    const peerKey = this.#deps.keys.keyOf(peer);
    if (peerKey === null) return;
    const exchange = this.#exchangeWith(peer, peerKey, nowMs);
    if (exchange.lastAnswer !== null && nowMs - exchange.lastAnswer.atMs < RESPONSE_HOLDOFF_MS)
      return;
    if (!isPending(exchange.request, nowMs))
      exchange.request = this.#createRequest(peer, peerKey, nowMs);
    const { request } = exchange;
    if (request === null) return;
    const ageMs = nowMs - request.createdAtMs;
    if (ageMs > FAST_RETRY_PERIOD_MS && nowMs - request.lastSentAtMs < ageMs / 2) return;
    this.#deps.countEvent('pair-requests-sent');
    request.lastSentAtMs = nowMs;
    this.sender.unicast(peer, request.message);
  }

  /**
   * Resends recent key exchange responses to peers whose next hop has changed. If a path fails in
   * one direction, the peer's request may arrive through a relay while the response is lost on the
   * failed path.
   */
  handleRoutes(before: NextHops, now: NextHops, nowMs: number): void {
    for (const [peer, { lastAnswer }] of [...this.#exchanges].reverse()) {
      if (lastAnswer === null || nowMs - lastAnswer.atMs > FAST_RETRY_PERIOD_MS) continue;
      if (now.has(peer) && now.get(peer) !== before.get(peer)) {
        this.sender.unicast(peer, lastAnswer.response);
      }
    }
  }

  /** Discards the exchanges with host keys that are no longer valid, and returns their peers. */
  forgetRevoked(): readonly PeerName[] {
    const revoked: PeerName[] = [];
    for (const [peer, { peerHostKey }] of [...this.#exchanges].reverse()) {
      const current = this.#deps.keys.keyOf(peer);
      if (current !== null && equalBytes(current, peerHostKey)) continue;
      this.forget(peer);
      revoked.push(peer);
    }
    return revoked;
  }

  /** Discards all exchanges, and returns their peers. */
  forgetAll(): readonly PeerName[] {
    const peers = [...this.#exchanges.keys()];
    this.#exchanges.clear();
    return peers;
  }

  /** Notifies the source that a relayed frame exceeded the MTU of the next hop. */
  reportMtu(source: PeerName, destination: PeerName, mtu: number): void {
    this.sender.unicast(
      source,
      new ByteWriter(16).u8(KIND.mtu).u16be(mtu).u48be(destination).finish(),
    );
  }

  /** Discards the state for a peer that has left the topology. */
  forget(peer: PeerName): void {
    this.#exchanges.delete(peer);
  }

  onGossipUnicast(payload: Uint8Array, source: PeerName, nowMs: number): void {
    const reader = new ByteReader(payload);
    const kind = reader.u8();
    if (kind === KIND.request) {
      this.#handleRequest(payload, source, nowMs);
    } else if (kind === KIND.response) {
      this.#handleResponse(payload, source, nowMs);
    } else if (kind === KIND.mtu) {
      const mtu = Math.max(reader.u16be(), MIN_MTU);
      const destination = reader.u48be() as PeerName;
      // The MTU report is not authenticated. That is acceptable, because a forged report can only
      // reduce throughput.
      if (this.#exchanges.has(destination)) this.#deps.onPathMtu(destination, mtu);
    } else {
      throw new DecodeError(
        'pair-message',
        `unknown end-to-end key exchange message type ${kind} (${payload.length} bytes)`,
      );
    }
  }

  /**
   * Creates a request for an end-to-end key. Returns null if the peer's registered public key is
   * invalid, which can happen if a malicious member registered that key.
   */
  #createRequest(peer: PeerName, peerKey: Uint8Array, nowMs: number): KeyRequest | null {
    const noise = this.#createNoiseHandshake(true, peer, peerKey);
    const candidates = this.#deps.localCandidates(peer);
    const payload = concatBytes(
      Uint8Array.of(encodeCipherFlags(this.#ciphers)),
      encodeNatCandidates(candidates),
    );
    try {
      const message = concatBytes(Uint8Array.of(KIND.request), noise.write(payload));
      return { message, noise, candidates, createdAtMs: nowMs, lastSentAtMs: nowMs };
    } catch (error) {
      if (!(error instanceof DecodeError)) throw error;
      this.#deps.countEvent('pair-key-invalid');
      return null;
    }
  }

  #handleRequest(request: Uint8Array, peer: PeerName, nowMs: number): void {
    const { keys, countEvent, onKey } = this.#deps;
    const peerKey = keys.keyOf(peer);
    if (peerKey === null) {
      // The peer's identity may not have arrived yet. The peer will retry in a second.
      countEvent('pair-request-from-unknown-host');
      return;
    }
    const exchange = this.#exchangeWith(peer, peerKey, nowMs);
    const { lastAnswer } = exchange;
    if (lastAnswer !== null && equalBytes(lastAnswer.request, request)) {
      this.sender.unicast(peer, lastAnswer.response);
      return;
    }
    if (this.#localPeer < peer && isPending(exchange.request, nowMs)) {
      // Both hosts sent a key request at the same time, and this host's request wins because its
      // peer name is lower. Resend this host's request in case it was lost. When the peer receives
      // it, the peer abandons its own request.
      this.sender.unicast(peer, exchange.request.message);
      return;
    }
    if (!this.#isWithinRateLimit(this.#handshakeLimiter, nowMs)) return;
    const noise = this.#createNoiseHandshake(false, peer, peerKey);
    const reader = new ByteReader(noise.read(request.subarray(1)));
    const cipher = selectPairCipher(this.#ciphers, reader.u8());
    const remoteCandidates = readNatCandidates(reader);
    if (!this.#isWithinRateLimit(exchange.answerLimiter, nowMs)) return;
    const epoch = (exchange.epoch + 1) & 0xff;
    const localCandidates = this.#deps.localCandidates(peer);
    const payload = concatBytes(
      Uint8Array.of(CIPHERS.indexOf(cipher), epoch),
      encodeNatCandidates(localCandidates),
    );
    const response = concatBytes(Uint8Array.of(KIND.response), noise.write(payload));
    exchange.request = null;
    exchange.epoch = epoch;
    exchange.lastAnswer = { request: request.slice(), response, atMs: nowMs };
    countEvent('pair-requests-answered');
    // Install the key before sending the response, because encrypted frames may arrive as soon as
    // the peer receives it.
    onKey(peer, { cipher, key: noise.export(KeyDerivationLabel.data), epoch, isReady: false });
    this.sender.unicast(peer, response);
    noise.dispose();
    this.#deps.onKeyAgreed({ peer, roundTripMs: null, localCandidates, remoteCandidates }, nowMs);
  }

  #handleResponse(response: Uint8Array, peer: PeerName, nowMs: number): void {
    const { keys, countEvent, onKey } = this.#deps;
    const exchange = this.#exchanges.peek(peer);
    const request = exchange?.request ?? null;
    const peerKey = keys.keyOf(peer);
    // Ignore duplicate responses, which retransmitted requests can cause.
    if (exchange === undefined || request === null || peerKey === null) return;
    if (!this.#isWithinRateLimit(this.#handshakeLimiter, nowMs)) return;
    const reader = new ByteReader(request.noise.read(response.subarray(1)));
    // The handshake is complete, so it cannot read another response even if this one is invalid.
    exchange.request = null;
    const cipher = CIPHERS[reader.u8()];
    if (cipher === undefined || (cipher !== FALLBACK_CIPHER && !this.#ciphers.includes(cipher))) {
      throw new DecodeError('pair-message', 'the peer chose a cipher that this host did not offer');
    }
    const epoch = reader.u8();
    const remoteCandidates = readNatCandidates(reader);
    exchange.epoch = epoch;
    countEvent('pair-keys-agreed');
    onKey(peer, {
      cipher,
      key: request.noise.export(KeyDerivationLabel.data),
      epoch,
      isReady: true,
    });
    request.noise.dispose();
    const localCandidates = request.candidates;
    const roundTripMs = nowMs - request.lastSentAtMs;
    this.#deps.onKeyAgreed({ peer, roundTripMs, localCandidates, remoteCandidates }, nowMs);
  }

  #createNoiseHandshake(isInitiator: boolean, peer: PeerName, peerKey: Uint8Array): NoiseHandshake {
    const { keys, random } = this.#deps;
    const { hostKey } = keys;
    const ids = [computeHostId(this.#localPeer, hostKey.publicKey), computeHostId(peer, peerKey)];
    return new NoiseHandshake(NOISE_KK_PATTERN, {
      isInitiator,
      prologue: concatBytes(encodeUtf8('pair'), ...(isInitiator ? ids : ids.reverse())),
      localStatic: hostKey.agreementKeyPair,
      remoteStatic: extractX25519PublicKey(peerKey),
      random,
    });
  }

  #isWithinRateLimit(budget: TokenBucket, nowMs: number): boolean {
    if (budget.tryTake(nowMs)) return true;
    this.#deps.countEvent('pair-messages-too-often');
    return false;
  }

  #exchangeWith(peer: PeerName, peerHostKey: Uint8Array, nowMs: number): PeerExchangeState {
    const exchange = this.#exchanges.get(peer) ?? {
      peerHostKey,
      request: null,
      lastAnswer: null,
      answerLimiter: new TokenBucket(RESPONSE_RATE, nowMs),
      // Start with a random key sequence number (epoch). This avoids reusing the numbers of keys
      // that the peer may still have from before this router restarted.
      epoch: this.#deps.random.bytes(1)[0] as number,
    };
    this.#exchanges.set(peer, exchange);
    return exchange;
  }
}

function encodeCipherFlags(ciphers: readonly Cipher[]): number {
  const preference = ciphers[0] === CHACHA ? PREFERS_CHACHA : 0;
  return ciphers.reduce((flags, cipher) => flags | ACCEPTS[cipher], preference);
}

/** Selects the cipher for a request with the given flags, by the same rule as for a connection. */
function selectPairCipher(localCiphers: readonly Cipher[], flags: number): PairKey['cipher'] {
  const accepted = CIPHERS.filter((cipher) => (flags & ACCEPTS[cipher]) !== 0);
  const peerCiphers = (flags & PREFERS_CHACHA) === 0 ? accepted : [CHACHA, ...accepted];
  const cipher = selectCommonCipher(localCiphers, peerCiphers);
  return cipher === null || cipher === 'nacl' ? FALLBACK_CIPHER : cipher;
}

const isPending = (request: KeyRequest | null, nowMs: number): request is KeyRequest =>
  request !== null && nowMs - request.createdAtMs < REQUEST_LIFETIME_MS;
