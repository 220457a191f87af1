/** Tests the handling of malformed Kubernetes objects and out-of-order events. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { ClusterState } from '../../../../../../features/kubernetes/network-policy/compiler/cluster-state.ts';
import { parseClusterPolicy } from '../../../../../../features/kubernetes/network-policy/compiler/parse-cluster-policy.ts';
import {
  parseNamespace,
  parsePod,
  parsePolicy,
} from '../../../../../../features/kubernetes/network-policy/compiler/parse-objects.ts';
import { parseCidr } from '../../../../../../lib/core/ip.ts';
import { fc } from '../../../../../support/fast-check.ts';
import { isChangedBy } from '../../../../../support/policies/changes.ts';

const policy = (spec: object) => parsePolicy({ metadata: { name: 'p', namespace: 'x' }, spec });
const from = (peer: object) => policy({ podSelector: {}, ingress: [{ from: [peer] }] });
const at = (port: object) => policy({ podSelector: {}, ingress: [{ ports: [port] }] });

const unknownSelector = { matchExpressions: [{ key: 'a', operator: 'Near', values: ['b'] }] };

test('a network policy with an invalid pod selector or policy type is rejected with its name and an error code', () => {
  const refusals: readonly (readonly [ReturnType<typeof policy>, string])[] = [
    [policy({ podSelector: unknownSelector }), 'selector-invalid'],
    [policy({ policyTypes: ['Sideways'] }), 'object-malformed'],
  ];
  for (const [parsed, code] of refusals) {
    assert.ok(!parsed.ok);
    assert.equal(parsed.code, code);
  }
});

test('a network policy rule with an invalid peer or port allows no traffic', () => {
  const rules: readonly (readonly [ReturnType<typeof policy>, RegExp])[] = [
    [
      from({}),
      /^ingress rule 1, peer 1 allows nothing: .*must have either a selector or an ipBlock/,
    ],
    [from({ podSelector: unknownSelector }), /unknown selector operator "Near"/],
    [from({ podSelector: {}, ipBlock: { cidr: '10.0.0.0/8' } }), /both/],
    [from({ ipBlock: { cidr: '10.0.0.0/33' } }), /not a valid CIDR/],
    [from({ ipBlock: { cidr: '10.0.0.0/8', except: ['10'] } }), /not a valid CIDR/],
    [at({ port: 80, endPort: 79 }), /endPort 79/],
    [at({ port: 'web', endPort: 90 }), /endPort 90/],
    [at({ protocol: 'ICMP' }), /^ingress rule 1, port 1 allows nothing: .*"ICMP"/],
  ];
  for (const [parsed, warning] of rules) {
    assert.ok(parsed.ok);
    assert.match(parsed.warnings.join(), warning);
    assert.deepEqual(parsed.value.ingress, []);
  }
});

test('an unknown field in a network policy rule, peer or port produces a warning and allows no traffic', () => {
  const later = { later: true };
  const results = [
    policy({ ingress: [later] }),
    from({ podSelector: {}, ...later }),
    from({ podSelector: later }),
    from({ namespaceSelector: { matchExpressions: [{ key: 'a', operator: 'Exists', ...later }] } }),
    from({ ipBlock: { cidr: '10.0.0.0/8', ...later } }),
    at({ port: 80, ...later }),
  ];
  for (const parsed of results) {
    assert.ok(parsed.ok);
    assert.match(parsed.warnings.join(), /^ingress rule 1.* allows nothing: .*"later"/);
    assert.deepEqual(parsed.value.ingress, []);
  }
});

test('an unknown field elsewhere in a network policy produces a warning, and the policy still isolates its pods', () => {
  for (const parsed of [policy({ later: true }), policy({ podSelector: { later: true } })]) {
    assert.ok(parsed.ok);
    assert.match(parsed.warnings.join(), /unknown field.*"later"/);
    assert.deepEqual(parsed.value.ingress, []);
  }
});

test('the valid parts of a partly invalid network policy still apply', () => {
  const peers = [{ later: {} }, { podSelector: {} }];
  const parsed = policy({
    podSelector: {},
    policyTypes: ['Ingress', 'Sideways'],
    ingress: [{ from: peers, ports: [{ port: 80 }, { protocol: 'ICMP' }] }],
  });
  assert.ok(parsed.ok);
  assert.equal(parsed.warnings.length, 3);
  assert.equal(parsed.value.egress, null);
  const [rule, more] = parsed.value.ingress ?? [];
  assert.deepEqual([rule?.peers?.length, rule?.ports?.length, more], [1, 1, undefined]);
});

test("host bits in a network policy's ipBlock CIDR are cleared with a warning", () => {
  const parsed = from({ ipBlock: { cidr: '10.1.2.3/8', except: ['fd00::1/16'] } });
  assert.ok(parsed.ok);
  assert.equal(parsed.warnings.length, 2);
  assert.deepEqual(parsed.value.ingress?.[0]?.peers, [
    { kind: 'block', cidr: parseCidr('10.0.0.0/8'), except: [parseCidr('fd00::/16')] },
  ]);
});

test('the Kubernetes object parsers return an object or an error for any input', async () => {
  const inputs = fc.oneof(
    fc.anything(),
    fc.record({ metadata: fc.anything(), spec: fc.anything() }),
  );
  await fc.assert(
    fc.property(inputs, (raw) => {
      for (const parse of [parsePod, parseNamespace, parsePolicy, parseClusterPolicy]) {
        const parsed = parse(raw);
        assert.ok(parsed.ok || parsed.reason.length > 0);
      }
    }),
    { numRuns: 1000 },
  );
});

test('a delayed delete event for an old pod does not remove a new pod with the same name', () => {
  const cluster = new ClusterState();
  const pod = (uid: string) => {
    const parsed = parsePod({ metadata: { name: 'p', namespace: 'x', uid } });
    assert.ok(parsed.ok);
    return parsed.value;
  };
  cluster.set('pods', pod('1'));
  cluster.set('pods', pod('2'));
  assert.equal(
    isChangedBy(cluster, () => cluster.delete('pods', pod('1'))),
    false,
  );
  assert.equal(cluster.pods.get('x/p')?.uid, '2');
  assert.equal(
    isChangedBy(cluster, () => cluster.delete('pods', pod('2'))),
    true,
  );
  assert.equal(
    isChangedBy(cluster, () => cluster.delete('pods', pod('2'))),
    false,
  );
});
