/**
 * Tests matching pods to their bridge ports: addresses, per-port isolation, and opening closed
 * ports.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { PodPort } from '../../../../../../features/kubernetes/network-policy/compiler/cluster-objects.ts';
import { ClusterState } from '../../../../../../features/kubernetes/network-policy/compiler/cluster-state.ts';
import { PolicyCompiler } from '../../../../../../features/kubernetes/network-policy/compiler/compiler.ts';
import { parseClusterPolicy } from '../../../../../../features/kubernetes/network-policy/compiler/parse-cluster-policy.ts';
import {
  parseNamespace,
  parsePod,
  parsePolicy,
} from '../../../../../../features/kubernetes/network-policy/compiler/parse-objects.ts';
import { parsePodIdFromCniArgs } from '../../../../../../lib/api/cni-endpoint.ts';
import { parseIp } from '../../../../../../lib/core/ip.ts';
import { parseMac } from '../../../../../../lib/core/mac.ts';
import { renderRuleset } from '../../../../../support/policies/render.ts';

const NODE = 'n1';
const HASH = '0f1e2d3c4b5a46978877665544332211';
/** What the CNI plugin records for the static pod x/static. */
const STATIC_POD_ID =
  parsePodIdFromCniArgs(`K8S_POD_NAMESPACE=x;K8S_POD_NAME=static;K8S_POD_UID=${HASH}`) ?? '';

function addPod(cluster: ClusterState, name: string, ip: string, more: object = {}): void {
  const parsed = parsePod({
    metadata: { name, namespace: 'x', uid: `uid-${name}`, labels: { app: name }, ...more },
    spec: { nodeName: NODE },
    status: ip === '' ? {} : { podIPs: [{ ip }] },
  });
  assert.ok(parsed.ok);
  cluster.set('pods', parsed.value);
}

function addPolicy(cluster: ClusterState, app: string, spec: object): void {
  const parsed = parsePolicy({
    metadata: { name: app, namespace: 'x' },
    spec: { podSelector: { matchLabels: { app } }, ...spec },
  });
  assert.ok(parsed.ok);
  cluster.set('policies', parsed.value);
}

const port = (name: string, pod: string, address: string, isClosed = false): PodPort => ({
  name,
  pod,
  addresses: [parseIp(address)],
  isClosed,
  mac: parseMac(`02:00:00:00:00:0${name.slice(-1)}`),
  linkLocal: parseIp(`fe80::${name.slice(-1)}`),
});

const addressesOf = (cluster: ClusterState, name: string): readonly string[] =>
  cluster.pods.get(`x/${name}`)?.addresses ?? [];

test("network policies use the address on a pod's bridge port until the API server reports the pod's address", () => {
  const cluster = new ClusterState();
  addPod(cluster, 'a', '');
  cluster.setPorts([port('p1', 'uid-a', '10.0.0.1', true)]);
  assert.deepEqual(addressesOf(cluster, 'a'), ['10.0.0.1']);
  addPod(cluster, 'a', '10.0.0.1');
  assert.deepEqual(addressesOf(cluster, 'a'), ['10.0.0.1']);
  cluster.setPorts([]);
  assert.deepEqual(addressesOf(cluster, 'a'), ['10.0.0.1']);
});

test('a reused IP address is attributed to the pod that currently has it on its bridge port', () => {
  const cluster = new ClusterState();
  addPod(cluster, 'old', '10.0.0.1');
  addPod(cluster, 'new', '');
  cluster.setPorts([port('p1', 'uid-new', '10.0.0.1')]);
  assert.deepEqual(addressesOf(cluster, 'old'), []);
  assert.deepEqual(addressesOf(cluster, 'new'), ['10.0.0.1']);
});

test("bridge ports are matched to pods by name, by address or by a static pod's config hash", () => {
  const cluster = new ClusterState();
  addPod(cluster, 'named', '');
  addPod(cluster, 'old', '10.0.0.2');
  addPod(cluster, 'static', '', { annotations: { 'kubernetes.io/config.mirror': HASH } });
  cluster.setPorts([
    port('p1', 'x/named', '10.0.0.1'),
    port('p2', '', '10.0.0.2'),
    port('p3', STATIC_POD_ID, '10.0.0.3'),
  ]);
  assert.deepEqual(addressesOf(cluster, 'named'), ['10.0.0.1']);
  assert.equal(cluster.pods.get('x/old')?.interfaces[0]?.name, 'p2');
  assert.deepEqual(addressesOf(cluster, 'static'), ['10.0.0.3']);
});

