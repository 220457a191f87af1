/**
 * Runs fixed seeds of the chaos test. See test/chaos/README.md.
 *
 * @tools busybox dnsmasq iptables socat
 */
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { generateScenario, type Scenario } from '../chaos/generator.js';
import { formatFailure } from '../chaos/report.js';
import { type RunResult, runScenario } from '../chaos/run-scenario.js';
import { requireIpv6, requireRealRoot, requireTool, requireTun } from '../support/requirements.js';
import { searchSize } from '../support/thoroughness.js';
import { projectRoot } from '../support/vectors.js';

/**
 * The first seed covers join tokens, the removal and return of dead hosts, and the kernel path.
 * The second covers workloads, VMs, rules, routes and exit nodes. Both have only three hosts.
 */
const SEEDS = [645, 1333];
const TOOLS = ['nft', 'busybox', 'dnsmasq', 'iptables', 'socat'];

/** A protected workload stops, its host reboots, and then that host's router stops. */
const OUTAGES = [
  ['join', 'host2 through host1 as worker'],
  ['attach', 'w1 as db on host2'],
  ['allow', 'nobody db by host1'],
  ['delete-workload', 'w1'],
  ['attach', 'w1 as db on host2'],
  ['reboot', 'host2'],
  ['attach', 'w1 as db on host2'],
  ['stop', 'host2'],
] as const;

const canRun = (t: TestContext): boolean =>
  requireRealRoot(t) &&
  requireTun(t) &&
  requireIpv6(t) &&
  TOOLS.every((tool) => requireTool(t, tool));

async function check(t: TestContext, scenario: Scenario, seed: number | null): Promise<RunResult> {
  const result = await runScenario(scenario, { checkout: projectRoot });
  assert.ok(result.violations.length === 0, formatFailure(seed, result));
  t.diagnostic(`${result.fixes.pasted} fixes pasted, ${result.fixes.skipped} skipped`);
  return result;
}

test('no fix opens a protected workload that has stopped', async (t) => {
  if (!canRun(t)) return;
  const steps = OUTAGES.map(([operation, title]) => ({ operation, title, isRepeated: false }));
  const result = await check(t, { ...generateScenario(1333, 0), steps }, null);
  assert.deepEqual(result.steps, steps);
  assert.ok(result.fixes.pasted > 0);
});

test('the network matches the model after every step', async (t) => {
  if (!canRun(t)) return;
  for (const seed of SEEDS) {
    await t.test(`seed ${seed}`, async (inner) => {
      await check(inner, generateScenario(seed, searchSize(14, 30)), seed);
    });
  }
});
