/** Reads all drop counters for the `DropMonitor`, with each report and often enough in between. */

import type { SleeveStatus } from '../../fastdp/io/thread-messages.ts';
import type { MeshContext } from '../../host/context.ts';
import { DropMonitor } from '../../lib/health/drop-monitor.ts';
import type { MeshStatus } from '../../mesh/status/mesh-status-types.ts';
import type { FeatureContext } from '../../workloads/context.ts';
import type { DataPlaneFeature } from '../data-plane/index.ts';

const INTERVAL_MS = 5000;
/**
 * The longest time between readings of the data plane while nothing is dropped. A reading wakes its
 * threads, so this is longer than the interval of the reports that the event log makes anyway.
 */
const QUIET_INTERVAL_MS = 35_000;

type WatcherContext = Pick<MeshContext, 'env' | 'hostDeps' | 'runner'> &
  Pick<FeatureContext, 'names'>;

export class DropWatcher {
  readonly #context: WatcherContext;
  readonly #dataPlane: DataPlaneFeature;
  readonly #monitor = new DropMonitor();
  #checkCount = 0;
  #lastReadingMs = Number.NEGATIVE_INFINITY;

  constructor(context: WatcherContext, dataPlane: DataPlaneFeature) {
    this.#context = context;
    this.#dataPlane = dataPlane;
    context.env.health.watch(() => this.#monitor.problems());
    context.env.scheduler.every(INTERVAL_MS, 'the drop counters', () => this.#check());
  }

  /** Reads the counters. `status` is null if the data plane is not responding. */
  update(status: SleeveStatus | null, meshEvents: MeshStatus['counters']): void {
    const { env, names } = this.#context;
    const nowMs = env.clock.nowMs();
    this.#lastReadingMs = nowMs;
    if (status !== null) {
      const { counts, traffic } = this.#dataPlane.countDrops(status, meshEvents);
      this.#monitor.record(counts, nowMs, traffic);
    }
    if (names !== null)
      this.#monitor.record({ dns: names.server.report().server.counts.drops }, nowMs);
    try {
      this.#readFirewall();
    } catch {
      // A report must not fail for this. The periodic check reports an error that persists.
    }
  }

  async #check(): Promise<void> {
    const { clock, health } = this.#context.env;
    const hadDrops = this.#monitor.hasRecentDrops;
    // While nothing is dropped, every second check is enough.
    if (!hadDrops && this.#checkCount++ % 2 === 1) return;
    this.#readFirewall();
    if (!hadDrops && clock.nowMs() - this.#lastReadingMs < QUIET_INTERVAL_MS) return;
    this.update(await this.#dataPlane.status(), this.#context.runner.status().counters);
    // Listing the problems logs those that have begun or ended since the last status request.
    if (hadDrops) health.list();
  }

  #readFirewall(): void {
    const { env, hostDeps } = this.#context;
    const firewall = hostDeps.nft.countDrops(hostDeps.netns.host);
    this.#monitor.record({ firewall }, env.clock.nowMs());
  }
}
