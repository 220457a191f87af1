/** Sends packets with Tailscale's mark through the host's rules, in the real kernel. */

import assert from 'node:assert/strict';
import { createSocket } from 'node:dgram';
import { test } from 'node:test';
import { buildHostTable } from '../../../../host/firewall/host-ruleset.ts';
import { renderTablesScript } from '../../../../host/firewall/nft-table-spec.ts';
import { NO_ROUTED_LAN_SUBNETS } from '../../../../host/firewall/ruleset-input.ts';
import { runInsideNetns } from '../../../../host/linux/netns-manager.ts';
import { parseCidr, parseIp } from '../../../../lib/core/ip.ts';
import { openMarkedUdpSocket } from '../../../../lib/sys/socket-options.ts';
import { netnsHandle } from '../../../support/fakes/netns-handle.ts';
import { hostRulesetInput } from '../../../support/host-ruleset-input.ts';
import { requireNetns, requireTool } from '../../../support/requirements.ts';
import { runSync } from '../../../support/shell.ts';
import { addNetns, addVethPair } from '../../lib/sys/netns-lab.ts';

const TAILSCALE = 0x8_0000;

test("Tailscale's tunnels stay out of the overlay only while a peer is on Tailscale", async (t) => {
  if (!requireNetns(t) || !requireTool(t, 'nft')) return;
  const netns = addNetns(t, 'h');
  addVethPair(netns, 'weave', '10.32.0.1/12', addNetns(t, 'peer'), 'eth0', '10.32.0.2/12');
  netns.ip('route', 'add', 'default', 'via', '10.32.0.2');
  const setPeer = (address: string): void => {
    const input = hostRulesetInput({
      exposures: [{ cidr: parseCidr('10.32.0.1/12'), masquerade: false, open: false }],
      lans: { ...NO_ROUTED_LAN_SUBNETS, remoteLans: [parseCidr('192.168.1.0/24')] },
      neighbours: [parseIp(address)],
    });
    const script = renderTablesScript([buildHostTable(input)]);
    runSync(['ip', 'netns', 'exec', netns.name, 'sh', '-c', 'echo "$0" | nft -f -', script]);
  };
  const passes = async (to: string, port = 41_641, mark = TAILSCALE): Promise<boolean> => {
    const handle = netnsHandle(netns.path);
    const fd = runInsideNetns(handle, () => openMarkedUdpSocket(mark));
    await using socket = createSocket('udp4').bind({ fd });
    return await new Promise((resolve) => socket.send('x', port, to, (error) => resolve(!error)));
  };

  setPeer('100.64.0.2');
  assert.equal(await passes('10.32.0.2'), false);
  assert.equal(await passes('192.168.1.2'), false);
  assert.equal(await passes('203.0.113.1'), true, 'through an exit node');
  assert.equal(await passes('10.32.0.2', 53), true, 'a DNS query');
  assert.equal(await passes('10.32.0.2', 41_641, 0), true, 'another program');
  setPeer('198.51.100.2');
  assert.equal(await passes('10.32.0.2'), true);
});
