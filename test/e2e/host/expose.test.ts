/**
 * Tests exposing the host on the overlay: reachability, masquerading, repair and persistence.
 *
 * @tools iptables
 */

import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { type TestContext, test } from 'node:test';
import { setImmediate } from 'node:timers/promises';
import { parseCidr, parseIp } from '../../../lib/core/ip.ts';
import { reportDuration } from '../../support/durations.ts';
import { memoryHostStore } from '../../support/fakes/host-store.ts';
import { problemLines } from '../../support/problems.ts';
import { requireNetns, requireTool } from '../../support/requirements.ts';
import { SAFETY_VIOLATION } from '../../support/safety.ts';
import { waitFor } from '../../support/wait.ts';
import { HostFixture, hasErrorCode, run } from './rig.ts';

const PLAIN = { multicastRoute: true };
const EXPOSED = '10.2.1.100/24';

const ready = (t: TestContext): boolean => requireNetns(t) && requireTool(t, 'nft');

/** Adds an external network behind the host, which counts incoming packets by source address. */
async function addExternalNetwork(rig: HostFixture): Promise<string> {
  const external = await rig.addNetns('world');
  await rig.ip('link', 'add', 'up0', 'type', 'veth', 'peer', 'name', 'eth0', 'netns', external);
  await rig.ip('addr', 'add', '192.0.2.1/24', 'dev', 'up0');
  await rig.ip('link', 'set', 'up0', 'up');
  await run('ip', '-n', external, 'addr', 'add', '192.0.2.2/24', 'dev', 'eth0');
  await run('ip', '-n', external, 'link', 'set', 'eth0', 'up');
  await run('ip', '-n', external, 'route', 'add', '10.2.1.0/24', 'via', '192.0.2.1');
  await rig.inside(rig.host, 'sysctl', '-q', 'net.ipv4.ip_forward=1');
  await rig.inside(external, 'nft', 'add table ip seen');
  await rig.inside(
    external,
    'nft',
    'add chain ip seen arrived { type filter hook input priority 0; }',
  );
  for (const source of ['192.0.2.1', '10.2.1.1']) {
    await rig.inside(external, 'nft', `add rule ip seen arrived ip saddr ${source} counter`);
  }
  return external;
}

async function packetsFrom(rig: HostFixture, external: string, source: string): Promise<number> {
  const text = await rig.rules(external);
  const match = new RegExp(`ip saddr ${source.replaceAll('.', '\\.')} counter packets (\\d+)`);
  return Number(match.exec(text)?.[1]);
}

test('the host can reach workloads only while it has an exposed overlay address', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const a = await rig.addNetns('a');
  await rig.inside(rig.host, 'sysctl', '-q', 'net.ipv4.ip_forward=0');
  const network = await rig.up();
  await network.interfaceManager.attach(a, ['10.2.1.1/24'], PLAIN);
  assert.equal(await rig.pings(rig.host, '10.2.1.1'), false, SAFETY_VIOLATION);
  const exposing = network.expose(EXPOSED, { masquerade: true });
  await setImmediate();
  // The firewall gets the address first, and nothing may announce it yet.
  assert.deepEqual([network.exposedCidrs().length, network.exposures().length], [1, 0]);
  await exposing;
  await network.expose(EXPOSED, { masquerade: true });
  assert.equal(await rig.pings(rig.host, '10.2.1.1'), true);
  // An underlay host with this address would be unreachable, unless it has a more specific route.
  assert.deepEqual(
    network.routes.overlayNetworkOf(parseIp('10.2.1.7'), 6783),
    parseCidr('10.2.1.0/24'),
  );
  await rig.ip('route', 'add', '10.2.1.7', 'dev', 'lo');
  assert.equal(network.routes.overlayNetworkOf(parseIp('10.2.1.7'), 6783), null);
  await network.hide(EXPOSED);
  await network.hide(EXPOSED);
  assert.equal(await rig.pings(rig.host, '10.2.1.1'), false, SAFETY_VIOLATION);
  assert.deepEqual(await rig.addresses(rig.host, 'weave'), []);
  assert.doesNotMatch(await rig.rules(), /10\.2\.1|224\.0\.0\.0\/4 return/);
});

