/** Tests nftables rules that are written over netlink, without the `nft` binary. */

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { test } from 'node:test';
import { buildMulticastSourceFilter } from '../../../../host/firewall/multicast-source-filter.ts';
import { nftTool } from '../../../../host/linux/nft-tool.ts';
import { parseCidr } from '../../../../lib/core/ip.ts';
import { sendFrame } from '../../../../lib/sys/ethernet/packet-socket.ts';
import { withNetns } from '../../../../lib/sys/netns.ts';
import { netnsHandle } from '../../../support/fakes/netns-handle.ts';
import { requireNetns, requireTool } from '../../../support/requirements.ts';
import { EtherType, ethernet, igmpQuery, ipv4, Protocol } from '../../../support/traffic/frames.ts';
import { waitFor } from '../../../support/wait.ts';
import { addNetns, addVethPair } from '../../lib/sys/netns-lab.ts';

test("a workload's multicast filter accepts only traffic from the workload's own subnets", async (t) => {
  if (!requireNetns(t) || !requireTool(t, 'nft')) return;
  const { name, path } = addNetns(t, 'w');
  const netns = netnsHandle(path);
  const listed = (): string =>
    execFileSync('ip', ['netns', 'exec', name, 'nft', 'list', 'ruleset'], { encoding: 'utf8' });
  const addresses = ['10.2.1.1/24', '10.2.1.2/24', '10.4.1.1/32', '10.6.1.1/20'].map(parseCidr);
  for (const device of ['ethwe', 'ethwe', 'eth0']) {
    nftTool.guardMulticast(netns, buildMulticastSourceFilter(device, addresses));
  }
  const match = 'ip daddr 224.0.0.0/4 iifname "ethwe"';
  assert.deepEqual(
    listed()
      .split('\n')
      .map((line) => line.trim())
      .filter((line) => line.includes('ethwe')),
    [
      'chain input-ethwe {',
      `${match} ip saddr 10.2.1.0/24 accept`,
      `${match} ip saddr 10.4.1.1 accept`,
      `${match} ip saddr 10.6.0.0/20 accept`,
      `${match} counter packets 0 bytes 0 drop`,
    ],
  );
  assert.match(listed(), /hook input priority filter; policy accept/);
  nftTool.removeChain(netns, 'weave', 'input-ethwe');
  nftTool.removeChain(netns, 'weave', 'input-ethwe');
  assert.match(listed(), /chain input-eth0/);
  assert.doesNotMatch(listed(), /input-ethwe/);
  nftTool.removeChain(netns, 'weave', 'input-eth0');
  nftTool.removeChain(netns, 'weave', null);
  assert.equal(listed(), '');
});

test('a workload with a multicast filter still receives IGMP queries', async (t) => {
  if (!requireNetns(t) || !requireTool(t, 'nft')) return;
  const host = addNetns(t, 'h');
  const workload = addNetns(t, 'w');
  addVethPair(host, 'port', null, workload, 'ethwe', '10.2.1.1/24');
  nftTool.guardMulticast(
    netnsHandle(workload.path),
    buildMulticastSourceFilter('ethwe', [parseCidr('10.2.1.1/24')]),
  );
  const group = '239.1.2.3';
  workload.ip('addr', 'add', `${group}/32`, 'dev', 'ethwe', 'autojoin');
  const query = ipv4({ from: '0.0.0.0', to: group }, Protocol.igmp, igmpQuery(group), { ttl: 1 });
  const macs = { from: '02:00:00:00:00:01', to: '01:00:5e:01:02:03' };
  const memberships = (): string =>
    execFileSync('ip', ['netns', 'exec', workload.name, 'cat', '/proc/net/igmp'], {
      encoding: 'utf8',
    });
  // The columns are the group address, the number of users, and whether the report timer is
  // running. The query is repeated, because the timer's random delay may end before it is seen.
  await waitFor('a reply', 1000, () => {
    withNetns(host.path, () => sendFrame('port', ethernet(macs, EtherType.ipv4, query)));
    return /030201EF +1 1:/.test(memberships());
  });
});
