/**
 * Tests that real routers leave a lossy or flapping link for a clean relay. The faults affect all
 * packets between h1 and h2, including their TCP session.
 *
 *   w1 ── [h1] ═══ switch ═══ [h2] ── w2
 *                   [h3]
 *
 * @tools iperf3
 */
import assert from 'node:assert/strict';
import { reportDuration } from '../../support/durations.ts';
import { attachWorkloadPerHost, e2eOnBothPaths, PASSWORD } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import type { Workload } from '../../support/lab/workload.ts';
import { PingStream, pingArguments } from '../../support/traffic/ping-stream.ts';
import { holdFor, waitFor } from '../../support/wait.ts';

async function startTraffic(lab: Lab) {
  const { hosts } = switchedHosts(lab, 3);
  const [h1, h2, h3] = hosts as [Host, Host, Host];
  for (const [index, host] of hosts.entries()) {
    const peers = hosts.slice(0, index).map(({ addresses }) => addresses[0] as string);
    await host.startRouter({ password: PASSWORD, peers });
  }
  await Promise.all([h1.waitEstablished(h2), h1.waitEstablished(h3), h2.waitEstablished(h3)]);
  if (lab.kernelForwards) await h1.waitOverlay(h2, 'fastdp');
  const [w1, w2] = (await attachWorkloadPerHost([h1, h2])) as [Workload, Workload];
  const stream = new PingStream(lab.start(w1.netns, pingArguments(w2.address), { label: 'ping' }));
  await waitFor('replies', 10_000, () => stream.answered().length > 50);
  return { h1, h2, w1, w2, stream };
}

/** Returns the length of each run of missing sequence numbers. */
function listGaps(answered: readonly number[]): number[] {
  const sorted = [...answered].sort((a, b) => a - b);
  return sorted.map((seq, i) => seq - (sorted[i - 1] ?? seq) - 1).filter((gap) => gap > 0);
}

for (const percent of [30, 60]) {
  e2eOnBothPaths(`traffic is rerouted around a link with ${percent}% loss`, [], async (lab, t) => {
    const { h1, h2, stream } = await startTraffic(lab);
    h1.lose(percent, h2);
    h2.lose(percent, h1);
    const startedMs = Date.now();
    await holdFor(10_000);
    const before = stream.answered().length;
    await waitFor('200 replies with at most one loss', 10_000, () => {
      const latest = stream.answered().slice(before).slice(-200);
      return latest.length === 200 && listGaps(latest).reduce((sum, gap) => sum + gap, 0) < 2;
    });
    // Ignore the last loss, because one is also tolerated on the relayed path.
    const tookMs = Math.round((stream.lossTimesMs().at(-2) ?? startedMs) - startedMs);
    t.diagnostic(`the losses ended after ${tookMs} ms`);
    reportDuration('lossy-link-reroute', tookMs);
    const explanation = /direct link is avoided because of (\d+% packet loss|repeated outages)/;
    await waitFor('the reason in the connection status', 20_000, async () =>
      explanation.test(await h1.weaveOk('status', 'connections')),
    );
    if (percent === 30) assert.match((await h1.weave('doctor')).stdout, explanation);
  });
}

e2eOnBothPaths(
  'a link that fails every 6 s interrupts traffic at most three times',
  [],
  async (lab, t) => {
    const { h1, h2, stream } = await startTraffic(lab);
    for (let cycle = 0; cycle < 6; cycle++) {
      h1.block(h2);
      h2.block(h1);
      await holdFor(3_000);
      h1.heal();
      h2.heal();
      await holdFor(3_000);
    }
    const endMs = Date.now();
    await waitFor('replies after the last outage', 2_000, () => stream.countSince(endMs) > 0);
    const pauses = listGaps(stream.answered()).filter((gap) => gap >= 5);
    t.diagnostic(`pings lost in each pause: ${pauses.join(', ')}`);
    assert.ok(pauses.length <= 3, `${pauses.length} pauses`);
  },
);

e2eOnBothPaths(
  'a healthy link stays in use while a UDP flood saturates it',
  ['iperf3'],
  async (lab, t) => {
    const { h1, h2, w1, w2, stream } = await startTraffic(lab);
    lab.start(w2.netns, ['iperf3', '-s'], { label: 'iperf3' });
    // Routers recognise congestion by a queueing delay well above the jitter, so the queue must be
    // long compared with a busy machine's scheduling delays. sim/paths/link-quality covers a short queue.
    const shape = 'tc qdisc add dev eth0 root tbf rate 10mbit burst 16k latency 400ms';
    await lab.exec(h1.netns, shape.split(' '));
    await waitFor('iperf3 to listen', 5_000, async () => {
      return (await lab.exec(w2.netns, ['ss', '-Hltn'])).stdout.includes(':5201');
    });
    const flood = `iperf3 -c ${w2.address} -u -b 20M -l 1200 -t 12`;
    const { stdout, stderr } = await lab.exec(w1.netns, flood.split(' '));
    // iperf3 fails with "Message too long" if the router mistakes the full queue for a smaller MTU.
    assert.equal(stderr, '');
    assert.match(stdout, /\([2-9]\d%\) +receiver/, 'the flood did not saturate the link');
    t.diagnostic(`${listGaps(stream.answered()).length} runs of lost pings`);
    for (const host of [h1, h2]) assert.deepEqual((await host.report()).WeaveNet?.avoidedLinks, []);
  },
);
