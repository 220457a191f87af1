/**
 * Generates Kubernetes namespaces, pods and realistic network policies for the policy benchmark and
 * soak test.
 */
import type { SeededNumbers } from '../../test/support/traffic/garbage.ts';

export const BENCH_NODE_NAME = 'node-a';
/** The TCP ports that every pod listens on. */
export const POD_PORTS = [8080, 9090] as const;

/**
 * Returns the IP address of a pod, given the index of its network namespace and its index within
 * that namespace.
 */
export const benchPodAddress = (netnsIndex: number, pod: number): string =>
  `10.32.${netnsIndex + 1}.${pod + 1}`;

export const BENCH_NAMESPACE_COUNT = 10;
const APPS = ['web', 'api', 'db', 'cache', 'queue'];
const TIERS = ['front', 'back'];

export type RawKubernetesObject = Readonly<Record<string, unknown>> & {
  readonly metadata: {
    readonly name: string;
    readonly namespace?: string;
    readonly uid: string;
    readonly labels?: BenchLabels;
  };
};

export type BenchLabels = Readonly<Record<string, string>>;

export function buildBenchNamespace(index: number, labels: BenchLabels = {}): RawKubernetesObject {
  const name = `ns-${index}`;
  return {
    apiVersion: 'v1',
    kind: 'Namespace',
    metadata: {
      name,
      uid: `namespace-${index}`,
      labels: { 'kubernetes.io/metadata.name': name, team: `team-${index % 3}`, ...labels },
    },
  };
}

/** Builds a Pod object. If `address` is null, the pod is pending and has no IP address. */
export function buildBenchPod(pod: {
  readonly index: number;
  readonly address: string | null;
  readonly labels: BenchLabels;
  readonly node?: string;
}): RawKubernetesObject {
  const { index, address, labels, node = BENCH_NODE_NAME } = pod;
  return {
    apiVersion: 'v1',
    kind: 'Pod',
    metadata: {
      name: `pod-${index}`,
      namespace: `ns-${index % BENCH_NAMESPACE_COUNT}`,
      uid: `pod-uid-${index}`,
      labels,
    },
    spec: {
      nodeName: node,
      containers: [{ name: 'c', ports: [{ name: 'http', containerPort: 8080, protocol: 'TCP' }] }],
    },
    status: {
      phase: address === null ? 'Pending' : 'Running',
      ...(address === null ? {} : { podIP: address, podIPs: [{ ip: address }] }),
    },
  };
}

export function generatePodLabels(random: SeededNumbers): BenchLabels {
  return {
    app: APPS[random.below(APPS.length)] as string,
    tier: TIERS[random.below(TIERS.length)] as string,
    shard: `s${random.below(4)}`,
  };
}

/** Builds a random NetworkPolicy from commonly used selectors and ports. */
export function generateRandomNetworkPolicy(
  index: number,
  random: SeededNumbers,
): RawKubernetesObject {
  const pick = <T>(list: readonly T[]): T => list[random.below(list.length)] as T;
  const selector = (): object =>
    pick([
      {},
      { matchLabels: { app: pick(APPS) } },
      { matchLabels: { app: pick(APPS), tier: pick(TIERS) } },
      { matchExpressions: [{ key: 'app', operator: 'In', values: [pick(APPS), pick(APPS)] }] },
    ]);
  const namespaces = (): object => ({ matchLabels: { team: `team-${random.below(3)}` } });
  const peer = (): object =>
    pick([
      () => ({ podSelector: selector() }),
      () => ({ namespaceSelector: namespaces() }),
      () => ({ namespaceSelector: namespaces(), podSelector: selector() }),
      () => ({ ipBlock: { cidr: '10.32.0.0/16', except: [`10.32.${random.below(8)}.0/24`] } }),
    ])();
  const ports = (): object =>
    pick([
      {},
      { ports: [{ protocol: 'TCP', port: 8080 }] },
      { ports: [{ protocol: 'TCP', port: 'http' }] },
      { ports: [{ protocol: 'TCP', port: 9000, endPort: 9100 }] },
    ]);
  const rules = (field: 'from' | 'to'): object[] =>
    Array.from({ length: random.below(3) }, () => ({
      [field]: Array.from({ length: 1 + random.below(2) }, peer),
      ...ports(),
    }));
  const types = pick([['Ingress'], ['Ingress'], ['Egress'], ['Ingress', 'Egress']]);
  return {
    apiVersion: 'networking.k8s.io/v1',
    kind: 'NetworkPolicy',
    metadata: {
      name: `policy-${index}`,
      namespace: `ns-${index % BENCH_NAMESPACE_COUNT}`,
      uid: `policy-uid-${index}`,
    },
    spec: {
      podSelector: selector(),
      policyTypes: types,
      ...(types.includes('Ingress') ? { ingress: rules('from') } : {}),
      ...(types.includes('Egress') ? { egress: rules('to') } : {}),
    },
  };
}
