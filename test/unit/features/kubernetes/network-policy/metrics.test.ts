/**
 * Tests the network policy status view and metrics, including the metric names defined by Weave Net
 * 2.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { registerPolicyMetrics } from '../../../../../features/kubernetes/network-policy/metrics.ts';
import {
  formatNetworkPolicyReport,
  type NetworkPolicyReport,
} from '../../../../../features/kubernetes/network-policy/status-report.ts';
import { scrapeReport } from '../../../../support/metrics.ts';

const REPORT: NetworkPolicyReport = {
  version: '3.0.0',
  node: 'n1',
  phase: 'enforcing',
  settled: true,
  error: null,
  closedPorts: 0,
  objects: { pods: 5, localPods: 2, namespaces: 3, policies: 4 },
  api: { server: 'https://10.96.0.1', failing: [], failures: 1 },
  rules: {
    fullApplies: 1,
    changeApplies: 7,
    repairs: 2,
    failures: { 'nft-failed': 3 },
  },
  problems: [
    {
      kind: 'policies',
      name: 'x/p',
      code: 'selector-invalid',
      reason: 'unknown selector operator "Odd"',
      skipped: true,
    },
  ],
  problemsSinceStart: 6,
  unenforced: [],
  blocked: [
    { protocol: 'tcp', port: '80', count: 11 },
    { protocol: 'udp', port: 'other', count: 2 },
  ],
  linesSuppressed: 9,
  lost: { packets: 1, malformed: 0 },
};

test('the network policy metrics include all those that Weave Net 2 exported', async () => {
  const text = await scrapeReport(REPORT, registerPolicyMetrics);
  for (const line of [
    'weavenpc_blocked_connections_total{protocol="tcp",dport="80"} 11',
    'weavenpc_blocked_connections_total{protocol="udp",dport="other"} 2',
    'weavenpc_policy_enforcement_errors 9',
    'weavenpc_enforcing 1',
    'weavenpc_objects{kind="policies"} 4',
    'weavenpc_invalid_objects{kind="policies",code="selector-invalid"} 1',
    'weavenpc_transactions_total{kind="change"} 7',
    'weavenpc_repairs_total 2',
  ]) {
    assert.ok(text.includes(`\n${line}\n`), line);
  }
});

test('policies do not count as enforced while the kernel rejects their rules', async () => {
  const text = await scrapeReport<NetworkPolicyReport>(
    { ...REPORT, error: 'nft failed' },
    registerPolicyMetrics,
  );
  assert.match(text, /^weavenpc_enforcing 0$/m);
});

test('the counter of blocked connections exists before a connection is blocked', async () => {
  const text = await scrapeReport<NetworkPolicyReport>(
    { ...REPORT, blocked: [] },
    registerPolicyMetrics,
  );
  assert.match(text, /^weavenpc_blocked_connections_total\{protocol="tcp",dport="other"\} 0$/m);
});

test('the network policy status shows which policies are enforced and lists the objects that have problems', () => {
  const page = formatNetworkPolicyReport(REPORT);
  assert.match(page, /Status: enforcing\n/);
  assert.match(page, /4 policies, 3 namespaces, 5 pods \(2 on this node\)/);
  assert.match(page, /Blocked: 13 \(9 not logged\)/);
  assert.match(page, /policies x\/p skipped: unknown selector operator "Odd" \(selector-invalid\)/);
  const failing = [{ kind: 'pods', reason: 'ECONNREFUSED' }];
  const away = formatNetworkPolicyReport({
    ...REPORT,
    phase: 'waiting',
    api: { ...REPORT.api, failing },
  });
  assert.match(away, /waiting for the cluster state/);
  assert.match(away, /FAILING: pods: ECONNREFUSED; the current rules remain in force/);
});
