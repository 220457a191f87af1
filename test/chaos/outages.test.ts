/**
 * Runs one short scenario for each way in which a lost host or site once broke the network.
 * See README.md in this directory.
 *
 * @tools busybox dnsmasq iptables socat
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { requireIpv6, requireRealRoot, requireTool, requireTun } from '../support/requirements.js';
import { projectRoot } from '../support/vectors.js';
import { createSites, type Site } from './environment.js';
import { formatFailure } from './report.js';
import { runScenario } from './run-scenario.js';

const TOOLS = ['nft', 'busybox', 'dnsmasq', 'iptables', 'socat'];

const publicSite = (size: number): Site => ({ size, isBehindNat: false });
const natSite = (size: number): Site => ({ size, isBehindNat: true });

/** @param lines The steps, each as the name of its operation and its title. */
function scenario(title: string, sites: readonly Site[], lines: readonly string[]): void {
  test(title, async (t) => {
    if (!requireRealRoot(t) || !requireTun(t) || !requireIpv6(t)) return;
    if (!TOOLS.every((tool) => requireTool(t, tool))) return;
    const steps = lines.map((line) => {
      const [operation = '', ...words] = line.split(' ');
      return { operation, title: words.join(' '), isRepeated: false };
    });
    const environment = createSites(sites);
    const result = await runScenario({ seed: 0, environment, steps }, { checkout: projectRoot });
    assert.ok(result.violations.length === 0, formatFailure(null, result));
    assert.deepEqual(result.steps, steps);
  });
}

scenario(
  'a direct link keeps names and rules without the only public host',
  [publicSite(1), natSite(1), natSite(1)],
  [
    'join host2 through host1 as worker',
    'join host3 through host1 as worker',
    'attach w1 as web on host2',
    'attach w2 as db on host3',
    'allow web db by host1',
    'lose-host host1',
    'attach w3 as api on host2',
    'end-outage all',
  ],
);

scenario(
  'an ephemeral fleet returns after a cut that outlasts its timeout',
  [publicSite(2), publicSite(2)],
  [
    'join host2 through host1 as admin',
    'join-fleet host3 with a new short-lived token of host1',
    'join-fleet host4 with token1',
    'cut-sites host1 host2 from host3 host4',
    'end-outage all',
  ],
);

scenario(
  'a new subnet does not wait for the first host',
  [publicSite(1), publicSite(2)],
  [
    'join host2 through host1 as admin',
    'join host3 through host1 as worker',
    'lose-host host1',
    'use-new-subnet of 10.33.0.0/16 on host3',
    'use-new-subnet of 10.46.0.0/16 on host2',
    'end-outage all',
  ],
);

scenario(
  'a removed worker stays out after its admin starts over',
  [publicSite(2)],
  ['join host2 through host1 as worker', 'start-over host1'],
);

scenario(
  'a VM stays protected when the state directory is emptied',
  [publicSite(2)],
  [
    'join host2 through host1 as worker',
    'create-vm vm1 on host2',
    'allow nobody app1 by host1',
    'empty-state host2 through host1',
  ],
);
