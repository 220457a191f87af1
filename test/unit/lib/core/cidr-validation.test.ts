/** Tests validation of host addresses and generation of interface names. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  deriveWorkloadVethName,
  isValidInterfaceName,
  MAX_INTERFACE_NAME_LENGTH,
} from '../../../../host/linux/interface-names.ts';
import { formatUniqueSubnets, parseInterfaceCidr } from '../../../../lib/core/cidr-validation.ts';
import { formatCidr, parseCidr } from '../../../../lib/core/ip.ts';
import { fc } from '../../../support/fast-check.ts';

test('parseInterfaceCidr returns a usable host address unchanged', () => {
  for (const text of [
    '10.2.1.5/24',
    '10.2.1.0/31',
    '10.2.1.255/32',
    '10.32.0.1/12',
    '100.64.0.1/1',
  ]) {
    assert.equal(formatCidr(parseInterfaceCidr(text)), text);
  }
});

test('parseInterfaceCidr either returns an address or throws a RequestError for any input', async () => {
  const octet = fc.nat(300);
  const almost = fc
    .tuple(octet, octet, octet, octet, fc.nat(40))
    .map(([a, b, c, d, n]) => `${a}.${b}.${c}.${d}/${n}`);
  await fc.assert(
    fc.property(fc.oneof(fc.string(), almost), (text) => {
      try {
        const cidr = parseInterfaceCidr(text);
        assert.ok(cidr.prefixLength >= 1 && cidr.prefixLength <= 32);
      } catch (error) {
        const { code } = error as { code: string };
        assert.ok(['cidr-invalid', 'address-unusable'].includes(code), code);
      }
    }),
  );
});

test('deriving subnets from a list of addresses removes duplicates and preserves the order', () => {
  const cidrs = ['10.3.1.1/24', '10.2.1.1/24', '10.3.1.9/24', '10.3.1.9/16'].map(parseCidr);
  assert.deepEqual(formatUniqueSubnets(cidrs), ['10.3.1.0/24', '10.2.1.0/24', '10.3.0.0/16']);
});

test('every network namespace gets a unique and valid bridge port name', async () => {
  const inode = fc.integer({ min: 1, max: 0xffff_ffff });
  await fc.assert(
    fc.property(inode, inode, (a, b) => {
      const name = deriveWorkloadVethName(a);
      assert.ok(isValidInterfaceName(name));
      assert.equal(name.length, MAX_INTERFACE_NAME_LENGTH);
      assert.equal(name === deriveWorkloadVethName(b), a === b);
    }),
  );
  // An inode number wider than 36 bits would not fit in the name as decimal digits.
  assert.ok(isValidInterfaceName(deriveWorkloadVethName(2 ** 52)));
});
