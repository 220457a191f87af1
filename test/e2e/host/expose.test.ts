/**
 * The host's own addresses on the overlay: reachability, masquerading, repair, memory.
 *
 * @tools iptables
 */
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { type TestContext, test } from 'node:test';
import { parseCidr, parseIp } from '../../../core/ip.js';
import { requireNetns, requireTool } from '../../support/requirements.js';
import { waitFor } from '../../support/wait.js';
import { HostRig, hasCode, memoryStore, run } from './rig.js';

const PLAIN = { multicastRoute: true };
const EXPOSED = '10.2.1.100/24';

const ready = (t: TestContext): boolean => requireNetns(t) && requireTool(t, 'nft');

/** A network behind the host, with counters of who its packets come from. */
async function addWorld(rig: HostRig): Promise<string> {
  const world = await rig.addNetns('world');
  await rig.ip('link', 'add', 'up0', 'type', 'veth', 'peer', 'name', 'eth0', 'netns', world);
  await rig.ip('addr', 'add', '192.0.2.1/24', 'dev', 'up0');
  await rig.ip('link', 'set', 'up0', 'up');
  await run('ip', '-n', world, 'addr', 'add', '192.0.2.2/24', 'dev', 'eth0');
  await run('ip', '-n', world, 'link', 'set', 'eth0', 'up');
  await run('ip', '-n', world, 'route', 'add', '10.2.1.0/24', 'via', '192.0.2.1');
  await rig.inside(rig.host, 'sysctl', '-q', 'net.ipv4.ip_forward=1');
  await rig.inside(world, 'nft', 'add table ip seen');
  await rig.inside(
    world,
    'nft',
    'add chain ip seen arrived { type filter hook input priority 0; }',
  );
  for (const source of ['192.0.2.1', '10.2.1.1']) {
    await rig.inside(world, 'nft', `add rule ip seen arrived ip saddr ${source} counter`);
  }
  return world;
}

async function packetsFrom(rig: HostRig, world: string, source: string): Promise<number> {
  const text = await rig.rules(world);
  const match = new RegExp(`ip saddr ${source.replaceAll('.', '\\.')} counter packets (\\d+)`);
  return Number(match.exec(text)?.[1]);
}

test('the host reaches workloads only while it is exposed', async (t) => {
  if (!ready(t)) return;
  const rig = await HostRig.create(t);
  const a = await rig.addNetns('a');
  // New namespaces take it from the machine that the test runs on.
  await rig.inside(rig.host, 'sysctl', '-q', 'net.ipv4.ip_forward=0');
  const network = await rig.up();
  await network.weaveAttach.attach(a, ['10.2.1.1/24'], PLAIN);
  assert.equal(await rig.pings(rig.host, '10.2.1.1'), false);
  await network.expose(EXPOSED, { masquerade: true });
  await network.expose(EXPOSED, { masquerade: true });
  assert.equal(await rig.pings(rig.host, '10.2.1.1'), true);
  // Hosts with such an address could not be reached any more.
  assert.deepEqual(network.routes.overlayNetworkOf(parseIp('10.2.1.7')), parseCidr('10.2.1.0/24'));
  await rig.ip('route', 'add', '10.2.1.7', 'dev', 'lo');
  assert.equal(network.routes.overlayNetworkOf(parseIp('10.2.1.7')), null);
  await network.hide(EXPOSED);
  await network.hide(EXPOSED);
  assert.equal(await rig.pings(rig.host, '10.2.1.1'), false);
  assert.deepEqual(await rig.addresses(rig.host, 'weave'), []);
  assert.doesNotMatch(await rig.rules(), /10\.2\.1|224\.0\.0\.0/);
});

test('VXLAN does not fill the table of connections', async (t) => {
  if (!ready(t)) return;
  const rig = await HostRig.create(t);
  await addWorld(rig);
  const network = await rig.up();
  await rig.ip('link', 'add', 'vethwe-vxlan', 'type', 'veth', 'peer', 'name', 'other');
  await network.expose(EXPOSED, { masquerade: true });
  const tracked = async (port: number): Promise<boolean> => {
    await rig.inside(rig.host, 'bash', '-c', `echo x > /dev/udp/192.0.2.2/${port}`);
    const table = await rig.inside(rig.host, 'cat', '/proc/net/nf_conntrack');
    return table.includes(`dport=${port}`);
  };
  assert.equal(await tracked(7000), true);
  network.setNeighbours([parseIp('192.0.2.2')]);
  await network.reconcile();
  assert.equal(await tracked(6784), false);
});

