/**
 * Hosts sign what they say of their own addresses, so that no other host can say it: a word about
 * their ranges, signed once for each change, and handshakes, each for the peer that it goes to.
 * Only the signature travels; the receiver knows what it covers from the message:
 *
 *   word        author 6 ‖ uid u64 ‖ version u64 ‖ ring u64 ‖ for each range: first u32 ‖ last u32
 *   handshake   author 6 ‖ receiver 6 ‖ the message from the end of its signature
 */
import { ByteWriter } from '../../core/bytes.js';
import { isSignedBy } from '../../core/crypto/host-key.js';
import type { PeerName } from '../../core/peer-name.js';
import { TokenBucket } from '../../core/rate-limit.js';
import type { IpamModules } from '../interfaces.js';
import { SIGNATURE, type SignedWord, type Word } from './codec.js';

/** As many as hosts that start at the same time send each other, then one a millisecond. */
const CHECKS = { capacity: 10_000, refillMs: 1 } as const;
const NOTHING = new Uint8Array(0);

/** What a signature covers. */
type Statement = readonly [label: string, content: Uint8Array];

export type SignaturesModules = Pick<IpamModules, 'keys' | 'isSigned'>;

export class Signatures {
  readonly #localPeer: PeerName;
  readonly #modules: SignaturesModules;
  readonly #checks = new TokenBucket(CHECKS, 0);
  #last: { readonly word: Word; readonly signed: SignedWord } | null = null;

  constructor(localPeer: PeerName, modules: SignaturesModules) {
    this.#localPeer = localPeer;
    this.#modules = modules;
  }

  /** It has a key, so it is of our kind and what it says is signed. */
  hasKey(peer: PeerName): boolean {
    return (this.#modules.keys?.keyOf(peer) ?? null) !== null;
  }

  /** The last word that was asked for is signed only once. */
  signWord(word: Word): SignedWord {
    if (this.#last?.word !== word) {
      const signature = this.#sign(wordOf(this.#localPeer, word));
      this.#last = { word, signed: { ...word, signature } };
    }
    return this.#last.signed;
  }

  isWordOf(author: PeerName, word: SignedWord, nowMs: number): boolean {
    return this.#isSigned(author, wordOf(author, word), word.signature, nowMs);
  }

  /** Writes the signature into the encoded message. */
  signHandshake(to: PeerName, payload: Uint8Array): void {
    const statement = handshakeOf(this.#localPeer, to, payload);
    payload.set(this.#sign(statement), SIGNATURE.start);
  }

  isHandshakeOf(author: PeerName, payload: Uint8Array, nowMs: number): boolean {
    const signature = payload.subarray(SIGNATURE.start, SIGNATURE.end);
    const statement = handshakeOf(author, this.#localPeer, payload);
    return this.#isSigned(author, statement, signature, nowMs);
  }

  #sign(statement: Statement): Uint8Array {
    return this.#modules.keys?.hostKey.sign(...statement) ?? NOTHING;
  }

  /** Also false if too much is to be checked, or if the author's card has not arrived yet. */
  #isSigned(author: PeerName, statement: Statement, signature: Uint8Array, nowMs: number): boolean {
    const { keys, isSigned = isSignedBy } = this.#modules;
    if (!keys) return true;
    const key = keys.keyOf(author);
    if (key === null || !this.#checks.tryTake(nowMs)) return false;
    return isSigned(key, signature, ...statement);
  }
}

function wordOf(author: PeerName, { uid, version, ring, owns }: Word): Statement {
  const content = new ByteWriter().u48be(author).u64be(uid).u64be(version).u64be(ring);
  for (const { start, end } of owns) content.u32be(start).u32be(end - 1);
  return ['weave-net 3 ranges', content.finish()];
}

function handshakeOf(author: PeerName, to: PeerName, payload: Uint8Array): Statement {
  const content = new ByteWriter(payload.length).u48be(author).u48be(to);
  return ['weave-net 3 allocators', content.bytes(payload.subarray(SIGNATURE.end)).finish()];
}
