/**
 * Checks that every value that the Helm chart accepts takes effect, and that the chart rejects
 * misspelled and contradictory values.
 *
 * @tools kubernetes
 * @suite release
 */
import assert from 'node:assert/strict';
import { cpSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { DaemonSet } from 'kubernetes-models/apps/v1';
import { parse } from 'yaml';
import {
  CHART_DIRECTORY,
  type Manifest,
  type RenderOptions,
  renderChart,
} from '../../support/chart.ts';
import { findProgram } from '../../support/cluster/programs.ts';

type Values = Record<string, unknown>;
type Render = (values: object, options?: RenderOptions) => Manifest[];

interface Schema {
  readonly properties?: Readonly<Record<string, Schema>>;
}

const chartFile = (path: string): string => readFileSync(join(CHART_DIRECTORY, path), 'utf8');

function chartTest(name: string, body: (render: Render, t: TestContext) => void): void {
  test(name, (t) => {
    const helm = findProgram('helm');
    if (helm === null) return t.skip('needs the program helm');
    body((values, options) => renderChart(helm, values, options), t);
  });
}

/** Returns the DaemonSet, after validating it against the Kubernetes schema. */
function daemonSetOf(manifests: readonly Manifest[]) {
  const found = manifests.find(({ kind }) => kind === 'DaemonSet');
  const daemonSet = new DaemonSet(found as ConstructorParameters<typeof DaemonSet>[0]);
  daemonSet.validate();
  const { template, updateStrategy } = daemonSet.spec ?? assert.fail('the DaemonSet has no spec');
  const container = template.spec?.containers[0];
  const env = Object.fromEntries((container?.env ?? []).map(({ name, value }) => [name, value]));
  return { name: daemonSet.metadata?.name, updateStrategy, pod: template, container, env };
}

/** Lists the dotted paths of the schema's leaves, or of the objects that contain them. */
function pathsOf({ properties = {} }: Schema, kind: 'leaves' | 'objects'): string[] {
  return Object.entries(properties).flatMap(([key, schema]) => {
    const isLeaf = schema.properties === undefined;
    const inner = pathsOf(schema, kind).map((path) => `${key}.${path}`);
    return isLeaf === (kind === 'leaves') ? [key, ...inner] : inner;
  });
}

/** Returns a copy of `values` in which the dotted path has the given value. */
function withValue(values: Values, path: string, value: unknown): Values {
  const [key = '', ...rest] = path.split('.');
  if (rest.length === 0) return { ...values, [key]: value };
  return { ...values, [key]: withValue((values[key] ?? {}) as Values, rest.join('.'), value) };
}

const SCHEMA: Schema = JSON.parse(chartFile('values.schema.json'));
const DIGEST = `sha256:${'ab'.repeat(32)}`;
const ENABLED = { enabled: true };
const ALL_OBJECTS = {
  metrics: { podMonitor: ENABLED, prometheusRule: ENABLED, dashboard: ENABLED },
};

/** A word that appears in the output only if the example that contains it took effect. */
const MARKER = 'example-marker';
const examples = (value: unknown, ...paths: string[]): Values =>
  Object.fromEntries(paths.map((path) => [path, value]));
const ofMonitoringObjects = (key: string): string[] =>
  Object.keys(ALL_OBJECTS.metrics).map((object) => `metrics.${object}.${key}`);

/** Maps each schema leaf to a test value that differs from the default and from ALL_OBJECTS. */
const EXAMPLES: Values = {
  ...examples(false, 'enabled', 'policies', 'passwordSecret.create', 'serviceAccount.create'),
  ...examples(false, 'metrics.enabled', ...ofMonitoringObjects('enabled')),
  ...examples(true, 'secondNetwork', 'metrics.scrapeAnnotations'),
  ...examples(false, 'env.NO_MASQ_LOCAL', 'env.HAIRPIN_MODE'),
  ...examples(77, 'env.CONN_LIMIT', 'env.WEAVE_MTU', 'env.KUBERNETES_SERVICE_PORT', 'metrics.port'),
  ...examples(77, 'updateStrategy.rollingUpdate.maxSurge', 'terminationGracePeriodSeconds'),
  ...examples(0, 'minReadySeconds', 'revisionHistoryLimit'),
  ...examples(MARKER, 'global.imageRegistry', 'image.registry', 'image.repository', 'image.tag'),
  ...examples(MARKER, 'passwordSecret.name', 'passwordSecret.key', 'serviceAccount.name'),
  ...examples(MARKER, 'nameOverride', 'fullnameOverride', 'namespaceOverride'),
  ...examples(MARKER, 'priorityClassName', ...ofMonitoringObjects('namespace')),
  ...examples(MARKER, 'env.IPALLOC_INIT', 'env.KUBE_PEERS', 'env.EXTRA_ARGS'),
  ...examples(MARKER, 'env.KUBERNETES_SERVICE_HOST', 'env.WEAVE_METRICS_ALLOW'),
  ...examples(MARKER, 'env.WEAVE_POD_SOURCES'),
  ...examples(`${MARKER}:1`, 'env.WEAVE_HTTP_ADDR', 'env.WEAVE_STATUS_ADDR'),
  ...examples(`${MARKER}:1`, 'env.WEAVE_METRICS_ADDR'),
  ...examples('10.40.0.0/16', 'env.IPALLOC_RANGE', 'env.WEAVE_EXPOSE_IP'),
  ...examples(`/${MARKER}`, 'cni.binDir', 'cni.confDir'),
  ...examples('7s', 'metrics.podMonitor.interval', 'metrics.podMonitor.scrapeTimeout'),
  ...examples([MARKER], 'global.imagePullSecrets', 'imagePullSecrets', 'extraArgs'),
  ...examples({ [MARKER]: 1 }, 'commonLabels', 'commonAnnotations', 'podLabels', 'podAnnotations'),
  ...examples({ [MARKER]: true }, 'nodeSelector', ...ofMonitoringObjects('labels')),
  ...examples({ [MARKER]: 'a' }, 'serviceAccount.labels', 'serviceAccount.annotations'),
  ...examples({ [MARKER]: 'a' }, ...ofMonitoringObjects('annotations')),
  ...examples({ memory: '1Gi' }, 'resources.requests', 'resources.limits'),
  ...examples({ seLinuxOptions: { type: MARKER } }, 'podSecurityContext', 'securityContext'),
  'metrics.podMonitor.relabelings': [{ targetLabel: 'a', replacement: MARKER }],
  'metrics.podMonitor.metricRelabelings': [{ action: 'labeldrop', regex: MARKER }],
  'env.IPALLOC_RANGE6': 'fd00::/64',
  'image.digest': DIGEST,
  'image.pullPolicy': 'Never',
  'updateStrategy.type': 'OnDelete',
  'updateStrategy.rollingUpdate.maxUnavailable': '10%',
  dnsPolicy: 'ClusterFirstWithHostNet',
  tolerations: [{ key: MARKER }],
  affinity: { podAffinity: {} },
  extraEnv: [{ name: 'A', valueFrom: { configMapKeyRef: { name: MARKER, key: 'a' } } }],
  extraVolumes: [{ name: MARKER, emptyDir: {} }],
  extraVolumeMounts: [{ name: 'run', mountPath: `/${MARKER}` }],
  extraInitContainers: [{ name: 'prepare', image: MARKER }],
};

chartTest('every value in the Helm chart schema affects the rendered manifests', (render) => {
  assert.deepEqual(Object.keys(EXAMPLES).sort(), pathsOf(SCHEMA, 'leaves').sort());
  const defaults = render({});
  const allObjects = render(ALL_OBJECTS);
  for (const [path, value] of Object.entries(EXAMPLES)) {
    const isOfOptionalObject = /^(enabled$|metrics\.(\w+\.|scrapeAnnotations))/.test(path);
    const rendered = render(withValue(isOfOptionalObject ? ALL_OBJECTS : {}, path, value));
    assert.notDeepEqual(rendered, isOfOptionalObject ? allObjects : defaults, path);
    const hasMarker = (data: unknown): boolean => JSON.stringify(data).includes(MARKER);
    assert.equal(hasMarker(rendered), hasMarker(value), path);
    if (path === 'enabled') assert.deepEqual(rendered, []);
    else daemonSetOf(rendered);
  }
});

chartTest('the Helm chart rejects a misspelled key anywhere except under "global"', (render) => {
  const objects = pathsOf(SCHEMA, 'objects').filter((path) => path !== 'global');
  for (const path of ['typo', ...objects.map((object) => `${object}.typo`), 'affinity.typo']) {
    assert.throws(() => render(withValue({}, path, 'a')), /typo/, path);
  }
  for (const list of ['tolerations', 'extraEnv', 'metrics.podMonitor.relabelings']) {
    assert.throws(() => render(withValue({}, list, [{ typo: 'a' }])), /typo/, list);
  }
});

chartTest('the Helm chart rejects contradictory values with an explanation', (render) => {
  const loopback = { WEAVE_METRICS_ADDR: '127.0.0.1:6782' };
  const rejected: readonly (readonly [object, RegExp])[] = [
    [{ podLabels: { name: 'other' } }, /propertyName|podLabels/],
    [{ extraEnv: [{ name: 'WEAVE_PASSWORD', value: 'a' }] }, /cannot set WEAVE_PASSWORD/],
    [{ env: { WEAVE_MTU: 1 }, extraEnv: [{ name: 'WEAVE_MTU' }] }, /cannot set WEAVE_MTU/],
    [{ extraArgs: ['--metrics-addr=:1'] }, /use metrics\.port/],
    [{ env: { EXTRA_ARGS: '--no-dns --metrics-addr :1' } }, /use metrics\.port/],
    [{ env: loopback, metrics: { port: 1 } }, /set only one of them/],
    [{ env: loopback, ...ALL_OBJECTS }, /cannot scrape the nodes/],
    [{ updateStrategy: { type: 'OnDelete', rollingUpdate: { maxSurge: 1 } } }, /has no effect/],
  ];
  for (const [values, reason] of rejected) assert.throws(() => render(values), reason);
});

chartTest(
  'the Helm chart converts numbers and booleans to strings where Kubernetes requires strings',
  (render) => {
    const { env, pod, container } = daemonSetOf(
      render({
        image: { tag: 20261226 },
        env: { CONN_LIMIT: 1_000_000, HAIRPIN_MODE: false, NO_MASQ_LOCAL: 0 },
        extraEnv: [{ name: 'WEAVE_LANES', value: 0 }],
        podLabels: { tier: 1, critical: true },
      }),
    );
    const { CONN_LIMIT, HAIRPIN_MODE, NO_MASQ_LOCAL, WEAVE_LANES } = env;
    assert.deepEqual(
      [CONN_LIMIT, HAIRPIN_MODE, NO_MASQ_LOCAL, WEAVE_LANES],
      ['1000000', 'false', '0', '0'],
    );
    assert.deepEqual(pod.metadata?.labels, {
      name: 'weave-net',
      'weave-net/exclusive': 'true',
      tier: '1',
      critical: 'true',
    });
    assert.equal(container?.image, 'weave-net:20261226');
  },
);

chartTest(
  'the Helm chart fills in valid defaults for a partially specified updateStrategy',
  (render) => {
    const limitsOf = (rollingUpdate: object) =>
      daemonSetOf(render({ updateStrategy: { rollingUpdate } })).updateStrategy?.rollingUpdate;
    assert.deepEqual(limitsOf({ maxUnavailable: 2 }), { maxSurge: 0, maxUnavailable: 2 });
    assert.deepEqual(limitsOf({ maxSurge: '10%' }), { maxSurge: '10%', maxUnavailable: 0 });
    assert.deepEqual(limitsOf({ maxSurge: 0 }), { maxSurge: 0, maxUnavailable: 1 });
    assert.deepEqual(limitsOf({ maxUnavailable: 0 }), { maxSurge: 1, maxUnavailable: 0 });
  },
);

chartTest(
  'the Helm chart applies name and namespace overrides to every object reference',
  (render) => {
    for (const secondNetwork of [false, true]) {
      const overrides = { fullnameOverride: 'net', namespaceOverride: 'other' };
      const values = { ...overrides, secondNetwork, serviceAccount: { name: 'account' } };
      const text = JSON.stringify(render(values, { namespace: 'release' }));
      assert.doesNotMatch(text, /"release"|release\/|:release:/);
      assert.doesNotMatch(text, /"kind":"\w+",("metadata":\{)?"name":"weave-net|Name":"weave-net/);
      const accounts = text.match(/(?<="ServiceAccount","name":"|serviceaccount:other:)[\w-]+/g);
      assert.deepEqual(new Set(accounts), new Set(['account']));
    }
  },
);

chartTest("the chart works as a subchart and uses its parent's global values", (render, t) => {
  const chart = mkdtempSync(join(tmpdir(), 'parent-chart-'));
  t.after(() => rmSync(chart, { recursive: true }));
  cpSync(CHART_DIRECTORY, join(chart, 'charts/weave-net'), { recursive: true });
  const dependencies = [{ name: 'weave-net', version: '*', condition: 'weave-net.enabled' }];
  const description = { apiVersion: 'v2', name: 'parent', version: '1.0.0', dependencies };
  writeFileSync(join(chart, 'Chart.yaml'), JSON.stringify(description));
  const global = { imageRegistry: 'mirror.test', imagePullSecrets: ['a'], domain: 'example.com' };
  const image = { repository: 'registry.test:5000/team/weave-net', tag: 'v', digest: DIGEST };
  const own = { enabled: true, image, imagePullSecrets: [{ name: 'a' }, { name: 'b' }] };
  const { pod, container } = daemonSetOf(render({ global, 'weave-net': own }, { chart }));
  assert.equal(container?.image, `mirror.test/team/weave-net:v@${DIGEST}`);
  assert.deepEqual(pod.spec?.imagePullSecrets, own.imagePullSecrets);
});

chartTest('the Prometheus scrape annotations match the configured metrics port', (render) => {
  const portOf = (values: object) =>
    daemonSetOf(render(values)).pod.metadata?.annotations?.['prometheus.io/port'];
  assert.equal(portOf({}), '6782');
  assert.equal(portOf({ metrics: { port: 9100 } }), '9100');
  assert.equal(portOf({ env: { WEAVE_METRICS_ADDR: '[::]:9101' } }), '9101');
  assert.equal(portOf({ env: { WEAVE_METRICS_ADDR: '127.0.0.1:9101' } }), undefined);
  assert.equal(portOf({ metrics: { enabled: false } }), undefined);
  assert.equal(portOf({ metrics: { scrapeAnnotations: false } }), undefined);
  assert.equal(portOf(ALL_OBJECTS), undefined, 'the PodMonitor replaces the annotations');
});

chartTest(
  'the Helm chart embeds the bundled alerts in the PrometheusRule and the dashboard in a ConfigMap',
  (render) => {
    const objects = render(ALL_OBJECTS);
    const find = (kind: string) => objects.find((object) => object.kind === kind);
    assert.deepEqual(find('PrometheusRule')?.['spec'], parse(chartFile('monitoring/alerts.yaml')));
    assert.deepEqual(find('ConfigMap')?.['data'], {
      'weave-net.json': chartFile('monitoring/dashboard.json'),
    });
  },
);
