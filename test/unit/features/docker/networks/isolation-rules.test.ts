/** Tests the verdicts for Docker's ports. e2e/docker/partition.test.ts sends real packets. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { buildIsolationTable } from '../../../../../features/docker/networks/isolation-rules.ts';
import { parseCidr } from '../../../../../lib/core/ip.ts';

for (const kind of ['automatic', 'explicit'] as const) {
  test(`of two networks with one ${kind} subnet, the blocked one can neither send nor receive`, () => {
    const ports = [
      { name: 'shop', network: 'shop', kind, cidr: parseCidr('10.48.1.2/24'), isBlocked: true },
      { name: 'blog', network: 'blog', kind, cidr: parseCidr('10.48.1.3/24'), isBlocked: false },
    ];
    const { sets } = buildIsolationTable(ports, [{ kind, subnet: parseCidr('10.48.1.0/24') }]);
    for (const map of ['from-ports', 'to-ports']) {
      const [shop, blog] = sets[map]?.elements ?? [];
      assert.equal(shop, '"shop" : drop');
      assert.match(`${blog}`, /^"blog" : goto /);
    }
  });
}

test("the table stays closed while other hosts' networks may be unknown", () => {
  assert.deepEqual(buildIsolationTable([], []).chains, {});
  const claims = [{ kind: 'explicit', subnet: parseCidr('10.48.1.0/24') }] as const;
  assert.deepEqual(buildIsolationTable([], [], null, true), buildIsolationTable([], claims));
});
