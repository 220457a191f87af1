/** Helpers for declaring Prometheus metrics as tables and rendering them in the text format. */
import { Gauge, type MetricType, Registry } from 'prom-client';

/**
 * One Prometheus sample: its labels, its value, and an optional suffix for the metric name.
 * Histograms use the suffixes `_bucket`, `_sum` and `_count`.
 */
export type MetricSample = readonly [
  labels: Readonly<Record<string, string>>,
  value: number,
  suffix?: string | undefined,
];

/** A metric definition, with a function that reads its samples during a scrape. */
export type MetricFamily<Input> = readonly [
  kind: 'counter' | 'gauge' | 'histogram',
  name: string,
  help: string,
  /** Returns the samples, a single unlabelled value, or null or undefined to omit the metric. */
  read: (input: Input) => readonly MetricSample[] | number | boolean | null | undefined,
];

type Reader<Input> = MetricFamily<Input>[3];

export const counter = <Input>(
  name: string,
  help: string,
  read: Reader<Input>,
): MetricFamily<Input> => ['counter', ...([name, help, read] as const)];

export const gauge = <Input>(
  name: string,
  help: string,
  read: Reader<Input>,
): MetricFamily<Input> => ['gauge', ...([name, help, read] as const)];

/**
 * A Prometheus metric that reports a fixed list of samples. The client library's own metric classes
 * keep running totals, which is unsuitable here because all values are read from the status report
 * on each scrape.
 */
class ReadMetric extends Gauge {
  readonly #text: Awaited<ReturnType<Gauge['get']>>;

  constructor(
    [kind, name, help]: readonly [string, string, string, unknown],
    samples: readonly MetricSample[],
    registry: Registry,
  ) {
    super({ name, help, registers: [registry] });
    const values = samples.map(([labels, value, suffix = '']) => {
      return { labels, value, metricName: name + suffix };
    });
    // The library declares MetricType as a numeric enum, but uses strings at runtime.
    const type = kind as unknown as MetricType;
    this.#text = { name, help, type, values, aggregator: 'sum', collect: () => {} };
  }

  override async get() {
    return this.#text;
  }
}

/**
 * Renders metrics in the Prometheus text format. Samples with identical labels are summed, and
 * metrics without samples are omitted.
 */
export async function renderMetrics<Input>(
  families: readonly MetricFamily<Input>[],
  input: Input,
): Promise<string> {
  const registry = new Registry();
  for (const family of families) {
    const values = family[3](input) ?? [];
    const samples = typeof values === 'object' ? values : ([[{}, Number(values)]] as const);
    if (samples.length > 0) new ReadMetric(family, addUp(samples), registry);
  }
  return await registry.metrics();
}

function addUp(samples: readonly MetricSample[]): MetricSample[] {
  const series = new Map<string, MetricSample>();
  for (const [labels, value, suffix] of samples) {
    const key = JSON.stringify([labels, suffix]);
    series.set(key, [labels, (series.get(key)?.[1] ?? 0) + value, suffix]);
  }
  return [...series.values()];
}

/** Returns one sample per entry of `values`, using the entry's key as the label value. */
export function buildLabelledSamples(
  label: string,
  values: Readonly<Record<string, number>> | null | undefined,
): readonly MetricSample[] {
  return Object.entries(values ?? {}).map(([key, value]) => [{ [label]: key }, value]);
}

/**
 * Returns the samples of a histogram.
 * @param counts Non-cumulative bucket counts. The last entry counts values above all bounds.
 */
export function buildHistogramSamples(
  bounds: readonly number[],
  counts: readonly number[],
  sum: number,
): readonly MetricSample[] {
  let below = 0;
  const buckets = counts.map((count, i): MetricSample => {
    below += count;
    return [{ le: String(bounds[i] ?? '+Inf') }, below, '_bucket'];
  });
  return [...buckets, [{}, sum, '_sum'], [{}, below, '_count']];
}
