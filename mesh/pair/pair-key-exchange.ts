/**
 * Keys for two hosts whose frames are relayed, so that no relay can read them. Either end asks when
 * its frames need a key, by unicast gossip, which originals pass on as well:
 *
 *   0 ‖ ciphers u8 ‖ candidates               ask ──────>
 *   1 ‖ cipher u8 ‖ epoch u8 ‖ candidates     <──── answer
 *
 * What follows the first byte is the payload of a Noise handshake between hosts that know each
 * other's keys. The data planes use and forget the key that it gives (fastdp/keys/), and say when
 * they need one. With each key the two also try to reach each other without relays
 * (direct-links-through-nat.ts): the candidates are where they may be reached (candidates.ts).
 *
 * A repeated ask gets the same answer. A replayed one leads to a key that the other end doesn't
 * have, so the data plane never seals with it. If both ends ask at once, the lower name's ask
 * counts.
 *
 * A relay tells the source of a sealed frame if it is too large: 2 ‖ MTU 2 ‖ destination 6.
 */
import { ByteReader, ByteWriter, concatBytes, equalBytes, utf8 } from '../../core/bytes.js';
import { agreementKeyOf, hostIdOf } from '../../core/crypto/host-key.js';
import { KeyPurpose, NoiseHandshake, RENEW } from '../../core/crypto/noise.js';
import { DecodeError } from '../../core/errors.js';
import type { PeerName } from '../../core/peer-name.js';
import type { Random } from '../../core/random.js';
import { TokenBucket } from '../../core/rate-limit.js';
import { type AnyChannel, type GossipSender, NO_SENDER } from '../gossip-channel.js';
import type { KeyBook } from '../members/key-book.js';
import type { PairKey } from '../overlay.js';
import type { Cipher } from '../peer/negotiate-cipher.js';
import { type Candidate, readCandidates, writeCandidates } from './candidates.js';

const PAIR_CHANNEL = 'pair';
const KIND = { ask: 0, answer: 1, mtu: 2 } as const;
const CIPHERS = ['aes-256-gcm', 'aegis-256'] as const;
/** An answer counts until then: relays that many ask through at once may take seconds. */
const ASK_LIFE_MS = 30_000;
/** An ask is repeated every second at first, then ever less often, so that busy relays catch up. */
const QUICK_ASKS_MS = 4_000;
/** An answer that has just left will bring the key that frames wait for. */
const ANSWER_MS = 1_000;
/** Every host can send any relayed packet of this size (RFC 8200). No relay can ask for less. */
const MIN_MTU = 1280;
/** The peer unused for longest makes room. As many as the data plane has keys. */
const MAX_PEERS = 1024;
/** Asks and answers that are read, of all peers together: a source can be forged. 0.2 ms each. */
const CHECKS = { capacity: 200, refillMs: 5 };
/** Asks that a peer has really sent, and that are answered. 0.8 ms each. */
const ANSWERS = { capacity: 4, refillMs: 1_000 };

/** By destination. */
type NextHops = ReadonlyMap<PeerName, PeerName>;

interface Ask {
  readonly message: Uint8Array;
  readonly noise: NoiseHandshake;
  readonly candidates: readonly Candidate[];
  readonly sinceMs: number;
  /** The last time. */
  sentMs: number;
}

/** Two hosts have agreed on a key. */
export interface Paired {
  readonly peer: PeerName;
  /** For direct links; the same at both ends. Secret. */
  readonly linkKey: Uint8Array;
  readonly epoch: number;
  readonly cipher: PairKey['cipher'];
  /** null: the other end has asked. */
  readonly roundTripMs: number | null;
  /** As each has told the other. */
  readonly ours: readonly Candidate[];
  readonly theirs: readonly Candidate[];
}

/** The state of the exchange with one peer. */
interface Exchange {
  /** Ours, without an answer so far. */
  ask: Ask | null;
  /** The last one of theirs that we have answered. */
  answered: { readonly ask: Uint8Array; readonly answer: Uint8Array; readonly atMs: number } | null;
  /** Of the last key; the next answer has the one after it. */
  epoch: number;
  readonly answers: TokenBucket;
}

export interface PairingModules {
  readonly keys: KeyBook;
  readonly random: Random;
  /** For the data plane, which copies it. */
  readonly onKey: (peer: PeerName, key: PairKey) => void;
  /** Where others may reach this host. */
  readonly candidates: () => readonly Candidate[];
  readonly onPaired: (paired: Paired, nowMs: number) => void;
  /** Largest packet that reaches workloads at the peer. */
  readonly onMtu: (peer: PeerName, mtu: number) => void;
  /** What happened, by stable name. */
  readonly count: (name: string) => void;
}

