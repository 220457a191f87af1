/**
 * Defines the `GET /routes/check` endpoint. For each route to a remote LAN, the endpoint checks the
 * kernel's routing decision and sends pings along the route.
 */

import { defineGetEndpoint } from '../core/http/json-endpoint.js';
import type { Problem } from '../core/problem.js';

export const ROUTE_CHECK_ENDPOINT = defineGetEndpoint<RouteCheckReply>('/routes/check');

export interface RouteCheckReply {
  readonly checks: readonly Problem[];
}
