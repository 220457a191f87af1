/** Tests that pods which share an address are a fault, and that a former address is not. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { ClusterState } from '../../../../../features/kubernetes/network-policy/compiler/cluster-state.ts';
import {
  parsePod,
  stripUnusedPodFields,
} from '../../../../../features/kubernetes/network-policy/compiler/parse-objects.ts';
import { DuplicateAddressFinder } from '../../../../../features/kubernetes/network-policy/duplicate-addresses.ts';
import { parseIp } from '../../../../../lib/core/ip.ts';
import { parseMac } from '../../../../../lib/core/mac.ts';

const ADDRESS = parseIp('10.32.0.1');
const notReady = { conditions: [{ type: 'Ready', status: 'False' }] };

/** Returns the view of node n1, whose pod `a` has `ADDRESS`. */
function startCluster() {
  const cluster = new ClusterState('n1');
  for (const name of ['n1', 'n2'])
    cluster.set('nodes', {
      name,
      uid: name,
      labels: new Map(),
      addresses: [],
      bridgeAddresses: [],
    });
  const put = (name: string, { metadata = {}, spec = {}, status = {} } = {}): void => {
    const raw = {
      metadata: { namespace: 'shop', name, uid: name, ...metadata },
      spec: { nodeName: 'n2', ...spec },
      status: { podIP: ADDRESS, conditions: [{ type: 'Ready', status: 'True' }], ...status },
    };
    const parsed = parsePod(stripUnusedPodFields(raw));
    cluster.set('pods', parsed.ok ? parsed.value : assert.fail());
  };
  put('a', { spec: { nodeName: 'n1' } });
  const [linkLocal, mac] = [parseIp('fe80::1'), parseMac('02:00:00:00:00:01')];
  cluster.setPorts([
    { name: 'veth', pod: 'shop/a', mac, addresses: [ADDRESS], linkLocal, isClosed: false },
  ]);
  const finder = new DuplicateAddressFinder();
  const scan = (): string[] => {
    finder.scan(cluster);
    return finder.problems.map(({ severity, code, message }) => `${severity} ${code}: ${message}`);
  };
  return { put, scan };
}

test("a pod on an unreachable node that has a local pod's address is a fault while it lasts", () => {
  const { put, scan } = startCluster();
  put('b');
  scan();
  assert.deepEqual(scan(), [
    'fault address-conflict: the pods shop/a and shop/b both have the address 10.32.0.1',
  ]);
  put('b', { status: { podIP: '10.32.0.2' } });
  assert.deepEqual(scan(), []);
});

for (const [kind, fields] of Object.entries({
  'a hostNetwork pod': { spec: { hostNetwork: true } },
  'a finished pod': { status: { phase: 'Succeeded', ...notReady } },
  'a terminating pod': { metadata: { deletionTimestamp: '2027-01-01T00:00:00Z' } },
  'a pod on a dead or rebooted node': { status: notReady },
  'a pod whose Node was deleted': { spec: { nodeName: 'n3' } },
})) {
  test(`the address of ${kind} is not a duplicate`, () => {
    const { put, scan } = startCluster();
    put('b', fields);
    assert.deepEqual([...scan(), ...scan()], []);
  });
}

test('an address that passes from pod to pod is not a duplicate, even if each scan sees two', () => {
  const { put, scan } = startCluster();
  for (const [former, next] of ['ab', 'bc', 'cd']) {
    put(`${next}`);
    assert.deepEqual(scan(), []);
    put(`${former}`, { status: notReady });
  }
});

test('at most five duplicates are listed', () => {
  const { put, scan } = startCluster();
  for (const name of 'bcdefghij') put(name);
  scan();
  assert.equal(scan().length, 5);
});
