/**
 * Tests that the workload registry's actions are executed and its subscribers notified, even if a
 * subscriber fails.
 */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate } from 'node:timers/promises';
import { OwnedFact } from '../../../../lib/core/facts.ts';
import { WorkloadRegistryRunner } from '../../../../workloads/registry/registry-runner.ts';
import { EMPTY_ATTACH_SPEC } from '../../../../workloads/registry/workload-registry.ts';
import { testContext } from '../../../support/context.ts';
import { newHealth, testEnv } from '../../../support/env.ts';
import { problemLines } from '../../../support/problems.ts';

const ID = 'ab'.repeat(32);

function rig() {
  const health = newHealth();
  const state = { nowMs: 0, saves: 0 };
  const interfaces = new OwnedFact(['a']);
  const context = testContext({
    config: { engineSockets: [] },
    workloadStore: {
      loaded: { workloads: [] },
      registerProvider: () => {},
      markDirty: () => void state.saves++,
    },
    host: { attachments: async () => [] },
    hostDeps: {
      netns: { findNamed: () => null },
      monitor: { interfaces: () => ({ links: interfaces.value.map((name) => ({ name })) }) },
    },
    env: testEnv({ clock: { nowMs: () => state.nowMs, wallMs: () => 0 }, health }),
  });
  return {
    state,
    health,
    interfaces,
    context,
    workloads: new WorkloadRegistryRunner(context),
  };
}

test('workloads are polled only while one has no port, or is resting', async (t) => {
  const { state, interfaces, context, workloads } = rig();
  const { scheduler } = context.env;
  let isPolling = false;
  t.mock.method(scheduler, 'every', () => {
    isPolling = true;
    return () => (isPolling = false);
  });
  t.after(() => context.scope.stop());
  workloads.start(context.scope);
  const pollsAfter = (change: () => unknown): boolean => {
    change();
    scheduler.catchUp();
    return isPolling;
  };
  assert.ok(pollsAfter(() => workloads.expectWorkload('blue')));
  assert.ok(!pollsAfter(() => workloads.expectWorkload('blue', 'a')));
  assert.ok(pollsAfter(() => (interfaces.value = [])));
  assert.ok(pollsAfter(() => workloads.check()));
  state.nowMs = 31_000;
  assert.ok(!pollsAfter(() => workloads.check()));
});

test('every subscriber receives the container list, even if one subscriber throws', async () => {
  const { workloads } = rig();
  let notified = 0;
  const handleContainersListed = async (): Promise<void> => {
    notified += 1;
    throw new Error('not now');
  };
  for (let i = 0; i < 2; i++) workloads.subscribe({ handleContainersListed });
  await workloads.handleListed();
  assert.equal(notified, 2);
});

test('a workload whose bridge port disappears loses its DNS names, pending requests and addresses', () => {
  const { state, interfaces, workloads } = rig();
  const calls: string[] = [];
  workloads.setActionHandlers({
    names: {
      remove: ({ containerId }) => {
        calls.push(`names of ${containerId}`);
        return [];
      },
    },
    addresses: {
      cancelRequestsFor: (id) => void calls.push(`requests of ${id}`),
      handleWorkloadRemoved: (id) => void calls.push(`addresses of ${id}`),
      findOwner: () => null,
    },
  });
  workloads.expectWorkload('blue', 'a');
  interfaces.value = [];
  workloads.check();
  assert.deepEqual(calls, ['names of blue', 'requests of blue']);
  state.nowMs = 31_000;
  workloads.check();
  assert.deepEqual(calls.slice(2), ['addresses of blue']);
});

test('a restarted container gets a new address if its old one is taken', async () => {
  const { workloads, health } = rig();
  const calls: string[] = [];
  workloads.addSpec(ID, { ...EMPTY_ATTACH_SPEC, cidrs: ['10.36.0.1/16'] });
  workloads.handleRestarted(ID);
  await setImmediate();
  assert.deepEqual(problemLines(health), [], 'the router is still starting');
  workloads.setActionHandlers({
    attach: async (_id, addresses) => {
      calls.push(addresses.join(' '));
      if (addresses[0] === '10.36.0.1/16') {
        throw Object.assign(new Error('taken'), { code: 'ipam-not-free' });
      }
      return ['10.36.0.9/16'];
    },
  });
  workloads.handleRestarted(ID);
  await setImmediate();
  assert.deepEqual(calls, ['10.36.0.1/16', 'net:10.36.0.0/16']);
  assert.deepEqual(workloads.registry.getSpec(ID)?.cidrs, ['10.36.0.9/16']);
});
