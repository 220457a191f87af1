/**
 * Tests a legacy peer joining a partial mesh of v3 peers. The legacy peer connects to every host,
 * while the v3 peers keep only a few connections each.
 *
 *   [h1] … [h20] v3, eight connections each ── [h21] legacy
 *
 * @tools ethtool iptables
 */
import assert from 'node:assert/strict';
import { e2e, PASSWORD } from '../support/e2e.ts';
import { type Host, ownRouter } from '../support/lab/host.ts';
import { legacyRouter, REAL_ROUTER_VARIABLE } from '../support/lab/real-router.ts';
import { switchedHosts } from '../support/lab/topologies.ts';
import { Workload } from '../support/lab/workload.ts';
import { establishedCount, startOneByOne, waitOneMesh } from '../support/many-hosts.ts';
import { waitFor } from '../support/wait.ts';

const binary = process.env[REAL_ROUTER_VARIABLE] ?? '';
const V3_HOSTS = 20;
const WORKLOAD_MTU = 1376;

e2e(
  'a legacy peer connects to every host in a partial mesh of 20 v3 peers',
  ['ethtool', 'iptables'],
  async (lab, t) => {
    if (binary === '') {
      t.skip(`requires ${REAL_ROUTER_VARIABLE}, the path to the Weave Net 2 weaver binary`);
      return;
    }
    const kinds = [...new Array(V3_HOSTS).fill(ownRouter), legacyRouter(binary)];
    const { hosts } = switchedHosts(lab, V3_HOSTS + 1, { kinds });
    const legacy = hosts.at(-1) as Host;
    const isV3 = (host: Host): boolean => host !== legacy;
    await startOneByOne(hosts, (host) => ({
      password: PASSWORD,
      args: isV3(host) ? ['--eager', '5'] : [],
    }));
    await waitOneMesh(hosts);
    await waitFor('connections of the original with all', 60_000, async () => {
      return (await establishedCount(legacy)) === V3_HOSTS;
    });
    const links = await Promise.all(hosts.filter(isV3).map(establishedCount));
    assert.ok(Math.min(...links) < V3_HOSTS - 1, `all have connections with all: ${links}`);
    const far = [hosts[0], hosts[V3_HOSTS >> 1], hosts[V3_HOSTS - 1], legacy] as Host[];
    const workloads = far.map((host, i) =>
      Workload.plug(host, `w${i + 1}`, `10.40.0.${i + 1}/16`, WORKLOAD_MTU),
    );
    for (const from of workloads) {
      for (const to of workloads) {
        if (from === to) continue;
        const what = `answer from ${to.host.label} to ${from.host.label}`;
        await waitFor(what, 20_000, () => from.reaches(to.address));
      }
    }
  },
);
