/**
 * Runs examples/compose/ with the commands from its README, and disrupts it while
 * clients keep sending requests. The number of failed requests in each step is reported, but not
 * asserted.
 *
 *              host1            host2      host3
 *   shop       web, app         app, db    app       the example, with its rules
 *              static nginx                          resolves `app` only when it starts
 *   blog       web, app, db                app       the same files without rules
 *
 * @tools docker iptables nginx python3 redis
 */
import assert from 'node:assert/strict';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { e2e } from '../../support/e2e.ts';
import {
  bootDockerHosts,
  inspect,
  installCompose,
  powerOn,
  printLogs,
  readGuideCommands,
  removeContainers,
  requireCompose,
  waitNoProblems,
} from '../../support/lab/compose-hosts.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { programsOfImages } from '../../support/lab/stand-in-images.ts';
import type { WholeHost } from '../../support/lab/whole-host.ts';
import { SAFETY_VIOLATION } from '../../support/safety.ts';
import type { HttpOutcome } from '../../support/traffic/http-agent.ts';
import { projectRoot } from '../../support/vectors.ts';
import { waitFor } from '../../support/wait.ts';

const EXAMPLE = join(projectRoot, 'examples/compose');
const AGENT = fileURLToPath(new URL('../../support/traffic/http-agent.ts', import.meta.url));
const IMAGES = ['nginx:alpine', 'python:3-alpine', 'redis:alpine'] as const;
const SOON_MS = 20_000;
/** The number of consecutive good responses that count as recovery. */
const STREAK = 20;
/** blog's visit counter starts here, so that every response shows which database it came from. */
const BLOG_FIRST_VISIT = 1_000_000;
const STATIC_NGINX_CONFIG = 'server { listen 80; location / { proxy_pass http://app:8000; } }';

type Project = 'shop' | 'blog';

/** Converts a command for a clone to that for the test hosts, which have `weave` installed. */
const asInstalled = (command: string): string =>
  command
    .replace(/^npm start$/, 'weave launch')
    .replace(/npm start --|\.\/weave/, 'weave')
    .replace('examples/compose/', '');

/** The commands in the guide's three blocks: the network, the first deployment, a redeployment. */
const [CONNECT = [], DEPLOY = [], REDEPLOY = []] = readGuideCommands('compose').map((block) =>
  block.map(({ index, command }) => ({ index, command: asInstalled(command) })),
);

/** A client outside the overlay that keeps requesting a port that host1 publishes. */
class Client {
  readonly name: string;
  readonly project: Project;
  readonly #logPath: string;

  constructor(lab: Lab, netns: string, name: string, project: Project, port: number) {
    this.name = name;
    this.project = project;
    const argv = [process.execPath, AGENT, `http://192.0.2.1:${port}/`];
    this.#logPath = lab.start(netns, argv, { label: `client-${port}` }).logPath;
  }

