/** Tracks the join tokens that this router has issued, and checks whether they are still valid. */
import * as z from 'zod';
import type {
  JoinTokenRequest,
  JoinTokenState,
  ListedJoinToken,
} from '../../lib/api/join/join-endpoints.ts';
import { deriveTokenId, type JoinToken, TOKEN_SECRET_BYTES } from '../../lib/api/join/token.ts';
import { RequestError } from '../../lib/core/errors.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { Random } from '../../lib/core/random.ts';

/**
 * Maximum number of stored tokens. Invalid tokens are kept until their space is needed, so that
 * they are rejected with the right reason, and so that a wrong clock cannot delete a valid one.
 */
export const MAX_JOIN_TOKENS = 1000;
/**
 * A token is rejected if the system clock shows a time more than this long before the token was
 * issued. The clock must then be wrong, for example after booting without an RTC battery, so there
 * is no way to tell whether the token has expired.
 */
const MAX_STEP_MS = 10 * 60_000;

export const issuedTokenSchema = z.object({
  id: z.string(),
  /** The token's secret, in hex. */
  secret: z.string(),
  /** The issue time, in Unix milliseconds. */
  issuedAtMs: z.number(),
  /** The expiry time, in Unix milliseconds. */
  expiresAtMs: z.number(),
  /** The number of remaining uses, or null for unlimited. */
  usesLeft: z.number().int().nullable(),
  /** The number of joins so far. */
  useCount: z.number().int().default(0),
  /** The key ID of the last host that used the token. That host may repeat its join. */
  lastKeyId: z.string().optional(),
  /** Whether the token was issued for more than one host. */
  isReusable: z.boolean(),
  /** Whether the token makes a host an admin. */
  isAdmin: z.boolean(),
  /** Whether the token's admin goes on to make this host a worker. */
  handsOver: z.boolean().optional(),
  /** Whether the token ends as soon as a host joins with another token. */
  isForFirstHost: z.boolean().optional(),
  /** Whether a join with another token has ended this one. It then has no uses left either. */
  isSuperseded: z.boolean().optional(),
  /** The peer name of the member that the token replaces, if any. */
  replaces: z.number().optional(),
  /** The IDs of the entries that the replacement may inherit (inheritance.ts). */
  inherits: z.array(z.string()).readonly().optional(),
  /** How long the token's hosts may be absent, if they are ephemeral. */
  removeAfterSeconds: z.number().optional(),
  /** The subjects (lib/core/grant.ts) that the token's hosts may run. */
  grants: z.array(z.string()).readonly().optional(),
  /** The membership's `tokenEpoch` when the token was issued. */
  epoch: z.string(),
});

export type IssuedJoinToken = Readonly<z.infer<typeof issuedTokenSchema>>;

/** The current facts on which the validity of a token depends. */
export interface JoinTokenContext {
  /** The Unix time in milliseconds. */
  readonly wallMs: number;
  readonly epoch: string;
  readonly revokedIds: ReadonlySet<string>;
  /** The current public CA key, or null if the network is not encrypted. */
  readonly caKey: string | null;
}

export function getTokenState(
  token: IssuedJoinToken,
  { wallMs, epoch, revokedIds }: JoinTokenContext,
): JoinTokenState {
  if (revokedIds.has(token.id) || token.isSuperseded) return 'revoked';
  if (token.usesLeft === 0) return 'used-up';
  if (token.epoch !== epoch) return 'password-changed';
  const isCurrent = wallMs >= token.issuedAtMs - MAX_STEP_MS && wallMs < token.expiresAtMs;
  return isCurrent ? 'valid' : 'expired';
}

/**
 * Returns a token's state for a host that joined with it and has expired. Its time limit and its
 * uses restrict only new hosts: without the expiry, which is a guess, the host would be a member.
 */
