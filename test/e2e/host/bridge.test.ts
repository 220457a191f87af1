/**
 * Tests the bridge: creation, adoption from Weave Net 2, the TAP port, repair and reset.
 *
 * @tools tcpdump
 */

import assert from 'node:assert/strict';
import { type ChildProcess, spawn } from 'node:child_process';
import { type TestContext, test } from 'node:test';
import { readBridgeMac } from '../../../host/bridge/bridge.ts';
import { createHostDeps } from '../../../host/linux/host-deps.ts';
import { BRIDGE_PORT_NFT_TABLE } from '../../../lib/api/host-resource-names.ts';
import { parseIp } from '../../../lib/core/ip.ts';
import { parseMac } from '../../../lib/core/mac.ts';
import { Tap } from '../../../lib/sys/ethernet/tap.ts';
import { NativeMemory } from '../../../lib/sys/native-memory.ts';
import { withNetns } from '../../../lib/sys/netns.ts';
import { createContainerEngines } from '../../../workloads/registry/container-inspector.ts';
import { testEnv } from '../../support/env.ts';
import { memoryHostStore } from '../../support/fakes/host-store.ts';
import { requireNetns, requireTool, requireTun } from '../../support/requirements.ts';
import { waitFor } from '../../support/wait.ts';
import { HostFixture, hasErrorCode, PEER_MAC, run } from './rig.ts';

const PLAIN = { multicastRoute: true };

const ready = (t: TestContext): boolean =>
  requireNetns(t) && requireTun(t) && requireTool(t, 'nft');

const linkOf = async (rig: HostFixture, name: string): Promise<string> =>
  rig.ip('-d', '-o', 'link', 'show', 'dev', name);

/** Creates the interfaces of a Weave Net 2 host with bridge type "bridge". */
async function addLegacyBridge(rig: HostFixture): Promise<void> {
  await rig.ip('link', 'add', 'weave', 'address', '82:00:00:00:00:07', 'type', 'bridge');
  const pair = ['vethwe-bridge', 'type', 'veth', 'peer', 'name', 'vethwe-pcap'];
  await rig.ip('link', 'add', ...pair);
  await rig.ip('link', 'set', 'vethwe-bridge', 'mtu', '65535', 'master', 'weave');
  await rig.ip('link', 'set', 'vethwe-pcap', 'mtu', '65535', 'up');
  await rig.ip('link', 'set', 'vethwe-bridge', 'up');
  await rig.ip('link', 'set', 'weave', 'mtu', '65535', 'up');
}

test('a new bridge has the documented MAC address, MTU and options', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const deps = createHostDeps(
    { hostNetnsPath: `/run/netns/${rig.host}`, engines: createContainerEngines([]) },
    testEnv(),
  );
  t.after(() => deps.netns.host.close());
  assert.equal(await readBridgeMac('weave', deps), null);
  const network = await rig.up();
  assert.equal(await readBridgeMac('weave', deps), 0x820000000001);
  const link = await linkOf(rig, 'weave');
  assert.match(link, /mtu 1376 .*state (UP|DOWN|UNKNOWN)/);
  assert.match(link, new RegExp(`link/ether ${PEER_MAC} .* stp_state 0 .* mcast_snooping 0`));
  assert.match(await rig.rules(), /ip daddr 127\.0\.0\.0\/8 iif != "?lo"? jump to-api/);
  const { mac, mtu, cidrs } = await network.bridgeState();
  assert.deepEqual([mac, mtu, cidrs], [0x820000000001, 1376, []]);
  await network.setUp();
  const other = await rig.up({ mtu: 1400 });
  assert.equal((await other.bridgeState()).mtu, 1400);
});

test("adding the TAP device to the bridge does not change the bridge's MTU or MAC address", async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const network = await rig.up();
  await assert.rejects(network.attachTap(), hasErrorCode('tap-missing'));
  await rig.ip('tuntap', 'add', 'dev', 'vethwe-tap', 'mode', 'tap');
  await network.attachTap();
  await network.attachTap();
  assert.match(await linkOf(rig, 'vethwe-tap'), /mtu 65521 .*master weave/);
  assert.match(await linkOf(rig, 'weave'), new RegExp(`mtu 1376 .*${PEER_MAC}`));
  await rig.ip('link', 'set', 'vethwe-tap', 'nomaster');
  await rig.ip('link', 'set', 'vethwe-tap', 'down');
  assert.equal(await network.reconcile(), true);
  assert.match(await linkOf(rig, 'vethwe-tap'), /UP.*master weave/);
  await rig.ip('link', 'set', 'vethwe-tap', 'mtu', '1500');
  assert.equal(await network.reconcile(), true);
  assert.match(await linkOf(rig, 'vethwe-tap'), /mtu 65521/);
  await rig.ip('link', 'set', 'vethwe-tap', 'type', 'bridge_slave', 'hairpin', 'on');
  await network.reconcile();
  await network.reconcile();
  const faults = rig.health
    .list()
    .filter(({ message }) => message.startsWith('Hairpin mode enabled'));
  assert.equal(faults.length, 1);
});

