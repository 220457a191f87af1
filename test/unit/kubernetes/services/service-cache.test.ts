/** Tests how Kubernetes objects become the Service table for hosts outside the cluster. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { encodeServiceRecords } from '../../../../gateway/cluster-services/service-record.js';
import { ServiceCache } from '../../../../kubernetes/services/service-cache.js';

const service = (name: string, address: string, spec: object = {}): object => ({
  metadata: { name, namespace: 'shop' },
  spec: { clusterIPs: [address], ports: [{ name: 'http', port: 80 }], ...spec },
});

const slice = (namespace: string, ready: Readonly<Record<string, boolean>>): object => ({
  metadata: { name: 'web-1', namespace, labels: { 'kubernetes.io/service-name': 'web' } },
  ports: [
    { name: 'metrics', port: 9090 },
    { name: 'http', port: 8080 },
  ],
  endpoints: Object.entries(ready).map(([address, isReady]) => ({
    addresses: [address],
    conditions: { ready: isReady },
  })),
});

function build(...lists: readonly (readonly object[])[]) {
  const cache = new ServiceCache();
  for (const [index, objects] of lists.entries())
    cache.watchedResources[index]?.sink.replaceAll(objects);
  return cache.buildServiceTable('cluster.local');
}

test("the Service table lists only ready endpoints in the Service's namespace, and resolves named ports", () => {
  const slices = [
    slice('shop', { '10.32.0.5': true, '10.32.0.6': false }),
    slice('other', { '10.32.0.7': true }),
  ];
  const { ports } = build([service('web', '10.96.0.7')], slices);
  assert.deepEqual(
    ports.map(({ endpoints }) => endpoints),
    [[['10.32.0.5', 8080]]],
  );
});

test('the Service table omits headless, IPv6, SCTP and node-local Services', () => {
  const services = [
    service('headless', 'None'),
    service('ipv6', 'fd00::7'),
    service('sctp', '10.96.0.8', { ports: [{ port: 80, protocol: 'SCTP' }] }),
    service('local', '10.96.0.9', { internalTrafficPolicy: 'Local' }),
  ];
  assert.deepEqual(build(services).ports, []);
});

test('Service ranges come from ServiceCIDR objects, or are inferred from cluster IPs if there are none', () => {
  const services = [service('a', '10.96.0.1'), service('b', '10.96.9.1')];
  const declared = {
    metadata: { name: 'kubernetes' },
    spec: { cidrs: ['10.96.0.0/12', 'fd00::/112'] },
  };
  assert.deepEqual(build(services, [], [declared]).ranges, ['10.96.0.0/12']);
  assert.deepEqual(build(services).ranges, ['10.96.0.0/20']);
});

test('a Service with thousands of ports is truncated and does not crowd out other Services', () => {
  const ports = Array.from({ length: 10_000 }, (_, n) => ({ name: `p${n}`, port: n + 1 }));
  const pods = Array.from({ length: 1_000 }, (_, n) => [`10.32.${n >> 8}.${n & 255}`, true]);
  // Both cluster IPs belong to the same record, and the tenant's namespace sorts first.
  const huge = {
    metadata: { name: 'web', namespace: 'aaa' },
    spec: { clusterIPs: ['10.96.0.39'], ports },
  };
  const { omitted, ...table } = build(
    [huge, service('web', '10.96.0.7')],
    [{ ...slice('aaa', Object.fromEntries(pods)), ports }, slice('shop', { '10.32.9.9': true })],
  );
  assert.ok(table.ports.length < 1_200);
  assert.equal(table.ports.length + omitted, ports.length + 1);
  assert.equal(table.ports[0]?.address, '10.96.0.7');
  assert.match(encodeServiceRecords(table).texts.join(), /"10\.96\.0\.7"/);
});
