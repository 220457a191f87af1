/**
 * The entry point of the dashboard. It serves the web page, and the overview that `weave top` and
 * `weave events` use too. It records history and events from the samples of network-sampler.ts.
 */

import { isDeepStrictEqual } from 'node:util';
import type { NetworkEvent, NetworkHistory } from '../../lib/api/network-overview.ts';
import { formatEvent } from '../../lib/api/overview-format.ts';
import { formatPeerName } from '../../lib/core/peer-name.ts';
import { LinkHistory } from '../../lib/health/link-history.ts';
import { NetworkEventLog } from '../../lib/health/network-event-log.ts';
import type { FeatureContext } from '../../workloads/context.ts';
import { createDashboardRoutes, type DashboardReporter } from './http-routes.ts';
import { NetworkSampler, SAMPLE_INTERVAL_MS, type SampledReporter } from './network-sampler.ts';
import { RttExchange } from './rtt-exchange.ts';
import type { DashboardState } from './state.ts';
import { SurveyService } from './survey-service.ts';

export { RttExchange, SurveyService };

type DashboardContext = FeatureContext<unknown, DashboardState>;

interface Sources {
  readonly reporter: DashboardReporter & SampledReporter;
  /** It must exist before the router connects to any peer, so that it misses no measurement. */
  readonly rttExchange: RttExchange;
  readonly survey: SurveyService;
}

export class Dashboard {
  readonly #context: DashboardContext;
  readonly #sources: Sources;
  readonly #events: NetworkEventLog;
  readonly #history = new LinkHistory();
  readonly #sampler: NetworkSampler;

  constructor(context: DashboardContext, sources: Sources) {
    const { store, mesh, env, attachments } = context;
    this.#context = context;
    this.#sources = sources;
    this.#sampler = new NetworkSampler(sources.reporter, () => countChanges(context));
    this.#events = new NetworkEventLog(store.state.eventLog, env.clock.nowMs());
    const routes = createDashboardRoutes(sources.reporter, attachments, this, sources.survey);
    context.register({ routes });
    mesh.onPeerGone((name) => this.#events.noteDeparture(formatPeerName(name)));
  }

  /** The events, newest first. */
  get events(): readonly NetworkEvent[] {
    return this.#events.list;
  }

  get history(): NetworkHistory {
    this.#sampler.wake();
    return { hosts: this.#history.hosts, roundTrips: this.#sources.rttExchange.report() };
  }

  /** Starts recording the history. Call it once the router is ready. */
  start(): void {
    const { rttExchange, survey, reporter } = this.#sources;
    survey.reporter = reporter;
    const { scheduler, clock } = this.#context.env;
    scheduler.follow('the event log', () => {
      const events = this.#context.events.take();
      if (events.length === 0) return;
      this.#events.append(events);
      this.#logAndSave(events);
    });
    scheduler.every(SAMPLE_INTERVAL_MS, 'the network', async () => {
      const snapshot = await this.#sampler.sample();
      if (snapshot === null) return;
      this.#history.addSample(snapshot, clock.nowMs());
      const measured = snapshot.hosts.flatMap(({ name, path }): [string, number | null][] =>
        name === null || path === null ? [] : [[name, path.roundTripMs]],
      );
      rttExchange.publish(new Map(measured), clock.nowMs());
      this.#logAndSave(this.#events.update(snapshot, clock.nowMs(), clock.wallMs()));
    });
  }

  #logAndSave(newEvents: readonly NetworkEvent[]): void {
    const { store, env } = this.#context;
    for (const event of newEvents) env.log.info(formatEvent(event));
    const eventLog = this.#events.snapshot;
    if (!isDeepStrictEqual(eventLog, store.state.eventLog)) store.update({ eventLog });
  }
}

/** Returns a number that changes with the topology, or with a record or name. */
const countChanges = ({ mesh, names, members }: DashboardContext): number =>
  (members?.store.totalBytes ?? 0) +
  mesh.topology.revision +
  mesh.records.revision +
  (names?.table.revision ?? 0);
