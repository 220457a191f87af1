/** Tests how the ports of one policy rule are merged into the ranges of an nftables rule. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { compilePolicyRule } from '../../../../../../features/kubernetes/network-policy/compiler/compile-policy.ts';
import { fc } from '../../../../../support/fast-check.ts';

const portRange = fc
  .tuple(fc.integer({ min: 1, max: 20 }), fc.nat(10))
  .map(([port, width]) => ({ protocol: 'TCP' as const, port, endPort: port + width }));

const expand = (first: number, last: number): number[] =>
  Array.from({ length: last - first + 1 }, (_, index) => first + index);

test('merges nested, overlapping and adjacent port ranges without gaining or losing a port', async () => {
  await fc.assert(
    fc.property(fc.array(portRange, { minLength: 1, maxLength: 5 }), (ports) => {
      const rules = compilePolicyRule('default', { peers: null, ports }, new Map());
      const compiled = rules.flatMap((rule) => rule.ports ?? []).flatMap(([a, b]) => expand(a, b));
      const requested = new Set(ports.flatMap(({ port, endPort }) => expand(port, endPort)));
      assert.deepEqual(
        compiled,
        [...requested].sort((a, b) => a - b),
      );
    }),
    { numRuns: 200 },
  );
});