test('a pod cannot impersonate an ordinary pod by forging the mirror pod annotation', () => {
  const cluster = new ClusterState();
  const victim = '0f1e2d3c-4b5a-4697-8877-665544332211';
  const annotations = { 'kubernetes.io/config.mirror': victim };
  addPod(cluster, 'evil', '', { annotations });
  addPod(cluster, 'named', '', { annotations: { 'kubernetes.io/config.mirror': 'x/b' } });
  addPod(cluster, 'a', '', { uid: victim });
  addPod(cluster, 'b', '');
  cluster.setPorts([port('p1', victim, '10.0.0.1'), port('p2', 'x/b', '10.0.0.2')]);
  const addresses = ['evil', 'named', 'a', 'b'].map((name) => addressesOf(cluster, name));
  assert.deepEqual(addresses, [[], [], ['10.0.0.1'], ['10.0.0.2']]);
});

test("a pod cannot take a static pod's bridge port by copying its config hash", () => {
  const cluster = new ClusterState();
  const annotations = { 'kubernetes.io/config.mirror': HASH };
  addPod(cluster, 'static', '', { annotations, namespace: 'other', uid: 'uid-other' });
  addPod(cluster, 'evil', '', { annotations });
  addPod(cluster, 'static', '', { annotations });
  cluster.setPorts([port('p1', STATIC_POD_ID, '10.0.0.1')]);
  const owners = [...cluster.pods].filter(([, pod]) => pod.interfaces.length > 0);
  assert.deepEqual(
    owners.map(([key]) => key),
    ['x/static'],
  );
});

test('per-port filter rules are installed only for pods whose policies can deny traffic', () => {
  const cluster = new ClusterState();
  const compiler = new PolicyCompiler(cluster, NODE, { allowMulticast: false });
  assert.equal(compiler.compile().ports, null, 'no ports are registered');
  for (const name of ['free', 'open', 'shut']) addPod(cluster, name, '');
  cluster.setPorts([
    port('p1', 'uid-free', '10.0.0.1'),
    port('p2', 'uid-open', '10.0.0.2'),
    port('p3', 'uid-shut', '10.0.0.3'),
  ]);
  addPolicy(cluster, 'open', { ingress: [{}] });
  addPolicy(cluster, 'shut', { policyTypes: ['Ingress', 'Egress'] });
  const { ports, ingress } = compiler.compile();
  assert.deepEqual([...(ports?.isolated.ingress ?? [])], ['"p3"']);
  assert.deepEqual([...(ports?.isolated.egress ?? [])], ['"p3"']);
  assert.deepEqual([...(ports?.own[4] ?? [])], ['"p3" . 10.0.0.3']);
  assert.deepEqual([...(ports?.own[6] ?? [])], ['"p3" . fe80::3']);
  assert.ok(ingress.has(parseIp('fe80::3')), 'the link-local address is isolated too');
});

test("a new pod's traffic is unblocked once the network policy rules include the pod", () => {
  const cluster = new ClusterState();
  const compiler = new PolicyCompiler(cluster, NODE, { allowMulticast: false });
  addPod(cluster, 'known', '');
  const closed = [port('p1', 'uid-known', '10.0.0.1', true), port('p2', 'uid-?', '10.0.0.2', true)];
  cluster.setPorts(closed);
  assert.deepEqual(compiler.compile().portsToOpen, closed.slice(0, 1), 'the pod on p2 is unknown');
  addPod(cluster, '?', '');
  assert.deepEqual(compiler.compile().portsToOpen, closed);
  cluster.setPorts(closed.map((port) => ({ ...port, isClosed: false })));
  assert.deepEqual(compiler.compile().portsToOpen, []);
});

test("while cluster policies exist, a new pod's port stays closed until its namespace is known", () => {
  const cluster = new ClusterState();
  const compiler = new PolicyCompiler(cluster, NODE, { allowMulticast: false });
  const spec = { tier: 'Admin', priority: 1, subject: { namespaces: {} } };
  const policy = parseClusterPolicy({ metadata: { name: 'all' }, spec });
  const namespace = parseNamespace({ metadata: { name: 'x' } });
  assert.ok(policy.ok && namespace.ok);
  cluster.set('clusternetworkpolicies', policy.value);
  addPod(cluster, 'a', '');
  const closed = [port('p1', 'uid-a', '10.0.0.1', true)];
  cluster.setPorts(closed);
  assert.deepEqual(compiler.compile().portsToOpen, []);
  cluster.set('namespaces', namespace.value);
  assert.deepEqual(compiler.compile().portsToOpen, closed);
});

