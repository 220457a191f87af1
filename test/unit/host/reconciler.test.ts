/** Tests how the reconciler applies, keeps, repairs and retries the features' plans. */
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { setTimeout as delay, setImmediate as nextTurn } from 'node:timers/promises';
import { TABLES } from '../../../host/firewall/layout.ts';
import type { KernelPlan, Planner } from '../../../host/reconciler/kernel-plan.ts';
import { Reconciler } from '../../../host/reconciler/reconciler.ts';
import { systemClock } from '../../../lib/core/clock.ts';
import { derive, OwnedFact } from '../../../lib/core/facts.ts';
import { runAndCommit } from '../../../lib/core/io/commit-barrier.ts';
import { testContext } from '../../support/context.ts';
import { testEnv } from '../../support/env.ts';
import { withFakeNftables } from '../../support/fakes/nftables.ts';
import { problemLines } from '../../support/problems.ts';
import { waitFor } from '../../support/wait.ts';

/** Adds a planner that drops the port `port`. `kernel.scripts` are the accepted transactions. */
function setUp(
  t: TestContext,
  overrides: Partial<Planner<KernelPlan>> = {},
  hasTables = false,
  env = testEnv(),
) {
  const kernel = {
    scripts: [] as string[],
    /** Each transaction is rejected with the result, unless that is empty. */
    judge: (_script: string): string | Promise<string> => '',
    fingerprint: (): string => kernel.content,
    content: hasTables ? 'inherited' : '',
    touch: () => {},
    sysctls: new Map<string, string>(),
  };
  const port = new OwnedFact(1);
  const isProvisional = new OwnedFact(hasTables);
  const input = { plans: 0, untracked: '', error: '' };
  const deps = withFakeNftables(env, {
    fingerprint: () => kernel.fingerprint(),
    watch(_netns, _tables, onChanged) {
      kernel.touch = onChanged;
      return async () => {};
    },
    async apply(_netns, script) {
      const error = await kernel.judge(script);
      if (error !== '') throw new Error(error);
      kernel.scripts.push(script);
      kernel.content = script;
    },
  });
  const routes = { check: () => {} };
  const reconciler = new Reconciler({
    ...deps,
    sysctl: {
      ...deps.sysctl,
      writeAll(_netns, settings) {
        for (const [key, value] of settings) kernel.sysctls.set(key, value);
      },
    },
    routes,
    bootProtector: { register: () => () => {} },
  });
  const plan = reconciler.add(testContext({ env }).scope, {
    name: 'quiet',
    what: 'the quiet ports',
    tables: TABLES.publications,
    plan() {
      input.plans += 1;
      const rule = `tcp dport ${port.value} drop${input.untracked}`;
      if (input.error !== '') throw new Error(input.error);
      const tables = [
        { ...TABLES.publications[0], sets: {}, chains: { quiet: { rules: [rule] } } },
      ];
      return { tables, isProvisional: isProvisional.value };
    },
    ...overrides,
  });
  t.after(() => reconciler.stop());
  /** Describes each transaction, such as `all 1` or `only 2`. */
  const written = () =>
    kernel.scripts.map(
      (script) =>
        `${script.includes('delete table') ? 'all' : 'only'} ${/dport (\d+)/.exec(script)?.[1]}`,
    );
  const flush = () => {
    kernel.content = '';
    kernel.touch();
  };
  return { env, kernel, port, isProvisional, input, reconciler, plan, written, flush };
}

/** Applies the first plan, and lets the writer take the tables' fingerprint. */
async function withFingerprint(t: TestContext) {
  t.mock.timers.enable({ apis: ['setTimeout'] });
  const world = setUp(t);
  await world.plan.commit();
  t.mock.timers.tick(1000);
  t.mock.timers.reset();
  return world;
}

test('a burst of changes costs one plan, and no change costs none', async (t) => {
  const { input, port, plan, reconciler, written } = setUp(t);
  await plan.commit();
  while (port.value < 100) port.value += 1;
  await plan.commit();
  await reconciler.commit();
  assert.deepEqual([input.plans, written()], [2, ['all 1', 'only 100']]);
});

test('a change reaches the kernel although no caller waits for it', async (t) => {
  const { port, plan, written } = setUp(t);
  await plan.commit();
  port.value = 2;
  await waitFor('the second plan', 5000, () => written().includes('only 2'));
});

test('a sysctl that changes without an event is repaired within a minute', async (t) => {
  t.mock.timers.enable({ apis: ['setTimeout', 'Date'] });
  const env = testEnv({ clock: { ...systemClock, nowMs: () => Date.now() } });
  const key = 'net/ipv4/conf/weave/src_valid_mark';
  const { kernel, plan } = setUp(t, { plan: () => ({ sysctls: [[key, '1']] }) }, false, env);
  await plan.commit();
  for (let minute = 1; minute <= 2; minute++) {
    kernel.sysctls.set(key, '0');
    t.mock.timers.tick(60_000);
    await plan.settle();
    assert.equal(kernel.sysctls.get(key), '1');
  }
});

