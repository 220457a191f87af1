/**
 * Tests the CLI commands that attach workloads, expose the host and show status.
 *
 *   w1 ── [h1] ── switch ── [h2] ── w2          both hosts are also exposed on the overlay
 */
import assert from 'node:assert/strict';
import { attachWorkloadPerHost, e2e, PASSWORD, startMesh } from '../../support/e2e.ts';
import { type Host, routerWithoutIpv6 } from '../../support/lab/host.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { Workload } from '../../support/lab/workload.ts';
import { SAFETY_VIOLATION } from '../../support/safety.ts';
import { secondsUnderLoad, waitFor } from '../../support/wait.ts';

async function addresses(workload: Workload): Promise<string> {
  return (await workload.exec(['ip', '-o', '-4', 'addr', 'show'])).stdout;
}

e2e('weave attach and weave detach add and remove individual addresses', [], async (lab) => {
  const hosts = switchedHosts(lab, 2).hosts as [Host, Host];
  const [h1] = hosts;
  await startMesh(hosts, { password: PASSWORD });
  const [w1, w2] = (await attachWorkloadPerHost(hosts)) as [Workload, Workload];
  await waitFor('first reply', 5_000, () => w1.reaches(w2.address));

  assert.equal(await h1.weaveOk('attach', '10.41.0.1/24', w1.netns), '10.41.0.1\n');
  assert.match(await addresses(w1), /10\.40\.0\.1\/16[\s\S]*10\.41\.0\.1\/24/);
  assert.match(await h1.weaveOk('ps', '--legacy'), /10\.40\.0\.1\/16/);
  assert.equal(
    await h1.weaveOk('attach', '10.41.0.1/24', w1.netns),
    '10.41.0.1\n',
    'attach is idempotent',
  );
  assert.equal(await h1.weaveOk('detach', '10.41.0.1/24', w1.netns), '10.41.0.1\n');
  assert.ok(await w1.reaches(w2.address, secondsUnderLoad(2)), 'the other address is untouched');
  assert.equal(await h1.weaveOk('detach', w1.cidr, w1.netns), '10.40.0.1\n');
  assert.doesNotMatch(await addresses(w1), /ethwe/);
  assert.equal(await h1.weaveOk('detach', w1.cidr, w1.netns), '\n', 'detach is idempotent');
  // Attach again, this time by namespace path.
  await h1.weaveOk('attach', w1.cidr, `/run/netns/${w1.netns}`);
  await waitFor('reply after attaching again', 10_000, () => w1.reaches(w2.address));
});

e2e(
  'an IP address that is moved to a workload on another host becomes reachable on that host',
  [],
  async (lab) => {
    const hosts = switchedHosts(lab, 2).hosts as [Host, Host];
    const [h1, h2] = hosts;
    await startMesh(hosts, { password: PASSWORD });
    const [w1, w2] = (await attachWorkloadPerHost(hosts)) as [Workload, Workload];
    await waitFor('first reply', 5_000, () => w1.reaches(w2.address));
    await h2.weaveOk('detach', w2.cidr, w2.netns);
    // Same address, new MAC, announced by gratuitous ARP.
    await Workload.attach(h1, 'moved', w2.cidr);
    await waitFor('a reply after the move', 10_000, () => w1.reaches(w2.address));
  },
);

e2e('weave expose and weave hide work on a host without IPv6', ['unshare'], async (lab) => {
  const hosts = switchedHosts(lab, 2, {
    kinds: [routerWithoutIpv6],
    underlay: '4',
  }).hosts as [Host, Host];
  const [h1, h2] = hosts;
  await startMesh(hosts, { password: PASSWORD });
  const [w1, w2] = (await attachWorkloadPerHost(hosts)) as [Workload, Workload];
  const hostReaches = async (host: Host, address: string): Promise<boolean> =>
    (await lab.exec(host.netns, ['ping', '-n', '-c', '1', '-W', '1', address])).code === 0;
  assert.equal(
    await hostReaches(h1, w2.address),
    false,
    `${SAFETY_VIOLATION}: unreachable before expose`,
  );
  assert.equal(await h1.weaveOk('expose', '10.40.1.1/16'), '10.40.1.1\n');
  await h2.weaveOk('expose', '10.40.1.2/16', '--without-masquerade');
  for (const address of [w1.address, w2.address, '10.40.1.2']) {
    await waitFor(`reply from ${address}`, 5_000, () => hostReaches(h1, address));
  }
  await waitFor('reply from the exposed host', 5_000, () => w2.reaches('10.40.1.1'));
  await h1.weaveOk('expose', '10.40.1.1/16');
  assert.match(await h1.weaveOk('ps', 'weave:expose'), /10\.40\.1\.1\/16/);
  // Exposed addresses persist across a router restart.
  await h1.stopRouter();
  await h1.startRouter({ password: PASSWORD, peers: [h2.address] });
  await h1.waitEstablished(h2);
  await waitFor('reply after the restart', 10_000, () => hostReaches(h1, w2.address));
  assert.equal(await h1.weaveOk('hide', '10.40.1.1/16'), '10.40.1.1\n');
  assert.equal(await w2.reaches('10.40.1.1'), false, SAFETY_VIOLATION);
  const again = await h1.weave('hide', '10.40.1.1/16');
  assert.equal(again.code, 0, 'hide is idempotent');
});

e2e(
  'the weave status commands describe a peer connection in both text and JSON',
  [],
  async (lab) => {
    const hosts = switchedHosts(lab, 2).hosts as [Host, Host];
    const [h1, h2] = hosts;
    await startMesh(hosts, { password: PASSWORD });
    await waitFor('the path MTU', 20_000, async () => (await h2.connections())[0]?.Attrs?.mtu);
    assert.match(await h2.weaveOk('status'), /Connections: 1 \(1 established\)/);
    assert.match(
      await h2.weaveOk('--local', 'status', 'targets'),
      new RegExp(`^${h1.address}$`, 'm'),
    );
    assert.match(await h2.weaveOk('status', 'peers'), new RegExp(`^${h1.name}\\(host1\\)$`, 'm'));
    assert.match(
      await h2.weaveOk('status', 'connections'),
      new RegExp(
        `^-> \\[?${h1.address}\\]?:6783 +established encrypted +sleeve ${h1.name}\\(host1\\) .*mtu=\\d+`,
        'm',
      ),
    );
    for (const args of [['status'], ['status', 'connections'], ['status', 'peers'], ['report']]) {
      JSON.parse(await h1.weaveOk(...args, '--output', 'json'));
    }
    assert.equal(await h1.weaveOk('report', '-f', '{{.Router.Name}}'), h1.name);
    assert.match(await h1.weaveOk('version'), /^weave /);
    const wrong = await h1.weave('status', 'nosuch');
    assert.equal(wrong.code, 1);
    assert.match(wrong.stderr, /Unknown argument: nosuch/);
    const metrics = await h1.api('GET', '/metrics');
    assert.match(metrics.body, /^weave_connections\{.*state="established".*\} 1$/m);
  },
);
