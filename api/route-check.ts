/** `GET /routes/check` looks up each route in the kernel, and sends probes along it. */
import { defineGetEndpoint } from '../core/json-endpoint.js';
import type { DiagnosticFinding } from './findings.js';

export const ROUTE_CHECK_ENDPOINT = defineGetEndpoint<RouteCheckReply>('/routes/check');

export interface RouteCheckReply {
  readonly findings: readonly RouteFinding[];
}

export interface RouteFinding extends DiagnosticFinding {
  /** If pings went unanswered, a description of the route and the addresses that were pinged. */
  readonly unanswered?: { readonly route: string; readonly addresses: readonly string[] };
}
