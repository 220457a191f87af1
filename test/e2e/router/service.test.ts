/**
 * Test routers run with the restrictions of deploy/weave.service (see support/lab/as-service.ts).
 * This file exercises the remaining privileged operations, which must work without permission
 * errors.
 *
 *   w1 ── [h1] ── switch ── [h2] ── w2
 *
 * @tools systemd-analyze
 */
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { getPriority } from 'node:os';
import { attachWorkloadPerHost, e2e, PASSWORD, startMesh } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import type { Workload } from '../../support/lab/workload.ts';
import { waitFor } from '../../support/wait.ts';

function statusField(pid: number, name: string): string {
  const status = readFileSync(`/proc/${pid}/status`, 'utf8');
  return new RegExp(`^${name}:\\s+(\\S+)`, 'm').exec(status)?.[1] ?? '';
}

e2e(
  "the router can connect, attach, expose and reset within the systemd unit's sandbox",
  [],
  async (lab) => {
    const hosts = switchedHosts(lab, 2).hosts as [Host, Host];
    const [h1, h2] = hosts;
    await startMesh(hosts, { password: PASSWORD });
    const pid = h1.router?.pid ?? 0;
    assert.equal(statusField(pid, 'NoNewPrivs'), '1');
    assert.equal(statusField(pid, 'Seccomp'), '2');

    // The router can also bind port 53 and raise its control thread's priority.
    await h1.weaveOk('dns-add', '10.1.0.1', '-h', 'one.weave.local');
    assert.equal(await h1.weaveOk('dns-lookup', 'one'), '10.1.0.1\n');
    assert.equal(getPriority(pid), -15);

    const [w1, w2] = (await attachWorkloadPerHost(hosts)) as [Workload, Workload];
    await waitFor('first reply', 10_000, () => w1.reaches(w2.address));
    // Attach by PID, which requires access to the namespace of another user's process.
    const sleeper = spawn('ip', [
      ...['netns', 'exec', w1.netns, 'setpriv', '--reuid=65534', '--clear-groups'],
      ...['sleep', '60'],
    ]);
    try {
      await waitFor(
        'the process to switch to UID 65534',
        5_000,
        () => statusField(sleeper.pid ?? 0, 'Uid') === '65534',
      );
      assert.equal(await h1.weaveOk('attach', '10.41.0.1/24', `${sleeper.pid}`), '10.41.0.1\n');
      assert.equal(await h1.weaveOk('detach', '10.41.0.1/24', `${sleeper.pid}`), '10.41.0.1\n');
    } finally {
      sleeper.kill('SIGKILL');
    }
    assert.equal(await h1.weaveOk('expose', '10.40.1.1/16'), '10.40.1.1\n');
    await waitFor('reply from the exposed host', 5_000, () => w2.reaches('10.40.1.1'));
    assert.match(readFileSync(`/proc/${pid}/mounts`, 'utf8'), /^\S+ \/ \S+ ro\b/m);

    const ends = { fromPort: 6783, toPort: 6783, protocol: 'udp' };
    const packets = [
      { ...ends, from: null, to: h2.address },
      { ...ends, from: h2.address, to: null },
    ];
    const json = { 'Content-Type': 'application/json' };
    const asked = await h1.api('POST', '/packet-filter', JSON.stringify({ packets }), json);
    assert.deepEqual(
      JSON.parse(asked.body).verdicts,
      [h1, h2].map(({ address }) => ({ refusal: null, source: address })),
    );

    // Restart to verify that the state could be written.
    await h1.stopRouter();
    await h1.startRouter({ password: PASSWORD, peers: [h2.address] });
    await h1.waitEstablished(h2);
    await waitFor('reply after the restart', 10_000, () => w1.reaches(w2.address));
    assert.doesNotMatch(
      readFileSync(h1.router?.logPath ?? '', 'utf8'),
      /^ERRO|EPERM|EACCES|EROFS/m,
    );
    await h1.weaveOk('reset');
    const links = await lab.exec(h1.netns, ['ip', '-o', 'link', 'show']);
    assert.doesNotMatch(links.stdout, /weave|vethwe/);
  },
);