test('VXLAN traffic to neighbours bypasses conntrack', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  await addExternalNetwork(rig);
  const network = await rig.up();
  await rig.ip('link', 'add', 'vethwe-vxlan', 'type', 'veth', 'peer', 'name', 'other');
  await network.expose(EXPOSED, { masquerade: true });
  const tracked = async (port: number): Promise<boolean> => {
    await rig.inside(rig.host, 'bash', '-c', `echo x > /dev/udp/192.0.2.2/${port}`);
    const table = await rig.inside(rig.host, 'cat', '/proc/net/nf_conntrack');
    return table.includes(`dport=${port}`);
  };
  assert.equal(await tracked(7000), true);
  network.facts.neighbours.value = [parseIp('192.0.2.2')];
  await network.reconcile();
  assert.equal(await tracked(6784), false);
});

test('a link-local address that dhcpcd adds to the bridge is not listed as an exposed overlay address', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const network = await rig.up();
  await network.expose(EXPOSED, { masquerade: true });
  await rig.ip('addr', 'add', '169.254.7.7/16', 'dev', 'weave');
  const next = await rig.up();
  assert.deepEqual(
    next.exposures().map(({ cidr }) => cidr),
    [EXPOSED],
  );
});

test('weave hide removes one exposed address without removing others in the same subnet', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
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
    network.expose('10.2.1.255/24', { masquerade: true }),
    hasErrorCode('address-unusable'),
  );
});

test('traffic between workloads through a service IP keeps its source address', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const a = await rig.addNetns('a');
  const b = await rig.addNetns('b');
  await rig.inside(rig.host, 'sysctl', '-q', 'net.ipv4.ip_forward=1');
  const policies = { expectNpc: true };
  const network = await rig.up(policies);
  await network.interfaceManager.attach(a, ['10.2.1.1/24'], PLAIN);
  await network.interfaceManager.attach(b, ['10.2.1.130/24'], PLAIN);
  await run('ip', '-n', a, 'route', 'add', '10.96.0.1', 'via', '10.2.1.100');
  await network.expose(EXPOSED, { masquerade: true });
  // Simulate kube-proxy with a mismatched cluster CIDR or with --masquerade-all.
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
  // Destinations on this host are still masqueraded, because a workload may reach itself through
  // the service.
  network.facts.unmasqueradedRanges.value = ['10.2.1.0-10.2.1.255'];
  await network.settleFirewall();
  await rig.pings(a, '10.96.0.1');
  assert.equal(await packetsFrom(rig, b, '10.2.1.1'), 0);
  network.facts.unmasqueradedRanges.value = ['10.2.1.0-10.2.1.127'];
  await network.settleFirewall();
  await rig.pings(a, '10.96.0.1');
  assert.ok((await packetsFrom(rig, b, '10.2.1.1')) > 0);
  // A client on another host must be masqueraded, or the reply would bypass this host's reverse
  // NAT.
  const far = await rig.addNetns('far');
  await network.interfaceManager.attach(far, ['10.2.1.200/24'], PLAIN);
  // The client is masqueraded even if it has just contacted the backend directly.
  await rig.pings(far, '10.2.1.130');
  const direct = await packetsFrom(rig, b, '10.2.1.200');
  await run('ip', '-n', far, 'route', 'add', '10.96.0.1', 'via', '10.2.1.100');
  assert.equal(await rig.pings(far, '10.96.0.1'), true);
  assert.equal(await packetsFrom(rig, b, '10.2.1.200'), direct);
  // Without network policies the source address does not matter, so no rule preserves it.
  const listing = ['nft', 'list', 'table', 'inet', 'weave'];
  assert.match(await rig.inside(rig.host, ...listing), /mark set meta mark &/);
  const plain = await rig.up();
  plain.facts.unmasqueradedRanges.value = ['10.2.1.0-10.2.1.127'];
  await plain.settleFirewall();
  assert.doesNotMatch(await rig.inside(rig.host, ...listing), /mark set meta mark &/);
});

