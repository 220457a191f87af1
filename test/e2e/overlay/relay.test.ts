/**
 * Tests traffic through a relay peer and through NAT.
 *
 *   w1 ── [h1] ── [h2] ── [h3] ── w3            h1 and h3 have no path to each other
 *   w1 ── [h1] ── gateway (NAT) ── [h2] ── w2
 */
import assert from 'node:assert/strict';
import { attachWorkloadPerHost, e2eOnBothPaths, PASSWORD } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { routedHosts, switchedHosts } from '../../support/lab/topologies.ts';
import { defaultUnderlay, FAR, underlayAddresses } from '../../support/lab/underlay.ts';
import type { Workload } from '../../support/lab/workload.ts';
import { searchSize } from '../../support/thoroughness.ts';
import { waitFor } from '../../support/wait.ts';

const STREAM_BYTES = searchSize(8, 32) * 1024 ** 2;

async function transfer(from: Workload, to: Workload, port: string, bytes: number): Promise<void> {
  type Stream = { bytes: number; sha256: string };
  const receiving = to.agentResult<Stream>(60_000, 'receive', port);
  const sent = await from.agentResult<Stream>(60_000, 'send', to.address, port, `${bytes}`);
  assert.deepEqual((await receiving).sha256, sent.sha256);
}

e2eOnBothPaths(
  'two hosts with no direct path exchange traffic through a relay',
  [],
  async (lab) => {
    const hosts = switchedHosts(lab, 3).hosts as [Host, Host, Host];
    const [h1, h2, h3] = hosts;
    h1.block(h3);
    h3.block(h1);
    await h2.startRouter({ password: PASSWORD });
    await h1.startRouter({ password: PASSWORD, peers: [h2.address] });
    await h3.startRouter({ password: PASSWORD, peers: [h2.address] });
    await h1.waitEstablished(h2);
    await h3.waitEstablished(h2);
    const [w1, w2, w3] = (await attachWorkloadPerHost(hosts)) as [Workload, Workload, Workload];
    await waitFor('a reply through the relay', 20_000, () => w1.reaches(w3.address));
    for (const [from, to] of [[w1, w3] as const, [w3, w1] as const, [w2, w3] as const]) {
      const pinged = await from.ping(to.address, { count: 10 });
      assert.equal(pinged.received, 10, pinged.output);
      assert.doesNotMatch(pinged.output, /DUP/);
    }
    await transfer(w1, w3, '5001', STREAM_BYTES);
    await transfer(w3, w1, '5002', STREAM_BYTES);
    const direct = (await h1.connections()).find((c) => c.Info.includes(h3.name));
    assert.notEqual(direct?.State, 'established', 'h1 and h3 have no direct connection');
  },
);

e2eOnBothPaths('a host behind NAT can send and receive overlay traffic', [], async (lab) => {
  const { hosts } = routedHosts(lab, { masquerade: true });
  const [h1, h2] = hosts;
  await h2.startRouter({ password: PASSWORD });
  await h1.startRouter({ password: PASSWORD, peers: [h2.address] });
  await h1.waitEstablished(h2);
  const inbound = await h2.waitEstablished(h1);
  // h2 sees the gateway's address and a translated port.
  const [gateway] = underlayAddresses(254, defaultUnderlay(), FAR);
  assert.match(inbound.Address, new RegExp(`^\\[?${gateway}\\]?:4\\d{4}$`));
  const [w1, w2] = (await attachWorkloadPerHost(hosts)) as [Workload, Workload];
  await waitFor('reply', 5_000, () => w2.reaches(w1.address));
  for (const [from, to] of [[w1, w2] as const, [w2, w1] as const]) {
    const pinged = await from.ping(to.address, { count: 10 });
    assert.equal(pinged.received, 10, pinged.output);
  }
  await transfer(w2, w1, '5001', STREAM_BYTES);
});
