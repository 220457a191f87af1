/**
 * Registers prom-client metrics whose values come from a status report. Most totals are counted by
 * other threads or by the kernel, so they are read during a scrape.
 */
import { Counter, Gauge, type Registry } from 'prom-client';
import { errorText } from './errors.ts';
import type { Logger } from './log.ts';

/** The labels and the value of one series. Samples with identical labels are summed. */
export type MetricSample = readonly [labels: Readonly<Record<string, string>>, value: number];

/** The samples, the values keyed by the metric's only label, or a single unlabelled value. */
type MetricValues = MetricSample[] | Readonly<Record<string, number>> | number | boolean;

interface MetricDefinition<Report> {
  readonly name: string;
  readonly help: string;
  readonly labelNames?: readonly string[];
  /** Returns the current values, or null or undefined for no series. */
  readonly read: (report: Report) => MetricValues | null | undefined;
}

/**
 * Adds metrics that share one report per scrape to a registry. If `buildReport` fails, the scrape
 * fails. If one metric cannot be read, the error is logged and only that metric has no series.
 */
export class ReportMetrics<Report> {
  readonly registry: Registry;
  readonly #buildReport: () => Promise<Report>;
  readonly #log: Logger;
  #pendingReport: Promise<Report> | null = null;

  constructor(registry: Registry, buildReport: () => Promise<Report>, log: Logger) {
    this.registry = registry;
    this.#buildReport = buildReport;
    this.#log = log;
  }

  addCounter(definition: MetricDefinition<Report>): void {
    this.#add(Counter, definition);
  }

  addGauge(definition: MetricDefinition<Report>): void {
    this.#add(Gauge, definition);
  }

  #add(Metric: typeof Counter | typeof Gauge, definition: MetricDefinition<Report>): void {
    const { name, help, labelNames = [], read } = definition;
    const collect = async (): Promise<void> => {
      // The registry starts all collectors before it awaits any, so they all find this promise.
      this.#pendingReport ??= this.#buildReport().finally(() => {
        this.#pendingReport = null;
      });
      const report = await this.#pendingReport;
      // Replace all series, so that those of departed peers and workloads disappear.
      removeAllSeries(metric);
      try {
        for (const [labels, value] of toSamples(read(report) ?? [], labelNames))
          metric.inc(labels, value);
      } catch (error) {
        removeAllSeries(metric);
        this.#log.error('failed to collect metric', { name, error: errorText(error) });
      }
    };
    const metric = new Metric({ name, help, labelNames, registers: [this.registry], collect });
  }
}

function removeAllSeries(metric: Counter | Gauge): void {
  metric.reset();
  // An unlabelled metric is 0 after a reset, which would be a false value if it is unknown.
  metric.remove({});
}

function toSamples(values: MetricValues, [label = '']: readonly string[]): MetricSample[] {
  if (typeof values !== 'object') return [[{}, Number(values)]];
  if (Array.isArray(values)) return values;
  return Object.entries(values).map(([key, value]) => [{ [label]: key }, value]);
}
