/**
 * Tests that a plan's nftables tables are restored immediately after another program changes them.
 * Runs without a router.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { createHostDeps } from '../../../host/linux/host-deps.ts';
import { Reconciler, UNTIL_STOPPED } from '../../../host/reconciler/reconciler.ts';
import { systemClock } from '../../../lib/core/clock.ts';
import { OwnedFact } from '../../../lib/core/facts.ts';
import { createContainerEngines } from '../../../workloads/registry/container-inspector.ts';
import { testEnv } from '../../support/env.ts';
import { Lab } from '../../support/lab/lab.ts';
import { requireNetns, requireTool } from '../../support/requirements.ts';
import { FINE_INTERVAL_MS, waitFor } from '../../support/wait.ts';

/** Shorter than the interval of the sweep, so that only event-driven repairs can pass. */
const LIMIT_MS = 5000;

const TABLE = { family: 'inet', name: 'kept' } as const;

/** Starts to maintain the table `inet kept`, whose set contains the `wanted` addresses. */
function keep(
  t: { after(end: () => Promise<void>): void },
  netns: string,
  beforeRead = (_table: string): void => {},
) {
  // Time runs fast, so that the table's fingerprint is recorded a second after each transaction.
  const clock = { ...systemClock, nowMs: () => systemClock.nowMs() * 1000 };
  const deps = createHostDeps(
    { hostNetnsPath: `/run/netns/${netns}`, engines: createContainerEngines([]) },
    testEnv({ clock }),
  );
  const counts = { reads: 0, repairs: 0 };
  const fingerprint: typeof deps.nft.fingerprint = (host, tables) => {
    if (tables[0]?.name === TABLE.name) counts.reads += 1;
    beforeRead(tables[0]?.name ?? '');
    return deps.nft.fingerprint(host, tables);
  };
  const reconciler = new Reconciler({
    ...deps,
    nft: { ...deps.nft, fingerprint },
    routes: { check: () => {} },
    bootProtector: { register: () => () => {} },
  });
  const wanted = new OwnedFact(['192.0.2.50']);
  const isProvisional = new OwnedFact(false);
  const plan = reconciler.add(UNTIL_STOPPED, {
    name: 'kept',
    what: 'the kept table',
    tables: [TABLE],
    plan: () => ({
      isProvisional: isProvisional.value,
      tables: [
        {
          ...TABLE,
          sets: {
            some: { declaration: 'type ipv4_addr;', elements: wanted.value },
            ways: {
              declaration: 'type ipv4_addr : verdict;',
              elements: ['192.0.2.1 : jump inner'],
            },
          },
          chains: {
            inner: { rules: ['ip saddr { 192.0.2.7, 192.0.2.9-192.0.2.12 } counter accept'] },
            input: {
              hook: 'type filter hook input priority 0; policy accept;',
              rules: ['ip saddr @some drop', 'ip daddr vmap @ways'],
            },
          },
        },
      ],
    }),
    onApplied(_plan, _previous, { isRepair }) {
      if (isRepair) counts.repairs += 1;
    },
  });
  t.after(async () => {
    await reconciler.stop();
    deps.netns.host.close();
  });
  /** Waits until the fingerprint of the last transaction has been recorded. */
  const note = (before = counts.reads) =>
    waitFor('the fingerprint', LIMIT_MS, () => counts.reads > before);
  return { reconciler, plan, wanted, isProvisional, counts, note };
}

test('the router restores its nftables table after another program changes a rule, element or flag', async (t) => {
  if (!requireNetns(t) || !requireTool(t, 'nft')) return;
  const lab = Lab.forTest(t);
  const netns = lab.addNetns('kept');
  const list = async (): Promise<string> =>
    (await lab.exec(netns, ['nft', '-s', 'list', 'table', 'inet', 'kept'])).stdout;
  const kept = keep(t, netns);
  await kept.plan.settle();
  kept.wanted.value = ['192.0.2.50', '192.0.2.51'];
  await kept.plan.settle();
  const whole = await list();
  assert.match(whole, /192\.0\.2\.51/);
  const damages = [
    'add element inet kept some { 192.0.2.77 }',
    'delete element inet kept some { 192.0.2.50 }',
    'flush map inet kept ways',
    'insert rule inet kept input accept',
    'flush chain inet kept inner',
    'add chain inet kept other',
    'add set inet kept other { type ipv4_addr; }',
    'add table inet kept { flags dormant; }',
    'delete table inet kept',
    'flush ruleset',
  ];
  // Apply each change twice: right after the writer's own transaction, and once the fingerprint is
  // recorded.
  for (const [index, damage] of [...damages, ...damages].entries()) {
    lab.nft(netns, damage);
    await waitFor(
      `repair after ${damage}`,
      LIMIT_MS,
      () => kept.counts.repairs > index,
      FINE_INTERVAL_MS,
    );
    const noted = index >= damages.length - 1 && kept.note();
    assert.equal(await list(), whole, damage);
    await noted;
  }
  // Changes to other tables, and changes that have no effect, trigger no repair.
  lab.nft(netns, 'add table inet other\nadd element inet kept some { 192.0.2.50 }');
  assert.equal(await list(), whole);
  await kept.plan.settle();
  assert.equal(kept.counts.repairs, 2 * damages.length);
  lab.nft(netns, 'flush ruleset');
  await waitFor('the last repair', LIMIT_MS, () => kept.counts.repairs > 2 * damages.length);
  assert.equal(kept.counts.repairs, 2 * damages.length + 1);
});