test('an address that dhcpcd has given the bridge is not taken for an exposed one', async (t) => {
  if (!ready(t)) return;
  const rig = await HostRig.create(t);
  const network = await rig.up();
  await network.expose(EXPOSED, { masquerade: true });
  await rig.ip('addr', 'add', '169.254.7.7/16', 'dev', 'weave');
  const next = await rig.up();
  assert.deepEqual(
    next.exposures().map(({ cidr }) => cidr),
    [EXPOSED],
  );
});

test('several addresses of one network can be hidden singly', async (t) => {
  if (!ready(t)) return;
  const rig = await HostRig.create(t);
  const network = await rig.up();
  for (const cidr of [EXPOSED, '10.2.1.101/24', '10.3.1.100/24']) {
    await network.expose(cidr, { masquerade: true });
  }
  await network.hide(EXPOSED);
  assert.deepEqual((await rig.addresses(rig.host, 'weave')).sort(), [
    '10.2.1.101/24',
    '10.3.1.100/24',
  ]);
  assert.match(await rig.rules(), /ip saddr 10\.2\.1\.0\/24 ip daddr != 10\.2\.1\.0\/24 masq/);
  await assert.rejects(
    network.expose('10.2.1.0/24', { masquerade: true }),
    hasCode('address-unusable'),
  );
});

test('workloads keep their address on their way to others through a service', async (t) => {
  if (!ready(t)) return;
  const rig = await HostRig.create(t);
  const [a, b] = [await rig.addNetns('a'), await rig.addNetns('b')];
  await rig.inside(rig.host, 'sysctl', '-q', 'net.ipv4.ip_forward=1');
  const policies = { portSecurity: { checksPods: false, expectNpc: true } };
  const network = await rig.up(policies);
  await network.weaveAttach.attach(a, ['10.2.1.1/24'], PLAIN);
  await network.weaveAttach.attach(b, ['10.2.1.130/24'], PLAIN);
  await run('ip', '-n', a, 'route', 'add', '10.96.0.1', 'via', '10.2.1.100');
  await network.expose(EXPOSED, { masquerade: true });
  // As kube-proxy does, if it was told another network of the pods or to masquerade everything.
  const rules = [
    'add table ip kube',
    'add chain ip kube there { type nat hook prerouting priority -100; }',
    'add rule ip kube there ip daddr 10.96.0.1 meta mark set meta mark or 0x4000 dnat to 10.2.1.130',
    'add chain ip kube back { type nat hook postrouting priority 100; }',
    'add rule ip kube back meta mark and 0x4000 != 0 masquerade',
  ];
  await rig.inside(rig.host, 'nft', rules.join('; '));
  await rig.inside(b, 'nft', 'add table ip seen');
  await rig.inside(b, 'nft', 'add chain ip seen arrived { type filter hook input priority 0; }');
  for (const source of ['10.2.1.1', '10.2.1.200']) {
    await rig.inside(b, 'nft', `add rule ip seen arrived ip saddr ${source} counter`);
  }
  await rig.pings(a, '10.96.0.1');
  assert.equal(await packetsFrom(rig, b, '10.2.1.1'), 0);
  // A workload that calls itself needs another address, and may be on this host only.
  await network.keepSourcesTo(['10.2.1.0-10.2.1.255']);
  await rig.pings(a, '10.96.0.1');
  assert.equal(await packetsFrom(rig, b, '10.2.1.1'), 0);
  await network.keepSourcesTo(['10.2.1.0-10.2.1.127']);
  await rig.pings(a, '10.96.0.1');
  assert.ok((await packetsFrom(rig, b, '10.2.1.1')) > 0);
  // One of another host that comes here for a service would get the answer from an unknown address.
  const far = await rig.addNetns('far');
  await network.weaveAttach.attach(far, ['10.2.1.200/24'], PLAIN);
  // Also right after it has asked the workload itself.
  await rig.pings(far, '10.2.1.130');
  const direct = await packetsFrom(rig, b, '10.2.1.200');
  await run('ip', '-n', far, 'route', 'add', '10.96.0.1', 'via', '10.2.1.100');
  assert.equal(await rig.pings(far, '10.96.0.1'), true);
  assert.equal(await packetsFrom(rig, b, '10.2.1.200'), direct);
  // Without policies nobody looks at the source, and perhaps the bridge does not see to answers.
  const listing = ['nft', 'list', 'table', 'ip', 'weave'];
  assert.match(await rig.inside(rig.host, ...listing), /mark set/);
  const plain = await rig.up();
  await plain.keepSourcesTo(['10.2.1.0-10.2.1.127']);
  assert.doesNotMatch(await rig.inside(rig.host, ...listing), /mark set/);
});

