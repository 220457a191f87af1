/**
 * Tests multicast forwarding in a full mesh of five hosts. A workload on the first host streams to
 * a group, and a workload on the third joins it temporarily.
 *
 *   w1 ── [h1] ─┐
 *   …           ├── switch
 *   w5 ── [h5] ─┘
 */
import assert from 'node:assert/strict';
import { reportDuration } from '../../support/durations.ts';
import {
  attachWorkloadPerHost,
  e2e,
  e2eOnBothPaths,
  PASSWORD,
  startMesh,
} from '../../support/e2e.ts';
import { fasterClock } from '../../support/fakes/fast-clock.ts';
import type { Host } from '../../support/lab/host.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { agentIn, type Workload } from '../../support/lab/workload.ts';
import type { MulticastStats } from '../../support/traffic/group-stream.ts';
import { holdFor, waitFor } from '../../support/wait.ts';

const PORT = 5001;
const PAYLOAD_BYTES = 1_300;
/** Datagrams per second, which gives 50 Mbit/s. */
const PER_SECOND = 4_800;
/** Bytes per second below which a host counts as idle: 1% of the stream. */
const QUIET_BYTES = (PAYLOAD_BYTES * PER_SECOND) / 100;
/** Hosts receive all multicast groups for their first 15 s. */
const SETTLED_MS = 20_000;
const LISTENING_MS = 4_000;

const receivedBytes = async (host: Host): Promise<number> => {
  const file = '/sys/class/net/eth0/statistics/rx_bytes';
  return Number((await host.lab.exec(host.netns, ['cat', file])).stdout);
};

/** Waits until a thousand more datagrams' worth of bytes have passed a workload's interface. */
async function waitForStream(workload: Workload, direction: 'rx' | 'tx'): Promise<void> {
  const file = `/sys/class/net/ethwe/statistics/${direction}_bytes`;
  const read = async (): Promise<number> => Number((await workload.exec(['cat', file])).stdout);
  const wanted = (await read()) + 1_000 * PAYLOAD_BYTES;
  await waitFor(`the stream at ${workload.label}`, 10_000, async () => (await read()) > wanted);
}

/** Measures each host's underlay receive rate in bytes per second. */
async function rates(hosts: readonly Host[]): Promise<number[]> {
  const before = await Promise.all(hosts.map(receivedBytes));
  const startedMs = performance.now();
  await holdFor(1_000);
  const after = await Promise.all(hosts.map(receivedBytes));
  const seconds = (performance.now() - startedMs) / 1_000;
  return after.map((bytes, i) => (bytes - (before[i] as number)) / seconds);
}

async function measureJoinAndLeave(group: string, workloads: readonly Workload[]): Promise<string> {
  const hosts = workloads.map(({ host }) => host);
  const [sender, , listener] = workloads as [Workload, Workload, Workload];
  const stream = sender.agent('stream', group, `${PORT}`, `${PAYLOAD_BYTES}`, `${PER_SECOND}`);
  const isQuiet = async (): Promise<boolean> =>
    (await rates(hosts.slice(1))).every((bytes) => bytes < QUIET_BYTES);
  // The hosts are also quiet while the sender is still starting.
  await waitForStream(sender, 'tx');
  await waitFor('multicast to stop without listeners', SETTLED_MS, isQuiet);
  const listening = listener.agentResult<MulticastStats>(
    ...[120_000, 'listen', group, `${PORT}`, `${LISTENING_MS}`],
  );
  await waitForStream(listener, 'rx');
  const [, second, third, fourth, fifth] = await rates(hosts);
  const { firstMs, datagrams } = await listening;
  const leftMs = performance.now();
  assert.ok(firstMs !== null, 'no datagram arrived');
  reportDuration('multicast-join', firstMs);
  assert.ok(datagrams > 0);
  for (const bytes of [second, fourth, fifth]) {
    assert.ok((bytes as number) < (third as number) / 100, `${bytes} of ${third} bytes per second`);
  }
  await waitFor('the stream to stop', 3_000, isQuiet);
  const endedMs = performance.now() - leftMs;
  stream.kill('SIGKILL');
  await stream.ended;
  const rate = Math.round((third as number) / 125_000);
  return `${group}: first after ${Math.round(firstMs)} ms, ${rate} Mbit/s, ended in ${Math.round(endedMs)} ms`;
}

e2eOnBothPaths(
  'a multicast stream is sent only to hosts with group members',
  [],
  async (lab, t) => {
    const { hosts } = switchedHosts(lab, 5);
    await startMesh(hosts, { password: PASSWORD });
    const workloads = await attachWorkloadPerHost(hosts);
    t.diagnostic(await measureJoinAndLeave('239.1.2.3', workloads));
    t.diagnostic(await measureJoinAndLeave('ff15::42', workloads));
    // Link-local groups need no membership report, and are still flooded.
    const [sender, ...others] = workloads as [Workload, ...Workload[]];
    const collecting = await Promise.all(
      others.map((receiver) => receiver.collect(5353, { group: '224.0.0.251', count: 3 })),
    );
    await sender.agentResult(120_000, 'scatter', '224.0.0.251', '5353', '3', 'w1');
    const collected = await Promise.all(collecting.map((result) => result()));
    for (const payloads of collected) assert.equal(Object.keys(payloads).length, 3);
  },
);

/** Test duration in router time, which exceeds the membership timeout. */
const MINUTES = 6;
const RATE = 10;

e2e(
  'multicast listeners that never send keep receiving traffic after the group membership timeout',
  [],
  async (lab) => {
    const { hosts } = switchedHosts(lab, 2);
    await startMesh(hosts, { password: PASSWORD, env: fasterClock(RATE) });
    const [sender, listener] = (await attachWorkloadPerHost(hosts)) as [Workload, Workload];
    const [, host] = hosts as [Host, Host];
    await host.weaveOk('expose', '10.40.1.2/16');
    lab.ip(host.netns, ['route add 224.0.0.0/4 dev weave']);
    const groups = ['239.1.2.3', '239.1.2.4'] as const;
    const streams = groups.map((group) => sender.agent('stream', group, `${PORT}`, '100', '50'));
    // Wait out the startup period, during which hosts receive all groups.
    await holdFor(2_000);
    const forMs = `${(MINUTES * 60_000) / RATE}`;
    const heard = await Promise.all([
      listener.agentResult<MulticastStats>(120_000, 'listen', groups[0], `${PORT}`, forMs),
      agentIn<MulticastStats>(host.netns, 120_000, 'listen', groups[1], `${PORT}`, forMs),
    ]);
    for (const stream of streams) stream.kill('SIGKILL');
    for (const { lastMs, longestSilenceMs } of heard) {
      const lastMinuteMs = ((MINUTES - 1) * 60_000) / RATE;
      assert.ok(lastMs > lastMinuteMs, `the stream ended after ${lastMs} ms`);
      reportDuration('multicast-silence', longestSilenceMs);
    }
  },
);