test('external clients keep their source address when connecting to local workloads', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const a = await rig.addNetns('a');
  const external = await addExternalNetwork(rig);
  const network = await rig.up();
  await network.interfaceManager.attach(a, ['10.2.1.1/24'], PLAIN);
  await run('ip', '-n', a, 'route', 'add', 'default', 'via', '10.2.1.100');
  await network.expose(EXPOSED, { masquerade: true, open: true });
  await rig.inside(a, 'nft', 'add table ip seen');
  await rig.inside(a, 'nft', 'add chain ip seen arrived { type filter hook input priority 0; }');
  await rig.inside(a, 'nft', 'add rule ip seen arrived ip saddr 192.0.2.2 counter');
  assert.equal(await rig.pings(external, '10.2.1.1'), true);
  assert.equal(await packetsFrom(rig, a, '192.0.2.2'), 0);
  // Traffic to addresses outside this host's ranges is still masqueraded.
  network.facts.unmasqueradedRanges.value = ['10.2.1.64-10.2.1.127'];
  await network.settleFirewall();
  assert.equal(await rig.pings(external, '10.2.1.1'), true);
  assert.equal(await packetsFrom(rig, a, '192.0.2.2'), 0);
  network.facts.unmasqueradedRanges.value = ['10.2.1.0-10.2.1.63'];
  await network.settleFirewall();
  assert.equal(await rig.pings(external, '10.2.1.1'), true);
  assert.ok((await packetsFrom(rig, a, '192.0.2.2')) > 0);
  // Outbound connections from workloads are still masqueraded.
  const replies = await packetsFrom(rig, external, '10.2.1.1');
  assert.equal(await rig.pings(a, '192.0.2.2'), true);
  assert.equal(await packetsFrom(rig, external, '10.2.1.1'), replies);
});

/** Starts a TCP server that sends `text` to each client. */
function serve(t: TestContext, netns: string, port: number, text: string): void {
  const program = `require('net').createServer((s) => s.end('${text}')).listen(${port})`;
  const server = spawn('ip', ['netns', 'exec', netns, process.execPath, '-e', program]);
  t.after(() => server.kill());
}

test('the iptables rules for exporting and importing services in the Weave Net 2 guide still work', async (t) => {
  if (!ready(t) || !requireTool(t, 'iptables')) return;
  const rig = await HostFixture.create(t);
  const a = await rig.addNetns('a');
  const external = await addExternalNetwork(rig);
  // The external network has no route to the overlay.
  await run('ip', '-n', external, 'route', 'del', '10.2.1.0/24');
  const network = await rig.up();
  await network.interfaceManager.attach(a, ['10.2.1.1/24'], PLAIN);
  await network.expose(EXPOSED, { masquerade: true });
  serve(t, a, 4422, 'workload');
  serve(t, external, 2211, 'world');
  const rule = 'iptables -w -t nat -A PREROUTING -p tcp';
  for (const text of [
    `${rule} -i up0 --dport 2211 -j DNAT --to-destination 10.2.1.1:4422`,
    `${rule} -d 10.2.1.100 --dport 3322 -j DNAT --to-destination 192.0.2.2:2211`,
  ]) {
    await rig.inside(rig.host, ...text.split(' '));
  }
  const call = (netns: string, place: string): Promise<string> =>
    rig.inside(netns, 'bash', '-c', `cat < /dev/tcp/${place}`).catch(() => '');
  await waitFor("a reply from the workload's service", 5000, async () => {
    return (await call(external, '192.0.2.1/2211')) === 'workload';
  });
  await waitFor('a reply from the external service', 5000, async () => {
    return (await call(a, '10.2.1.100/3322')) === 'world';
  });
});