test('clients from outside keep their address on their way to workloads of this host', async (t) => {
  if (!ready(t)) return;
  const rig = await HostRig.create(t);
  const a = await rig.addNetns('a');
  const world = await addWorld(rig);
  const network = await rig.up();
  await network.weaveAttach.attach(a, ['10.2.1.1/24'], PLAIN);
  await run('ip', '-n', a, 'route', 'add', 'default', 'via', '10.2.1.100');
  await network.expose(EXPOSED, { masquerade: true });
  await rig.inside(a, 'nft', 'add table ip seen');
  await rig.inside(a, 'nft', 'add chain ip seen arrived { type filter hook input priority 0; }');
  await rig.inside(a, 'nft', 'add rule ip seen arrived ip saddr 192.0.2.2 counter');
  assert.equal(await rig.pings(world, '10.2.1.1'), true);
  assert.equal(await packetsFrom(rig, a, '192.0.2.2'), 0);
  // Nobody else's range keeps it.
  await network.keepSourcesTo(['10.2.1.64-10.2.1.127']);
  assert.equal(await rig.pings(world, '10.2.1.1'), true);
  assert.equal(await packetsFrom(rig, a, '192.0.2.2'), 0);
  await network.keepSourcesTo(['10.2.1.0-10.2.1.63']);
  assert.equal(await rig.pings(world, '10.2.1.1'), true);
  assert.ok((await packetsFrom(rig, a, '192.0.2.2')) > 0);
  // And what workloads begin comes from the host's address as before.
  const replies = await packetsFrom(rig, world, '10.2.1.1');
  assert.equal(await rig.pings(a, '192.0.2.2'), true);
  assert.equal(await packetsFrom(rig, world, '10.2.1.1'), replies);
});

/** Starts a server that says where it is. */
function serve(t: TestContext, netns: string, port: number, text: string): void {
  const program = `require('net').createServer((s) => s.end('${text}')).listen(${port})`;
  const server = spawn('ip', ['netns', 'exec', netns, process.execPath, '-e', program]);
  t.after(() => server.kill());
}

test('rules of the guide for Weave Net 2 export and import services', async (t) => {
  if (!ready(t) || !requireTool(t, 'iptables')) return;
  const rig = await HostRig.create(t);
  const a = await rig.addNetns('a');
  const world = await addWorld(rig);
  // The world does not know the overlay.
  await run('ip', '-n', world, 'route', 'del', '10.2.1.0/24');
  const network = await rig.up();
  await network.weaveAttach.attach(a, ['10.2.1.1/24'], PLAIN);
  await network.expose(EXPOSED, { masquerade: true });
  serve(t, a, 4422, 'workload');
  serve(t, world, 2211, 'world');
  const rule = 'iptables -w -t nat -A PREROUTING -p tcp';
  for (const text of [
    `${rule} -i up0 --dport 2211 -j DNAT --to-destination 10.2.1.1:4422`,
    `${rule} -d 10.2.1.100 --dport 3322 -j DNAT --to-destination 192.0.2.2:2211`,
  ]) {
    await rig.inside(rig.host, ...text.split(' '));
  }
  const call = (netns: string, place: string): Promise<string> =>
    rig.inside(netns, 'bash', '-c', `cat < /dev/tcp/${place}`).catch(() => '');
  await waitFor('service of the workload', 5000, async () => {
    return (await call(world, '192.0.2.1/2211')) === 'workload';
  });
  await waitFor('service of the world', 5000, async () => {
    return (await call(a, '10.2.1.100/3322')) === 'world';
  });
});

