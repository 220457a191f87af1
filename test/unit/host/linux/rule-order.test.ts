/** Tests the routing rules beside those of Tailscale and wg-quick, against the real kernel. */

import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { createIpConfigurator } from '../../../../host/linux/ip-configurator.ts';
import { monitorOf, type NetnsHandle, withNetlink } from '../../../../host/linux/netns-manager.ts';
import { isFollowedRoute } from '../../../../host/linux/other-tunnels.ts';
import {
  buildContainerRoutes,
  moveEarlyRules,
  removePolicyRouting,
  syncPolicyRouting,
} from '../../../../host/linux/policy-routing.ts';
import { formatCidr, parseCidr, parseIp } from '../../../../lib/core/ip.ts';
import { Netlink } from '../../../../lib/sys/netlink/netlink.ts';
import { netnsHandle } from '../../../support/fakes/netns-handle.ts';
import { requireNetns } from '../../../support/requirements.ts';
import {
  listTailscaleCommands,
  listTunnelCommands,
  listWgQuickCommands,
  WG_QUICK_DOWN,
} from '../../../support/vpn-rules.ts';
import { addNetns, addVethPair, sysctl } from '../../lib/sys/netns-lab.ts';

const ADDRESSES = ['10.32.0.1/12', 'fd00:2::1/64'].map(parseCidr);

function createHost(t: TestContext) {
  const netns = addNetns(t, 'h');
  const handle: NetnsHandle = netnsHandle(netns.path);
  const run = (...commands: string[]): string =>
    commands.map((command) => netns.ip(...command.split(' '))).join('');
  addVethPair(netns, 'eth0', '198.51.100.1/24', addNetns(t, 'lan'), 'eth0', null);
  sysctl(netns.name, 'net.ipv4.ip_forward', '1');
  run(
    ...['link add br0 up type bridge', 'route add default via 198.51.100.254'],
    ...ADDRESSES.map((cidr) => `addr add ${formatCidr(cidr)} dev br0`),
    ...listTunnelCommands('wg0', '10.8.0.2/32'),
    ...listTunnelCommands('tailscale0', '100.64.0.2/32'),
  );
  const ip = createIpConfigurator(handle);
  const ports = { bridge: 'br0', meshPort: 6783 };
  const install = (): void => {
    const overlay = { addresses: ADDRESSES, servedNetworks: [], repliesOverUplink: true };
    ip.syncOverlayRoutes(handle, { ...ports, ...overlay }, true);
    const lan = { destination: parseCidr('192.168.1.0/24'), gateway: parseIp('10.32.0.2') };
    const sources = [parseCidr('10.32.0.0/12')];
    ip.syncLanRoutes(handle, { routes: [{ ...lan, device: 'br0' }], sources });
    ip.syncUnderlayRoutes(handle, { ...ports, overlayNetworks: ADDRESSES, peerPorts: [] });
    withNetlink(handle, (netlink) => {
      const { index } = netlink.link('br0');
      const containers = [parseCidr('10.48.0.5/32')];
      syncPolicyRouting(netlink, buildContainerRoutes(index, parseIp('10.32.0.1'), containers));
    });
  };
  const assertDevices = (expected: Readonly<Record<string, string>>): void => {
    const deviceOf = (lookup: string) => /dev (\S+)/.exec(run(`route get ${lookup}`))?.[1];
    const actual = Object.keys(expected).map((lookup) => [lookup, deviceOf(lookup)]);
    assert.deepEqual(Object.fromEntries(actual), expected, run('rule'));
  };
  return { handle, ip, run, install, assertDevices };
}

const inBothFamilies = (commands: readonly string[]): string[] =>
  commands.flatMap((command) => [`-4 ${command}`, `-6 ${command}`]);

const OURS = {
  '10.32.0.9': 'br0',
  'fd00:2::9': 'br0',
  '10.32.0.9 from 198.51.100.7 iif eth0': 'br0',
  '192.168.1.9': 'br0',
  '192.168.1.9 from 10.32.0.9 iif br0': 'br0',
  '10.48.0.5': 'br0',
};

/** Each VPN carries the Internet. A peer of the mesh lives in the routed LAN. */
const VPNS = {
  'wg-quick': {
    commands: inBothFamilies(listWgQuickCommands()),
    theirs: {
      '203.0.113.1': 'wg0',
      '2001:db8::1': 'wg0',
      '203.0.113.1 from 10.8.0.2': 'wg0',
      '203.0.113.1 mark 51820': 'eth0',
      '198.51.100.7': 'eth0',
      '192.168.1.9 ipproto tcp dport 6783': 'wg0',
    },
  },
  Tailscale: {
    commands: [
      ...inBothFamilies(listTailscaleCommands(['default'])),
      // With an exit node, it also routes each of the host's own subnets.
      ...['100.64.0.1', '10.32.0.0/12', 'fd00:2::/64', '10.0.0.0/8'].map(
        (network) => `route add ${network} dev tailscale0 table 52`,
      ),
    ],
    theirs: {
      '203.0.113.1': 'tailscale0',
      '10.200.0.1': 'tailscale0',
      '100.64.0.1 from 100.64.0.2': 'tailscale0',
      '100.64.0.1 ipproto udp sport 6783': 'tailscale0',
      '10.40.0.7 from 100.64.0.2': 'tailscale0',
      '203.0.113.1 mark 0x80000': 'eth0',
      '192.168.1.9 ipproto tcp dport 6783': 'tailscale0',
    },
  },
};

