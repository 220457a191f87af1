/**
 * Tests the IPv6 addresses that workloads and the host derive from their IPv4 addresses, and that
 * the host keeps its own IPv6 configuration.
 */
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { parseCidr } from '../../../lib/core/ip.ts';
import { sendFrame } from '../../../lib/sys/ethernet/packet-socket.ts';
import { withNetns } from '../../../lib/sys/netns.ts';
import { e2e } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { requireNetns, requireTool } from '../../support/requirements.ts';
import { EtherType, ethernet, icmpError, ipv6, Protocol } from '../../support/traffic/frames.ts';
import { waitFor } from '../../support/wait.ts';
import { HostFixture, run } from './rig.ts';

const PLAIN = { multicastRoute: true };
const RANGE = parseCidr('fd00:1:2::/96');

const ready = (t: TestContext): boolean => requireNetns(t) && requireTool(t, 'nft');

async function createRig(t: TestContext): Promise<HostFixture> {
  const rig = await HostFixture.create(t);
  rig.ipv6Range = RANGE;
  return rig;
}

test('workloads get IPv4 and IPv6 addresses, even if the container engine has disabled IPv6', async (t) => {
  if (!ready(t)) return;
  const rig = await createRig(t);
  const a = await rig.addNetns('a');
  const b = await rig.addNetns('b');
  for (const key of ['all', 'default']) {
    await rig.inside(a, 'sysctl', '-q', `net.ipv6.conf.${key}.disable_ipv6=1`);
  }
  const network = await rig.up();
  assert.deepEqual(await network.interfaceManager.attach(a, ['10.2.1.1/24'], PLAIN), {
    cidrs: ['10.2.1.1/24'],
    changed: true,
  });
  await network.interfaceManager.attach(b, ['10.2.1.2/24'], PLAIN);
  // The address is usable immediately, because duplicate address detection is skipped.
  await rig.inside(a, 'ping', '-n', '-c1', '-W1', 'fd00:1:2::a02:102');
  assert.equal(await rig.pings(b, '10.2.1.1'), true);
  const [found] = await network.attachments();
  assert.deepEqual(found?.cidrs, ['10.2.1.1/24', 'fd00:1:2::a02:101/120']);
  assert.deepEqual(await network.interfaceManager.detach(a, ['10.2.1.1/24']), ['10.2.1.1/24']);
  assert.doesNotMatch(await run('ip', '-n', a, 'link'), /ethwe/);
});

test('an existing IPv4-only workload gets its IPv6 address when it is attached again', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const a = await rig.addNetns('a');
  await (await rig.up()).interfaceManager.attach(a, ['10.2.1.1/24', '10.2.1.2/24'], PLAIN);
  rig.ipv6Range = RANGE;
  const network = await rig.up();
  await network.reconcile();
  assert.deepEqual(await rig.addresses(a, 'ethwe', 6), []);
  await network.interfaceManager.attach(a, ['10.2.1.1/24'], PLAIN);
  assert.deepEqual(await rig.addresses(a, 'ethwe', 6), ['fd00:1:2::a02:101/120']);
  // Detaching an IPv4 address also removes its derived IPv6 address, but no others.
  await network.interfaceManager.detach(a, ['10.2.1.1/24']);
  assert.deepEqual(await rig.addresses(a, 'ethwe', 6), []);
  assert.deepEqual(await rig.addresses(a, 'ethwe'), ['10.2.1.2/24']);
});

test('a workload can be attached with only an IPv6 address', async (t) => {
  if (!ready(t)) return;
  const rig = await createRig(t);
  const a = await rig.addNetns('a');
  const b = await rig.addNetns('b');
  const network = await rig.up();
  const alone = 'fd00:1:2::a02:101/120';
  assert.deepEqual(await network.interfaceManager.attach(a, [alone], PLAIN), {
    cidrs: [alone],
    changed: true,
  });
  assert.deepEqual(await rig.addresses(a, 'ethwe'), []);
  await network.interfaceManager.attach(b, ['10.2.1.2/24'], PLAIN);
  assert.equal(await rig.pings(b, 'fd00:1:2::a02:101'), true);
  const { addresses } = await network.interfaceManager.identify(a);
  assert.deepEqual(addresses, [parseCidr(alone)]);
  assert.deepEqual(await network.interfaceManager.detach(a, []), [alone]);
  assert.doesNotMatch(await run('ip', '-n', a, 'link'), /ethwe/);
});