test('masquerading hides workloads from the world; without it they are seen', async (t) => {
  if (!ready(t)) return;
  const rig = await HostRig.create(t);
  const a = await rig.addNetns('a');
  const world = await addWorld(rig);
  const network = await rig.up();
  await network.weaveAttach.attach(a, ['10.2.1.1/24'], PLAIN);
  await run('ip', '-n', a, 'route', 'add', 'default', 'via', '10.2.1.100');
  await network.expose(EXPOSED, { masquerade: true });
  assert.equal(await rig.pings(a, '192.0.2.2'), true);
  assert.equal(await packetsFrom(rig, world, '10.2.1.1'), 0);
  assert.ok((await packetsFrom(rig, world, '192.0.2.1')) > 0);
  // The world reaches workloads through the host's route as well.
  assert.equal(await rig.pings(world, '10.2.1.1'), true);
  await network.expose(EXPOSED, { masquerade: false });
  assert.equal(await rig.pings(a, '192.0.2.2'), true);
  assert.ok((await packetsFrom(rig, world, '10.2.1.1')) > 0);
  assert.doesNotMatch(await rig.rules(), /masquerade/);
});

test('an exposed address with a longer prefix leaves traffic between workloads alone', async (t) => {
  if (!ready(t)) return;
  const rig = await HostRig.create(t);
  const [a, b] = [await rig.addNetns('a'), await rig.addNetns('b')];
  await addWorld(rig);
  await rig.ip('route', 'add', 'default', 'via', '192.0.2.2');
  const network = await rig.up();
  await network.weaveAttach.attach(a, ['10.2.1.1/16'], PLAIN);
  await network.weaveAttach.attach(b, ['10.2.2.2/16'], PLAIN);
  await rig.inside(b, 'nft', 'add table ip seen');
  await rig.inside(b, 'nft', 'add chain ip seen arrived { type filter hook input priority 0; }');
  await rig.inside(b, 'nft', 'add rule ip seen arrived ip saddr 10.2.1.1 counter');
  await network.expose(EXPOSED, { masquerade: true });
  assert.deepEqual([await rig.pings(a, '10.2.2.2'), await rig.pings(b, '10.2.1.1')], [true, true]);
  assert.ok((await packetsFrom(rig, b, '10.2.1.1')) > 0, 'each sees who the other is');
});

test('rules of others that masquerade all private networks hide no workload', async (t) => {
  if (!ready(t)) return;
  const rig = await HostRig.create(t);
  const [a, b] = [await rig.addNetns('a'), await rig.addNetns('b')];
  await rig.inside(rig.host, 'nft', 'add table ip user');
  const chain = 'out { type nat hook postrouting priority 100; }';
  await rig.inside(rig.host, 'nft', `add chain ip user ${chain}`);
  await rig.inside(rig.host, 'nft', 'add rule ip user out ip saddr 10.0.0.0/8 masquerade');
  const network = await rig.up();
  await network.weaveAttach.attach(a, ['10.2.1.1/24'], PLAIN);
  await network.weaveAttach.attach(b, ['10.2.1.2/24'], PLAIN);
  await network.reconcile();
  await rig.inside(b, 'nft', 'add table ip seen');
  await rig.inside(b, 'nft', 'add chain ip seen arrived { type filter hook input priority 0; }');
  await rig.inside(b, 'nft', 'add rule ip seen arrived ip saddr 10.2.1.1 counter');
  assert.equal(await rig.pings(a, '10.2.1.2'), true);
  await network.expose(EXPOSED, { masquerade: true });
  assert.equal(await rig.pings(a, '10.2.1.2'), true);
  assert.equal(await packetsFrom(rig, b, '10.2.1.1'), 4);
});

