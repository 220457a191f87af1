/**
 * Tests that the overlay recovers from underlay failures without a restart.
 *
 *   w1 ── [h1] ── switch ── [h2] ── w2          20% packet loss, then a 60 s partition
 */
import assert from 'node:assert/strict';
import { attachWorkloadPerHost, e2eOnEitherPath, PASSWORD, startMesh } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import type { Workload } from '../../support/lab/workload.ts';
import { holdFor, waitFor } from '../../support/wait.ts';

const PARTITION_MS = 60_000;
/** Allows for the redial backoff, which grows during the partition. */
const HEAL_DEADLINE_MS = 90_000;

e2eOnEitherPath(
  'the overlay recovers from 20% packet loss and a 60 s partition without a restart',
  [],
  async (lab) => {
    const hosts = switchedHosts(lab, 2).hosts as [Host, Host];
    const [h1, h2] = hosts;
    await startMesh(hosts, { password: PASSWORD });
    const [w1, w2] = (await attachWorkloadPerHost(hosts)) as [Workload, Workload];
    await waitFor('first reply', 5_000, () => w1.reaches(w2.address));

    for (const host of hosts) host.lose(20);
    const lossy = await w1.ping(w2.address, { count: 100, intervalSeconds: 0.05 });
    // A ping crosses the lossy link twice, so about 64 of 100 are answered. Fewer than 35 indicates
    // another problem.
    const share = lossy.received / lossy.sent;
    assert.ok(share >= 0.35 && share < 0.95, lossy.output);
    for (const host of hosts) host.heal();
    await waitFor('established connection after the loss', HEAL_DEADLINE_MS, () =>
      h1.waitEstablished(h2, 1_000),
    );
    const clean = await w1.ping(w2.address, { count: 10 });
    assert.equal(clean.received, 10, clean.output);

    h1.block(h2);
    h2.block(h1);
    await holdFor(PARTITION_MS);
    assert.equal(await w1.reaches(w2.address), false);
    const pids = hosts.map((host) => host.router?.pid);
    for (const host of hosts) host.heal();
    await waitFor('reply after the partition', HEAL_DEADLINE_MS, () => w1.reaches(w2.address));
    assert.deepEqual(
      hosts.map((host) => [host.router?.pid, host.router?.running()]),
      [
        [pids[0], true],
        [pids[1], true],
      ],
    );
  },
);

e2eOnEitherPath('a host can join the network under 20% packet loss', [], async (lab) => {
  const hosts = switchedHosts(lab, 2).hosts as [Host, Host];
  for (const host of hosts) host.lose(20);
  await hosts[0].startRouter({ password: PASSWORD });
  await hosts[1].startRouter({ password: PASSWORD, peers: [hosts[0].address] });
  await hosts[0].waitEstablished(hosts[1], HEAL_DEADLINE_MS);
});
