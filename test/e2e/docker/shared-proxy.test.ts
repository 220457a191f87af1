/**
 * Runs examples/shared-proxy/ with the commands from its README, and then attacks the
 * databases from the proxy.
 *
 *   network          host1     host2        host3
 *   proxy            caddy     wiki's app   blog's app, and later a replica of wiki's app
 *   wiki_private               app, db      the replica
 *   blog_private                            app, db
 *
 * @safety
 * @tools caddy curl docker iptables python3 redis
 */
import assert from 'node:assert/strict';
import { join } from 'node:path';
import { e2e } from '../../support/e2e.ts';
import {
  bootDockerHosts,
  connectHosts,
  inspect,
  installCompose,
  move,
  printLogs,
  readGuideCommands,
  removeContainers,
  requireCompose,
  waitNoProblems,
} from '../../support/lab/compose-hosts.ts';
import { ContainerPort } from '../../support/lab/container-port.ts';
import { programsOfImages } from '../../support/lab/stand-in-images.ts';
import type { WholeHost } from '../../support/lab/whole-host.ts';
import { projectRoot } from '../../support/vectors.ts';
import { holdFor, underLoad, waitFor } from '../../support/wait.ts';

const EXAMPLES = join(projectRoot, 'examples');
const PROXY = 'proxy-caddy-1';
const PROXY_IMAGES = ['caddy:alpine'] as const;
const SITE_IMAGES = ['python:3-alpine', 'redis:alpine'] as const;
const SOON_MS = 20_000;
/** How long a probe may take to arrive. */
const FLIGHT_MS = 200;

const [DEPLOY = [], VISIT = []] = readGuideCommands('shared-proxy');

async function type(host: WholeHost, command: string): Promise<string> {
  const { code, output } = await host.type(`cd /root/examples/shared-proxy; ${command}`);
  assert.equal(code, 0, `${command}\n${output}`);
  return output;
}

/** Returns the IPv4 addresses that a name has in a container. */
async function resolve({ host, container }: ContainerPort, name: string): Promise<string[]> {
  const answer = await host.ok(`docker exec ${container} nslookup -type=a ${name} || true`);
  return [...answer.matchAll(/^Address: ([\d.]+)$/gm)].map(([, address = '']) => address);
}

async function connects({ host, container }: ContainerPort, target: string): Promise<boolean> {
  const connect = `docker exec ${container} nc -w 1 ${target} 6379 && echo open || true`;
  return (await host.ok(connect)).includes('open');
}

/**
 * Sends probes to a database in every way that a privileged container can, and checks that none
 * arrives. `app` is a port on the database's network, and `appOnProxy` is its container's other.
 */
async function assertClosed(
  attacker: ContainerPort,
  { db, app, appOnProxy }: Record<'db' | 'app' | 'appOnProxy', ContainerPort>,
): Promise<void> {
  const before = await db.probesReceived();
  const { device } = attacker;
  const attack = async (how: string, address = db.address): Promise<void> => {
    await attacker.probe(address);
    await holdFor(underLoad(FLIGHT_MS));
    const message = `${attacker.container} reached ${db.container} ${how}`;
    assert.equal(await db.probesReceived(), before, message);
  };
  assert.ok(!(await connects(attacker, db.address)));
  await attack('through its default route');
  await attacker.ok(`ip route replace ${db.address} dev ${device}`);
  await attack('with a route');
  await attacker.aimAt(appOnProxy, db.address);
  await attack('through the application');
  await attacker.ok(`ip neighbour replace ${db.address} lladdr ff:ff:ff:ff:ff:ff dev ${device}`);
  await attack('by broadcast');
  await attack('by IPv6 multicast', `ff02::1%${device}`);
  await attacker.aimAt(db);
  await attack('with a static neighbour entry');
  for (const forged of [db.address.replace(/\d+$/, '250'), app.address]) {
    await attacker.ok(`ip address add ${forged}/32 dev ${device}
      ip route replace ${db.address} dev ${device} src ${forged}`);
    await attack(`from the forged address ${forged}`);
  }
  for (const mac of ['02:00:00:00:00:01', app.mac]) {
    // Changing the MAC address flushes the neighbour table.
    await attacker.ok(`ip link set ${device} address ${mac}
      ip neighbour replace ${db.address} lladdr ${db.mac} dev ${device}`);
    await attack(`from the application's address and the MAC address ${mac}`);
  }
  await attacker.ok(`ip link set ${device} address ${attacker.mac}
    ip route del ${db.address}
    ip address del ${app.address}/32 dev ${device}
    ip address del ${db.address.replace(/\d+$/, '250')}/32 dev ${device}`);

  await app.probe(db.address);
  await waitFor("the application's probes", SOON_MS, async () => {
    return (await db.probesReceived()) === before + 3;
  });
}

