/** Tests which of the addresses found on the host at startup are claimed for its workloads. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { IpamSnapshot } from '../../../../ipam/allocator-types.ts';
import { formatCidr, parseCidr, parseIp } from '../../../../lib/core/ip.ts';
import { Ipv4ToIpv6Mapping } from '../../../../lib/core/ipv6-mapping.ts';
import type { Mac } from '../../../../lib/core/mac.ts';
import { formatIpv4, fromNumericIpv4Cidr, toIpv4Cidr } from '../../../../lib/core/numeric-ipv4.ts';
import {
  findConfiguredAddresses,
  findExistingAllocations,
  getStoredAddressOwners,
  type HostAddressInspector,
} from '../../../../workloads/addresses/addresses-in-use.ts';
import { fake } from '../../../support/context.ts';

type Workload = readonly [ident: string, portName: string, cidrs: readonly string[]];

/** Creates a fake host. `pods` lists the addresses that port security allows on each pod's port. */
function host(
  workloads: readonly Workload[],
  pods: Readonly<Record<string, readonly string[]>> = {},
): HostAddressInspector {
  return {
    bridgeState: () => Promise.resolve({ mac: 2 as Mac, mtu: 1376, cidrs: ['10.32.0.1/12'] }),
    attachments: () =>
      Promise.resolve(
        workloads.map(([ident, portName, cidrs]) => ({
          ident,
          portName,
          cidrs,
          target: ident,
          netnsPath: `/run/netns/${ident}`,
          interfaceName: 'eth0',
          mac: '02:00:00:00:00:01',
          mtuBytes: 1376,
          isUp: true,
        })),
      ),
    portSecurity: {
      addressesByPort: () =>
        new Map(Object.entries(pods).map(([port, own]) => [port, own.map(parseIp)])),
    },
  };
}

const filedAs = (holders: Readonly<Record<string, string>>) =>
  new Map(
    Object.entries(holders).map(([address, ident]) => [
      parseIp(address),
      { ident, watched: false },
    ]),
  );

const ipv6Mapping = new Ipv4ToIpv6Mapping(parseCidr('fd00:1:2::/96'));

async function claimed(
  found: HostAddressInspector,
  filed: Parameters<typeof findExistingAllocations>[1],
): Promise<string[]> {
  const { claims } = await findExistingAllocations(found, filed, ipv6Mapping);
  return claims
    .slice(1)
    .map(({ ident, cidr }) => `${ident} ${formatCidr(fromNumericIpv4Cidr(cidr))}`);
}

test('addresses that a pod assigned to itself are not reserved in IPAM at startup', async () => {
  const taken = Array.from({ length: 5000 }, (_, i) => `10.33.${i >> 8}.${i & 255}/12`);
  const greedy = ['cni-1', 'vethwepl1', ['10.32.0.7/12', '10.32.0.8/12', ...taken]] as const;
  const pods = { vethwepl1: ['10.32.0.7'] };
  const filed = filedAs({ '10.32.0.7': 'cni:weave:1:eth0' });
  assert.deepEqual(await claimed(host([greedy], pods), filed), ['cni:weave:1:eth0 10.32.0.7/12']);
  // The same applies if the stored allocations were lost.
  assert.deepEqual(await claimed(host([greedy], pods), new Map()), ['cni-1 10.32.0.7/12']);
});

test("rebuilding IPAM state does not move an address allocated by Docker's IPAM driver to the container ID", async () => {
  const found = host([['c1', 'vethwepg1', ['10.32.0.7/12']]]);
  const { claims } = await findExistingAllocations(
    found,
    getStoredAddressOwners(null, [{ cidr: '10.32.0.7/12' }]),
    ipv6Mapping,
  );
  const leased = {
    ident: '10.32.0.7',
    cidr: toIpv4Cidr(parseCidr('10.32.0.7/12')),
    watched: false,
  };
  assert.deepEqual(claims.slice(1), [leased]);
  const owned = [{ ident: 'c1', watched: true, cidrs: [[leased.cidr.address, 12]] }];
  const filed = getStoredAddressOwners(fake<IpamSnapshot>({ owned }), [{ cidr: '10.32.0.7/12' }]);
  assert.equal(
    filed.get(formatIpv4(leased.cidr.address))?.ident,
    'c1',
    "the allocator's owner takes precedence",
  );
});

test('IPAM reserves only a limited number of the addresses that a non-Kubernetes workload assigns to itself', async () => {
  const many = Array.from({ length: 5000 }, (_, i) => `10.33.${i >> 8}.${i & 255}/12`);
  const filed = filedAs({ '10.32.0.9': 'c1' });
  const found = await claimed(host([['c1', 'vethwepl1', [...many, '10.32.0.9/12']]]), filed);
  assert.equal(found.length, 256 + 1);
  assert.equal(found.at(-1), 'c1 10.32.0.9/12');
});

test('an address stays allocated to its original workload when another workload configures the same address', async () => {
  const workloads: Workload[] = [
    ['c1', 'vethwepl1', ['10.32.0.7/12']],
    ['c2', 'vethwepl2', ['10.32.0.8/12', '10.32.0.7/12']],
  ];
  const filed = filedAs({ '10.32.0.7': 'c1', '10.32.0.8': 'c2' });
  const { claims, ports } = await findExistingAllocations(host(workloads), filed, ipv6Mapping);
  assert.equal(claims.length, 3);
  // Each workload keeps its own port. Otherwise c1 would be treated as gone when c2 exits.
  assert.deepEqual(
    [...ports],
    [
      ['c1', 'vethwepl1'],
      ['c2', 'vethwepl2'],
    ],
  );
  assert.equal(
    formatCidr(fromNumericIpv4Cidr(claims[1]?.cidr ?? toIpv4Cidr(parseCidr('0.0.0.0/0')))),
    '10.32.0.7/12',
  );
});

test('an IPv4 address and its derived IPv6 address are reserved in IPAM as one IPv4 address', async () => {
  const both = ['10.32.0.7/12', 'fd00:1:2::a20:7/108'];
  const workloads: Workload[] = [
    ['c1', 'vethwepl1', [...both, '2001:db8::a20:9/64']],
    ['cni-2', 'vethwepl2', ['fd00:1:2::a20:8/108', 'fd00:1:2::a20:9/108']],
  ];
  const found = host(workloads, { vethwepl2: ['fd00:1:2::a20:8'] });
  assert.deepEqual(await claimed(found, new Map()), ['c1 10.32.0.7/12', 'cni-2 10.32.0.8/12']);
  assert.deepEqual((await findConfiguredAddresses(found, ipv6Mapping)).get('cni-2'), [
    '10.32.0.8',
    '10.32.0.9',
  ]);
});

test('an address in an automatic subnet is claimed as the allocated address that stands for it', async () => {
  const owners = getStoredAddressOwners(null, [{ cidr: '10.48.0.7/24', allocatedAs: '10.32.0.7' }]);
  const found = host([['c1', 'vethwed1', ['10.48.0.7/24']]]);
  assert.deepEqual(await claimed(found, owners), ['10.32.0.7 10.32.0.7/24']);
});

test('an address is claimed together with its stand-in', async () => {
  const owners = getStoredAddressOwners(null, [{ cidr: '172.22.1.7/24', standIn: '10.32.0.7' }]);
  const found = host([['c1', 'vethwed1', ['172.22.1.7/24']]]);
  assert.deepEqual(await claimed(found, owners), [
    '172.22.1.7 172.22.1.7/24',
    '10.32.0.7 10.32.0.7/24',
  ]);
});