  /** Returns the finished requests that were sent in the given period, in the order of sending. */
  outcomes(fromMs = 0, untilMs = Number.POSITIVE_INFINITY) {
    const lines = readFileSync(this.#logPath, 'utf8').split('\n').slice(0, -1);
    return lines
      .map((line) => JSON.parse(line) as HttpOutcome)
      .filter(({ sentMs }) => sentMs >= fromMs && sentMs < untilMs)
      .sort((a, b) => a.sentMs - b.sentMs)
      .map((outcome) => ({
        ...outcome,
        replica: /served by (\w+)/.exec(outcome.body)?.[1],
        visit: Number(/^visit (\d+)/.exec(outcome.body)?.[1]),
      }));
  }

  /** Waits for a streak of new requests that all succeed, served by exactly these replicas. */
  async waitServedBy(replicas: readonly string[]): Promise<void> {
    const fromMs = Date.now();
    await waitFor(`${this.name} to be served by ${replicas}`, SOON_MS, () => {
      const streak = this.outcomes(fromMs).slice(-STREAK);
      const seen = streak.map(({ status, replica, body }) => (status === 200 ? replica : body));
      assert.deepEqual(new Set(seen), new Set(replicas));
      return streak.length === STREAK;
    });
  }
}

/** Runs a command in the host's copy of the example and returns its output. Throws if it fails. */
async function type(host: WholeHost, command: string): Promise<string> {
  const { code, output } = await host.type(`cd /root/compose; ${command}`);
  assert.equal(code, 0, `${command}\n${output}`);
  return output;
}

const addressOf = (host: WholeHost, project: Project, service: string): Promise<string> =>
  inspect(
    host,
    `${project}-${service}-1`,
    `.NetworkSettings.Networks.${project}_default.IPAddress`,
  );

/** Waits until `weave ps` lists shop's replicas once each, with these states in host order. */
async function waitReplicaStates(host: WholeHost, states: readonly string[]): Promise<void> {
  await waitFor(`weave ps to show ${states}`, SOON_MS, async () => {
    const rows = (await type(host, 'weave ps')).matchAll(
      /^shop-app-1 +shop +(\S+) +(\S+) +\S+ +app\.shop\.weave\.local +shop_default$/gm,
    );
    assert.deepEqual(
      [...rows].map(([, name, state]) => `${name} ${state}`).sort(),
      states.map((state, index) => `host${index + 1} ${state}`),
    );
    return true;
  });
}

e2e(
  'the Compose example keeps serving, and never from another project',
  programsOfImages(IMAGES),
  async (lab, t) => {
    const compose = requireCompose(t);
    if (compose === null) return;
    const { machines: hosts, switchNetns: clientNetns } = await bootDockerHosts(lab, 3);
    lab.ip(clientNetns, ['addr add 192.0.2.100/24 dev br0']);
    await Promise.all(hosts.map((host) => installCompose(host, compose, IMAGES)));
    await Promise.all(hosts.map((host) => host.ok(`cp -r ${EXAMPLE} /root`)));
    const [host1, host2, host3] = hosts as [WholeHost, WholeHost, WholeHost];

    /** The project of every replica that has ever run, by hostname. */
    const projectOf = new Map<string, Project>();
    const replicasOn = async (project: Project, ...where: WholeHost[]): Promise<string[]> => {
      const names = await Promise.all(
        where.map((host) => inspect(host, `${project}-app-1`, '.Config.Hostname')),
      );
      for (const name of names) projectOf.set(name, project);
      return names;
    };
    const clients: Client[] = [];
    const addClient = (name: string, project: Project, port: number): Client => {
      clients.push(new Client(lab, clientNetns, name, project, port));
      return clients.at(-1) as Client;
    };
    const steps: { title: string; fromMs: number; untilMs: number }[] = [];
    const step = async (title: string, body: () => Promise<void>): Promise<void> => {
      const fromMs = Date.now();
      await body().finally(() => steps.push({ title, fromMs, untilMs: Date.now() }));
    };
    /** Waits until every client is served by all replicas of its project. */
    const waitRecovered = async (): Promise<void> => {
      const waits = clients.map(async (client) => {
        const where = client.project === 'shop' ? hosts : [host1, host3];
        await client.waitServedBy(await replicasOn(client.project, ...where));
      });
      await Promise.all(waits);
    };
    const shopAddresses = (): Promise<string[]> =>
      Promise.all([
        addressOf(host2, 'shop', 'db'),
        ...hosts.map((host) => addressOf(host, 'shop', 'app')),
      ]);
    /** Checks the rules by address, from containers on the target's host and on other hosts. */
    const assertRulesEnforced = async (): Promise<void> => {
      const [db, app1, app2] = await shopAddresses();
      const cases = [
        [host3, 'shop-app-1', `${db} 6379`, 'open'],
        [host1, 'shop-web-1', `${app2} 8000`, 'open'],
        [host1, 'shop-web-1', `${db} 6379`, 'closed'],
        [host3, 'blog-app-1', `${db} 6379`, 'closed'],
        [host1, 'blog-web-1', `${app1} 8000`, 'closed'],
        [host1, 'blog-web-1', `${app2} 8000`, 'closed'],
      ] as const;
      const checks = cases.map(async ([host, from, to, expected]) => {
        const connect = `nc -w ${expected === 'open' ? 20 : 1} ${to} && echo open || echo closed`;
        const result = await host.ok(`docker exec ${from} sh -c '${connect}'`);
        const finding = expected === 'closed' ? SAFETY_VIOLATION : 'no connection';
        assert.equal(result.trim(), expected, `${finding}: ${from} to ${to}`);
      });
      await Promise.all(checks);
    };

    try {
      await step('first deployment', async () => {
        let token = '';
        for (const { index, command } of [...CONNECT, ...DEPLOY]) {
          const output = await type(hosts[index] as WholeHost, command.replace('TOKEN', token));
          token = /echo (weave-\S+) \| weave join/.exec(output)?.[1] ?? token;
        }
      });
      const shop = addClient('shop', 'shop', 8080);
      await step('first requests', waitRecovered);
      const addresses = await shopAddresses();
      // DNS leaves out a starting replica as soon as another is healthy.
      await waitReplicaStates(host1, ['healthy', 'healthy', 'healthy']);
      writeFileSync(host1.pathOf('/root/static.conf'), STATIC_NGINX_CONFIG);
      await host1.ok(`docker run -d --net shop_default -h web.shop.weave.local -p 8081:80 \
      -v /root/static.conf:/etc/nginx/conf.d/default.conf nginx:alpine`);
      addClient('static nginx', 'shop', 8081);
      await waitRecovered();

      await step('second project', async () => {
        const inCopy = 'cp -r . ../blog; cd ../blog; rm compose.override.yaml';
        for (const host of [host1, host3])
          await type(host, `${inCopy}; weave compose -p blog host1=web,app,db host3=app`);
        const up = 'cd ../blog; PORT=8082 docker compose -p blog up -d';
        await type(host1, `${up} db`);
        await waitFor("blog's database", SOON_MS, async () => {
          const set = `printf 'SET visits ${BLOG_FIRST_VISIT}\\r\\nQUIT\\r\\n'`;
          return (await host1.ok(`${set} | docker exec -i blog-db-1 nc 127.0.0.1 6379`)).includes(
            '+OK',
          );
        });
        await Promise.all([type(host1, `${up} --wait app web`), type(host3, `${up} --wait app`)]);
        addClient('blog', 'blog', 8082);
        await waitRecovered();
        await Promise.all([assertRulesEnforced(), waitNoProblems(hosts)]);
        await waitFor('the denied flow, named by its services', SOON_MS, async () =>
          (await host2.ok('weave allow')).includes('web.shop -> db.shop tcp/6379'),
        );
      });

      await step('ten redeployments', async () => {
        for (let round = 0; round < 10; round += 1) {
          const host = hosts[round % hosts.length] as WholeHost;
          const before = await replicasOn('shop', host);
          for (const { command } of REDEPLOY) await type(host, command);
          assert.notDeepEqual(await replicasOn('shop', host), before);
        }
        assert.deepEqual(await shopAddresses(), addresses);
        await waitRecovered();
      });

      await step('unhealthy replica', async () => {
        // The replica loses its database, and answers every request with status 503.
        const fromMs = Date.now();
        await host3.ok(`docker exec shop-app-1 sh -c 'echo 127.0.0.1 db >/etc/hosts'`);
        await waitFor('an error from the replica', SOON_MS, () =>
          shop.outcomes(fromMs).some(({ status }) => status === 503),
        );
        await shop.waitServedBy(await replicasOn('shop', host1, host2));
        await waitReplicaStates(host1, ['healthy', 'healthy', 'unhealthy']);
        await host3.ok(`docker exec shop-app-1 sh -c ': >/etc/hosts'`);
        await waitRecovered();
      });

      await step("reboot of the database's host", async () => {
        await host2.cutPower();
        await powerOn(host2);
        await waitRecovered();
        assert.deepEqual(await shopAddresses(), addresses);
        await assertRulesEnforced();
      });

      await step('dead host', async () => {
        await host3.cutPower();
        await shop.waitServedBy(await replicasOn('shop', host1, host2));
        await waitReplicaStates(host1, ['healthy', 'healthy', 'unreachable']);
        await waitFor('weave doctor to name the dead host', SOON_MS, async () => {
          assert.match(await host1.ok('! weave doctor'), /^FAULT +to host3: unreachable/m);
          return true;
        });
        await waitFor("the dead host's replica to leave DNS", SOON_MS, async () => {
          const answer = await host1.ok('docker exec shop-web-1 nslookup -type=a app');
          assert.deepEqual(answer.match(/\b10\.[\d.]+/g)?.sort(), addresses.slice(1, 3).sort());
          return true;
        });
      });

      await step('return of the dead host', async () => {
        await powerOn(host3);
        await waitRecovered();
        assert.deepEqual(await shopAddresses(), addresses);
      });

      await step('upgrade of all routers', async () => {
        for (const host of hosts) await type(host, 'weave launch --take-over');
        await waitRecovered();
        await Promise.all([assertRulesEnforced(), waitNoProblems(hosts)]);
      });

      for (const client of clients) {
        const strays = client.outcomes().filter(({ replica, visit }) => {
          if (replica !== undefined && projectOf.get(replica) !== client.project) return true;
          return client.project === 'shop' ? visit >= BLOG_FIRST_VISIT : visit < BLOG_FIRST_VISIT;
        });
        assert.deepEqual(strays, [], `${client.name} reached the other project`);
      }
    } catch (error) {
      printLogs(t, hosts);
      throw error;
    } finally {
      for (const { title, fromMs, untilMs } of steps) {
        const counts = clients.flatMap((client) => {
          const all = client.outcomes(fromMs, untilMs);
          const failed = all.filter(({ status }) => status !== 200);
          return all.length === 0 ? [] : `${client.name} ${failed.length} of ${all.length}`;
        });
        const seconds = Math.round((untilMs - fromMs) / 1000);
        t.diagnostic(
          `${title} (${seconds} s), failed requests: ${counts.join(', ') || 'none sent'}`,
        );
      }
    }
    await removeContainers(hosts);
  },
);
