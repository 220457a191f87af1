/**
 * Tests the CNI requests made for the secondary network, and releasing the addresses of deleted
 * pods.
 */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { assertNoClusterOverlap } from '../../../../../features/kubernetes/node/startup-checks.ts';
import type { Sandbox } from '../../../../../features/kubernetes/runtime/cri-client.ts';
import { parseNetworkAnnotation } from '../../../../../features/kubernetes/second-network/parse-annotation.ts';
import {
  type PodCniOperations,
  PodConnector,
} from '../../../../../features/kubernetes/second-network/pod-connector.ts';
import { LeakedAttachmentTracker } from '../../../../../features/kubernetes/second-network/pod-reconciler.ts';
import {
  type CniReply,
  type CniRequest,
  formatCniAttachmentId,
} from '../../../../../lib/api/cni-endpoint.ts';
import { parseCidr } from '../../../../../lib/core/ip.ts';
import type { AttachedPodInterface } from '../../../../../workloads/cni/pod-network.ts';

const SANDBOX: Sandbox = {
  id: 's1',
  uid: 'u1',
  namespace: 'x',
  name: 'a',
  annotations: new Map(),
  netns: '/run/netns/a',
};
const { signal } = new AbortController();

class FakeCni implements PodCniOperations {
  readonly counters = () => ({});
  readonly asked: CniRequest[] = [];
  names = ['lo', 'eth0'];
  pods: AttachedPodInterface[] = [];
  reply: CniReply = { result: {} };

  connectedPods = () => this.pods;
  interfaceNames = () => this.names;
  lostAttachments = () => [];
  discardAttachment = async (ident: string): Promise<void> => {
    this.pods = this.pods.filter(
      (attached) =>
        formatCniAttachmentId(attached.network, attached.containerId, attached.interface) !== ident,
    );
  };
  run = async (request: CniRequest): Promise<CniReply> => {
    this.asked.push(request);
    await Promise.resolve();
    if ('error' in this.reply) return this.reply;
    const { containerId, ifName, pod = '' } = request;
    const given = { mac: '02:00:00:00:00:01', ips: ['198.18.0.1'] };
    this.pods.push({ network: 'weave', containerId, pod, interface: ifName, ...given });
    return this.reply;
  };
}

test('concurrent requests to connect a pod create only one secondary interface', async () => {
  const cni = new FakeCni();
  const connector = new PodConnector(cni);
  const spec = parseNetworkAnnotation('true') ?? assert.fail();
  const calls = [1, 2, 3].map(() => connector.connect(SANDBOX, spec, signal));
  const results = await Promise.all(calls);
  assert.deepEqual(
    results.map((all) => all.map((attached) => `${attached.interface} ${attached.ips}`).join()),
    ['net1 198.18.0.1', 'net1 198.18.0.1', 'net1 198.18.0.1'],
  );
  const [request, ...others] = cni.asked;
  assert.equal(others.length, 0);
  assert.deepEqual(request, {
    plugin: 'weave-net',
    command: 'ADD',
    containerId: 's1',
    pod: 'u1',
    netns: '/run/netns/a',
    ifName: 'net1',
    arguments: {},
    config: { cniVersion: '1.1.0', name: 'weave', ipam: { routes: [{ dst: '224.0.0.0/4' }] } },
  });
  await connector.disconnect('s1');
  await connector.disconnect('s1');
  assert.deepEqual(cni.pods, []);
});

test("a pod's secondary interface gets the next free name unless the pod's annotation specifies one", async () => {
  const cni = new FakeCni();
  cni.names = ['lo', 'eth0', 'net1'];
  const connector = new PodConnector(cni);
  await connector.connect(SANDBOX, parseNetworkAnnotation('true') ?? assert.fail(), signal);
  const text = 'lan0, 198.18.0.7 02:00:00:00:00:07';
  await connector.connect(
    { ...SANDBOX, id: 's2' },
    parseNetworkAnnotation(text) ?? assert.fail(),
    signal,
  );
  assert.deepEqual(
    cni.asked.map(({ ifName, arguments: given }) => [ifName, given]),
    [
      ['net2', {}],
      ['lan0', { ip: '198.18.0.7', mac: '02:00:00:00:00:07' }],
    ],
  );
  cni.reply = { error: { code: 100, msg: 'the address 198.18.0.7 is in use', details: 'by b' } };
  await assert.rejects(
    connector.connect(
      { ...SANDBOX, id: 's3' },
      parseNetworkAnnotation('198.18.0.7') ?? assert.fail(),
      signal,
    ),
    /^CniError: the address 198.18.0.7 is in use: by b$/,
  );
});

test('parses the IP address and interface name from the pod annotation', () => {
  const any = { ip: null, mac: null, interfaceName: null };
  assert.deepEqual(parseNetworkAnnotation('true'), any);
  assert.deepEqual(parseNetworkAnnotation('True, net5'), { ...any, interfaceName: 'net5' });
  assert.deepEqual(parseNetworkAnnotation('fd00::7'), { ...any, ip: 'fd00::7' });
  for (const text of [undefined, '', ' ', 'false'])
    assert.equal(parseNetworkAnnotation(text), null);
  for (const text of ['lo', 'a/b', '198.18.0.7/16', 'net1,net2', '300.1.1.1', 'x'.repeat(16)]) {
    assert.throws(() => parseNetworkAnnotation(text), /annotation-invalid|expected/, text);
  }
});

test('an address on the secondary network is released one minute after its pod and interface are gone', () => {
  const lost = new LeakedAttachmentTracker();
  const [a, b] = ['a', 'b'].map((id) => formatCniAttachmentId('weave', id, 'net1')) as [
    string,
    string,
  ];
  assert.deepEqual(lost.findLeaked([a, b], new Set(['b']), 0), []);
  // Address a is no longer orphaned: its pod was still starting.
  assert.deepEqual(lost.findLeaked([b], new Set(), 30_000), []);
  assert.deepEqual(lost.findLeaked([a, b], new Set(), 60_000), []);
  assert.deepEqual(lost.findLeaked([a, b], new Set(), 90_000), [b]);
  assert.deepEqual(lost.findLeaked([a], new Set(), 120_000), [a]);
});

test('the secondary network rejects an address range that overlaps node, pod or Service addresses', () => {
  const range = parseCidr('198.18.0.0/16');
  const free = { nodes: ['192.0.2.1', 'fd00::1'], pods: ['10.42.0.0/24'], services: ['10.96.0.1'] };
  assertNoClusterOverlap(range, free);
  for (const taken of [
    { nodes: ['198.18.3.4'] },
    { pods: ['198.16.0.0/12'] },
    { services: ['198.18.0.1'] },
  ]) {
    assert.throws(
      () => assertNoClusterOverlap(range, { ...free, ...taken }),
      /cannot use IPALLOC_RANGE 198\.18\.0\.0\/16/,
    );
  }
});
