/**
 * Tests DNS inside containers while routers restart, or are away.
 *
 * @tools docker iptables
 */

import assert from 'node:assert/strict';
import type { TestContext } from 'node:test';
import { DnsDiversion } from '../../../features/docker/resolver/dns-diversion.ts';
import { e2e, PASSWORD } from '../../support/e2e.ts';
import { netnsHandle } from '../../support/fakes/netns-handle.ts';
import { DockerHost } from '../../support/lab/docker.ts';
import type { Host } from '../../support/lab/host.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { underLoad, waitFor } from '../../support/wait.ts';
import { lookUp, RANGE, resolverTest, SOON_MS, service } from './resolver-rig.ts';

resolverTest(
  'names resolve throughout an upgrade, and local ones while the router is stopped',
  async ({ h1, docker, args, remote }) => {
    await docker.run('shop-db-1', ...service('shop', 'db', 'weave'));
    await docker.run('shell', '--net=weave');
    const local = await docker.addressOf('shop-db-1');
    const shell = await docker.pidOf('shell');
    assert.deepEqual(await lookUp(shell, 'db'), [local, remote].sort());

    // Docker's resolver would deny that `cache` exists, and so would a router that has not yet
    // received the other host's names. Until then, `db` may rightly mean only the local replica.
    const old = h1.router;
    const answers = new Set<string>();
    h1.spawnRouter({ args: [...args, '--take-over'] });
    await waitFor(
      'an answer from the new router',
      3 * SOON_MS,
      async () => {
        const hasExited = old?.running() === false;
        const found = await lookUp(shell, 'cache', 'udp', 100);
        if (found !== null) answers.add(`${found}`);
        return hasExited && found !== null;
      },
      10,
    );
    assert.deepEqual([...answers], [remote]);

    // A new router answers DNS queries before it opens the API that `weave stop` uses.
    await waitFor("the new router's API", SOON_MS, () => h1.report());
    await h1.weaveOk('stop');
    assert.deepEqual(await lookUp(shell, 'db'), [local]);

    // If no router follows a hand-over, the diversion expires.
    const netns = netnsHandle(`/proc/${shell}/ns/net`);
    const diversion = new DnsDiversion(netns);
    diversion.keepUntil(Date.now() + 600_000);
    assert.equal(await lookUp(shell, 'db', 'udp', 500), null);
    diversion.keepUntil(Date.now() - 1000);
    diversion.close();
    assert.deepEqual(await lookUp(shell, 'db'), [local]);

    // The router reports a container in which it cannot listen.
    await docker.ok('exec', '-d', 'shell', 'nc', '-l', '-p', '6787');
    await h1.startRouter({ args });
    await waitFor('the fault', SOON_MS, async () =>
      /container shell cannot resolve/.test((await h1.weave('doctor')).stdout),
    );
    assert.deepEqual(await lookUp(shell, 'db'), [local]);
    await docker.ok('restart', '-t', '0', 'shell');
    assert.deepEqual(await lookUp(await docker.pidOf('shell'), 'cache'), [remote]);
    assert.doesNotMatch((await h1.weave('doctor')).stdout, /cannot resolve/);
  },
);

e2e(
  "an offline host's containers resolve after a restart, until that host is removed",
  ['nsenter', 'tar', 'unshare'],
  async (lab, t: TestContext) => {
    const [server, home] = switchedHosts(lab, 2).hosts as [Host, Host];
    await DockerHost.with(t, server, (docker) =>
      DockerHost.with(t, home, async (homeDocker) => {
        const options = { password: PASSWORD, args: [...RANGE, ...docker.routerArgs] };
        await server.startRouter(options);
        const homeArgs = [...RANGE, ...homeDocker.routerArgs, server.address];
        await home.startRouter({ password: PASSWORD, args: homeArgs });
        await server.waitEstablished(home);
        for (const engine of [docker, homeDocker])
          await engine.ok(
            'network',
            'create',
            '-d',
            'weavemesh',
            '--ipam-driver=weavemesh',
            'blog',
          );
        await docker.run('proxy', '--net=blog');
        await homeDocker.run('blog-db-1', ...service('blog', 'db', 'blog'));
        const db = [await homeDocker.addressOf('blog-db-1', 'blog')];
        const resolve = async (name: string) =>
          (await lookUp(await docker.pidOf('proxy'), name, 'udp', underLoad(1000))) ?? [];
        await waitFor('the name', SOON_MS, async () => `${await resolve('db')}` === `${db}`);

        await home.stopRouter('SIGKILL');
        await homeDocker.cutPower();
        for (const signal of ['SIGTERM', 'SIGKILL'] as const) {
          await server.stopRouter(signal);
          await server.startRouter(options);
          await docker.ok('restart', '-t', '0', 'proxy');
          for (const name of ['db', 'blog-db-1']) assert.deepEqual(await resolve(name), db, signal);
          // Access rules use these names, so they must not outlast their host.
          assert.doesNotMatch(await server.weaveOk('status', 'dns'), /blog-db|db\.blog/);
        }

        // The router is killed before it can update the file.
        await server.weaveOk('remove', 'host2', '--yes');
        await server.stopRouter('SIGKILL');
        await server.startRouter(options);
        await waitFor('a local name', SOON_MS, async () => (await resolve('proxy')).length > 0);
        assert.deepEqual(await resolve('db'), []);
      }),
    );
  },
);
