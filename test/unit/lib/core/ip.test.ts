/** Tests parsing and formatting of IPv4 and IPv6 addresses, endpoints and CIDRs. */
import assert from 'node:assert/strict';
import { isIPv4, isIPv6 } from 'node:net';
import { test } from 'node:test';
import {
  cidrContains,
  cidrsOverlap,
  formatCidr,
  formatEndpoint,
  getCidrBounds,
  type Ip,
  ipBytes,
  ipFromBytes,
  isLinkLocal,
  networkOf,
  parseCidr,
  parseEndpoint,
  parseIp,
  parseIpOrNull,
} from '../../../../lib/core/ip.ts';
import { fc } from '../../../support/fast-check.ts';

test('parseIp normalises an address to its canonical form', () => {
  const cases: readonly (readonly [string, string])[] = [
    ['192.0.2.1', '192.0.2.1'],
    ['2001:DB8:0:0:0:0:0:7', '2001:db8::7'],
    ['2001:db8:0:0:1:0:0:1', '2001:db8::1:0:0:1'],
    ['2001:db8:0:1:1:1:1:1', '2001:db8:0:1:1:1:1:1'],
    ['0:0:0:0:0:0:0:0', '::'],
    ['::1', '::1'],
    ['fd00::', 'fd00::'],
    ['::ffff:192.0.2.1', '192.0.2.1'],
    ['::ffff:c000:201', '192.0.2.1'],
    ['64:ff9b::192.0.2.1', '64:ff9b::c000:201'],
  ];
  for (const [text, canonical] of cases) assert.equal(parseIp(text), canonical, text);
});

test('IP address validation agrees with isIPv4 and isIPv6 in Node', async () => {
  const part = fc.constantFrom('0', 'ffff', '12345', 'g', '', ':', '::', '1.2.3.4', '1.2.3', '256');
  const text = fc.array(part, { minLength: 1, maxLength: 10 });
  await fc.assert(
    fc.property(text, fc.constantFrom('', ':', '.'), (parts, separator) => {
      const address = parts.join(separator);
      if (address.length > 60) return;
      assert.equal(parseIpOrNull(address) !== null, isIPv4(address) || isIPv6(address), address);
    }),
    { numRuns: 3000 },
  );
  for (const wrong of ['010.0.0.1', ' 10.0.0.1', 'fe80::1%eth0', '1.2.3.4::']) {
    assert.equal(parseIpOrNull(wrong), null, wrong);
  }
  assert.throws(() => parseIp('10.0.0.256'), { code: 'ip-invalid' });
});

test('IP addresses survive round trips through bytes, strings and endpoints', async () => {
  const any = fc.oneof(fc.ipV4(), fc.ipV6()).map(parseIp);
  await fc.assert(
    fc.property(any, fc.integer({ min: 1, max: 65535 }), (ip, port) => {
      assert.equal(ipFromBytes(ipBytes(ip)), ip);
      assert.equal(parseIp(ip), ip);
      assert.deepEqual(parseEndpoint(formatEndpoint({ ip, port })), { ip, port });
    }),
  );
  assert.equal(formatEndpoint({ ip: '2001:db8::7' as Ip, port: 6783 }), '[2001:db8::7]:6783');
  const wrong = ['', 'host:1', '192.0.2.1', '192.0.2.256:1', '192.0.2.1:0', '192.0.2.1:65536'];
  for (const text of [...wrong, '[192.0.2.1]:1', '::1:1', '1.2.3:1', '1.2.3.4 :1', '[::1]']) {
    assert.equal(parseEndpoint(text), null, text);
  }
});

test('CIDR parsing, containment and overlap checks work for IPv4 and IPv6', () => {
  const contains = (network: string, ip: string) => cidrContains(parseCidr(network), parseIp(ip));
  assert.ok(contains('10.32.0.0/12', '10.47.255.255'));
  assert.ok(!contains('10.32.0.0/12', '10.48.0.0'));
  assert.ok(contains('fd00::/65', 'fd00::7fff:0:0:1'));
  assert.ok(!contains('fd00::/65', 'fd00::8000:0:0:1'));
  assert.ok(contains('::/0', '2001:db8::1'));
  assert.ok(!contains('::/0', '192.0.2.1'));
  assert.equal(formatCidr(networkOf(parseCidr('10.2.1.5/23'))), '10.2.0.0/23');
  assert.equal(formatCidr(networkOf(parseCidr('FD00::12:3456/108'))), 'fd00::10:0/108');
  assert.ok(cidrsOverlap(parseCidr('10.0.0.0/8'), parseCidr('10.32.0.0/12')));
  assert.ok(!cidrsOverlap(parseCidr('10.0.0.0/12'), parseCidr('10.32.0.0/12')));
  assert.ok(isLinkLocal(parseCidr('fe80::1/64')) && isLinkLocal(parseCidr('169.254.1.1/16')));
  assert.deepEqual(getCidrBounds(parseCidr('10.2.1.5/23')), [0x0a020000n, 0x0a0201ffn]);
  assert.deepEqual(getCidrBounds(parseCidr('::1:0:0:5/96')), [
    1n << 48n,
    (1n << 48n) + 0xffffffffn,
  ]);
  for (const wrong of ['10.0.0.1', '10.0.0.1/33', '::/129', '10.0.0.0/8/8', '::/', 'a/8']) {
    assert.throws(() => parseCidr(wrong), { code: 'cidr-invalid' }, wrong);
  }
});
