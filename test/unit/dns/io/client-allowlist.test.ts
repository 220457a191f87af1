/** Tests the cache of the host's addresses, which the DNS server reads every two seconds. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { listHostInterfaceAddresses } from '../../../../dns/io/client-allowlist.ts';
import { ownHostMonitor } from '../../../../lib/sys/netlink/host-monitor.ts';
import { withNetns } from '../../../../lib/sys/netns.ts';
import { requireNetns } from '../../../support/requirements.ts';
import { addNetns } from '../../lib/sys/netns-lab.ts';

test("the host's addresses are read again after each change, and only then", (t) => {
  if (!requireNetns(t)) return;
  const netns = addNetns(t, 'dns');
  const list = () => withNetns(netns.path, listHostInterfaceAddresses);
  t.after(withNetns(netns.path, () => ownHostMonitor.subscribe('interfaces', () => {})));
  netns.ip('link', 'set', 'lo', 'up');
  assert.equal(list(), list());
  for (const [change, isListed] of [
    ['addr add 10.9.0.1/24 dev lo', true],
    ['link set lo down', false],
    ['link set lo up', true],
    ['addr del 10.9.0.1/24 dev lo', false],
  ] as const) {
    netns.ip(...change.split(' '));
    const addresses = list().map(({ address }) => address);
    assert.equal(addresses.includes('10.9.0.1'), isListed, change);
  }
});
