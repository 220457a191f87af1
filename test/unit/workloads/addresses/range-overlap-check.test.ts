/** Tests the advice for an allocation range that overlaps a host route. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseCidr } from '../../../../lib/core/ip.ts';
import { checkRangeOverlap } from '../../../../workloads/addresses/allocation-range.ts';

test('a Kubernetes node is not advised to disable allocation or to allow the overlap', async () => {
  const config = { universe: parseCidr('10.32.0.0/12'), allowOverlap: false };
  const host = { routes: { describeOverlaps: () => ['10.40.1.0/24 over "eth0"'] } };
  await assert.rejects(checkRangeOverlap(config, host, false), /--ipalloc-allow-overlap/);
  await assert.rejects(checkRangeOverlap(config, host, true), ({ message }: Error) => {
    assert.match(message, /10\.32\.0\.0\/12 overlaps .* 10\.40\.1\.0\/24.*IPALLOC_RANGE/);
    assert.doesNotMatch(message, /--ipalloc/);
    return true;
  });
});
