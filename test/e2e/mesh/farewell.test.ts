/**
 * Tests how peers report a host that has been stopped or has left the network.
 *
 *   [h1] ──┐
 *   [h2] ──┼── switch
 *   [h3] ──┘
 */
import assert from 'node:assert/strict';
import { e2e, PASSWORD, startMesh, waitFullMesh } from '../../support/e2e.js';
import type { Host } from '../../support/lab/host.js';
import { allocate } from '../../support/lab/ipam.js';
import { switchedHosts } from '../../support/lab/topologies.js';
import { waitFor } from '../../support/wait.js';

const ARGS = ['--ipalloc-range', '10.36.0.0/20', '--ipalloc-init', 'consensus=3'];

async function doctorOn(host: Host): Promise<string> {
  return (await host.weave('doctor')).stdout;
}

e2e(
  'peers raise no alarm for a cleanly stopped host and forget a host that was reset',
  [],
  async (lab) => {
    const hosts = switchedHosts(lab, 3).hosts as [Host, Host, Host];
    const [h1, h2, h3] = hosts;
    await startMesh(hosts, { password: PASSWORD, args: ARGS });
    for (const host of hosts) await allocate(host, 'first');
    await h3.weaveOk('stop');
    for (const host of [h1, h2]) {
      await waitFor('the connection to close', 10_000, async () =>
        (await host.connections()).some(({ State }) => State === 'stopped'),
      );
      assert.match(
        await host.weaveOk('status', 'connections'),
        /the peer's router was stopped \d+ s ago/,
      );
      // Retry, because a route to the host through another peer may briefly remain.
      const findings = await waitFor('the finding', 10_000, async () => {
        const text = await doctorOn(host);
        return /ok +to host3: the router on that host was stopped/.test(text) ? text : null;
      });
      assert.doesNotMatch(findings, /FAULT.*(host3|address)/);
      assert.doesNotMatch(await host.weaveOk('top'), /can't be reached/);
    }
    await h3.startRouter({ password: PASSWORD, args: [...ARGS, '--resume'] });
    await waitFullMesh(hosts);
    await h3.weaveOk('reset');
    for (const host of [h1, h2]) {
      await waitFor('the peer to disappear from the status', 10_000, async () => {
        const pages = [await host.weaveOk('status', 'connections'), await doctorOn(host)];
        return !new RegExp(`host3|${h3.address}`).test(pages.join());
      });
    }
  },
);