/**
 * Returns the one's complement sum of the UDP pseudo-header and datagram, which is 0xffff for a
 * valid checksum.
 */
function udpSum(frame: DataView, frameBytes: number): number {
  const ip = 14;
  const udpBytes = frame.getUint16(ip + 24);
  let sum = 17 + udpBytes;
  for (let at = ip + 12; at < ip + 20 + udpBytes; at += 2) {
    sum += at + 1 < frameBytes ? frame.getUint16(at) : frame.getUint8(at) << 8;
  }
  while (sum > 0xffff) sum = (sum & 0xffff) + (sum >>> 16);
  return sum;
}

test('the TAP device delivers frames with valid checksums and can be opened by only one router', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const a = await rig.addNetns('a');
  const network = await rig.up();
  const tap = withNetns(`/run/netns/${rig.host}`, () => Tap.open({ name: 'vethwe-tap' }));
  t.after(() => tap.close());
  await network.attachTap();
  await assert.rejects(rig.up(), hasErrorCode('router-running'));
  await network.setUp();
  await network.interfaceManager.attach(a, ['10.2.1.1/24'], PLAIN);
  const neighbour = ['10.2.1.9', 'lladdr', '02:00:00:00:00:09', 'dev', 'ethwe'];
  await run('ip', '-n', a, 'neigh', 'add', ...neighbour);
  const memory = new NativeMemory(65536);
  const frameBytes = await waitFor('a UDP frame on the TAP', 5000, async () => {
    await rig.inside(a, 'bash', '-c', 'echo payload > /dev/udp/10.2.1.9/9');
    for (let count = tap.read(memory, 0, 65536); count > 0;) {
      if (memory.view.getUint16(12) === 0x0800 && memory.view.getUint8(23) === 17) return count;
      count = tap.read(memory, 0, 65536);
    }
    return null;
  });
  assert.equal(memory.view.getUint16(4), 9);
  assert.equal(udpSum(memory.view, frameBytes), 0xffff);
});

test('bridge setup reports whether the nftables rules of a previous run are still installed', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const first = rig.network();
  assert.equal(await first.setUpBridge(), false);
  await first.setUpFirewall();
  await rig.end();
  const again = rig.network();
  assert.equal(await again.setUpBridge(), true);
  await rig.inside(rig.host, 'nft', 'flush', 'ruleset');
  assert.equal(await rig.network().setUpBridge(), false);
});

test('the bridge is brought back up after another program sets it down', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const network = await rig.up();
  assert.equal(await network.reconcile(), false);
  await rig.ip('link', 'set', 'weave', 'down');
  assert.equal(await network.reconcile(), true);
  assert.match(await linkOf(rig, 'weave'), /<[^>]*\bUP\b/);
  assert.equal(network.counters().bridgeRepairs, 1);
  assert.equal(await network.reconcile(), false);
});

test('STP, the querier and link-local learning are disabled at startup, and again if enabled', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const network = await rig.up();
  const restricted = / stp_state 0 .* no_linklocal_learn 1 .* mcast_querier 0/;
  assert.match(await linkOf(rig, 'weave'), restricted);
  for (const option of ['stp_state 1', 'mcast_querier 1', 'no_linklocal_learn 0']) {
    await rig.ip('link', 'set', 'weave', 'type', 'bridge', ...option.split(' '));
    assert.equal(await network.reconcile(), true, option);
    assert.match(await linkOf(rig, 'weave'), restricted);
    assert.equal(await network.reconcile(), false);
  }
});

