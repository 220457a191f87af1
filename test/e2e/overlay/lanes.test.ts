/**
 * Tests forwarding lanes, which are off unless `--lanes` is set. The subtests
 * run in order on the same hosts.
 *
 *   w1 ── [h1] ── switch ── [h2] ── w2        h1 and h2 have three lanes,
 *                   └────── [h3]              h3 has one; w2 moves there in the end
 *
 * @tools ethtool iperf3
 */
import assert from 'node:assert/strict';
import { e2e, PASSWORD, startMesh, waitFullMesh } from '../../support/e2e.ts';
import { fasterClock } from '../../support/fakes/fast-clock.ts';
import type { Host } from '../../support/lab/host.ts';
import {
  countLanes,
  moveWorkload,
  plugWorkload,
  setFirewall,
  startStreams,
  waitLanes,
} from '../../support/lab/lanes.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { requireBpf } from '../../support/requirements.ts';
import { waitFor } from '../../support/wait.ts';

const TOOLS = ['iperf3', 'ss', 'ethtool'];
const withLanes = (count: number) => ({ password: PASSWORD, args: [`--lanes=${count}`] });

/**
 * Preload script that terminates the first lane's thread on SIGUSR2, as running out of memory
 * would.
 */
const END_LANE = `const threads = [];
  process.on('worker', (thread) => threads.push(thread));
  process.on('SIGUSR2', () => threads[1].terminate());`;

/**
 * Waits until the main data plane and the given number of lanes have each delivered traffic to the
 * host.
 */
async function waitSpread(host: Host, lanes: number): Promise<void> {
  const counted = countLanes(host);
  await waitFor(`frames in ${lanes} lanes`, 10_000, async () =>
    (await counted()).slice(0, lanes + 1).every((bytes) => bytes > 100_000),
  );
}

e2e(
  'flows are spread across parallel data plane lanes and continue when a lane fails',
  TOOLS,
  async (lab, t) => {
    if (!requireBpf(t)) return;
    const [h1, h2, h3] = switchedHosts(lab, 3).hosts as [Host, Host, Host];
    await startMesh([h1, h2], withLanes(3));
    await waitLanes([h1, h2], 3);
    const w1 = plugWorkload(h1, 1);
    const w2 = plugWorkload(h2, 2);
    const streams = await startStreams(w1, w2);

    await t.test('the traffic totals in weave report include every data plane lane', async () => {
      const sent = async () => (await h1.report()).WeaveNet?.dataPlane?.traffic[0]?.bytesSent ?? 0;
      await waitSpread(h2, 3);
      const before = await sent();
      const counted = countLanes(h2);
      await streams.moved();
      const arrived = (await counted()).reduce((sum, bytes) => sum + bytes);
      assert.ok((await sent()) - before > 0.8 * arrived);
      assert.match(await h1.weaveOk('status', 'connections'), / sleeve .* lanes=3 /);
    });

    await t.test(
      'data plane lanes with blocked UDP ports recover after the fix suggested by weave doctor is applied',
      async () => {
        setFirewall(h2, 'udp dport 6804-6806 drop');
        await waitLanes([h1, h2], 0);
        await streams.moved();
        const blocked = /established .* sleeve .* blocked=lane1,lane2,lane3 /;
        assert.match(await h1.weaveOk('status', 'connections'), blocked);
        const { stdout } = await h2.weave('doctor');
        const fix = /lanes: this host blocks incoming UDP .* 6804, .*\n.*-> nft (.*)/.exec(stdout);
        lab.nft(h2.netns, fix?.[1] ?? assert.fail(stdout));
        await waitLanes([h1, h2], 3);
      },
    );

    await t.test(
      'blocking the UDP port of one data plane lane does not affect the other lanes',
      async () => {
        setFirewall(h2, 'udp dport 6804 drop');
        await waitLanes([h1, h2], 2);
        await streams.moved();
        setFirewall(h2);
        await waitLanes([h1, h2], 3);
      },
    );

    await t.test(
      'a deleted TAP device is recreated with a working queue for each data plane lane',
      async () => {
        lab.ip(h1.netns, ['link delete vethwe-tap']);
        await streams.moved();
        await waitSpread(h2, 3);
        lab.ip(w1.netns, ['neigh flush all']);
        await waitFor('reply to a broadcast', 10_000, () => w1.reaches(w2.address));
      },
    );

    await t.test(
      'two hosts configured with different numbers of data plane lanes use the smaller number',
      async () => {
        const peers = [h1.address, h2.address];
        for (const count of [0, 1]) {
          await h3.stopRouter();
          await h3.startRouter({ ...withLanes(count), peers });
          await waitLanes([h1, h3], count);
        }
        await waitFullMesh([h1, h2, h3]);
      },
    );

    await t.test('TCP streams continue when a workload moves to another host', async () => {
      await moveWorkload(w2, h3);
      await streams.moved();
      await waitSpread(h3, 1);
    });

    await t.test(
      'a host that was removed from the network receives no traffic on any data plane lane',
      async () => {
        await h1.weaveOk('remove', '--yes', h3.nickname);
        const counted = countLanes(h3);
        let before = '';
        await waitFor('the lane counters to stop increasing', 10_000, async () => {
          await w1.reaches(w2.address);
          const last = before;
          const now = `${await counted()}`;
          before = now;
          return last === now;
        });
        assert.equal(await w1.reaches(w2.address), false);
      },
    );
    await streams.stop();
  },
);

