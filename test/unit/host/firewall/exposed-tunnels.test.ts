/** Tests which VPN tunnels `weave expose` admits. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { buildHostTable } from '../../../../host/firewall/host-ruleset.ts';
import { renderTablesScript } from '../../../../host/firewall/nft-table-spec.ts';
import { createIpConfigurator } from '../../../../host/linux/ip-configurator.ts';
import { parseCidr } from '../../../../lib/core/ip.ts';
import { netnsHandle } from '../../../support/fakes/netns-handle.ts';
import { hostRulesetInput } from '../../../support/host-ruleset-input.ts';
import { requireNetns } from '../../../support/requirements.ts';
import { listTunnelCommands, listWgQuickCommands } from '../../../support/vpn-rules.ts';
import { addNetns } from '../../lib/sys/netns-lab.ts';

test('only a tunnel that leads to particular networks counts as a site', (t) => {
  if (!requireNetns(t)) return;
  const netns = addNetns(t, 'h');
  for (const command of [
    ...listTunnelCommands('wg0', '10.8.0.2/24'),
    ...listWgQuickCommands('wg0'),
    ...listTunnelCommands('openvpn', '10.9.0.2/24'),
    'route add 128.0.0.0/1 dev openvpn',
    ...listTunnelCommands('split', '10.10.0.2/24'),
    'route add 32.0.0.0/3 dev split',
    ...listTunnelCommands('starting', '10.11.0.2/32'),
    ...listTunnelCommands('office', '10.12.0.2/32'),
    'route add 192.168.0.0/16 dev office',
  ])
    netns.ip(...command.split(' '));
  const handle = netnsHandle(netns.path);
  assert.deepEqual(createIpConfigurator(handle).siteTunnels(handle), ['office']);
});

test('a private subnet is open to sites and Tailscale, and a public one to every interface', () => {
  const exposures = [
    { cidr: parseCidr('10.32.0.1/12'), masquerade: false, open: true },
    { cidr: parseCidr('2001:db8::1/64'), masquerade: false, open: true },
  ];
  const table = buildHostTable(hostRulesetInput({ exposures, siteTunnels: ['office'] }));
  for (const zone of ['overlay', 'overlay-address']) {
    const pattern = new RegExp(`ip6? daddr .*(?= return comment "underlay -> ${zone}")`, 'g');
    assert.deepEqual(renderTablesScript([table]).match(pattern), [
      'ip6 daddr 2001:db8::/64',
      'ip daddr 10.32.0.0/12 meta iiftype != 65534',
      'ip daddr 10.32.0.0/12 iifname "tailscale*"',
      'ip daddr 10.32.0.0/12 iifname "office"',
    ]);
  }
});
