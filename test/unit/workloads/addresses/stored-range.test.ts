/**
 * Tests that a changed allocation range is ignored while workloads still have addresses in the
 * current one.
 */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { formatCidr, parseCidr } from '../../../../lib/core/ip.ts';
import { deriveDefaultIpv6Range } from '../../../../lib/core/ipv6-mapping.ts';
import { formatProblem } from '../../../../lib/core/problem.ts';
import { resolveEffectiveIpamConfig } from '../../../../workloads/addresses/allocation-range.ts';
import type { IpamConfig } from '../../../../workloads/addresses/options.ts';

test('a new ipalloc-range setting is not applied while the current IPv4 and IPv6 ranges are in use', () => {
  const universe = parseCidr('10.50.0.0/16');
  const given = { universe, defaultSubnet: universe, ipv6Range: deriveDefaultIpv6Range(universe) };
  const kept = { cidr: '10.36.0.0/16', defaultSubnet: '10.36.0.0/16', isUsed: true };
  const { ipam, fault } = resolveEffectiveIpamConfig(given as IpamConfig, kept);
  assert.ok(ipam !== null);
  assert.deepEqual(
    [ipam.universe, ipam.defaultSubnet].map(formatCidr),
    Array(2).fill('10.36.0.0/16'),
  );
  assert.deepEqual(ipam.ipv6Range, deriveDefaultIpv6Range(ipam.universe));
  assert.match(
    fault ? formatProblem(fault) : '',
    /^ignoring ipalloc-range 10\.50\.0\.0\/16 .* 'weave reset' on all/,
  );
  assert.equal(
    resolveEffectiveIpamConfig(given as IpamConfig, { ...kept, isUsed: false }).ipam,
    given,
  );
});