test("a pod's veth is added back to the bridge, with its firewall rules, if it is removed", async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const a = await rig.addNetns('a');
  const b = await rig.addNetns('b');
  const network = await rig.up({ portSecurity: true });
  await network.interfaceManager.attach(a, ['10.2.1.1/24'], PLAIN);
  await network.interfaceManager.attach(b, ['10.2.1.2/24'], PLAIN);
  const [pod] = await network.attachments();
  assert.ok(pod !== undefined);
  const port = pod.portName;
  const addresses = [parseIp('10.2.1.1')];
  await network.portSecurity.add({ name: port, mac: parseMac(pod.mac), addresses, pod: 'x/a' });
  await rig.ip('link', 'set', port, 'nomaster');
  assert.equal(await rig.pings(a, '10.2.1.2'), false);
  assert.equal(await network.reconcile(), true);
  assert.equal(await rig.pings(a, '10.2.1.2'), true);
  assert.equal(await network.reconcile(), false);
  assert.equal(network.portSecurity.report().pods, 1);
  assert.match(
    await rig.inside(rig.host, 'nft', 'list', 'set', 'bridge', BRIDGE_PORT_NFT_TABLE, 'pods'),
    new RegExp(port),
  );
});

test('a pre-existing bridge keeps its MAC address when a port is added', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  await rig.ip('link', 'add', 'weave', 'type', 'bridge');
  await rig.up();
  assert.match(await linkOf(rig, 'weave'), new RegExp(PEER_MAC));
  // By default, a bridge takes the lowest MAC address among its ports.
  await rig.ip('link', 'add', 'low', 'address', '02:00:00:00:00:01', 'type', 'veth');
  await rig.ip('link', 'set', 'low', 'master', 'weave', 'up');
  assert.match(await linkOf(rig, 'weave'), new RegExp(PEER_MAC));
});

test('the router adopts a Weave Net 2 bridge and its workloads, and deletes the pcap veth pair', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  // Create a decoy veth pair in other namespaces, with the same interface indexes as the workload's
  // pair.
  const decoy = await rig.addNetns('0');
  const decoyHost = await rig.addNetns('1');
  const decoyPair = ['index', '5', 'type', 'veth', 'peer', 'name', 'ethwe', 'index', '2'];
  await run('ip', '-n', decoyHost, 'link', 'add', 'clone', ...decoyPair, 'netns', decoy);
  const a = await rig.addNetns('a');
  const b = await rig.addNetns('b');
  await addLegacyBridge(rig);
  await rig.ip('link', 'add', 'vethwepl4711', 'type', 'veth', 'peer', 'name', 'ethwe', 'netns', a);
  await rig.ip('link', 'set', 'vethwepl4711', 'mtu', '65535', 'master', 'weave', 'up');
  await run('ip', '-n', a, 'link', 'set', 'ethwe', 'mtu', '65535', 'up');
  await run('ip', '-n', a, 'addr', 'add', '10.2.1.1/24', 'dev', 'ethwe');
  await rig.ip('addr', 'add', '10.2.1.100/24', 'dev', 'weave');
  // The exposure store is empty, as if the host was rolled back to Weave Net 2 and exposed there.
  const network = await rig.up({ store: memoryHostStore([]) });
  await assert.rejects(linkOf(rig, 'vethwe-bridge'), /does not exist/);
  await assert.rejects(linkOf(rig, 'vethwe-pcap'), /does not exist/);
  assert.match(await linkOf(rig, 'weave'), new RegExp(`mtu 65521 .*${PEER_MAC}`));
  assert.match(await run('ip', '-n', a, 'link', 'show', 'ethwe'), /mtu 65521/);
  assert.deepEqual(network.exposures(), [
    { cidr: '10.2.1.100/24', masquerade: true, automatic: false, open: true },
  ]);
  const list = await network.attachments();
  assert.deepEqual(
    list.map(({ target, portName, cidrs }) => [target, portName, cidrs]),
    [[a, 'vethwepl4711', ['10.2.1.1/24']]],
  );
  await network.interfaceManager.attach(b, ['10.2.1.2/24'], PLAIN);
  assert.equal(await rig.pings(b, '10.2.1.1'), true);
  await network.interfaceManager.attach(a, ['10.2.1.3/24'], PLAIN);
  assert.deepEqual(await network.interfaceManager.detach(a, []), ['10.2.1.1/24', '10.2.1.3/24']);
});

test('bridge setup fails without changes while a Weave Net 2 router is running', async (t) => {
  if (!ready(t) || !requireTool(t, 'tcpdump')) return;
  const rig = await HostFixture.create(t);
  await addLegacyBridge(rig);
  const capture: ChildProcess = spawn(
    'ip',
    ['netns', 'exec', rig.host, 'tcpdump', '-n', '-i', 'vethwe-pcap', '-w', '/dev/null'],
    { stdio: ['ignore', 'ignore', 'pipe'] },
  );
  t.after(() => capture.kill('SIGKILL'));
  await new Promise((resolve) => capture.stderr?.once('data', resolve));
  await assert.rejects(rig.up(), hasErrorCode('router-running'));
  await linkOf(rig, 'vethwe-bridge');
});

