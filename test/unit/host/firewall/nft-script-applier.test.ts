/** Tests that an optional nftables statement that the kernel refuses does not fail its table. */
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { test } from 'node:test';
import { NftScriptApplier } from '../../../../host/firewall/nft-script-applier.ts';
import { renderTablesScript } from '../../../../host/firewall/nft-table-spec.ts';
import {
  buildPortSecurityTable,
  EMPTY_BRIDGE_SNAPSHOT,
} from '../../../../host/firewall/port-security-rules.ts';
import { silentLogger } from '../../../../lib/core/log.ts';
import { requireTool } from '../../../support/requirements.ts';

/** Returns an applier whose fake kernel refuses the lines that contain `word`. */
function refusing(word: string) {
  const scripts: string[] = [];
  const applier = new NftScriptApplier(async (script) => {
    scripts.push(script);
    const line = script.split('\n').findIndex((text) => text.includes(word)) + 1;
    if (line > 0) throw new Error(`nft: /dev/stdin:${line}:1-9: Error: Could not process rule`);
  }, silentLogger);
  return { applier, scripts };
}

test('if the kernel rejects an optional nftables statement, the rule is applied without it', async () => {
  for (const statement of [
    'ether daddr set ff:ff:ff:ff:ff:ff',
    'tcp option maxseg size set 1336',
    'tcp option maxseg size set rt mtu',
    'notrack',
    'log prefix "ingress" group 86',
    'log group 86 prefix "forged"',
    'log group 22350 queue-threshold 1',
  ]) {
    const { applier, scripts } = refusing(statement);
    const script = `ip saddr 192.0.2.1 accept\niif 5 ${statement} drop\n`;
    await applier.apply(script);
    assert.match(scripts[1] ?? '', /^ip saddr 192.0.2.1 accept\niif 5 +counter drop\n$/, statement);
    await applier.apply(script);
    assert.equal(scripts.length, 3, 'the refusal is remembered');
  }
});

test('if the kernel rejects a required nftables rule, the update fails and optional statements stay enabled', async () => {
  const { applier, scripts } = refusing('@missing');
  await assert.rejects(applier.apply('ip saddr @missing log group 86 drop\n'), /Could not process/);
  await applier.apply('log group 86\n');
  assert.equal(scripts.at(-1), 'log group 86\n');
});

test('the nftables rules for bridge port security can be installed in a user namespace', async (t) => {
  if (!requireTool(t, 'nft')) return;
  const unshare = (command: string, input = '') =>
    spawnSync('unshare', ['-Urn', 'sh', '-c', command], { input, encoding: 'utf8' });
  if (unshare('nft add table bridge t').status !== 0) return t.skip('needs user namespaces');
  let ruleset = '';
  const applier = new NftScriptApplier(async (script) => {
    const { status, stdout, stderr } = unshare('cat | nft -f - && nft list ruleset', script);
    if (status !== 0) throw new Error(stderr.split('\n')[0]);
    ruleset = stdout;
  }, silentLogger);
  const flags = {
    penalties: [],
    isForPods: true,
    isOldNft: false,
    allowsIpv6Routers: false,
  };
  await applier.apply(
    renderTablesScript([
      buildPortSecurityTable({ ports: [], gateways: [], bridge: EMPTY_BRIDGE_SNAPSHOT, ...flags }),
    ]),
  );
  assert.match(ruleset, /@dhcp-rates .* log group/);
  assert.match(ruleset, /goto unknown/);
});