test('the host masquerades IPv6 traffic only if its exposed IPv6 address is a unique local address (ULA)', async (t) => {
  if (!ready(t)) return;
  const rig = await createRig(t);
  const a = await rig.addNetns('a');
  const network = await rig.up();
  await network.interfaceManager.attach(a, ['10.2.1.1/24'], PLAIN);
  await network.expose('10.2.1.100/24', { masquerade: true });
  assert.equal(await rig.pings(rig.host, 'fd00:1:2::a02:101'), true);
  const rules = /ip6 saddr fd00:1:2::a02:100\/120 ip6 daddr != fd00:1:2::a02:100\/120 masquerade/;
  assert.match(await rig.rules(), rules);
  await rig.ip('-6', 'addr', 'flush', 'dev', 'weave', 'scope', 'global');
  assert.equal(await network.reconcile(), true);
  assert.deepEqual(await rig.addresses(rig.host, 'weave', 6), ['fd00:1:2::a02:164/120']);
  await network.hide('10.2.1.100/24');
  assert.deepEqual(await rig.addresses(rig.host, 'weave', 6), []);
  rig.ipv6Range = parseCidr('2001:db8:7::/96');
  const next = await rig.up();
  await next.expose('10.2.1.100/24', { masquerade: true });
  assert.doesNotMatch(await rig.rules(), /ip6 .* masquerade/);
});

test('workloads get only IPv4 addresses when the MTU is below 1280', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const a = await rig.addNetns('a');
  await rig.up({ mtu: 1200 });
  rig.ipv6Range = RANGE;
  await (await rig.up()).interfaceManager.attach(a, ['10.2.1.1/24'], PLAIN);
  assert.deepEqual(await rig.addresses(a, 'ethwe', 6), []);
  assert.match(rig.logged.join('\n'), /not assigning IPv6 addresses .*: the MTU is below 1280/);
});

test('a host with IPv6 disabled logs one warning and attaches workloads with IPv4 only', async (t) => {
  if (!ready(t)) return;
  const rig = await createRig(t);
  const a = await rig.addNetns('a');
  await rig.inside(rig.host, 'sysctl', '-q', 'net.ipv6.conf.all.disable_ipv6=1');
  const network = await rig.up();
  await network.interfaceManager.attach(a, ['10.2.1.1/24'], PLAIN);
  assert.deepEqual(await rig.addresses(a, 'ethwe', 6), []);
  assert.equal(
    rig.logged.filter((line) => line.includes('not assigning IPv6 addresses')).length,
    1,
  );
});

e2e(
  "a LAN's router advertisements still reach the host through its own bridge",
  [],
  async (lab) => {
    const [h1] = switchedHosts(lab, 1).hosts as [Host];
    await h1.startRouter();
    const lan = lab.addNetns('lan');
    lab.addVethPair({ netns: h1.netns, device: 'cable' }, { netns: lan, device: 'eth0' }, 1500);
    lab.sysctl(h1.netns, 'net/ipv6/conf/cable/disable_ipv6', '1');
    // A macvlan port stands in for a physical NIC.
    lab.ip(h1.netns, ['link add br0 up type bridge', 'link add nic link cable type macvlan']);
    lab.sysctl(h1.netns, 'net/ipv6/conf/br0/accept_ra', '2');
    lab.ip(h1.netns, ['link set nic master br0 up']);
    const macs = { from: '02:00:00:00:00:01', to: '33:33:00:00:00:01' };
    const ips = { from: 'fe80::1', to: 'ff02::1' };
    // The last argument is the router lifetime.
    const advertisement = icmpError(ips, [134, 0], Buffer.alloc(8), 1800);
    const frame = ethernet(macs, EtherType.ipv6, ipv6(ips, Protocol.icmpv6, advertisement, 255));
    await waitFor('the default route', 10_000, async () => {
      withNetns(`/run/netns/${lan}`, () => sendFrame('eth0', frame));
      const { stdout } = await lab.exec(h1.netns, ['ip', '-6', 'route', 'show', 'default']);
      return stdout.includes('via fe80::1 dev br0');
    });
  },
);
