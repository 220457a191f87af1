/**
 * Checks that no host reports problems in a healthy network, including large meshes, hosts behind
 * NAT and legacy peers. test/e2e/router/healthy.test.ts covers smaller networks with real routers.
 *
 * @suite release
 */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { formatProblem } from '../../../lib/core/problem.ts';
import { buildReport } from '../../../router/report/build-report.ts';
import { sampleReportInput } from '../../unit/router/report/report-rig.ts';
import { isConverged } from '../world/expect.ts';
import { forSeeds } from '../world/seeded-random.ts';
import { SimNetwork } from '../world/sim-network.ts';
import type { SimNode, SimNodeOptions } from '../world/sim-node.ts';

const MINUTE = 60_000;
const CHECKS = 5;

interface NetworkShape {
  readonly count: number;
  /** Whether the host is behind NAT and so cannot accept inbound connections. */
  readonly isClosed?: (name: number) => boolean;
  readonly optionsOf?: (name: number) => Partial<SimNodeOptions>;
}

const SHAPES: Readonly<Record<string, NetworkShape>> = {
  '60 hosts': { count: 60, optionsOf: () => ({ fullMeshLimit: 10 }) },
  'hosts behind NATs': { count: 12, isClosed: (name) => name > 2 },
  'legacy and v3 peers': {
    count: 8,
    optionsOf: (name) => (name % 3 === 0 ? { maxVersion: 2 } : {}),
  },
};

const problemsOf = (node: SimNode): string[] =>
  (
    buildReport(sampleReportInput({ mesh: node.status(), problems: node.status().warnings }))
      .problems ?? []
  ).map(formatProblem);

for (const [name, { count, isClosed = () => false, optionsOf = () => ({}) }] of Object.entries(
  SHAPES,
)) {
  test(`no problems are reported in a healthy network of ${name}`, () => {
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
      network.runUntil(() => isConverged(nodes), 10 * MINUTE, 'mesh convergence');
      network.run(MINUTE);
      for (let check = 0; check < CHECKS; check++) {
        network.run(random.below(MINUTE / 2));
        for (const node of nodes) assert.deepEqual(problemsOf(node), [], `host ${node.name}`);
      }
    });
  });
}
