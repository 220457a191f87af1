/**
 * Tests that managed nftables tables are restored immediately after another program changes them.
 * Runs without a router.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { NftRuleObserver } from '../../../host/firewall/nft-rule-enforcer.ts';
import {
  type ManagedNftTables,
  NftTableManager,
} from '../../../host/firewall/nft-table-manager.ts';
import { createHostDeps } from '../../../host/linux/host-deps.ts';
import { systemClock } from '../../../lib/core/clock.ts';
import { createContainerEngines } from '../../../workloads/registry/container-inspector.ts';
import { testEnv } from '../../support/env.ts';
import { Lab } from '../../support/lab/lab.ts';
import { requireNetns, requireTool } from '../../support/requirements.ts';
import { FINE_INTERVAL_MS, waitFor } from '../../support/wait.ts';

/** Shorter than the 30 s periodic check, so that only event-driven repairs can pass. */
const LIMIT_MS = 5000;

interface Kept {
  readonly writer: NftTableManager;
  readonly rules: ManagedNftTables<readonly string[]>;
  /** Advances the clock far enough for the table's fingerprint to be recorded. */
  readonly note: () => void;
  wanted: readonly string[];
  repairs: number;
}

/** Starts managing the table `inet kept`, whose set contains the `wanted` addresses. */
function keep(
  t: { after(end: () => Promise<void>): void },
  netns: string,
  beforeRead = (_table: string): void => {},
): Kept {
  let aheadMs = 0;
  const clock = { ...systemClock, nowMs: () => systemClock.nowMs() + aheadMs };
  const deps = createHostDeps(
    { hostNetnsPath: `/run/netns/${netns}`, engines: createContainerEngines([]) },
    testEnv({ clock }),
  );
  const fingerprint: typeof deps.nft.fingerprint = (host, tables) => {
    beforeRead(tables[0]?.name ?? '');
    return deps.nft.fingerprint(host, tables);
  };
  const writer = new NftTableManager({ ...deps, nft: { ...deps.nft, fingerprint } });
  const observer: NftRuleObserver<readonly string[]> = {
    onRepaired: () => {
      kept.repairs += 1;
    },
  };
  const element = (verb: string, addresses: readonly string[]): string =>
    addresses.length === 0 ? '' : `${verb} element inet kept some { ${addresses.join()} }\n`;
  const rules = writer.manage<readonly string[]>({
    tables: [{ family: 'inet', name: 'kept' }],
    observer,
    rules: {
      start: () => ['192.0.2.99'],
      compile: () => kept.wanted,
      renderAll: (addresses) =>
        'add table inet kept\ndelete table inet kept\n' +
        `table inet kept {
          set some { type ipv4_addr; }
          map ways { type ipv4_addr : verdict; elements = { 192.0.2.1 : jump inner }; }
          chain inner { ip saddr { 192.0.2.7, 192.0.2.9-192.0.2.12 } counter accept; }
          chain input {
            type filter hook input priority 0; policy accept;
            ip saddr @some drop
            ip daddr vmap @ways
          }
        }\n${element('add', addresses)}`,
      renderChange: (before, after) =>
        element(
          'delete',
          before.filter((line) => !after.includes(line)),
        ) +
          element(
            'add',
            after.filter((line) => !before.includes(line)),
          ) || null,
    },
  });
  const note = (): void => {
    aheadMs += 60_000;
    rules.handleChange();
  };
  const kept: Kept = { writer, rules, note, wanted: ['192.0.2.50'], repairs: 0 };
  t.after(async () => {
    await writer.stop();
    deps.netns.host.close();
  });
  return kept;
}

test('the router restores its nftables table after another program changes a rule, element or flag', async (t) => {
  if (!requireNetns(t) || !requireTool(t, 'nft')) return;
  const lab = Lab.forTest(t);
  const netns = lab.addNetns('kept');
  const list = async (): Promise<string> =>
    (await lab.exec(netns, ['nft', '-s', 'list', 'table', 'inet', 'kept'])).stdout;
  const kept = keep(t, netns);
  kept.rules.handleSynced();
  kept.rules.start();
  await kept.rules.settle();
  kept.wanted = ['192.0.2.50', '192.0.2.51'];
  await kept.rules.settle();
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
    if (index >= damages.length) kept.note();
    lab.nft(netns, damage);
    await waitFor(`repair after ${damage}`, LIMIT_MS, () => kept.repairs > index, FINE_INTERVAL_MS);
    assert.equal(await list(), whole, damage);
  }
  // Changes to other tables, and changes that have no effect, trigger no repair.
  kept.note();
  lab.nft(netns, 'add table inet other\nadd element inet kept some { 192.0.2.50 }');
  assert.equal(await list(), whole);
  lab.nft(netns, 'flush ruleset');
  await waitFor('the last repair', LIMIT_MS, () => kept.repairs > 2 * damages.length);
  assert.equal(kept.repairs, 2 * damages.length + 1);
});

test('a restarted router keeps the existing nftables table until its initial sync completes', async (t) => {
  if (!requireNetns(t) || !requireTool(t, 'nft')) return;
  const lab = Lab.forTest(t);
  const netns = lab.addNetns('kept');
  const elements = async (): Promise<string> =>
    (await lab.exec(netns, ['nft', 'list', 'set', 'inet', 'kept', 'some'])).stdout;
  const first = keep(t, netns);
  first.rules.handleSynced();
  first.rules.start();
  await first.rules.settle();
  await first.rules.stop();
  const second = keep(t, netns);
  second.wanted = ['192.0.2.60'];
  second.rules.start();
  second.rules.handleChange();
  assert.equal(second.rules.phase, 'waiting');
  assert.match(await elements(), /192\.0\.2\.50/);
  // If the table is missing, the startup rules are applied.
  lab.nft(netns, 'delete table inet kept');
  await waitFor('the startup rules', LIMIT_MS, async () =>
    (await elements()).includes('192.0.2.99'),
  );
  second.rules.handleSynced();
  await second.rules.settle();
  assert.match(await elements(), /\{ 192\.0\.2\.60 \}/);
});

test('after a flush, traffic stays blocked for as long as a table cannot be restored', async (t) => {
  if (!requireNetns(t) || !requireTool(t, 'nft')) return;
  const lab = Lab.forTest(t);
  const netns = lab.addNetns('kept');
  const passes = async (): Promise<boolean> =>
    (await lab.exec(netns, ['ping', '-c1', '-W0.3', '127.0.0.1'])).stdout.includes('1 received');
  const kept = keep(t, netns);
  const { flushGuard } = kept.writer;
  kept.rules.handleSynced();
  kept.rules.start();
  await kept.rules.settle();
  flushGuard.setRules(kept, [{ family: 'inet', hook: 'input', match: [] }]);
  await flushGuard.start();
  assert.ok(await passes());
  const { stdout: saved } = await lab.exec(netns, ['nft', 'list', 'ruleset']);
  kept.wanted = ['192.0.2.0/99'];
  lab.nft(netns, 'flush ruleset');
  await waitFor('a failed repair', LIMIT_MS, () => kept.rules.lastError !== null);
  assert.equal(await passes(), false);
  lab.nft(netns, `flush ruleset\n${saved}`);
  assert.equal(await passes(), false, 'a saved canary does not vouch for the saved rules');
  kept.wanted = [];
  await waitFor('traffic', LIMIT_MS, passes);
  // Loading the saved guard without a router, as happens at boot, blocks nothing.
  await kept.writer.stop();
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
  const { flushGuard } = kept.writer;
  kept.rules.handleSynced();
  kept.rules.start();
  await kept.rules.settle();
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
