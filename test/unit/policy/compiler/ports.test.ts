/** Pods and the ports that the router files for them: addresses, isolation by port, opening. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseIp } from '../../../../core/ip.js';
import { Cluster } from '../../../../policy/compiler/cluster.js';
import { Compiler } from '../../../../policy/compiler/compiler.js';
import type { PodPort } from '../../../../policy/compiler/objects.js';
import { parsePod, parsePolicy } from '../../../../policy/compiler/parse.js';
import { renderAll } from '../../../../policy/compiler/render.js';

const NODE = 'n1';

function addPod(cluster: Cluster, name: string, ip: string, more: object = {}): void {
  const parsed = parsePod({
    metadata: { name, namespace: 'x', uid: `uid-${name}`, labels: { app: name }, ...more },
    spec: { nodeName: NODE },
    status: ip === '' ? {} : { podIPs: [{ ip }] },
  });
  assert.ok(parsed.ok);
  cluster.set('pods', parsed.value);
}

function addPolicy(cluster: Cluster, app: string, spec: object): void {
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
  linkLocal: parseIp(`fe80::${name.slice(-1)}`),
});

const addressesOf = (cluster: Cluster, name: string): readonly string[] =>
  cluster.pods.get(`x/${name}`)?.addresses ?? [];

test('a pod has the address of its port before the API tells it', () => {
  const cluster = new Cluster();
  addPod(cluster, 'a', '');
  cluster.setPorts([port('p1', 'uid-a', '10.0.0.1', true)]);
  assert.deepEqual(addressesOf(cluster, 'a'), ['10.0.0.1']);
  addPod(cluster, 'a', '10.0.0.1');
  assert.deepEqual(addressesOf(cluster, 'a'), ['10.0.0.1']);
  cluster.setPorts([]);
  assert.deepEqual(addressesOf(cluster, 'a'), ['10.0.0.1']);
});

test('an address belongs to the pod whose port has it, not to one that ended with it', () => {
  const cluster = new Cluster();
  addPod(cluster, 'old', '10.0.0.1');
  addPod(cluster, 'new', '');
  cluster.setPorts([port('p1', 'uid-new', '10.0.0.1')]);
  assert.deepEqual(addressesOf(cluster, 'old'), []);
  assert.deepEqual(addressesOf(cluster, 'new'), ['10.0.0.1']);
});

test('ports are told by name and address, too, and static pods by their own uid', () => {
  const cluster = new Cluster();
  addPod(cluster, 'named', '');
  addPod(cluster, 'old', '10.0.0.2');
  addPod(cluster, 'static', '', { annotations: { 'kubernetes.io/config.mirror': 'hash' } });
  cluster.setPorts([
    port('p1', 'x/named', '10.0.0.1'),
    port('p2', '', '10.0.0.2'),
    port('p3', 'hash', '10.0.0.3'),
  ]);
  assert.deepEqual(addressesOf(cluster, 'named'), ['10.0.0.1']);
  assert.equal(cluster.pods.get('x/old')?.interfaces[0]?.name, 'p2');
  assert.deepEqual(addressesOf(cluster, 'static'), ['10.0.0.3']);
});

test('no pod passes for another one, whose port its policies would open', () => {
  const cluster = new Cluster();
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

test('only what a policy can deny is judged by port', () => {
  const cluster = new Cluster();
  const compiler = new Compiler(cluster, NODE, { allowMulticast: false });
  assert.equal(compiler.compile().ports, null, 'no ports are filed');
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
  assert.ok(ingress.has(parseIp('fe80::3')), 'its link-local address is isolated like the others');
});

test('closed ports are to be opened as soon as the rules know their pods', () => {
  const cluster = new Cluster();
  const compiler = new Compiler(cluster, NODE, { allowMulticast: false });
  addPod(cluster, 'known', '');
  const closed = [port('p1', 'uid-known', '10.0.0.1', true), port('p2', 'uid-?', '10.0.0.2', true)];
  cluster.setPorts(closed);
  assert.deepEqual(compiler.compile().toOpen, closed.slice(0, 1), 'nobody knows the pod of p2');
  addPod(cluster, '?', '');
  assert.deepEqual(compiler.compile().toOpen, closed);
  cluster.setPorts(closed.map((one) => ({ ...one, isClosed: false })));
  assert.deepEqual(compiler.compile().toOpen, []);
});

/** Addresses that some policy isolates for ingress. */
const isolated = (cluster: Cluster): readonly string[] =>
  [...new Compiler(cluster, NODE, { allowMulticast: false }).compile().ingress.keys()]
    .filter((address) => !address.includes(':'))
    .sort();

test('a pod keeps its policies as long as it has a port, whatever the API says', () => {
  const cluster = new Cluster();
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
  assert.deepEqual(isolated(cluster), ['10.0.0.1'], 'its containers are being stopped');

  // kubectl delete --force; the pod of a StatefulSet has a successor of that name at once.
  assert.ok(cluster.delete('pods', { namespace: 'x', name: 'a', uid: 'uid-a' }));
  assert.deepEqual(isolated(cluster), ['10.0.0.1']);
  addPod(cluster, 'a', '', { uid: 'uid-next' });
  cluster.setPorts([old, port('p2', 'uid-next', '10.0.0.2')]);
  assert.deepEqual(isolated(cluster), ['10.0.0.1', '10.0.0.2']);
  cluster.replaceAll('pods', []);
  assert.deepEqual(isolated(cluster), ['10.0.0.1', '10.0.0.2'], 'after another list');
  cluster.setPorts([port('p3', 'uid-other', '10.0.0.1')]);
  assert.deepEqual(isolated(cluster), [], 'its address is free for others');
  assert.equal(cluster.pods.size, 0);
});

test('after a restart nothing passes to running pods that the API has deleted', () => {
  const cluster = new Cluster();
  addPod(cluster, 'a', '10.0.0.1');
  const ports = [
    port('p1', 'uid-a', '10.0.0.1'),
    port('p2', 'uid-gone', '10.0.0.2'),
    // Of an earlier version of the router, or of a container outside Kubernetes.
    port('p3', '', '10.0.0.3'),
  ];
  cluster.setPorts(ports);
  assert.deepEqual(isolated(cluster), ['10.0.0.2']);
  const ruleset = new Compiler(cluster, NODE, { allowMulticast: false }).compile();
  assert.deepEqual([...(ruleset.ports?.isolated.egress ?? [])], ['"p2"']);
  assert.doesNotMatch(renderAll(ruleset), /undefined/);
  // Another controller runs for a moment during an update, and may know a new pod earlier.
  cluster.setPorts([...ports, port('p4', 'uid-new', '10.0.0.4')]);
  assert.deepEqual(isolated(cluster), ['10.0.0.2']);
  cluster.setPorts([port('p2', 'uid-next', '10.0.0.2', true)]);
  cluster.setPorts([port('p2', 'uid-next', '10.0.0.2')]);
  assert.deepEqual(isolated(cluster), [], 'the port of another pod');
});
