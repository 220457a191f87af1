/**
 * Tests the host's nftables rules, and their coexistence with firewalls that drop packets by
 * default.
 *
 *   external 192.0.2.2 ── up0 192.0.2.1 (host, forward: drop) weave 10.2.1.100 ── 10.2.1.1 workload
 *
 * @safety
 * @suite ci
 * @tools conntrack iptables socat
 */

import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { parseIp } from '../../../lib/core/ip.ts';
import { silentLogger } from '../../../lib/core/log.ts';
import { Scope } from '../../../lib/core/scope.ts';
import { sendFrame } from '../../../lib/sys/ethernet/packet-socket.ts';
import { withNetns } from '../../../lib/sys/netns.ts';
import { memoryHostStore } from '../../support/fakes/host-store.ts';
import { problemLines } from '../../support/problems.ts';
import { requireNetns, requireTool } from '../../support/requirements.ts';
import {
  EtherType,
  echo,
  ethernet,
  icmpError,
  ipv4,
  ipv6,
  Protocol,
  udp,
} from '../../support/traffic/frames.ts';
import { listTunnelCommands, listWgQuickCommands } from '../../support/vpn-rules.ts';
import { waitFor } from '../../support/wait.ts';
import { HostFixture, PEER_MAC, run } from './rig.ts';

const EXPOSED = '10.2.1.100/24';

const ready = (t: TestContext): boolean => requireNetns(t) && requireTool(t, 'nft');

interface Site {
  readonly rig: HostFixture;
  readonly external: string;
  readonly workload: string;
}

async function build(t: TestContext): Promise<Site> {
  const rig = await HostFixture.create(t);
  const external = await rig.addNetns('world');
  const workload = await rig.addNetns('a');
  await rig.ip('link', 'add', 'up0', 'type', 'veth', 'peer', 'name', 'eth0', 'netns', external);
  await rig.ip('addr', 'add', '192.0.2.1/24', 'dev', 'up0');
  await rig.ip('link', 'set', 'up0', 'up');
  await run('ip', '-n', external, 'addr', 'add', '192.0.2.2/24', 'dev', 'eth0');
  await run('ip', '-n', external, 'link', 'set', 'eth0', 'up');
  await run('ip', '-n', external, 'route', 'add', '10.2.1.0/24', 'via', '192.0.2.1');
  await rig.inside(rig.host, 'sysctl', '-q', 'net.ipv4.ip_forward=1');
  return { rig, external, workload };
}

async function attach({ rig, workload }: Site) {
  const network = await rig.up();
  await network.interfaceManager.attach(workload, ['10.2.1.1/24'], { multicastRoute: true });
  await run('ip', '-n', workload, 'route', 'add', 'default', 'via', '10.2.1.100');
  return network;
}

/** Returns whether pings are forwarded inbound to the workload, and outbound from it. */
async function passes({ rig, external, workload }: Site): Promise<[boolean, boolean]> {
  return [await rig.pings(external, '10.2.1.1'), await rig.pings(workload, '192.0.2.2')];
}

test("a workload cannot lower the host's IPv4 path MTU to a peer with a forged ICMP error", async (t) => {
  if (!ready(t)) return;
  const site = await build(t);
  const { rig, workload } = site;
  const network = await attach(site);
  const about = ipv4({ from: '192.0.2.1', to: '192.0.2.2' }, Protocol.icmp, Buffer.alloc(8));
  const ends = { from: '10.2.1.1', to: '192.0.2.1' };
  const error = ipv4(ends, Protocol.icmp, icmpError(ends, [3, 4], about));
  const frame = ethernet({ from: '02:00:00:00:00:01', to: PEER_MAC }, EtherType.ipv4, error);
  const pathAfterwards = async (): Promise<string> => {
    await rig.ip('route', 'flush', 'cache');
    withNetns(`/run/netns/${workload}`, () => sendFrame('ethwe', frame));
    return await rig.ip('route', 'get', '192.0.2.2');
  };
  assert.match(await pathAfterwards(), /mtu/, 'the kernel accepts the ICMP error');
  network.facts.neighbours.value = [parseIp('192.0.2.2')];
  assert.equal(await network.reconcile(), false);
  assert.doesNotMatch(await pathAfterwards(), /mtu/);
});

