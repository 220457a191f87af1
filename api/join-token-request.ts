/** `POST /join-token`: lets new hosts join the network. The original has no such route. */
import { postEndpoint } from '../core/json-endpoint.js';

export const JOIN_TOKEN = postEndpoint<JoinTokenRequest, JoinTokenReply>('/join-token');

export interface JoinTokenRequest {
  /** How long the token is valid. */
  readonly seconds: number;
  /** How many hosts may join with it; null: any number. */
  readonly uses: number | null;
}

export interface JoinTokenReply {
  /** For `weave join`. Secret. */
  readonly token: string;
  /** RFC 3339. */
  readonly expires: string;
  /** On which the new host calls this one. */
  readonly port: number;
}

/** A year. */
export const MAX_TOKEN_SECONDS = 366 * 86_400;

/** Options of `weaver` that a new host takes from the router that lets it join, and no others. */
export const SHARED_OPTIONS = [
  'port',
  'ipalloc-range',
  'ipalloc-range6',
  'ipalloc-default-subnet',
  'dns-domain',
] as const;
export type SharedOptions = Readonly<Partial<Record<(typeof SHARED_OPTIONS)[number], string>>>;
