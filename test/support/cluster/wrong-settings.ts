/**
 * Each setting of the DaemonSet with a wrong value, as users give it by `kubectl set env`, Helm or
 * kustomize. `unit/deploy/wrong-settings.test.ts` compares the list with manifest and manual.
 */

/** Of `spec.template.spec`, as far as settings are there. */
export interface PodSpec {
  [field: string]: unknown;
  containers: Container[];
  volumes: { name: string; [source: string]: unknown }[];
}

interface Container {
  [field: string]: unknown;
  env: { name: string; value?: string; valueFrom?: object }[];
}

export interface Mistake {
  readonly change?: (spec: PodSpec) => void;
  /** For `helm upgrade --set`, which changes rights and secrets, too. */
  readonly values?: readonly string[];
  /** The nodes have no room for their state while it is rolled out. */
  readonly fillsDisks?: boolean;
  /** The router can do without, so the rollout goes on. */
  readonly rolls?: boolean;
}

/** A text: Kubernetes itself removes the pods then, as users may want. */
export type WrongSetting = string | Mistake;

function containerOf({ containers }: PodSpec): Container {
  const [container] = containers;
  if (container === undefined) throw new Error('the DaemonSet has no container');
  return container;
}

const ofPod = (field: string, value: unknown, rolls = false): Mistake => ({
  change: (spec) => {
    spec[field] = value;
  },
  rolls,
});

const ofContainer = (field: string, value: unknown, rolls = false): Mistake => ({
  change: (spec) => {
    containerOf(spec)[field] = value;
  },
  rolls,
});

const variable = (name: string, value: string, rolls = false): Mistake => ({
  change: (spec) => {
    const container = containerOf(spec);
    container.env = [...container.env.filter((one) => one.name !== name), { name, value }];
  },
  rolls,
});

/** A folder that only the new pod has. */
const volume = (name: string, rolls = false): Mistake => ({
  change: (spec) => {
    spec.volumes = spec.volumes.map((one) => (one.name === name ? { name, emptyDir: {} } : one));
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

export const WRONG_SETTINGS: Readonly<Record<string, WrongSetting>> = {
  // Other values of the chart are fields below, by the same names.
  ...chartValues({ 'passwordSecret.name': 'other', 'passwordSecret.key': 'other' }),
  ...chartValues({ 'passwordSecret.create': 'false', secondNetwork: 'true' }),
  ...chartValues({ 'cni.binDir': '/opt/cni/other', 'cni.confDir': '/etc/cni/other' }, true),
  ...chartValues({ policies: 'false' }, true),
  podAnnotations: { values: ['podAnnotations.scrape=perhaps'], rolls: true },

  // It contains the services.
  ...variables({ IPALLOC_RANGE: '10.96.0.0/12' }),
  ...variables({ IPALLOC_RANGE6: 'fd00:bad::/64', KUBE_PEERS: '203.0.113.9' }),
  ...variables({ WEAVE_PASSWORD: 'other', WEAVE_MTU: '9', CONN_LIMIT: 'many' }),
  ...variables({ EXPECT_NPC: 'perhaps', NO_MASQ_LOCAL: 'perhaps', HAIRPIN_MODE: 'perhaps' }),
  // An address of a node.
  ...variables({ WEAVE_EXPOSE_IP: '198.51.100.3/24' }),
  // One that this node hasn't got, and a port of the kubelet: the status names what is missing.
  ...variables({ WEAVE_HTTP_ADDR: '203.0.113.9:6784', WEAVE_METRICS_ADDR: ':10250' }, true),
  ...variables({ WEAVE_STATUS_ADDR: ':10250' }, true),
  ...variables({ DB_PREFIX: '/elsewhere/weave-net', HOST_ROOT: '/elsewhere', HOSTNAME: 'nobody' }),
  ...variables({ EXTRA_ARGS: '--port=7000', KUBERNETES_SERVICE_HOST: '203.0.113.9' }),
  ...variables({ SECOND_NETWORK: '1' }),
  'no password': variable('WEAVE_PASSWORD', ''),
  // The cluster of the test doesn't accept it.
  cipher: variable('EXTRA_ARGS', '--cipher=nacl'),
  // Only the first start of a cluster looks at them.
  ...variables({ IPALLOC_INIT: 'seed=82:00:00:00:00:99' }, true),
  ...variables({ PASSWORD_SECRET: 'kube-system/absent/password' }, true),

  image: ofContainer('image', 'weave-net:absent'),
  // Nobody can pull it in a test; nodes that have the image need no secret.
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
  // The router finds the folders of the container runtime, and remembers its name.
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