test('after a reboot, a host has the addresses again that it had, and only these', async (t) => {
  if (!ready(t)) return;
  const rig = await HostRig.create(t);
  const exposureStore = memoryStore(null);
  const first = await rig.up({ exposureStore });
  await first.expose(EXPOSED, { masquerade: false });
  await first.expose('10.3.1.1/24', { masquerade: true, automatic: true });
  const records = first.exposures();
  const rules = await rig.rules();
  // The next router is started beside a bridge, and after a reboot without one.
  for (const change of ['up', 'del']) {
    await rig.ip(
      'link',
      change === 'up' ? 'set' : 'del',
      'weave',
      ...(change === 'up' ? ['up'] : []),
    );
    await rig.inside(rig.host, 'nft', 'flush ruleset');
    const next = await rig.up({ exposureStore });
    assert.deepEqual(next.exposures(), records);
    assert.deepEqual(await rig.addresses(rig.host, 'weave'), [EXPOSED, '10.3.1.1/24']);
    assert.equal(await rig.rules(), rules);
  }
  const { cidr } = records[0] as (typeof records)[number];
  await (await rig.up({ exposureStore })).hide(cidr);
  await rig.ip('link', 'del', 'weave');
  await rig.up({ exposureStore });
  assert.deepEqual(await rig.addresses(rig.host, 'weave'), ['10.3.1.1/24']);
});

test('an address waits while its network is that of a cable of this host', async (t) => {
  if (!ready(t)) return;
  const rig = await HostRig.create(t);
  const exposureStore = memoryStore(null);
  await (await rig.up({ exposureStore })).expose(EXPOSED, { masquerade: true });
  // The host was moved to another site, where the network of the same name is real.
  await rig.ip('link', 'del', 'weave');
  await rig.ip('link', 'add', 'site', 'type', 'veth', 'peer', 'name', 'cable');
  await rig.ip('addr', 'add', '10.2.1.7/24', 'dev', 'site');
  await rig.ip('link', 'set', 'site', 'up');
  const network = await rig.up({ exposureStore });
  assert.deepEqual(await rig.addresses(rig.host, 'weave'), []);
  assert.match(
    rig.health.all.join(),
    /cannot restore an exposed address on this host: .* this host reaches 10\.2\.1\.0\/24 over "site"/,
  );
  await rig.ip('link', 'del', 'site');
  assert.equal(await network.reconcile(), true);
  assert.deepEqual(await rig.addresses(rig.host, 'weave'), [EXPOSED]);
  assert.doesNotMatch(rig.health.all.join(), /cannot restore an exposed address/);
});

test('an address that somebody else gave the bridge is left to them', async (t) => {
  if (!ready(t)) return;
  const rig = await HostRig.create(t);
  const exposureStore = memoryStore(null);
  const network = rig.network({ exposureStore });
  // By the router that hands over to this one.
  await (await rig.up({ exposureStore })).expose(EXPOSED, { masquerade: true });
  // As keepalived does, on the host that is to answer for it.
  const [, prefix] = EXPOSED.split('/');
  const moving = `10.3.1.1/${prefix}`;
  await rig.ip('addr', 'add', moving, 'dev', 'weave');
  await network.setUp();
  assert.deepEqual(
    network.exposures().map(({ cidr }) => cidr),
    [EXPOSED],
  );
  await rig.ip('addr', 'del', moving, 'dev', 'weave');
  await network.reconcile();
  assert.doesNotMatch(await rig.ip('addr', 'show', 'weave'), /10\.3\.1\.1/);
});

test('damaged rules of the host come back at once, whatever was damaged', async (t) => {
  if (!ready(t)) return;
  const rig = await HostRig.create(t);
  const network = await rig.up();
  await network.expose(EXPOSED, { masquerade: true });
  const rules = await rig.rules();
  assert.equal(await network.reconcile(), false);
  const damages = [
    'flush ruleset',
    'delete table ip6 weave',
    'delete table ip weave',
    'flush table ip weave',
    'flush chain ip weave postrouting',
    'insert rule ip weave forward drop',
  ];
  for (const [index, damage] of damages.entries()) {
    await rig.inside(rig.host, 'nft', damage);
    await waitFor(`repair after ${damage}`, 1000, async () => (await rig.rules()) === rules);
    assert.equal(network.counters().ruleRepairs, index + 1, damage);
  }
});

