/** Tests changing interfaces, addresses and routes against the real kernel. */

import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { createIpConfigurator } from '../../../../host/linux/ip-configurator.ts';
import {
  describePolicyRouting,
  removePolicyRouting,
} from '../../../../host/linux/policy-routing.ts';
import { parseCidr, parseIp } from '../../../../lib/core/ip.ts';
import { netnsHandle } from '../../../support/fakes/netns-handle.ts';
import { requireNetns } from '../../../support/requirements.ts';
import { addNetns, sysctl } from '../../lib/sys/netns-lab.ts';

test("a workload's veth pair, addresses and routes can be created and removed", async (t) => {
  if (!requireNetns(t)) return;
  const host = addNetns(t, 'h');
  const pod = addNetns(t, 'p');
  const outside = netnsHandle(host.path);
  const inside = netnsHandle(pod.path);
  const ip = createIpConfigurator(outside);
  ip.change(outside, [
    { addBridge: 'br0', mac: '82:00:00:00:00:01', mtu: 1400 },
    { setLink: 'br0', up: true },
  ]);
  assert.match(host.ip('-d', 'link', 'show', 'br0'), /stp_state 0 .* mcast_snooping 0 /);
  const pair = { portName: 'port', bridge: 'br0', name: 'e0', netns: inside, mac: null };
  const { index } = ip.addVethPair({ ...pair, mtu: null, alias: 'c1' });
  ip.change(outside, [{ setLink: 'port', hairpin: true, up: true }]);
  assert.match(host.ip('-d', 'link', 'show', 'port'), /mtu 1400 .*master br0 .*hairpin on/s);
  assert.match(host.ip('link', 'show', 'port'), /alias c1/);
  ip.change(inside, [
    { addAddress: parseCidr('10.2.1.1/24'), dev: 'e0' },
    { addAddress: parseCidr('10.2.2.1/32'), dev: 'e0' },
    { setLink: 'e0', up: true },
    { addRoute: parseCidr('224.0.0.0/4'), gateway: null, dev: 'e0' },
    { addRoute: parseCidr('0.0.0.0/0'), gateway: parseIp('10.2.1.254'), dev: 'e0' },
  ]);
  const addresses = pod.ip('addr', 'show', 'e0');
  assert.match(addresses, /inet 10\.2\.1\.1\/24 brd 10\.2\.1\.255 scope global e0/);
  assert.match(addresses, /inet 10\.2\.2\.1\/32 scope global e0/);
  const routes = pod.ip('route');
  assert.match(routes, /^default via 10\.2\.1\.254 dev e0 *$/m);
  assert.match(routes, /^224\.0\.0\.0\/4 dev e0 scope link *$/m);
  ip.change(inside, [{ deleteAddress: parseCidr('10.2.2.1/32'), dev: 'e0' }]);
  assert.doesNotMatch(pod.ip('addr', 'show', 'e0'), /10\.2\.2\.1/);
  await ip.remove(index);
  await ip.remove(index);
  assert.doesNotMatch(pod.ip('link', 'show'), /e0/);
});

test('a batch of link changes stops at the first failure and reports the interface and errno', (t) => {
  if (!requireNetns(t)) return;
  const { path } = addNetns(t, 'h');
  const netns = netnsHandle(path);
  const ip = createIpConfigurator(netns);
  const br0 = { addBridge: 'br0', mac: '82:00:00:00:00:01', mtu: 1400 };
  assert.throws(() => ip.change(netns, [br0, { setLink: 'gone', up: true }, { setLink: 'br0' }]), {
    code: 'ip-failed',
    message: /^interface "gone": netlink: ENODEV/,
  });
  assert.equal(ip.links(netns).length, 2);
  const pair = { portName: 'port', name: 'port2', netns, mac: null, mtu: null };
  assert.throws(() => ip.addVethPair({ ...pair, bridge: 'br1' }), { code: 'ip-failed' });
  // A failure at any step leaves no interfaces behind.
  assert.throws(() => ip.addVethPair({ ...pair, bridge: 'br0', alias: 'x'.repeat(300) }));
  assert.equal(ip.links(netns).length, 2);
  ip.addVethPair({ ...pair, bridge: 'br0' });
  assert.throws(() => ip.addVethPair({ ...pair, bridge: 'br0' }), { code: 'EEXIST' });
});

