/**
 * Validates the manifests and the Helm chart against the Kubernetes schemas, and checks rolling
 * updates and least privilege.
 *
 * @tools kubectl kubernetes
 * @suite ci
 */

import assert from 'node:assert/strict';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join, relative } from 'node:path';
import { test } from 'node:test';
import {
  ValidatingAdmissionPolicy,
  ValidatingAdmissionPolicyBinding,
} from 'kubernetes-models/admissionregistration.k8s.io/v1';
import { DaemonSet } from 'kubernetes-models/apps/v1';
import {
  ClusterRole,
  ClusterRoleBinding,
  Role,
  RoleBinding,
} from 'kubernetes-models/rbac.authorization.k8s.io/v1';
import { ConfigMap, Secret, ServiceAccount } from 'kubernetes-models/v1';
import { parse as parseYaml } from 'yaml';
import { buildReleaseManifest } from '../../deploy/package/release-files.ts';
import { REPLACEMENT_POD_WAIT_MS } from '../../features/kubernetes/node/rollout-coordinator.ts';
import { type Manifest, parseManifests as parse, renderChart } from '../support/chart.ts';
import { findProgram } from '../support/cluster/programs.ts';
import { runSync } from '../support/shell.ts';
import { projectRoot } from '../support/vectors.ts';

const folder = join(projectRoot, 'deploy/kubernetes');

/**
 * Model constructors by resource kind. A model's `validate` method throws if the manifest violates
 * the schema.
 */
const KINDS: Readonly<Record<string, (manifest: object) => { validate(): void }>> = {
  ServiceAccount: (manifest) => new ServiceAccount(manifest),
  Secret: (manifest) => new Secret(manifest),
  ConfigMap: (manifest) => new ConfigMap(manifest),
  ValidatingAdmissionPolicy: (manifest) => new ValidatingAdmissionPolicy(manifest),
  ValidatingAdmissionPolicyBinding: (manifest) =>
    new ValidatingAdmissionPolicyBinding(manifest as ValidatingAdmissionPolicyBinding),
  ClusterRole: (manifest) =>
    new ClusterRole(manifest as ConstructorParameters<typeof ClusterRole>[0]),
  ClusterRoleBinding: (manifest) =>
    new ClusterRoleBinding(manifest as ConstructorParameters<typeof ClusterRoleBinding>[0]),
  Role: (manifest) => new Role(manifest as ConstructorParameters<typeof Role>[0]),
  RoleBinding: (manifest) =>
    new RoleBinding(manifest as ConstructorParameters<typeof RoleBinding>[0]),
  DaemonSet: (manifest) => new DaemonSet(manifest as ConstructorParameters<typeof DaemonSet>[0]),
};

const load = (path: string): Manifest[] => parse(readFileSync(join(folder, path), 'utf8'));

function validate(manifest: Manifest): void {
  const kind = KINDS[manifest.kind];
  assert.ok(kind !== undefined, manifest.kind);
  kind(manifest).validate();
}

const base = load('base/weave-net.yaml');
const second = load('beside/weave-beside.yaml');
type Spec = NonNullable<InstanceType<typeof DaemonSet>['spec']>;

function daemonSetSpec(manifests: readonly Manifest[]): Spec {
  const found = manifests.find(({ kind }) => kind === 'DaemonSet');
  return found?.['spec'] as Spec;
}

test('the manifests validate against the Kubernetes schemas', () => {
  for (const manifest of [...base, ...second, ...load('uninstall.yaml')]) validate(manifest);
  assert.deepEqual(
    base.map(({ kind }) => kind),
    [
      ...['ServiceAccount', 'Secret', 'ClusterRole', 'ClusterRoleBinding'],
      ...['Role', 'RoleBinding', 'Role', 'RoleBinding', 'Role', 'RoleBinding'],
      ...['DaemonSet', 'ValidatingAdmissionPolicy', 'ValidatingAdmissionPolicyBinding'],
    ],
  );
  // Check that validation really detects an invalid manifest.
  const spec = daemonSetSpec(base);
  const wrong = { ...base.find(({ kind }) => kind === 'DaemonSet'), kind: 'DaemonSet' };
  assert.throws(() => validate({ ...wrong, spec: { ...spec, minReadySeconds: 'five' } }));
});

