/** Tests how the reconciler applies, keeps and retries the features' plans. */
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { TABLES } from '../../../host/firewall/layout.ts';
import { HostNetwork } from '../../../host/host-network.ts';
import type { KernelPlan, Planner } from '../../../host/reconciler/kernel-plan.ts';
import { fake, testContext } from '../../support/context.ts';
import { testEnv } from '../../support/env.ts';
import { hostNetworkContext } from '../../support/fakes/host-store.ts';
import { withFakeNftables } from '../../support/fakes/nftables.ts';
import { waitFor } from '../../support/wait.ts';

/** Adds a planner that drops the port `input.port`. `kernel.scripts` are the accepted transactions. */
function setUp(t: TestContext, overrides: Partial<Planner<KernelPlan>> = {}, hasTables = false) {
  const env = testEnv();
  const kernel = { scripts: [] as string[], error: '', hasTables };
  const input = { port: 1, plans: 0 };
  const deps = withFakeNftables(env, {
    fingerprint: () => (kernel.hasTables ? 'tables' : ''),
    async apply(_netns, script) {
      if (kernel.error !== '') throw new Error(kernel.error);
      kernel.scripts.push(script);
      kernel.hasTables = true;
    },
  });
  const monitor = fake<typeof deps.monitor>({
    subscribe: () => async () => {},
    changeCount: () => 0,
    sweep: () => false,
  });
  const { reconciler, nftTables } = new HostNetwork(hostNetworkContext({ ...deps, monitor }));
  const plan = reconciler.add(testContext({ env }).scope, {
    name: 'quiet',
    what: 'the quiet ports',
    tables: TABLES.publications,
    follows: 'interfaces',
    isReady: () => true,
    plan() {
      input.plans += 1;
      const chains = { quiet: { rules: [`tcp dport ${input.port} drop`] } };
      return { tables: [{ ...TABLES.publications[0], sets: {}, chains }] };
    },
    ...overrides,
  });
  t.after(async () => {
    await reconciler.stop();
    await nftTables.stop();
  });
  const isWritten = (port: number) => kernel.scripts.some((s) => s.includes(`dport ${port} drop`));
  return { env, kernel, input, reconciler, plan, isWritten };
}

test('a burst of changes costs one plan, and no change costs none', async (t) => {
  const { input, plan, reconciler, isWritten } = setUp(t);
  await plan.commit();
  for (input.port = 2; input.port < 100; input.port++) plan.update();
  await plan.commit();
  assert.ok(isWritten(100));
  await reconciler.commit();
  assert.equal(input.plans, 2);
});

test("the previous router's tables stay until the planner is ready", async (t) => {
  let isReady = false;
  const { kernel, plan, reconciler, isWritten } = setUp(t, { isReady: () => isReady }, true);
  plan.update();
  await reconciler.sweep();
  assert.deepEqual([plan.state, kernel.scripts], [{ kind: 'inherited', hasTables: true }, []]);
  isReady = true;
  await waitFor('the first plan', 5000, () => isWritten(1));
});

test('a rejected plan fails its request, is reported, and is retried unasked', async (t) => {
  let applied = 0;
  const { env, kernel, input, plan, isWritten } = setUp(t, { onApplied: () => applied++ });
  await plan.commit();
  [kernel.error, input.port] = ['no memory', 2];
  plan.update();
  await assert.rejects(plan.commit(), /no memory/);
  // The access rules free a guarded address in this callback, which the old rules still trust.
  assert.equal(applied, 1);
  const messages = () => env.health.list().map(({ message }) => message);
  assert.match(messages().join(), /failed to install the quiet ports: .*no memory/);
  kernel.error = '';
  await waitFor('the retry', 10_000, () => plan.state.kind === 'applied');
  assert.ok(isWritten(2));
  assert.deepEqual(messages(), []);
});

test('the guards learn of a plan before the kernel does', async (t) => {
  const calls: string[] = [];
  const { kernel, plan } = setUp(t, {
    guard: ({ kind }, next) =>
      void calls.push(`${kind} ${next === null ? 'none' : 'next'} ${kernel.scripts.length > 0}`),
  });
  await plan.commit();
  assert.deepEqual(
    [...new Set(calls)],
    ['inherited none false', 'inherited next false', 'applied none true'],
  );
});

test('the sweep applies and counts a change that nothing announced', async (t) => {
  const { input, plan, reconciler, isWritten } = setUp(t);
  await plan.commit();
  await reconciler.sweep();
  assert.equal(reconciler.sweepFindings, 0);
  input.port = 2;
  await reconciler.sweep();
  assert.ok(isWritten(2));
  assert.equal(reconciler.sweepFindings, 1);
});

test('a plan with a table that its planner has not declared fails', async (t) => {
  const { kernel, plan } = setUp(t, { tables: TABLES.portSecurity });
  await assert.rejects(plan.commit(), /has not declared the table/);
  assert.deepEqual(kernel.scripts, []);
});