export function getReturnState(token: IssuedJoinToken, context: JoinTokenContext): JoinTokenState {
  if (token.removeAfterSeconds === undefined) return 'expired';
  return getTokenState({ ...token, usesLeft: null }, { ...context, wallMs: token.issuedAtMs });
}

/** Returns whether ephemeral hosts have joined with a token, and can return with it. */
export const letsHostsReturn = (token: IssuedJoinToken, context: JoinTokenContext): boolean =>
  token.useCount > 0 && getReturnState(token, context) === 'valid';

/** Returns the state to show. A token that still admits any host must not appear to have ended. */
export function getListedState(
  token: IssuedJoinToken,
  context: JoinTokenContext,
): ListedJoinToken['state'] {
  const state = getTokenState(token, context);
  return state !== 'valid' && letsHostsReturn(token, context) ? 'rejoin-only' : state;
}

export interface JoinTokenLimits extends Omit<JoinTokenRequest, 'seconds' | 'replaces'> {
  readonly validMs: number;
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

  /**
   * Creates a token. If the registry is full, the oldest invalid token makes room, but if
   * possible not one with which ephemeral hosts can still return.
   * @throws {RequestError} With code `join-token-limit` if all stored tokens are valid.
   */
  issue(
    limits: JoinTokenLimits & Pick<IssuedJoinToken, 'inherits'>,
    context: JoinTokenContext,
  ): Pick<JoinToken, 'id' | 'secret'> {
    const { validMs, uses, isAdmin = false, replaces, removeAfterSeconds, grants } = limits;
    const { handsOver, isForFirstHost, inherits } = limits;
    const { wallMs, epoch, caKey } = context;
    if (this.#tokens.size >= MAX_JOIN_TOKENS) {
      const spent = this.list().filter((token) => getTokenState(token, context) !== 'valid');
      const invalid = spent.find((token) => !letsHostsReturn(token, context)) ?? spent[0];
      if (invalid === undefined) {
        const text = `this host has reached the limit of ${MAX_JOIN_TOKENS} valid join tokens; revoke some with 'weave join-token revoke', and use --uses to share one token between hosts`;
        throw new RequestError('join-token-limit', text, 409);
      }
      this.#tokens.delete(invalid.id);
    }
    const secret = this.#random.bytes(TOKEN_SECRET_BYTES);
    const workerRole = removeAfterSeconds === undefined ? 'worker' : 'ephemeral';
    const adminRole = handsOver ? 'hand-over' : 'admin';
    const role = isAdmin ? adminRole : workerRole;
    const id = deriveTokenId(secret, caKey, caKey === null ? null : role);
    this.#tokens.set(id.toHex(), {
      id: id.toHex(),
      secret: secret.toHex(),
      issuedAtMs: wallMs,
      expiresAtMs: wallMs + validMs,
      usesLeft: uses,
      useCount: 0,
      isReusable: uses !== 1,
      isAdmin,
      handsOver,
      isForFirstHost,
      replaces,
      inherits,
      removeAfterSeconds,
      grants,
      epoch,
    });
    return { id, secret };
  }

  /** Returns the token with this hex ID, whether or not it is valid. */
  get(id: string): IssuedJoinToken | undefined {
    return this.#tokens.get(id);
  }

  /** Consumes one use of a valid token, and ends the unused tokens that this join supersedes. */
  consumeUse(id: Uint8Array, lastKeyId: string): void {
    const token = this.#tokens.get(id.toHex());
    if (token === undefined) return;
    const usesLeft = token.usesLeft === null ? null : token.usesLeft - 1;
    this.#tokens.set(token.id, { ...token, usesLeft, useCount: token.useCount + 1, lastKeyId });
    for (const other of this.list()) {
      const isSuperseded = other.isForFirstHost || (other.handsOver && token.isAdmin);
      if (isSuperseded && other.useCount === 0)
        this.#tokens.set(other.id, { ...other, usesLeft: 0, isSuperseded });
    }
  }
}
