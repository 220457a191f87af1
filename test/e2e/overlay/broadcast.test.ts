/**
 * Tests that a broadcast reaches each workload exactly once in a full mesh of five hosts.
 *
 *   w1 ── [h1] ─┐
 *   …           ├── switch
 *   w5 ── [h5] ─┘
 */
import assert from 'node:assert/strict';
import { attachWorkloadPerHost, e2eOnBothPaths, PASSWORD, startMesh } from '../../support/e2e.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { waitFor } from '../../support/wait.ts';

const COUNT = 50;

e2eOnBothPaths('a broadcast reaches each of five hosts exactly once', [], async (lab) => {
  const { hosts } = switchedHosts(lab, 5);
  await startMesh(hosts, { password: PASSWORD });
  const workloads = await attachWorkloadPerHost(hosts);
  const [first, ...others] = workloads;
  for (const other of others) {
    await waitFor(`reply from ${other.label}`, 20_000, async () => first?.reaches(other.address));
  }
  const count = others.length * COUNT;
  const listening = await Promise.all(workloads.map((w) => w.collect(5001, { count })));
  const sending = workloads.map((w) =>
    w.agentResult(120_000, 'scatter', '10.40.255.255', '5001', `${COUNT}`, w.label),
  );
  await Promise.all(sending);
  const collected = await Promise.all(listening.map((result) => result()));
  for (const [index, payloads] of collected.entries()) {
    const receiver = workloads[index]?.label;
    for (const sender of workloads) {
      if (sender.label === receiver) continue;
      const times = Array.from({ length: COUNT }, (_, n) => payloads[`${sender.label}-${n}`] ?? 0);
      assert.deepEqual(times, Array(COUNT).fill(1), `${sender.label} to ${receiver}`);
    }
  }
});
