/**
 * Tests that network changes in a namespace are detected, and that changes to bridge ports are
 * ignored.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setTimeout as delay } from 'node:timers/promises';
import { RouteChangeMonitor } from '../../../../../lib/sys/netlink/route-change-monitor.js';
import { RouteNetlink } from '../../../../../lib/sys/netlink/rtnetlink.js';
import { withNetns } from '../../../../../lib/sys/netns.js';
import { requireNetns } from '../../../../support/requirements.js';
import { waitFor } from '../../../../support/wait.js';
import { addNetns } from '../netns-lab.js';

test('the netlink monitor reports address, route and link changes but ignores bridge port changes', async (t) => {
  if (!requireNetns(t)) return;
  const netns = addNetns(t, 'ev');
  // Give the bridge a fixed MAC address. Otherwise it would inherit the lowest one of its ports,
  // which counts as a change.
  netns.ip('link', 'add', 'br0', 'address', '02:00:00:00:00:01', 'type', 'bridge');
  netns.ip('link', 'add', 'v0', 'type', 'veth', 'peer', 'name', 'v1');
  netns.ip('link', 'set', 'v0', 'master', 'br0');
  const events = withNetns(netns.path, () => new RouteChangeMonitor());
  t.after(() => events.close());
  assert.equal(events.pollHasChanged(), false);
  netns.ip('link', 'set', 'v0', 'alias', 'some-container');
  assert.equal(events.pollHasChanged(), false);
  // Simulate a container that starts and stops.
  const pod = addNetns(t, 'pod');
  const pair = ['type', 'veth', 'peer', 'name', 'eth0', 'netns', pod.name];
  netns.ip('link', 'add', 'v2', 'master', 'br0', ...pair);
  netns.ip('link', 'set', 'v2', 'up');
  netns.ip('link', 'del', 'v2');
  assert.equal(events.pollHasChanged(), false);
  netns.ip('link', 'set', 'v1', 'up');
  assert.equal(events.pollHasChanged(), true);
  // The kernel reports asynchronously that the veth peer is down.
  const state = /state LOWERLAYERDOWN/;
  await waitFor('the link state to settle', 10_000, () =>
    state.test(netns.ip('link', 'show', 'v1')),
  );
  events.pollHasChanged();
  for (const change of [
    ['addr', 'add', '10.9.0.1/24', 'dev', 'v1'],
    ['route', 'add', '10.10.0.0/16', 'via', '10.9.0.2'],
    ['addr', 'del', '10.9.0.1/24', 'dev', 'v1'],
    ['addr', 'add', 'fd00:9::1/64', 'dev', 'v1', 'nodad'],
    ['route', 'add', 'fd00:10::/48', 'via', 'fd00:9::2'],
    ['addr', 'del', 'fd00:9::1/64', 'dev', 'v1'],
  ]) {
    netns.ip(...change);
    assert.equal(events.pollHasChanged(), true, change.join(' '));
    assert.equal(events.pollHasChanged(), false);
  }
  const lifetime = (seconds: string): string[] => ['valid_lft', seconds, 'preferred_lft', seconds];
  netns.ip('addr', 'add', 'fd00:9::5/64', 'dev', 'v1', 'nodad', ...lifetime('600'));
  assert.equal(events.pollHasChanged(), true);
  await delay(1100);
  // The kernel announces a new IPv6 address from a work queue, possibly after the poll above.
  events.pollHasChanged();
  netns.ip('addr', 'change', 'fd00:9::5/64', 'dev', 'v1', ...lifetime('1200'));
  assert.equal(events.pollHasChanged(), false, 'a lifetime refresh, as by a router advertisement');
  netns.ip('addr', 'add', '10.9.0.5/24', 'dev', 'v1');
  const netlink = withNetns(netns.path, () => new RouteNetlink());
  t.after(() => netlink.close());
  assert.deepEqual(
    netlink.addresses(4).map(({ address }) => address),
    ['127.0.0.1', '10.9.0.5'],
  );
});