test("a workload cannot lower the host's IPv6 path MTU to a peer with a forged ICMPv6 error", async (t) => {
  if (!ready(t)) return;
  const site = await build(t);
  const { rig, workload } = site;
  const network = await attach(site);
  await rig.ip('addr', 'add', '2001:db8::1/64', 'dev', 'up0', 'nodad');
  const about = ipv6(
    { from: '2001:db8::1', to: '2001:db8::2' },
    Protocol.icmpv6,
    echo({ from: '2001:db8::1', to: '2001:db8::2' }, Buffer.alloc(8)),
  );
  const ends = { from: '2001:db8:1::1', to: '2001:db8::1' };
  const error = ipv6(ends, Protocol.icmpv6, icmpError(ends, [2, 0], about));
  const frame = ethernet({ from: '02:00:00:00:00:01', to: PEER_MAC }, EtherType.ipv6, error);
  const pathAfterwards = async (): Promise<string> => {
    await rig.ip('-6', 'route', 'flush', 'cache');
    withNetns(`/run/netns/${workload}`, () => sendFrame('ethwe', frame));
    return await rig.ip('route', 'get', '2001:db8::2');
  };
  assert.match(await pathAfterwards(), /mtu 1280/, 'the kernel accepts the ICMP error');
  network.facts.neighbours.value = [parseIp('2001:db8::2')];
  assert.equal(await network.reconcile(), false);
  assert.doesNotMatch(await pathAfterwards(), /mtu/);
});

test("workloads cannot reach the router's UDP ports over IPv4 or IPv6", async (t) => {
  if (!ready(t)) return;
  const site = await build(t);
  const { rig, workload } = site;
  await attach(site);
  await rig.ip('addr', 'add', '2001:db8::1/64', 'dev', 'up0', 'nodad');
  const hook = '{ type filter hook input priority 120; }';
  const rules = [`add table inet seen; add chain inet seen input ${hook}`];
  for (const port of [9, 6783, 6784])
    rules.push(`add rule inet seen input udp dport ${port} counter`);
  await rig.inside(rig.host, 'nft', rules.join('; '));
  const macs = { from: '02:00:00:00:00:01', to: PEER_MAC };
  const over4 = { from: '10.2.1.1', to: '192.0.2.1' };
  const over6 = { from: '2001:db8:1::1', to: '2001:db8::1' };
  for (const port of [9, 6783, 6784]) {
    const [to4, to6] = [over4, over6].map((ends) => udp(ends, [9, port], Buffer.alloc(8)));
    const frames = [
      ethernet(macs, EtherType.ipv4, ipv4(over4, Protocol.udp, to4 as Buffer)),
      ethernet(macs, EtherType.ipv6, ipv6(over6, Protocol.udp, to6 as Buffer)),
    ];
    for (const frame of frames) {
      withNetns(`/run/netns/${workload}`, () => sendFrame('ethwe', frame));
    }
  }
  const seen = await rig.inside(rig.host, 'nft', 'list', 'chain', 'inet', 'seen', 'input');
  assert.deepEqual(
    [...seen.matchAll(/packets (\d+)/g)].map(([, count]) => count),
    ['2', '0', '0'],
  );
});

test('ICMP errors cannot lower the path MTU to a peer below 1280', async (t) => {
  if (!ready(t)) return;
  const site = await build(t);
  const { rig, external } = site;
  const network = await attach(site);
  const ends = { from: '192.0.2.2', to: '192.0.2.1' };
  const toMac = (await rig.inside(rig.host, 'cat', '/sys/class/net/up0/address')).trim();
  /**
   * Sends an ICMP "fragmentation needed" error with this MTU, and returns the path MTU that the
   * host caches.
   */
  const cachedMtuAfterError = async (
    mtu: number,
    protocol: number,
  ): Promise<string | undefined> => {
    const about = ipv4({ from: '192.0.2.1', to: '192.0.2.3' }, protocol, Buffer.alloc(8));
    const error = ipv4(ends, Protocol.icmp, icmpError(ends, [3, 4], about, mtu));
    const frame = ethernet({ from: '02:00:00:00:00:01', to: toMac }, EtherType.ipv4, error);
    await rig.ip('route', 'flush', 'cache');
    withNetns(`/run/netns/${external}`, () => sendFrame('eth0', frame));
    return /mtu ((?:lock )?\d+)/.exec(await rig.ip('route', 'get', '192.0.2.3'))?.[1];
  };
  // Some builds of Linux 7.3 accept the error, but lock the MTU at 1280.
  assert.match(
    (await cachedMtuAfterError(600, Protocol.icmp)) ?? 'none',
    /^(600|lock 1280)$/,
    'the kernel accepts the ICMP error',
  );
  network.facts.neighbours.value = [parseIp('192.0.2.3')];
  assert.equal(await network.reconcile(), false);
  assert.equal(await cachedMtuAfterError(600, Protocol.icmp), undefined);
  assert.equal(await cachedMtuAfterError(1279, Protocol.icmp), undefined);
  assert.equal(await cachedMtuAfterError(1280, Protocol.icmp), '1280');
});