test("outbound workload traffic uses the host's address only if masquerading is enabled", async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const a = await rig.addNetns('a');
  const external = await addExternalNetwork(rig);
  const network = await rig.up();
  await network.interfaceManager.attach(a, ['10.2.1.1/24'], PLAIN);
  await run('ip', '-n', a, 'route', 'add', 'default', 'via', '10.2.1.100');
  await network.expose(EXPOSED, { masquerade: true, open: true });
  assert.equal(await rig.pings(a, '192.0.2.2'), true);
  assert.equal(await packetsFrom(rig, external, '10.2.1.1'), 0);
  assert.ok((await packetsFrom(rig, external, '192.0.2.1')) > 0);
  // The external network can also reach workloads by routing through the host.
  assert.equal(await rig.pings(external, '10.2.1.1'), true);
  await network.expose(EXPOSED, { masquerade: false, open: true });
  assert.equal(await rig.pings(a, '192.0.2.2'), true);
  assert.ok((await packetsFrom(rig, external, '10.2.1.1')) > 0);
  assert.doesNotMatch(await rig.rules(), /masquerade/);
});

test('traffic between workloads is not masqueraded when the host exposes an address with a longer prefix', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const a = await rig.addNetns('a');
  const b = await rig.addNetns('b');
  await addExternalNetwork(rig);
  await rig.ip('route', 'add', 'default', 'via', '192.0.2.2');
  const network = await rig.up();
  await network.interfaceManager.attach(a, ['10.2.1.1/16'], PLAIN);
  await network.interfaceManager.attach(b, ['10.2.2.2/16'], PLAIN);
  await rig.inside(b, 'nft', 'add table ip seen');
  await rig.inside(b, 'nft', 'add chain ip seen arrived { type filter hook input priority 0; }');
  await rig.inside(b, 'nft', 'add rule ip seen arrived ip saddr 10.2.1.1 counter');
  await network.expose(EXPOSED, { masquerade: true });
  assert.deepEqual([await rig.pings(a, '10.2.2.2'), await rig.pings(b, '10.2.1.1')], [true, true]);
  assert.ok((await packetsFrom(rig, b, '10.2.1.1')) > 0, 'the source address is not masqueraded');
});

test('a third-party masquerade rule for 10.0.0.0/8 does not affect traffic between workloads', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const a = await rig.addNetns('a');
  const b = await rig.addNetns('b');
  await rig.inside(rig.host, 'nft', 'add table ip user');
  const chain = 'out { type nat hook postrouting priority 100; }';
  await rig.inside(rig.host, 'nft', `add chain ip user ${chain}`);
  await rig.inside(rig.host, 'nft', 'add rule ip user out ip saddr 10.0.0.0/8 masquerade');
  const network = await rig.up();
  await network.interfaceManager.attach(a, ['10.2.1.1/24'], PLAIN);
  await network.interfaceManager.attach(b, ['10.2.1.2/24'], PLAIN);
  await network.reconcile();
  await rig.inside(b, 'nft', 'add table ip seen');
  await rig.inside(b, 'nft', 'add chain ip seen arrived { type filter hook input priority 0; }');
  await rig.inside(b, 'nft', 'add rule ip seen arrived ip saddr 10.2.1.1 counter');
  assert.equal(await rig.pings(a, '10.2.1.2'), true);
  await network.expose(EXPOSED, { masquerade: true });
  assert.equal(await rig.pings(a, '10.2.1.2'), true);
  assert.equal(await packetsFrom(rig, b, '10.2.1.1'), 4);
});

test('a reboot restores the addresses added by weave expose, but not those removed by weave hide', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const store = memoryHostStore(null);
  const first = await rig.up({ store });
  await first.expose(EXPOSED, { masquerade: false });
  await first.expose('10.3.1.1/24', { masquerade: true, automatic: true });
  const records = first.exposures();
  const rules = await rig.rules();
  // Simulate a router restart, where the bridge still exists, and then a reboot, where it does not.
  for (const change of ['up', 'del']) {
    await rig.ip(
      'link',
      change === 'up' ? 'set' : 'del',
      'weave',
      ...(change === 'up' ? ['up'] : []),
    );
    await rig.inside(rig.host, 'nft', 'flush ruleset');
    const next = await rig.up({ store });
    assert.deepEqual(next.exposures(), records);
    assert.deepEqual(await rig.addresses(rig.host, 'weave'), [EXPOSED, '10.3.1.1/24']);
    assert.equal(await rig.rules(), rules);
  }
  const { cidr } = records[0] as (typeof records)[number];
  await (await rig.up({ store })).hide(cidr);
  await rig.ip('link', 'del', 'weave');
  await rig.up({ store });
  assert.deepEqual(await rig.addresses(rig.host, 'weave'), ['10.3.1.1/24']);
});

