/** Walks the list of drop causes against the rendered rulesets, the sources and the problems. */

import assert from 'node:assert/strict';
import { globSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import type { FamilyPlan } from '../../../../features/publications/family-plan.ts';
import { buildTargetChains } from '../../../../features/publications/target-rules.ts';
import { buildBridgeTable } from '../../../../host/firewall/bridge-rules.ts';
import { buildHostTable } from '../../../../host/firewall/host-ruleset.ts';
import { TABLES } from '../../../../host/firewall/layout.ts';
import { renderTablesScript } from '../../../../host/firewall/nft-table-spec.ts';
import {
  buildPortSecurityTable,
  EMPTY_BRIDGE_SNAPSHOT,
} from '../../../../host/firewall/port-security-rules.ts';
import { TABLES_WITH_LOSSES } from '../../../../host/linux/nft-tool.ts';
import { causesAt, DROP_CAUSES, type DropReasonAt } from '../../../../lib/core/drop-causes.ts';
import { parseCidr, parseIp } from '../../../../lib/core/ip.ts';
import { parsePeerName } from '../../../../lib/core/peer-name.ts';
import { listProblemKinds } from '../../../../scripts/reference/problems.ts';
import { fake } from '../../../support/context.ts';
import { hostRulesetInput } from '../../../support/host-ruleset-input.ts';
import { projectRoot } from '../../../support/vectors.ts';

const SOURCES = globSync('{host,features,workloads,router,fastdp}/**/*.ts', { cwd: projectRoot })
  .sort()
  .map((path) => ({ path, text: readFileSync(join(projectRoot, path), 'utf8') }));

/** Renders the tables that are read for losses, on a node that is the target of a publication. */
function renderRules(): string[] {
  const cidr = parseCidr('10.32.0.1/12');
  const host = hostRulesetInput({
    exposures: [{ cidr, masquerade: true, open: false }],
    dnsPort: 6753,
    nodes: { sources: [], destinations: [parseIp('192.0.2.2')] },
  });
  const ports = { protocol: 'udp', first: 53, last: 53 } as const;
  const end = { host: parsePeerName('02:00:00:00:00:01'), ports };
  const plan = fake<FamilyPlan>({
    ...{ family: 4, bridge: { name: 'weave', index: 2 }, exit: 'blocked' },
    ...{ ownAddresses: [cidr.address], address: cidr.address, guardedPorts: [ports] },
    ...{ internalNetworks: [cidr], attachedNetworks: [], proxies: [{ protocol: 'udp', port: 53 }] },
    received: [{ text: '', server: end, target: end }],
    servers: [{ host: end.host, address: parseIp('10.32.0.2') }],
  });
  const published = { ...TABLES.publications[0], sets: {}, chains: buildTargetChains(plan) };
  const portSecurity = buildPortSecurityTable({
    ...{
      ports: [],
      gateways: [],
      bridge: EMPTY_BRIDGE_SNAPSHOT,
      penalties: [{ name: 'a', untilMs: 0 }],
    },
    ...{ isForPods: true, isOldNft: false, allowsIpv6Routers: false },
  });
  const tables = [portSecurity, buildHostTable(host), buildBridgeTable(host, []), published];
  return renderTablesScript(tables)
    .split('\n')
    .filter((line) => line.startsWith('add rule'));
}

test('each counted drop has a cause, and each loss has a counter in a table that is read', () => {
  const counted = renderRules().flatMap((rule) => {
    const [, reason, verdict] = /counter name "([a-z-]+)"( drop)?/.exec(rule) ?? [];
    return reason === undefined ? [] : { reason, verdict, table: rule.split(' ')[3] as string };
  });
  const causes = causesAt('firewall');
  assert.deepEqual(
    counted.filter(({ reason, verdict }) => verdict !== undefined && !(reason in causes)),
    [],
  );
  for (const [reason, { kind }] of Object.entries(causes)) {
    if (kind !== 'loss') continue;
    const tables = counted.flatMap((each) => (each.reason === reason ? each.table : []));
    assert.notDeepEqual(tables, [], `no rule counts ${reason}`);
    for (const table of tables) assert.ok(TABLES_WITH_LOSSES.some((name) => name === table));
  }
});

test('a full set does not hide behind a refusal', () => {
  const rules = renderRules();
  const afterUpdates = rules.filter(
    (rule, at) =>
      / drop\b/.test(rule) && /update @\S+ \{[^}]*\}.* accept/.test(rules[at - 1] ?? ''),
  );
  assert.ok(afterUpdates.length > 0);
  for (const rule of afterUpdates) assert.match(rule, /"(set-full|udp-53-overflow)"/);
});

test('no rule drops or rejects a packet without naming a cause', () => {
  // This finds the verdict at the end of a string or of a line, in a file that builds rules.
  const verdict = /(^\s+|['`]|[^\s/*] )(drop|reject( with [\w -]+)?)( comment .*)?(['`;]|$)/;
  const lines = SOURCES.filter(({ text }) => /\/(nft-[\w-]+|layout|rule-syntax)\.ts'/.test(text))
    .filter(({ path }) => path !== 'host/firewall/rule-syntax.ts')
    .flatMap(({ path, text }) => text.split('\n').map((line) => ({ path, line })))
    .filter(({ line }) => !/^\s*(\/\/|\/?\*)/.test(line) && verdict.test(line))
    // The programs of the next test have a label with that name.
    .filter(({ line }) => !/\.(jump\w*|label)\(/.test(line));
  assert.deepEqual(lines, []);
});

test('each eBPF program and netlink rule that drops packets has a cause', () => {
  const causeByFile: Record<string, DropReasonAt<'uncounted'> | DropReasonAt<'kernel'>> = {
    'fastdp/kernel/io/bpf-programs.ts': 'malformed',
    'host/firewall/flush-guard.ts': 'flush-guard',
    'host/firewall/stopped-guard.ts': 'stopped-guard',
    'host/linux/nft-tool.ts': 'multicast-source',
    'host/linux/offload-guard.ts': 'offload-guard',
  };
  const dropping = SOURCES.filter(({ text }) => /TcVerdict\.drop|\bdropVerdict\b/.test(text));
  assert.deepEqual(
    dropping.map(({ path }) => path),
    Object.keys(causeByFile),
  );
});

test('each problem that a cause refers to exists', async () => {
  const codes = new Set((await listProblemKinds(projectRoot)).map(({ code }) => code));
  const referred = Object.values(DROP_CAUSES)
    .flatMap((causes) => Object.values(causes as ReturnType<typeof causesAt>))
    .flatMap((cause) => {
      if (cause.kind === 'symptom') return cause.of;
      return cause.kind === 'loss' ? [cause.code, ...(cause.unless ?? [])] : [];
    });
  assert.deepEqual(
    referred.filter((code) => !codes.has(code)),
    [],
  );
});