test("a workload cannot reach services on the host's loopback address", async (t) => {
  if (!ready(t)) return;
  const site = await build(t);
  const { rig, workload } = site;
  await attach(site);
  // The portmap CNI plugin enables route_localnet for pods with a host port.
  await rig.inside(rig.host, 'sysctl', '-q', 'net.ipv4.conf.weave.route_localnet=1');
  await rig.inside(
    rig.host,
    'nft',
    'add table ip seen; add chain ip seen arrived { type filter hook input priority 120; }; ' +
      'add rule ip seen arrived udp dport 9 ip saddr 127.0.0.0/8 counter; ' +
      'add rule ip seen arrived udp dport 9 counter',
  );
  const ends = { from: '10.2.1.1', to: '127.0.0.1' };
  const packet = ipv4(ends, Protocol.udp, udp(ends, [9, 9], Buffer.alloc(8)));
  const frame = ethernet({ from: '02:00:00:00:00:01', to: PEER_MAC }, EtherType.ipv4, packet);
  const seen = async (): Promise<string[]> => {
    withNetns(`/run/netns/${workload}`, () => sendFrame('ethwe', frame));
    const chain = await rig.inside(rig.host, 'nft', 'list', 'chain', 'ip', 'seen', 'arrived');
    return [...chain.matchAll(/packets (\d+)/g)].map((match) => match[1] as string);
  };
  assert.deepEqual(await seen(), ['0', '0']);
  // Stop the router first, or it would repair the chain.
  await rig.end();
  await rig.inside(rig.host, 'nft', 'flush chain inet weave before-defrag');
  assert.deepEqual(await seen(), ['0', '1'], 'the packet passes once the chain is flushed');
});

test('a workload can reach a loopback address through a DNAT rule on the host', async (t) => {
  if (!ready(t)) return;
  const site = await build(t);
  const { rig, workload } = site;
  const network = await attach(site);
  await network.expose('10.2.1.100/24', { masquerade: true });
  await rig.inside(rig.host, 'sysctl', '-q', 'net.ipv4.conf.weave.route_localnet=1');
  // Simulate a node that runs in a Docker container, where the DNS server listens on 127.0.0.11.
  const rules = [
    'add table ip other',
    'add chain ip other there { type nat hook prerouting priority -100; }',
    'add rule ip other there ip daddr 192.0.2.53 udp dport 53 dnat to 127.0.0.11:9',
    'add chain ip other arrived { type filter hook input priority 120; }',
    'add rule ip other arrived ip daddr 127.0.0.11 udp dport 9 counter',
  ];
  await rig.inside(rig.host, 'nft', rules.join('; '));
  const ends = { from: '10.2.1.1', to: '192.0.2.53' };
  const packet = ipv4(ends, Protocol.udp, udp(ends, [5353, 53], Buffer.alloc(8)));
  const frame = ethernet({ from: '02:00:00:00:00:01', to: PEER_MAC }, EtherType.ipv4, packet);
  withNetns(`/run/netns/${workload}`, () => sendFrame('ethwe', frame));
  const chain = await rig.inside(rig.host, 'nft', 'list', 'chain', 'ip', 'other', 'arrived');
  assert.match(chain, /packets 1 /);
});

test('VXLAN traffic is tracked by conntrack if the host firewall drops input by default', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const network = await rig.up();
  await network.expose(EXPOSED, { masquerade: true });
  // Only the interface name matters here, so a bridge stands in for the VXLAN device.
  await rig.ip('link', 'add', 'vethwe-vxlan', 'type', 'bridge');
  network.facts.neighbours.value = [parseIp('192.0.2.2')];
  await network.reconcile();
  assert.match(await rig.rules(), /192\.0\.2\.2 (\} )?notrack/);
  const closed = '{ type filter hook input priority 0; policy drop; }';
  await rig.inside(rig.host, 'nft', `add table inet own; add chain inet own input ${closed}`);
  // The first pass detects the firewall, and the second updates the rules.
  for (let i = 0; i < 2; i++) await network.reconcile();
  assert.doesNotMatch(await rig.rules(), /notrack/);
});

test("TCP MSS clamping does not affect VMs on the host's other bridges", async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const network = await rig.up({ mtu: 1376 });
  await rig.ip('link', 'add', 'br0', 'type', 'bridge');
  await rig.ip('link', 'set', 'br0', 'up');
  const bridges = [
    ['br0', '10.9.0', 1460],
    ['weave', '10.2.1', 1336],
  ] as const;
  const input = '{ type filter hook input priority 0; }';
  const rules = [`add table inet seen; add chain inet seen input ${input}`];
  const calls: (() => Promise<string>)[] = [];
  for (const [bridge, subnet, size] of bridges) {
    const machine = await rig.addNetns(`on-${bridge}`);
    const port = `to-${bridge}`;
    await rig.ip('link', 'add', port, 'type', 'veth', 'peer', 'name', 'eth0', 'netns', machine);
    await rig.ip('link', 'set', port, 'master', bridge, 'up');
    await rig.ip('addr', 'add', `${subnet}.1/24`, 'dev', bridge);
    await run('ip', '-n', machine, 'addr', 'add', `${subnet}.2/24`, 'dev', 'eth0');
    await run('ip', '-n', machine, 'link', 'set', 'eth0', 'up');
    rules.push(`add rule inet seen input iifname ${bridge} tcp option maxseg size ${size} counter`);
    // The port is closed, so the connection is refused after the SYN has been counted.
    calls.push(() => rig.inside(machine, 'bash', '-c', `! : </dev/tcp/${subnet}.1/9`));
  }
  await rig.inside(rig.host, 'nft', rules.join('; '));
  await network.reconcile();
  for (const call of calls) await call();
  const seen = await rig.inside(rig.host, 'nft', 'list', 'table', 'inet', 'seen');
  assert.equal(seen.match(/packets 1 /g)?.length, 2, seen);
});