test('a rolling update starts the new pod before stopping the old one', () => {
  const { updateStrategy, template } = daemonSetSpec(base);
  assert.deepEqual(updateStrategy?.rollingUpdate, { maxSurge: 1, maxUnavailable: 0 });
  // With host networking, every declared port is a host port, which only one pod can use at a time.
  for (const { ports, env, livenessProbe, readinessProbe } of template.spec?.containers ?? []) {
    assert.equal(ports, undefined);
    assert.equal(livenessProbe, undefined, 'a liveness probe would kill a slow router');
    // Either pod could answer an HTTP probe on the host's address, so readiness is read from a
    // per-pod file.
    assert.ok(readinessProbe?.exec?.command?.at(-1)?.includes('/run/ready/'));
    assert.ok(env?.some(({ name }) => name === 'HOSTNAME'));
  }
  // The old router must have time to wait for its successor and exit before the kubelet kills it.
  const graceMs = (template.spec?.terminationGracePeriodSeconds ?? 30) * 1000;
  assert.ok(REPLACEMENT_POD_WAIT_MS + 5_000 <= graceMs, `${graceMs} ms`);
  const [weave, ...others] = template.spec?.containers ?? [];
  assert.equal(others.length, 0);
  const password = weave?.env?.find(({ name }) => name === 'WEAVE_PASSWORD');
  assert.ok(password?.valueFrom?.secretKeyRef !== undefined, 'the password is in a secret');
  assert.equal(template.spec?.hostNetwork, true);
  assert.equal(template.spec?.priorityClassName, 'system-node-critical');
  for (const effect of ['NoSchedule', 'NoExecute']) {
    const tolerates: boolean | undefined = template.spec?.tolerations?.some(
      (toleration) => toleration.effect === effect && toleration.operator === 'Exists',
    );
    assert.ok(tolerates, effect);
  }
});

test("the uninstaller shares the node's PIDs, which the pods' CNI plugins look up in its /proc", () => {
  assert.equal(daemonSetSpec(load('uninstall.yaml')).template.spec?.hostPID, true);
});

test('the service account has only the RBAC permissions that the router uses', () => {
  const role = base.find(({ kind }) => kind === 'ClusterRole');
  const verbs = ['get', 'list', 'watch'];
  assert.deepEqual(role?.['rules'], [
    { apiGroups: [''], resources: ['nodes', 'pods', 'namespaces'], verbs },
    { apiGroups: ['networking.k8s.io'], resources: ['networkpolicies'], verbs },
    { apiGroups: ['policy.networking.k8s.io'], resources: ['clusternetworkpolicies'], verbs },
    {
      apiGroups: ['policy.networking.k8s.io'],
      resources: ['adminnetworkpolicies', 'baselineadminnetworkpolicies'],
      verbs: ['list'],
    },
    { apiGroups: [''], resources: ['events'], verbs: ['create'] },
    { apiGroups: [''], resources: ['nodes/status'], verbs: ['patch'] },
    { apiGroups: [''], resources: ['services'], verbs: ['list'] },
    { apiGroups: ['discovery.k8s.io'], resources: ['endpointslices'], verbs: ['list'] },
    { apiGroups: ['networking.k8s.io'], resources: ['servicecidrs'], verbs: ['list'] },
  ]);
  const [record, password, rollout] = base.filter(({ kind }) => kind === 'Role');
  const configmaps = { apiGroups: [''], resources: ['configmaps'] };
  assert.deepEqual(record?.['rules'], [
    { ...configmaps, resourceNames: ['weave-net'], verbs: ['get', 'create', 'patch', 'update'] },
  ]);
  assert.deepEqual(rollout?.['rules'], [
    { apiGroups: [''], resources: ['pods/status'], verbs: ['patch'] },
    {
      apiGroups: ['apps'],
      resources: ['daemonsets'],
      resourceNames: ['weave-net'],
      verbs: ['get'],
    },
  ]);
  assert.deepEqual(password?.['rules'], [
    // The create verb is omitted, because creating Secrets here would expose the token of any
    // service account.
    {
      apiGroups: [''],
      resources: ['secrets'],
      resourceNames: ['weave-password'],
      verbs: ['get', 'update'],
    },
  ]);
});

