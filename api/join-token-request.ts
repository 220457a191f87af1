/**
 * `POST /join-token` issues a token with which new hosts can join. Weave Net 2 has no such route.
 */
import { definePostEndpoint } from '../core/json-endpoint.js';

export const JOIN_TOKEN_ENDPOINT = definePostEndpoint<JoinTokenRequest, JoinTokenReply>(
  '/join-token',
);

export interface JoinTokenRequest {
  /** Lifetime of the token. */
  readonly seconds: number;
  /** Maximum number of hosts that may use the token, or null for no limit. */
  readonly uses: number | null;
}

export interface JoinTokenReply {
  /** The secret token to pass to `weave join`. */
  readonly token: string;
  /** Expiry time in RFC 3339 format. */
  readonly expires: string;
  /** The port that the new host should connect to. */
  readonly port: number;
}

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
] as const;
export type NetworkWideOptions = Readonly<
  Partial<Record<(typeof NETWORK_WIDE_OPTION_NAMES)[number], string>>
>;
