/**
 * Tests the path diagnostics: `weave ping`, `weave trace`, RTT and packet loss.
 *
 *   w1 ── [h1] ── switch ── [h2] ── w2
 */
import assert from 'node:assert/strict';
import {
  attachWorkloadPerHost,
  e2e,
  e2eOnBothPaths,
  PASSWORD,
  startMesh,
} from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { sealedMtu } from '../../support/lab/underlay.ts';
import type { Workload } from '../../support/lab/workload.ts';
import { waitFor } from '../../support/wait.ts';

const roundTripOf = async (host: Host) => (await host.report()).WeaveNet?.connections[0]?.roundTrip;

e2eOnBothPaths(
  'weave ping and weave trace report the path to hosts and workloads',
  [],
  async (lab) => {
    const hosts = switchedHosts(lab, 2).hosts as [Host, Host];
    const [h1, h2] = hosts;
    await startMesh(hosts, { password: PASSWORD });
    const [w1, w2] = (await attachWorkloadPerHost(hosts)) as [Workload, Workload];
    await waitFor('first reply', 10_000, () => w1.reaches(w2.address));
    const toHost = await h1.weaveOk('ping', 'host2', '--interval', '0.05');
    assert.match(toHost, /^host2: (NOT )?encrypted, (sleeve|fastdp)/);
    assert.match(toHost, /4 probes, 0 % loss; min [\d.]+, median/);
    const toWorkload = await h1.weaveOk('ping', w2.address, '--interval=0.05', '--output=json');
    assert.equal(
      JSON.parse(toWorkload).peer,
      h2.name,
      "the workload's host is identified from its reply",
    );
    assert.match(await h1.weaveOk('ping', w1.address, '--count=1'), /on this host\n[\d.]+ ms\n/);
    const trace = JSON.parse(await h1.weaveOk('trace', w1.netns, w2.address, '--output', 'json'));
    assert.deepEqual(trace.hops, [h1.name, h2.name]);
    assert.equal(trace.legs[0].details.encrypted, !lab.kernelForwards);
    await waitFor(
      'an RTT measurement',
      10_000,
      async () => ((await roundTripOf(h1))?.probes ?? 0) > 1,
    );
    assert.match(
      await h1.weaveOk('status', 'connections'),
      lab.kernelForwards ? / rtt=[\d.]+ms probe-loss=[\d.]+%/ : / rtt=[\d.]+ms loss=[\d.]+%/,
    );
  },
);

e2e('weave ping and weave report detect an MTU black hole and packet loss', [], async (lab) => {
  const { hosts, switchNetns } = switchedHosts(lab, 2);
  const [h1, h2] = hosts as [Host, Host];
  await startMesh(hosts, { password: PASSWORD });
  await waitFor(
    'path MTU',
    20_000,
    async () => ((await h1.connections())[0]?.Attrs?.mtu ?? 0) === sealedMtu(1500),
  );
  // The switch silently drops larger packets.
  lab.ip(switchNetns, ['link set h2 mtu 1300']);
  const sweep = await h1.weaveOk('ping', 'host2', '--sweep');
  // Depending on the kernel, a bridge port accepts four extra bytes, to allow for a VLAN tag.
  const limit = `(${sealedMtu(1300)}|${sealedMtu(1304)})`;
  assert.match(sweep, new RegExp(`above ${limit} bytes are lost.*--mtu=1280'`));
  lab.ip(switchNetns, ['link set h2 mtu 1500']);
  // Block the path before any traffic flows, or the connection would be dropped before the command
  // starts.
  h2.block(h1);
  const silent = await h1.weave('ping', 'host2', '--count', '2', '--interval', '0.1');
  assert.equal(silent.code, 1);
  assert.match(silent.stdout, /100 % loss\nno reply from the host.*'weave doctor'/s);
  h2.heal();
  const [w1, w2] = (await attachWorkloadPerHost(hosts)) as [Workload, Workload];
  // Loss is measured only on connections that carry traffic.
  lab.start(w1.netns, ['ping', '-i', '0.05', w2.address], { label: 'ping' });
  h2.lose(40);
  await waitFor('loss in the report', 20_000, async () => {
    return ((await roundTripOf(h1))?.lost ?? 0) > 0;
  });
});
