/**
 * `POST /join-token` issues a token with which new hosts can join, and `POST /join` makes a running
 * router redeem one. Weave Net 2 has no such routes.
 */
import { defineGetEndpoint, definePostEndpoint } from '../../core/http/json-endpoint.ts';

export const JOIN_TOKEN_ENDPOINT = definePostEndpoint<JoinTokenRequest, JoinTokenReply>(
  '/join-token',
);

export interface JoinTokenRequest {
  /** Lifetime of the token. */
  readonly seconds: number;
  /** Maximum number of hosts that may use the token, or null for no limit. */
  readonly uses: number | null;
  /** Whether the host receives the password and becomes an admin. `uses` must then be 1. */
  readonly isAdmin?: boolean | undefined;
  /** Whether the host becomes the only admin, and the issuer a worker. `isAdmin` must then be set. */
  readonly handsOver?: boolean | undefined;
  /** Whether the token ends as soon as a host joins with another of the issuer's tokens. */
  readonly isForFirstHost?: boolean | undefined;
  /** The peer name of the member that the host replaces. `uses` must then be 1. */
  readonly replaces?: string | undefined;
  /** Makes the hosts ephemeral workers, which are removed once they have been absent this long. */
  readonly removeAfterSeconds?: number | undefined;
  /** The subjects (lib/core/grant.ts) that the token's workers may run. */
  readonly grants?: readonly string[] | undefined;
}

export interface JoinTokenReply {
  /** The token's ID in hex, which is not secret. */
  readonly id: string;
  /** The secret token to pass to `weave join`. */
  readonly token: string;
  /** Expiry time in RFC 3339 format. */
  readonly expires: string;
  /** The port that the new host should connect to. */
  readonly port: number;
  /** The role that the new host gets, or null if the network is not encrypted and has no roles. */
  readonly role: 'admin' | 'worker' | null;
  /** Whether a user chose the current password, so that a worker may be able to guess it. */
  readonly isPasswordGuessable: boolean;
  /** Describes each entry that a replacement inherits. An older router omits the field. */
  readonly inherits?: readonly string[];
}

/** Lists the tokens that this router has issued, oldest first. */
export const LIST_JOIN_TOKENS_ENDPOINT =
  defineGetEndpoint<readonly ListedJoinToken[]>('/join-token');

export type JoinTokenState = 'valid' | 'used-up' | 'revoked' | 'password-changed' | 'expired';

/** Describes a token without its secret. Times are in RFC 3339 format. */
export interface ListedJoinToken extends Pick<JoinTokenReply, 'id' | 'expires'> {
  readonly role: JoinTokenReply['role'] | 'hand-over';
  /** A `rejoin-only` token admits no new hosts, but its ephemeral hosts can return with it. */
  readonly state: JoinTokenState | 'rejoin-only';
  readonly issued: string;
  /** The number of joins so far. */
  readonly uses: number;
  /** The limit on joins, or null if there is none. */
  readonly maxUses: number | null;
  /** The peer name of the member that the token replaces, or null. */
  readonly replaces: string | null;
  /** How long the token's hosts may be absent, or null if they are permanent. */
  readonly removeAfterSeconds: number | null;
  /** The subjects that the token's workers may run. */
  readonly grants: readonly string[];
  /** The names of the current members that joined with the token since the last rotation. */
  readonly members: readonly string[];
}

export const REVOKE_JOIN_TOKEN_ENDPOINT = definePostEndpoint<
  { readonly id: string },
  RevokeJoinTokenReply
>('/join-token/revoke');

export interface RevokeJoinTokenReply extends Pick<ListedJoinToken, 'id' | 'members'> {
  /** False if the token had already been revoked, explicitly or by a password change. */
  readonly changed: boolean;
  /** The issuer's name if it is unreachable. It accepts the token until it reconnects. */
  readonly unreachableIssuer: string | null;
}

