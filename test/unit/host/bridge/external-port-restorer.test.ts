/** Tests how a port that cannot return to a recreated bridge is reported and retried. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { ExternalPortRestorer } from '../../../../host/bridge/external-port-restorer.js';
import type { HostDeps } from '../../../../host/linux/host-deps.js';
import type { LinkState } from '../../../../host/linux/link-state.js';
import type { Problem } from '../../../../lib/core/problem.js';
import { memoryHostStore } from '../../../support/fakes/host-store.js';

const link = (name: string, index: number, master: string | null = null) =>
  ({
    name,
    index,
    master,
    mac: '02:00:00:00:00:01',
    hairpin: false,
    isIsolated: true,
    addresses: [],
  }) as unknown as LinkState;

test('a port that cannot be reattached is a fault until a later attempt succeeds', () => {
  let problems: readonly Problem[] = [];
  let isBusy = true;
  const changes: unknown[] = [];
  const deps = {
    netns: { host: null },
    ip: {
      change(_netns: unknown, batch: readonly unknown[]) {
        if (isBusy) throw new Error('device is busy');
        changes.push(...batch);
      },
    },
    env: {
      log: { warn: () => undefined },
      health: {
        set(_check: string, found: readonly Problem[]) {
          problems = found;
        },
      },
    },
  } as unknown as HostDeps;
  const store = memoryHostStore(null);
  const restorer = new ExternalPortRestorer(store, deps);
  restorer.repair(link('weave', 2), [link('tap1', 5, 'weave')]);
  assert.equal(problems.length, 0);

  const repair = () => restorer.repair(link('weave', 9), [link('tap1', 5)]);
  for (let attempt = 0; attempt < 2; attempt++) {
    assert.equal(repair(), false);
    assert.deepEqual(
      problems.map(({ code, severity, subject }) => [code, severity, subject]),
      [['bridge-port-detached', 'fault', 'bridge/tap1']],
    );
    assert.match(problems[0]?.message ?? '', /device is busy/);
  }

  isBusy = false;
  assert.equal(repair(), true);
  assert.deepEqual(changes, [
    { setLink: 'tap1', master: 'weave', hairpin: false, isIsolated: true },
  ]);
  assert.deepEqual(problems, []);
});