test('a port forwarded from 127.0.0.1 lets the host reach a workload', async (t) => {
  if (!ready(t) || !requireTool(t, 'socat')) return;
  const site = await build(t);
  const { rig, workload } = site;
  await attach(site);
  // Set up forwarding as kube-proxy and the portmap CNI plugin do.
  await rig.inside(rig.host, 'sysctl', '-q', 'net.ipv4.conf.weave.route_localnet=1');
  await rig.ip('addr', 'add', '10.2.1.100/24', 'dev', 'weave');
  const rules = [
    'add table ip other',
    'add chain ip other there { type nat hook output priority -100; }',
    'add rule ip other there ip daddr 127.0.0.1 th dport 8080 dnat to 10.2.1.1',
    'add chain ip other back { type nat hook postrouting priority 100; }',
    'add rule ip other back ip saddr 127.0.0.0/8 oifname weave masquerade',
  ];
  await rig.inside(rig.host, 'nft', rules.join('; '));
  for (const protocol of ['TCP', 'UDP']) {
    const serve = `timeout 120 socat ${protocol}-LISTEN:8080,fork SYSTEM:"echo here"`;
    const ask = `timeout 2 socat -T1 - ${protocol}:127.0.0.1:8080`;
    const answer = await run(
      'bash',
      '-c',
      `ip netns exec ${workload} ${serve} & for i in {1..40}; do ` +
        `echo who | ip netns exec ${rig.host} ${ask} 2>/dev/null | grep here && break; ` +
        'sleep 0.2; done; kill %1; wait',
    );
    assert.equal(answer, 'here\n', protocol);
  }
});

test('rate limits apply to every workload port, but not to the overlay TAP port', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  await rig.up();
  // Port names used by `weave attach`, the Docker plugin and the overlay's TAP device.
  const ports = ['vethwepl0000001', 'vethwed01234567', 'vethwe-tap'];
  const sends: (() => void)[] = [];
  for (const [index, port] of ports.entries()) {
    const netns = await rig.addNetns(`p${index}`);
    await rig.ip('link', 'add', port, 'type', 'veth', 'peer', 'name', 'eth0', 'netns', netns);
    await rig.ip('link', 'set', port, 'master', 'weave', 'up');
    await run('ip', '-n', netns, 'link', 'set', 'eth0', 'up');
    const macs = { from: `02:00:00:00:00:7${index}`, to: '02:00:00:00:00:99' };
    const frame = ethernet(macs, EtherType.ipv4, Buffer.alloc(46));
    sends.push(() => withNetns(`/run/netns/${netns}`, () => sendFrame('eth0', frame)));
  }
  const list = ['nft', 'list', 'set', 'bridge', 'weave-ports', 'sources'];
  let counted: string[] = [];
  // Retry, because a port starts forwarding only shortly after it comes up.
  await waitFor('frames of two ports', 5_000, async () => {
    for (const send of sends) send();
    const text = await rig.inside(rig.host, ...list);
    counted = [...text.matchAll(/00:7\d/g)].map(String).sort();
    return counted.length >= 2;
  });
  assert.deepEqual(counted, ['00:70', '00:71']);
});

test('workloads can reply to clients with source port 6783, but cannot connect to that port', async (t) => {
  if (!ready(t) || !requireTool(t, 'socat')) return;
  const site = await build(t);
  const { rig, external, workload } = site;
  await (await attach(site)).expose(EXPOSED, { masquerade: true, open: true });
  for (const protocol of ['TCP', 'UDP']) {
    const serve = `timeout 120 socat ${protocol}-LISTEN:8080,fork SYSTEM:"echo here"`;
    const ask = `timeout 2 socat -T1 - ${protocol}:10.2.1.1:8080,bind=:6783,reuseaddr`;
    const answer = await run(
      'bash',
      '-c',
      `ip netns exec ${workload} ${serve} & for i in {1..40}; do ` +
        `echo who | ip netns exec ${external} ${ask} 2>/dev/null | grep here && break; ` +
        'sleep 0.2; done; kill %1; wait',
    );
    assert.equal(answer, 'here\n', protocol);
    const call = `echo who | socat -u - ${protocol}:192.0.2.2:6783,connect-timeout=0.3`;
    await rig.inside(workload, 'bash', '-c', `${call}; true`);
  }
  const counter = await rig.inside(rig.host, 'nft', 'list counter inet weave mesh-port');
  assert.ok(Number(/packets (\d+)/.exec(counter)?.[1]) >= 2, counter);
});

