/** Tests which workloads a name denotes for one container. The Docker chaos test has the oracle. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { LocalDnsZone } from '../../../../dns/local-zone.ts';
import { DnsNameRegistry } from '../../../../dns/name-registry.ts';
import { parseAddressRecord, toReverseLookupName } from '../../../../dns/record-data.ts';
import { NetworkDirectory } from '../../../../features/docker/network-directory.ts';
import { ContainerZone } from '../../../../features/docker/resolver/container-zone.ts';
import { parseCidr, parseIp } from '../../../../lib/core/ip.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import { fake } from '../../../support/context.ts';

const domain = 'weave.local.';
const [localPeer, worker] = [1, 2] as [PeerName, PeerName];
/** A container's ID repeats the last digit of its addresses. The client is container 1. */
const idOf = (address: string): string => address.slice(-1).repeat(64);
const SUBNETS = {
  weave: '10.32.0.0/12',
  shop: '10.48.1.0/24',
  Proxy: '10.48.2.0/24',
  lab: '10.40.0.0/16',
  mail: '172.22.1.0/24',
};
type Network = keyof typeof SUBNETS;

/** Only `mail` has IPv6. Its container 9 is on a host that gave it another subnet. */
const toIpv6 = (network: Network, digit: string) =>
  network === 'mail' ? parseCidr(`${digit === '9' ? 'fd09' : 'fd4d'}::${digit}/64`) : undefined;

interface World {
  /** Each is a network, an address and names. */
  readonly containers: readonly (readonly [Network, string, ...string[]])[];
  /** Each is a name without the domain, an address and the workload's ID. */
  readonly records?: readonly (readonly [string, string, string?])[];
  /** The records of a worker without grants. Each is a name without the domain and an address. */
  readonly workerRecords?: readonly (readonly [string, string])[];
  readonly unhealthy?: readonly string[];
  readonly stopped?: string;
  readonly links?: readonly (readonly [string, string])[];
  readonly isOneOff?: boolean;
}

function createResolver(joined: readonly Network[], world: World) {
  const { containers, records = [], unhealthy = [], links = [], isOneOff = false } = world;
  const clock = { nowMs: () => 0, wallMs: () => 0 };
  const names = new DnsNameRegistry(
    { localPeer, domain },
    { clock, guard: null, isKnownPeer: () => true, warn: () => {} },
  );
  for (const [name, address, id = idOf(address)] of records)
    names.register(`${name}.${domain}`, id, parseAddressRecord(address));
  names.table.merge(
    (world.workerRecords ?? []).map(([name, data]) => ({
      ...{ hostname: `${name}.${domain}`, type: 'A', data, origin: worker },
      ...{ containerId: idOf(data), version: 1, tombstone: 0 },
    })),
  );
  const directory = new NetworkDirectory({
    localPeer,
    records: { subscribe: () => {}, publish: () => {}, recordsFrom: () => [] },
    listOwnEntries: () =>
      containers.map(([network, address, ...names]) => ({
        network,
        kind: network === 'weave' ? 'open' : 'explicit',
        subnet: parseCidr(SUBNETS[network]),
        address: parseIp(address),
        ipv6: toIpv6(network, address.slice(-1)),
        containerId: idOf(address),
        names,
      })),
    isGranted: (host) => host !== worker,
    isProtectedName: () => false,
    listDnsNames: () => [],
  });
  const zone = new ContainerZone(
    fake({
      domain,
      table: names.table,
      server: {
        ttlSeconds: 1,
        selectReplicas: (entries) => entries.filter(({ data }) => !unhealthy.includes(data)),
        createZone: (selectReplicas) =>
          new LocalDnsZone(
            { domain, ttlSeconds: 1 },
            { nameTable: names.table, overlayNetworks: () => [], selectReplicas },
          ),
      },
    }),
    directory,
    fake({
      find: (_origin, id) => (id === idOf(world.stopped ?? '') ? { health: 'stopped' } : {}),
    }),
  );
  const networks = joined.map((name, index) => ({
    name,
    isOpen: name === 'weave',
    cidr: parseCidr(SUBNETS[name]),
    ipv6: toIpv6(name, '1'),
    links: index === joined.length - 1 ? links : [],
  }));
  zone.client = { id: idOf('1'), isOneOff, networks };
  return (name: string, type = 'A'): string => {
    const result = zone.resolve(name, type);
    return result.kind === 'forward' ? 'forward' : result.records.map(({ data }) => data).join(' ');
  };
}

