/** The Prometheus metrics of the router process: CPU time, memory, files and the event loop. */
import { createHistogram } from 'node:perf_hooks';
import { Counter, collectDefaultMetrics, Gauge, type Registry } from 'prom-client';
import { PeriodicTask, TICK_MS } from '../../lib/core/io/periodic-task.js';

const DAY_MS = 86_400_000;

/**
 * The default metrics that are not exported. `promtool check metrics` rejects gauges whose names
 * end in `_total`, and `weave_event_loop_delay_seconds` replaces the event loop metrics.
 */
const UNWANTED = /^nodejs_(active_\w+_total$|eventloop_)/;

/** Registers prom-client's default metrics, which starts an observer of garbage collections. */
export function registerProcessMetrics({ registry }: { readonly registry: Registry }): void {
  // The library's event loop monitor cannot be disabled, and by default wakes the process 100 times
  // per second. With a coarser interval, its values would be wrong, because they include it.
  collectDefaultMetrics({ register: registry, eventLoopMonitoringPrecision: DAY_MS });
  for (const { name } of registry.getMetricsAsArray()) {
    if (UNWANTED.test(name)) registry.removeSingleMetric(name);
  }
  // The library counts CPU time from now on. Add the time that the process has already used.
  const { user, system } = process.cpuUsage();
  for (const [name, microseconds] of Object.entries({
    process_cpu_user_seconds_total: user,
    process_cpu_system_seconds_total: system,
    process_cpu_seconds_total: user + system,
  })) {
    const counter = registry.getSingleMetric(name);
    if (counter instanceof Counter) counter.inc(microseconds / 1e6);
  }
}

/**
 * Starts measuring the event loop delay, and returns the gauge that reports it. The delay is the
 * lateness of the shared periodic timer, because a timer of its own would wake an idle router.
 */
export function startEventLoopDelayGauge(): Gauge {
  const delays = createHistogram();
  let lastTickMs: number | null = null;
  new PeriodicTask(TICK_MS, () => {
    const nowMs = performance.now();
    const lateMs = nowMs - (lastTickMs ?? nowMs) - TICK_MS;
    lastTickMs = nowMs;
    // The histogram accepts only positive integers.
    delays.record(Math.max(1, Math.round(lateMs * 1e3)));
  });
  const seconds = (microseconds: number): number => (delays.count === 0 ? 0 : microseconds / 1e6);
  return new Gauge({
    name: 'weave_event_loop_delay_seconds',
    help: `Event loop delay of the control thread since the last scrape. It is sampled every ${TICK_MS} ms, so shorter stalls may be missed.`,
    labelNames: ['statistic'],
    registers: [],
    collect() {
      this.set({ statistic: 'median' }, seconds(delays.percentile(50)));
      this.set({ statistic: 'p99' }, seconds(delays.percentile(99)));
      this.set({ statistic: 'max' }, seconds(delays.max));
      delays.reset();
    },
  });
}