test('an exposed host address is not restored if another interface is using its subnet', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const store = memoryHostStore(null);
  await (await rig.up({ store })).expose(EXPOSED, { masquerade: true });
  // Simulate moving the host to a site whose LAN uses the same subnet.
  await rig.ip('link', 'del', 'weave');
  await rig.ip('link', 'add', 'site', 'type', 'veth', 'peer', 'name', 'cable');
  await rig.ip('addr', 'add', '10.2.1.7/24', 'dev', 'site');
  await rig.ip('link', 'set', 'site', 'up');
  const network = await rig.up({ store });
  assert.deepEqual(await rig.addresses(rig.host, 'weave'), []);
  assert.match(
    problemLines(rig.health).join(),
    /cannot restore an exposed address on this host: .* this host reaches 10\.2\.1\.0\/24 over "site"/,
  );
  await rig.ip('link', 'del', 'site');
  assert.equal(await network.reconcile(), true);
  assert.deepEqual(await rig.addresses(rig.host, 'weave'), [EXPOSED]);
  assert.doesNotMatch(problemLines(rig.health).join(), /cannot restore an exposed address/);
});

test('weave hide clears the warning about an address that could not be restored', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  await rig.ip('link', 'add', 'site', 'up', 'type', 'veth', 'peer', 'name', 'cable');
  await rig.ip('addr', 'add', '10.2.1.7/24', 'dev', 'site');
  const stored = { cidr: EXPOSED, masquerade: true, automatic: false, open: false };
  const network = await rig.up({ store: memoryHostStore([stored]) });
  assert.match(problemLines(rig.health).join(), /cannot restore an exposed address/);
  await network.hide(EXPOSED);
  await network.reconcile();
  assert.doesNotMatch(problemLines(rig.health).join(), /cannot restore an exposed address/);
});

test('the router does not manage an address that another program added to the bridge', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const store = memoryHostStore(null);
  const network = rig.network({ store });
  // The previous router exposes an address just before handing over.
  await (await rig.up({ store })).expose(EXPOSED, { masquerade: true });
  // Add a floating IP, as keepalived does on the active host.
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

test("the host's nftables rules are restored after being deleted or modified", async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const network = await rig.up();
  await network.expose(EXPOSED, { masquerade: true });
  const rules = await rig.rules();
  assert.equal(await network.reconcile(), false);
  const damages = [
    'flush ruleset',
    'delete table inet weave',
    'flush table inet weave',
    'flush chain inet weave postrouting',
    'insert rule inet weave forward drop',
  ];
  for (const [index, damage] of damages.entries()) {
    await rig.inside(rig.host, 'nft', damage);
    const damagedMs = performance.now();
    await waitFor(`repair after ${damage}`, 1000, async () => (await rig.rules()) === rules);
    reportDuration('firewall-repair', performance.now() - damagedMs);
    // A repair is counted only once its `nft` process has exited.
    await waitFor(`the count after ${damage}`, 1000, () => network.counters().ruleRepairs > index);
    assert.equal(network.counters().ruleRepairs, index + 1, damage);
  }
});

test('repeating a firewall setting fails for as long as the kernel rejects the rules', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  let suffix = '';
  const network = rig.network({}, [], (deps) => ({
    ...deps,
    nft: { ...deps.nft, apply: (netns, script) => deps.nft.apply(netns, script + suffix) },
  }));
  await network.setUp();
  await network.expose(EXPOSED, { masquerade: true });
  const ranges = ['10.2.1.0-10.2.1.63'];
  suffix = 'delete table ip missing\n';
  network.facts.unmasqueradedRanges.value = ranges;
  await assert.rejects(network.settleFirewall(), { code: 'nft-failed' });
  await assert.rejects(network.settleFirewall(), { code: 'nft-failed' });
  suffix = '';
  await network.settleFirewall();
  assert.match(await rig.rules(), /ip daddr .*10\.2\.1\.0(\/26|-10\.2\.1\.63).* return/);
});

