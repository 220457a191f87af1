/**
 * Replays the saved scenarios on real hosts. The runner passes the name of one as the argument. See
 * README.md in this directory.
 *
 * @tools busybox conntrack dnsmasq iptables socat tailscale ufw wireguard
 */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { reportEvidence } from '../runner/preload-protocol.ts';
import { NEIGHBOUR_PROGRAMS } from '../support/lab/neighbours.ts';
import { requireIpv6, requireRealRoot, requireTool, requireTun } from '../support/requirements.ts';
import { projectRoot } from '../support/vectors.ts';
import { formatFailure } from './report.ts';
import { runScenario } from './run-scenario.ts';
import { listSavedScenarios } from './scenario-file.ts';

const TOOLS = ['nft', 'conntrack', ...NEIGHBOUR_PROGRAMS];
/** The scenario that shows that the fixes of `weave doctor` are pasted at all. */
const WITH_FIXES = 'exit-nodes-and-restarts';
const [wanted = '*'] = process.argv.slice(2);

for (const { path, scenario } of listSavedScenarios(wanted)) {
  test(`the network matches the model after every step of ${path}`, async (t) => {
    if (!requireRealRoot(t) || !requireTun(t) || !requireIpv6(t)) return;
    if (!TOOLS.every((tool) => requireTool(t, tool))) return;
    const result = await runScenario(scenario, { checkout: projectRoot });
    assert.ok(result.violations.length === 0, formatFailure(path, result));
    assert.deepEqual(result.steps, scenario.steps);
    reportEvidence(`${path}: ${result.fixes.pasted} fixes were pasted`);
    if (path.includes(WITH_FIXES)) assert.ok(result.fixes.pasted > 0, 'no fix was pasted');
  });
}
