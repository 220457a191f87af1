/**
 * Tests that a router rekeys its connections when the clock jumps forward, as it does after a VM
 * snapshot is restored.
 *
 *   w1 ── [h1] ── switch ── [h2] ── w2
 *
 * @suite ci
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { attachWorkloadPerHost, e2e, PASSWORD } from '../../support/e2e.ts';
import { type Host, steppableClock } from '../../support/lab/host.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import type { Workload } from '../../support/lab/workload.ts';
import { waitFor } from '../../support/wait.ts';

const DEADLINE_MS = 15_000;

e2e(
  'a router reconnects with new keys when a clock jump suggests that its VM was cloned',
  [],
  async (lab) => {
    const [h1, h2] = switchedHosts(lab, 2).hosts as [Host, Host];
    await h2.startRouter({ password: PASSWORD });
    const env = steppableClock(3_600_000);
    await h1.startRouter({ password: PASSWORD, peers: [h2.address], env });
    await h1.waitEstablished(h2);
    const [w1, w2] = (await attachWorkloadPerHost([h1, h2])) as [Workload, Workload];
    await waitFor('reply', DEADLINE_MS, () => w1.reaches(w2.address));
    const log = (): string => readFileSync(h1.router?.logPath ?? '', 'utf8');
    const added = (): number => log().match(/connection added/g)?.length ?? 0;

    const before = added();
    h1.router?.kill('SIGWINCH');
    await waitFor('the connection to close with host-cloned', DEADLINE_MS, async () =>
      /ended.*code=host-cloned/.test(log()),
    );
    await waitFor('new connection', DEADLINE_MS, async () => added() > before);
    await waitFor('reply with new keys', DEADLINE_MS, () => w1.reaches(w2.address));
    assert.match(log(), /this machine was cloned or suspended.*sign="system clock jumped forward"/);
  },
);
