/**
 * Tests a link with an RTT above one second, such as a satellite link or one with bufferbloat.
 *
 *   [h1] 198.51.100.1, .11 ══ 0.9 s each way ══ 198.51.100.2 [h2]
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { e2e, PASSWORD } from '../../support/e2e.ts';
import { hostsOnLossyLink } from '../../support/lab/topologies.ts';
import { addAddresses, underlayAddresses } from '../../support/lab/underlay.ts';
import { holdFor } from '../../support/wait.ts';

const SLOW = { seed: 1, lossPercent: 0, reorderPercent: 0, delayMs: 900 };
/** Long enough to cover the first few redials of the second address. */
const WATCH_MS = 20_000;

e2e(
  'dialling a connected peer at a second address does not break its connection on a slow link',
  [],
  async (lab) => {
    const [h1, h2] = await hostsOnLossyLink(lab, SLOW);
    const others = underlayAddresses(11);
    lab.ip(h1.netns, addAddresses(others, 'eth0'));
    await h1.startRouter({ password: PASSWORD });
    await h2.startRouter({ password: PASSWORD, peers: [h1.address, others[0]] });
    await h2.waitEstablished(h1, 60_000);
    await holdFor(WATCH_MS);
    for (const host of [h1, h2]) {
      const log = readFileSync(host.router?.logPath ?? '', 'utf8');
      assert.match(log, /duplicate-connection/);
      assert.doesNotMatch(log, /unacknowledged/);
    }
  },
);
