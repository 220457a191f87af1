/**
 * A healthy network has no problems, as each of its hosts reports it: many hosts, those behind
 * NATs, and those of Weave Net 2. test/e2e/router/healthy.test.ts has smaller networks, with all
 * that real routers look at.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { problemsIn } from '../../api/findings.js';
import type { PeerName } from '../../core/peer-name.js';
import { buildReport } from '../../router/report/report.js';
import { input } from '../unit/router/report/report-rig.js';
import { isConverged } from './world/expect.js';
import { forSeeds } from './world/seeded-random.js';
import { SimNetwork } from './world/sim-network.js';
import type { SimNode, SimNodeOptions } from './world/sim-node.js';

const MINUTE = 60_000;
const LOOKS = 5;

interface Form {
  readonly count: number;
  /** Behind a NAT, that is: others can't call it. */
  readonly isClosed?: (name: number) => boolean;
  readonly optionsOf?: (name: number) => Partial<SimNodeOptions>;
}

const FORMS: Readonly<Record<string, Form>> = {
  '60 hosts': { count: 60, optionsOf: () => ({ eager: 10 }) },
  'hosts behind NATs': { count: 12, isClosed: (name) => name > 2 },
  'hosts of Weave Net 2 among others': {
    count: 8,
    optionsOf: (name) => (name % 3 === 0 ? { maxVersion: 2 } : {}),
  },
};

const problemsOf = (node: SimNode): string[] =>
  problemsIn(buildReport(input({ mesh: node.status(), health: node.status().warnings })));

for (const [name, { count, isClosed = () => false, optionsOf = () => ({}) }] of Object.entries(
  FORMS,
)) {
  test(`no host complains: ${name}`, () => {
    forSeeds(8800, 1, (random) => {
      const network = new SimNetwork(random, { blockProbability: 0 });
      const nodes: SimNode[] = [];
      for (let name = 1; name <= count; name++) {
        const node = network.addNode({ name: name as PeerName, ...optionsOf(name) });
        if (isClosed(name)) network.closed.add(node.ip);
        const open = nodes.filter((other) => !isClosed(other.name));
        if (open.length > 0) node.connect([random.pick(open)]);
        nodes.push(node);
        network.run(random.below(1_000));
      }
      network.runUntil(() => isConverged(nodes), 10 * MINUTE, 'one mesh');
      network.run(MINUTE);
      for (let look = 0; look < LOOKS; look++) {
        network.run(random.below(MINUTE / 2));
        for (const node of nodes) assert.deepEqual(problemsOf(node), [], `host ${node.name}`);
      }
    });
  });
}