test('an exposed address is restored after it is removed from the bridge', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const network = await rig.up();
  await network.expose(EXPOSED, { masquerade: true });
  await rig.ip('addr', 'flush', 'dev', 'weave');
  assert.equal(await network.reconcile(), true);
  assert.deepEqual(await rig.addresses(rig.host, 'weave'), [EXPOSED]);
  assert.equal(network.counters().addressRepairs, 1);
});

test('an address that overlaps an existing route is reported with the conflicting interface', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  await addExternalNetwork(rig);
  const network = await rig.up();
  assert.deepEqual(network.routes.describeConflicts(['192.0.2.7/24', '10.2.1.1/24']), [
    'address 192.0.2.7/24 is in 192.0.2.0/24, which this host reaches over "up0"',
  ]);
});

test('a route that shadows part of the overlay raises a warning until it is removed', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  await addExternalNetwork(rig);
  const network = await rig.up();
  await network.expose('10.32.0.1/12', { masquerade: true });
  // Add routes as a VPN would. Only the more specific one takes precedence over the overlay route.
  await rig.ip('route', 'add', '10.40.0.0/16', 'via', '192.0.2.2');
  await rig.ip('route', 'add', '10.0.0.0/8', 'via', '192.0.2.2');
  network.routes.check();
  const [warning = '', ...rest] = problemLines(rig.health).filter(
    (text) => !/forwarding/.test(text),
  );
  assert.match(warning, /^10\.40\.0\.0\/16 is part of .* 10\.32\.0\.0\/12 but .* over "up0"/);
  assert.deepEqual(rest, []);
  await rig.ip('route', 'del', '10.40.0.0/16');
  network.routes.check();
  assert.doesNotMatch(problemLines(rig.health).join(), /is part of|ip rule/);
  // Tailscale uses its own routing table, which is consulted before the main table.
  await rig.ip('route', 'add', '10.0.0.0/8', 'via', '192.0.2.2', 'table', '52');
  await rig.ip('rule', 'add', 'priority', '5270', 'lookup', '52');
  network.routes.check();
  assert.doesNotMatch(problemLines(rig.health).join(), /is part of|ip rule/);
  // The router leaves an early rule for particular destinations in front.
  await rig.ip('rule', 'add', 'priority', '100', 'to', '10.0.0.0/8', 'lookup', '52');
  network.routes.check();
  assert.match(
    problemLines(rig.health).join(),
    /\(see "ip rule"\) sends .* 10\.32\.0\.0\/12 over "up0"/,
  );
});

test('the host is not automatically given an overlay address that overlaps a VPN route', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  await rig.ip('tuntap', 'add', 'tun0', 'mode', 'tun');
  await rig.ip('link', 'set', 'tun0', 'up');
  await rig.ip('route', 'add', '10.0.0.0/8', 'dev', 'tun0');
  const network = await rig.up();
  const exposing = network.expose('10.32.0.1/12', { masquerade: false, automatic: true });
  await assert.rejects(exposing, { code: 'network-taken' });
  assert.deepEqual(await rig.addresses(rig.host, 'weave'), []);
  // An explicit request overrides the check.
  await network.expose('10.32.0.1/12', { masquerade: false });
  assert.deepEqual(await rig.addresses(rig.host, 'weave'), ['10.32.0.1/12']);
});

/**
 * Test topology:
 *   admin 10.40.0.7 ── router ── 192.0.2.2 host ── bridge 10.32.0.5/12 ── workload 10.40.0.8
 */
