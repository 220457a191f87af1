/**
 * Tests that network changes in a namespace are detected, and that changes to bridge ports are
 * ignored.
 */

import assert from 'node:assert/strict';
import { readFileSync, writeFileSync } from 'node:fs';
import { test } from 'node:test';
import { setTimeout as delay } from 'node:timers/promises';
import { SysError } from '../../../../../lib/core/errors.ts';
import { type HostInterfaces, HostMonitor } from '../../../../../lib/sys/netlink/host-monitor.ts';
import { RouteEvents } from '../../../../../lib/sys/netlink/route-events.ts';
import { RouteNetlink } from '../../../../../lib/sys/netlink/rtnetlink.ts';
import { withNetns } from '../../../../../lib/sys/netns.ts';
import { requireNetns } from '../../../../support/requirements.ts';
import { waitFor } from '../../../../support/wait.ts';
import { addNetns } from '../netns-lab.ts';

test('the netlink monitor reports address, route and link changes but ignores bridge port changes', async (t) => {
  if (!requireNetns(t)) return;
  const netns = addNetns(t, 'ev');
  // Give the bridge a fixed MAC address. Otherwise it would inherit the lowest one of its ports,
  // which counts as a change.
  netns.ip('link', 'add', 'br0', 'address', '02:00:00:00:00:01', 'type', 'bridge');
  netns.ip('link', 'add', 'v0', 'type', 'veth', 'peer', 'name', 'v1');
  netns.ip('link', 'set', 'v0', 'master', 'br0');
  const monitor = new HostMonitor((work) => withNetns(netns.path, work));
  t.after(monitor.subscribe('paths', () => {}));
  let seen = monitor.changeCount('paths');
  const hasChanged = (): boolean => {
    const before = seen;
    seen = monitor.changeCount('paths');
    return seen !== before;
  };
  assert.equal(hasChanged(), false);
  netns.ip('link', 'set', 'v0', 'alias', 'some-container');
  assert.equal(hasChanged(), false);
  // Simulate a container that starts and stops.
  const pod = addNetns(t, 'pod');
  const pair = ['type', 'veth', 'peer', 'name', 'eth0', 'netns', pod.name];
  netns.ip('link', 'add', 'v2', 'master', 'br0', ...pair);
  netns.ip('link', 'set', 'v2', 'up');
  netns.ip('link', 'del', 'v2');
  assert.equal(hasChanged(), false);
  netns.ip('link', 'set', 'v1', 'up');
  assert.equal(hasChanged(), true);
  // The kernel reports asynchronously that the veth peer is down.
  const state = /state LOWERLAYERDOWN/;
  await waitFor('the link state to settle', 10_000, () =>
    state.test(netns.ip('link', 'show', 'v1')),
  );
  hasChanged();
  for (const change of [
    ['addr', 'add', '10.9.0.1/24', 'dev', 'v1'],
    ['route', 'add', '10.10.0.0/16', 'via', '10.9.0.2'],
    ['addr', 'del', '10.9.0.1/24', 'dev', 'v1'],
    ['addr', 'add', 'fd00:9::1/64', 'dev', 'v1', 'nodad'],
    ['route', 'add', 'fd00:10::/48', 'via', 'fd00:9::2'],
    ['addr', 'del', 'fd00:9::1/64', 'dev', 'v1'],
  ]) {
    netns.ip(...change);
    assert.equal(hasChanged(), true, change.join(' '));
    assert.equal(hasChanged(), false);
  }
  const lifetime = (seconds: string): string[] => ['valid_lft', seconds, 'preferred_lft', seconds];
  netns.ip('addr', 'add', 'fd00:9::5/64', 'dev', 'v1', 'nodad', ...lifetime('600'));
  assert.equal(hasChanged(), true);
  await delay(1100);
  // The kernel announces a new IPv6 address from a work queue, possibly after the poll above.
  hasChanged();
  netns.ip('addr', 'change', 'fd00:9::5/64', 'dev', 'v1', ...lifetime('1200'));
  assert.equal(hasChanged(), false, 'a lifetime refresh, as by a router advertisement');
  netns.ip('addr', 'add', '10.9.0.5/24', 'dev', 'v1');
  const netlink = withNetns(netns.path, () => new RouteNetlink());
  t.after(() => netlink.close());
  assert.deepEqual(
    netlink.addresses(4).map(({ address }) => address),
    ['127.0.0.1', '10.9.0.5'],
  );
});

