/**
 * Tests fastdp, in which the kernel forwards the frames of unencrypted connections.
 *
 *   w1 10.40.0.1 ── [h1] 198.51.100.1 ── switch ── 198.51.100.2 [h2] ── 10.40.0.2 w2
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { COUNTER_POLL_INTERVAL_MS } from '../../../fastdp/kernel/fast-path-liveness-monitor.ts';
import { attachWorkloadPerHost, e2e, startMesh, waitFullMesh } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { defaultUnderlay } from '../../support/lab/underlay.ts';
import type { Workload } from '../../support/lab/workload.ts';
import { PingStream } from '../../support/traffic/ping-stream.ts';
import { holdFor, waitFor } from '../../support/wait.ts';

const NO_FASTDP = { args: ['--no-fastdp'] };
const ANSWER_LIMIT_MS = 20_000;

async function waitOverlays(a: Host, b: Host, name: string): Promise<void> {
  await a.waitOverlay(b, name);
  await b.waitOverlay(a, name);
}

async function twoHosts(
  lab: Lab,
  underlay = defaultUnderlay(),
): Promise<[Host, Host, Workload, Workload]> {
  const hosts = switchedHosts(lab, 2, { underlay }).hosts as [Host, Host];
  await startMesh(hosts);
  const workloads = (await attachWorkloadPerHost(hosts)) as [Workload, Workload];
  await waitOverlays(...hosts, 'fastdp');
  await waitFor('first reply', 5_000, () => workloads[0].reaches(workloads[1].address));
  return [...hosts, ...workloads];
}

/** Pings while `work` runs, and returns the number of lost packets. */
async function lossDuring(
  from: Workload,
  to: Workload,
  work: () => Promise<void>,
): Promise<number> {
  const argv = ['ping', '-D', '-n', '-i', '0.01', to.address];
  const pinging = from.host.lab.start(from.netns, argv, { label: `ping-${performance.now()}` });
  const stream = new PingStream(pinging);
  await waitFor('the first reply', ANSWER_LIMIT_MS, () => stream.answered().length > 0);
  await work();
  // Count up to a later reply, because ping's own summary counts a request in flight as lost.
  const doneMs = Date.now();
  await waitFor('later replies', ANSWER_LIMIT_MS, () => stream.countSince(doneMs) > 20);
  stream.stop();
  const answered = new Set(stream.answered());
  return Math.max(...answered) - answered.size;
}

for (const underlay of ['4', '6'] as const) {
  e2e(
    `fastdp over IPv${underlay} loses no packets while either router is killed and restarted`,
    [],
    async (lab) => {
      const [h1, h2, w1, w2] = await twoHosts(lab, underlay);
      for (const [killed, peers] of [[h2, [h1.address]] as const, [h1, []] as const]) {
        const lost = await lossDuring(w1, w2, async () => {
          assert.equal(await killed.stopRouter('SIGKILL'), null);
          await holdFor(1_000);
          await killed.startRouter({ peers });
          await waitFullMesh([h1, h2]);
          await waitOverlays(h1, h2, 'fastdp');
        });
        assert.equal(lost, 0, `${killed.label} was killed`);
      }
    },
  );
}

/** Returns the line of `weave status connections` for the other host. */
async function statusLine(host: Host, other: Host): Promise<string> {
  const page = await host.weaveOk('status', 'connections');
  return page.split('\n').find((line) => line.includes(other.name)) ?? '';
}

e2e('VXLAN packets are accepted from other hosts and dropped from workloads', [], async (lab) => {
  const [h1, , w1] = await twoHosts(lab);
  const counter = async (): Promise<string> =>
    (await lab.exec(h1.netns, ['nft', 'list', 'counter', 'inet', 'weave', 'mesh-port'])).stdout;
  await h1.weaveOk('expose', '10.40.0.254/24');
  assert.match(await counter(), /packets 0 /);
  await lab.exec(w1.netns, ['bash', '-c', 'echo forged > /dev/udp/10.40.0.254/6784']);
  assert.match(await counter(), /packets 1 /);
});

e2e(
  'a connection falls back to sleeve while VXLAN is blocked, and then returns to fastdp',
  [],
  async (lab) => {
    const [h1, h2, w1, w2] = await twoHosts(lab);
    assert.match(
      await statusLine(h1, h2),
      /established fastdp 7a:\S+ mtu=\d+( rtt=\S+ probe-loss=\S+)?$/,
    );
    // Let h1 acknowledge h2's last frame at its next poll. If that acknowledgement were dropped, h2
    // would detect the failure first.
    await holdFor(3 * COUNTER_POLL_INTERVAL_MS);
    // Block VXLAN in one direction only.
    const fault =
      'add table inet no_vxlan; add chain inet no_vxlan in { type filter hook input priority 0; }';
    lab.nft(h2.netns, `${fault}; add rule inet no_vxlan in udp dport 6784 drop`);
    await waitFor('a reply over sleeve', ANSWER_LIMIT_MS, () => w1.reaches(w2.address));
    await waitOverlays(h1, h2, 'sleeve');
    // Either host can detect the failure first, depending on which one sends a frame first.
    const lines = [await statusLine(h1, h2), await statusLine(h2, h1)];
    assert.deepEqual(lines.map((line) => /sleeve .*\(no fastdp: (.*)\)$/.exec(line)?.[1]).sort(), [
      'no reply from the peer',
      'the peer is not receiving heartbeats from this host',
    ]);
    const lost = await lossDuring(w1, w2, async () => {
      lab.nft(h2.netns, 'delete table inet no_vxlan');
      await waitOverlays(h1, h2, 'fastdp');
      await holdFor(1_000);
    });
    assert.equal(lost, 0);
    const { body } = await h1.api('GET', '/metrics');
    assert.match(body, /^weave_mesh_events_total\{event="overlay-switched"\} [2-9]$/m);
    assert.match(
      [h1, h2].map(({ router }) => readFileSync(router?.logPath ?? '', 'utf8')).join(''),
      /connection switched transport .*overlay=sleeve .*no reply from the peer/,
    );
  },
);

e2e('hosts with and without fastdp interoperate in one network', [], async (lab) => {
  const hosts = switchedHosts(lab, 4).hosts as [Host, Host, Host, Host];
  const [h1, h2, h3, h4] = hosts;
  for (const [index, host] of hosts.entries()) {
    const peers = hosts.slice(0, index).map(({ address }) => address);
    await host.startRouter({ ...(index < 2 ? {} : NO_FASTDP), peers });
  }
  await waitFullMesh(hosts);
  await waitOverlays(h1, h2, 'fastdp');
  assert.match(
    await statusLine(h1, h3),
    /sleeve .*\(no fastdp: the peer does not support this transport\)$/,
  );
  assert.match(await statusLine(h4, h3), /sleeve .*\(no fastdp: disabled by --no-fastdp\)$/);
  const workloads = await attachWorkloadPerHost(hosts);
  const pairs = workloads.flatMap((from) =>
    workloads.filter((to) => to !== from).map((to) => [from, to] as const),
  );
  await Promise.all(
    pairs.map(async ([from, to]) => {
      await waitFor('first reply', ANSWER_LIMIT_MS, () => from.reaches(to.address));
      const { received, output } = await from.ping(to.address, { count: 3, intervalSeconds: 0.1 });
      assert.equal(received, 3, output);
      assert.doesNotMatch(output, /DUP/);
    }),
  );
});