test('adding too many ports to a bridge fails with an error that explains the 1,023-port limit', (t) => {
  if (!requireNetns(t)) return;
  const netns = netnsHandle(addNetns(t, 'h').path);
  const ip = createIpConfigurator(netns);
  ip.change(netns, [{ addBridge: 'br0', mac: '82:00:00:00:00:01', mtu: 1400 }]);
  const numbers = Array.from({ length: 512 }, (_, index) => index);
  for (const n of numbers) {
    ip.addVethPair({
      portName: `a${n}`,
      bridge: 'br0',
      name: `b${n}`,
      netns,
      mac: null,
      mtu: null,
    });
  }
  const others = numbers.map((n) => ({ setLink: `b${n}`, master: 'br0' }));
  const full = {
    code: 'ip-failed',
    message: /^interface "b511": the bridge has reached .* 1023 ports/,
  };
  assert.throws(() => ip.change(netns, others), full);
});

function hostWithOverlay(t: TestContext) {
  const netns = addNetns(t, 'h');
  for (const [name, address] of [
    ['eth0', '198.51.100.1/24'],
    ['br0', '10.2.0.1/16'],
  ] as const) {
    netns.ip('link', 'add', name, 'type', 'bridge');
    netns.ip('addr', 'add', address, 'dev', name);
    netns.ip('link', 'set', name, 'up');
  }
  netns.ip('route', 'add', 'default', 'via', '198.51.100.254');
  return netns;
}

const OVERLAY_PLAN = {
  bridge: 'br0',
  addresses: [parseCidr('10.2.0.1/16')],
  servedNetworks: [],
  meshPort: 6783,
  repliesOverUplink: true,
};

test('no route in the main table takes packets for the overlay off the bridge, except to a LAN', (t) => {
  if (!requireNetns(t)) return;
  const netns = hostWithOverlay(t);
  const host = netnsHandle(netns.path);
  const ip = createIpConfigurator(host);
  const run = (command: string): string => netns.ip(...command.split(' '));
  sysctl(netns.name, 'net.ipv4.ip_forward', '1');
  run('addr add 10.3.0.1/16 dev br0');
  run('addr add fd00:2::1/64 dev br0 nodad');
  const addresses = ['10.2.0.1/16', '10.3.0.1/16', 'fd00:2::1/64'].map(parseCidr);
  const plan = { ...OVERLAY_PLAN, addresses };
  ip.syncOverlayRoutes(host, plan, true);
  run('route add 10.2.0.9 via 198.51.100.66 proto dhcp');
  run('route add 10.2.1.0/24 dev eth0 proto dhcp');
  run('route replace 10.3.0.0/16 via 198.51.100.66');
  run('route add fd00:2::9 dev eth0 proto ra');
  const expectBridge = (): void => {
    assert.match(run('route get 10.2.0.9'), /dev br0 .*src 10\.2\.0\.1 /);
    assert.match(run('route get 10.3.0.9'), /dev br0 .*src 10\.3\.0\.1 /);
    for (const lookup of [
      '10.2.1.9',
      '10.2.0.9 from 10.2.0.1',
      '10.2.0.9 from 203.0.113.1 iif eth0',
      'fd00:2::9',
    ])
      assert.match(run(`route get ${lookup}`), /dev br0/, lookup);
  };
  // The rules work before the router has noticed the routes, and afterwards.
  expectBridge();
  run('addr add 10.2.7.1/24 dev eth0');
  run('route add 10.2.7.128/25 via 198.51.100.66');
  run('route add 10.2.8.0/24 via 10.2.0.2');
  ip.syncOverlayRoutes(host, plan, true);
  expectBridge();
  assert.match(run('route get 10.2.7.200'), /^10\.2\.7\.200 dev eth0/, "the host's own LAN");
  assert.match(run('route get 10.2.8.9'), /via 10\.2\.0\.2 dev br0/, 'a routed subnet');
  assert.match(run('route get 10.2.1.9 from 198.51.100.1'), /dev eth0/, 'a reply');
  assert.match(run('route get 10.2.1.9 ipproto tcp dport 6783'), /dev eth0/, 'a peer');
  // The source of new connections follows the host's address.
  sysctl(netns.name, 'net.ipv4.conf.br0.promote_secondaries', '1');
  run('addr add 10.2.0.5/16 dev br0');
  run('addr del 10.2.0.1/16 dev br0');
  ip.syncOverlayRoutes(host, { ...plan, addresses: [parseCidr('10.2.0.5/16')] }, true);
  assert.match(run('route get 10.2.0.9'), /dev br0 .*src 10\.2\.0\.5 /);
});

