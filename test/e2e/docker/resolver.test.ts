/**
 * Tests DNS inside containers, which have no DNS options. The containers carry Compose's labels.
 *
 *   containers ── dockerd ── [h1] router ══ [h2] router ── remote
 *
 * @suite ci
 * @tools docker iptables
 */
import assert from 'node:assert/strict';
import type { TestContext } from 'node:test';
import { decode, encode, RECURSION_DESIRED } from 'dns-packet';
import { type DnsTransport, queryUpstream } from '../../../dns/io/query-upstream.js';
import { DnsDiversion, DOCKER_RESOLVER } from '../../../features/docker/resolver/dns-diversion.js';
import { parseIp } from '../../../lib/core/ip.js';
import { openInetSocket } from '../../../lib/sys/inet-socket.js';
import { withNetns } from '../../../lib/sys/netns.js';
import { e2e, PASSWORD } from '../../support/e2e.js';
import { DockerHost, IMAGE } from '../../support/lab/docker.js';
import type { Host } from '../../support/lab/host.js';
import { switchedHosts } from '../../support/lab/topologies.js';
import { Workload } from '../../support/lab/workload.js';
import {
  assertWithstandsFlood,
  buildPointerQuery,
  type Flood,
  pipelineDnsQuery,
} from '../../support/traffic/floods.js';
import { underLoad, waitFor } from '../../support/wait.js';

const RANGE = ['--ipalloc-range', '10.36.0.0/16', '--resolv-conf='];
const SOON_MS = 20_000;
const PROJECT_LABEL = '--label=com.docker.compose.project=';

/** Returns the options with which Compose would start a service. */
const service = (project: string, name: string, network: string): string[] => [
  `--net=${network}`,
  `--net-alias=${name}`,
  `${PROJECT_LABEL}${project}`,
  `--label=com.docker.compose.service=${name}`,
  '--label=com.docker.compose.oneoff=False',
];

/** Sends a query from a container, and returns the sorted addresses, or null without a response. */
async function lookUp(
  pid: string,
  name: string,
  transport: DnsTransport = 'udp',
  timeoutMs = underLoad(8000),
): Promise<string[] | null> {
  const local = { ip: parseIp('127.0.0.1'), port: 0 };
  const socketFd = withNetns(`/proc/${pid}/ns/net`, () =>
    openInetSocket(transport, local, transport === 'tcp' ? DOCKER_RESOLVER : undefined),
  );
  const query = encode({ id: 7, flags: RECURSION_DESIRED, questions: [{ type: 'A', name }] });
  const { ip: address, port } = DOCKER_RESOLVER;
  const { signal } = new AbortController();
  const options = { address, port, transport, timeoutMs, signal, socketFd };
  const response = await queryUpstream(query, options).catch(() => null);
  if (response === null) return null;
  return (decode(response).answers ?? []).map((record) => `${Object(record).data}`).sort();
}

interface Rig {
  readonly h1: Host;
  readonly docker: DockerHost;
  readonly args: readonly string[];
  /** The address of a workload on h2 that is named `db`, `cache` and `printer`. */
  readonly remote: string;
}

function resolverTest(name: string, body: (rig: Rig, t: TestContext) => Promise<void>): void {
  e2e(name, ['nsenter', 'tar', 'unshare'], async (lab, t: TestContext) => {
    const [h1, h2] = switchedHosts(lab, 2).hosts as [Host, Host];
    await DockerHost.with(t, h1, async (docker) => {
      const args = [...RANGE, ...docker.routerArgs, h2.address];
      await h2.startRouter({ args: RANGE });
      await h1.startRouter({ args });
      await h1.waitEstablished(h2);
      const { address: remote } = await Workload.join(h2, 'remote');
      for (const label of ['db', 'cache', 'printer'])
        await h2.weaveOk('dns-add', remote, '-h', `${label}.weave.local`);
      await waitFor('the Docker network weave', SOON_MS, async () => {
        return (await docker.docker('network', 'inspect', 'weave')).code === 0;
      });
      await docker.ok('network', 'create', '--subnet=172.30.0.0/24', '--internal', 'local');
      await body({ h1, docker, args, remote }, t);
    });
  });
}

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
    const netns = { path: `/proc/${shell}/ns/net`, inode: 0, close: () => {} };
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
