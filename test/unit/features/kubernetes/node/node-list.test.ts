/** Tests the node list and the peer addresses derived from it. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { NodeList } from '../../../../../features/kubernetes/node/node-list.ts';
import { parseIp } from '../../../../../lib/core/ip.ts';
import { fc } from '../../../../support/fast-check.ts';

const address = (type: string, text: string) => ({ type, address: text });
const node = (name: string, ...addresses: object[]) => ({
  metadata: { name },
  status: { addresses },
});

function nodeList(): { readonly list: NodeList; readonly seen: { changes: number } } {
  const seen = { changes: 0 };
  const onChange = (): void => {
    seen.changes += 1;
  };
  return { list: new NodeList(onChange), seen };
}

const undialled = (list: NodeList, local: string): string[] =>
  list.otherNodes(local).flatMap(({ name, addresses }) => (addresses.length === 0 ? name : []));

test('other nodes are dialled at one internal and one external address, preferring IPv4 to IPv6', () => {
  const { list } = nodeList();
  assert.equal(list.isComplete, false);
  list.replaceAll([
    node('a', address('InternalIP', 'fd00::a'), address('InternalIP', '198.51.100.11')),
    node('b', address('ExternalIP', '203.0.113.5'), address('InternalIP', '198.51.100.12')),
    node('c', address('ExternalIP', '203.0.113.6'), address('Hostname', 'c')),
    node('d', address('ExternalIP', '203.0.113.7'), address('InternalIP', 'FD00:0::1234')),
    { metadata: { name: 'e' } },
  ]);
  assert.equal(list.isComplete, true);
  assert.deepEqual(list.peers('a'), [
    '198.51.100.12',
    '203.0.113.5',
    '203.0.113.6',
    '203.0.113.7',
    '[fd00::1234]',
  ]);
  assert.deepEqual(list.peers('b'), ['198.51.100.11', '203.0.113.6', '203.0.113.7']);
  assert.deepEqual(undialled(list, 'a'), ['e']);
  assert.deepEqual([...list.uids.keys()], ['a', 'b', 'c', 'd', 'e']);
  const families = [...'abcde'].map((name) => list.stateOf(name)?.families.join());
  assert.deepEqual(families, ['4,6', '4', '4', '6', '']);
});

test('a node that shares no IP family with this node is not dialled', () => {
  const { list } = nodeList();
  list.replaceAll([
    node('a', address('InternalIP', '198.51.100.11')),
    node('ipv6', address('InternalIP', 'fd00::1'), address('Hostname', 'ipv6')),
    node('both', address('InternalIP', '198.51.100.12'), address('InternalIP', 'fd00::2')),
    node('none', address('Hostname', 'none')),
  ]);
  assert.deepEqual(list.peers('a'), ['198.51.100.12']);
  assert.deepEqual(undialled(list, 'a'), ['ipv6', 'none']);
  assert.deepEqual(list.peers('ipv6'), ['[fd00::2]']);
  assert.deepEqual(list.peers('none'), ['198.51.100.11', '198.51.100.12', '[fd00::1]']);
});

test('Windows, virtual-kubelet and Fargate nodes are not dialled', () => {
  const { list } = nodeList();
  const labelled = (name: string, labels: object): object => ({
    metadata: { name, labels },
    status: { addresses: [address('InternalIP', '198.51.100.12')] },
  });
  list.replaceAll([
    node('a', address('InternalIP', '198.51.100.11')),
    labelled('windows', { 'kubernetes.io/os': 'windows' }),
    labelled('azure', { 'kubernetes.io/os': 'linux', type: 'virtual-kubelet' }),
    labelled('aws', { 'eks.amazonaws.com/compute-type': 'fargate' }),
  ]);
  assert.deepEqual(list.peers('a'), []);
  // These nodes are still listed, so they are not mistaken for deleted nodes.
  assert.equal(list.uids.size, 4);
});

test('a node with the same address as the local node is not dialled', () => {
  const { list } = nodeList();
  const nat = address('InternalIP', '10.0.2.15');
  list.replaceAll([node('a', nat), node('b', nat), node('c', address('InternalIP', '10.0.3.1'))]);
  assert.deepEqual(list.peers('a'), ['10.0.3.1']);
  assert.deepEqual(undialled(list, 'a'), ['b']);
  assert.deepEqual(list.peers('c'), ['10.0.2.15']);
  const own = list.otherNodes('c').map(({ hasOwnAddress }) => hasOwnAddress);
  assert.deepEqual(own, [false, false]);
  assert.equal(list.otherNodes('a').at(-1)?.hasOwnAddress, true);
});

test('nodes of one cloud provider do not dial each other at their external addresses', () => {
  const { list } = nodeList();
  const vm = (name: string, number: number, providerID: string): object => ({
    ...node(
      name,
      address('InternalIP', `10.0.0.${number}`),
      address('ExternalIP', `203.0.113.${number}`),
    ),
    spec: { providerID },
  });
  list.replaceAll([
    vm('a', 1, 'aws:///zone/i-1'),
    vm('b', 2, 'aws:///zone/i-2'),
    vm('c', 3, 'gce://c'),
  ]);
  assert.deepEqual(list.peers('a'), ['10.0.0.2', '10.0.0.3', '203.0.113.3']);
});

test("a control-plane node is also dialled at the API server's address, unless a node has that address", () => {
  const { list } = nodeList();
  const labels = { 'node-role.kubernetes.io/control-plane': '' };
  const home = node('home', address('InternalIP', '10.0.0.4'));
  list.replaceAll([home, node('other', address('InternalIP', '10.0.0.5'))]);
  list.apiServerAddresses = [parseIp('203.0.113.1')];
  assert.deepEqual(list.peers('home'), ['10.0.0.5'], 'a managed control plane runs no router');
  list.set({ ...home, metadata: { name: 'cloud', labels } });
  assert.deepEqual(list.peers('home'), ['10.0.0.5', '203.0.113.1']);
  assert.deepEqual(list.peers('cloud'), ['10.0.0.5']);
  list.apiServerAddresses = [parseIp('10.0.0.5')];
  assert.deepEqual(undialled(list, 'home'), ['cloud']);
});

test('a node with several addresses is dialled at the first one', () => {
  const { list } = nodeList();
  // Later addresses may move between nodes, as a load balancer's address does.
  const moving = address('InternalIP', '198.51.100.99');
  list.replaceAll([node('b', address('InternalIP', '198.51.100.12'), moving)]);
  assert.deepEqual(list.peers('a'), ['198.51.100.12']);
});

test('does not report a non-Linux node as a peer or as unreachable', () => {
  const { list } = nodeList();
  const addresses = [address('InternalIP', '198.51.100.12')];
  const labels = { 'kubernetes.io/os': 'windows' };
  list.replaceAll([
    node('a', address('InternalIP', '198.51.100.11')),
    { metadata: { name: 'w', labels }, status: { addresses } },
    { metadata: { name: 'later', labels } },
  ]);
  assert.deepEqual(list.peers('a'), []);
  assert.deepEqual(undialled(list, 'a'), []);
  // The node is still listed, so it is not mistaken for a deleted node.
  assert.ok(list.uids.has('w'));
});

test('the node list reports a change only when node names or addresses change', () => {
  const { list, seen } = nodeList();
  list.replaceAll([]);
  assert.equal(seen.changes, 1);
  list.set(node('a', address('InternalIP', '198.51.100.11')));
  assert.equal(seen.changes, 2);
  list.set(node('a', address('InternalIP', '198.51.100.11')));
  list.replaceAll([node('a', address('InternalIP', '198.51.100.11'))]);
  assert.equal(seen.changes, 2);
  list.set(node('a', address('InternalIP', '198.51.100.99')));
  list.remove(node('a'));
  list.remove(node('a'));
  assert.equal(seen.changes, 4);
});

test('the node list never throws on arbitrary JSON from the API server', async () => {
  await fc.assert(
    fc.property(fc.array(fc.jsonValue()), (values) => {
      const { list } = nodeList();
      list.replaceAll(values);
      for (const value of values) list.set(value);
      for (const value of values) list.remove(value);
      assert.equal(list.uids.size, 0);
    }),
  );
});

test('a node that has only a public address dials no private ones', () => {
  const list = new NodeList(() => {});
  const home = node('home', address('InternalIP', '192.168.1.2'));
  list.replaceAll([node('rented', address('InternalIP', '198.51.100.11')), home]);
  assert.deepEqual([list.peers('rented'), list.peers('home')], [[], ['198.51.100.11']]);
});

test('cloud nodes behind 1:1 NAT dial no home, and the subnets of their VPC still meet', () => {
  const { list } = nodeList();
  const k3s = (name: string, ip: string, ...others: object[]) => ({
    ...node(name, address('InternalIP', ip), ...others),
    spec: { providerID: `k3s://${name}` },
  });
  const labels = { 'node-role.kubernetes.io/control-plane': '' };
  list.replaceAll([
    { ...k3s('first', '10.0.0.4'), metadata: { name: 'first', labels } },
    k3s('second', '10.7.0.5', address('ExternalIP', '203.0.113.2')),
    k3s('home', '192.168.1.2'),
    k3s('nas', '192.168.1.3'),
    k3s('office', '10.1.1.2'),
  ]);
  list.apiServerAddresses = [parseIp('203.0.113.1')];
  assert.deepEqual(list.peers('first'), ['203.0.113.2']);
  assert.deepEqual(list.peers('second'), ['10.0.0.4', '203.0.113.1']);
  assert.deepEqual(list.peers('home'), ['192.168.1.3', '203.0.113.1', '203.0.113.2']);
  assert.equal(list.otherNodes('home')[0]?.hasOwnAddress, true, "the API server's address");
  list.apiServerAddresses = [parseIp('10.0.0.4')];
  assert.deepEqual(list.peers('second'), ['10.0.0.4', '10.1.1.2', '192.168.1.2', '192.168.1.3']);
});
