/** Tests the desired configuration of a workload's interface for different host states. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { formatCidr, parseCidr } from '../../../../lib/core/ip.ts';
import { Ipv4ToIpv6Mapping } from '../../../../lib/core/ipv6-mapping.ts';
import {
  computeDesiredNetworkConfig,
  DEFAULT_ROUTES,
} from '../../../../workloads/registry/desired-network-config.ts';
import { describeMissingGateway } from '../../../../workloads/registry/reconciler.ts';

const cidrs = (texts: string) => texts.split(' ').filter(Boolean).map(parseCidr);

function gateways(own: string, exposed: string, forwardsIpv6: boolean): string {
  const host = {
    addresses: cidrs(exposed),
    forwardsIpv6,
    resolverForGateway: (address: string) => ({
      nameserver: address,
      searchDomain: 'weave.local.',
    }),
  };
  const { routes, resolver } = computeDesiredNetworkConfig(
    { routes: DEFAULT_ROUTES },
    cidrs(own),
    host,
  );
  return [...routes.map(({ gateway }) => gateway), resolver?.nameserver].join(' ');
}

test("a workload uses the host's first address in the workload's subnet as its gateway and nameserver", () => {
  const both = '10.2.1.5/24 fd00::a02:105/120';
  const host = '10.9.0.1/16 10.2.1.1/24 fd00::a02:101/120 10.2.1.2/24';
  assert.equal(gateways(both, host, true), '10.2.1.1 fd00::a02:101 10.2.1.1');
  assert.equal(
    gateways(both, host, false),
    '10.2.1.1  10.2.1.1',
    'an IPv6 gateway would be unusable',
  );
  assert.equal(gateways('fd00::a02:105/120', host, false), ' fd00::a02:101 fd00::a02:101');
  assert.equal(gateways('10.2.1.200/28', host, true), '  ', 'no host address in the subnet');
  assert.equal(gateways(both, '', true), '  ');
});

test('when the address range changes, derived IPv6 addresses are updated and other IPv6 addresses are kept', () => {
  const present = cidrs('10.2.1.5/24 fd00::a02:105/120 10.2.1.7/24 fd00::5/64 fd77::a02:107/120');
  const derivedAddressesFor = (range: string | null) => {
    const ipv6Mapping = new Ipv4ToIpv6Mapping(range === null ? null : parseCidr(range));
    const { missing, stale } = ipv6Mapping.diffDerived(present, cidrs('10.2.1.5/24'));
    return [missing, stale].map((list) => list.map(formatCidr).join());
  };
  assert.deepEqual(derivedAddressesFor('fd00::/96'), ['', '']);
  assert.deepEqual(derivedAddressesFor('fd11::/96'), ['fd11::a02:105/120', 'fd00::a02:105/120']);
  assert.deepEqual(derivedAddressesFor(null), ['', 'fd00::a02:105/120']);
});

test("the advice for a missing gateway exposes the host in the workload's own subnet", () => {
  const { fix } = describeMissingGateway('blue', ['10.32.5.7/24']);
  assert.equal(fix?.command, 'weave expose --closed net:10.32.5.0/24');
});
