/**
 * An invalid value for every DaemonSet setting that users can change with `kubectl set env`, Helm
 * or kustomize. `unit/deploy/wrong-settings.test.ts` checks this list against the manifest and the
 * manual.
 */

/** The parts of the DaemonSet's `spec.template.spec` that hold settings. */
export interface PodSpec {
  [field: string]: unknown;
  containers: Container[];
  volumes: { name: string; [source: string]: unknown }[];
}

interface Container {
  [field: string]: unknown;
  env: { name: string; value?: string; valueFrom?: object }[];
}

export interface Misconfiguration {
  readonly change?: (spec: PodSpec) => void;
  /** Values for `helm upgrade --set`, which can also change RBAC rules and Secrets. */
  readonly values?: readonly string[];
  /** Whether the nodes' state volumes are full during the rollout. */
  readonly fillsDisks?: boolean;
  /** Whether the router tolerates the value, so that the rollout completes. */
  readonly rolls?: boolean;
}

/** A misconfiguration to test, or a string that explains why the setting is not tested. */
export type WrongSetting = string | Misconfiguration;

function containerOf({ containers }: PodSpec): Container {
  const [container] = containers;
  if (container === undefined) throw new Error('the DaemonSet has no container');
  return container;
}

const ofPod = (field: string, value: unknown, rolls = false): Misconfiguration => ({
  change: (spec) => {
    spec[field] = value;
  },
  rolls,
});

const ofContainer = (field: string, value: unknown, rolls = false): Misconfiguration => ({
  change: (spec) => {
    containerOf(spec)[field] = value;
  },
  rolls,
});

const variable = (name: string, value: string, rolls = false): Misconfiguration => ({
  change: (spec) => {
    const container = containerOf(spec);
    container.env = [...container.env.filter((entry) => entry.name !== name), { name, value }];
  },
  rolls,
});

/** Replaces a volume with an emptyDir, which only the new pod can see. */
const volume = (name: string, rolls = false): Misconfiguration => ({
  change: (spec) => {
    spec.volumes = spec.volumes.map((entry) =>
      entry.name === name ? { name, emptyDir: {} } : entry,
    );
  },
  rolls,
});

const variables = (values: Readonly<Record<string, string>>, rolls = false) =>
  Object.fromEntries(
    Object.entries(values).map(([name, value]) => [name, variable(name, value, rolls)]),
  );

const chartValues = (values: Readonly<Record<string, string>>, rolls = false) =>
  Object.fromEntries(
    Object.entries(values).map(([name, value]) => [name, { values: [`${name}=${value}`], rolls }]),
  );

const untested = (reason: string, names: readonly string[]) =>
  Object.fromEntries(names.map((name) => [name, reason]));

