/**
 * Runs the scenarios in support/broken-paths.ts, in which the path between two v3 peers fails, with
 * legacy peers as the only relays.
 *
 * @tools ethtool iptables
 */
import { test } from 'node:test';
import { BROKEN_PATHS, prepareHosts } from '../support/broken-paths.ts';
import { e2eWithSharedFixture } from '../support/e2e.ts';
import type { Lab } from '../support/lab/lab.ts';
import { legacyRouter, REAL_ROUTER_VARIABLE } from '../support/lab/real-router.ts';

const binary = process.env[REAL_ROUTER_VARIABLE] ?? '';
const prepare = (lab: Lab) => prepareHosts(lab, legacyRouter(binary));

if (binary === '')
  test('traffic fails over to a relay running Weave Net 2 when the direct path breaks', (t) =>
    t.skip(`needs ${REAL_ROUTER_VARIABLE}`));
else e2eWithSharedFixture('path failures with legacy peers as relays', prepare, BROKEN_PATHS);
