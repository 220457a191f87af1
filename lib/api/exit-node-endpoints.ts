/**
 * Defines the API endpoints for `weave route use`, which selects an exit node for this host's
 * Internet traffic. They are implemented in features/gateway/exit-node/.
 */

import { defineGetEndpoint, definePostEndpoint } from '../core/http/json-endpoint.js';
import type { RouteCheckReply } from './route-check-endpoint.js';

/** The argument of `weave route use` that stops using an exit node. */
export const NO_EXIT_NODE = 'none';

export interface ExitNodeRequest {
  /** The exit node's nickname or peer name, or `NO_EXIT_NODE`. */
  readonly host: string;
}

export interface ExitNodeReply {
  /** False if this host had already made the same choice. */
  readonly changed: boolean;
  /** A sentence that says where Internet traffic now goes. */
  readonly summary: string;
}

export const ExitNodeEndpoints = {
  /** Chooses this host's exit node. */
  use: definePostEndpoint<ExitNodeRequest, ExitNodeReply>('/exit-node'),
  /**
   * Checks that the kernel routes Internet traffic to the exit node, and that the exit node answers
   * DNS queries.
   */
  check: defineGetEndpoint<RouteCheckReply>('/exit-node/check'),
};
