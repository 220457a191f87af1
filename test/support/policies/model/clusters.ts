/** Clusters for policy tests, either loaded from the test vectors or generated randomly. */
import assert from 'node:assert/strict';
import type { Pod } from '../../../../features/kubernetes/network-policy/compiler/cluster-objects.ts';
import { ClusterState } from '../../../../features/kubernetes/network-policy/compiler/cluster-state.ts';
import { parseClusterPolicy } from '../../../../features/kubernetes/network-policy/compiler/parse-cluster-policy.ts';
import {
  parseNamespace,
  parseNode,
  parsePod,
  parsePolicy,
} from '../../../../features/kubernetes/network-policy/compiler/parse-objects.ts';
import type { Protocol } from '../../../../host/filter/filter-rule.ts';
import { type Ip, parseIp } from '../../../../lib/core/ip.ts';
import { Ipv4ToIpv6Mapping } from '../../../../lib/core/ipv6-mapping.ts';
import { fc } from '../../fast-check.ts';
import { loadVectors } from '../../vectors.ts';
import { isChangedBy } from '../changes.ts';
import {
  type ClusterModel,
  type ClusterPeerText,
  type ClusterPolicyText,
  type Labels,
  NAMESPACES,
  type PeerText,
  type PodText,
  type PolicyText,
  type PortText,
  type ProtocolText,
  type SelectorText,
} from './specification.ts';

interface CasePod {
  readonly namespace: string;
  readonly name: string;
  readonly labels: Record<string, string>;
  readonly ip: string;
  readonly ports?: readonly object[];
  readonly hostNetwork?: boolean;
  readonly phase?: string;
}

/** Whether a connection is allowed, indexed by probe (such as `TCP/80`), source and destination. */
type Matrix = Record<string, Record<string, Record<string, boolean>>>;

interface Step {
  readonly title: string;
  readonly changes: readonly { readonly op: string; readonly object: unknown }[];
  readonly expected: Matrix;
}

export interface Case {
  readonly id: string;
  readonly title: string;
  readonly group: string;
  readonly namespaces: readonly { readonly name: string; readonly labels: object }[];
  readonly pods: readonly CasePod[];
  readonly externals: readonly { readonly name: string; readonly ip: string }[];
  readonly policies: readonly object[];
  readonly expected: Matrix;
  readonly steps?: readonly Step[];
}

export const { cases: policyCases } = loadVectors<{ cases: Case[] }>('network-policy-cases.json');

export type NodeOf = (pod: CasePod) => string;

function value<T>(parsed: { readonly ok: boolean; readonly value?: T }): T {
  assert.ok(parsed.ok && parsed.value !== undefined, JSON.stringify(parsed));
  return parsed.value;
}

const podOf = (pod: CasePod, nodeOf: NodeOf): Pod =>
  value(
    parsePod({
      metadata: pod,
      spec: {
        nodeName: nodeOf(pod),
        hostNetwork: pod.hostNetwork,
        containers: [{ ports: pod.ports }],
      },
      status: { podIP: pod.ip, phase: pod.phase },
    }),
  );

const namespaceOf = (raw: unknown) => value(parseNamespace({ metadata: raw }));

function change(cluster: ClusterState, op: string, object: unknown, nodeOf: NodeOf): void {
  const isDelete = op.startsWith('delete');
  if (op.endsWith('Pod')) {
    const pod = podOf(object as CasePod, nodeOf);
    if (isDelete) assert.ok(isChangedBy(cluster, () => cluster.delete('pods', pod)));
    else cluster.set('pods', pod);
  } else if (op.endsWith('Namespace')) cluster.set('namespaces', namespaceOf(object));
  else if (isDelete) {
    const { metadata } = object as { metadata: { namespace: string; name: string } };
    assert.ok(isChangedBy(cluster, () => cluster.delete('policies', { ...metadata, uid: '' })));
  } else cluster.set('policies', value(parsePolicy(object)));
}

export function clusterOf(policyCase: Case, nodeOf: NodeOf): ClusterState {
  const cluster = new ClusterState();
  cluster.replaceAll('namespaces', policyCase.namespaces.map(namespaceOf));
  cluster.replaceAll(
    'pods',
    policyCase.pods.map((pod) => podOf(pod, nodeOf)),
  );
  cluster.replaceAll(
    'policies',
    policyCase.policies.map((raw) => value(parsePolicy(raw))),
  );
  return cluster;
}

export const placements: readonly (readonly [string, NodeOf])[] = [
  ['one node', () => 'n1'],
  ['two nodes', ({ ip }) => (Number(ip.split('.').at(-1)) % 2 === 0 ? 'n1' : 'n2')],
];

/**
 * Yields a test case's cluster in its initial state and after each step. The cluster is modified in
 * place.
 */