test('policy routing keeps router-to-router traffic on the underlay without changing unrelated rules', (t) => {
  if (!requireNetns(t)) return;
  const netns = hostWithOverlay(t);
  const host = netnsHandle(netns.path);
  const ip = createIpConfigurator(host);
  // Users add such a rule when a VPN's rules would otherwise capture the overlay subnet.
  netns.ip('rule', 'add', 'to', '10.2.0.0/16', 'lookup', 'main', 'priority', '100');
  ip.syncOverlayRoutes(host, OVERLAY_PLAN, true);
  ip.syncOverlayRoutes(host, OVERLAY_PLAN, true);
  assert.match(netns.ip('rule'), /^100:\tfrom all to 10\.2\.0\.0\/16 lookup main/m);
  assert.match(netns.ip('rule'), /lookup 22350/);
  ip.syncOverlayRoutes(host, { ...OVERLAY_PLAN, addresses: [] }, true);
  netns.ip('rule', 'del', 'priority', '100');

  const ports = { meshPort: 6783, peerPorts: [7000, 6783] };
  const plan = { bridge: 'br0', overlayNetworks: [parseCidr('10.2.0.0/16')], ...ports };
  ip.syncUnderlayRoutes(host, plan);
  netns.ip('route', 'replace', 'default', 'via', '10.2.0.2');
  ip.syncUnderlayRoutes(host, plan);
  const portTo = (address: string, port = 6784, ...from: string[]): string =>
    netns.ip('route', 'get', address, ...from, 'ipproto', 'tcp', 'dport', `${port}`);
  assert.match(portTo('203.0.113.1'), /via 198\.51\.100\.254 dev eth0/);
  assert.match(portTo('203.0.113.1', 7000), /dev eth0/, 'a peer with another port');
  assert.match(portTo('10.2.0.9'), /dev br0/, 'a workload');
  const back = netns.ip('route', 'get', '203.0.113.1', 'from', '198.51.100.1');
  assert.match(back, /dev eth0/, 'the lookup of a strict reverse-path filter');
  sysctl(netns.name, 'net.ipv4.ip_forward', '1');
  const container = ['from', '192.0.2.7', 'iif', 'eth0'];
  assert.match(portTo('203.0.113.1', 6784, ...container), /via 10\.2\.0\.2 dev br0/, 'forwarded');
  ip.syncUnderlayRoutes(host, { ...plan, meshPort: 7000, peerPorts: [] });
  assert.match(netns.ip('rule'), /dport 7000-7002/);
  assert.match(netns.ip('rule'), /sport 7021-7023/, 'lanes');
  assert.match(portTo('203.0.113.1'), /via 10\.2\.0\.2 dev br0/);
  // Repeat with the overlay default route in a custom table whose rule takes precedence.
  netns.ip('route', 'replace', 'default', 'via', '198.51.100.254');
  ip.syncUnderlayRoutes(host, plan);
  assert.doesNotMatch(netns.ip('rule'), /proto 87/);
  netns.ip('route', 'add', 'default', 'via', '10.2.0.2', 'table', '100');
  netns.ip('rule', 'add', 'lookup', '100', 'priority', '50');
  assert.match(portTo('203.0.113.1'), /dev br0/);
  ip.syncUnderlayRoutes(host, plan);
  assert.match(portTo('203.0.113.1'), /dev eth0/);
  assert.match(portTo('203.0.113.1', 80), /dev br0/);
  removePolicyRouting(host);
  assert.doesNotMatch(netns.ip('rule'), /proto 87/);
});

