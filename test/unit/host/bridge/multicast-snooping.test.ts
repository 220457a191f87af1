/**
 * Tests which bridge ports receive all multicast groups, and when multicast snooping is re-enabled.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { MulticastSnooping } from '../../../../host/bridge/multicast-snooping.ts';
import { link } from '../linux/links.ts';

const bridge = (multicastSnooping: boolean) => ({ name: 'weave', multicastSnooping });
const ON = [{ setBridge: 'weave', snoopsMulticast: true }];

test('multicast snooping does not filter traffic to the TAP device, VMs or legacy workloads', () => {
  const port = (name: string, alias = '') => link({ name, alias, master: 'weave' });
  const links = [
    port('vethwe-tap'),
    port('vethwepl0000001', 'web'),
    // A port created by Weave Net 2.
    port('vethwepl4711'),
    port('vethwed1234abcd'),
    port('vnet0'),
    { ...port('vnet1'), isMulticastRouter: true },
    link({ name: 'vnet2', master: 'virbr0' }),
  ];
  const filter = new MulticastSnooping();
  const changes = filter.planRepairs(bridge(true), links, 0);
  assert.equal(filter.hasLegacyContainers.value, true);
  assert.deepEqual(
    changes,
    ['vethwe-tap', 'vethwepl4711', 'vnet0'].map((name) => ({
      setLink: name,
      isMulticastRouter: true,
    })),
  );
});

test('multicast snooping is re-enabled five minutes after the kernel disables it', () => {
  const filter = new MulticastSnooping();
  assert.deepEqual(filter.planRepairs(bridge(false), [], 0), []);
  assert.deepEqual(filter.planRepairs(bridge(false), [], 300_000), ON);
  assert.deepEqual(filter.planRepairs(bridge(true), [], 305_000), []);
  assert.deepEqual(filter.planRepairs(bridge(false), [], 310_000), []);
  assert.deepEqual(filter.planRepairs(bridge(false), [], 609_999), []);
  assert.deepEqual(filter.planRepairs(bridge(false), [], 610_000), ON);
});
