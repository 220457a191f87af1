/**
 * The entry point of the dashboard. It serves the web page and records the history of the network.
 * It also serves the JSON overview of the network, which `weave top` and `weave events` use too.
 */
import type { RouterFeature } from '../../lib/api/router-feature.js';
import type { Env } from '../../lib/core/env.js';
import type { Mesh } from '../../mesh/mesh.js';
import { HistoryRecorder, type HistoryRecorderDeps } from './history-recorder.js';
import { createDashboardRoutes, type DashboardDataSources } from './http-routes.js';
import { RttExchange } from './rtt-exchange.js';

export type { RttExchange };

export interface DashboardDeps extends HistoryRecorderDeps, DashboardDataSources {}

export interface Dashboard extends RouterFeature {
  /** Starts recording the history. Call it once the router is ready. */
  start(): void;
}

/**
 * Subscribes to the round-trip times that other peers publish. Call this function before the router
 * connects to any peer, so that no measurement is missed. Pass the result to `createDashboard`.
 */
export function subscribeToPeerRtts(mesh: Pick<Mesh, 'records'>, { clock }: Env): RttExchange {
  return new RttExchange(mesh.records, clock.nowMs());
}

export function createDashboard(deps: DashboardDeps): Dashboard {
  const recorder = new HistoryRecorder(deps);
  return { routes: createDashboardRoutes(deps, recorder), start: () => recorder.start() };
}
