/**
 * Tests that mesh traffic is never routed into the overlay, whatever routes the user adds.
 *
 *   w1 ── [h1] ── gateway ── [h2] ── w2        h1's routes point to h2's overlay address
 */
import assert from 'node:assert/strict';
import { setTimeout } from 'node:timers/promises';
import {
  attachWorkloadPerHost,
  e2eWithSharedFixture,
  PASSWORD,
  startMesh,
} from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { routedHosts } from '../../support/lab/topologies.ts';
import type { Workload } from '../../support/lab/workload.ts';
import { secondsUnderLoad, waitFor } from '../../support/wait.ts';

/** Longer than the 5 s that peers take to drop a broken connection. */
const ROUTED_MS = 8_000;

/**
 * For each case, the commands that add routes (without `via ADDRESS dev weave`) and those that undo
 * them.
 */
const ROUTES: Readonly<Record<string, readonly [readonly string[], readonly string[]]>> = {
  'peers stay connected when the default route points into the overlay': [
    ['route replace default'],
    ['route replace default via 198.51.100.254 dev eth0'],
  ],
  'peers stay connected when both /1 routes point into the overlay': [
    ['route add 0.0.0.0/1', 'route add 128.0.0.0/1'],
    ['route del 0.0.0.0/1', 'route del 128.0.0.0/1'],
  ],
  "peers stay connected when the peer's subnet is routed into the overlay": [
    ['route add 203.0.113.0/24'],
    ['route del 203.0.113.0/24'],
  ],
  'peers stay connected when a host route to the peer points into the overlay': [
    ['route add 203.0.113.1/32'],
    ['route del 203.0.113.1/32'],
  ],
  'peers stay connected when a custom routing table points into the overlay': [
    ['route add table 100 default'],
    ['route flush table 100'],
  ],
  'peers stay connected when the local subnet and default route point into the overlay': [
    ['route replace default', 'route replace 198.51.100.0/24'],
    [
      'route replace 198.51.100.0/24 dev eth0 scope link src 198.51.100.1',
      'route replace default via 198.51.100.254 dev eth0',
    ],
  ],
};

interface Fixture {
  readonly hosts: readonly [Host, Host];
  readonly workloads: readonly Workload[];
  readonly exit: string;
}

e2eWithSharedFixture<Fixture>(
  'the mesh stays connected when a user adds a route through the overlay',
  async (lab) => {
    const { hosts } = routedHosts(lab, { underlay: '4' });
    // Enable strict reverse path filtering, which many servers use.
    for (const name of ['all', 'eth0']) {
      for (const { netns } of hosts) lab.sysctl(netns, `net/ipv4/conf/${name}/rp_filter`, '1');
    }
    await startMesh(hosts, { password: PASSWORD });
    lab.ip(hosts[0].netns, ['rule add lookup 100 priority 100']);
    const workloads = await attachWorkloadPerHost(hosts);
    const exit = '10.40.0.102';
    await hosts[0].weaveOk('expose', '10.40.0.101/24');
    await hosts[1].weaveOk('expose', `${exit}/24`);
    return { hosts, workloads, exit };
  },
  Object.fromEntries(
    Object.entries(ROUTES).map(([name, [set, restore]]) => [
      name,
      async ({ hosts, workloads, exit }, lab) => {
        const [h1, h2] = hosts;
        const [w1, w2] = workloads as [Workload, Workload];
        await waitFor('reply', 10_000, () => w1.reaches(w2.address));
        lab.ip(
          h1.netns,
          set.map((route) => `${route} via ${exit} dev weave`),
        );
        await setTimeout(ROUTED_MS);
        assert.ok(
          await w1.reaches(w2.address, secondsUnderLoad(2)),
          'the routes broke overlay connectivity',
        );
        await h1.waitEstablished(h2);
        assert.ok(
          (await lab.exec(h1.netns, ['ping', '-c1', `-W${secondsUnderLoad(2)}`, exit])).code === 0,
          'the exit address is unreachable',
        );
        lab.ip(h1.netns, restore);
        await waitFor('the routing rules to be removed', 10_000, async () => {
          const { stdout } = await lab.exec(h1.netns, ['ip', 'rule']);
          return !stdout.includes('22351');
        });
      },
    ]),
  ),
);