test('an address that somebody removes from the bridge comes back', async (t) => {
  if (!ready(t)) return;
  const rig = await HostRig.create(t);
  const network = await rig.up();
  await network.expose(EXPOSED, { masquerade: true });
  await rig.ip('addr', 'flush', 'dev', 'weave');
  assert.equal(await network.reconcile(), true);
  assert.deepEqual(await rig.addresses(rig.host, 'weave'), [EXPOSED]);
  assert.equal(network.counters().addressRepairs, 1);
});

test('routes that lead an exposed address elsewhere are named', async (t) => {
  if (!ready(t)) return;
  const rig = await HostRig.create(t);
  await addWorld(rig);
  const network = await rig.up();
  assert.deepEqual(network.routes.clashes(['192.0.2.7/24', '10.2.1.1/24']), [
    '192.0.2.7/24 is in 192.0.2.0/24, which this host reaches over "up0"',
  ]);
});

test('a route that takes a part of the overlay later is in the status while it exists', async (t) => {
  if (!ready(t)) return;
  const rig = await HostRig.create(t);
  await addWorld(rig);
  const network = await rig.up();
  await network.expose('10.32.0.1/12', { masquerade: true });
  // As a VPN brings it; a wider one loses against the overlay's.
  await rig.ip('route', 'add', '10.40.0.0/16', 'via', '192.0.2.2');
  await rig.ip('route', 'add', '10.0.0.0/8', 'via', '192.0.2.2');
  network.routes.check();
  const [warning = '', ...rest] = rig.health.all.filter((text) => !/forwarding/.test(text));
  assert.match(warning, /^10\.40\.0\.0\/16 is part of .* 10\.32\.0\.0\/12 but .* over "up0"/);
  assert.deepEqual(rest, []);
  await rig.ip('route', 'del', '10.40.0.0/16');
  network.routes.check();
  assert.doesNotMatch(rig.health.all.join(), /is part of|ip rule/);
  // Tailscale has a table of its own, which is asked before the main one.
  await rig.ip('route', 'add', '10.0.0.0/8', 'via', '192.0.2.2', 'table', '52');
  await rig.ip('rule', 'add', 'priority', '5270', 'lookup', '52');
  network.routes.check();
  assert.match(rig.health.all.join(), /\(see "ip rule"\) sends .* 10\.32\.0\.0\/12 over "up0"/);
});

test('an address that nobody has asked for leaves a VPN its network', async (t) => {
  if (!ready(t)) return;
  const rig = await HostRig.create(t);
  await rig.ip('tuntap', 'add', 'tun0', 'mode', 'tun');
  await rig.ip('link', 'set', 'tun0', 'up');
  await rig.ip('route', 'add', '10.0.0.0/8', 'dev', 'tun0');
  const network = await rig.up();
  const exposing = network.expose('10.32.0.1/12', { masquerade: false, automatic: true });
  await assert.rejects(exposing, { code: 'network-taken' });
  assert.deepEqual(await rig.addresses(rig.host, 'weave'), []);
  // A user knows better.
  await network.expose('10.32.0.1/12', { masquerade: false });
  assert.deepEqual(await rig.addresses(rig.host, 'weave'), ['10.32.0.1/12']);
});

/**
 *   admin 10.40.0.7 ── router ── 192.0.2.2 host ── bridge 10.32.0.5/12 ── workload 10.40.0.8
 */
