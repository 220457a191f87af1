/**
 * Tests the base chains: hook priority, multicast handling and selectors that match many
 * namespaces.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { ClusterState } from '../../../../../../features/kubernetes/network-policy/compiler/cluster-state.ts';
import { compileNodeRuleset } from '../../../../../../features/kubernetes/network-policy/compiler/compiler.ts';
import { evaluateConnection } from '../../../../../../features/kubernetes/network-policy/compiler/evaluate-connection.ts';
import {
  parseNamespace,
  parsePod,
  parsePolicy,
} from '../../../../../../features/kubernetes/network-policy/compiler/parse-objects.ts';
import { buildStaticChains } from '../../../../../../features/kubernetes/network-policy/compiler/render-ruleset.ts';
import { buildStartupRuleset } from '../../../../../../features/kubernetes/network-policy/compiler/ruleset.ts';
import { parseIp } from '../../../../../../lib/core/ip.ts';
import { renderRuleset, renderRulesetChange } from '../../../../../support/policies/render.ts';

const NODE = 'n1';

function cluster(namespaces: number): ClusterState {
  const all = new ClusterState();
  const put = (raw: object, index: number): void => {
    const pod = parsePod(raw);
    assert.ok(pod.ok, `${index}`);
    all.set('pods', pod.value);
  };
  for (let index = 0; index < namespaces; index++) {
    const name = `ns-${index}`;
    const namespace = parseNamespace({ metadata: { name, labels: { team: 'a' } } });
    assert.ok(namespace.ok);
    all.set('namespaces', namespace.value);
    put(
      {
        metadata: { namespace: name, name: 'p', labels: {} },
        spec: { nodeName: NODE },
        status: { phase: 'Running', podIP: `10.40.${index >> 8}.${index & 255}` },
      },
      index,
    );
  }
  const policy = parsePolicy({
    metadata: { namespace: 'ns-0', name: 'team' },
    spec: {
      podSelector: {},
      ingress: [{ from: [{ namespaceSelector: { matchLabels: { team: 'a' } } }] }],
    },
  });
  assert.ok(policy.ok);
  all.set('policies', policy.value);
  return all;
}

test('a selector that matches 3,000 namespaces uses the same chains as one that matches a single namespace', () => {
  const many = compileNodeRuleset(cluster(3000), NODE, { allowMulticast: true });
  const attempt = { to: parseIp('10.40.0.0'), protocol: 'TCP', port: 80 } as const;
  assert.ok(
    evaluateConnection(many, 'ingress', { ...attempt, from: parseIp('10.40.11.183') }).isAllowed,
  );
  assert.ok(
    !evaluateConnection(many, 'ingress', { ...attempt, from: parseIp('10.41.0.1') }).isAllowed,
  );
  const few = compileNodeRuleset(cluster(1), NODE, { allowMulticast: true });
  assert.deepEqual([...many.chains.keys()], [...few.chains.keys()]);
});

test('multicast bypasses network policies only when allowMulticast is set', () => {
  const rules = (allowMulticast: boolean): readonly string[] =>
    buildStaticChains(buildStartupRuleset({ bridge: 'weave', allowMulticast })).forward;
  const accepts = ['ip daddr 224.0.0.0/4 accept', 'ip6 daddr ff00::/8 accept'];
  const allowed = rules(true);
  for (const accept of accepts) {
    assert.ok(allowed.includes(accept));
    assert.ok(allowed.indexOf(accept) < allowed.indexOf('jump egress'));
    assert.ok(!rules(false).includes(accept));
  }
});

test('network policies are evaluated after Service DNAT and before the standard filter chains', () => {
  const script = renderRuleset(buildStartupRuleset({ bridge: 'weave', allowMulticast: false }));
  const priority = Number(/hook forward priority (-?\d+)/.exec(script)?.[1]);
  assert.ok(priority > -100 && priority < 0);
});

test('the network policy netfilter hooks are installed only while at least one pod is isolated', () => {
  const content = cluster(1);
  const isolated = compileNodeRuleset(content, NODE, { allowMulticast: true });
  content.delete('policies', { namespace: 'ns-0', name: 'team', uid: '' });
  const open = compileNodeRuleset(content, NODE, { allowMulticast: true });
  const hooks = (script: string): string[] =>
    [...script.matchAll(/^add chain inet weave-npc (\w+) \{/gm)].map(([, name = '']) => name);
  assert.deepEqual(hooks(renderRuleset(open)), []);
  assert.deepEqual(hooks(renderRuleset(isolated)), ['forward']);
  assert.deepEqual(hooks(renderRulesetChange(open, isolated)), ['forward']);
  assert.match(
    renderRulesetChange(isolated, open),
    /delete chain inet weave-npc forward\nadd chain/,
  );
  // IPVS can be enabled or disabled at any time when kube-proxy is reconfigured.
  const withIpvs = { ...isolated, localTrafficMatch: 'addresses' as const };
  const idle = { ...open, localTrafficMatch: 'addresses' as const };
  assert.deepEqual(hooks(renderRulesetChange(isolated, withIpvs)), ['output']);
  assert.deepEqual(hooks(renderRulesetChange(idle, withIpvs)), ['forward', 'output']);
  assert.deepEqual(hooks(renderRulesetChange(withIpvs, idle)), []);
  assert.equal(
    renderRulesetChange(withIpvs, isolated),
    'flush chain inet weave-npc output\ndelete chain inet weave-npc output\n',
  );
  // The kernel only tracks connections while some rule uses conntrack.
  assert.match(
    renderRuleset(open),
    /add rule inet weave-npc forward ct state established,related accept/,
  );
});
