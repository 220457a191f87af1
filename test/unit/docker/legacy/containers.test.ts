/** Tests that containers created by Weave Net 2 are attached concurrently. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { LegacyContainerScanner } from '../../../../docker/legacy/containers.js';
import type { AttachSpec } from '../../../../workloads/registry/workload-registry.js';
import { testEnv } from '../../../support/env.js';

test('a legacy container waiting for an address does not block other containers from attaching', async () => {
  const specs = new Map<string, AttachSpec>();
  const attached: string[] = [];
  const made = { program: '/w/w', mode: 'default', restarts: false };
  const former = new LegacyContainerScanner(true, {
    engines: {
      findByEntryPoint: async () => [
        { ...made, id: 'a', name: 'a', env: [] },
        { ...made, id: 'b', name: 'b', env: ['WEAVE_CIDR=10.2.1.1/24'] },
      ],
    },
    workloads: {
      containerState: () => 'running',
      addSpec: (id, attachSpec) => void specs.set(id, attachSpec),
      restarted: (id) => {
        attached.push(id);
        return new Promise(() => {});
      },
      registry: { getSpec: (id) => specs.get(id) ?? null, isDetached: () => false },
    },
    env: testEnv(),
  });
  await Promise.race([former.scan(), new Promise(setImmediate)]);
  assert.deepEqual(attached, ['a', 'b']);
  assert.deepEqual(specs.get('b')?.cidrs, ['10.2.1.1/24']);
  await former.scan();
  assert.equal(attached.length, 2);
});
