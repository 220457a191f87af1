/** Tests deriving IPv6 addresses from IPv4 addresses, and the reverse mapping. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { type Cidr, formatCidr, networkOf, parseCidr, parseIp } from '../../../../lib/core/ip.ts';
import { deriveDefaultIpv6Range, Ipv4ToIpv6Mapping } from '../../../../lib/core/ipv6-mapping.ts';
import { fc } from '../../../support/fast-check.ts';

const ipv6Mapping = new Ipv4ToIpv6Mapping(parseCidr('fd00:1:2::/48'));
const off = new Ipv4ToIpv6Mapping(null);
const cidrs = (...texts: string[]): Cidr[] => texts.map(parseCidr);
const texts = (some: readonly Cidr[]): string[] => some.map(formatCidr);

test('an IPv6 address derived from an IPv4 address embeds that address and keeps the subnet size', async () => {
  const deriveIpv6 = (text: string) => formatCidr(ipv6Mapping.toIpv6(parseCidr(text)) as Cidr);
  assert.equal(deriveIpv6('10.32.0.5/12'), 'fd00:1:2::a20:5/108');
  assert.equal(deriveIpv6('10.2.1.5/24'), 'fd00:1:2::a02:105/120');
  assert.equal(off.toIpv6(parseCidr('10.32.0.5/12')), null);
  await fc.assert(
    fc.property(fc.ipV4(), fc.integer({ min: 1, max: 32 }), (address, prefixLength) => {
      const cidr = { address: parseIp(address), prefixLength };
      const derived = ipv6Mapping.toIpv6(cidr) as Cidr;
      assert.deepEqual(ipv6Mapping.toIpv4Cidr(derived), cidr);
      assert.deepEqual(ipv6Mapping.toIpv4Cidr(networkOf(derived)), networkOf(cidr));
    }),
  );
});

test('IPv6 addresses are derived from IPv4 addresses, but never the other way round', () => {
  const both = ['10.32.0.5/12', 'fd00:1:2::a20:5/108'];
  assert.deepEqual(texts(ipv6Mapping.withDerived(cidrs('10.32.0.5/12'))), both);
  assert.deepEqual(texts(ipv6Mapping.withDerived(cidrs(...both))), both);
  assert.deepEqual(texts(ipv6Mapping.withDerived(cidrs('fd00:1:2::a20:5/108'))), both.slice(1));
  assert.deepEqual(texts(off.withDerived(cidrs('10.32.0.5/12'))), ['10.32.0.5/12']);
});

test('an IPv4 address and its derived IPv6 address count as a single allocation', () => {
  const present = cidrs(
    ...['10.32.0.5/12', 'fd00:1:2::a20:5/108', 'fd00:1:2::a20:6/108'],
    ...['2001:db8::a20:7/64', 'fd00:1:2:3::a20:8/108'],
  );
  assert.deepEqual(texts(ipv6Mapping.withoutDerived(present)), [
    '10.32.0.5/12',
    'fd00:1:2::a20:6/108',
  ]);
  assert.deepEqual(texts(ipv6Mapping.toIpamCidrs(present)), ['10.32.0.5/12', '10.32.0.6/12']);
  assert.deepEqual(texts(off.withoutDerived(present)), ['10.32.0.5/12']);
  const refused = { code: 'ipv6-outside' };
  assert.throws(() => ipv6Mapping.requireIpv4Cidr(parseCidr('2001:db8::a20:7/108')), refused);
  assert.throws(() => ipv6Mapping.requireIpv4Cidr(parseCidr('fd00:1:2::/64')), refused);
  assert.throws(() => off.requireIpv4Cidr(parseCidr('fd00:1:2::a20:6/108')), refused);
});

test('the default IPv6 prefix is derived deterministically from the IPAM range', () => {
  const range = deriveDefaultIpv6Range(parseCidr('10.32.0.0/12'));
  // Existing networks use this prefix, so it must never change between versions.
  assert.equal(formatCidr(range), 'fd3b:9fa1:36ff::/96');
  assert.deepEqual(deriveDefaultIpv6Range(parseCidr('10.40.1.2/12')), range);
  assert.notDeepEqual(deriveDefaultIpv6Range(parseCidr('10.32.0.0/13')), range);
});
