/** One policy with thousands of exceptions, ranges or ports must not hold up the others. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { formatCidr } from '../../../../core/ip.js';
import type { Policy } from '../../../../policy/compiler/objects.js';
import { parsePod, parsePolicy } from '../../../../policy/compiler/parse.js';
import { compilePolicy } from '../../../../policy/compiler/policy-rules.js';

/** @returns null: no address is left, so there is no rule. */
function exceptionsOf(cidr: string, except: readonly string[]): readonly string[] | null {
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

test('exceptions are disjoint and lie in the range', () => {
  const except = ['10.2.0.0/16', '10.1.0.0/16', '10.1.2.0/24', '10.1.0.0/24', '10.1.0.0/16'];
  const foreign = ['11.0.0.0/8', 'a::/16', '::/0'];
  assert.deepEqual(exceptionsOf('10.0.0.0/8', [...except, ...foreign]), [
    '10.1.0.0/16',
    '10.2.0.0/16',
  ]);
  assert.deepEqual(exceptionsOf('fd00::/8', ['fd00:1::/32', 'fd00::/32', '0.0.0.0/0']), [
    'fd00::/32',
    'fd00:1::/32',
  ]);
  assert.equal(exceptionsOf('10.0.0.0/8', ['10.0.0.0/7']), null);
});

test('thousands of exceptions take no time', () => {
  const except = Array.from({ length: 5000 }, (_, at) => `10.${at >> 8}.${at & 255}.0/25`);
  const before = process.cpuUsage();
  assert.equal(exceptionsOf('10.0.0.0/8', except)?.length, 5000);
  // Each with each would take minutes.
  assert.ok(process.cpuUsage(before).user < 10_000_000);
});

const manyBlocks = (length: number) =>
  Array.from({ length }, (_, at) => ({ ipBlock: { cidr: `10.${at >> 8}.${at & 255}.0/24` } }));

test('rules grow with ranges, not with ranges times names of ports', () => {
  const ports = Array.from({ length: 1000 }, (_, at) => ({ port: `p${at}` }));
  const parsed = parsePolicy({
    metadata: { name: 'in', namespace: 'x' },
    spec: { ingress: [{ from: manyBlocks(1000), ports: [...ports, { port: 80 }] }] },
  });
  assert.ok(parsed.ok);
  const part = compilePolicy(parsed.value, 'ingress');
  assert.equal(part?.chain.kind === 'policy' && part.chain.rules.length, 2002, 'two of nodes');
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

test('a rule that is too large allows nothing, and the rest of the policy holds', () => {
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

test('ports of one protocol do not make a rule larger', () => {
  const ports = Array.from({ length: 6 }, (_, at) => ({ port: 80 + 2 * at }));
  const parsed = parsePolicy({
    metadata: { name: 'cloud', namespace: 'x' },
    spec: { policyTypes: ['Egress'], egress: [{ to: manyBlocks(12_500), ports }] },
  });
  assert.ok(parsed.ok);
  assert.deepEqual(parsed.warnings, []);
  assert.equal(parsed.value.egress?.length, 1);
});
