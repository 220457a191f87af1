/**
 * Polls the state of the network every ten seconds to record the dashboard's history and events.
 */

import { setImmediate as nextTurn } from 'node:timers/promises';
import { isDeepStrictEqual } from 'node:util';
import type { NetworkEvent, NetworkHistory } from '../../lib/api/network-overview.js';
import { formatEvent } from '../../lib/api/overview-format.js';
import type { RouterStatusReport } from '../../lib/api/status-report.js';
import type { Env } from '../../lib/core/env.js';
import { formatPeerName } from '../../lib/core/peer-name.js';
import type { StoredState } from '../../lib/core/stored-state.js';
import { buildNetworkSnapshot } from '../../lib/health/build-overview.js';
import { LinkHistory } from '../../lib/health/link-history.js';
import { NetworkEventLog } from '../../lib/health/network-event-log.js';
import type { Mesh } from '../../mesh/mesh.js';
import type { RttExchange } from './rtt-exchange.js';
import type { DashboardState } from './state.js';

const INTERVAL_MS = 10_000;
/**
 * A sample needs a status report, whose cost grows with the network. After each sample, the
 * recorder therefore skips one interval for every HOSTS_PER_SKIP hosts. MAX_SKIPS ensures that
 * every minute still gets a sample.
 */
const HOSTS_PER_SKIP = 250;
const MAX_SKIPS = 4;
const EVENT_INTERVAL_MS = 1_000;

export interface HistoryRecorderDeps {
  readonly store: StoredState<DashboardState>;
  readonly env: Env;
  readonly mesh: Pick<Mesh, 'onPeerGone'>;
  readonly rttExchange: RttExchange;
  readonly report: () => Promise<RouterStatusReport>;
  /** Returns the changes of members, rules and routes since the last call, oldest first. */
  readonly takeEvents: () => readonly NetworkEvent[];
}

export class HistoryRecorder {
  readonly #deps: HistoryRecorderDeps;
  readonly #events: NetworkEventLog;
  readonly #history = new LinkHistory();

  constructor(deps: HistoryRecorderDeps) {
    const { store, mesh } = deps;
    const { clock } = deps.env;
    this.#deps = deps;
    this.#events = new NetworkEventLog(store.state.eventLog, clock.nowMs());
    mesh.onPeerGone((name) => this.#events.noteDeparture(formatPeerName(name)));
  }

  /** The events, newest first. */
  get events(): readonly NetworkEvent[] {
    return this.#events.list;
  }

  get history(): NetworkHistory {
    return { hosts: this.#history.hosts, roundTrips: this.#deps.rttExchange.report() };
  }

  start(): void {
    const { rttExchange, report, takeEvents } = this.#deps;
    const { scheduler, clock } = this.#deps.env;
    scheduler.every(EVENT_INTERVAL_MS, 'feature events', () => {
      const events = takeEvents();
      if (events.length === 0) return;
      this.#events.append(events);
      this.#logAndSave(events);
    });
    let skips = 0;
    scheduler.every(INTERVAL_MS, 'the network', async () => {
      if (skips-- > 0) return;
      const status = await report();
      await nextTurn();
      const snapshot = buildNetworkSnapshot(status);
      skips = Math.min(MAX_SKIPS, Math.floor(snapshot.hosts.length / HOSTS_PER_SKIP));
      await nextTurn();
      this.#history.addSample(snapshot, clock.nowMs());
      const measured = snapshot.hosts.flatMap(({ name, path }): [string, number | null][] =>
        name === null || path === null ? [] : [[name, path.roundTripMs]],
      );
      rttExchange.publish(new Map(measured), clock.nowMs());
      this.#logAndSave(this.#events.update(snapshot, clock.nowMs(), clock.wallMs()));
    });
  }

  #logAndSave(newEvents: readonly NetworkEvent[]): void {
    const { store, env } = this.#deps;
    for (const event of newEvents) env.log.info(formatEvent(event));
    const eventLog = this.#events.snapshot;
    if (!isDeepStrictEqual(eventLog, store.state.eventLog)) store.update({ eventLog });
  }
}
