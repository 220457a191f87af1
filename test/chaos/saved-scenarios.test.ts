/**
 * Replays the saved scenarios on real hosts. See README.md in this directory.
 *
 * @tools busybox conntrack dnsmasq iptables socat tailscale ufw wireguard
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { NEIGHBOUR_PROGRAMS } from '../support/lab/neighbours.ts';
import { requireIpv6, requireRealRoot, requireTool, requireTun } from '../support/requirements.ts';
import { projectRoot } from '../support/vectors.ts';
import { formatFailure } from './report.ts';
import { runScenario } from './run-scenario.ts';
import { listSavedScenarios } from './scenario-file.ts';

const TOOLS = ['nft', 'conntrack', ...NEIGHBOUR_PROGRAMS];
/** Scenarios spend much of their time waiting for timers, so three can share two cores. */
const CONCURRENCY = 3;

test('the network matches the model after every step', { concurrency: CONCURRENCY }, async (t) => {
  if (!requireRealRoot(t) || !requireTun(t) || !requireIpv6(t)) return;
  if (!TOOLS.every((tool) => requireTool(t, tool))) return;
  let pastedFixes = 0;
  await Promise.all(
    listSavedScenarios().map(({ path, scenario }) =>
      t.test(path, async () => {
        const result = await runScenario(scenario, { checkout: projectRoot });
        pastedFixes += result.fixes.pasted;
        assert.ok(result.violations.length === 0, formatFailure(path, result));
        assert.deepEqual(result.steps, scenario.steps);
      }),
    ),
  );
  assert.ok(pastedFixes > 0, 'no fix of weave doctor was pasted');
});
