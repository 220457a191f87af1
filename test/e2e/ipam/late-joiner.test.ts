/**
 * Tests that a standalone host renumbers its conflicting workloads when it joins a network.
 *
 *   [h1: web]     ──┐
 *   [h2: client]  ──┼── switch
 *   [h3: blue]    ──┘   joins later; blue and web have the same address until then
 */
import assert from 'node:assert/strict';
import { e2e, PASSWORD, waitFullMesh } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { findings } from '../../support/lab/ipam.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { Workload } from '../../support/lab/workload.ts';
import { SAFETY_VIOLATION } from '../../support/safety.ts';
import { waitFor } from '../../support/wait.ts';

const ARGS = ['--ipalloc-range', '10.36.0.0/16'];
const OPTIONS = { password: PASSWORD, args: ARGS, env: {} };

async function macOf(workload: Workload): Promise<string> {
  const { stdout } = await workload.exec(['cat', '/sys/class/net/ethwe/address']);
  return stdout.trim();
}

e2e(
  'a joining host renumbers conflicting workloads before it forwards any traffic',
  [],
  async (lab) => {
    const [h1, h2, h3] = switchedHosts(lab, 3).hosts as [Host, Host, Host];
    await h1.startRouter(OPTIONS);
    const web = await Workload.join(h1, 'web');
    await h2.startRouter({ ...OPTIONS, peers: [h1.address] });
    await h1.waitEstablished(h2);
    const client = await Workload.join(h2, 'client');
    await waitFor('a reply from web', 10_000, () => client.reaches(web.address));

    await h3.startRouter(OPTIONS);
    h3.givesGateway = true;
    const blue = await Workload.join(h3, 'blue');
    const other = await Workload.join(h3, 'other');
    assert.equal(blue.address, web.address);
    assert.ok(await other.reaches(blue.address));

    // Record every change to the client's neighbour table from now on.
    const seen = lab.start(client.netns, ['ip', 'monitor', 'neigh'], { label: 'neighbours' });
    const load = client.ping(web.address, { count: 300, intervalSeconds: 0.05 });
    await h3.weaveOk('connect', h1.address);
    await waitFullMesh([h1, h2, h3]);
    assert.equal((await load).received, 300);
    seen.kill('SIGTERM');
    await seen.ended;
    const { stdout: neighbours } = await client.exec(['ip', 'neigh', 'show', web.address]);
    assert.match(neighbours, new RegExp(await macOf(web)));
    const said = await lab.exec(client.netns, ['cat', seen.logPath]);
    assert.doesNotMatch(said.stdout, new RegExp(`${web.address} .*${await macOf(blue)}`));

    const { WeaveNet } = await h3.report();
    const renumbered = WeaveNet?.ipam?.renumbered ?? [];
    const line = renumbered.find((text) => text.startsWith(`${blue.netns}: ${blue.address} -> `));
    assert.ok(
      line !== undefined,
      `the renumbered workload is not reported: ${renumbered.join(', ')}`,
    );
    const now = line.split(' ').at(-1) as string;
    await waitFor('blue at its new address', 10_000, () => client.reaches(now));
    // The default route follows the host's new overlay address.
    const { stdout: routes } = await blue.exec(['ip', 'route', 'show', 'default']);
    const exposed = (await h3.weaveOk('expose')).trim();
    assert.match(routes, new RegExp(`via ${exposed.replaceAll('.', '\\.')} `));
    for (const host of [h1, h2, h3]) {
      assert.doesNotMatch((await findings(host)).join(), /in use twice/, SAFETY_VIOLATION);
    }
  },
);