test('overlay traffic is forwarded when the iptables-nft FORWARD policy is DROP', async (t) => {
  if (!ready(t) || !requireTool(t, 'iptables-nft')) return;
  const site = await build(t);
  const { rig } = site;
  const iptables = (...args: string[]) => rig.inside(rig.host, 'iptables-nft', ...args);
  await iptables('-P', 'FORWARD', 'DROP');
  await iptables(
    '-A',
    'FORWARD',
    '-i',
    'docker0',
    '-m',
    'conntrack',
    '--ctstate',
    'NEW',
    '-j',
    'DROP',
  );
  const before = await iptables('-S');
  const network = await attach(site);
  assert.deepEqual(await passes(site), [false, false]);
  await network.expose(EXPOSED, { masquerade: true, open: true });
  assert.deepEqual(await passes(site), [true, true]);
  // iptables can still parse its table, and lists the jump to the Weave Net chain first.
  assert.match(await iptables('-S', 'FORWARD'), /^.*\n-A FORWARD -j weave\/FORWARD\n/);
  assert.deepEqual(
    (await iptables('-S', 'weave/FORWARD')).trimEnd().split('\n').slice(1),
    ['-i weave -o weave', '-d 10.2.1.0/24 -o weave', '-i weave'].map(
      (what) => `-A weave/FORWARD ${what} -j ACCEPT`,
    ),
  );
  assert.equal(await network.reconcile(), false);
  const rules = await rig.rules();
  const successor = await rig.up({ store: memoryHostStore(network.exposures()) });
  assert.equal(await rig.rules(), rules);
  await successor.tearDown();
  assert.equal(await iptables('-S'), before);
});

test("Weave Net's accept rules do not override drops by the KUBE-PROXY-FIREWALL or DOCKER-USER chains", async (t) => {
  if (!ready(t) || !requireTool(t, 'iptables-nft')) return;
  for (const guard of ['KUBE-PROXY-FIREWALL', 'DOCKER-USER']) {
    const site = await build(t);
    const { rig } = site;
    const iptables = (text: string) => rig.inside(rig.host, 'iptables-nft', ...text.split(' '));
    await iptables('-P FORWARD DROP');
    await iptables(`-N ${guard}`);
    // kube-proxy adds a rule like this for a load balancer with `loadBalancerSourceRanges`.
    await iptables(`-A ${guard} -s 192.0.2.2 -m conntrack --ctstate NEW -j DROP`);
    await iptables('-A FORWARD -i docker0 -j DROP');
    await iptables(`-I FORWARD -j ${guard}`);
    const network = await attach(site);
    await network.expose(EXPOSED, { masquerade: true, open: true });
    assert.deepEqual(await passes(site), [false, true], guard);
    assert.equal(await network.reconcile(), false);
  }
});

test("Weave Net's accept rules do not override an operator's rule that blocks an address", async (t) => {
  if (!ready(t) || !requireTool(t, 'iptables-nft')) return;
  const site = await build(t);
  const { rig } = site;
  const iptables = (text: string) => rig.inside(rig.host, 'iptables-nft', ...text.split(' '));
  await iptables('-P FORWARD DROP');
  const network = await attach(site);
  await network.expose(EXPOSED, { masquerade: true, open: true });
  await iptables('-A FORWARD -s 192.0.2.2 -m conntrack --ctstate NEW -j DROP');
  assert.equal(await network.reconcile(), true);
  assert.deepEqual(await passes(site), [false, true]);
  assert.equal(await network.reconcile(), false);
});

test('the router adds accept rules to a default-reject nftables chain and restores them after a firewall reload', async (t) => {
  if (!ready(t)) return;
  const site = await build(t);
  const { rig } = site;
  const reload = async (): Promise<void> => {
    for (const line of [
      'add table inet firewalld',
      'delete table inet firewalld',
      'add table inet firewalld',
      'add chain inet firewalld filter_FORWARD { type filter hook forward priority 10; }',
      'add rule inet firewalld filter_FORWARD iifname "docker0" accept',
      'add rule inet firewalld filter_FORWARD reject with icmpx type admin-prohibited',
    ]) {
      await rig.inside(rig.host, 'nft', line);
    }
  };
  await reload();
  const before = await rig.rules();
  const network = await attach(site);
  await network.expose(EXPOSED, { masquerade: false, open: true });
  assert.deepEqual(await passes(site), [true, true]);
  await reload();
  assert.deepEqual(await passes(site), [false, false]);
  assert.equal(await network.reconcile(), true);
  assert.deepEqual(await passes(site), [true, true]);
  assert.equal(network.counters().ruleRepairs, 1);
  await rig.inside(rig.host, 'nft', 'flush chain inet firewalld filter_FORWARD');
  assert.equal(
    await network.reconcile(),
    true,
    'our rules are removed once the chain stops blocking',
  );
  assert.equal(await network.reconcile(), false);
  await reload();
  assert.equal(await network.reconcile(), true);
  await network.tearDown();
  assert.equal(await rig.rules(), before);
});

