/**
 * Tests that GSO frames that are sealed whole pass through real kernels intact. With offloads, the
 * emulated link splits each batch wherever it loses or delays a piece. Without them, there is no
 * GRO.
 *
 *   w1 10.40.0.1 ── [h1] ══ loses 0.01 %, reorders 0.005 % ══ [h2] ── 10.40.0.2 w2
 */
import assert from 'node:assert/strict';
import { attachWorkloadPerHost, e2e, PASSWORD } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { hostsOnLossyLink, switchedHosts } from '../../support/lab/topologies.ts';
import type { Workload } from '../../support/lab/workload.ts';
import {
  dataPlaneOf,
  GOOD_LINK_RATES,
  transfer,
  transferLimitMs,
} from '../../support/traffic/transfers.ts';
import { waitFor } from '../../support/wait.ts';

const BYTES = 24 << 20;
/** A loaded machine drops datagrams too, after which the routers wait before they try again. */
const MAX_TRANSFERS = 12;

/** Repeats a transfer until most of it has arrived in whole frames. */
async function transferWhole(lab: Lab, h1: Host, h2: Host): Promise<void> {
  const [w1, w2] = (await attachWorkloadPerHost([h1, h2])) as [Workload, Workload];
  // Make TCP build large GSO frames however slow the machine is. BBR would ignore the setting.
  lab.sysctl(w1.netns, 'net/ipv4/tcp_congestion_control', 'reno');
  lab.sysctl(w1.netns, 'net/ipv4/tcp_min_tso_segs', '45');
  await waitFor('first reply', 10_000, () => w1.reaches(w2.address));
  for (let round = 1; ; round++) {
    const before = await dataPlaneOf(h2);
    const stream = { port: `${5000 + round}`, bytes: BYTES, limitMs: transferLimitMs(BYTES) };
    const { sent, received } = await transfer(w1, w2, stream);
    assert.deepEqual(received, { bytes: BYTES, sha256: sent.sha256 });
    const { datagramsOpened, drops } = await dataPlaneOf(h2);
    for (const reason of ['forged', 'gso-frame-invalid', 'tap-refused'])
      assert.equal(drops[reason], 0, reason);
    const bytesPerDatagram = BYTES / (datagramsOpened - before.datagramsOpened);
    if (bytesPerDatagram > 3000) break;
    assert.ok(round < MAX_TRANSFERS, `each datagram carried ${bytesPerDatagram} bytes`);
  }
}

for (const [path, hasOffloads, args] of [
  ['in split batches', true, []],
  ['without GRO', false, ['--disable=udp-gro']],
  ['over TCP', true, ['--force-tcp=all']],
] as const) {
  e2e(`whole GSO frames arrive intact ${path}`, [], async (lab) => {
    const hosts = await hostsOnLossyLink(lab, { seed: 1, ...GOOD_LINK_RATES }, hasOffloads);
    const options = { password: PASSWORD, args: ['--cipher=aes-256-gcm', ...args] };
    await hosts[0].startRouter(options);
    await hosts[1].startRouter({ ...options, peers: [hosts[0].address] });
    await transferWhole(lab, hosts[0], hosts[1]);
  });
}

e2e('whole GSO frames arrive intact through a relay', [], async (lab) => {
  const [h1, h2, relay] = switchedHosts(lab, 3).hosts as [Host, Host, Host];
  h1.block(h2);
  h2.block(h1);
  await relay.startRouter({ password: PASSWORD });
  for (const host of [h1, h2])
    await host.startRouter({ password: PASSWORD, peers: [relay.address] });
  await transferWhole(lab, h1, h2);
});