test('an administrator with an address of the range still reaches this host', async (t) => {
  if (!ready(t)) return;
  const rig = await HostRig.create(t);
  const [admin, router, a] = await Promise.all(
    ['admin', 'router', 'a'].map((n) => rig.addNetns(n)),
  );
  const link = async (netns: string, cidr: string, far: string, gateway: string): Promise<void> => {
    const peer = ['peer', 'name', 'eth0', 'netns', netns];
    await run('ip', '-n', router as string, 'link', 'add', far, 'type', 'veth', ...peer);
    for (const [place, dev, address] of [
      [netns, 'eth0', cidr],
      [router, far, gateway],
    ] as [string, string, string][]) {
      await run('ip', '-n', place, 'addr', 'add', address, 'dev', dev);
      await run('ip', '-n', place, 'link', 'set', 'dev', dev, 'up');
    }
    const via = gateway.replace(/\/.*/, '');
    await run('ip', '-n', netns, 'route', 'add', 'default', 'via', via);
  };
  await link(admin as string, '10.40.0.7/24', 'to-admin', '10.40.0.1/24');
  await link(rig.host, '192.0.2.2/24', 'to-host', '192.0.2.1/24');
  await rig.inside(router as string, 'sysctl', '-q', 'net.ipv4.ip_forward=1');
  // As Red Hat's distributions set it: packets from where no answer would go are dropped.
  await rig.inside(rig.host, 'sysctl', '-q', 'net.ipv4.conf.eth0.rp_filter=1');
  // The administrator has rules, too. They get the same priorities as ours would.
  await rig.ip('rule', 'add', 'from', '198.51.100.1', 'to', '203.0.113.0/24', 'table', 'main');
  const calls = (): Promise<boolean> => rig.pings(admin as string, '192.0.2.2');
  const network = await rig.up();
  await network.weaveAttach.attach(a as string, ['10.40.0.8/12'], PLAIN);
  await network.expose('10.32.0.5/12', { masquerade: false, automatic: true });
  assert.equal(await calls(), true);
  assert.equal(await rig.pings(rig.host, '10.40.0.8'), true);
  assert.equal(await rig.pings(a as string, '10.32.0.5'), true);
  // A VPN that comes later has a part of the range.
  await rig.ip('link', 'add', 'vpn', 'type', 'bridge');
  await rig.ip('link', 'set', 'vpn', 'up');
  await rig.ip('addr', 'add', '10.41.0.1/24', 'dev', 'vpn');
  assert.match(await rig.ip('route', 'get', '10.41.0.7', 'from', '10.41.0.1'), /dev vpn/);
  // Other software removes what it did not make, and the host gets another router.
  await rig.ip('rule', 'del', 'table', '22350');
  await run('ip', '-n', router as string, 'addr', 'add', '192.0.2.3/24', 'dev', 'to-host');
  assert.equal(await calls(), false);
  await network.reconcile();
  assert.equal(await calls(), true);
  const ways = ['nexthop', 'via', '192.0.2.3', 'nexthop', 'via', '192.0.2.1'];
  await rig.ip('route', 'replace', 'default', ...ways);
  network.routes.check();
  assert.equal(await calls(), true);
  assert.match(
    await rig.ip('route', 'show', 'table', '22350'),
    /^default via 192\.0\.2\.3 dev eth0/,
  );
  // Workloads that reach the world through this host have such addresses, too.
  await network.expose('10.32.0.5/12', { masquerade: true });
  assert.doesNotMatch(await rig.ip('rule'), /10\.32/);
  assert.match(await rig.ip('rule'), /from 198\.51\.100\.1 to 203/);
  await network.hide('10.32.0.5/12');
  assert.equal(await calls(), true);
});

test('without NAT in the kernel, only names are missing', async (t) => {
  if (!ready(t)) return;
  const rig = await HostRig.create(t);
  const network = rig.network({}, [], (modules) => ({
    ...modules,
    nft: {
      ...modules.nft,
      apply: async (netns, script) => {
        if (script.includes('type nat')) throw new Error('Could not process rule: no NAT');
        await modules.nft.apply(netns, script);
      },
    },
  }));
  await network.setUpBridge();
  const server = { addresses: ['10.32.0.1'], port: 6787, clientPort: 53 };
  // As at a restart, before the rules are laid.
  await network.setNameServer(server);
  await network.setUpRules();
  await network.expose('10.32.0.1/12', { masquerade: false });
  assert.match(rig.health.all.join(), /workloads cannot resolve names .*no NAT/);
  assert.equal(await network.reconcile(), false);
});