test('Weave Net removes its accept rules from a third-party chain when they are no longer needed', async (t) => {
  if (!ready(t)) return;
  const site = await build(t);
  const { rig } = site;
  const policy = (word: string) =>
    rig.inside(
      rig.host,
      'nft',
      `add table ip other; add chain ip other f { type filter hook forward priority 0; policy ${word}; }`,
    );
  await policy('drop');
  const network = await attach(site);
  await network.expose(EXPOSED, { masquerade: true });
  const chain = () => rig.inside(rig.host, 'nft', 'list', 'table', 'ip', 'other');
  assert.match(await chain(), /ip daddr 10\.2\.1\.0\/24 accept/);
  await network.hide(EXPOSED);
  assert.doesNotMatch(await chain(), /daddr/);
  assert.match(await chain(), /iifname "weave" accept/);
  await policy('accept');
  assert.equal(await network.reconcile(), true);
  assert.doesNotMatch(await chain(), /weave/);
  assert.equal(await network.reconcile(), false);
});

test('a third-party firewall chain that cannot be modified causes one warning and does not block setup', async (t) => {
  if (!ready(t)) return;
  const { rig, workload } = await build(t);
  const network = rig.network({}, [], (deps) => ({
    ...deps,
    nft: {
      ...deps.nft,
      apply: (netns, script) =>
        script.includes('rule inet owned')
          ? Promise.reject(new Error('nft: Operation not permitted'))
          : deps.nft.apply(netns, script),
    },
  }));
  await rig.inside(
    rig.host,
    'nft',
    'add table inet owned; add chain inet owned f { type filter hook forward priority 0; policy drop; }',
  );
  await network.setUp();
  await network.interfaceManager.attach(workload, ['10.2.1.1/24'], { multicastRoute: true });
  await network.expose(EXPOSED, { masquerade: true });
  assert.equal(await network.reconcile(), false);
  const warnings = problemLines(rig.health).filter((line) => line.includes('inet owned f'));
  assert.equal(warnings.length, 1);
  assert.match(warnings.join(), /cannot be modified.*not permitted/);
  await network.tearDown();
});

for (const [version, dispatch] of [
  [1, 'ZONES'],
  [2, 'POLICIES'],
]) {
  test(`the warning about firewalld ${version} clears once the bridge is added to the trusted zone`, async (t) => {
    if (!ready(t)) return;
    const { rig } = await build(t);
    let reason = 'out of memory';
    const network = rig.network({}, [], (deps) => ({
      ...deps,
      nft: {
        ...deps.nft,
        apply: (netns, script) =>
          script.includes('rule inet firewalld')
            ? Promise.reject(new Error(`nft: ${reason}`))
            : deps.nft.apply(netns, script),
      },
    }));
    const nft = (script: string) => rig.inside(rig.host, 'nft', script);
    const chains = ['FORWARD', 'INPUT'].map(
      (hook) => `chain filter_${hook}_${dispatch} { };
      chain filter_${hook} {
        type filter hook ${hook.toLowerCase()} priority 10; jump filter_${hook}_${dispatch}; reject; };`,
    );
    const rpfilter = `chain filter_PREROUTING { type filter hook prerouting priority 10;
    meta nfproto ipv6 fib saddr . mark . iif oif missing drop; };`;
    await nft(
      `table inet firewalld { chain trusted { accept; }; ${chains.join(' ')} ${rpfilter} }`,
    );
    await network.setUp();
    await network.expose(EXPOSED, { masquerade: true });
    await network.expose('fd00:5::1/64', { masquerade: false });
    const health = () => problemLines(rig.health).join();
    const command = 'firewall-cmd --permanent --zone=trusted --change-interface=weave';
    // Only a refusal is evidence that the firewall must be opened by hand.
    assert.match(health(), /out of memory/);
    assert.doesNotMatch(health(), /firewall-cmd/);
    reason = 'Operation not permitted';
    // It is not enough that another interface is trusted and may send to the bridge.
    await nft('add chain inet firewalld filter_FWD_trusted { accept; }');
    for (const hook of ['FORWARD', 'INPUT']) {
      await nft(
        `add rule inet firewalld filter_${hook}_${dispatch} iifname "wg0" oifname "weave" jump filter_FWD_trusted`,
      );
    }
    await network.reconcile();
    assert.equal(health().split(command).length, 2, health());
    // Add the rules that the suggested command would add.
    for (const hook of ['FORWARD', 'INPUT']) {
      await nft(
        `add rule inet firewalld filter_${hook}_${dispatch} iifname "weave" goto filter_FWD_trusted`,
      );
    }
    await network.reconcile();
    assert.equal(health(), '');
    await network.tearDown();
  });
}