test("in secondary network mode, the Weave Net pod cannot modify nodes and mounts only the host's /proc and machine ID", () => {
  const role = second.find(({ kind }) => kind === 'ClusterRole');
  const verbs = ['get', 'list', 'watch'];
  assert.deepEqual(role?.['rules'], [
    { apiGroups: [''], resources: ['nodes', 'pods', 'namespaces'], verbs },
    { apiGroups: ['k8s.cni.cncf.io'], resources: ['multi-networkpolicies'], verbs },
    { apiGroups: ['networking.k8s.io'], resources: ['servicecidrs'], verbs: ['list'] },
    { apiGroups: [''], resources: ['pods/status'], verbs: ['patch'] },
    { apiGroups: [''], resources: ['events'], verbs: ['create'] },
    { apiGroups: [''], resources: ['services'], verbs },
    {
      apiGroups: ['discovery.k8s.io'],
      resources: ['endpointslices'],
      verbs: ['list', 'create', 'patch', 'delete'],
    },
  ]);
  const mounts = daemonSetSpec(second).template.spec?.containers[0]?.volumeMounts ?? [];
  const places = mounts.map(({ mountPath }) => mountPath);
  assert.deepEqual(
    places.filter((path) => path.startsWith('/host')),
    ['/host/etc/machine-id', '/host/proc'],
  );
});

test('the admission policy examines every write that a role allows', () => {
  type Rule = Readonly<Record<'resources' | 'verbs' | 'operations', readonly string[]>>;
  for (const manifests of [base, second]) {
    const policy = manifests.find(({ kind }) => kind === 'ValidatingAdmissionPolicy');
    const spec = policy?.['spec'] as { matchConstraints: { resourceRules: Rule[] } };
    const examined = spec.matchConstraints.resourceRules.flatMap(({ operations, resources }) =>
      operations.flatMap((operation) => resources.map((resource) => `${operation} ${resource}`)),
    );
    for (const { verbs, resources } of manifests.flatMap(({ rules }) => (rules ?? []) as Rule[])) {
      for (const verb of verbs.filter((name) => !['get', 'list', 'watch'].includes(name))) {
        const operation = verb.replace('patch', 'update').toUpperCase();
        for (const resource of resources) {
          assert.ok(examined.includes(`${operation} ${resource}`), `${verb} ${resource}`);
        }
      }
    }
  }
});

test('the image tag in every manifest matches the package version', () => {
  const { version } = JSON.parse(readFileSync(join(projectRoot, 'package.json'), 'utf8'));
  for (const path of ['base/weave-net.yaml', 'beside/weave-beside.yaml', 'uninstall.yaml']) {
    const text = readFileSync(join(folder, path), 'utf8');
    const images = [...text.matchAll(/image: (\S+)/g)].map((match) => match[1]);
    assert.ok(images.length > 0);
    for (const image of images) assert.equal(image, `weave-net:${version}`, path);
  }
});

test('kustomize builds the base manifests', (t) => {
  const kubectl = findProgram('kubectl');
  if (kubectl === null) return t.skip('needs the program kubectl');
  const built = parse(runSync([kubectl, 'kustomize', join(folder, 'base')]));
  for (const manifest of built) validate(manifest);
  assert.equal(built.length, base.length);
  assert.deepEqual(daemonSetSpec(built), daemonSetSpec(base));
});

test('the release manifest and the quick start in the Kubernetes guide name the pushed image', () => {
  const guide = readFileSync(join(projectRoot, 'docs/kubernetes.md'), 'utf8');
  const [, pushed, command = ''] = /--push .* -t (\S+) \.\n(sed .*) \| kubectl/.exec(guide) ?? [];
  const manifest = runSync(['sh', '-c', `cd "$0" && ${command}`, projectRoot]);
  const images = [...manifest.matchAll(/^ *image: (\S+)$/gm)].map(([, image]) => image);
  assert.deepEqual([...new Set(images)], [pushed]);
  assert.equal(buildReleaseManifest(projectRoot, 'REGISTRY/weave-net').trim(), manifest.trim());
  for (const invalid of ['', 'REGISTRY/weave-net:3.0.0']) {
    assert.throws(() => buildReleaseManifest(projectRoot, invalid), /set IMAGE_REPOSITORY/);
  }
});

