/**
 * Tests multicast between v3 peers and a legacy peer, which floods every group to all hosts and
 * does not track subscriptions. Workloads use IGMPv2, in which a listener suppresses its own report
 * when it sees a report from another listener.
 *
 *   w1 ── [h1] ─┐
 *   …           ├── switch            h2 runs Weave Net 2
 *   w4 ── [h4] ─┘
 *
 * @tools ethtool iptables
 */
import assert from 'node:assert/strict';
import { reportDuration } from '../support/durations.ts';
import { e2e, PASSWORD } from '../support/e2e.ts';
import { ownRouter } from '../support/lab/host.ts';
import type { Lab } from '../support/lab/lab.ts';
import { legacyRouter, REAL_ROUTER_VARIABLE } from '../support/lab/real-router.ts';
import { switchedHosts } from '../support/lab/topologies.ts';
import { Workload } from '../support/lab/workload.ts';
import type { MulticastStats } from '../support/traffic/group-stream.ts';
import { holdFor, waitFor } from '../support/wait.ts';

const binary = process.env[REAL_ROUTER_VARIABLE] ?? '';
const GROUP = '239.1.2.3';
const PORT = 5001;
/** Time for all v3 peers to announce their group subscriptions. */
const ANNOUNCE_MS = 20_000;
/** Time between one listener leaving the group and the next. */
const STAGGER_SECONDS = 3;

async function startAll(lab: Lab, apart: readonly number[] = []): Promise<Workload[]> {
  const kinds = [ownRouter, legacyRouter(binary), ownRouter, ownRouter];
  const { hosts } = switchedHosts(lab, kinds.length, { kinds });
  const parted = hosts.filter((_, i) => apart.includes(i));
  for (const host of parted) host.block(...parted.filter((other) => other !== host));
  for (const [i, host] of hosts.entries()) {
    const before = hosts.slice(0, i).filter((o) => !(parted.includes(o) && parted.includes(host)));
    await host.startRouter({ password: PASSWORD, peers: before.map(({ address }) => address) });
  }
  const workloads = hosts.map((host, i) =>
    Workload.plug(host, `w${i + 1}`, `10.40.0.${i + 1}/16`, 1376),
  );
  for (const { netns } of workloads) {
    lab.sysctl(netns, 'net/ipv4/conf/all/force_igmp_version', '2');
  }
  const [first, ...others] = workloads as [Workload, ...Workload[]];
  for (const other of others) {
    await waitFor(`answer of ${other.label}`, 30_000, () => first.reaches(other.address));
  }
  await holdFor(ANNOUNCE_MS);
  return workloads;
}

const listen = (workload: Workload, seconds: number): Promise<MulticastStats> =>
  workload.agentResult<MulticastStats>(
    ...[60_000 + seconds * 1_000, 'listen', GROUP, `${PORT}`, `${seconds * 1_000}`],
  );

/** Has each workload send in turn while the others listen for different durations. */
async function exchange(workloads: readonly Workload[]): Promise<void> {
  for (const sender of workloads) {
    const stream = sender.agent('stream', GROUP, `${PORT}`, '100', '100');
    const others = workloads.filter((workload) => workload !== sender);
    const heard = await Promise.all(
      others.map((workload, i) => listen(workload, (i + 1) * STAGGER_SECONDS)),
    );
    stream.kill('SIGKILL');
    await stream.ended;
    for (const [i, { firstMs, lastMs, longestSilenceMs }] of heard.entries()) {
      const who = `from ${sender.label} to ${others[i]?.label}`;
      assert.ok(firstMs !== null, `${who}: no datagram arrived`);
      const previousLeftMs = i * STAGGER_SECONDS * 1_000;
      assert.ok(lastMs > previousLeftMs, `${who}: the stream ended after ${lastMs} ms`);
      reportDuration('legacy-multicast-join', firstMs);
      reportDuration('legacy-multicast-silence', longestSilenceMs);
    }
  }
}

function interop(name: string, body: (lab: Lab) => Promise<void>): void {
  e2e(name, ['iptables'], async (lab, t) => {
    if (binary !== '') await body(lab);
    else t.skip(`requires ${REAL_ROUTER_VARIABLE}, the path to the Weave Net 2 weaver binary`);
  });
}

interop(
  'multicast flows between legacy and v3 peers without suppressing remote IGMP reports',
  async (lab) => exchange(await startAll(lab)),
);

interop('a legacy peer relays multicast between v3 peers', async (lab) =>
  exchange(await startAll(lab, [0, 2, 3])),
);