test("setup fails if a non-bridge interface already has the bridge's name", async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  await rig.ip('tuntap', 'add', 'dev', 'weave', 'mode', 'tun');
  await assert.rejects(rig.up(), hasErrorCode('bridge-name-taken'));
});

test('a deleted bridge is recreated with its workloads, addresses and rules', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const a = await rig.addNetns('a');
  const b = await rig.addNetns('b');
  const network = await rig.up();
  await rig.ip('tuntap', 'add', 'dev', 'vethwe-tap', 'mode', 'tap');
  await network.attachTap();
  await network.interfaceManager.attach(a, ['10.2.1.1/24'], PLAIN);
  await network.interfaceManager.attach(b, ['10.2.1.2/24'], PLAIN);
  await network.expose('10.2.1.100/24', { masquerade: true });
  await rig.ip('link', 'del', 'weave');
  assert.equal(await rig.pings(a, '10.2.1.2'), false);
  assert.equal(await network.reconcile(), true);
  assert.equal(await rig.pings(a, '10.2.1.2'), true);
  assert.equal(await rig.pings(rig.host, '10.2.1.1'), true);
  assert.match(await linkOf(rig, 'vethwe-tap'), /master weave/);
  assert.match(await linkOf(rig, 'weave'), /mtu 1376/);
  assert.equal(network.counters().bridgeRepairs, 1);
  assert.equal(await network.reconcile(), false);
});

test('weave reset removes interfaces and firewall rules from the host and its workloads', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const a = await rig.addNetns('a');
  await addLegacyBridge(rig);
  const network = await rig.up();
  await rig.ip('tuntap', 'add', 'dev', 'vethwe-tap', 'mode', 'tap');
  await network.attachTap();
  await network.interfaceManager.attach(a, ['10.2.1.1/24'], PLAIN);
  await network.expose('10.2.1.100/24', { masquerade: true });
  // Simulate a veth pair left by a Weave Net 2 router that ran in the meantime.
  await rig.ip('link', 'add', 'vethwe-bridge', 'type', 'veth', 'peer', 'name', 'vethwe-pcap');
  await network.tearDown();
  await network.tearDown();
  assert.doesNotMatch(await rig.ip('link', 'show'), /weave|vethwe/);
  assert.equal(await rig.rules(), '');
  assert.equal(await rig.rules(a), '');
  await assert.rejects(rig.addresses(a, 'ethwe'), /does not exist/);
  assert.deepEqual(network.exposures(), []);
  assert.equal(await network.reconcile(), false);
});

test('a route change during weave reset does not reinstall routing rules', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const before = await rig.ip('rule');
  const network = await rig.up();
  await network.expose('10.2.1.100/24', { masquerade: true });
  await network.tearDown();
  // Recreate the moment at which the rules have been removed, but the bridge still exists.
  await rig.ip('link', 'add', 'weave', 'up', 'type', 'bridge');
  await rig.ip('address', 'add', '10.2.1.100/24', 'dev', 'weave');
  network.routes.check();
  assert.equal(await rig.ip('rule'), before);
});

test("a workload's port that is set down is a problem until its fix is run", async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const network = await rig.up();
  await network.interfaceManager.attach(await rig.addNetns('a'), ['10.2.1.1/24'], {
    multicastRoute: true,
  });
  const findProblem = async () => {
    await network.reconcile();
    return rig.health.list().find(({ code }) => code === 'bridge-misconfigured');
  };
  // A port whose attach is still in progress is down too.
  await rig.ip('link', 'add', 'vethwed1', 'master', 'weave', 'type', 'veth');
  // The port goes down before the router has first checked it, as while the router is stopped.
  await rig.ip('link', 'set', /vethwepl\w+/.exec(await rig.ip('link'))?.[0] ?? '', 'down');
  await rig.ip('link', 'del', 'weave');
  await network.reconcile();
  assert.notEqual(await findProblem(), undefined, 'the repair of the bridge leaves the port down');
  const { text = '', command } = (await findProblem())?.fix ?? {};
  assert.equal(command, null, 'the operator may have cut the workload off on purpose');
  await rig.inside(rig.host, 'sh', '-c', /'(.*)'/.exec(text)?.[1] ?? 'false');
  assert.equal(await findProblem(), undefined);
});