test('AAAA records name the same replicas as A records, within the subnet of the client', () => {
  const world: World = {
    containers: ['2', '3', '9'].map((digit) => ['mail', `172.22.1.${digit}`, `mx${digit}`, 'mx']),
    unhealthy: ['172.22.1.3'],
  };
  const reverse = toReverseLookupName('fd4d::2');
  const resolve = createResolver(['mail'], world);
  assert.equal(resolve('mx.'), '172.22.1.2 172.22.1.9');
  assert.equal(resolve('mx.', 'AAAA'), 'fd4d::2');
  assert.equal(resolve(reverse, 'PTR'), 'mx2.mail.');
  const outsider = createResolver(['shop'], world);
  assert.deepEqual([outsider('mx.', 'AAAA'), outsider(reverse, 'PTR')], ['forward', 'forward']);
});

const TWO_NETWORKS: World = {
  containers: [
    ['shop', '10.48.1.2', 'shop-db-1', 'db'],
    ['Proxy', '10.48.2.3', 'blog-db-1', 'db', 'example.com'],
  ],
};

test("a name resolves on the first of the client's networks that has it, and on no other network", () => {
  const resolve = createResolver(['Proxy', 'shop'], TWO_NETWORKS);
  assert.deepEqual(
    ['db.', 'db.shop.', 'db.proxy.', 'shop-db-1.', 'example.com.', 'db.lab.'].map((n) =>
      resolve(n),
    ),
    ['10.48.2.3', '10.48.1.2', '10.48.2.3', '10.48.1.2', '10.48.2.3', 'forward'],
  );
  assert.equal(resolve('db.', 'AAAA'), '');
  assert.equal(createResolver(['shop'], TWO_NETWORKS)('blog-db-1.'), 'forward');
  assert.equal(
    createResolver(['shop'], { ...TWO_NETWORKS, stopped: '10.48.1.2' })('db.'),
    'forward',
  );
});

test('a worker without the grant cannot add a name to a closed network', () => {
  const workerRecords = [
    ['db', '10.48.1.9'],
    ['cache', '10.48.1.9'],
    ['web', '10.32.0.9'],
  ] as const;
  const resolve = createResolver(['shop', 'weave'], { ...TWO_NETWORKS, workerRecords });
  assert.deepEqual(
    ['db.', 'cache.', 'web.'].map((name) => resolve(name)),
    ['10.48.1.2', 'forward', '10.32.0.9'],
  );
});

test('a link comes before the names on earlier networks', () => {
  const resolve = createResolver(['Proxy', 'shop'], {
    ...TWO_NETWORKS,
    links: [['db', 'shop-db-1']],
  });
  assert.equal(resolve('db.'), '10.48.1.2');
});

test('a reverse lookup finds only the containers on a shared network', () => {
  const resolve = createResolver(['shop'], {
    containers: [...TWO_NETWORKS.containers, ['weave', '10.32.0.4', 'web']],
    records: [
      ['db.blog', '10.48.2.3'],
      ['web', '10.32.0.4'],
    ],
  });
  assert.equal(resolve('4.0.32.10.in-addr.arpa.', 'PTR'), 'forward');
  assert.equal(resolve('2.1.48.10.in-addr.arpa.', 'PTR'), 'shop-db-1.shop.');
  assert.equal(resolve('3.2.48.10.in-addr.arpa.', 'PTR'), 'forward');
});

test("a name includes the other workloads in the network's subnet, but no closed network inside it", () => {
  const world: World = {
    containers: [
      ['weave', '10.32.0.2', 'db'],
      ['lab', '10.40.0.3', 'db'],
    ],
    records: [
      ['db', '10.40.0.3'],
      ['db', '10.32.0.4', 'netns'],
      ['nas', '192.168.1.5', 'weave:extern'],
    ],
  };
  const answers = (network: Network) =>
    ['db.', 'nas.'].map((n) => createResolver([network], world)(n));
  assert.deepEqual(answers('weave'), ['10.32.0.2 10.32.0.4', '192.168.1.5']);
  assert.deepEqual(answers('shop'), ['forward', 'forward']);
  assert.equal(answers('lab')[0], '10.40.0.3');
});

test('a full name is answered with the address on the network that it shares with the client', () => {
  const records = [
    ['app.shop', '10.48.1.2'],
    ['app.shop', '10.48.2.2'],
  ] as const;
  assert.equal(
    createResolver(['shop'], { containers: [], records })(`app.shop.${domain}`),
    '10.48.1.2',
  );
});

test('only a replica that is not healthy sees the other unhealthy replicas of its service', () => {
  const all = ['10.48.1.1', '10.48.1.2', '10.48.1.3'];
  const containers = all.map((address) => ['shop', address, 'etcd'] as const);
  const resolve = (unhealthy: string[], isOneOff = false): string =>
    createResolver(['shop'], { containers, unhealthy, isOneOff })('etcd.');
  assert.equal(resolve(['10.48.1.3']), '10.48.1.1 10.48.1.2');
  assert.equal(resolve(['10.48.1.1', '10.48.1.3']), all.join(' '));
  assert.equal(resolve(['10.48.1.1', '10.48.1.3'], true), '10.48.1.2');
});