/** Returns the IPv4 addresses that are isolated for ingress. */
const isolated = (cluster: ClusterState): readonly string[] =>
  [...new PolicyCompiler(cluster, NODE, { allowMulticast: false }).compile().ingress.keys()]
    .filter((address) => !address.includes(':'))
    .sort();

test('a failed or deleted pod stays subject to its network policies while its bridge port exists', () => {
  const cluster = new ClusterState();
  addPolicy(cluster, 'a', { policyTypes: ['Ingress'] });
  addPod(cluster, 'a', '10.0.0.1');
  const old = port('p1', 'uid-a', '10.0.0.1');
  cluster.setPorts([old]);
  const failed = parsePod({
    metadata: { name: 'a', namespace: 'x', uid: 'uid-a', labels: { app: 'a' } },
    spec: { nodeName: NODE },
    status: { phase: 'Failed', podIP: '10.0.0.1' },
  });
  assert.ok(failed.ok);
  cluster.set('pods', failed.value);
  assert.deepEqual(isolated(cluster), ['10.0.0.1'], 'the pod is still terminating');

  // Simulate `kubectl delete --force`. A StatefulSet immediately creates a new pod with the same
  // name.
  cluster.delete('pods', { namespace: 'x', name: 'a', uid: 'uid-a' });
  assert.deepEqual(isolated(cluster), ['10.0.0.1']);
  addPod(cluster, 'a', '', { uid: 'uid-next' });
  cluster.setPorts([old, port('p2', 'uid-next', '10.0.0.2')]);
  assert.deepEqual(isolated(cluster), ['10.0.0.1', '10.0.0.2']);
  cluster.replaceAll('pods', []);
  assert.deepEqual(isolated(cluster), ['10.0.0.1', '10.0.0.2'], 'after a relist');
  cluster.setPorts([port('p3', 'uid-other', '10.0.0.1')]);
  assert.deepEqual(isolated(cluster), [], "the pod's address can be reused");
  assert.equal(cluster.pods.size, 0);
});

test('after a router restart, pods that are still running but missing from the Kubernetes API are isolated', () => {
  const cluster = new ClusterState();
  addPod(cluster, 'a', '10.0.0.1');
  const ports = [
    port('p1', 'uid-a', '10.0.0.1'),
    port('p2', 'uid-gone', '10.0.0.2'),
    // A port with no pod, created by an earlier router version or for a container outside
    // Kubernetes.
    port('p3', '', '10.0.0.3'),
  ];
  cluster.setPorts(ports);
  assert.deepEqual(isolated(cluster), ['10.0.0.2']);
  const ruleset = new PolicyCompiler(cluster, NODE, { allowMulticast: false }).compile();
  assert.deepEqual([...(ruleset.ports?.isolated.egress ?? [])], ['"p2"']);
  assert.doesNotMatch(renderRuleset(ruleset), /undefined/);
  // During an upgrade, a second controller runs briefly and may open a new pod's port first.
  cluster.setPorts([...ports, port('p4', 'uid-new', '10.0.0.4')]);
  assert.deepEqual(isolated(cluster), ['10.0.0.2']);
  cluster.setPorts([port('p2', 'uid-next', '10.0.0.2', true)]);
  cluster.setPorts([port('p2', 'uid-next', '10.0.0.2')]);
  assert.deepEqual(isolated(cluster), [], 'the port of another pod');
});

test('a failed or deleted pod stays isolated if the container runtime passed no UID', () => {
  const cluster = new ClusterState();
  cluster.setPorts([]);
  addPolicy(cluster, 'a', { policyTypes: ['Ingress'] });
  addPod(cluster, 'a', '10.0.0.1');
  const ports = [port('p1', 'x/a', '10.0.0.1')];
  cluster.setPorts(ports);
  const running = cluster.pods.get('x/a') ?? assert.fail();
  cluster.set('pods', { ...running, isFinished: true, interfaces: [] });
  const whileFailed = isolated(cluster);
  cluster.delete('pods', running);
  cluster.setPorts(ports);
  assert.deepEqual([whileFailed, isolated(cluster)], [['10.0.0.1'], ['10.0.0.1']]);
  cluster.setPorts([]);
  assert.deepEqual(isolated(cluster), []);
});