test('kustomize builds the example from the Kubernetes guide', (t) => {
  const kubectl = findProgram('kubectl');
  // Debian 12 ships kubectl 1.20, which does not support patches with a target.
  if (kubectl === null || /v1\.20\./.test(runSync([kubectl, 'version', '--client']))) {
    return t.skip('needs kubectl 1.21 or later');
  }
  const manual = readFileSync(join(projectRoot, 'docs/kubernetes.md'), 'utf8');
  const [, example = ''] = /```yaml\n(.*?kind: Kustomization.*?)```/s.exec(manual) ?? [];
  const own = mkdtempSync(join(tmpdir(), 'kustomize-'));
  t.after(() => rmSync(own, { recursive: true }));
  const project = relative(own, projectRoot);
  writeFileSync(join(own, 'kustomization.yaml'), example.replace('PROJECT', project));
  const { spec } = daemonSetSpec(parse(runSync([kubectl, 'kustomize', own]))).template;
  assert.equal(spec?.containers[0]?.image, 'REGISTRY/weave-net:VERSION');
  assert.deepEqual(spec?.imagePullSecrets, [{ name: 'SECRET' }]);
});

const labels = { name: 'weave-net' };
const KEPT_BY_HELM = { 'helm.sh/resource-policy': 'keep' };

const chart = (path: string): string => readFileSync(join(folder, 'chart', path), 'utf8');

/**
 * Defines a Helm chart test. `body` receives a function that renders the chart with the given
 * values.
 */
function chartTest(name: string, body: (render: Render) => void): void {
  test(name, (t) => {
    const helm = findProgram('helm');
    if (helm === null) return t.skip('needs the program helm');
    body((values, version, namespace) => renderChart(helm, values, { version, namespace }));
  });
}

/**
 * Renders the Helm chart.
 * @throws {Error} If the values violate the chart's schema.
 */
type Render = (values: object, version?: string, namespace?: string) => Manifest[];

/** Sorts manifests for comparison, because Helm reorders them. */
const sorted = (manifests: readonly Manifest[]): Manifest[] =>
  manifests.toSorted((a, b) => (JSON.stringify(a) < JSON.stringify(b) ? -1 : 1));

chartTest('the Helm chart with default values renders the base manifests', (render) => {
  const keepSecret = (manifest: Manifest): Manifest =>
    manifest.kind === 'Secret'
      ? {
          ...manifest,
          metadata: { ...(manifest['metadata'] as object), annotations: KEPT_BY_HELM },
        }
      : manifest;
  assert.deepEqual(sorted(render({})), sorted(base.map(keepSecret)));
  assert.deepEqual(sorted(render({ secondNetwork: true })), sorted(second.map(keepSecret)));
  const { version } = JSON.parse(readFileSync(join(projectRoot, 'package.json'), 'utf8'));
  const { version: chartVersion, appVersion } = parseYaml(chart('Chart.yaml'));
  assert.deepEqual([chartVersion, appVersion], [version, version]);
});

chartTest(
  'the Helm chart creates the password Secret and its Role in the release namespace',
  (render) => {
    const manifests = render({}, '1.36.0', 'network');
    const placeOf = (kind: string, name: string): unknown =>
      manifests.find(
        (object) => object.kind === kind && (object['metadata'] as { name: string }).name === name,
      )?.['metadata'];
    const secret = placeOf('Secret', 'weave-password');
    const role = placeOf('Role', 'weave-password');
    assert.deepEqual(role, { name: 'weave-password', namespace: 'network', labels });
    assert.deepEqual(secret, { ...role, annotations: KEPT_BY_HELM });
    // The peer list ConfigMap stays in kube-system, where every version looks for it.
    assert.deepEqual(placeOf('Role', 'weave-net'), {
      name: 'weave-net',
      namespace: 'kube-system',
      labels,
    });
  },
);

chartTest(
  'the Helm chart omits admission policies on Kubernetes versions that lack them',
  (render) => {
    // Helm rejects the whole chart if it contains an unknown resource kind.
    const policies = (version: string): number =>
      render({}, version).filter(({ kind }) => kind.startsWith('ValidatingAdmission')).length;
    assert.equal(policies('v1.29.3-gke.100'), 0);
    assert.equal(policies('v1.30.1+k3s1'), 2);
  },
);