test('a restarted router keeps the existing nftables table until its initial sync completes', async (t) => {
  if (!requireNetns(t) || !requireTool(t, 'nft')) return;
  const lab = Lab.forTest(t);
  const netns = lab.addNetns('kept');
  const elements = async (): Promise<string> =>
    (await lab.exec(netns, ['nft', 'list', 'set', 'inet', 'kept', 'some'])).stdout;
  const first = keep(t, netns);
  await first.plan.settle();
  await first.reconciler.stop();
  const second = keep(t, netns);
  second.wanted.value = ['192.0.2.99'];
  second.isProvisional.value = true;
  await second.plan.settle();
  assert.equal(second.plan.state.kind, 'inherited');
  assert.match(await elements(), /192\.0\.2\.50/);
  // If the table is missing, the provisional rules are applied.
  lab.nft(netns, 'delete table inet kept');
  await waitFor('the startup rules', LIMIT_MS, async () =>
    (await elements()).includes('192.0.2.99'),
  );
  second.wanted.value = ['192.0.2.60'];
  second.isProvisional.value = false;
  await second.plan.settle();
  assert.match(await elements(), /\{ 192\.0\.2\.60 \}/);
});

test('after a flush, traffic stays blocked for as long as a table cannot be restored', async (t) => {
  if (!requireNetns(t) || !requireTool(t, 'nft')) return;
  const lab = Lab.forTest(t);
  const netns = lab.addNetns('kept');
  const passes = async (): Promise<boolean> =>
    (await lab.exec(netns, ['ping', '-c1', '-W0.3', '127.0.0.1'])).stdout.includes('1 received');
  const kept = keep(t, netns);
  const { flushGuard } = kept.reconciler;
  await kept.plan.settle();
  flushGuard.setRules(kept, [{ family: 'inet', hook: 'input', match: [] }]);
  await flushGuard.start();
  assert.ok(await passes());
  const { stdout: saved } = await lab.exec(netns, ['nft', 'list', 'ruleset']);
  kept.wanted.value = ['192.0.2.0/99'];
  await assert.rejects(kept.plan.settle());
  lab.nft(netns, 'flush ruleset');
  await assert.rejects(kept.plan.settle());
  assert.equal(await passes(), false);
  lab.nft(netns, `flush ruleset\n${saved}`);
  assert.equal(await passes(), false, 'a saved canary does not vouch for the saved rules');
  kept.wanted.value = [];
  await waitFor('traffic', LIMIT_MS, passes);
  // Loading the saved guard without a router, as happens at boot, blocks nothing.
  await kept.reconciler.stop();
  lab.nft(netns, `flush ruleset\n${saved}`);
  assert.ok(await passes());
});

test('a second flush during the repair of the guard does not block traffic for good', async (t) => {
  if (!requireNetns(t) || !requireTool(t, 'nft')) return;
  const lab = Lab.forTest(t);
  const netns = lab.addNetns('kept');
  let readsUntilFlush = 0;
  const kept = keep(t, netns, (table) => {
    if (table.includes('canary') && --readsUntilFlush === 0) lab.nft(netns, 'flush ruleset');
  });
  const { flushGuard } = kept.reconciler;
  await kept.plan.settle();
  flushGuard.setRules(kept, [{ family: 'inet', hook: 'input', match: [] }]);
  await flushGuard.start();
  // The guard reads its canaries before and after it restores them.
  for (const reads of [1, 2]) {
    readsUntilFlush = reads;
    lab.nft(netns, 'flush ruleset');
    await waitFor('the repair', LIMIT_MS, () => readsUntilFlush <= 0 && flushGuard.isInEffect);
    const { stdout } = await lab.exec(netns, ['ping', '-c1', '-W1', '127.0.0.1']);
    assert.match(stdout, /1 received/);
  }
});
