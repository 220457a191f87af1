/** Tests the explanations and the advice about access rules. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { DnsNameTable } from '../../../../dns/name-table.ts';
import { RuleDiagnostics } from '../../../../features/access/explain/rule-diagnostics.ts';
import { createOfflineFacts } from '../../../../features/access/names/name-facts.ts';
import { toNameEntry } from '../../../../features/access/names/target-record-trust.ts';
import { parseRule } from '../../../../features/access/rules/rule.ts';
import { RuleSource } from '../../../../features/access/rules/rule-source.ts';
import { accessStateSchema } from '../../../../features/access/state.ts';
import { encodeUtf8 } from '../../../../lib/core/bytes.ts';
import { HOST_DNS_PSEUDO_CONTAINER_ID } from '../../../../lib/core/containers.ts';
import { formatPeerName, type PeerName } from '../../../../lib/core/peer-name.ts';
import type { NetworkMembership } from '../../../../mesh/members/network-membership.ts';
import { testEnv } from '../../../support/env.ts';
import { authorityOf, createAdmin, MemoryState } from '../../../support/policy-authority.ts';
import { createRuleNames, fakeEnforcement, rulesContext } from '../../../support/rules-context.ts';

const createStore = () => new MemoryState(accessStateSchema.parse({}));

test('a named port gets no verdict, because access rules know only port numbers', () => {
  const diagnostics = new RuleDiagnostics(
    rulesContext({
      enforcement: fakeEnforcement([parseRule('any', '10.32.0.5:80')]),
    }),
  );
  const verdictFor = (port: string) => diagnostics.explain('10.32.0.1', '10.32.0.5', port)?.allowed;
  assert.deepEqual(['80', '81', 'http'].map(verdictFor), [true, false, null]);
});

test('the advice for an unsigned rule with an IPv6 target quotes whole commands, and does not remove it', () => {
  const store = createStore();
  const env = testEnv();
  const start = (admin: NetworkMembership) =>
    new RuleSource(rulesContext({ store, env }), authorityOf(admin));
  start(createAdmin(1)).set([{ text: 'web [fd00::/64]:80/TCP', isActive: true }]);
  start(createAdmin(1, encodeUtf8('another password of the policy tests')));
  env.scheduler.catchUp();
  assert.deepEqual(env.health.list()[0]?.fix?.text.match(/'[^']*'/g), [
    `'weave allow web "[fd00::/64]:80"'`,
  ]);
});

/** Explains a query to the protected host 10.32.0.5, on which only TCP has another DNS server. */
function explainQuery(tracingPeer: number, from: string, to: string, port: string) {
  const table = new DnsNameTable();
  const host = { name: 'host1', data: '10.32.0.5', origin: 1 as PeerName };
  const containerId = HOST_DNS_PSEUDO_CONTAINER_ID;
  table.merge([{ ...toNameEntry(host, 'weave.local.'), containerId }], true);
  const exclusive = [{ address: '10.32.0.5', protocol: 'udp' }] as const;
  const rules = [parseRule('10.32.0.2', '10.32.0.0/24:53')];
  const diagnostics = new RuleDiagnostics(
    rulesContext({
      localPeer: tracingPeer as PeerName,
      enforcement: fakeEnforcement(rules),
      names: { table, domain: 'weave.local.', server: { redirector: { exclusive } } },
    }),
  );
  const fromHost = formatPeerName((from === '10.32.0.7' ? 1 : 2) as PeerName);
  return diagnostics.explain(from, to, port, { fromHost });
}

test("a protected host's DNS port is explained as open, but a workload's is not", () => {
  const isAllowed = (to: string, port: string) => explainQuery(1, '10.32.0.1', to, port)?.allowed;
  assert.equal(isAllowed('10.32.0.5', '53/udp'), true);
  assert.equal(isAllowed('10.32.0.5', '54/udp'), false);
  assert.equal(isAllowed('10.32.0.6', '53/udp'), false);
});

test("another DNS server is explained as closed to other hosts' clients without a rule", () => {
  const refusal = explainQuery(1, '10.32.0.1', '10.32.0.5', '53');
  assert.equal(refusal?.allowed, false);
  assert.match(refusal.lines.join('\n'), /other DNS server.*\n.*weave allow 10\.32\.0\.1.*:53$/);
  assert.match(`${explainQuery(1, '10.32.0.2', '10.32.0.5', '53')?.lines}`, /^allowed by the rule/);
  assert.equal(explainQuery(1, '10.32.0.7', '10.32.0.5', '53')?.allowed, true, 'a local workload');
  assert.equal(explainQuery(2, '10.32.0.1', '10.32.0.5', '53')?.allowed, null, 'on another host');
});

/** Explains a connection from `web`, which this host runs, to `db`, whose record it ignores. */
function isAllowedWithoutGrants(rules: [string, string][], toHost: number) {
  const web = '10.32.0.1';
  const table = new DnsNameTable();
  table.merge([toNameEntry({ name: 'web', data: web, origin: 1 as PeerName }, 'invalid.')], true);
  const facts = { ...createOfflineFacts(rulesContext()), table };
  const parsed = rules.map((rule) => parseRule(...rule));
  const names = createRuleNames({ rules: () => parsed, facts: () => facts });
  const grants = {
    listUngrantedNames: (address: string) => [address === web ? 'web' : 'db'],
    explain: () => ({ reason: 'no grant', fix: '', blocksTraffic: false }),
  };
  const enforcement = fakeEnforcement(parsed, names);
  const [from, to] = [1, toHost].map((peer) => formatPeerName(peer as PeerName));
  return new RuleDiagnostics(rulesContext({ enforcement, grants })).explain(
    web,
    '10.32.0.5',
    '80',
    { fromHost: from, toHost: to },
  )?.allowed;
}

test('a name without its grant matches rules on its own host, and on no other', () => {
  assert.equal(isAllowedWithoutGrants([['web', '10.32.0.5']], 2), false);
  assert.notEqual(isAllowedWithoutGrants([['web', '10.32.0.5']], 1), false);
  assert.equal(isAllowedWithoutGrants([['nobody', 'db']], 2), false);
  assert.notEqual(isAllowedWithoutGrants([['any', 'db']], 2), false);
});