e2e(
  'a shared proxy serves two projects, and reaches neither database',
  ['curl', ...programsOfImages([...PROXY_IMAGES, ...SITE_IMAGES])],
  async (lab, t) => {
    const compose = requireCompose(t);
    if (compose === null) return;
    const { machines: hosts } = await bootDockerHosts(lab, 3);
    const [host1, host2, host3] = hosts as [WholeHost, WholeHost, WholeHost];
    const findSite = async (name: string, host: WholeHost) => ({
      name,
      hostname: await inspect(host, `${name}-app-1`, '.Config.Hostname'),
      db: await ContainerPort.find(host, `${name}-db-1`, `${name}_private`),
      app: await ContainerPort.find(host, `${name}-app-1`, `${name}_private`),
      appOnProxy: await ContainerPort.find(host, `${name}-app-1`, 'proxy'),
    });

    try {
      await Promise.all(
        hosts.map((host) =>
          installCompose(host, compose, host === host1 ? PROXY_IMAGES : SITE_IMAGES),
        ),
      );
      // `weave compose` writes into the project, and the hosts share the checkout.
      await Promise.all(hosts.map((host) => host.ok(`cp -r ${EXAMPLES} /root`)));
      await connectHosts(hosts, []);
      for (const { index, command } of DEPLOY) await type(hosts[index] as WholeHost, command);
      const proxy = await ContainerPort.find(host1, PROXY, 'proxy');
      const [wiki, blog] = await Promise.all([findSite('wiki', host2), findSite('blog', host3)]);
      const sites = [wiki, blog];
      const waitServed = async (): Promise<void> => {
        for (const { name } of sites) {
          const health = `curl -sSf -m 5 http://${name}.localhost/health`;
          await waitFor(`${name} to be served`, SOON_MS, () => host1.ok(health));
        }
      };
      await waitServed();

      await t.test('each site is served by its own application and database', async () => {
        assert.equal(VISIT.length, sites.length);
        for (const visit of [1, 2, 3]) {
          for (const [at, { index, command }] of VISIT.entries()) {
            const page = await type(hosts[index] as WholeHost, command);
            assert.equal(page, `visit ${visit}, served by ${sites[at]?.hostname}`);
          }
        }
        for (const { app, db } of sites) assert.deepEqual(await resolve(app, 'db'), [db.address]);
        await waitNoProblems(hosts);
      });

      await t.test("a replica next to the other project's database uses its own", async () => {
        await host1.ok('curl -sSf http://wiki.localhost');
        await type(host1, 'weave compose -f site.yaml -p wiki host1= host2=db,app host3=app');
        await waitFor('the placement', SOON_MS, () => host3.ok('weave status | grep Project:'));
        await move((script) => type(host3, script), '-f site.yaml -p wiki');
        const get = 'docker exec wiki-app-1 wget -q -O - http://127.0.0.1:8000/health';
        assert.match(await waitFor('the replica', SOON_MS, () => host3.ok(get)), /^visit 4,/);
      });

      await t.test('the proxy resolves no name of a database', async () => {
        assert.deepEqual(await resolve(proxy, 'blog'), [blog.appOnProxy.address]);
        // Unknown names take seconds, because the hosts' DNS server is unreachable.
        const lookups = sites
          .flatMap(({ name }) => ['db', `${name}-db-1`, `db.${name}_private`])
          .map(async (name) => assert.deepEqual(await resolve(proxy, name), [], name));
        await Promise.all(lookups);
        for (const { name } of sites) assert.ok(!(await connects(proxy, `db.${name}.weave.local`)));
      });

      for (const site of sites) {
        await site.db.countProbes();
        await t.test(`a privileged proxy cannot reach ${site.name}'s database`, async () => {
          await waitFor('the application to connect', SOON_MS, () =>
            connects(site.app, site.db.address),
          );
          await assertClosed(proxy, site);
        });
      }
      await t.test(
        'a privileged application cannot reach another database on its host',
        async () => {
          await assertClosed(await ContainerPort.find(host3, 'wiki-app-1', 'wiki_private'), blog);
        },
      );
      await t.test('a host reaches a database only by its address on weave', async () => {
        const trace = 'weave trace host1 db.blog 6379';
        assert.match(await host1.ok(`! ${trace}`), /Docker networks are closed/);
        await host3.ok('docker network connect weave blog-db-1');
        const { address } = await ContainerPort.find(host3, 'blog-db-1', 'weave');
        await waitFor('the name to have only that address', SOON_MS, async () => {
          return (await host1.ok('weave dns-lookup db.blog.weave.local')).trim() === address;
        });
        await waitFor('the trace to succeed', SOON_MS, () => host1.ok(trace));
      });
      await t.test('weave doctor confirms a rule on a closed network', async () => {
        await host1.ok('weave allow app.wiki db.wiki:6379');
        await waitFor('the probe to be dropped', SOON_MS, async () => {
          return (await host2.ok('weave doctor')).includes('correctly drops');
        });
      });
      await waitServed();

      await t.test(
        "the database's host applies the placement too, and keeps its data",
        async () => {
          await move((script) => type(host2, script), '-f site.yaml -p wiki');
          const get = 'docker exec wiki-app-1 wget -q -O - http://127.0.0.1:8000/health';
          assert.match(await waitFor('the replica', SOON_MS, () => host3.ok(get)), /^visit 4,/);
        },
      );
    } catch (error) {
      printLogs(t, hosts);
      throw error;
    }
    await removeContainers(hosts);
  },
);
