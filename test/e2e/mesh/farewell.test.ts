/**
 * Tests how peers report a host that has been stopped, has lost power or has left the network.
 *
 *   [h1] ──┐
 *   [h2] ──┼── switch
 *   [h3] ──┘
 */
import assert from 'node:assert/strict';
import { readdirSync, rmSync } from 'node:fs';
import { e2e, PASSWORD, startMesh, waitFullMesh } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { allocate } from '../../support/lab/ipam.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { waitFor } from '../../support/wait.ts';
import { foundNetwork, issueToken, waitConnections, withPasswordFile } from './join-rig.ts';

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

for (const layout of ['a neighbour', 'a relayed host'] as const) {
  e2e(`the first weave status after ${layout} loses power reports it`, [], async (lab) => {
    const hosts = switchedHosts(lab, 3).hosts as [Host, Host, Host];
    const [h1, h2, h3] = hosts;
    const args = [...ARGS, ...(layout === 'a neighbour' ? [] : ['--no-discovery'])];
    await h2.startRouter({ password: PASSWORD, args });
    for (const host of [h1, h3]) {
      await host.startRouter({ password: PASSWORD, args, peers: [h2.address] });
      await host.waitEstablished(h2);
    }
    if (layout === 'a neighbour') await waitFullMesh(hosts);
    for (const host of hosts) await allocate(host, 'first');
    const routes = async (): Promise<string[]> =>
      ((await h1.report()).Router.UnicastRoutes ?? []).map(({ Dest }) => Dest);
    await waitFor('a route', 10_000, async () => (await routes()).includes(h3.name));
    assert.equal((await h1.weave('status')).stderr, '');
    lab.ip(h3.netns, ['link set eth0 down']);
    await h3.stopRouter('SIGKILL');
    await h1.weave('status');
    assert.deepEqual((await routes()).sort(), [h1.name, h2.name]);
    assert.match(await doctorOn(h1), /FAULT +to host3: /);
  });
}

e2e(
  'a host that resets and joins again keeps its name, unless it left silently',
  [],
  async (lab) => {
    const [h1, h2] = await foundNetwork(lab);
    const join = async (): Promise<string> => {
      // The lab's hosts share a machine ID, from which a real host derives its peer name.
      await h2.weaveOk(
        'join',
        h1.address,
        await issueToken(h1),
        '--name',
        h2.name,
        ...withPasswordFile(h2),
      );
      await waitConnections(h1, 1);
      return (await h2.report()).Router.NickName;
    };
    await join();
    await h2.weaveOk('reset');
    assert.equal(await join(), h2.nickname);
    assert.deepEqual(
      (await h1.report()).WeaveNet?.members?.hosts.map(({ hasLeft }) => hasLeft),
      [false, false],
    );
    // The first key's announcement must not give away the place of the second key.
    await h2.weaveOk('stop');
    for (const file of readdirSync(h2.folder).filter((name) => name.startsWith('db')))
      rmSync(`${h2.folder}/${file}`, { recursive: true });
    await assert.rejects(join(), /another member of the network has this host's peer name/);
  },
);
