/** Tests how a port that cannot return to a recreated bridge is reported and retried. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { ExternalPortRestorer } from '../../../../host/bridge/external-port-restorer.ts';
import type { HostNetworkContext } from '../../../../host/linux/host-deps.ts';
import type { LinkState } from '../../../../host/linux/link-state.ts';
import { fake } from '../../../support/context.ts';
import { testEnv } from '../../../support/env.ts';
import { memoryHostStore } from '../../../support/fakes/host-store.ts';

const link = (name: string, index: number, master: string | null = null) =>
  fake<LinkState>({
    name,
    index,
    master,
    mac: '02:00:00:00:00:01',
    hairpin: false,
    isIsolated: true,
    addresses: [],
  });

test('a port that cannot be reattached is reported until a later attempt succeeds', () => {
  const env = testEnv();
  let isBusy = true;
  const changes: unknown[] = [];
  const context = fake<HostNetworkContext>({
    netns: {},
    ip: {
      change(_netns: unknown, batch: readonly unknown[]) {
        if (isBusy) throw new Error('device is busy');
        changes.push(...batch);
      },
    },
    env,
    store: memoryHostStore(null),
  });
  const restorer = new ExternalPortRestorer(context);
  restorer.repair(link('weave', 2), [link('tap1', 5, 'weave')]);
  assert.equal(env.health.list().length, 0);

  const repair = () => restorer.repair(link('weave', 9), [link('tap1', 5)]);
  for (let attempt = 0; attempt < 2; attempt++) {
    assert.equal(repair(), false);
    assert.deepEqual(
      env.health.list().map(({ code, severity, subject }) => [code, severity, subject]),
      [['operation-failed', 'warning', 'bridge/restore port/tap1']],
    );
    assert.match(env.health.list()[0]?.message ?? '', /device is busy/);
  }

  isBusy = false;
  assert.equal(repair(), true);
  assert.deepEqual(changes, [
    { setLink: 'tap1', master: 'weave', hairpin: false, isIsolated: true },
  ]);
  assert.deepEqual(env.health.list(), []);
});