export class Pairing implements AnyChannel {
  readonly name = PAIR_CHANNEL;
  /** Set once, before the first call. */
  sender: GossipSender = NO_SENDER;
  readonly #self: PeerName;
  readonly #hasAegis: boolean;
  readonly #modules: PairingModules;
  readonly #checks = new TokenBucket(CHECKS, 0);
  /** BOUNDED by MAX_PEERS; the longest unused first. */
  readonly #exchanges = new Map<PeerName, Exchange>();

  constructor(
    options: { readonly name: PeerName; readonly ciphers: readonly Cipher[] },
    modules: PairingModules,
  ) {
    this.#self = options.name;
    this.#hasAegis = options.ciphers.includes('aegis-256');
    this.#modules = modules;
  }

  /** The data plane needs a key for frames to or from the peer. It repeats this every second. */
  want(peer: PeerName, nowMs: number): void {
    const theirKey = this.#modules.keys.keyOf(peer);
    if (theirKey === null) return;
    const exchange = this.#exchangeWith(peer, nowMs);
    if (exchange.answered !== null && nowMs - exchange.answered.atMs < ANSWER_MS) return;
    if (!isAlive(exchange.ask, nowMs)) exchange.ask = this.#makeAsk(peer, theirKey, nowMs);
    const { ask } = exchange;
    if (ask === null) return;
    const ageMs = nowMs - ask.sinceMs;
    if (ageMs > QUICK_ASKS_MS && nowMs - ask.sentMs < ageMs / 2) return;
    this.#modules.count('pair-asks-sent');
    ask.sentMs = nowMs;
    this.sender.unicast(peer, ask.message);
  }

  /**
   * If a path fails one way, one end asks through a relay while the other still answers over that
   * path. So a recent answer is repeated as soon as its route changes.
   */
  handleRoutes(before: NextHops, now: NextHops, nowMs: number): void {
    for (const [peer, { answered }] of this.#exchanges) {
      if (answered === null || nowMs - answered.atMs > QUICK_ASKS_MS) continue;
      if (now.has(peer) && now.get(peer) !== before.get(peer)) {
        this.sender.unicast(peer, answered.answer);
      }
    }
  }

  /** Peers that can seal and open frames, and that only others lead to. */
  behindRelays(unicast: NextHops, direct: ReadonlySet<PeerName>): ReadonlySet<PeerName> {
    const { keys } = this.#modules;
    const found = new Set<PeerName>();
    for (const [peer, hop] of unicast) {
      if (hop !== peer && !direct.has(peer) && keys.keyOf(peer) !== null) found.add(peer);
    }
    return found;
  }

  /** A sealed frame that we relay doesn't fit the rest of its way. */
  reportMtu(source: PeerName, destination: PeerName, mtu: number): void {
    this.sender.unicast(
      source,
      new ByteWriter(16).u8(KIND.mtu).u16be(mtu).u48be(destination).finish(),
    );
  }

  /** The peer has left the topology. */
  forget(peer: PeerName): void {
    this.#exchanges.delete(peer);
  }