for (const [name, { commands, theirs }] of Object.entries(VPNS)) {
  for (const order of ['before', 'after'])
    test(`${name} and the overlay keep their traffic if it starts ${order} the router`, (t) => {
      if (!requireNetns(t)) return;
      const { handle, run, install, assertDevices } = createHost(t);
      if (order === 'after') install();
      run(...commands);
      assertDevices(theirs);
      const foreign = run('-4 rule', '-6 rule').replaceAll(/.*proto 87.*\n/g, '');
      if (order === 'before') install();
      else withNetlink(handle, moveEarlyRules);
      assertDevices({ ...OURS, ...theirs });
      const moved = run('-4 rule', '-6 rule');
      install();
      assert.equal(run('-4 rule', '-6 rule'), moved);
      removePolicyRouting(handle);
      assert.equal(run('-4 rule', '-6 rule'), foreign);
    });
}

test('wg-quick stays behind a later Tailscale, as it does without the router', (t) => {
  if (!requireNetns(t)) return;
  const { handle, run, install, assertDevices } = createHost(t);
  install();
  const tailscale = [...listTailscaleCommands([]), 'route add 100.64.0.1 dev tailscale0 table 52'];
  for (const commands of [listWgQuickCommands(), tailscale]) {
    run(...commands);
    withNetlink(handle, moveEarlyRules);
  }
  assertDevices({ ...OURS, '100.64.0.1': 'tailscale0', '203.0.113.1': 'wg0' });
});

test('the rules return to their place after wg-quick, and replace those of an earlier version', (t) => {
  if (!requireNetns(t)) return;
  const { handle, run, install, assertDevices } = createHost(t);
  install();
  assertDevices({ ...OURS, '192.168.1.9 ipproto tcp dport 6783': 'eth0' });
  const listRules = (): string[] => run('rule').split('\n').sort();
  const home = listRules();
  for (const commands of [listWgQuickCommands(), WG_QUICK_DOWN]) {
    run(...commands);
    withNetlink(handle, moveEarlyRules);
  }
  assert.deepEqual(listRules(), home);
  removePolicyRouting(handle);
  run(
    ...[
      '32759 from 0.0.0.0/32 lookup 22356',
      '32760 from 0.0.0.0/32 lookup 22352',
      '32761 to 10.32.0.0/12 iif lo sport 6783-6785 lookup main',
      '32765 to 10.32.0.0/12 lookup 22355',
    ].map((rule) => `rule add protocol 87 priority ${rule}`),
  );
  install();
  assert.deepEqual(listRules(), home);
});

test("a VPN's routes are listed without its default route and its copies of the host's subnets", (t) => {
  if (!requireNetns(t)) return;
  const { handle, ip, run } = createHost(t);
  run(...VPNS.Tailscale.commands, 'route add 172.20.0.0/16 dev wg0 table 7');
  run('rule add fwmark 7 lookup 7');
  const listed = ip.vpnRoutes(handle).map(({ destination }) => formatCidr(destination));
  assert.deepEqual(listed, ['10.0.0.0/8', '100.64.0.1/32']);
});

test('a rule for some traffic keeps its precedence, and its table is not for all traffic', (t) => {
  if (!requireNetns(t)) return;
  const { handle, ip, run, install, assertDevices } = createHost(t);
  const selectors = ['uidrange 1000-1000', 'oif wg0', 'ipproto udp', 'dport 443', 'tos 0x10'];
  run(
    'route add 192.168.0.0/16 dev wg0 table 7',
    'rule add priority 90 l3mdev',
    ...selectors.map((selector) => `rule add priority 100 ${selector} lookup 7`),
  );
  install();
  assert.deepEqual(ip.vpnRoutes(handle), []);
  assertDevices({ '192.168.1.9 uid 1000': 'wg0', '192.168.1.9 ipproto tcp': 'br0' });
});

test("another program's routing table is neither read nor followed", (t) => {
  if (!requireNetns(t)) return;
  const { handle, ip, run, install } = createHost(t);
  const monitor = monitorOf(handle);
  monitor.routeFilter = isFollowedRoute;
  t.after(monitor.subscribe('paths', () => {}));
  run('rule add priority 100 lookup 200');
  const isFollowed = (route: string): boolean => {
    monitor.interfaces();
    // The kernel reports the state of new interfaces late, but not as a route.
    const passes = t.mock.method(monitor, 'routeFilter');
    run(`route add ${route}`);
    monitor.changeCount('paths');
    passes.mock.restore();
    const [destination] = route.split(' ');
    const call = passes.mock.calls.find(
      ({ arguments: [change] }) => formatCidr(change.route.destination) === destination,
    );
    return call?.result ?? assert.fail(`no event for ${route}`);
  };
  assert.equal(isFollowed('20.0.0.0/24 via 198.51.100.254 table 200'), false);
  assert.equal(isFollowed('20.0.1.0/24 via 198.51.100.254'), true);
  assert.equal(isFollowed('20.0.2.0/24 dev tailscale0 table 52'), true);
  assert.equal(isFollowed('20.0.3.0/24 via 10.32.0.2 table 201'), true);
  const dump = t.mock.method(Netlink.prototype, 'dump');
  install();
  ip.vpnRoutes(handle);
  const replies = dump.mock.calls.filter((call) => call.arguments[1] === 'list routes');
  const tables = replies.flatMap(({ result = [] }) => result.map(({ body }) => body.readUInt8(4)));
  assert.ok(tables.includes(254));
  assert.ok(!tables.includes(200));
});
