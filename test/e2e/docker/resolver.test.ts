/**
 * Tests DNS inside containers, which have no DNS options. The containers carry Compose's labels.
 *
 *   containers ── dockerd ── [h1] router ══ [h2] router ── remote
 *
 * @suite ci
 * @tools docker iptables
 */
import assert from 'node:assert/strict';
import { encode } from 'dns-packet';
import { DOCKER_RESOLVER } from '../../../features/docker/resolver/dns-diversion.ts';
import { IMAGE } from '../../support/lab/docker.ts';
import {
  assertWithstandsFlood,
  buildPointerQuery,
  type Flood,
  pipelineDnsQuery,
} from '../../support/traffic/floods.ts';
import { waitFor } from '../../support/wait.ts';
import { lookUp, resolverTest, SOON_MS, service } from './resolver-rig.ts';

resolverTest(
  'on the open network, a short name means its containers and the other workloads of all hosts',
  async ({ h1, docker, args, remote }) => {
    // The program's very first query must already be diverted.
    for (let run = 0; run < 5; run++) {
      const options = service('shop', 'job', 'weave');
      const { stdout } = await docker.docker(
        'run',
        '--rm',
        ...options,
        IMAGE,
        'nslookup',
        '-type=a',
        'db.',
      );
      assert.deepEqual(stdout.match(/10\.36\.\d+\.\d+/g), [remote], stdout);
    }

    await docker.run('shop-db-1', ...service('shop', 'db', 'weave'));
    await docker.run(
      'blog-mail-1',
      ...service('blog', 'mail', 'weave'),
      '--net-alias=mail.internal',
    );
    await docker.run('shop-app-1', ...service('shop', 'app', 'weave'), '--link=printer:paper');
    await docker.run('helper', '--net=local', '--net-alias=helper.example');
    await docker.ok('network', 'connect', 'local', 'shop-app-1');
    const app = await docker.pidOf('shop-app-1');
    const localDb = await docker.addressOf('shop-db-1');
    const dbs = [localDb, remote].sort();
    const mail = [await docker.addressOf('blog-mail-1')];
    const helper = [await docker.addressOf('helper', 'local')];
    for (const transport of ['udp', 'tcp'] as const) {
      assert.deepEqual(await lookUp(app, 'DB', transport), dbs);
      assert.deepEqual(await lookUp(app, 'helper', transport), helper);
    }
    for (const name of ['mail', 'mail.internal', 'mail.weave', 'mail.blog.weave.local'])
      assert.deepEqual(await lookUp(app, name), mail, name);
    assert.deepEqual(await lookUp(app, 'db.weave'), dbs);

    // A container on a local network comes first.
    for (const name of ['printer', 'paper']) assert.deepEqual(await lookUp(app, name), [remote]);
    await docker.run('printer', '--net=local');
    assert.deepEqual(await lookUp(app, 'printer'), [await docker.addressOf('printer', 'local')]);

    for (const signal of ['SIGTERM', 'SIGKILL'] as const) {
      await h1.stopRouter(signal);
      assert.deepEqual(await lookUp(app, 'db'), [localDb], signal);
      assert.deepEqual(await lookUp(app, 'helper.example'), helper, signal);
      await h1.startRouter({ args });
      await waitFor('the replicas on both hosts', SOON_MS, async () => {
        return `${await lookUp(app, 'db', 'udp', 500)}` === `${dbs}`;
      });
    }

    // A container that leaves the overlay has only Docker's resolver again.
    await docker.ok('network', 'disconnect', 'weave', 'shop-app-1');
    assert.deepEqual(await lookUp(app, 'helper'), helper);
    assert.deepEqual((await lookUp(app, 'printer.weave.local', 'udp', 1000)) ?? [], []);
  },
);

resolverTest(
  "a container that floods its own listener does not starve another container's queries",
  async ({ h1, docker, remote }, t) => {
    for (const name of ['attacker', 'bystander']) await docker.run(name, '--net=weave');
    const netnsPath = `/proc/${await docker.pidOf('attacker')}/ns/net`;
    const bystander = await docker.pidOf('bystander');
    const listener = { address: DOCKER_RESOLVER.ip, port: DOCKER_RESOLVER.port };
    const external = encode({ questions: [{ type: 'A', name: 'slow.example' }] });
    const floods: Flood[] = [buildPointerQuery(), external].flatMap((query) => [
      { kind: 'datagrams', ...listener, payload: query },
      { kind: 'streams', ...listener, connections: 64, payload: pipelineDnsQuery(query) },
    ]);
    for (const flood of floods) {
      await assertWithstandsFlood(t, h1, { netnsPath, flood }, async () => {
        for (const transport of ['udp', 'tcp'] as const)
          assert.deepEqual(await lookUp(bystander, 'printer', transport), [remote]);
        assert.match((await h1.weave('status')).stdout, /Service: router/);
      });
    }
  },
);
