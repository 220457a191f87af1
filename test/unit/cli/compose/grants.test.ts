/** Tests which grants `weave compose` gives to a worker. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { CommandContext } from '../../../../cli/command-interface.ts';
import { arrangeGrants } from '../../../../cli/compose/grants.ts';
import type { ComposeProject } from '../../../../cli/compose/project.ts';
import type { RouterStatusReport } from '../../../../lib/api/status-report.ts';
import { fake } from '../../../support/context.ts';

async function describeGrants(network: string, onAdmin: string[]): Promise<string[]> {
  const project = fake<ComposeProject>({
    name: 'shop',
    networks: { main: { name: network } },
    services: { cache: { scale: 2, networks: { main: {} } } },
  });
  const hosts = [
    { nickname: 'home', role: 'admin' as const, grants: [] },
    { nickname: 'server', role: 'worker' as const, grants: [] },
  ];
  const report = fake<RouterStatusReport>({ members: { role: 'admin', hosts } });
  const placement = new Map(Object.entries({ home: onAdmin, server: ['cache'] }));
  const context = fake<CommandContext>({ router: { call: async () => ({}) as never } });
  return await arrangeGrants(project, ['main'], placement, report, context);
}

test("a worker gets the names of the replicas that it shares with an admin on 'weave'", async () => {
  assert.deepEqual(await describeGrants('weave', ['cache']), [
    'The worker server may now run cache.shop, shop-cache-1, shop-cache-1.shop, shop-cache-2, shop-cache-2.shop.',
  ]);
});

test('a worker gets no names of replicas if it does not need them', async () => {
  assert.deepEqual(await describeGrants('weave', []), []);
  assert.deepEqual(await describeGrants('shop_main', ['cache']), [
    'The worker server may now run network:shop_main, cache.shop.',
  ]);
});
