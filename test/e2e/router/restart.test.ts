/**
 * Tests killing, stopping and restarting a router, and the state that it persists.
 *
 *   w1 ── [h1] 198.51.100.1 ── switch ── 198.51.100.2 [h2] ── w2
 */
import assert from 'node:assert/strict';
import { existsSync, readFileSync } from 'node:fs';
import {
  attachWorkloadPerHost,
  e2e,
  e2eOnEitherPath,
  PASSWORD,
  startMesh,
} from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { Workload } from '../../support/lab/workload.ts';
import { waitFor } from '../../support/wait.ts';

/** Generous timeout for slow machines. An idle machine takes 2 to 6 s. */
const RESUME_LIMIT_MS = 60_000;

async function targetsOf(host: Host): Promise<string[]> {
  const page = await host.weaveOk('status', 'targets');
  return page.split('\n').filter((line) => line !== '');
}

e2eOnEitherPath('traffic resumes after the restart of a killed router', [], async (lab, t) => {
  const hosts = switchedHosts(lab, 2).hosts as [Host, Host];
  const [h1, h2] = hosts;
  await startMesh(hosts, { password: PASSWORD });
  const [w1, w2] = (await attachWorkloadPerHost(hosts)) as [Workload, Workload];
  await waitFor('first reply', 5_000, () => w1.reaches(w2.address));
  // Kill the listener first, then the dialler.
  for (const [killed, peers] of [[h1, []] as const, [h2, [h1.address]] as const]) {
    assert.equal(await killed.stopRouter('SIGKILL'), null);
    // With kernel forwarding, traffic continues while the router is down.
    assert.equal(await w1.reaches(w2.address), lab.kernelForwards);
    const startedMs = performance.now();
    await killed.startRouter({ password: PASSWORD, peers });
    await waitFor('reply after the restart', RESUME_LIMIT_MS, () => w1.reaches(w2.address));
    const tookMs = performance.now() - startedMs;
    t.diagnostic(`${killed.label}: traffic ${tookMs.toFixed(0)} ms after the start`);
  }
});

e2e(
  'the router exits with status 0 on SIGTERM without interrupting traffic between local workloads',
  [],
  async (lab) => {
    const [h1] = switchedHosts(lab, 1).hosts as [Host];
    await h1.startRouter({ password: PASSWORD });
    const [w1] = (await attachWorkloadPerHost([h1])) as [Workload];
    const near = await Workload.attach(h1, 'near', '10.40.0.9/16');
    await waitFor('reply on the same host', 5_000, () => w1.reaches(near.address));
    const log = h1.router?.logPath ?? '';
    assert.equal(await h1.stopRouter('SIGTERM'), 0);
    assert.equal(existsSync(h1.socketPath), false, 'the socket file is gone');
    assert.ok(
      await w1.reaches(near.address),
      'local workloads reach each other without the router',
    );
    assert.doesNotMatch(readFileSync(log, 'utf8'), /^(ERRO|FATA)|unhandled|Error:/im);
    // The restarted router reuses the existing bridge and workloads.
    await h1.startRouter({ password: PASSWORD });
    assert.ok(await w1.reaches(near.address));
    assert.equal(await h1.stopRouter('SIGINT'), 0);
  },
);

e2e(
  'changes made by weave connect and weave forget persist when the router restarts with --resume',
  [],
  async (lab) => {
    const hosts = switchedHosts(lab, 3).hosts as [Host, Host, Host];
    const [h1, h2, h3] = hosts;
    await h2.startRouter({ password: PASSWORD });
    await h3.startRouter({ password: PASSWORD });
    await h1.startRouter({ password: PASSWORD });
    assert.deepEqual(await targetsOf(h1), []);

    await h1.weaveOk('connect', h2.address, h3.address);
    assert.deepEqual((await targetsOf(h1)).sort(), [h2.address, h3.address]);
    await h1.waitEstablished(h2);
    await h1.waitEstablished(h3);
    await h1.weaveOk('connect', '--replace', h2.address);
    assert.deepEqual(await targetsOf(h1), [h2.address]);

    await h1.stopRouter();
    await h1.startRouter({ password: PASSWORD, args: ['--resume'] });
    assert.deepEqual(await targetsOf(h1), [h2.address], '--resume uses the stored targets');
    await h1.waitEstablished(h2);

    await h1.weaveOk('forget', h2.address);
    assert.deepEqual(await targetsOf(h1), []);
    await h1.waitEstablished(h2, 1_000);
    await h1.stopRouter();
    await h1.startRouter({ password: PASSWORD, args: ['--resume'] });
    assert.deepEqual(await targetsOf(h1), [], 'weave forget is persisted');

    const bad = await h1.weave('connect', 'no:such:thing', h3.address);
    assert.equal(bad.code, 2);
    assert.match(bad.stderr, /invalid peer name "no:such:thing", should be host\[:port\]/);
    assert.deepEqual(
      await targetsOf(h1),
      [h3.address],
      'the valid target in the request was added',
    );
  },
);

e2e('a router restarted without --name keeps its previous peer name', [], async (lab) => {
  const [h1] = switchedHosts(lab, 1).hosts as [Host];
  await h1.startRouter();
  const first = (await h1.report()).Router.Name;
  assert.equal(first, h1.name);
  await h1.stopRouter();
  // An empty --name counts as unset, so the name is read from the bridge's MAC address.
  await h1.startRouter({ args: ['--name', ''] });
  assert.equal((await h1.report()).Router.Name, first);
});