export function* statesOf(policyCase: Case, nodeOf: NodeOf) {
  const cluster = clusterOf(policyCase, nodeOf);
  const outside = new Map(policyCase.externals.map(({ name, ip }) => [name, ip]));
  const ipOf = (key: string): Ip =>
    cluster.pods.get(key)?.addresses[0] ?? parseIp(outside.get(key) ?? assert.fail(key));
  for (const { title, changes, expected } of [
    { ...policyCase, changes: [] },
    ...(policyCase.steps ?? []),
  ]) {
    for (const { op, object } of changes) change(cluster, op, object, nodeOf);
    const trips = Object.entries(expected).flatMap(([probe, rows]) => {
      const [protocol, port] = probe.split('/') as [Protocol, string];
      return Object.entries(rows).flatMap(([source, row]) =>
        Object.entries(row).map(([target, expected]) => {
          const from = ipOf(source);
          const to = ipOf(target);
          return { source, target, from, to, protocol, port: Number(port), expected };
        }),
      );
    });
    yield { cluster, trips, title: `${policyCase.id} ${title}` };
  }
}

export const PROTOCOLS = ['TCP', 'UDP', 'SCTP'] as const;
/** Ports that distinguish the port rules of the generated policies. */
export const PORTS = [80, 81, 85, 90] as const;

/** The addresses and CIDRs to use when generating a cluster. */
export interface AddressPlan {
  /** The addresses of each pod. */
  readonly ips: readonly (readonly string[])[];
  readonly ranges: readonly string[];
  readonly fewestPods: number;
}

const labels: fc.Arbitrary<Labels> = fc.dictionary(
  fc.constantFrom('x', 'y'),
  fc.constantFrom('1', '2'),
  { maxKeys: 2 },
);
const selector: fc.Arbitrary<SelectorText> = fc.record(
  {
    matchLabels: labels,
    matchExpressions: fc.array(
      fc.oneof(
        fc.record({
          key: fc.constantFrom('x', 'y'),
          operator: fc.constantFrom('In', 'NotIn'),
          values: fc.subarray(['1', '2', '3'], { minLength: 1 }),
        }),
        fc.record({
          key: fc.constantFrom('x', 'y'),
          operator: fc.constantFrom('Exists', 'DoesNotExist'),
        }),
      ),
      { maxLength: 1 },
    ),
  },
  { requiredKeys: [] },
);
const port: fc.Arbitrary<PortText> = fc.oneof(
  fc.record({ protocol: fc.constantFrom(...PROTOCOLS) }),
  fc.record(
    { protocol: fc.constantFrom(...PROTOCOLS), port: fc.constantFrom(80, 81, 90) },
    { requiredKeys: ['port'] },
  ),
  fc.constant({ port: 'web' }),
  fc.constant({ port: 80, endPort: 85 }),
);
const ports = fc.array(port, { maxLength: 2 });

function policyOf(ranges: fc.Arbitrary<string>): fc.Arbitrary<PolicyText> {
  const peer: fc.Arbitrary<PeerText> = fc.oneof(
    fc.record({ podSelector: selector }),
    fc.record({ namespaceSelector: selector }),
    fc.record({ podSelector: selector, namespaceSelector: selector }),
    fc.record({
      ipBlock: fc.record({ cidr: ranges, except: fc.array(ranges, { maxLength: 2 }) }),
    }),
  );
  const peers = fc.array(peer, { maxLength: 2 });
  return fc.record(
    {
      namespace: fc.constantFrom(...NAMESPACES),
      podSelector: selector,
      policyTypes: fc.subarray(['Ingress', 'Egress'], { minLength: 1 }),
      ingress: fc.array(fc.record({ from: peers, ports }), { maxLength: 2 }),
      egress: fc.array(fc.record({ to: peers, ports }), { maxLength: 2 }),
    },
    { requiredKeys: ['namespace', 'podSelector'] },
  );
}

export function arbitraryClusterModel(places: AddressPlan): fc.Arbitrary<ClusterModel> {
  const ranges = fc.constantFrom(...places.ranges);
  return fc.record({
    namespaceLabels: fc.array(labels, { minLength: 3, maxLength: 3 }),
    pods: fc
      .array(
        fc.record({
          namespace: fc.constantFrom(...NAMESPACES),
          labels,
          finished: fc.boolean(),
          web: fc.constantFrom(80, 81),
        }),
        { minLength: places.fewestPods, maxLength: places.ips.length },
      )
      .map((all): PodText[] =>
        all.map((pod, index) => ({ ...pod, ips: [...(places.ips[index] ?? [])] })),
      ),
    policies: fc.array(policyOf(ranges), { maxLength: 5 }),
  });
}

