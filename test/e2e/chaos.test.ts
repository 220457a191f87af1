/**
 * Runs fixed seeds of the chaos test. See test/chaos/README.md.
 *
 * @tools busybox dnsmasq iptables socat
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { generateScenario } from '../chaos/generator.js';
import { formatFailure } from '../chaos/report.js';
import { runScenario } from '../chaos/run-scenario.js';
import { requireIpv6, requireRealRoot, requireTool, requireTun } from '../support/requirements.js';
import { searchSize } from '../support/thoroughness.js';
import { projectRoot } from '../support/vectors.js';

/**
 * The first seed covers join tokens, the removal and return of dead hosts, and the kernel path.
 * The second covers workloads, VMs, rules, routes and exit nodes. Both have only three hosts.
 */
const SEEDS = [645, 1333];
const TOOLS = ['nft', 'busybox', 'dnsmasq', 'iptables', 'socat'];

test('the network matches the model after every step', async (t) => {
  if (!requireRealRoot(t) || !requireTun(t) || !requireIpv6(t)) return;
  if (!TOOLS.every((tool) => requireTool(t, tool))) return;
  for (const seed of SEEDS) {
    await t.test(`seed ${seed}`, async () => {
      const scenario = generateScenario(seed, searchSize(14, 30));
      const result = await runScenario(scenario, { checkout: projectRoot });
      assert.ok(result.violations.length === 0, formatFailure(seed, result));
    });
  }
});