/** The timeout allows for three attempts, because a host may need a new key and a new name. */
export const JOIN_ENDPOINT = definePostEndpoint<JoinRequest, JoinReply>('/join', {
  timeoutMs: 50_000,
});

export interface JoinRequest {
  /** The addresses of the token's issuer or of other members, each as `HOST[:PORT]`. */
  readonly addresses: readonly string[];
  readonly token: string;
}

/** Makes the issuer of a hand-over token a worker. Call it on the host that used the token. */
export const HAND_OVER_ENDPOINT = definePostEndpoint<HandOverRequest, HandOverReply>(
  '/join/hand-over',
  { timeoutMs: 30_000, disabledMessage: 'a network without a password has no admins' },
);

export interface HandOverRequest {
  /** The host ID of the token's issuer, in hex. */
  readonly issuer: string;
  /** The public CA key for which the token was issued, in hex. */
  readonly caKey: string;
}

export interface HandOverReply {
  /** The name of the issuer, or null if an earlier request finished the hand-over. */
  readonly demoted: string | null;
}

/** The addresses that a new host dials, each as `HOST[:PORT]`, or how it waits to be dialled. */
export type JoinPath = readonly string[] | JoinListener;

export interface JoinListener {
  readonly port: number;
  readonly timeoutMs: number;
  /** Reports the first refusal by an unauthenticated router, which does not end the wait. */
  readonly printNote: (text: string) => void;
}

/** Maximum number of addresses at which a host looks for the issuer of its token. */
export const MAX_ISSUER_ADDRESSES = 16;

/** The HTTP status of `POST /join` for each error after which a later attempt may succeed. */
export const STATUS_BY_TRANSIENT_JOIN_ERROR: Readonly<Record<string, number>> = {
  'join-unreachable': 502,
  'join-closed': 502,
  'join-issuer-offline': 424,
  'join-timeout': 504,
};

export interface JoinReply {
  /** The address at which the issuer answered. */
  readonly peer: string;
  readonly isAdmin: boolean;
  /**
   * The new peer name that this host will use because another host already has its current name, or
   * null if the name does not change.
   */
  readonly newName: string | null;
}

/** The last join that this host completed. */
export interface LastJoin {
  readonly tokenId: string;
  /** The network's public CA key at the time, or null if the network is not encrypted. */
  readonly caKey: string | null;
  /** The address at which the issuer answered, or null if this host was dialled. */
  readonly peer: string | null;
  /** The options that this host copied from the network. */
  readonly options: NetworkWideOptions;
}

/** What this host knows about its own membership. Binary values are in hex. */
export interface JoinStanding {
  /** The role, or null if this host has no valid certificate. */
  readonly role: JoinTokenReply['role'];
  readonly isEphemeral: boolean;
  /** The current public CA key, followed by the retired ones. Empty without a membership. */
  readonly caKeys: readonly string[];
  readonly hostId: string | null;
  readonly hasExpired: boolean;
  readonly lastJoin: LastJoin | null;
  /** The ID of the token in a join that was interrupted, or null if there is none. */
  readonly unfinishedTokenId: string | null;
}

/** The limits of `removeAfterSeconds`. */
export const REMOVE_AFTER_SECONDS = { min: 3, max: 30 * 86_400 } as const;

/** Maximum token lifetime: one year. */
export const MAX_JOIN_TOKEN_TTL_SECONDS = 366 * 86_400;

/**
 * The router options that a joining host copies from the router that issued its token. Any other
 * option that the router sends is not accepted.
 */
export const NETWORK_WIDE_OPTION_NAMES = [
  'port',
  'ipalloc-range',
  'ipalloc-range6',
  'ipalloc-default-subnet',
  'dns-domain',
  'min-protocol-version',
] as const;
export type NetworkWideOptions = Readonly<
  Partial<Record<(typeof NETWORK_WIDE_OPTION_NAMES)[number], string>>
>;