chartTest(
  'Helm values for the environment, image, password and CNI paths are applied to the pod',
  (render) => {
    const env = { IPALLOC_RANGE: '10.40.0.0/16', EXTRA_ARGS: '--log-format "json": {}' };
    const manifests = render({ env, image: { repository: 'r.test/w', tag: '1' } });
    for (const manifest of manifests) validate(manifest);
    const [container] = daemonSetSpec(manifests).template.spec?.containers ?? [];
    assert.equal(container?.image, 'r.test/w:1');
    const given = Object.fromEntries(
      (container?.env ?? []).map(({ name, value }) => [name, value]),
    );
    assert.equal(given['IPALLOC_RANGE'], env.IPALLOC_RANGE);
    assert.equal(given['EXTRA_ARGS'], env.EXTRA_ARGS);
    const passwordSecret = { name: 'of-this-cluster', key: 'p', create: false };
    const own = render({ passwordSecret });
    assert.ok(
      own.every(({ kind }) => kind !== 'Secret'),
      'Helm would refuse to adopt the Secret',
    );
    const [other] = daemonSetSpec(own).template.spec?.containers ?? [];
    const password = other?.env?.find(({ name }) => name === 'WEAVE_PASSWORD');
    // A router must be able to restart after the Secret has been deleted.
    const reference = { name: 'of-this-cluster', key: 'p', optional: true };
    assert.deepEqual(password?.valueFrom?.secretKeyRef, reference);
    const without = daemonSetSpec(render({ policies: false })).template.spec;
    const expected = without?.containers[0]?.env?.find(({ name }) => name === 'EXPECT_NPC');
    assert.equal(expected?.value, '0');
    const cni = { binDir: '/var/lib/rancher/k3s/data/current/bin', confDir: '/etc/k3s/net.d' };
    const volumes = daemonSetSpec(render({ cni })).template.spec?.volumes ?? [];
    const pathOf = (volume: string) => volumes.find(({ name }) => name === volume)?.hostPath?.path;
    assert.deepEqual([pathOf('cni-bin'), pathOf('cni-conf')], [cni.binDir, cni.confDir]);
    const variables = daemonSetSpec(render({ cni })).template.spec?.containers[0]?.env;
    assert.equal(variables?.find(({ name }) => name === 'CNI_BIN_DIR')?.value, cni.binDir);
  },
);

chartTest(
  'Helm values for scheduling, resources and annotations are applied to the pod',
  (render) => {
    const wanted = {
      imagePullSecrets: [{ name: 'registry' }],
      tolerations: [{ key: 'gpu' }],
      nodeSelector: { 'kubernetes.io/os': 'linux', pool: 'web' },
      affinity: { nodeAffinity: { requiredDuringSchedulingIgnoredDuringExecution: null } },
    };
    const resources = { requests: { cpu: '1', memory: '1Gi' }, limits: { memory: '2Gi' } };
    const podAnnotations = { 'example.com/team': 'net' };
    const manifests = render({
      ...wanted,
      resources,
      podAnnotations,
      image: { pullPolicy: 'Always' },
    });
    const { metadata, spec } = daemonSetSpec(manifests).template;
    const { imagePullSecrets, tolerations, nodeSelector } = spec ?? {};
    const { affinity: _, ...others } = wanted;
    assert.deepEqual({ imagePullSecrets, tolerations, nodeSelector }, others);
    const { podAntiAffinity } = daemonSetSpec(base).template.spec?.affinity ?? {};
    assert.deepEqual(spec?.affinity, { nodeAffinity: {}, podAntiAffinity });
    assert.equal(metadata?.annotations?.['example.com/team'], 'net');
    assert.deepEqual(spec?.containers[0]?.resources, resources);
    assert.equal(spec?.containers[0]?.imagePullPolicy, 'Always');
  },
);

chartTest(
  'the Helm values schema accepts valid values and rejects misspelled keys and wrong types',
  (render) => {
    render({ env: { IPALLOC_RANGE: '10.40.0.0/16', CONN_LIMIT: '100' } });
    const refused = {
      "properties 'IPALLOC_RANG' not allowed": { env: { IPALLOC_RANG: '10.40.0.0/16' } },
      "at '/env/CONN_LIMIT'": { env: { CONN_LIMIT: 'many' } },
      // The password must be stored in the Secret.
      "properties 'WEAVE_PASSWORD' not allowed": { env: { WEAVE_PASSWORD: 'secret' } },
      "at '/policies'": { policies: 'no' },
      "properties 'imag' not allowed": { imag: {} },
      "at '/image/pullPolicy'": { image: { pullPolicy: 'always' } },
      "at '/imagePullSecrets/0'": { imagePullSecrets: [{ nam: 'registry' }] },
    };
    for (const [reason, values] of Object.entries(refused)) {
      assert.throws(() => render(values), new RegExp(reason));
    }
  },
);
