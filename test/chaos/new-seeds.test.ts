/**
 * Runs the chaos test on new seeds for `npm run explore`. See README.md in this directory.
 *
 * @suite explore
 * @tools busybox conntrack dnsmasq iptables socat tailscale ufw wireguard
 */
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { test } from 'node:test';
import { fileURLToPath } from 'node:url';
import { reportEvidence } from '../runner/preload-protocol.ts';
import '../support/bundles.ts';
import { NEIGHBOUR_PROGRAMS } from '../support/lab/neighbours.ts';
import { requireIpv6, requireRealRoot, requireTool, requireTun } from '../support/requirements.ts';
import { SEED_OFFSET } from '../support/seed.ts';

const CHAOS = fileURLToPath(new URL('./run.ts', import.meta.url));
const TOOLS = ['nft', 'conntrack', ...NEIGHBOUR_PROGRAMS];

for (const [name, options] of [
  ['Hosts', []],
  ['Hosts with neighbours', ['--neighbours']],
] as const) {
  test(`${name}: ten minutes of chaos on new seeds find no violation`, (t) => {
    if (!requireRealRoot(t) || !requireTun(t) || !requireIpv6(t)) return;
    if (!TOOLS.every((tool) => requireTool(t, tool))) return;
    const args = [CHAOS, `--seed=${1 + SEED_OFFSET}`, '--minutes', '10', '--reduce-minutes', '5'];
    const { status, stdout } = spawnSync(process.execPath, [...args, ...options], {
      encoding: 'utf8',
      maxBuffer: 1e8,
    });
    reportEvidence(`${name}: ${/\d+ scenarios, .*/.exec(stdout)}`);
    assert.equal(status, 0, stdout);
    t.diagnostic(stdout);
  });
}
