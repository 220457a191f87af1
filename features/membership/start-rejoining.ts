/**
 * Creates the `RejoinService`, which lets a running router join the network with a token, and sets
 * up its API route and its periodic certificate check.
 */
import type { RouterFeature } from '../../lib/api/router-feature.js';
import { createJoinRoute } from './http-routes.js';
import {
  RejoinService,
  type RejoinServiceDeps,
  type RejoinServiceOptions,
} from './rejoin-service.js';

const POLL_INTERVAL_MS = 1_000;

export function startRejoining(
  options: RejoinServiceOptions,
  deps: RejoinServiceDeps,
): RouterFeature {
  const service = new RejoinService(options, deps);
  deps.env.scheduler.every(POLL_INTERVAL_MS, 'certificate of this host', () => service.poll());
  return { routes: [createJoinRoute(service)], stop: () => service.stop() };
}
