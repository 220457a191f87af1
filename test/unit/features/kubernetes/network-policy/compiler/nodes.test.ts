/**
 * Tests nodes in an `ipBlock`. A node reaches pods on other nodes from its bridge address, not its
 * node address.
 */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { BRIDGE_ADDRESS_ANNOTATION } from '../../../../../../features/kubernetes/client/object-fields.ts';
import { NETWORK_NAME } from '../../../../../../features/kubernetes/client/second-network-annotation.ts';
import { ClusterState } from '../../../../../../features/kubernetes/network-policy/compiler/cluster-state.ts';
import { PolicyCompiler } from '../../../../../../features/kubernetes/network-policy/compiler/compiler.ts';
import { evaluateConnection } from '../../../../../../features/kubernetes/network-policy/compiler/evaluate-connection.ts';
import {
  isPolicyForSecondNetwork,
  parseMultiNetworkPolicy,
  parseNamespace,
  parseNode,
  parsePod,
  parsePolicy,
} from '../../../../../../features/kubernetes/network-policy/compiler/parse-objects.ts';
import {
  explainConnectionBetweenEndpoints,
  explainDrop,
} from '../../../../../../features/kubernetes/network-policy/explain-verdicts.ts';
import type { PacketFlow } from '../../../../../../host/filter/parse-flow.ts';
import { parseCidr, parseIp } from '../../../../../../lib/core/ip.ts';
import { Ipv4ToIpv6Mapping } from '../../../../../../lib/core/ipv6-mapping.ts';
import { fake } from '../../../../../support/context.ts';
import { isChangedBy } from '../../../../../support/policies/changes.ts';
import { renderRulesetChange } from '../../../../../support/policies/render.ts';

const ipv6Mapping = new Ipv4ToIpv6Mapping(parseCidr('fd00::/96'));

const putNode = (
  cluster: ClusterState,
  name: string,
  address: string,
  bridge?: string,
): boolean => {
  const annotations = bridge === undefined ? {} : { [BRIDGE_ADDRESS_ANNOTATION]: bridge };
  const addresses = [
    { type: 'Hostname', address: name },
    { type: 'InternalIP', address },
  ];
  const parsed = parseNode({ metadata: { name, annotations }, status: { addresses } }, ipv6Mapping);
  assert.ok(parsed.ok);
  return isChangedBy(cluster, () => cluster.set('nodes', parsed.value));
};

function clusterWith(...ipBlocks: object[]): ClusterState {
  const cluster = new ClusterState();
  const pod = parsePod({
    metadata: { namespace: 'x', name: 'web' },
    spec: { nodeName: 'n1' },
    status: { phase: 'Running', podIPs: [{ ip: '10.32.5.5' }, { ip: 'fd00::a20:505' }] },
  });
  const policy = parsePolicy({
    metadata: { namespace: 'x', name: 'nodes' },
    spec: { podSelector: {}, ingress: [{ from: ipBlocks.map((ipBlock) => ({ ipBlock })) }] },
  });
  assert.ok(pod.ok && policy.ok);
  cluster.set('pods', pod.value);
  cluster.set('policies', policy.value);
  return cluster;
}

const attempt = { to: parseIp('10.32.5.5'), protocol: 'TCP', port: 80 } as const;

test("an ipBlock that contains a node's IP address also allows traffic from that node's bridge address", () => {
  const cluster = clusterWith({ cidr: '192.0.2.0/24', except: ['192.0.2.128/25'] });
  const compiler = new PolicyCompiler(cluster, 'n1', { allowMulticast: true });
  const before = compiler.compile();
  putNode(cluster, 'n1', '192.0.2.1', '10.32.0.1');
  putNode(cluster, 'n2', '192.0.2.2');
  putNode(cluster, 'n3', '192.0.2.130', '10.40.0.1');
  assert.ok(
    !evaluateConnection(compiler.compile(), 'ingress', { ...attempt, from: parseIp('10.36.0.1') })
      .isAllowed,
  );
  putNode(cluster, 'n2', '192.0.2.2', '10.36.0.1');
  const after = compiler.compile();
  assert.ok(
    evaluateConnection(after, 'ingress', { ...attempt, from: parseIp('10.36.0.1') }).isAllowed,
  );
  assert.ok(
    !evaluateConnection(after, 'ingress', { ...attempt, from: parseIp('10.40.0.1') }).isAllowed,
  );
  assert.match(
    renderRulesetChange(before, after),
    /add element .* nodes4-\w+ \{ 10.32.0.1, 10.36.0.1 \}/,
  );
  // A periodic node status update is not a change.
  assert.equal(putNode(cluster, 'n2', '192.0.2.2', '10.36.0.1'), false);

  const { allowed, lines } = explainConnectionBetweenEndpoints(cluster, '192.0.2.2', 'x/web', '80');
  assert.ok(allowed);
  assert.match(lines.join('\n'), /allows it: a node whose address matches an ipBlock/);
  assert.equal(lines.at(-1), 'n2 reaches pods on other nodes from its bridge address, 10.36.0.1');
  assert.equal(
    explainConnectionBetweenEndpoints(cluster, '192.0.2.130', 'x/web', '80').allowed,
    false,
  );
  assert.deepEqual(explainConnectionBetweenEndpoints(cluster, '192.0.2.1', 'x/web', '80').lines, [
    'x/web runs on n1, and a node can always reach its own pods',
  ]);
  const flow = fake<PacketFlow>({
    source: parseIp('10.40.0.1'),
    destination: parseIp('10.32.5.5'),
  });
  assert.equal(explainDrop(cluster, flow, 'ingress').from, 'n3');
});

