/**
 * Tests flow sampling. With a password, every frame passes through the router. Without one, the
 * kernel forwards most frames.
 *
 *   w1 ── [h1] ── switch ── [h2] ── w2
 */
import assert from 'node:assert/strict';
import { attachWorkloadPerHost, e2e, PASSWORD, startMesh } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import type { Workload } from '../../support/lab/workload.ts';
import { waitFor } from '../../support/wait.ts';

const PING_BYTES = 1000;

for (const password of [PASSWORD, '']) {
  const how = password === '' ? 'unencrypted' : 'encrypted';
  e2e(`--sample-flows reports the rate of each flow (${how})`, [], async (lab) => {
    const hosts = switchedHosts(lab, 2).hosts as [Host, Host];
    const [h1, h2] = hosts;
    const args = ['--sample-flows'];
    await startMesh(hosts, { args, ...(password === '' ? {} : { password }) });
    const [w1, w2] = (await attachWorkloadPerHost(hosts)) as [Workload, Workload];
    await waitFor('reply', 5_000, () => w1.reaches(w2.address));
    const ping = ['ping', '-n', '-i', '0.05', '-s', `${PING_BYTES}`, w2.address];
    lab.start(w1.netns, ping, { label: 'ping' });
    const rateOn = async (host: Host, from: Workload, to: Workload): Promise<number> => {
      const flows = (await host.report()).WeaveNet?.flows ?? [];
      const flow = flows.find((flow) => flow.from === from.address && flow.to === to.address);
      return flow?.bytesPerSecond ?? 0;
    };
    for (const host of [h1, h2]) {
      for (const [from, to] of [[w1, w2] as const, [w2, w1] as const]) {
        // Expect 20 pings per second, or fewer on a busy machine. The upper bound detects double
        // counting.
        const rate = await waitFor(`flow on ${host.label}`, 20_000, async () => {
          const seen = await rateOn(host, from, to);
          return seen > 5 * PING_BYTES ? seen : undefined;
        });
        assert.ok(rate < 30 * PING_BYTES, `${rate}`);
      }
    }
    assert.match(await h1.weaveOk('top'), /^FROM +TO +SERVICE +RATE\n.*icmp .*kbit/m);
  });
}
