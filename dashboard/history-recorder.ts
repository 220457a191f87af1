/** Looks at the network every ten seconds, so that the status page can show what was. */
import { isDeepStrictEqual } from 'node:util';
import type { NetworkEvent, NetworkPast } from '../api/overview.js';
import { eventText } from '../api/overview-texts.js';
import type { Report } from '../api/report.js';
import type { Clock } from '../core/clock.js';
import type { Scheduler } from '../core/io/scheduler.js';
import type { Logger } from '../core/log.js';
import { formatPeerName } from '../core/peer-name.js';
import type { Mesh } from '../mesh/mesh.js';
import type { StateStore } from '../router/state/state-store.js';
import { glimpseOf } from './build-overview.js';
import { Events } from './events.js';
import { LinkHistory } from './link-history.js';
import type { RoundTrips } from './round-trips.js';

const INTERVAL_MS = 10_000;

export interface HistoryRecorderModules {
  readonly store: StateStore;
  readonly scheduler: Scheduler;
  readonly clock: Clock;
  readonly log: Logger;
  readonly mesh: Pick<Mesh, 'onPeerGone'>;
  readonly roundTrips: RoundTrips;
}

export class HistoryRecorder {
  readonly #modules: HistoryRecorderModules;
  readonly #events: Events;
  readonly #history = new LinkHistory();

  constructor(modules: HistoryRecorderModules) {
    const { store, clock, mesh } = modules;
    this.#modules = modules;
    this.#events = new Events(store.state.record, clock.nowMs());
    mesh.onPeerGone((name) => this.#events.noteDeparture(formatPeerName(name)));
  }

  /** Newest first. */
  get events(): readonly NetworkEvent[] {
    return this.#events.list;
  }

  get history(): NetworkPast {
    return { hosts: this.#history.hosts, roundTrips: this.#modules.roundTrips.report() };
  }

  /** @param passwordId see `Glimpse`; it stays out of the report, which every user may read. */
  start(report: () => Promise<Report>, passwordId: () => string): void {
    const { scheduler, store, clock, log, roundTrips } = this.#modules;
    scheduler.every(INTERVAL_MS, 'the network', async () => {
      const glimpse = glimpseOf(await report(), passwordId());
      this.#history.look(glimpse, clock.nowMs());
      const measured = glimpse.hosts.flatMap(({ name, path }): [string, number | null][] =>
        name === null || path === null ? [] : [[name, path.milliseconds]],
      );
      roundTrips.measured(new Map(measured), clock.nowMs());
      const news = this.#events.look(glimpse, clock.nowMs(), clock.wallMs());
      for (const event of news) log.info(`${event.host}${eventText(event)}`);
      const { record } = this.#events;
      if (!isDeepStrictEqual(record, store.state.record)) store.update({ record });
    });
  }
}