test('an underlay client whose address is in the overlay range can still reach the host', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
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
  // Enable strict reverse path filtering, which is the default on Red Hat distributions.
  await rig.inside(rig.host, 'sysctl', '-q', 'net.ipv4.conf.eth0.rp_filter=1');
  // Add an unrelated routing rule, which gets the priority that the router's rule would otherwise
  // get.
  await rig.ip('rule', 'add', 'from', '198.51.100.1', 'to', '203.0.113.0/24', 'table', 'main');
  const calls = (): Promise<boolean> => rig.pings(admin as string, '192.0.2.2');
  const network = await rig.up();
  await network.interfaceManager.attach(a as string, ['10.40.0.8/12'], PLAIN);
  await network.expose('10.32.0.5/12', { masquerade: false, automatic: true });
  assert.equal(await calls(), true);
  assert.equal(await rig.pings(rig.host, '10.40.0.8'), true);
  assert.equal(await rig.pings(a as string, '10.32.0.5'), true);
  // A VPN that starts later uses part of the overlay range.
  await rig.ip('link', 'add', 'vpn', 'type', 'bridge');
  await rig.ip('link', 'set', 'vpn', 'up');
  await rig.ip('addr', 'add', '10.41.0.1/24', 'dev', 'vpn');
  assert.match(await rig.ip('route', 'get', '10.41.0.7', 'from', '10.41.0.1'), /dev vpn/);
  // Another program deletes the router's routing rule, and then the default gateway changes.
  await rig.ip('rule', 'del', 'priority', '32765', 'table', '22350');
  await run('ip', '-n', router as string, 'addr', 'add', '192.0.2.3/24', 'dev', 'to-host');
  assert.equal(await calls(), false);
  await network.reconcile();
  assert.equal(await calls(), true);
  const nexthops = ['nexthop', 'via', '192.0.2.3', 'nexthop', 'via', '192.0.2.1'];
  await rig.ip('route', 'replace', 'default', ...nexthops);
  network.routes.check();
  assert.equal(await calls(), true);
  assert.match(
    await rig.ip('route', 'show', 'table', '22350'),
    /^default via 192\.0\.2\.3 dev eth0/,
  );
  // Masquerading removes the route, because forwarded workload traffic also has overlay source
  // addresses.
  await network.expose('10.32.0.5/12', { masquerade: true });
  assert.match(await rig.ip('route', 'get', '10.40.0.7', 'from', '192.0.2.2'), /dev weave/);
  await network.hide('10.32.0.5/12');
  assert.doesNotMatch(await rig.ip('rule'), /10\.32/);
  assert.match(await rig.ip('rule'), /from 198\.51\.100\.1 to 203/);
  assert.equal(await calls(), true);
});

test('on a kernel without NAT, setup succeeds with a warning that workloads cannot use DNS', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const network = rig.network({}, [], (deps) => ({
    ...deps,
    nft: {
      ...deps.nft,
      apply: async (netns, script) => {
        if (script.includes('type nat')) throw new Error('Could not process rule: no NAT');
        await deps.nft.apply(netns, script);
      },
    },
  }));
  await network.setUpBridge();
  const server = { addresses: ['10.32.0.1'], port: 6787, clientPort: 53 };
  // On a restart, the DNS server is configured before the rules are applied.
  network.facts.dnsRedirect.value = server;
  await network.settleFirewall();
  await network.setUpFirewall();
  await network.expose('10.32.0.1/12', { masquerade: false });
  assert.match(problemLines(rig.health).join(), /workloads cannot resolve DNS names .*no NAT/);
  assert.equal(await network.reconcile(), false);
});

test('an overlay address appears only after the rules that isolate it, also at boot', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const saved = [{ cidr: EXPOSED, masquerade: false, automatic: true, open: false }];
  const unguarded: string[] = [];
  const network = rig.network({ store: memoryHostStore(saved) }, [], (deps) => ({
    ...deps,
    nft: {
      ...deps.nft,
      apply: async (netns, script) => {
        const addresses = await rig.addresses(rig.host, 'weave');
        const rules = await rig.rules();
        unguarded.push(
          ...addresses.filter((address) => !rules.includes(address.replace('100/', '0/'))),
        );
        await deps.nft.apply(netns, script);
      },
    },
  }));
  await network.setUp();
  await network.expose('10.3.1.100/24', { masquerade: false });
  assert.deepEqual(await rig.addresses(rig.host, 'weave'), [EXPOSED, '10.3.1.100/24']);
  assert.deepEqual(unguarded, []);
});