test('a paced plan runs late and seldom, and no request waits for it', async (t) => {
  const pace = { delayMs: 100, intervalMs: 300 };
  const times: number[] = [];
  const onApplied = () => times.push(performance.now());
  const { port, plan, reconciler, written } = setUp(t, { pace, onApplied });
  await waitFor('the first plan', 5000, () => plan.isSettled);
  await delay(pace.intervalMs);
  const changedAtMs = performance.now();
  await runAndCommit('paced', () => port.value++);
  await reconciler.commit();
  assert.deepEqual(written(), ['all 1']);
  await waitFor('the second plan', 5000, () => times.length === 2, 5);
  port.value++;
  await waitFor('the third plan', 5000, () => times.length === 3);
  // Node's timers may fire a little early.
  const [, second = 0, third = 0] = times.map((atMs) => atMs - changedAtMs + 10);
  assert.ok(second >= pace.delayMs && third >= pace.delayMs + pace.intervalMs, `${times}`);
});

test("a provisional plan keeps the previous router's tables, and requests wait", async (t) => {
  const { kernel, port, isProvisional, plan, reconciler, written } = setUp(t, {}, true);
  await plan.settle();
  let isAnswered = false;
  const request = runAndCommit('provisional', () => {
    port.value = 2;
  }).then(() => {
    isAnswered = true;
  });
  await reconciler.sweep();
  await plan.settle();
  assert.deepEqual([plan.state, kernel.scripts], [{ kind: 'inherited', hasTables: true }, []]);
  assert.equal(isAnswered, false);
  isProvisional.value = false;
  await request;
  assert.deepEqual(written(), ['all 2']);
});

test('a provisional plan replaces inherited tables that were flushed, but not changed ones', async (t) => {
  const { kernel, plan, written, flush } = setUp(t, {}, true);
  kernel.content = 'changed';
  kernel.touch();
  await plan.settle();
  assert.deepEqual(written(), []);
  flush();
  await waitFor('the repair', 5000, () => written().includes('all 1'));
});

test('inherited tables that cannot be read after a flush block traffic until they can', async (t) => {
  const { kernel, plan, reconciler, written, flush } = setUp(t, {}, true);
  await plan.settle();
  kernel.fingerprint = () => assert.fail('no buffer space');
  flush();
  await plan.settle();
  assert.deepEqual([reconciler.flushGuard.isInEffect, written()], [false, []]);
  kernel.fingerprint = () => kernel.content;
  await waitFor('the repair', 5000, () => reconciler.flushGuard.isInEffect);
  assert.deepEqual(written(), ['all 1']);
});

test('a rejected plan fails its request, is reported, and is retried unasked', async (t) => {
  let applied = 0;
  const { env, kernel, port, plan, written } = setUp(t, { onApplied: () => applied++ });
  await plan.commit();
  kernel.judge = () => 'no memory';
  const change = () => {
    port.value = 2;
  };
  await assert.rejects(runAndCommit('rejected', change), /previous rules \(no memory\)/);
  await assert.rejects(runAndCommit('rejected', change), /no memory/, 'a repetition fails too');
  await runAndCommit('unrelated', () => {});
  // The access rules free a guarded address in this callback, which the old rules still trust.
  assert.equal(applied, 1);
  assert.match(problemLines(env.health).join(), /failed to install the quiet ports: no memory/);
  kernel.judge = () => '';
  await waitFor('the retry', 10_000, () => plan.state.kind === 'applied');
  assert.deepEqual([written(), problemLines(env.health)], [['all 1', 'all 2'], []]);
});

for (const state of ['rejected', 'provisional'])
  test(`a ${state} plan holds no request whose change a derived fact has absorbed`, async (t) => {
    const count = new OwnedFact(1);
    const isMany = derive(() => count.value > 2);
    const isProvisional = new OwnedFact(true);
    const table = () => ({
      ...TABLES.publications[0],
      sets: {},
      chains: { quiet: { rules: [isMany.value ? 'drop' : 'accept'] } },
    });
    const plan = () => ({ tables: [table()], isProvisional: isProvisional.value });
    const world = setUp(t, { plan }, state === 'provisional');
    world.kernel.judge = () => 'no memory';
    await world.plan.settle().catch(() => {});
    await runAndCommit(`absorbed ${state}`, () => count.value++);
    const request = runAndCommit(`passed on ${state}`, () => count.value++);
    isProvisional.value = false;
    await assert.rejects(request, /no memory/);
  });

test('an optional plan that the kernel has never accepted fails no request', async (t) => {
  const { kernel, port, plan } = setUp(t, { isOptional: true });
  kernel.judge = () => 'not supported';
  await assert.rejects(plan.settle(), /not supported/);
  await runAndCommit('optional', () => {
    port.value = 2;
  });
});

test('a failed update is replaced by the whole tables before it counts as a failure', async (t) => {
  const { kernel, port, plan, written } = setUp(t);
  await plan.commit();
  kernel.judge = (script) => (script.includes('delete table') ? '' : 'no such table');
  port.value = 2;
  await plan.commit();
  assert.deepEqual(written(), ['all 1', 'all 2']);
});

