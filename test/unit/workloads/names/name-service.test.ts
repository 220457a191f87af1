/** Tests that the name service registers a workload without scanning all the others. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Ipv4ToIpv6Mapping } from '../../../../lib/core/ipv6-mapping.ts';
import { createNameRegistry, NameService } from '../../../../workloads/names/name-service.ts';
import { testContext } from '../../../support/context.ts';
import { testEnv } from '../../../support/env.ts';

test("registering a new workload's DNS names does not require listing all attached workloads", async () => {
  let lists = 0;
  const host = {
    attachments: async () => {
      lists += 1;
      return [];
    },
    bridgeState: async () => ({ cidrs: [] }),
  };
  const clock = { nowMs: () => 0, wallMs: () => 0 };
  const workloads = { registry: { getSpec: () => null } };
  const workloadStore = { markDirty: () => {} };
  const hostDeps = { ipv6Mapping: new Ipv4ToIpv6Mapping(null) };
  const localContainers = { refresh: async () => {} };
  const context = testContext({
    localContainers,
    host,
    hostDeps,
    workloads,
    workloadStore,
    env: testEnv({ clock }),
  });
  const { dns } = context.config;
  assert.ok(dns);
  const service = new NameService(
    {
      ...context,
      dns,
      nameRegistry: createNameRegistry(context, dns),
    },
    null,
  );
  for (let n = 1; n <= 9; n++) {
    await service.handleWorkloadAttached(`c${n}`, [`10.2.1.${n}/24`], [`web${n}.weave.local`]);
  }
  await context.scope.stop();
  assert.equal(service.list().length, 9);
  assert.equal(lists, 0);
});
