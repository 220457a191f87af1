/** Renders the reference of the metrics by registering them, as the router does. */
import { type Metric, Registry } from 'prom-client';
import { silentLogger } from '../../lib/core/log.ts';
import { ReportMetrics } from '../../lib/core/metrics.ts';
import { code, codeList, page, plain, table } from './markdown.ts';
import { findSources, importMatching, type SourceFile } from './sources.ts';

const INTRODUCTION = `The router serves these Prometheus metrics at \`/metrics\`, by default on \`127.0.0.1:6782\`; the
[HTTP API](http-api.md#listeners) lists the other listeners, such as \`--metrics-addr\` for remote scrapers. The metrics of
a disabled feature have no series, except for \`weave_dns_queries_total\`. The router also exports the standard
\`process_*\` and \`nodejs_*\` metrics of its Prometheus client.`;

const DEFINITION = /\bnew (?:Counter|Gauge|Histogram|Summary)\b|\bmetrics\.add(?:Counter|Gauge)\(/g;

/** The heading for the metrics that each directory defines, in the order of the page. */
const HEADINGS: Readonly<Record<string, string>> = {
  'router/report': 'Router',
  'router/peers': 'Hosts and connections',
  'router/data-plane': 'Data path',
  host: 'Workload ports',
  'workloads/containers': 'Containers',
  'workloads/addresses': 'Addresses',
  'workloads/names': 'Names',
  'features/access': 'Access rules',
  'features/publications': 'Published ports',
  'features/multicast': 'Multicast',
  'features/kubernetes/network-policy': 'Network policies',
};

interface MetricDescription {
  readonly name: string;
  readonly type: unknown;
  readonly help: string;
  readonly labelNames?: readonly string[];
}

/** Calls a file's `register…Metrics` functions, and those that return one gauge or histogram. */
async function listMetrics(root: string, { path, text }: SourceFile): Promise<MetricDescription[]> {
  type Define = (metrics: ReportMetrics<null>) => Metric | undefined;
  const registry = new Registry();
  const names = /^register\w+Metrics$|(Gauge|Histogram)$/;
  for (const define of await importMatching<Define>(root, path, names)) {
    const metric = define(new ReportMetrics(registry, async () => null, silentLogger));
    if (metric !== undefined) registry.registerMetric(metric);
  }
  const metrics = registry
    .getMetricsAsArray()
    .filter(({ name }) => text.includes(`name: '${name}'`));
  if (metrics.length !== text.match(DEFINITION)?.length)
    throw new Error(`${path} defines a metric that no exported function registers or returns`);
  return metrics;
}

export async function renderMetricsPage(root: string): Promise<string> {
  const groups = new Map(Object.keys(HEADINGS).map((key) => [key, [] as MetricDescription[]]));
  for (const file of findSources(root, DEFINITION)) {
    const group = groups.get(file.path.replace(/\/[^/]+$/, ''));
    if (group === undefined) throw new Error(`add a heading for ${file.path} to HEADINGS`);
    group.push(...(await listMetrics(root, file)));
  }
  return page('Metrics', [
    INTRODUCTION,
    ...[...groups].flatMap(([directory, metrics]) => [
      `## ${HEADINGS[directory]}`,
      table(
        ['name', 'type', 'labels', 'meaning'],
        metrics.map(({ name, type, labelNames = [], help }) => [
          code(name),
          String(type),
          codeList(labelNames),
          plain(help),
        ]),
      ),
    ]),
  ]);
}
