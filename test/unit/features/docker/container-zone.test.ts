/** Tests which workloads a name denotes for one container. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { LocalDnsZone } from '../../../../dns/local-zone.js';
import { DnsNameRegistry } from '../../../../dns/name-registry.js';
import { parseAddressRecord } from '../../../../dns/record-data.js';
import { ContainerZone } from '../../../../features/docker/resolver/container-zone.js';
import { parseCidr, parseIp } from '../../../../lib/core/ip.js';
import type { PeerName } from '../../../../lib/core/peer-name.js';

const domain = 'weave.local.';
const idOf = (digit: number): string => `${digit}`.repeat(64);

/** @param records Each is a name without the domain, a container's digit and an address. */
function createZone(
  project: string | null,
  records: readonly (readonly [string, number, string])[],
  unhealthy: readonly number[] = [],
) {
  const names = new DnsNameRegistry(
    { localPeer: 1 as PeerName, domain },
    {
      clock: { nowMs: () => 0, wallMs: () => 0 },
      guard: null,
      isKnownPeer: () => true,
      warn: () => {},
    },
  );
  for (const [name, digit, address] of records)
    names.register(`${name}.${domain}`, idOf(digit), parseAddressRecord(address));
  const zone = new ContainerZone({
    domain,
    table: names.table,
    selectReplicas: (entries) =>
      entries.filter(({ containerId }) => !unhealthy.map(idOf).includes(containerId)),
    createZone: (selectReplicas) =>
      new LocalDnsZone(
        { domain, ttlSeconds: 1 },
        { nameTable: names.table, overlayNetworks: () => [], selectReplicas },
      ),
    findProject: (address) =>
      records
        .find((record) => record[2] === address)?.[0]
        .split('.')
        .at(-1) ?? null,
  });
  const cidrs = [parseCidr('10.40.1.1/24')];
  const networks = new Map(['weave', 'shop_default'].map((name) => [name, cidrs]));
  zone.client = { id: idOf(1), project, cidrs, networks };
  const resolve = (name: string): string => {
    const result = zone.resolve(name, 'A');
    return result.kind === 'forward' ? 'forward' : result.records.map(({ data }) => data).join(' ');
  };
  return { zone, resolve };
}

test("a short name never leaves the client's project, and outside projects it never enters one", () => {
  const records = [
    ['db.shop', 2, '10.40.1.2'],
    ['db.blog', 3, '10.40.1.3'],
    ['db', 4, '10.40.1.4'],
    ['cache.shop', 5, '10.40.1.5'],
  ] as const;
  const answers = ['shop', 'blog', 'wiki', null].map((project) =>
    createZone(project, records).resolve('db.'),
  );
  assert.deepEqual(answers, ['10.40.1.2', '10.40.1.3', 'forward', '10.40.1.4']);
  assert.equal(createZone(null, records).resolve('cache.'), 'forward');
  assert.equal(createZone(null, records).resolve('db.shop.'), 'forward');
  assert.equal(createZone('blog', records).resolve('db.shop.weave.local.'), '10.40.1.2');
});

test('a service is answered with its address on the network that it shares with the client', () => {
  const { resolve } = createZone('shop', [
    ['app.shop', 2, '10.40.1.2'],
    ['app.shop', 2, '10.40.2.2'],
    ['db.shop', 3, '10.40.2.3'],
  ]);
  assert.equal(resolve('app.'), '10.40.1.2');
  assert.equal(resolve('app.shop.weave.local.'), '10.40.1.2');
  assert.equal(resolve('app.shop_default.'), '10.40.1.2');
  assert.equal(resolve('db.'), 'forward');
});

test('NAME.NETWORK resolves to the addresses on that network, and only within the project', () => {
  const { zone, resolve } = createZone('shop', [
    ['app.shop', 2, '10.40.1.2'],
    ['app.shop', 2, '10.40.2.2'],
    ['db.shop', 3, '10.40.2.3'],
    ['db.blog', 4, '10.40.1.4'],
  ]);
  const [front, back] = [parseCidr('10.40.1.1/24'), parseCidr('10.40.2.1/24')];
  const networks = new Map([
    ['shared', [front]],
    ['shop_back', [back]],
  ]);
  zone.client = { ...zone.client, cidrs: [front, back], networks };
  assert.deepEqual(['app.shared.', 'app.shop_back.', 'db.shared.', 'db.other.'].map(resolve), [
    '10.40.1.2',
    '10.40.2.2',
    'forward',
    'forward',
  ]);
  assert.ok(zone.isOutsideProject('db.shared.', parseIp('10.40.1.4')));
});

test('only a replica that is not healthy sees the other unhealthy replicas of its service', () => {
  const records = [1, 2, 3].map((digit) => ['etcd.shop', digit, `10.40.1.${digit}`] as const);
  assert.equal(createZone('shop', records, [3]).resolve('etcd.'), '10.40.1.1 10.40.1.2');
  assert.equal(
    createZone('shop', records, [1, 3]).resolve('etcd.'),
    '10.40.1.1 10.40.1.2 10.40.1.3',
  );
  const { zone, resolve } = createZone('shop', records, [1, 3]);
  zone.client = { ...zone.client, isOneOff: true };
  assert.equal(resolve('etcd.'), '10.40.1.2');
});

test("a public name may point to another project's container, but that container's alias may not", () => {
  const { zone } = createZone('shop', [['mail.internal.blog', 2, '10.40.1.2']]);
  const isRefused = (name: string): boolean => zone.isOutsideProject(name, parseIp('10.40.1.2'));
  assert.deepEqual(['mail.', 'mail.internal.', 'example.com.'].map(isRefused), [true, true, false]);
  assert.ok(isRefused('mail.internal.weave.'));
});