test('a planner can avoid what the kernel has rejected', async (t) => {
  const world = setUp(t, {
    adaptToError: () => {
      world.port.value = 2;
      return true;
    },
  });
  world.kernel.judge = (script) => (script.includes('dport 1 ') ? 'not supported' : '');
  await world.plan.commit();
  assert.deepEqual(world.written(), ['all 2']);
});

test('a caller gets the outcome of the transaction that contains its change, and of no other', async (t) => {
  const { kernel, port, plan } = setUp(t);
  await plan.commit();
  const slow = Promise.withResolvers<string>();
  kernel.judge = (script) => (script.includes('dport 2 ') ? slow.promise : '');
  port.value = 2;
  const first = plan.commit();
  await nextTurn();
  port.value = 3;
  const second = plan.commit();
  slow.resolve('rejected');
  await assert.rejects(first, /rejected/);
  await second;
});

test('a request waits for a plan that it has changed only through another one', async (t) => {
  const { env, port, plan, written } = setUp(t);
  const wanted = new OwnedFact(1);
  env.scheduler
    .follow('the port', () => {
      port.value = wanted.value;
    })
    .catchUp();
  await plan.commit();
  const changes = [2, 3].map((value) =>
    runAndCommit(`indirect ${value}`, () => {
      wanted.value = value;
    }).then(() => written().at(-1)),
  );
  assert.deepEqual(await Promise.all(changes), ['only 3', 'only 3']);
});

test("another program's change is repaired, unless the fingerprint shows no effect", async (t) => {
  const { kernel, plan, written, flush } = await withFingerprint(t);
  kernel.touch();
  await plan.settle();
  assert.deepEqual(written(), ['all 1']);
  flush();
  await waitFor('the repair', 5000, () => written().length === 2);
  // Right after a transaction there is no fingerprint to compare with.
  kernel.touch();
  await plan.settle();
  assert.deepEqual(written(), ['all 1', 'all 1', 'all 1']);
});

test('a change is repaired even if the tables cannot be read, or no new plan can be made', async (t) => {
  const { kernel, input, port, plan, written } = await withFingerprint(t);
  kernel.fingerprint = () => assert.fail('no buffer space');
  [input.error, port.value] = ['no bridge', 2];
  kernel.touch();
  await assert.rejects(plan.settle(), /no bridge/);
  assert.deepEqual(written(), ['all 1', 'all 1']);
  input.error = '';
  await waitFor('the new plan', 5000, () => written().includes('only 2'));
});

test('repairs are spaced out while another program keeps changing the tables', async (t) => {
  const { env, kernel, plan, flush } = setUp(t);
  await plan.commit();
  const times: number[] = [];
  kernel.judge = () => {
    times.push(env.clock.nowMs());
    return '';
  };
  for (let round = 0; round < 2; round++) {
    flush();
    await plan.settle();
  }
  const [first = 0, second = 0] = times;
  assert.ok(second - first >= 190, `${times}`);
});

test('the guards learn of a plan before the kernel does, and a failing one stops it', async (t) => {
  const calls: string[] = [];
  const { kernel, port, plan, written } = setUp(t);
  plan.guard(() => {
    if (port.value === 2) throw new Error('no data plane');
    calls.push(`${plan.state.kind} ${plan.pending ? 'next' : 'none'} ${kernel.scripts.length}`);
  });
  await plan.commit();
  assert.deepEqual(calls, ['inherited none 0', 'inherited next 0', 'applied none 1']);
  port.value = 2;
  await assert.rejects(plan.commit(), /no data plane/);
  assert.deepEqual(written(), ['all 1']);
});

test('the sweep applies and counts what no fact or event has announced', async (t) => {
  const { kernel, input, reconciler, written } = await withFingerprint(t);
  await reconciler.sweep();
  assert.equal(reconciler.sweepFindings, 0);
  kernel.content = 'changed';
  await reconciler.sweep();
  input.untracked = ' comment "new"';
  await reconciler.sweep();
  assert.deepEqual([reconciler.sweepFindings, written()], [2, ['all 1', 'all 1', 'only 1']]);
});

test('a plan with a table that its planner has not declared fails', async (t) => {
  const { kernel, plan } = setUp(t, { tables: TABLES.portSecurity });
  await assert.rejects(plan.commit(), /has not declared the table/);
  assert.deepEqual(kernel.scripts, []);
});

test('a kernel that is too old for the flush guard is reported', async (t) => {
  const { env, kernel, reconciler } = setUp(t, { plan: () => ({}) });
  kernel.judge = () => 'Operation not supported';
  await reconciler.flushGuard.start();
  assert.match(problemLines(env.health).join(), /leaves workloads unprotected.*Linux 5\.12/);
});

test('a plan without its bridge table is accepted by a kernel that lacks that family', async (t) => {
  const tables = [...TABLES.publications, ...TABLES.portSecurity];
  const { kernel, plan, written } = setUp(t, { tables });
  kernel.judge = (script) => (script.includes('table bridge') ? 'not supported' : '');
  await plan.commit();
  assert.deepEqual(written(), ['all 1']);
});
