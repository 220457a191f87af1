/**
 * Checks that a real Prometheus discovers and scrapes every node of a cluster that was installed
 * with the Helm chart, through the pod annotations and through the chart's PodMonitor. Prometheus
 * has a public address, which the only value that is not a default admits.
 *
 *   control plane with Prometheus ─┬─ node-1
 *                                  └─ node-2
 *
 * @suite explore
 * @tools busybox iptables kubernetes openssl prometheus
 */
import assert from 'node:assert/strict';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { parse } from 'yaml';
import { CHART_DIRECTORY, renderChart } from '../support/chart.ts';
import { Cluster } from '../support/cluster/cluster.ts';
import type { ClusterNode } from '../support/cluster/node.ts';
import {
  findProgram,
  findPrometheusWithDiscovery,
  requirePrograms,
} from '../support/cluster/programs.ts';
import {
  annotationRelabelling,
  type PodMonitor,
  podMonitorRelabelling,
} from '../support/cluster/scrape-configs.ts';
import { Lab } from '../support/lab/lab.ts';
import { requireTool, requireTun } from '../support/requirements.ts';
import { SAFETY_VIOLATION } from '../support/safety.ts';
import { runOk } from '../support/shell.ts';
import { waitFor } from '../support/wait.ts';

const LIMIT_MS = 20_000;
const POLL_MS = 2_000;
const PROMETHEUS = 'http://127.0.0.1:9090';
const ANNOTATION_JOB = 'annotations';
const POD_MONITOR_JOB = 'kube-system/weave-net';

type Labels = Readonly<Record<string, string>>;
type Queries = readonly { readonly expr: string }[];

const monitoringFile = (name: string): string =>
  readFileSync(join(CHART_DIRECTORY, 'monitoring', name), 'utf8');
const ALERT_GROUPS: { rules: Queries }[] = parse(monitoringFile('alerts.yaml')).groups;
const PANELS: { targets: Queries }[] = JSON.parse(monitoringFile('dashboard.json')).panels;
const ALERT_QUERIES = ALERT_GROUPS.flatMap(({ rules }) => rules.map(({ expr }) => expr));
const DASHBOARD_QUERIES = PANELS.flatMap(({ targets }) =>
  targets.map(({ expr }) => expr.replaceAll('$instance', '.*')),
);
const USED_METRICS = new Set(
  [...ALERT_QUERIES, ...DASHBOARD_QUERIES].join('\n').match(/\b(weave|weavenpc|process)_\w+/g),
);
// This metric has one series per kind of problem, and so none in a healthy cluster.
USED_METRICS.delete('weave_problems');

/** Sends an HTTP request from the control plane host, which is not a node. */
async function request(cluster: Cluster, url: string, method = 'GET') {
  const script = `const reply = await fetch(process.argv[1], { method: process.argv[2] });
    console.log(JSON.stringify({ status: reply.status, body: await reply.text() }));`;
  const argv = [process.execPath, '--input-type=module', '-e', script, url, method];
  const { code, stdout, stderr } = await cluster.run(argv);
  assert.equal(code, 0, stderr);
  return JSON.parse(stdout) as { status: number; body: string };
}

/** Returns the labels of the series that a PromQL expression selects. */
async function query(cluster: Cluster, expression: string): Promise<Labels[]> {
  const argv = ['promtool', 'query', 'instant', '--format=json', PROMETHEUS, expression];
  const { code, stdout, stderr } = await cluster.run(argv);
  assert.equal(code, 0, `${expression}: ${stderr}`);
  return (JSON.parse(stdout) as { metric: Labels }[]).map(({ metric }) => metric);
}

/**
 * Starts Prometheus with the chart's PrometheusRule and one job for each kind of discovery. It also
 * scrapes itself, so that it has `process_` metrics that are not from a router.
 */
async function startPrometheus(
  cluster: Cluster,
  { helm, prometheus }: { helm: string; prometheus: string },
  directory: string,
): Promise<void> {
  const metrics = { podMonitor: { enabled: true }, prometheusRule: { enabled: true } };
  const objects = renderChart(helm, { metrics });
  const find = (kind: string): unknown => objects.find((object) => object.kind === kind);
  const rules = join(directory, 'rules.yml');
  const file = join(directory, 'prometheus.yml');
  writeFileSync(rules, JSON.stringify((find('PrometheusRule') as { spec: object }).spec));
  await runOk(['promtool', 'check', 'rules', rules]);
  const podJob = (name: string, relabelling: readonly object[]): object => ({
    job_name: name,
    kubernetes_sd_configs: [{ role: 'pod', kubeconfig_file: cluster.kubeconfig }],
    relabel_configs: relabelling,
  });
  const config = {
    global: { scrape_interval: '3s', evaluation_interval: '3s' },
    rule_files: [rules],
    scrape_configs: [
      podJob(ANNOTATION_JOB, annotationRelabelling),
      podJob('pod-monitor', podMonitorRelabelling(find('PodMonitor') as PodMonitor)),
      { job_name: 'prometheus', static_configs: [{ targets: [new URL(PROMETHEUS).host] }] },
    ],
  };
  writeFileSync(file, JSON.stringify(config));
  const storage = `--storage.tsdb.path=${join(directory, 'prometheus')}`;
  cluster.start([prometheus, `--config.file=${file}`, storage], 'prometheus');
  await waitFor('Prometheus', LIMIT_MS, () => query(cluster, 'up'));
}