test('an iptables-legacy DROP policy causes a warning and is not modified', async (t) => {
  if (!ready(t) || !requireTool(t, 'iptables-legacy')) return;
  const { rig } = await build(t);
  const legacy = (...args: string[]) => rig.inside(rig.host, 'iptables-legacy', ...args);
  try {
    await legacy('-P', 'FORWARD', 'DROP');
  } catch {
    t.skip('this kernel does not support iptables-legacy');
    return;
  }
  const before = await legacy('-S');
  const network = await rig.up();
  assert.match(problemLines(rig.health).join(), /iptables-legacy drops forwarded packets/);
  assert.equal(await legacy('-S'), before);
  // The warning clears when the user runs the suggested commands, or when the policy becomes
  // ACCEPT.
  const [warning = ''] = problemLines(rig.health);
  for (const [, command = ''] of warning.matchAll(/"iptables-legacy (.*?)"/g)) {
    await legacy(...command.split(' '));
  }
  assert.notEqual(await legacy('-S'), before);
  assert.equal(await network.reconcile(), false);
  assert.deepEqual(problemLines(rig.health), []);
  await legacy('-F', 'FORWARD');
  await network.reconcile();
  assert.deepEqual(problemLines(rig.health), [warning]);
  await legacy('-P', 'FORWARD', 'ACCEPT');
  await network.reconcile();
  assert.deepEqual(problemLines(rig.health), []);
});

test('when iptables-legacy drops DNS queries from workloads, the warning includes commands that fix it', async (t) => {
  if (!ready(t) || !requireTool(t, 'iptables-legacy')) return;
  const { rig, workload } = await build(t);
  const legacy = (...args: string[]) => rig.inside(rig.host, 'iptables-legacy', ...args);
  try {
    await legacy('-P', 'INPUT', 'DROP');
  } catch {
    t.skip('this kernel does not support iptables-legacy');
    return;
  }
  await legacy('-A', 'INPUT', '-p', 'udp', '--dport', '6783:6784', '-j', 'ACCEPT');
  const network = await rig.up({ dns: { listen: { port: 6787, clientPort: 53 } } });
  await network.interfaceManager.attach(workload, ['10.2.1.1/24'], { multicastRoute: true });
  await network.expose(EXPOSED, { masquerade: true });
  // Redirect port 53 to 6787, as when another DNS server is using port 53.
  const [server = ''] = EXPOSED.split('/');
  network.facts.dnsRedirect.value = { addresses: [server], port: 6787, clientPort: 53 };
  await network.settleFirewall();
  const passes = async (): Promise<boolean> => {
    const question = { from: '10.2.1.1', fromPort: 4444, to: server, toPort: 53 } as const;
    const [verdict] = await network.probeFirewall([{ ...question, protocol: 'udp' }]);
    return verdict?.refusal === null;
  };
  assert.equal(await passes(), false);
  const warning = problemLines(rig.health).find((text) => text.includes('iptables-legacy')) ?? '';
  assert.match(warning, /DNS queries from workloads/);
  for (const [, command = ''] of warning.matchAll(/"iptables-legacy (.*?)"/g)) {
    await legacy(...command.split(' '));
  }
  assert.equal(await passes(), true);
  await network.reconcile();
  assert.doesNotMatch(problemLines(rig.health).join(), /iptables-legacy/);
});

test('probes pass through a default route whose interface has no MAC address', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  for (const command of [...listTunnelCommands('wg0', '10.8.0.2/32'), ...listWgQuickCommands()])
    await rig.ip(...command.split(' '));
  const network = await rig.up();
  const packet = { from: '203.0.113.9', fromPort: 4444, to: '10.8.0.2', toPort: 6783 } as const;
  const probe = async () => (await network.probeFirewall([{ ...packet, protocol: 'tcp' }]))[0];
  assert.equal((await probe())?.refusal, null);
  const chain = 'chain input { type filter hook input priority 0; iifname wg0 drop; }';
  await rig.inside(rig.host, 'nft', `table inet own { ${chain}; }`);
  assert.equal((await probe())?.refusal?.chain, 'inet own input');
});

test('a host with a default-deny firewall accepts DNS queries from newly created Docker networks', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  await rig.inside(rig.host, 'nft', 'add table inet own');
  const closed = '{ type filter hook input priority 0; policy drop; }';
  await rig.inside(rig.host, 'nft', `add chain inet own input ${closed}`);
  const network = await rig.up();
  assert.match(await rig.rules(), /iifname "weave" udp dport 53 accept/);
  await rig.ip('link', 'add', 'br-0a1b2c3d4e5f', 'type', 'bridge');
  await rig.ip('link', 'add', 'br-lan', 'type', 'bridge');
  await network.reconcile();
  const rules = await rig.rules();
  assert.match(rules, /iifname "br-0a1b2c3d4e5f" udp dport 53 accept/);
  assert.doesNotMatch(rules, /br-lan/);
  assert.equal(await network.reconcile(), false);
});