  onGossipUnicast(payload: Uint8Array, source: PeerName, nowMs: number): void {
    const reader = new ByteReader(payload);
    const kind = reader.u8();
    if (kind === KIND.ask) {
      this.#handleAsk(payload, source, nowMs);
    } else if (kind === KIND.answer) {
      this.#handleAnswer(payload, source, nowMs);
    } else if (kind === KIND.mtu) {
      const mtu = Math.max(reader.u16be(), MIN_MTU);
      const destination = reader.u48be() as PeerName;
      // A relay may have forged it, which costs some throughput at most.
      if (this.#exchanges.has(destination)) this.#modules.onMtu(destination, mtu);
    } else {
      throw new DecodeError('pair-message', `message ${kind} of ${payload.length} bytes`);
    }
  }

  /** @returns null: their key is none. Any member can vouch for such a host. */
  #makeAsk(peer: PeerName, theirKey: Uint8Array, nowMs: number): Ask | null {
    const noise = this.#begin(true, peer, theirKey);
    const candidates = this.#modules.candidates();
    const payload = concatBytes(Uint8Array.of(this.#hasAegis ? 1 : 0), writeCandidates(candidates));
    try {
      const message = concatBytes(Uint8Array.of(KIND.ask), noise.write(payload));
      return { message, noise, candidates, sinceMs: nowMs, sentMs: nowMs };
    } catch (error) {
      if (!(error instanceof DecodeError)) throw error;
      this.#modules.count('pair-key-invalid');
      return null;
    }
  }

  #handleAsk(ask: Uint8Array, peer: PeerName, nowMs: number): void {
    const { keys, count, onKey } = this.#modules;
    const theirKey = keys.keyOf(peer);
    if (theirKey === null) {
      // Its card may be on its way. It asks again after a second.
      count('pair-ask-of-unknown-host');
      return;
    }
    const exchange = this.#exchangeWith(peer, nowMs);
    const { answered } = exchange;
    if (answered !== null && equalBytes(answered.ask, ask)) {
      this.sender.unicast(peer, answered.answer);
      return;
    }
    if (this.#self < peer && isAlive(exchange.ask, nowMs)) {
      // The other end drops its ask when it gets ours, which may have been lost.
      this.sender.unicast(peer, exchange.ask.message);
      return;
    }
    if (!this.#allows(this.#checks, nowMs)) return;
    const noise = this.#begin(false, peer, theirKey);
    const reader = new ByteReader(noise.read(ask.subarray(1)));
    const hasAegis = (reader.u8() & 1) === 1 && this.#hasAegis;
    const theirs = readCandidates(reader);
    if (!this.#allows(exchange.answers, nowMs)) return;
    const epoch = (exchange.epoch + 1) & 0xff;
    const cipher = CIPHERS[hasAegis ? 1 : 0];
    const ours = this.#modules.candidates();
    const payload = concatBytes(Uint8Array.of(hasAegis ? 1 : 0, epoch), writeCandidates(ours));
    const answer = concatBytes(Uint8Array.of(KIND.answer), noise.write(payload));
    exchange.ask = null;
    exchange.epoch = epoch;
    exchange.answered = { ask: ask.slice(), answer, atMs: nowMs };
    count('pair-asks-answered');
    // The key first: frames sealed with it may come as soon as the answer is there.
    onKey(peer, { cipher, key: noise.export(KeyPurpose.data), epoch, isReady: false });
    this.sender.unicast(peer, answer);
    const linkKey = noise.export(KeyPurpose.directLink);
    noise.dispose();
    const agreed = { peer, linkKey, epoch, cipher };
    this.#modules.onPaired({ ...agreed, roundTripMs: null, ours, theirs }, nowMs);
  }

  #handleAnswer(answer: Uint8Array, peer: PeerName, nowMs: number): void {
    const { keys, count, onKey } = this.#modules;
    const exchange = this.#exchanges.get(peer);
    const ask = exchange?.ask ?? null;
    const theirKey = keys.keyOf(peer);
    // Answers to an ask that was repeated come again.
    if (exchange === undefined || ask === null || theirKey === null) return;
    if (!this.#allows(this.#checks, nowMs)) return;
    const reader = new ByteReader(ask.noise.read(answer.subarray(1)));
    const cipher = CIPHERS[reader.u8()] ?? CIPHERS[0];
    const epoch = reader.u8();
    const theirs = readCandidates(reader);
    exchange.ask = null;
    exchange.epoch = epoch;
    count('pair-keys-agreed');
    onKey(peer, { cipher, key: ask.noise.export(KeyPurpose.data), epoch, isReady: true });
    const linkKey = ask.noise.export(KeyPurpose.directLink);
    ask.noise.dispose();
    const [ours, roundTripMs] = [ask.candidates, nowMs - ask.sentMs];
    this.#modules.onPaired({ peer, linkKey, epoch, cipher, roundTripMs, ours, theirs }, nowMs);
  }

  #begin(initiator: boolean, peer: PeerName, theirKey: Uint8Array): NoiseHandshake {
    const { keys, random } = this.#modules;
    const { hostKey } = keys;
    const ids = [hostIdOf(this.#self, hostKey.publicKey), hostIdOf(peer, theirKey)];
    return new NoiseHandshake(RENEW, {
      initiator,
      prologue: concatBytes(utf8('pair'), ...(initiator ? ids : ids.reverse())),
      own: hostKey.agreement,
      theirs: agreementKeyOf(theirKey),
      random,
    });
  }

  #allows(budget: TokenBucket, nowMs: number): boolean {
    if (budget.tryTake(nowMs)) return true;
    this.#modules.count('pair-messages-too-often');
    return false;
  }

  #exchangeWith(peer: PeerName, nowMs: number): Exchange {
    const known = this.#exchanges.get(peer);
    this.#exchanges.delete(peer);
    const exchange = known ?? {
      ask: null,
      answered: null,
      answers: new TokenBucket(ANSWERS, nowMs),
      // After a restart the other end still has keys of before.
      epoch: this.#modules.random.bytes(1)[0] as number,
    };
    this.#exchanges.set(peer, exchange);
    if (this.#exchanges.size > MAX_PEERS) {
      this.#exchanges.delete(this.#exchanges.keys().next().value as PeerName);
    }
    return exchange;
  }
}

const isAlive = (ask: Ask | null, nowMs: number): ask is Ask =>
  ask !== null && nowMs - ask.sinceMs < ASK_LIFE_MS;