const transport = fc.record({
  destinationPort: fc.constantFrom(
    { number: 80 },
    { number: 90 },
    { range: { start: 81, end: 85 } },
  ),
});
const protocol: fc.Arbitrary<ProtocolText> = fc.oneof(
  fc.record({ tcp: transport }),
  fc.record({ udp: transport }),
  fc.record({ sctp: transport }),
  fc.constant({ destinationNamedPort: 'web' }),
);

function clusterPolicyOf(ranges: fc.Arbitrary<string>): fc.Arbitrary<ClusterPolicyText> {
  // Empty selectors are frequent, so that several policies often compete for one connection.
  const wide = fc.oneof(fc.constant({}), selector);
  const pods: fc.Arbitrary<ClusterPeerText> = fc.oneof(
    fc.record({ namespaces: wide }),
    fc.record({
      pods: fc.record(
        { namespaceSelector: wide, podSelector: wide },
        { requiredKeys: ['podSelector'] },
      ),
    }),
  );
  const destination: fc.Arbitrary<ClusterPeerText> = fc.oneof(
    pods,
    fc.record({ nodes: wide }),
    fc.record({ networks: fc.array(ranges, { minLength: 1, maxLength: 2 }) }),
  );
  const peers = (peer: fc.Arbitrary<ClusterPeerText>, unreadable: ClusterPeerText) =>
    fc.array(
      fc.oneof({ arbitrary: peer, weight: 20 }, { arbitrary: fc.constant(unreadable), weight: 1 }),
      {
        minLength: 1,
        maxLength: 2,
      },
    );
  const action = fc.constantFrom('Accept', 'Deny', 'Pass');
  const protocols = fc.array(protocol, { minLength: 1, maxLength: 3 });
  const from = peers(pods, {});
  const to = peers(destination, { domainNames: ['example.com'] });
  return fc.record({
    tier: fc.constantFrom('Admin', 'Baseline'),
    // These values sort differently as numbers and as strings.
    priority: fc.constantFrom(0, 9, 10, 1000),
    subject: pods,
    ingress: fc.array(
      fc.record({ action, from, protocols }, { requiredKeys: ['action', 'from'] }),
      { maxLength: 3 },
    ),
    egress: fc.array(fc.record({ action, to, protocols }, { requiredKeys: ['action', 'to'] }), {
      maxLength: 3,
    }),
  });
}

/**
 * Generates clusters that also have ClusterNetworkPolicy objects.
 * @param nodeIps The addresses of a node without pods, for `nodes` peers to select.
 */
export function arbitraryTieredClusterModel(
  places: AddressPlan,
  nodeIps: readonly string[],
): fc.Arbitrary<ClusterModel> {
  const policies = fc.array(clusterPolicyOf(fc.constantFrom(...places.ranges)), { maxLength: 6 });
  return fc
    .tuple(arbitraryClusterModel(places), policies, labels)
    .map(([world, clusterPolicies, nodeLabels]) => ({
      ...world,
      clusterPolicies,
      nodes: [{ labels: nodeLabels, ips: [...nodeIps] }],
    }));
}

/** A mesh for a policy service that learns about pods only from the API server. */
export const MESH_WITHOUT_PEERS = {
  records: { subscribe: () => {}, publish: () => {} },
  findPeer: () => undefined,
};

/** Builds a `Cluster` from a generated model. `nodeOf` maps a pod's index to its node name. */
export function clusterFor(world: ClusterModel, nodeOf: (index: number) => string): ClusterState {
  const cluster = new ClusterState();
  for (const [index, name] of NAMESPACES.entries()) {
    cluster.set('namespaces', namespaceOf({ name, labels: world.namespaceLabels[index] }));
  }
  for (const [index, pod] of world.pods.entries()) {
    const raw = {
      metadata: { name: `p${index}`, namespace: pod.namespace, labels: pod.labels },
      spec: {
        nodeName: nodeOf(index),
        containers: [{ ports: [{ name: 'web', containerPort: pod.web }] }],
      },
      status: {
        podIPs: pod.ips.map((ip) => ({ ip })),
        phase: pod.finished ? 'Succeeded' : 'Running',
      },
    };
    cluster.set('pods', value(parsePod(raw)));
  }
  for (const [index, { namespace, ...spec }] of world.policies.entries()) {
    const metadata = { name: `q${index}`, namespace };
    cluster.set('policies', value(parsePolicy({ metadata, spec })));
  }
  for (const [index, spec] of (world.clusterPolicies ?? []).entries()) {
    const metadata = { name: `c${index}` };
    cluster.set('clusternetworkpolicies', value(parseClusterPolicy({ metadata, spec })));
  }
  for (const [index, node] of (world.nodes ?? []).entries()) {
    const raw = {
      metadata: { name: `other${index}`, labels: node.labels },
      status: { addresses: node.ips.map((address) => ({ type: 'InternalIP', address })) },
    };
    cluster.set('nodes', value(parseNode(raw, new Ipv4ToIpv6Mapping(null))));
  }
  return cluster;
}
