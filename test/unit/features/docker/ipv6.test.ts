/** Tests the addresses, records, gateway and published ports of Docker networks with IPv6. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { DockerNetwork } from '../../../../features/docker/engine-client.ts';
import { DualStackGateway } from '../../../../features/docker/ipv6/dual-stack-gateway.ts';
import {
  assertUsablePools,
  chooseIpv6Address,
  createIpv6Pool,
} from '../../../../features/docker/ipv6/ipv6-pools.ts';
import {
  buildProxyRules,
  toPublishedPorts,
} from '../../../../features/docker/ipv6/published-ports.ts';
import { DockerLeases } from '../../../../features/docker/leases.ts';
import { findConflicts } from '../../../../features/docker/network-conflicts.ts';
import { NetworkDirectory } from '../../../../features/docker/network-directory.ts';
import {
  encodeIpv6Record,
  encodeNetworkEntries,
  IPV6_RECORD_NUMBER,
  type NetworkEntry,
} from '../../../../features/docker/network-entry.ts';
import { parseNetworkOptions } from '../../../../features/docker/network-manager.ts';
import { formatCidr, networkOf, parseCidr, parseIp } from '../../../../lib/core/ip.ts';
import { Ipv4ToIpv6Mapping } from '../../../../lib/core/ipv6-mapping.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import { dockerContext } from './config-rig.ts';

const OVERLAY = parseCidr('fdff::/96');
const [HOME, WORKER] = [1, 2] as [PeerName, PeerName];

/** Leases an address on a new network. Then another network leases one, and a container stops. */
function createNetwork(ipv4: string, subnet: string, range = '') {
  let nowMs = 0;
  const leases = new DockerLeases([], { nowMs: () => nowMs++, wallMs: () => 0 }, () => {});
  const context = dockerContext({
    leases,
    ipam: { defaultSubnet: parseCidr('10.32.0.0/12') },
    hostDeps: { ipv6Mapping: new Ipv4ToIpv6Mapping(OVERLAY) },
    networks: { list: () => [['id', settings]] },
  });
  const pool = createIpv6Pool(context, subnet, range);
  const pools = [formatCidr(networkOf(parseCidr(ipv4))), pool.subnet];
  const settings = parseNetworkOptions(
    {},
    pools.map((Subnet) => ({ Subnet })),
  );
  assertUsablePools(context, pools);
  const stopping = { ...parseCidr(ipv4), address: parseIp('172.22.1.99') };
  for (const cidr of [stopping, parseCidr(ipv4), parseCidr('192.168.7.7/24')]) leases.use(cidr);
  leases.update(stopping.address, { endpoint: null });
  return (fixed = '') => formatCidr(chooseIpv6Address(context, pool.id, fixed));
}

test("an IPv6 address ends with as much of the container's IPv4 address as fits", () => {
  for (const [subnet, range, expected] of [
    ['fd4d::/64', '', 'fd4d::ac16:181/64'],
    ['fd4d::/64', 'fd4d::1:0:0:0/80', 'fd4d::1:0:ac16:181/64'],
    ['fd4d::7000/116', '', 'fd4d::7181/116'],
    ['fd4d::/120', '', 'fd4d::81/120'],
    ['', '', 'fdff::ac16:181/120'],
  ] as const)
    assert.equal(createNetwork('172.22.1.129/24', subnet, range)(), expected);
});

test('a fixed IPv6 address must be in the subnet', () => {
  const request = createNetwork('172.22.1.129/24', 'fd4d::/64');
  assert.equal(request('fd4d:0::2A'), 'fd4d::2a/64');
  assert.throws(() => request('fd4e::2a'), /outside/);
});

