/**
 * Tests that a relay cannot read traffic between two hosts that use end-to-end encryption.
 *
 *   w1 ── [h1] ── [h2: tcpdump] ── [h3] ── w3            h1 and h3 have no path to each other
 *
 * @suite ci
 * @tools tcpdump
 */
import assert from 'node:assert/strict';
import { attachWorkloadPerHost, e2e, PASSWORD } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import type { Workload } from '../../support/lab/workload.ts';
import { countMarkers, PINGS, TRUSTED, waitTrace } from '../../support/relay-capture.ts';
import { SAFETY_VIOLATION } from '../../support/safety.ts';
import { waitFor } from '../../support/wait.ts';

async function capture(lab: Lab, lastArgs: readonly string[], verdict: string): Promise<number> {
  const [h1, h2, h3] = switchedHosts(lab, 3).hosts as [Host, Host, Host];
  h1.block(h3);
  h3.block(h1);
  await h2.startRouter({ password: PASSWORD, args: TRUSTED });
  await h1.startRouter({ password: PASSWORD, args: TRUSTED, peers: [h2.address] });
  const args = [...TRUSTED, ...lastArgs];
  await h3.startRouter({ password: PASSWORD, args, peers: [h2.address] });
  await h1.waitEstablished(h2);
  await h3.waitEstablished(h2);
  const [w1, , w3] = (await attachWorkloadPerHost([h1, h2, h3])) as [Workload, Workload, Workload];
  await waitFor('a reply through the relay', 20_000, () => w1.reaches(w3.address));
  await waitTrace([h1, h3], verdict);
  return await countMarkers(h2, w1, w3);
}

e2e('a relay cannot read traffic that is encrypted end to end', ['tcpdump'], async (lab) => {
  assert.equal(
    await capture(lab, [], 'relayed by host2, encrypted end to end to host3'),
    0,
    SAFETY_VIOLATION,
  );
});

e2e(
  'a relay can read traffic if one endpoint uses the Weave Net 2 protocol',
  ['tcpdump'],
  async (lab) => {
    const old = ['--max-protocol-version', '2'];
    const count = await capture(lab, old, 'relayed by host2, which can read the traffic');
    // The marker appears in each request and reply, both entering and leaving the relay.
    assert.ok(count > 2 * PINGS, `found ${count} times`);
  },
);
