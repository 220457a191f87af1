/** The relabelling rules of the two usual ways in which Prometheus discovers Kubernetes pods. */
import assert from 'node:assert/strict';

const POD = '__meta_kubernetes_pod';

const keep = (regex: string, ...labels: string[]) => ({
  action: 'keep',
  source_labels: labels,
  regex,
});
const copy = (from: string, to: string) => ({ source_labels: [from], target_label: to });

const COMMON_RULES = [
  { action: 'drop', source_labels: [`${POD}_phase`], regex: 'Failed|Succeeded' },
  copy('__meta_kubernetes_namespace', 'namespace'),
  copy(`${POD}_name`, 'pod'),
];

/** The conventional rules for pods with `prometheus.io/scrape` and `prometheus.io/port`. */
export const annotationRelabelling: readonly object[] = [
  keep('true', `${POD}_annotation_prometheus_io_scrape`),
  {
    source_labels: ['__address__', `${POD}_annotation_prometheus_io_port`],
    regex: '([^:]+)(?::\\d+)?;(\\d+)',
    replacement: '$1:$2',
    target_label: '__address__',
  },
  ...COMMON_RULES,
];

/** The fields of a PodMonitor that select and label its targets. */
export interface PodMonitor {
  readonly metadata: { readonly name: string; readonly namespace: string };
  readonly spec: {
    readonly namespaceSelector: { readonly matchNames: readonly string[] };
    readonly selector: { readonly matchLabels: Readonly<Record<string, string>> };
    readonly podMetricsEndpoints: readonly {
      readonly port?: string;
      readonly portNumber?: number;
      readonly targetPort?: number | string;
      readonly relabelings: readonly { sourceLabels?: string[]; targetLabel?: string }[];
    }[];
  };
}

/**
 * Returns rules that select and label targets as the Prometheus operator does for a PodMonitor with
 * one endpoint. The operator filters by container port only if the endpoint names a port, and it
 * applies the endpoint's own rules last.
 * Source: prometheus-operator 0.95, `generatePodMonitorConfig` in pkg/prometheus/promcfg.go.
 */
export function podMonitorRelabelling({ metadata, spec }: PodMonitor): readonly object[] {
  const [endpoint = assert.fail('the PodMonitor has no endpoint')] = spec.podMetricsEndpoints;
  const port = endpoint.port ?? endpoint.portNumber ?? endpoint.targetPort;
  const portLabel = `${POD}_container_port_${typeof port === 'string' ? 'name' : 'number'}`;
  return [
    keep(spec.namespaceSelector.matchNames.join('|'), '__meta_kubernetes_namespace'),
    ...Object.entries(spec.selector.matchLabels).map(([label, value]) =>
      keep(value, `${POD}_label_${label}`),
    ),
    ...(port === undefined ? [] : [keep(String(port), portLabel)]),
    ...COMMON_RULES,
    copy(`${POD}_container_name`, 'container'),
    { target_label: 'job', replacement: `${metadata.namespace}/${metadata.name}` },
    ...endpoint.relabelings.map(({ sourceLabels, targetLabel, ...rest }) => ({
      source_labels: sourceLabels,
      target_label: targetLabel,
      ...rest,
    })),
  ];
}
