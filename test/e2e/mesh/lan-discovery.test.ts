/**
 * Tests multicast discovery on a LAN. Routers connect without configured peers, unless their
 * passwords differ.
 *
 *   h1 ── switch ── h2, h3, h4 (another password)
 */
import assert from 'node:assert/strict';
import { e2e, PASSWORD, waitFullMesh } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { waitFor } from '../../support/wait.ts';

const LIMIT_MS = 60_000;
const MULTICAST = ['--discovery', 'multicast'];

e2e(
  'multicast discovery connects routers on a LAN only if they share the password',
  [],
  async (lab) => {
    const hosts = switchedHosts(lab, 4).hosts as [Host, Host, Host, Host];
    const [h1, h2, h3, outsider] = hosts;
    const members = [h1, h2, h3];
    for (const host of [h1, h2]) await host.startRouter({ args: MULTICAST, password: PASSWORD });
    await h3.startRouter({ args: MULTICAST, password: PASSWORD });
    await outsider.startRouter({ args: MULTICAST, password: `${PASSWORD}-not` });
    await waitFullMesh(members, LIMIT_MS);
    // Once connected, peers are tracked by gossip and are removed from the targets.
    await waitFor('empty target lists', LIMIT_MS, async () =>
      (await Promise.all(members.map((host) => host.weaveOk('status', 'targets')))).every(
        (text) => text.trim() === '',
      ),
    );
    await waitFor('non-members to be counted in the metrics', LIMIT_MS, async () => {
      const { body } = await h1.api('GET', '/metrics');
      return /lan-other-password"\} [1-9]/.test(body);
    });
    assert.doesNotMatch(await h1.weaveOk('status', 'peers'), new RegExp(outsider.name));
    // A restarted router is discovered again.
    await h3.stopRouter('SIGKILL');
    await waitFor('host3 to leave the peer list', LIMIT_MS, async () => {
      return !(await h1.weaveOk('status', 'peers')).includes(h3.name);
    });
    await h3.startRouter({ args: MULTICAST, password: PASSWORD });
    await waitFullMesh(members, LIMIT_MS);
  },
);
