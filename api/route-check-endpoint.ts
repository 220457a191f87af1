/**
 * Defines the `GET /routes/check` endpoint. For each route to a remote LAN, the endpoint checks the
 * kernel's routing decision and sends pings along the route.
 */

import { defineGetEndpoint } from '../core/http/json-endpoint.js';
import type { Problem } from '../core/problem.js';

export const ROUTE_CHECK_ENDPOINT = defineGetEndpoint<RouteCheckReply>('/routes/check');

export interface RouteCheckReply {
  readonly checks: readonly RouteCheck[];
}

export interface RouteCheck extends Problem {
  /** The route's description and the pinged addresses. Present only if no ping got a reply. */
  readonly unanswered?: { readonly route: string; readonly addresses: readonly string[] };
}
