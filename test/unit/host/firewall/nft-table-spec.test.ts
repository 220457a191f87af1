/** Tests the transactions that turn one version of nftables tables into another. */
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { test } from 'node:test';
import {
  type NftTableSpec,
  renderTableDiffScript,
  renderTablesScript,
} from '../../../../host/firewall/nft-table-spec.ts';
import { requireTool } from '../../../support/requirements.ts';

const hook = 'type filter hook input priority 0;';
const table = (content: Partial<NftTableSpec>): NftTableSpec => ({
  family: 'ip',
  name: 't',
  sets: {},
  chains: {},
  ...content,
});
const addresses = (elements: readonly string[]) => ({
  s: { declaration: 'type ipv4_addr;', elements },
});

test('an update between any two versions gives the same tables as a fresh installation', (t) => {
  if (!requireTool(t, 'nft')) return;
  if (spawnSync('unshare', ['-Urn', 'nft', 'add table t']).status !== 0)
    return t.skip('needs user namespaces');
  const install = (...scripts: string[]): string => {
    const command = 'for script; do echo "$script" | nft -f -; done; nft list ruleset';
    const argv = ['-Urn', 'sh', '-ec', command, 'sh', ...scripts];
    const { status, stdout, stderr } = spawnSync('unshare', argv, { encoding: 'utf8' });
    assert.equal(status, 0, stderr);
    return stdout;
  };
  const rules = ['ip saddr @s drop'];
  const versions = [
    [],
    [table({})],
    [table({ sets: addresses(['192.0.2.1']), chains: { input: { rules } } })],
    [table({ sets: addresses(['192.0.2.2']), chains: { input: { hook, rules } } })],
    [
      table({
        sets: { s: { declaration: 'type inet_service;', elements: ['80'] } },
        chains: { input: { hook, rules: ['tcp dport @s drop'] } },
      }),
    ],
    [
      table({
        chains: {
          input: { hook, rules: ['jump a'] },
          b: { rules: ['counter name "denied" drop'] },
          a: { rules: ['jump b'] },
        },
      }),
    ],
  ];
  for (const after of versions) {
    const expected = install(renderTablesScript(after));
    for (const before of versions) {
      const update = renderTableDiffScript(before, after);
      assert.equal(install(renderTablesScript(before), update), expected, update);
      assert.equal(update === '', before === after);
    }
  }
});

test('a base chain is kept when its rules change, so that no packet bypasses it', () => {
  const version = (rule: string) => [table({ chains: { input: { hook, rules: [rule] } } })];
  assert.equal(
    renderTableDiffScript(version('accept'), version('drop')),
    'flush chain ip t input\nadd rule ip t input drop\n',
  );
});

test('the elements of a set are not read if both versions share them', () => {
  const elements = new Proxy<string[]>([], { get: () => assert.fail('read the elements') });
  const version = () => [table({ sets: addresses(elements) })];
  assert.equal(renderTableDiffScript(version(), version()), '');
});
