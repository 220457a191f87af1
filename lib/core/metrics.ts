/**
 * Builds `collect()` functions for prom-client metrics whose values come from a status report.
 * Most totals are counted by other threads or by the kernel, so they are read during a scrape.
 */
import type { Counter, Gauge } from 'prom-client';
import { errorText } from './errors.js';
import type { Logger } from './log.js';

/** The labels and the value of one series. Samples with identical labels are summed. */
export type MetricSample = readonly [labels: Readonly<Record<string, string>>, value: number];

/**
 * Creates a metric's `collect()` function.
 * @param read Returns the samples, a single unlabelled value, or null or undefined for no series.
 */
export type CollectorFactory<Report> = (
  read: (report: Report) => readonly MetricSample[] | number | boolean | null | undefined,
) => (this: Counter | Gauge) => Promise<void>;

/**
 * Returns a factory for collectors that share one report per scrape. If `buildReport` fails, the
 * scrape fails. If one collector fails, the error is logged and only its metric has no series.
 */
export function collectFrom<Report>(
  buildReport: () => Promise<Report>,
  log: Logger,
): CollectorFactory<Report> {
  let pending: Promise<Report> | null = null;
  return (read) =>
    async function collect() {
      // The registry starts all collectors before it awaits any, so they all find this promise.
      pending ??= buildReport().finally(() => {
        pending = null;
      });
      const report = await pending;
      // Replace all series, so that those of departed peers and workloads disappear.
      removeAllSeries(this);
      try {
        const values = read(report) ?? [];
        if (typeof values !== 'object') this.inc(Number(values));
        else for (const [labels, value] of values) this.inc(labels, value);
      } catch (error) {
        removeAllSeries(this);
        const name = 'name' in this ? String(this.name) : undefined;
        log.error('failed to collect metric', { name, error: errorText(error) });
      }
    };
}

function removeAllSeries(metric: Counter | Gauge): void {
  metric.reset();
  // An unlabelled metric is 0 after a reset, which would be a false value if it is unknown.
  metric.remove({});
}

/** Returns one sample per entry of `values`, using the entry's key as the label value. */
export function buildLabelledSamples(
  label: string,
  values: Readonly<Record<string, number>> | null | undefined,
): readonly MetricSample[] {
  return Object.entries(values ?? {}).map(([key, value]) => [{ [label]: key }, value]);
}
