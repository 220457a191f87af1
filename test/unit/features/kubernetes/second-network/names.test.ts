/**
 * Tests DNS names for pods on the secondary network, both in cluster DNS and for external hosts.
 */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  AnnotatedServiceCache,
  buildEndpointSlices,
} from '../../../../../features/kubernetes/second-network/endpoint-slices.ts';
import {
  type PodDnsRegistrar as Names,
  PodDnsRegistrar,
} from '../../../../../features/kubernetes/second-network/pod-dns-registrar.ts';
import type { LocalPodWithInterfaces } from '../../../../../features/kubernetes/second-network/pod-reconciler.ts';
import { fake } from '../../../../support/context.ts';

const NODE = { name: 'node-1', uid: 'n1' };

function connected(
  name: string,
  ips: readonly string[],
  change: Partial<LocalPodWithInterfaces['pod']> = {},
): LocalPodWithInterfaces {
  const pod = {
    namespace: 'x',
    name,
    uid: `uid-${name}`,
    runtimeUid: name,
    annotation: 'true',
    hostNetwork: false,
    isTerminating: false,
    hasStarted: true,
    isReady: true,
    condition: null,
    labels: new Map([['app', name[0] ?? '']]),
    ...change,
  };
  return { pod, interfaces: [{ interface: 'net1', mac: '02:00:00:00:00:01', ips }] };
}

function services(
  ...objects: readonly (readonly [string, string | undefined])[]
): AnnotatedServiceCache {
  const found = new AnnotatedServiceCache(() => {});
  found.replaceAll(
    objects.map(([name, text]) => {
      const annotations = text === undefined ? {} : { 'weave.works/network': text };
      return found.trim({ metadata: { name, namespace: 'x', uid: name, annotations }, spec: {} });
    }),
  );
  return found;
}

test("builds EndpointSlices with the secondary addresses of an annotated Service's pods", () => {
  const pods = [
    connected('a1', ['198.18.0.1', 'fd00::1']),
    connected('a2', ['198.18.0.2'], { isReady: false }),
    connected('b.c', ['198.18.0.3']),
    connected('a3', ['198.18.0.4'], { namespace: 'y' }),
  ];
  const { all } = services(
    ['all', 'true'],
    ['some', 'app=a'],
    ['none', 'app=z'],
    ['other', undefined],
  );
  const slices = buildEndpointSlices(all, pods, NODE).map(
    ({ metadata, addressType, endpoints }) => [
      `${metadata.labels['kubernetes.io/service-name']} ${addressType}`,
      endpoints.map((endpoint) =>
        [...endpoint.addresses, endpoint.hostname, endpoint.conditions.ready].join(' '),
      ),
    ],
  );
  const both = ['198.18.0.1 a1 true', '198.18.0.2 a2 false'];
  assert.deepEqual(slices, [
    ['all IPv4', [...both, '198.18.0.3  true']],
    ['all IPv6', ['fd00::1 a1 true']],
    ['some IPv4', both],
    ['some IPv6', ['fd00::1 a1 true']],
  ]);
});

test('stops tracking a Service when its annotation is removed', () => {
  const found = services(['all', 'true']);
  found.set({ metadata: { name: 'all', namespace: 'x', uid: 'all' } });
  assert.deepEqual(found.all, []);
});

test('registers pods in DNS by name and namespace, and removes stale entries', async () => {
  const table = new Map([['pod:uid-old old.x.weave.local.', '198.18.0.9']]);
  const names: ConstructorParameters<typeof Names>[0] = {
    domain: 'weave.local.',
    list: () => [...table.keys()].map((key) => fake({ containerId: key.split(' ')[0] ?? '' })),
    add: async (id, { data }, name) => table.set(`${id} ${name}`, data).size > 0,
    remove: async ({ containerId }) => {
      for (const key of table.keys()) if (key.startsWith(`${containerId} `)) table.delete(key);
      return true;
    },
  };
  const pods = new PodDnsRegistrar(names);
  await pods.update([connected('a', ['198.18.0.1'])]);
  assert.deepEqual([...table], [['pod:uid-a a.x.weave.local.', '198.18.0.1']]);
  await pods.update([connected('a', ['198.18.0.2'])]);
  assert.deepEqual([...table.values()], ['198.18.0.2']);
  await pods.update([]);
  assert.deepEqual([...table], []);
});

/** Creates a registrar whose records for the pod `unsaved` are added, but then cause an error. */
function createRegistrar() {
  const hostnames = new Map<string, string | null>();
  const registrar = new PodDnsRegistrar({
    domain: 'weave.local.',
    list: () => [],
    add: async (containerId, _record, hostname) => {
      hostnames.set(containerId, hostname);
      if (containerId === 'pod:uid-unsaved') throw new Error('disk full');
      return true;
    },
    remove: async ({ containerId = '' }) => hostnames.delete(containerId),
  });
  return { registrar, hostnames };
}

test("a failure to register a pod's name neither blocks other pods nor leaks the name", async () => {
  const { registrar, hostnames } = createRegistrar();
  const pods = [connected('unsaved', ['198.18.0.1']), connected('b', ['198.18.0.2'])];
  await assert.rejects(registrar.update(pods), /disk full/);
  assert.equal(hostnames.get('pod:uid-b'), 'b.x.weave.local.');
  await registrar.update([]);
  assert.deepEqual([...hostnames], []);
});

test('a pod whose name is too long for DNS gets no record', async () => {
  const { registrar, hostnames } = createRegistrar();
  await registrar.update([connected('a'.repeat(64), ['198.18.0.1'])]);
  assert.deepEqual([...hostnames], []);
});
