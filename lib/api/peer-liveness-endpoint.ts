/** `GET /liveness` makes the router test whether the hosts that it lists are still alive. */
import { defineGetEndpoint } from '../core/http/json-endpoint.js';

/**
 * Returns once every host has replied or is known to be unreachable, so that the next report is up
 * to date. That takes one round trip in a healthy network, and at most five seconds.
 */
export const LIVENESS_ENDPOINT = defineGetEndpoint<LivenessReply>('/liveness', {
  timeoutMs: 15_000,
});

export interface LivenessReply {
  /** The nicknames of the hosts that did not reply, although they still have a route. */
  readonly silent: readonly string[];
}
