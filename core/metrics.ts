/** Metrics as tables: what each is, and how it is read. */
import { Gauge, type MetricType, Registry } from 'prom-client';

/** A suffix is for histograms. */
export type Sample = readonly [
  labels: Readonly<Record<string, string>>,
  value: number,
  suffix?: string | undefined,
];

/** A metric, and how to read it from the input of a scrape. */
export type MetricFamily<Input> = readonly [
  kind: 'counter' | 'gauge' | 'histogram',
  name: string,
  help: string,
  /** A value alone has no labels; null and undefined are absent. */
  read: (input: Input) => readonly Sample[] | number | boolean | null | undefined,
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

/** The library's metrics count by themselves, while ours are read from a report at each scrape. */
class ReadMetric extends Gauge {
  readonly #text: Awaited<ReturnType<Gauge['get']>>;

  constructor(
    [kind, name, help]: readonly [string, string, string, unknown],
    samples: readonly Sample[],
    registry: Registry,
  ) {
    super({ name, help, registers: [registry] });
    const values = samples.map(([labels, value, suffix = '']) => {
      return { labels, value, metricName: name + suffix };
    });
    // The library's types name kinds by numbers, its code by words.
    const type = kind as unknown as MetricType;
    this.#text = { name, help, type, values, aggregator: 'sum', collect: () => {} };
  }

  override async get() {
    return this.#text;
  }
}

/** Samples with equal labels are added up. A metric without samples is absent. */
export async function metricsText<Input>(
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

function addUp(samples: readonly Sample[]): Sample[] {
  const series = new Map<string, Sample>();
  for (const [labels, value, suffix] of samples) {
    const key = JSON.stringify([labels, suffix]);
    series.set(key, [labels, (series.get(key)?.[1] ?? 0) + value, suffix]);
  }
  return [...series.values()];
}

/** One series for each key, which becomes the label's value. */
export function each(
  label: string,
  values: Readonly<Record<string, number>> | null | undefined,
): readonly Sample[] {
  return Object.entries(values ?? {}).map(([key, value]) => [{ [label]: key }, value]);
}

/** @param counts are not cumulative; the last one is for what exceeds all bounds. */
export function histogram(
  bounds: readonly number[],
  counts: readonly number[],
  sum: number,
): readonly Sample[] {
  let below = 0;
  const buckets = counts.map((count, i): Sample => {
    below += count;
    return [{ le: String(bounds[i] ?? '+Inf') }, below, '_bucket'];
  });
  return [...buckets, [{}, sum, '_sum'], [{}, below, '_count']];
}
