/** Tests managing links, addresses, routes and rules over rtnetlink against the real kernel. */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { test } from 'node:test';
import {
  formatCidr,
  isLinkLocal,
  networkOf,
  parseCidr,
  parseIp,
} from '../../../../../lib/core/ip.ts';
import { parseIpv4 } from '../../../../../lib/core/numeric-ipv4.ts';
import { libc } from '../../../../../lib/sys/libc.ts';
import { NativeMemory } from '../../../../../lib/sys/native-memory.ts';
import type { KernelRouteEntry } from '../../../../../lib/sys/netlink/route-messages.ts';
import { RouteNetlink } from '../../../../../lib/sys/netlink/rtnetlink.ts';
import { withNetns } from '../../../../../lib/sys/netns.ts';
import { PollSet } from '../../../../../lib/sys/poll.ts';
import { AF_PACKET, SOCK_CLOEXEC, SOCK_RAW } from '../../../../../lib/sys/socket-options.ts';
import { requireNetns } from '../../../../support/requirements.ts';
import { addNetns, addVethPair, sysctl } from '../netns-lab.ts';

const ETH_P_ARP_BE = 0x0608;
const WAIT_MS = 500;

test("the kernel sends a gratuitous ARP for an interface's address when asked to through netlink", (t) => {
  if (!requireNetns(t)) return;
  const left = addNetns(t, 'l');
  const right = addNetns(t, 'r');
  addVethPair(left, 'e0', '10.8.0.1/24', right, 'e0', null);
  const listener = withNetns(right.path, () =>
    libc.socket(AF_PACKET, SOCK_RAW | SOCK_CLOEXEC, ETH_P_ARP_BE),
  );
  t.after(() => libc.close(listener));
  sysctl(left.name, 'net.ipv4.conf.e0.arp_notify', '1');
  const netlink = withNetns(left.path, () => new RouteNetlink());
  t.after(() => netlink.close());
  const link = netlink.link('e0');
  const arrived = new PollSet([listener]);
  // A new link may drop its first frames, because the kernel processes the carrier change
  // asynchronously.
  for (let attempt = 0; attempt < 10; attempt++) {
    netlink.triggerGratuitousArp(link);
    if (arrived.wait(WAIT_MS) === 1) break;
  }
  const memory = new NativeMemory(100);
  assert.ok(libc.read(listener, memory.bytes, 100) >= 42);
  const macBytes = memory.bytes.subarray(22, 28).toHex();
  assert.equal(macBytes, link.mac.replaceAll(':', ''));
  assert.equal(memory.view.getUint32(28), parseIpv4('10.8.0.1'));
  assert.equal(memory.view.getUint32(38), parseIpv4('10.8.0.1'));
  assert.equal(netlink.link('e0').mac, link.mac);
  assert.throws(() => netlink.triggerGratuitousArp({ ...link, index: 9999 }), { code: 'ENODEV' });
});

test('deleting a link group removes only the interfaces in that group', async (t) => {
  if (!requireNetns(t)) return;
  const netns = addNetns(t, 'g');
  for (const name of ['v1', 'v2', 'v3']) {
    netns.ip('link', 'add', 'dev', name, 'type', 'bridge');
  }
  const netlink = withNetns(netns.path, () => new RouteNetlink());
  t.after(() => netlink.close());
  for (const name of ['v1', 'v3']) netlink.setGroup(netlink.link(name).index, 77);
  assert.throws(() => netlink.setGroup(9999, 77), { code: 'ENODEV' });
  await netlink.deleteGroup(77);
  assert.deepEqual(
    netlink.links().map(({ name }) => name),
    ['lo', 'v2'],
  );
  await assert.rejects(netlink.deleteGroup(77), { code: 'ENODEV' });
});