test("a node listed in an ipBlock exception is denied, even if the block contains the node's bridge address", () => {
  const cluster = clusterWith({ cidr: '0.0.0.0/0', except: ['192.0.2.2/32'] });
  putNode(cluster, 'n2', '192.0.2.2', '10.36.0.1');
  putNode(cluster, 'n3', '192.0.2.3', '10.40.0.1');
  const rules = new PolicyCompiler(cluster, 'n1', { allowMulticast: true }).compile();
  assert.ok(
    !evaluateConnection(rules, 'ingress', { ...attempt, from: parseIp('10.36.0.1') }).isAllowed,
  );
  assert.ok(
    evaluateConnection(rules, 'ingress', { ...attempt, from: parseIp('10.40.0.1') }).isAllowed,
  );
});

test('an exception that contains a bridge address excludes it, unless another block admits the node', () => {
  const admitted = (...ipBlocks: object[]): string[] => {
    const cluster = clusterWith(...ipBlocks);
    putNode(cluster, 'n2', '192.168.1.2', '10.36.0.1');
    putNode(cluster, 'n3', '192.168.1.2', '10.40.0.1');
    const rules = new PolicyCompiler(cluster, 'n1', { allowMulticast: true }).compile();
    return ['10.36.0.1', '10.40.0.1'].filter(
      (from) => evaluateConnection(rules, 'ingress', { ...attempt, from: parseIp(from) }).isAllowed,
    );
  };
  const allExcept = (cidr: string) => ({ cidr: '0.0.0.0/0', except: [cidr] });
  assert.deepEqual(admitted(allExcept('10.36.0.1/32')), ['10.40.0.1']);
  assert.deepEqual(admitted(allExcept('10.0.0.0/8')), []);
  assert.equal(admitted(allExcept('10.0.0.0/8'), { cidr: '192.168.1.0/24' }).length, 2);
});

test('an exception excludes a node whose bridge address is unpublished or outdated', () => {
  const cluster = clusterWith({ cidr: '0.0.0.0/0', except: ['192.0.2.2/32'] });
  const compiler = new PolicyCompiler(cluster, 'n1', { allowMulticast: true });
  const admits = (from: string): boolean =>
    evaluateConnection(compiler.compile(), 'ingress', { ...attempt, from: parseIp(from) })
      .isAllowed;
  const namespace = parseNamespace({ metadata: { name: 'x' } });
  assert.ok(namespace.ok);
  cluster.set('namespaces', namespace.value);
  putNode(cluster, 'n3', '192.0.2.3', '10.40.0.1');
  cluster.setPodRanges([parseCidr('10.32.0.0/13')]);
  assert.ok(admits('10.36.0.1'), 'the exception contains no node');
  for (const published of [undefined, '10.36.0.99']) {
    putNode(cluster, 'n2', '192.0.2.2', published);
    assert.ok(!admits('10.36.0.1'));
  }
  assert.ok(admits('10.44.0.1'), 'a host outside the cluster');
  cluster.setPodRanges([parseCidr('10.32.0.0/12')]);
  assert.ok(!admits('10.44.0.1'));
  assert.ok(['10.32.5.5', '10.40.0.1', '198.51.100.1'].every(admits), 'a pod, a node, a client');
});

test('an IPv6 ipBlock matches a node by its IPv6 bridge address', () => {
  const cluster = clusterWith({ cidr: '2001:db8::/64', except: ['2001:db8::3/128'] });
  putNode(cluster, 'n2', '2001:db8::2', '10.36.0.1');
  putNode(cluster, 'n3', '2001:db8::3', '10.40.0.1');
  const rules = new PolicyCompiler(cluster, 'n1', { allowMulticast: true }).compile();
  const admits = (from: string, to: string): boolean =>
    evaluateConnection(rules, 'ingress', { ...attempt, from: parseIp(from), to: parseIp(to) })
      .isAllowed;
  assert.ok(admits('fd00::a24:1', 'fd00::a20:505'));
  assert.ok(!admits('fd00::a28:1', 'fd00::a20:505'), 'an exception');
  assert.ok(!admits('10.36.0.1', '10.32.5.5'), 'the block has no IPv4 addresses');
  const { allowed, lines } = explainConnectionBetweenEndpoints(
    cluster,
    '2001:db8::2',
    'x/web',
    '80',
  );
  assert.ok(allowed);
  assert.equal(lines.at(-1), 'n2 reaches pods on other nodes from its bridge address, fd00::a24:1');
});

test('a node cannot hide from policies with a long bridge address annotation', () => {
  const cluster = new ClusterState();
  putNode(cluster, 'n2', '192.0.2.2', 'x'.repeat(1000));
  assert.deepEqual(cluster.nodes.get('/n2')?.addresses, ['192.0.2.2']);
});

test('a MultiNetworkPolicy may list many networks', () => {
  const others = Array.from({ length: 50 }, (_, at) => `production/vlan-${at}`);
  const policyFor = (networks: readonly string[]) => ({
    metadata: { name: 'p', annotations: { 'k8s.v1.cni.cncf.io/policy-for': networks.join(',') } },
    spec: {},
  });
  assert.ok(parseMultiNetworkPolicy(policyFor([...others, NETWORK_NAME])).ok);
  assert.ok(!isPolicyForSecondNetwork(policyFor(others)));
});

test('a finished pod gets no verdict, because its address may belong to another pod', () => {
  const cluster = clusterWith({ cidr: '192.0.2.0/24' });
  const job = parsePod({
    metadata: { namespace: 'x', name: 'job' },
    status: { phase: 'Succeeded', podIP: '10.32.5.6' },
  });
  assert.ok(job.ok);
  cluster.set('pods', job.value);
  assert.throws(
    () => explainConnectionBetweenEndpoints(cluster, '198.51.100.1', 'x/job', '80'),
    /x\/job has finished/,
  );
});
