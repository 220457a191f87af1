/** Tests updating nftables set elements and base chains against the real kernel. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { NftablesSetClient } from '../../../../../lib/sys/netlink/nftables-set-client.ts';
import { withNetns } from '../../../../../lib/sys/netns.ts';
import { Lab } from '../../../../support/lab/lab.ts';
import { requireNetns, requireTool } from '../../../../support/requirements.ts';

const BRIDGE = 7;
const ONE = 'add table bridge t\nadd set bridge t s { type ifname; flags timeout; }\n';

const keyOf = (name: string): Buffer => Buffer.from(name.padEnd(16, '\0'), 'latin1');

test('nftables set elements are updated atomically and listed with their comments and timeouts', (t) => {
  if (!requireNetns(t) || !requireTool(t, 'nft')) return;
  const lab = Lab.forTest(t);
  const netns = lab.addNetns('rules');
  const elements = withNetns(`/run/netns/${netns}`, () => new NftablesSetClient(BRIDGE));
  t.after(() => elements.close());
  lab.nft(netns, ONE);
  const element = (name: string, more: object = {}) => ({
    table: 't',
    set: 's',
    key: keyOf(name),
    ...more,
  });
  elements.changeElements({
    removed: [element('nobody')],
    added: [element('a', { comment: 'x' }), element('b', { timeoutMs: 60_000 })],
  });
  const listed = elements.listElements('s', 't').map(({ key, comment, hasTimeout }) => ({
    name: key.toString('latin1').replace(/\0+$/, ''),
    comment,
    hasTimeout,
  }));
  const byName = listed.toSorted((a, b) => a.name.localeCompare(b.name));
  assert.deepEqual(byName, [
    { name: 'a', comment: 'x', hasTimeout: false },
    { name: 'b', comment: '', hasTimeout: true },
  ]);
  const missing = { ...element('c'), set: 'other' };
  assert.throws(() => elements.changeElements({ removed: [], added: [element('c'), missing] }), {
    code: 'ENOENT',
  });
  assert.equal(elements.listElements('s', 't').length, 2);
  // This transaction is larger than a socket's default send buffer.
  const many = Array.from({ length: 4000 }, (_, index) => element(`port${index}`));
  elements.changeElements({ removed: [], added: many });
  assert.equal(elements.listElements('s', 't').length, 4002);
});

test('attaching a chain to a netfilter hook and detaching it are both idempotent', async (t) => {
  if (!requireNetns(t) || !requireTool(t, 'nft')) return;
  const lab = Lab.forTest(t);
  const netns = lab.addNetns('rules');
  const elements = withNetns(`/run/netns/${netns}`, () => new NftablesSetClient(BRIDGE));
  t.after(() => elements.close());
  lab.nft(netns, `${ONE}add chain bridge t inner\n`);
  const hook = { table: 't', name: 'outer', hook: 4, priority: -250, gotoChain: 'inner' };
  const chain = async (): Promise<string> =>
    (await lab.exec(netns, ['nft', 'list', 'chain', 'bridge', 't', 'outer'])).stdout;
  for (const isHooked of [false, true, true, false, false, true]) {
    elements.changeElements({ removed: [], added: [], hooks: { chains: [hook], isHooked } });
    const text = await chain();
    assert.equal(text.includes('hook postrouting priority -250'), isHooked);
    assert.equal(text.split('goto inner').length - 1, isHooked ? 1 : 0);
  }
});