test('a change to forwarding or rp_filter is reported, but not the settings of a new port', (t) => {
  if (!requireNetns(t)) return;
  const netns = addNetns(t, 'conf');
  const monitor = new HostMonitor((work) => withNetns(netns.path, work));
  t.after(monitor.subscribe('sysctls', () => {}));
  const isReported = (change: () => unknown): boolean => {
    const before = monitor.changeCount('sysctls');
    change();
    return monitor.changeCount('sysctls') !== before;
  };
  assert.equal(
    isReported(() => netns.ip('link', 'add', 'v0', 'type', 'veth')),
    false,
  );
  for (const key of [
    'ipv4/conf/v0/forwarding',
    'ipv4/ip_forward',
    'ipv4/conf/all/rp_filter',
    'ipv6/conf/all/forwarding',
  ]) {
    const path = `/proc/sys/net/${key}`;
    const toggle = () => writeFileSync(path, Number(readFileSync(path, 'utf8')) ? '0' : '1');
    assert.equal(
      isReported(() => withNetns(netns.path, toggle)),
      true,
      key,
    );
  }
  assert.equal(
    isReported(() => netns.ip('link', 'del', 'v0')),
    false,
  );
});

test('the interfaces are always those that the kernel would list', async (t) => {
  if (!requireNetns(t)) return;
  const [netns, pod] = [addNetns(t, 'cache'), addNetns(t, 'cpod')];
  const monitor = new HostMonitor((work) => withNetns(netns.path, work));
  const uncached = new HostMonitor((work) => withNetns(netns.path, work));
  let notifications = 0;
  t.after(monitor.subscribe('interfaces', () => notifications++));
  const pair = (n: number) => `link add v${n} up type veth peer name e${n} netns ${pod.name}`;
  const steps = [
    [netns, 'link add br0 type bridge'],
    [netns, 'link set br0 alias unannounced'],
    [netns, 'link add down0 type veth peer name down1'],
    [netns, 'link set down0 master br0'],
    [netns, 'link set down0 name down2'],
    [netns, 'link set down2 nomaster'],
    [netns, 'link del down2'],
    [netns, pair(0)],
    [pod, 'link set e0 up'],
    [netns, 'link set v0 master br0'],
    [netns, 'link set v0 alias web mtu 1300'],
    [netns, 'link set v0 type bridge_slave hairpin on'],
    [netns, 'addr add 10.9.0.1/24 dev v0'],
    [netns, 'link del br0'],
    [pod, 'link del e0'],
  ] as const;
  for (const [where, step] of steps) {
    where.ip(...step.split(' '));
    const identify = ({ links }: HostInterfaces) =>
      links.map(({ index, name, masterIndex }) => [index, name, masterIndex]);
    const announced = monitor.interfaces('announced');
    assert.deepEqual(identify(announced), identify(uncached.interfaces()), step);
    assert.deepEqual(monitor.interfaces().links, uncached.interfaces().links, step);
    const [cached, listed] = [monitor, uncached].map((each) =>
      each.interfaces().addresses.filter(({ isGlobal }) => isGlobal),
    );
    assert.deepEqual(cached, listed, step);
  }
  assert.equal(monitor.interfaces(), monitor.interfaces());
  const findLink = t.mock.method(RouteNetlink.prototype, 'findLink');
  monitor.interfaces('announced');
  assert.equal(findLink.mock.callCount(), 0, 'no link is read without an event');
  findLink.mock.restore();
  // More changes than the monitor reads one by one.
  for (let n = 1; n <= 70; n++) netns.ip(...pair(n).split(' '));
  assert.deepEqual(monitor.interfaces().links, uncached.interfaces().links);
  await waitFor('a notification', 10_000, () => notifications > 0);
  assert.equal(monitor.sweep(), false);
});

test('a failed read of the events counts as a change, and does not throw', (t) => {
  if (!requireNetns(t)) return;
  const netns = addNetns(t, 'ev');
  const monitor = new HostMonitor((work) => withNetns(netns.path, work));
  t.after(monitor.subscribe('paths', () => {}));
  const before = monitor.changeCount('interfaces');
  const read = t.mock.method(RouteEvents.prototype, 'read', () => {
    throw new SysError('recv', 12, 'ENOMEM');
  });
  const after = monitor.changeCount('interfaces');
  read.mock.restore();
  assert.notEqual(after, before);
  assert.equal(monitor.changeCount('interfaces'), after);
});