e2e(
  "data plane lanes work over IPv6, across rekeys, and when one lane's UDP port is in use",
  TOOLS,
  async (lab, t) => {
    if (!requireBpf(t)) return;
    const [h1, h2] = switchedHosts(lab, 2, { underlay: '6' }).hosts as [Host, Host];
    const squatter = "require('dgram').createSocket('udp4').bind(6805)";
    lab.start(h2.netns, [process.execPath, '-e', squatter], { label: 'squatter' });
    await waitFor('port to be taken', 10_000, async () =>
      (await lab.exec(h2.netns, ['ss', '-Hlun'])).stdout.includes(':6805'),
    );
    await startMesh([h1, h2], { ...withLanes(2), env: fasterClock(10) });
    await waitLanes([h1, h2], 1);
    assert.match(
      await h2.weaveOk('status'),
      /1 of 2 lanes are running, .*6805: address already in use/,
    );
    const streams = await startStreams(plugWorkload(h1, 1), plugWorkload(h2, 2));
    const plane = async () => (await h2.report()).WeaveNet?.dataPlane;
    // Expect one rekey in the main data plane and one in the lane.
    await waitFor('new keys', 20_000, async () => ((await plane())?.keyChanges ?? 0) >= 2);
    await waitSpread(h2, 1);
    await streams.moved();
    await waitLanes([h1, h2], 1);
    const { body } = await h2.api('GET', '/metrics');
    assert.doesNotMatch(body, /reason="(forged|replayed|epoch-unknown|not-for-lane)"\} [1-9]/);
    await streams.stop();
  },
);

e2e(
  'the main data plane thread takes over all flows when a worker thread dies',
  TOOLS,
  async (lab, t) => {
    if (!requireBpf(t)) return;
    const [h1, h2] = switchedHosts(lab, 2).hosts as [Host, Host];
    const env = { NODE_OPTIONS: `--import=data:text/javascript,${encodeURIComponent(END_LANE)}` };
    await startMesh([h1, h2], { ...withLanes(2), env });
    await waitLanes([h1, h2], 2);
    const streams = await startStreams(plugWorkload(h1, 1), plugWorkload(h2, 2));
    await waitSpread(h2, 2);
    h2.router?.kill('SIGUSR2');
    await waitLanes([h1, h2], 0);
    await streams.moved();
    assert.match(
      await h2.weaveOk('status'),
      new RegExp(/0 of 2 lanes are /.source + /running, .* a lane has stopped/.source),
    );
    assert.equal(await h2.stopRouter(), 0);
    await h2.startRouter({ ...withLanes(2), peers: [h1.address] });
    await waitLanes([h1, h2], 2);
    await waitSpread(h2, 2);
    await streams.stop();
  },
);
