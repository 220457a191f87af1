/**
 * Decides whether a link carries GSO frames whole, in pieces (packet/pieces.ts). That saves CPU
 * time, but one lost piece then costs the whole frame. Each end therefore watches the counters of
 * the datagrams that it receives, and allows pieces only while nearly all of them arrive in order.
 * Source: spec/protocol.md 9.9.
 */
import { DATAGRAM_NUMBERS } from '../packet/pieces.ts';

/**
 * The number of orderly UDP datagrams that make up for one disturbance: a loss, a reordering or a
 * congestion mark. At this rate, about 2% of the data is sent twice.
 */
const DISTURBANCE_PENALTY = 2000;
/** The penalty at which pieces are forbidden. They are allowed again when it has fallen to zero. */
const FORBIDDING_PENALTY = 4 * DISTURBANCE_PENALTY;
/** The penalty after forbidding pieces, in case the path disturbs only pieces. */
const MAX_PENALTY = 50 * DISTURBANCE_PENALTY;
/** After this long without a disturbance, the older ones no longer count. */
const MEMORY_MS = 60_000;
/** How long forbidden pieces may keep arriving before the neighbour is told again. */
const REMINDER_MS = 1000;

export class PieceNegotiator {
  /** Whether the neighbour allows this host to send pieces. */
  maySend = false;
  /** Whether the neighbour can open whole frames. With NaCl, only its first decision shows that. */
  areUnderstood: boolean;
  /** The aliases that start the pieces of each direction. */
  readonly sendAlias: Uint8Array;
  readonly receiveAlias: number;
  #sentCount = 0;
  /** The next counter of each sequence. NaCl numbers its two DF classes separately. */
  readonly #expectedCounters = new Uint32Array(2);
  /** It starts above zero, so that links without bulk traffic exchange no messages. */
  #penalty = DISTURBANCE_PENALTY;
  #disturbedAtMs = 0;
  #allowsPieces = false;
  #announcedAtMs = 0;
  #mustAnnounce = false;

  constructor(sendAlias: Uint8Array, receiveAlias: number, areUnderstood: boolean) {
    this.sendAlias = sendAlias;
    this.receiveAlias = receiveAlias;
    this.areUnderstood = areUnderstood;
  }

  handleDecision(allowsPieces: boolean): void {
    this.areUnderstood = true;
    this.maySend = allowsPieces;
  }

  takeDatagramNumber(): number {
    this.#sentCount = (this.#sentCount + 1) % DATAGRAM_NUMBERS;
    return this.#sentCount;
  }

  /**
   * Handles an authenticated datagram. Returns true if `pollDecision` has a result.
   * @param sequence 1 for a NaCl datagram with DF, and otherwise 0.
   * @param counter The low 32 bits of the nonce counter, which may restart at 0 with a new key.
   * @param pieceCount The number of pieces, or 0 if the datagram arrived uncut.
   */
  handleDatagram(
    sequence: number,
    counter: number,
    pieceCount: number,
    isMarked: boolean,
    nowMs: number,
  ): boolean {
    const isOrderly = !isMarked && (counter === this.#expectedCounters[sequence] || counter === 0);
    this.#expectedCounters[sequence] = counter + 1;
    if (nowMs - this.#disturbedAtMs > MEMORY_MS)
      this.#penalty = Math.min(this.#penalty, DISTURBANCE_PENALTY);
    if (isOrderly) this.#penalty = Math.max(0, this.#penalty - (pieceCount || 1));
    else {
      this.#penalty = Math.min(MAX_PENALTY, this.#penalty + DISTURBANCE_PENALTY);
      this.#disturbedAtMs = nowMs;
    }
    const allows = this.#allowsPieces ? this.#penalty < FORBIDDING_PENALTY : this.#penalty === 0;
    const isIgnored = !allows && pieceCount > 0 && nowMs - this.#announcedAtMs >= REMINDER_MS;
    if (allows === this.#allowsPieces && !isIgnored) return false;
    // A reminder adds no penalty, because a relay must forward pieces that are not allowed yet.
    if (this.#allowsPieces) this.#penalty = MAX_PENALTY;
    this.#allowsPieces = allows;
    this.#announcedAtMs = nowMs;
    this.#mustAnnounce = true;
    return true;
  }

  /** Returns whether the neighbour may send pieces, or null if it need not be told. */
  pollDecision(): boolean | null {
    if (!this.#mustAnnounce) return null;
    this.#mustAnnounce = false;
    return this.#allowsPieces;
  }
}
