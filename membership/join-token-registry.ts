/** Tracks the join tokens that this router has issued, and checks whether they are still valid. */
import { JoinRejectionCode } from '../api/join/exchange.js';
import { type JoinToken, TOKEN_ID_BYTES, TOKEN_SECRET_BYTES } from '../api/join/token.js';
import { toHex } from '../core/bytes.js';
import type { PeerName } from '../core/peer-name.js';
import type { Random } from '../core/random.js';

/**
 * Maximum number of stored tokens. When the limit is reached, the token that expires first is
 * evicted.
 */
export const MAX_JOIN_TOKENS = 1000;
/** How long an expired token is kept, so that it is rejected as expired rather than as unknown. */
const RETENTION_MS = 7 * 86_400_000;
/**
 * A token is rejected if the system clock shows a time more than this long before the token was
 * issued. The clock must then be wrong, for example after booting without an RTC battery, so there
 * is no way to tell whether the token has expired.
 */
const MAX_STEP_MS = 10 * 60_000;

export interface IssuedJoinToken {
  readonly id: string;
  /** The token's secret, in hex. */
  readonly secret: string;
  /** The issue time, in Unix milliseconds. */
  readonly issuedAtMs: number;
  /** The expiry time, in Unix milliseconds. */
  readonly expiresAtMs: number;
  /** The number of remaining uses, or null for unlimited. */
  readonly usesLeft: number | null;
  /** Whether the token was issued for more than one host. */
  readonly isReusable: boolean;
  /** Whether the token makes a host an admin. */
  readonly isAdmin: boolean;
  /** The peer name of the member that the token replaces, if any. */
  readonly replaces?: number | undefined;
  /**
   * The membership's `tokenEpoch` when the token was issued. It changes with every removal and
   * rotation, which voids any token that a removed host may know.
   */
  readonly epoch: string;
}

export interface JoinTokenLimits {
  readonly validMs: number;
  /** The number of hosts that may use the token, or null for unlimited. */
  readonly uses: number | null;
  readonly isAdmin?: boolean | undefined;
  readonly replaces?: PeerName | undefined;
}

export class JoinTokenRegistry {
  /** The tokens by hex ID. BOUNDED by MAX_JOIN_TOKENS. */
  readonly #tokens: Map<string, IssuedJoinToken>;
  readonly #random: Random;

  constructor(stored: readonly IssuedJoinToken[], random: Random) {
    this.#tokens = new Map(stored.map((token) => [token.id, token]));
    this.#random = random;
  }

  /** Returns all tokens, for saving to disk. */
  list(): readonly IssuedJoinToken[] {
    return [...this.#tokens.values()];
  }

  /** Creates a token and evicts old ones. `wallMs` is the current Unix time in milliseconds. */
  issue(
    { validMs, uses, isAdmin = false, replaces }: JoinTokenLimits,
    wallMs: number,
    epoch: string,
  ): Pick<JoinToken, 'id' | 'secret'> {
    for (const [id, { expiresAtMs }] of this.#tokens) {
      if (expiresAtMs + RETENTION_MS < wallMs) this.#tokens.delete(id);
    }
    if (this.#tokens.size >= MAX_JOIN_TOKENS) {
      const [oldest] = this.list().toSorted((a, b) => a.expiresAtMs - b.expiresAtMs);
      if (oldest !== undefined) this.#tokens.delete(oldest.id);
    }
    const id = this.#random.bytes(TOKEN_ID_BYTES);
    const secret = this.#random.bytes(TOKEN_SECRET_BYTES);
    this.#tokens.set(toHex(id), {
      id: toHex(id),
      secret: toHex(secret),
      issuedAtMs: wallMs,
      expiresAtMs: wallMs + validMs,
      usesLeft: uses,
      isReusable: uses !== 1,
      isAdmin,
      replaces,
      epoch,
    });
    return { id, secret };
  }

  /** Returns the token if it is valid, or the reason for rejecting it. */
  find(id: Uint8Array, wallMs: number, epoch: string): IssuedJoinToken | JoinRejectionCode {
    const token = this.#tokens.get(toHex(id));
    if (token === undefined) return JoinRejectionCode.unknownToken;
    if (token.usesLeft === 0) return JoinRejectionCode.usedUp;
    if (token.epoch !== epoch) return JoinRejectionCode.replaced;
    const isValid = wallMs >= token.issuedAtMs - MAX_STEP_MS && wallMs < token.expiresAtMs;
    return isValid ? token : JoinRejectionCode.expired;
  }

  /** Consumes one use of a token that `find` has accepted. */
  consumeUse(id: Uint8Array): void {
    const token = this.#tokens.get(toHex(id));
    if (token === undefined || token.usesLeft === null) return;
    this.#tokens.set(token.id, { ...token, usesLeft: token.usesLeft - 1 });
  }
}
