/**
 * Tests listing nftables chains and rules from the real kernel.
 *
 * @tools iptables
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  hashNftablesTable,
  listNftablesChains,
  readNftablesRules,
} from '../../../../../lib/sys/netlink/nftables-listing.ts';
import { withNetns } from '../../../../../lib/sys/netns.ts';
import { Lab } from '../../../../support/lab/lab.ts';
import { requireNetns, requireTool } from '../../../../support/requirements.ts';

const IPV4 = 2;
const RULES = `
table ip t {
  chain input {
    type filter hook input priority -5; policy drop;
    counter
    tcp dport 22 counter accept comment "one"
    ip saddr { 10.0.0.1, 10.0.0.9-10.0.0.20 } jump inner
  }
  chain inner { }
  set some { type ipv4_addr; elements = { 10.1.0.1, 10.1.0.2 }; }
  map ways { type ipv4_addr : verdict; elements = { 10.2.0.1 : jump inner }; }
  set closed { type ifname; flags timeout; elements = { "a" }; }
  set seen { type ipv4_addr; flags dynamic, timeout; timeout 1m; }
}
table inet t { chain input { }; }
`;

test("an nftables table's fingerprint changes only when its configuration changes", async (t) => {
  if (!requireNetns(t) || !requireTool(t, 'nft')) return;
  const lab = Lab.forTest(t);
  const netns = lab.addNetns('rules');
  const path = `/run/netns/${netns}`;
  const read = () => withNetns(path, () => hashNftablesTable(IPV4, 't'));
  assert.equal(read(), '');
  lab.nft(netns, RULES);
  assert.deepEqual(withNetns(path, listNftablesChains), [
    {
      family: 2,
      table: 't',
      name: 'input',
      hook: { number: 1, type: 'filter', dropsByDefault: true },
    },
    { family: 2, table: 't', name: 'inner', hook: null },
    { family: 1, table: 't', name: 'input', hook: null },
  ]);
  // The fingerprint ignores counter values, and set elements that are dynamic or have a timeout.
  lab.ip(netns, ['link set lo up']);
  lab.nft(netns, 'add rule ip t input ip daddr 127.0.0.1 udp dport 9 update @seen { ip saddr }');
  const first = read();
  const counted = await lab.exec(netns, [
    'sh',
    '-c',
    'ping -c1 -W1 127.0.0.1; nft list table ip t',
  ]);
  assert.match(counted.stdout, /counter packets [1-9]/);
  lab.nft(netns, 'add element ip t seen { 10.3.0.1 }\nadd element ip t closed { "b" timeout 9s }');
  assert.equal(read(), first);
  lab.nft(netns, 'add element ip t some { 10.1.0.1 }\nadd chain inet t input');
  assert.equal(read(), first, 'no-op updates keep the fingerprint');
  let before = first;
  for (const change of [
    'insert rule ip t input accept',
    'add rule ip t inner drop comment "one"',
    'flush chain ip t inner',
    'add element ip t some { 10.1.0.3 }',
    'delete element ip t some { 10.1.0.1 }',
    'flush map ip t ways',
    'add element ip t closed { "c" }',
    'add chain ip t input { policy accept; }',
    'add chain ip t more',
    'add set ip t more { type ipv4_addr; }',
    'add table ip t { flags dormant; }',
  ]) {
    lab.nft(netns, change);
    const now = read();
    assert.notEqual(now, before, change);
    before = now;
  }
});

test('rules created by nft and by iptables-nft are listed with their matches and verdicts', async (t) => {
  if (!requireNetns(t) || !requireTool(t, 'nft') || !requireTool(t, 'iptables-nft')) return;
  const lab = Lab.forTest(t);
  const netns = lab.addNetns('rules');
  for (const words of [
    ['-N', 'USER'],
    ['-A', 'FORWARD', '-j', 'USER'],
    ['-A', 'FORWARD', '-o', 'weave', '-j', 'DROP'],
    ['-A', 'FORWARD', '-m', 'comment', '--comment', 'rest', '-j', 'REJECT'],
  ]) {
    const { code, stderr } = await lab.exec(netns, ['iptables-nft', ...words]);
    assert.equal(code, 0, stderr);
  }
  lab.nft(netns, 'insert rule ip filter FORWARD iifname "weave" accept comment "of ours"');
  const rules = withNetns(`/run/netns/${netns}`, () =>
    readNftablesRules(IPV4, 'filter', 'FORWARD'),
  );
  assert.deepEqual(
    rules.map((rule) => rule.expressionSummaries),
    [
      ['meta', '== weave', 'accept'],
      ['counter', 'jump USER'],
      ['oifname', '== weave', 'counter', 'drop'],
      ['comment', 'counter', 'REJECT'],
    ],
  );
  lab.nft(netns, `delete rule ip filter FORWARD handle ${rules[0]?.handle}`);
  assert.equal(
    withNetns(`/run/netns/${netns}`, () => readNftablesRules(IPV4, 'filter', 'FORWARD')).length,
    3,
  );
});
