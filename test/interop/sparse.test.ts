/**
 * An original router joins a network of ours in which hardly anybody has connections with all. It
 * wants one with each host, gets them, and the network goes on without.
 *
 *   [h1] … [h20] ours, eight connections each ── [h21] original
 *
 * @tools ethtool iptables
 */
import assert from 'node:assert/strict';
import { e2e, PASSWORD } from '../support/e2e.js';
import { type Host, ownRouter } from '../support/lab/host.js';
import { REAL_ROUTER_VARIABLE, realRouter } from '../support/lab/real-router.js';
import { switchedHosts } from '../support/lab/topologies.js';
import { Workload } from '../support/lab/workload.js';
import { establishedCount, startOneByOne, waitOneMesh } from '../support/many-hosts.js';
import { waitFor } from '../support/wait.js';

const binary = process.env[REAL_ROUTER_VARIABLE] ?? '';
const OURS = 20;
const WORKLOAD_MTU = 1376;

e2e('an original joins a sparse network of 20', ['ethtool', 'iptables'], async (lab, t) => {
  if (binary === '') {
    t.skip(`needs ${REAL_ROUTER_VARIABLE}, the path of the original's weaver`);
    return;
  }
  const kinds = [...new Array(OURS).fill(ownRouter), realRouter(binary)];
  const { hosts } = switchedHosts(lab, OURS + 1, { kinds });
  const original = hosts.at(-1) as Host;
  const isOurs = (host: Host): boolean => host !== original;
  await startOneByOne(hosts, (host) => ({
    password: PASSWORD,
    args: isOurs(host) ? ['--eager', '5'] : [],
  }));
  await waitOneMesh(hosts);
  await waitFor('connections of the original with all', 60_000, async () => {
    return (await establishedCount(original)) === OURS;
  });
  const links = await Promise.all(hosts.filter(isOurs).map(establishedCount));
  assert.ok(Math.min(...links) < OURS - 1, `all have connections with all: ${links}`);
  const far = [hosts[0], hosts[OURS >> 1], hosts[OURS - 1], original] as Host[];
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
});