/** Waits until both jobs have scraped every used metric from every node, and from nowhere else. */
async function checkAllMetricsAreScraped(cluster: Cluster): Promise<void> {
  const { nodes } = cluster;
  const targets = [
    ...nodes.map(({ address }) => `${ANNOTATION_JOB} ${address}:6782`),
    ...nodes.map(({ name }) => `${POD_MONITOR_JOB} ${name}`),
  ];
  const expected = targets.flatMap((target) => [...USED_METRICS].map((m) => `${target} ${m}`));
  const selector = `{__name__=~"${[...USED_METRICS].join('|')}"}`;
  const hasAll = async (): Promise<boolean> => {
    const series = await query(cluster, selector);
    const found = series.map(({ job, instance, __name__ }) => `${job} ${instance} ${__name__}`);
    missing = expected.filter((metric) => !found.includes(metric));
    return missing.length === 0;
  };
  let missing = expected;
  await waitFor('all metrics', LIMIT_MS, hasAll, POLL_MS).catch((error: Error) =>
    assert.fail(`${error.message}; missing: ${missing.join(', ')}`),
  );
  const scraped = await query(cluster, 'weavenpc_enforcing == 1');
  assert.deepEqual(scraped.map(({ job, instance }) => `${job} ${instance}`).sort(), targets);
}

async function checkDashboardAndAlerts(cluster: Cluster): Promise<void> {
  for (const expression of DASHBOARD_QUERIES) {
    let series: Labels[] = [];
    // rate() returns nothing until the second scrape.
    await waitFor(expression, LIMIT_MS, async () => {
      series = await query(cluster, expression);
      return series.length > 0;
    });
    assert.ok(!series.some(({ job }) => job === 'prometheus'), `${expression} is not specific`);
  }
  const { body } = await request(cluster, `${PROMETHEUS}/api/v1/rules`);
  const [{ rules }] = JSON.parse(body).data.groups as [{ rules: Labels[] }];
  assert.deepEqual(
    rules.map(({ health, state }) => health === 'ok' && state !== 'firing'),
    ALERT_QUERIES.map(() => true),
    body,
  );
}

async function checkMetricsPorts(cluster: Cluster): Promise<void> {
  const [{ address }] = cluster.nodes as [ClusterNode];
  const secret = ['secret/weave-password', '-o', 'go-template={{base64decode .data.password}}'];
  const password = await cluster.kubectlOk('get', '-n', 'kube-system', ...secret);
  const metrics = await request(cluster, `http://${address}:6782/metrics`);
  assert.ok(!metrics.body.includes(password), SAFETY_VIOLATION);
  const legacy = await request(cluster, `http://${address}:6781/metrics`);
  const namesIn = (text: string) => new Set(text.match(/^weave\w+/gm));
  const policyNames = [...namesIn(metrics.body)].filter((name) => name.startsWith('weavenpc_'));
  assert.deepEqual(namesIn(legacy.body), new Set(policyNames));
  for (const route of ['GET /', 'GET /report', 'GET /status', 'POST /connect', 'POST /metrics']) {
    const [method, path] = route.split(' ');
    const { status } = await request(cluster, `http://${address}:6782${path}`, method);
    assert.ok(status === 404 || status === 405, `${route}: ${status}`);
  }
}

/** Stalls a rollout, so that two running pods share one node's address. */
async function checkStalledRollout(cluster: Cluster): Promise<void> {
  const command = { op: 'add', path: '/spec/template/spec/containers/0/command' };
  const patch = JSON.stringify([{ ...command, value: ['sleep', '1000'] }]);
  await cluster.kubectlOk('patch', '-n', 'kube-system', 'ds/weave-net', '--type=json', '-p', patch);
  const count = async (job: string): Promise<number> =>
    (await query(cluster, `up{job="${job}"}`)).length;
  const isDiscovered = async () => (await count(ANNOTATION_JOB)) > cluster.nodes.length;
  await waitFor('discovery of the new pod', LIMIT_MS, isDiscovered, POLL_MS);
  const { body } = await request(cluster, `${PROMETHEUS}/api/v1/targets?state=active`);
  const targets: { labels: Labels }[] = JSON.parse(body).data.activeTargets;
  const monitored = targets.filter(({ labels }) => labels['job'] === POD_MONITOR_JOB);
  assert.equal(monitored.length, cluster.nodes.length);
}

test('Prometheus monitors a cluster that was installed with the Helm chart', async (t) => {
  const programs = requirePrograms(t);
  if (programs === null || !requireTun(t)) return;
  if (!requireTool(t, 'promtool')) return;
  const helm = findProgram('helm');
  if (helm === null) return t.skip('requires helm');
  const prometheus = findPrometheusWithDiscovery();
  if (prometheus === null)
    return t.skip('needs micromamba, which installs a Prometheus with Kubernetes discovery');
  const lab = new Lab();
  t.after(() => lab.close());
  await lab.withLogsOnFailure(t, async () => {
    const cluster = await Cluster.start(lab, programs, { nodes: 2 });
    await cluster.helmOk(
      'install',
      CHART_DIRECTORY,
      `--set=env.WEAVE_METRICS_ALLOW=${cluster.address}/32`,
    );
    await cluster.waitRollout();
    await startPrometheus(cluster, { helm, prometheus }, lab.folder);
    await t.test('every node has every metric that the alerts and the dashboard use', () =>
      checkAllMetricsAreScraped(cluster),
    );
    await t.test('on a healthy cluster, every dashboard panel has data and no alert fires', () =>
      checkDashboardAndAlerts(cluster),
    );
    await t.test('port 6782 serves only metrics, and port 6781 only the policy metrics', () =>
      checkMetricsPorts(cluster),
    );
    await t.test('Helm refuses to rename a running installation', async () => {
      const { stderr } = await cluster.helm('upgrade', CHART_DIRECTORY, '--set=nameOverride=other');
      assert.match(stderr, /already runs as the DaemonSet weave-net/);
    });
    await t.test('the PodMonitor has one target per node while a node has two pods', () =>
      checkStalledRollout(cluster),
    );
  });
});