for (const { family, own, gateway, far, any } of [
  { family: 4, own: '10.8.0.1/24', gateway: '10.8.0.9', far: '10.9.0.0/16', any: '0.0.0.0/0' },
  { family: 6, own: 'fd00:8::1/64', gateway: 'fd00:8::9', far: 'fd00:9::/48', any: '::/0' },
] as const) {
  test(`IPv${family} addresses, routes and policy rules can be added, listed and deleted`, (t) => {
    if (!requireNetns(t)) return;
    const left = addNetns(t, 'l');
    const right = addNetns(t, 'r');
    addVethPair(left, 'e0', null, right, 'e0', null);
    const netlink = withNetns(left.path, () => new RouteNetlink());
    t.after(() => netlink.close());
    const device = netlink.link('e0').index;
    const cidr = parseCidr(own);
    const addressesOnLink = (): string[] =>
      netlink
        .addresses(family)
        .filter((entry) => entry.isGlobal && entry.interfaceIndex === device)
        .map(formatCidr);
    netlink.addAddress(device, cidr);
    assert.deepEqual(addressesOnLink(), [own]);
    assert.throws(() => netlink.addAddress(device, cidr), { code: 'EEXIST' });
    // The address is usable immediately, because duplicate address detection is skipped.
    assert.doesNotMatch(left.ip('addr', 'show', 'dev', 'e0'), new RegExp(`${own} .*tentative`));

    const route = {
      destination: parseCidr(far),
      interfaceIndex: device,
      gateway: parseIp(gateway),
    };
    const onLink = {
      destination: networkOf(cidr),
      interfaceIndex: device,
      gateway: null,
      ...(family === 4 && { source: cidr.address }),
    };
    netlink.addRoute(route);
    const isOurs = ({ destination }: KernelRouteEntry): boolean => !isLinkLocal(destination);
    assert.deepEqual(netlink.routes(family).filter(isOurs), [onLink, route]);
    assert.equal(netlink.findOutputInterface(parseCidr(far).address), device);
    const elsewhere = parseIp(family === 4 ? '192.0.2.1' : '2001:db8::1');
    assert.throws(() => netlink.findOutputInterface(elsewhere), { code: 'ENETUNREACH' });
    netlink.deleteRoute(route);
    assert.deepEqual(netlink.routes(family).filter(isOurs), [onLink]);
    const defaultRoute = { ...route, destination: parseCidr(any) };
    netlink.addRoute(defaultRoute, 7777);
    assert.deepEqual(netlink.routes(family, 7777), [defaultRoute]);

    const rule = {
      priority: 100,
      source: cidr,
      destination: parseCidr(any),
      isLocalOrigin: true,
      table: 7777,
      suppressPrefixLength: 3,
      protocol: 99,
    };
    const count = netlink.rules(family).length;
    netlink.addRule(rule);
    assert.deepEqual(netlink.rules(family)[1], rule);
    netlink.deleteRule(rule);
    assert.equal(netlink.rules(family).length, count);

    netlink.deleteAddress(device, cidr);
    assert.deepEqual(addressesOnLink(), []);
  });
}

test('a cached path MTU is not listed as a route', (t) => {
  if (!requireNetns(t)) return;
  const left = addNetns(t, 'l');
  const right = addNetns(t, 'r');
  addVethPair(left, 'e0', null, right, 'e0', null);
  left.ip('addr', 'add', '192.0.2.1/24', 'dev', 'e0');
  // A tunnel records the MTU of its underlay as an exception when a packet does not fit.
  left.ip(
    'link',
    'add',
    'v0',
    'up',
    'type',
    'vxlan',
    'id',
    '1',
    'remote',
    '192.0.2.2',
    'dstport',
    '4789',
    'df',
    'set',
  );
  left.ip('link', 'set', 'v0', 'mtu', '1500', 'arp', 'off');
  left.ip('addr', 'add', '198.51.100.1/24', 'dev', 'v0');
  const send =
    "const s = require('dgram').createSocket('udp4'); s.send(Buffer.alloc(1472), 9, '198.51.100.2', () => s.close())";
  withNetns(left.path, () => execFileSync(process.execPath, ['-e', send]));
  // Some kernels list an exception only after a lookup has used it.
  left.ip('route', 'get', '198.51.100.2');
  assert.match(left.ip('route', 'show', 'cache'), /mtu/);
  const netlink = withNetns(left.path, () => new RouteNetlink());
  t.after(() => netlink.close());
  assert.deepEqual(
    netlink.routes(4).map(({ destination }) => formatCidr(destination)),
    ['192.0.2.0/24', '198.51.100.0/24'],
  );
});