export const WRONG_SETTINGS: Readonly<Record<string, WrongSetting>> = {
  // The remaining chart values correspond to the fields of the same name below.
  ...chartValues({ 'passwordSecret.name': 'other', 'passwordSecret.key': 'other' }, true),
  ...chartValues({ 'passwordSecret.create': 'false' }, true),
  ...chartValues({ secondNetwork: 'true' }),
  ...chartValues({ 'cni.binDir': '/opt/cni/other', 'cni.confDir': '/etc/cni/other' }, true),
  ...chartValues({ policies: 'false' }, true),
  podAnnotations: { values: ['podAnnotations.scrape=perhaps'], rolls: true },
  ...chartValues({ 'metrics.port': '10250' }, true),
  ...chartValues({ nameOverride: 'other', fullnameOverride: 'other' }),
  ...chartValues({ 'global.imageRegistry': 'absent.test' }),
  extraArgs: { values: ['extraArgs={--port=7000}'] },
  ...untested('it does not affect the router', [
    ...['commonLabels', 'commonAnnotations', 'podLabels', 'metrics', 'extraVolumes'],
    ...['minReadySeconds', 'revisionHistoryLimit'],
  ]),
  ...untested('it has the same effect as another setting in this list', [
    ...['global.imagePullSecrets', 'extraEnv', 'extraInitContainers', 'podSecurityContext'],
    'extraVolumeMounts',
  ]),
  ...untested('Helm deletes the objects that the running routers need', [
    ...['enabled', 'namespaceOverride', 'serviceAccount'],
  ]),
  updateStrategy: 'it decides whether the old pod keeps running, which is what this list tests',

  // This range overlaps the Service CIDR.
  ...variables({ IPALLOC_RANGE: '10.96.0.0/12' }),
  ...variables({ IPALLOC_RANGE6: 'fd00:bad::/64', KUBE_PEERS: '203.0.113.9' }),
  ...variables({ WEAVE_PASSWORD: 'other', WEAVE_MTU: '9', CONN_LIMIT: 'many' }),
  ...variables({ EXPECT_NPC: 'perhaps', NO_MASQ_LOCAL: 'perhaps', HAIRPIN_MODE: 'perhaps' }),
  ...variables({ WEAVE_METRICS_ALLOW: 'all', WEAVE_POD_SOURCES: 'gateway' }),
  ...variables({ WEAVE_MIN_PROTOCOL_VERSION: '9' }),
  // This address belongs to a node.
  ...variables({ WEAVE_EXPOSE_IP: '198.51.100.3/24' }),
  // A non-local address and the kubelet's port. The router keeps running and reports the problem in
  // its status.
  ...variables({ WEAVE_HTTP_ADDR: '203.0.113.9:6784', WEAVE_METRICS_ADDR: ':10250' }, true),
  // This is kube-proxy's port. The settings are rolled out together, and the router refuses to
  // start if two of its own listeners have the same port.
  ...variables({ WEAVE_STATUS_ADDR: ':10256' }, true),
  ...variables({ DB_PREFIX: '/elsewhere/weave-net', HOST_ROOT: '/elsewhere', HOSTNAME: 'nobody' }),
  ...variables({ EXTRA_ARGS: '--port=7000', KUBERNETES_SERVICE_HOST: '203.0.113.9' }),
  ...variables({ SECOND_NETWORK: '1' }),
  POD_NAME: 'a wrong value only stalls the next update, before any pod is replaced',
  POD_NAMESPACE: 'a wrong value only stalls the next update, before any pod is replaced',
  'no password': variable('WEAVE_PASSWORD', '', true),
  // The test cluster does not accept this cipher.
  cipher: variable('EXTRA_ARGS', '--cipher=nacl'),
  // These settings are only read when the cluster first starts.
  ...variables({ IPALLOC_INIT: 'seed=82:00:00:00:00:99' }, true),
  ...variables({ PASSWORD_SECRET: 'kube-system/absent/password' }, true),

  image: ofContainer('image', 'weave-net:absent'),
  // Images cannot be pulled in tests. Nodes that already have the image don't need a pull secret.
  imagePullPolicy: ofContainer('imagePullPolicy', 'Always'),
  imagePullSecrets: ofPod('imagePullSecrets', [{ name: 'absent' }], true),
  command: ofContainer('command', ['sleep', '100000']),
  readinessProbe: ofContainer('readinessProbe', { exec: { command: ['false'] } }),
  startupProbe: ofContainer('startupProbe', { exec: { command: ['false'] }, periodSeconds: 1 }),
  resources: ofContainer('resources', { requests: { cpu: '1000' } }),
  'memory limit': ofContainer('resources', { limits: { memory: '48Mi' } }),
  'processor limit': ofContainer('resources', { limits: { cpu: '10m' } }),
  securityContext: ofContainer('securityContext', { capabilities: { add: ['NET_ADMIN'] } }),

  'full disk': { ...variable('CONN_LIMIT', '100'), fillsDisks: true },
  'volume ready': volume('ready', true),
  'volume state': volume('state'),
  'volume run': volume('run'),
  // The router discovers the container runtime's directories itself, and has persisted its peer
  // name.
  'volume cni-bin': volume('cni-bin', true),
  'volume cni-conf': volume('cni-conf', true),
  'volume machine-id': volume('machine-id', true),
  'volume proc': volume('proc'),

  hostNetwork: ofPod('hostNetwork', false),
  dnsPolicy: ofPod('dnsPolicy', 'ClusterFirst', true),
  priorityClassName: ofPod('priorityClassName', 'absent'),
  serviceAccountName: ofPod('serviceAccountName', 'default'),
  terminationGracePeriodSeconds: ofPod('terminationGracePeriodSeconds', 0, true),
  nodeSelector: 'Kubernetes deletes the pods of nodes that no longer match',
  affinity: 'Kubernetes deletes the pods of nodes that no longer match',
  tolerations: ofPod('tolerations', [], true),
};