test('the mesh ports are closed to every Docker bridge on a host that has many of them', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const names = Array.from({ length: 70 }, (_, i) => `br-${String(i).padStart(12, '0')}`);
  for (const name of names) await rig.ip('link', 'add', name, 'type', 'bridge');
  await rig.up();
  const rules = await rig.rules();
  const open = names.filter(
    (name) => !rules.includes(`iifname "${name}" oifname != "${name}" goto to-mesh-port`),
  );
  assert.deepEqual(open, []);
});

/**
 * The filter rules that Weave Net 2's network policy controller installs before any policy exists.
 */
const LEGACY_POLICY_RULES = [
  '-N WEAVE-NPC',
  '-N WEAVE-NPC-EGRESS',
  '-A WEAVE-NPC -m state --state RELATED,ESTABLISHED -j ACCEPT',
  '-A FORWARD -i weave -m comment --comment NOTE -j WEAVE-NPC-EGRESS',
  '-A FORWARD -o weave -m comment --comment NOTE -j WEAVE-NPC',
  '-A FORWARD -o weave -j DROP',
  '-A INPUT -i weave -j WEAVE-NPC-EGRESS',
];

test('leftover Weave Net 2 policy rules are removed once the new policy table is installed', async (t) => {
  if (!ready(t) || !requireTool(t, 'iptables-nft')) return;
  const site = await build(t);
  const { rig } = site;
  const iptables = (...args: string[]) => rig.inside(rig.host, 'iptables-nft', ...args);
  // A similar rule that belongs to the user, which must be kept.
  await iptables('-A', 'FORWARD', '-i', 'up1', '-o', 'weave', '-j', 'DROP');
  for (const rule of LEGACY_POLICY_RULES) await iptables(...rule.split(' '));
  const network = await rig.up({ expectNpc: true });
  await network.interfaceManager.attach(site.workload, ['10.2.1.1/24'], { multicastRoute: true });
  await network.expose(EXPOSED, { masquerade: true, open: true });
  assert.equal(await rig.pings(site.external, '10.2.1.1'), false);
  await rig.inside(rig.host, 'nft', 'add table inet weave-npc; add chain inet weave-npc forward');
  assert.equal(await network.reconcile(), true);
  assert.equal(await rig.pings(site.external, '10.2.1.1'), true);
  assert.equal(
    (await iptables('-S', 'FORWARD')).trim(),
    '-P FORWARD ACCEPT\n-A FORWARD -i up1 -o weave -j DROP',
  );
  assert.equal((await iptables('-S', 'INPUT')).trim(), '-P INPUT ACCEPT');
  assert.equal(await network.reconcile(), false);
});

test('the warning about leftover Weave Net 2 rules in iptables-legacy includes commands that remove them', async (t) => {
  if (!ready(t) || !requireTool(t, 'iptables-legacy')) return;
  const { rig } = await build(t);
  const legacy = (...args: string[]) => rig.inside(rig.host, 'iptables-legacy', ...args);
  try {
    for (const rule of LEGACY_POLICY_RULES) {
      if (!rule.includes(' -m ')) await legacy(...rule.split(' '));
    }
  } catch {
    t.skip('this kernel does not support iptables-legacy');
    return;
  }
  const network = await rig.up();
  const [warning = '', ...more] = problemLines(rig.health);
  assert.match(warning, /iptables-legacy rules left by Weave Net 2/);
  assert.deepEqual(more, []);
  for (const [, command = ''] of warning.matchAll(/"iptables-legacy (.*?)"/g)) {
    await legacy(...command.split(' '));
  }
  await network.reconcile();
  assert.deepEqual(problemLines(rig.health), []);
});

test('unchecked offloads are a warning only with both rules and a workload', async (t) => {
  if (!requireNetns(t)) return;
  const rig = await HostFixture.create(t);
  const network = rig.network({}, [], (deps) => {
    Object.defineProperty(deps.offloadGuard, 'failure', { value: 'docker0: no BTF' });
    return deps;
  });
  await network.setUp();
  const warns = (): boolean => rig.health.list().some(({ code }) => code === 'offloads-unchecked');
  const table = { family: 'bridge', name: 'weave-rules' } as const;
  const scope = new Scope(silentLogger);
  const rules = network.reconciler.add(scope, {
    name: 'rules',
    what: 'the rules',
    tables: [table],
    plan: () => ({ tables: [{ ...table, sets: {}, chains: { empty: { rules: [] } } }] }),
  });
  await rules.settle();
  assert.equal(warns(), false);
  await rig.ip('link', 'add', 'vm0', 'master', 'weave', 'type', 'veth');
  assert.equal(warns(), true);
  await scope.stop();
  assert.equal(warns(), false);
});