test('replaces the underlay rule for one peer with a rule for its port, and removes everything', (t) => {
  if (!requireNetns(t)) return;
  const netns = hostWithOverlay(t);
  const host = netnsHandle(netns.path);
  const ip = createIpConfigurator(host);
  const before = netns.ip('rule') + netns.ip('route', 'show', 'table', 'all', 'proto', 'boot');
  const plan = {
    bridge: 'br0',
    overlayNetworks: [parseCidr('10.2.0.0/16')],
    meshPort: 6783,
    peerPorts: [443],
    listPeerEndpoints: () => [{ ip: parseIp('203.0.113.1'), port: 443 }],
  };
  const route = { destination: parseCidr('192.168.1.0/24'), device: '', gateway: null };
  ip.syncLanRoutes(host, { routes: [route], sources: plan.overlayNetworks });
  ip.syncOverlayRoutes(host, OVERLAY_PLAN, true);
  // A route in this table shows that the host uses an exit node.
  netns.ip('route', 'add', 'unreachable', 'default', 'table', '22353');
  ip.syncUnderlayRoutes(host, plan);
  assert.match(netns.ip('rule'), /from all to 203\.0\.113\.1 iif lo dport 443 /);
  removePolicyRouting(host, ['exit']);
  ip.syncUnderlayRoutes(host, plan);
  assert.match(netns.ip('rule'), /from all iif lo dport 443 /);
  assert.doesNotMatch(netns.ip('rule'), /203\.0\.113\.1/);
  assert.ok(describePolicyRouting(host).includes('192.168.1.0/24 in table 22352'));
  removePolicyRouting(host);
  assert.deepEqual(describePolicyRouting(host), []);
  assert.equal(
    netns.ip('rule') + netns.ip('route', 'show', 'table', 'all', 'proto', 'boot'),
    before,
  );
});

/**
 * Different ways to route default traffic over the overlay. The test updates the underlay rules
 * after each command.
 */
const ROUTES_OVER: Readonly<Record<string, readonly string[]>> = {
  'the old route is deleted first': ['route del default', 'route add default via 10.2.0.2'],
  'multipath route': [
    'route replace default nexthop via 198.51.100.254 nexthop via 10.2.0.2 weight 256',
  ],
  'lower metric': [
    ...['route add default via 198.51.100.254 metric 100', 'route del default metric 0'],
    'route add default via 10.2.0.2 metric 5',
  ],
  'nexthop object': ['nexthop add id 7 via 10.2.0.2 dev br0', 'route replace default nhid 7'],
  'macvlan on the bridge': [
    ...['link add top link br0 type macvlan', 'link set top up'],
    'route replace default via 10.2.0.2 dev top onlink',
  ],
  'VXLAN tunnel over the overlay': [
    ...['link add top type vxlan id 5 remote 10.2.0.2 dstport 4789', 'link set top up'],
    'route replace default dev top',
  ],
};

const UNDERLAY_PLAN = {
  bridge: 'br0',
  overlayNetworks: [parseCidr('10.2.0.0/16')],
  meshPort: 6783,
  peerPorts: [],
};

for (const [name, commands] of Object.entries(ROUTES_OVER)) {
  test(`mesh traffic stays on the underlay when the default route uses the overlay: ${name}`, (t) => {
    if (!requireNetns(t)) return;
    const netns = hostWithOverlay(t);
    const host = netnsHandle(netns.path);
    const ip = createIpConfigurator(host);
    ip.syncUnderlayRoutes(host, UNDERLAY_PLAN);
    for (const command of commands) {
      netns.ip(...command.split(' '));
      ip.syncUnderlayRoutes(host, UNDERLAY_PLAN);
    }
    const to = (port: string) =>
      netns.ip('route', 'get', '203.0.113.1', 'ipproto', 'udp', 'dport', port);
    assert.match(to('6783'), /via 198\.51\.100\.254 dev eth0 table 22351/);
    assert.doesNotMatch(to('80'), /table 22351/);
  });
}

test('mesh traffic reaches the previous subnet through the gateway after the host has moved', (t) => {
  if (!requireNetns(t)) return;
  const netns = hostWithOverlay(t);
  const host = netnsHandle(netns.path);
  const ip = createIpConfigurator(host);
  for (const command of [
    'route add 172.20.0.0/24 via 10.2.0.2',
    '-4 addr flush dev eth0',
    'addr add 192.0.2.5/24 dev eth0',
    'route add default via 192.0.2.1',
  ]) {
    netns.ip(...command.split(' '));
    ip.syncUnderlayRoutes(host, UNDERLAY_PLAN);
  }
  assert.match(
    netns.ip('route', 'get', '198.51.100.9', 'ipproto', 'udp', 'dport', '6783'),
    /via 192\.0\.2\.1 dev eth0 table 22351/,
  );
});
