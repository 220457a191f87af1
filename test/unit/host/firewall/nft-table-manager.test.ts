/** Tests what a failed read of the nftables tables does to the feature that owns them. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { PolicyService } from '../../../../features/kubernetes/network-policy/policy-service.ts';
import { NftTableManager } from '../../../../host/firewall/nft-table-manager.ts';
import { fake, testContext } from '../../../support/context.ts';
import { testEnv } from '../../../support/env.ts';
import { withFakeNftables } from '../../../support/fakes/nftables.ts';
import { MESH_WITHOUT_PEERS } from '../../../support/policies/model/clusters.ts';
import { problemLines } from '../../../support/problems.ts';

test('a node stays ready when a read of its policy rules fails, and the next read clears the warning', async (t) => {
  t.mock.timers.enable({ apis: ['setTimeout', 'Date'] });
  const env = testEnv({ clock: { nowMs: () => Date.now(), wallMs: () => Date.now() } });
  const advance = async (ms: number): Promise<void> => {
    t.mock.timers.tick(ms);
    await nextTurn();
  };
  let failures = 0;
  const fingerprint = (): string => {
    if (failures-- > 0) throw new Error('no buffer space');
    return 'unchanged';
  };
  const hostDeps = withFakeNftables(env, { fingerprint });
  const host = { nftTables: new NftTableManager(hostDeps), portSecurity: { ports: () => [] } };
  const service = new PolicyService(
    testContext({
      env: { ...env, scheduler: { every: () => () => {} } },
      mesh: MESH_WITHOUT_PEERS,
      host,
      hostDeps,
    }),
  );
  await service.start(
    fake({
      client: { server: '', requestJson: async () => null, tokenAdvice: undefined },
      isSynced: true,
      failures: [],
      failureCount: 0,
    }),
  );
  t.after(() => service.stop());
  await advance(10);
  assert.equal(service.fault(), null);

  failures = 1;
  await advance(30_000);
  assert.equal(service.fault(), null);
  assert.match(problemLines(env.health).join(), /^failed to check .* no buffer space[^,]*, see/);
  await advance(1000);
  assert.deepEqual([service.fault(), problemLines(env.health)], [null, []]);
});