test('a network is refused if its IPv6 addresses could repeat, or belong to others', () => {
  for (const [ipv4, subnet, range, reason] of [
    ['172.22.1.2/23', 'fd4d::/120', '', /make it a \/119/],
    ['172.22.1.2/24', 'fd4d::/64', 'fd4d::/124', /too small/],
    ['172.22.1.2/24', 'fdff::/64', '', /overlaps the overlay's/],
    ['172.22.1.2/24', 'fe80::/64', '', /not for unicast/],
    ['10.32.0.2/12', 'fd4d::/64', '', /default subnet/],
    ['fd4e::2/64', 'fd4d::/64', '', /needs IPv4/],
  ] as const)
    assert.throws(() => createNetwork(ipv4, subnet, range), reason);
});

const entry = (network: string, ipv4: string, ipv6: string): NetworkEntry => ({
  network,
  kind: 'explicit',
  subnet: networkOf(parseCidr(ipv4)),
  address: parseCidr(ipv4).address,
  ipv6: parseCidr(ipv6),
  containerId: 'c',
  names: ['db'],
});

/** Returns a directory with the network `mail`, which has received a worker's container. */
function receive(remote: NetworkEntry, isGranted = true): NetworkDirectory {
  const header = { origin: WORKER, recordType: 132, version: 1, signature: null };
  const records = [
    { ...header, number: IPV6_RECORD_NUMBER, content: encodeIpv6Record([remote]) },
    { ...header, number: 0, content: encodeNetworkEntries([remote])[0] as Uint8Array },
  ];
  return new NetworkDirectory({
    localPeer: HOME,
    derivedRange: OVERLAY,
    records: {
      subscribe: (_type, { decode, onRecords }) =>
        onRecords(
          WORKER,
          records.map((record) => decode(record.content, record)),
        ),
      publish: () => {},
      recordsFrom: () => [],
    },
    listOwnEntries: () => [entry('mail', '172.22.1.1/24', 'fd4d::1/64')],
    isGranted: (host) => host === HOME || isGranted,
    isProtectedName: () => false,
    listDnsNames: () => [],
  });
}

test("a granted host claims its network's IPv6 subnet, but not the overlay's or a link-local one", () => {
  const claimed = (ipv6: string, isGranted = true) =>
    receive(entry('shop', '172.23.1.2/24', ipv6), isGranted)
      .claims.filter(({ origin }) => origin === WORKER)
      .map(({ subnet }) => formatCidr(subnet));
  assert.deepEqual(claimed('fd05::2/64'), ['172.23.1.0/24', 'fd05::/64']);
  assert.deepEqual(claimed('fd05::2/64', false), []);
  for (const ipv6 of ['fdff::ac17:102/120', 'fd00::2/8', 'fe80::2/64', 'fd05::2/0'])
    assert.deepEqual(claimed(ipv6), ['172.23.1.0/24'], ipv6);
});

test('IPv6 subnets conflict with each other, and not with IPv4 subnets', () => {
  const conflicts = (...remote: Parameters<typeof entry>) =>
    findConflicts(receive(entry(...remote)).claims, HOME, () => true).map(({ kind }) => kind);
  assert.deepEqual(conflicts('mail', '172.22.1.2/24', 'fd4d::2/64'), []);
  assert.deepEqual(conflicts('mail', '172.22.1.2/24', 'fd05::2/64'), ['split']);
  assert.deepEqual(conflicts('blog', '172.23.1.2/24', 'fd4d::2/64'), ['blocked']);
});

test('the gateway gets IPv6 unless a container uses it', async () => {
  const prepare = async (found: Partial<DockerNetwork> | null): Promise<boolean> => {
    let isReplaced = false;
    await new DualStackGateway(
      dockerContext({
        hostDeps: { ip: { link: () => null }, netns: { host: {} } },
        engines: {
          responsiveSockets: async () => ['x'],
          network: async () => (isReplaced ? { EnableIPv6: true } : found),
          replaceGateway: async () => {
            isReplaced = true;
          },
          listContainers: async () => ['web', 'idle'].map((name) => ({ id: name, name })),
        },
      }),
    ).prepare();
    return isReplaced;
  };
  const ipv4 = { EnableIPv6: false, IPAM: { Config: [{ Subnet: '172.18.0.0/16' }] } };
  const Containers = { web: { Name: 'gateway_1', EndpointID: '1' } };
  assert.equal(await prepare(null), true);
  assert.equal(await prepare(ipv4), true);
  assert.equal(await prepare({ EnableIPv6: true, Containers }), false);
  await assert.rejects(
    prepare({ ...ipv4, Containers }),
    /docker stop web && .* --ipv6 --subnet=172\.18\.0\.0\/16 .* && docker start web$/,
  );
});

test('only the ports that IPv6 clients reach are kept from docker-proxy', () => {
  const ports = toPublishedPorts([
    ...[27, 25, 26, 25, 0].map((port) => ({ protocol: 'tcp', address: '', port })),
    ...['0.0.0.0', '::1', '2001:db8::1'].map((address) => ({ protocol: 'udp', address, port: 53 })),
  ]);
  const udp = 'ip6 daddr 2001:db8::1 iifname != { "lo", "gw" } udp dport 53 reject';
  assert.deepEqual(buildProxyRules(ports, 'gw', true), [
    'ip6 version 6 iifname != { "lo", "gw" } tcp dport 25-27 reject with tcp reset',
    udp,
  ]);
  assert.deepEqual(buildProxyRules(ports, 'gw', false), [
    'ip6 version 6 tcp dport 25-27 reject with tcp reset',
    udp,
  ]);
});
