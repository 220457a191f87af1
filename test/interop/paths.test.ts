/**
 * A path between two hosts of ours breaks, and only originals relay: support/broken-paths.ts.
 *
 * @tools ethtool iptables
 */
import { test } from 'node:test';
import { BROKEN_PATHS, prepareHosts } from '../support/broken-paths.js';
import { e2eOnOneStage } from '../support/e2e.js';
import type { Lab } from '../support/lab/lab.js';
import { REAL_ROUTER_VARIABLE, realRouter } from '../support/lab/real-router.js';

const binary = process.env[REAL_ROUTER_VARIABLE] ?? '';
const prepare = (lab: Lab) => prepareHosts(lab, realRouter(binary));

if (binary === '') test('paths', (t) => t.skip(`needs ${REAL_ROUTER_VARIABLE}`));
else e2eOnOneStage('a path breaks beside originals', prepare, BROKEN_PATHS);
