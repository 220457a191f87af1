/**
 * Defines the `GET /routes/check` endpoint. For each route to a remote LAN, the endpoint checks the
 * kernel's routing decision and sends pings along the route.
 */
import { defineGetEndpoint } from '../core/json-endpoint.js';
import type { DiagnosticFinding } from './findings.js';

export const ROUTE_CHECK_ENDPOINT = defineGetEndpoint<RouteCheckReply>('/routes/check');

export interface RouteCheckReply {
  readonly findings: readonly RouteFinding[];
}

export interface RouteFinding extends DiagnosticFinding {
  /** The route's description and the pinged addresses. Present only if no ping got a reply. */
  readonly unanswered?: { readonly route: string; readonly addresses: readonly string[] };
}
