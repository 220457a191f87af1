/** Tests which published Service table a host uses, and which Service ranges it installs. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { encodeUtf8 } from '../../../../core/bytes.js';
import { parseCidr, parseIp } from '../../../../core/ip.js';
import type { PeerName } from '../../../../core/peer-name.js';
import { formatProblem } from '../../../../core/problem.js';
import { ServiceDirectory } from '../../../../gateway/cluster-services/service-directory.js';
import {
  decodeServiceRecord,
  encodeServiceRecords,
  type SavedServices,
  type ServicePort,
  type ServiceTable,
  savedServicesSchema,
} from '../../../../gateway/cluster-services/service-record.js';
import {
  planServiceRange,
  type ServiceRangeHost,
} from '../../../../gateway/lan/service-range-plan.js';
import {
  MAX_RECORD_CONTENT_BYTES,
  type RecordSubscriber,
  type SignedRecord,
} from '../../../../mesh/records/signed-record.js';

const RANGE = '10.96.0.0/16';
const WORKER = 1;
const EMPTY: ServiceTable = {
  ranges: [RANGE],
  domain: 'cluster.local',
  nameServers: [],
  isStale: false,
  ports: [],
};

const servicePort = (address: string, pods: readonly string[]): ServicePort => ({
  address: parseIp(address),
  protocol: 'TCP',
  port: 80,
  hasAffinity: false,
  endpoints: pods.map((pod) => [parseIp(pod), 8080]),
});

function createFixture(clusterServices: SavedServices | null = null) {
  const store = {
    state: { clusterServices },
    update: (change: object) => void Object.assign(store.state, change),
    flush: async () => {},
    saveError: null,
  };
  const down = new Set<number>();
  const left = new Set<number>();
  const workers = new Set([WORKER]);
  const clock = { nowMs: 0 };
  let subscriber: RecordSubscriber<unknown>;
  const directory = new ServiceDirectory({
    records: {
      subscribe: (_, given) => {
        subscriber = given as RecordSubscriber<unknown>;
      },
    },
    store,
    allocationRange: parseCidr('10.32.0.0/12'),
    isTrusted: (peer) => !workers.has(peer),
    nowMs: () => clock.nowMs,
    canReach: (peer) => !down.has(peer),
    hasLeft: (peer) => left.has(peer),
  });
  const publish = (host: number, table: Partial<ServiceTable>, recordCount?: number): void => {
    const texts = encodeServiceRecords({ ...EMPTY, ...table }).texts.slice(0, recordCount);
    const records = texts.map((text, number) =>
      subscriber.decode(encodeUtf8(text), { number } as SignedRecord),
    );
    subscriber.onRecords(host as PeerName, records);
  };
  const deliver = (host: number, records: readonly object[]): void =>
    subscriber.onRecords(host as PeerName, records);
  return { directory, store, down, left, workers, clock, publish, deliver };
}

test('Kubernetes Services and DNS domains are ignored if a non-admin host publishes them', () => {
  const { directory, publish } = createFixture();
  publish(WORKER, { domain: 'example.com' });
  assert.equal(directory.select(), null);
  assert.equal(directory.clusterDns, null);
  publish(2, {});
  assert.deepEqual(directory.select(), EMPTY);
  assert.deepEqual(directory.clusterDns, {
    domains: ['svc.cluster.local.', 'pod.cluster.local.'],
    servers: [],
  });
});

test('a Kubernetes Service table is not used until all of its records have arrived', () => {
  const { directory, publish } = createFixture();
  publish(2, {}, 5);
  assert.equal(directory.select(), null);
});

test('Service endpoints and cluster DNS servers outside the overlay are ignored', () => {
  const { directory, publish } = createFixture();
  const addresses = ['127.0.0.1', '10.32.0.5', '192.168.1.1'];
  publish(2, { ports: [servicePort('10.96.0.7', addresses)], nameServers: addresses.map(parseIp) });
  assert.deepEqual(directory.select()?.ports, [servicePort('10.96.0.7', ['10.32.0.5'])]);
  assert.deepEqual(directory.clusterDns?.servers, ['10.32.0.5']);
});

test('a host prefers an up-to-date Service table, and keeps its cached table until the node that sent it leaves the network', () => {
  const { directory, down, left, publish } = createFixture();
  publish(2, { domain: 'two', isStale: true });
  publish(3, { domain: 'three' });
  assert.equal(directory.select()?.domain, 'three');
  down.add(3);
  assert.equal(directory.select()?.domain, 'two');
  down.add(2);
  assert.equal(directory.select()?.domain, 'two');
  left.add(2);
  assert.equal(directory.select(), null);
});

test('Service ranges and cluster DNS settings persist across restarts until the node that sent them leaves the network', () => {
  const first = createFixture();
  first.publish(2, { nameServers: [parseIp('10.32.0.5')], ports: [servicePort('10.96.0.7', [])] });
  first.directory.select();
  const saved = savedServicesSchema.parse(first.store.state.clusterServices);
  const { directory, store, left } = createFixture(saved);
  assert.deepEqual(directory.clusterDns, first.directory.clusterDns);
  assert.deepEqual([directory.select()?.ranges, directory.select()?.ports], [[RANGE], null]);
  left.add(2);
  assert.deepEqual([directory.select(), store.state.clusterServices], [null, null]);
  const untrusted = createFixture({ ...saved, publisher: '00:00:00:00:00:01' });
  assert.equal(untrusted.directory.select(), null);
});

test('a Service table outlasts each brief demotion of its publisher, but not a lasting one', () => {
  const { directory, store, workers, clock, publish } = createFixture();
  publish(2, {});
  for (const expected of [EMPTY, EMPTY, null]) {
    workers.delete(2);
    directory.select();
    workers.add(2);
    directory.select();
    clock.nowMs += expected === null ? 60_000 : 40_000;
    assert.deepEqual(directory.select(), expected);
  }
  assert.deepEqual([directory.clusterDns, store.state.clusterServices], [null, null]);
});

test('Service records from a non-admin host are ignored without being read', () => {
  const { directory, deliver } = createFixture();
  const record = {
    get summary(): never {
      return assert.fail('the record was read');
    },
  };
  deliver(WORKER, [record]);
  assert.equal(directory.select(), null);
});

test('a Service record that could inject nftables commands is rejected', () => {
  const port = { ...servicePort('10.96.0.7', []), protocol: 'TCP; flush ruleset' };
  assert.throws(
    () => decodeServiceRecord(encodeUtf8(JSON.stringify([port])), { number: 1 }),
    /malformed/,
  );
});

test('the Service encoder reports how many ports it omitted because of the record size limit', () => {
  const ports = Array.from({ length: 15_000 }, (_, n) =>
    servicePort(`10.96.${n >> 8}.${n & 255}`, ['10.32.0.5']),
  );
  const { texts, omitted } = encodeServiceRecords({ ...EMPTY, ports });
  assert.ok(texts.every((text) => text.length <= MAX_RECORD_CONTENT_BYTES));
  assert.ok(omitted > 0);
  assert.equal(texts.slice(1).flatMap((text) => JSON.parse(text)).length + omitted, ports.length);
});

const HOST: ServiceRangeHost = {
  networks: [parseCidr('0.0.0.0/1')],
  choices: {},
  hasOverlayAddress: true,
};
const REFUSALS: Readonly<Record<string, [string, Partial<ServiceRangeHost>, RegExp]>> = {
  'contains a local network': [
    RANGE,
    { networks: [parseCidr('10.96.7.0/24')] },
    /overlaps 10\.96\.7\.0/,
  ],
  'is inside a local network': [
    RANGE,
    { networks: [parseCidr('10.0.0.0/8')] },
    /overlaps 10\.0\.0\.0/,
  ],
  'is public': ['203.0.113.0/24', {}, /weave route accept 203\.0\.113\.0\/24/],
  'would replace the default route': ['0.0.0.0/0', {}, /cannot route/],
};
for (const [condition, [range, host, expected]] of Object.entries(REFUSALS)) {
  test(`a host warns about, and does not route, a Service range that ${condition}`, () => {
    const { installedRange, warning } = planServiceRange(range, { ...HOST, ...host });
    assert.equal(installedRange, null);
    assert.match(warning ? formatProblem(warning) : '', expected);
  });
}

test('a host routes a private Service range unless the operator has declined it', () => {
  assert.deepEqual(planServiceRange(RANGE, HOST).installedRange, parseCidr(RANGE));
  const { installedRange, warning } = planServiceRange(RANGE, {
    ...HOST,
    choices: { [RANGE]: 'decline' },
  });
  assert.deepEqual([installedRange, warning], [null, null]);
});
