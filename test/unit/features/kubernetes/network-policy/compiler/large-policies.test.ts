/**
 * Tests that a policy with thousands of exceptions, CIDRs or ports does not delay other policies.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Policy } from '../../../../../../features/kubernetes/network-policy/compiler/cluster-objects.ts';
import { compilePolicy } from '../../../../../../features/kubernetes/network-policy/compiler/compile-policy.ts';
import {
  parsePod,
  parsePolicy,
} from '../../../../../../features/kubernetes/network-policy/compiler/parse-objects.ts';
import { formatCidr } from '../../../../../../lib/core/ip.ts';

/**
 * Returns the compiled exceptions of an ipBlock, or null if they cover the whole block and no rule
 * is generated.
 */
function compiledExceptions(cidr: string, except: readonly string[]): readonly string[] | null {
  const parsed = parsePolicy({
    metadata: { name: 'out', namespace: 'x' },
    spec: { policyTypes: ['Egress'], egress: [{ to: [{ ipBlock: { cidr, except } }] }] },
  });
  assert.ok(parsed.ok);
  const { value }: { value: Policy } = parsed;
  const chain = compilePolicy(value, 'egress')?.chain;
  const [rule] = chain?.kind === 'policy' ? chain.rules : [];
  return rule?.peer?.kind === 'block' ? rule.peer.except.map(formatCidr) : null;
}

test("an ipBlock's exceptions are normalised to non-overlapping CIDRs within the block", () => {
  const except = ['10.2.0.0/16', '10.1.0.0/16', '10.1.2.0/24', '10.1.0.0/24', '10.1.0.0/16'];
  const foreign = ['11.0.0.0/8', 'a::/16', '::/0'];
  assert.deepEqual(compiledExceptions('10.0.0.0/8', [...except, ...foreign]), [
    '10.1.0.0/16',
    '10.2.0.0/16',
  ]);
  assert.deepEqual(compiledExceptions('fd00::/8', ['fd00:1::/32', 'fd00::/32', '0.0.0.0/0']), [
    'fd00::/32',
    'fd00:1::/32',
  ]);
  assert.equal(compiledExceptions('10.0.0.0/8', ['10.0.0.0/7']), null);
});

test('compiles 5,000 ipBlock exceptions in under 10 seconds of CPU time', () => {
  const except = Array.from({ length: 5000 }, (_, at) => `10.${at >> 8}.${at & 255}.0/25`);
  const before = process.cpuUsage();
  assert.equal(compiledExceptions('10.0.0.0/8', except)?.length, 5000);
  // A pairwise comparison would take minutes.
  assert.ok(process.cpuUsage(before).user < 10_000_000);
});

const manyBlocks = (length: number) =>
  Array.from({ length }, (_, at) => ({ ipBlock: { cidr: `10.${at >> 8}.${at & 255}.0/24` } }));

test('the number of nftables rules is not the product of the number of CIDRs and the number of named ports', () => {
  const ports = Array.from({ length: 1000 }, (_, at) => ({ port: `p${at}` }));
  const parsed = parsePolicy({
    metadata: { name: 'in', namespace: 'x' },
    spec: { ingress: [{ from: manyBlocks(1000), ports: [...ports, { port: 80 }] }] },
  });
  assert.ok(parsed.ok);
  const part = compilePolicy(parsed.value, 'ingress');
  assert.equal(
    part?.chain.kind === 'policy' && part.chain.rules.length,
    2002,
    'includes two rules for nodes',
  );
  const source = part?.sources.find(({ type }) => type === 'endpoint');
  const pod = parsePod({
    metadata: { name: 'a' },
    spec: {
      containers: [{ ports: [7, 999, 1000].map((n) => ({ name: `p${n}`, containerPort: n })) }],
    },
    status: { podIP: '10.0.0.1' },
  });
  assert.ok(pod.ok);
  assert.deepEqual(source?.elementsOf(pod.value, 4), ['10.0.0.1 . 7', '10.0.0.1 . 999']);
});

test("an oversized network policy rule allows no traffic but does not disable the policy's other rules", () => {
  const ports = [{ port: 80 }, { port: 'web' }, { protocol: 'UDP' }, { protocol: 'SCTP' }];
  const parsed = parsePolicy({
    metadata: { name: 'in', namespace: 'x' },
    spec: {
      ingress: [
        { from: manyBlocks(12_501), ports },
        { from: manyBlocks(12_500), ports },
      ],
    },
  });
  assert.ok(parsed.ok);
  assert.equal(parsed.value.ingress?.length, 1);
  assert.match(
    parsed.warnings.join(),
    /^ingress rule 1 allows nothing because it exceeds the limit of 50000 /,
  );
});

test('multiple ports of the same protocol do not count towards the rule size limit', () => {
  const ports = Array.from({ length: 6 }, (_, at) => ({ port: 80 + 2 * at }));
  const parsed = parsePolicy({
    metadata: { name: 'cloud', namespace: 'x' },
    spec: { policyTypes: ['Egress'], egress: [{ to: manyBlocks(12_500), ports }] },
  });
  assert.ok(parsed.ok);
  assert.deepEqual(parsed.warnings, []);
  assert.equal(parsed.value.egress?.length, 1);
});
