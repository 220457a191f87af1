/**
 * Spreads a Compose project over two hosts, and then types the commands that users are used to. It
 * does so with the oldest and the newest Compose that we support.
 *
 * @tools docker iptables redis
 * @safety
 */
import assert from 'node:assert/strict';
import { e2e } from '../../support/e2e.ts';
import {
  bootDockerHosts,
  connectHosts,
  createProject,
  installCompose,
  move,
  type ProjectShell,
  removeContainers,
  requireCompose,
  waitNoProblems,
} from '../../support/lab/compose-hosts.ts';
import { programsOfImages } from '../../support/lab/stand-in-images.ts';
import type { WholeHost } from '../../support/lab/whole-host.ts';
import { waitFor } from '../../support/wait.ts';

const IDLE = 'image: busybox, stop_signal: SIGKILL';
const BLOG = `
services:
  db:
    image: redis:alpine
    command: [redis-server, --appendonly, 'yes']
    restart: always
    volumes: [/data]
    profiles: [sql]
    networks: [default, private]
    healthcheck: { test: [CMD, sh, -c, ':'], interval: 1s }
  backup: { ${IDLE}, networks: [private], links: [db] }
  app: { ${IDLE}, deploy: { replicas: 2 }, depends_on: { db: { condition: service_healthy } } }
  tool: { ${IDLE}, profiles: [tool], depends_on: [db] }
networks: { private: { internal: true } }`;
const PLACEMENT = 'host1=db,backup host2=app,tool';
const FILES = `
services:
  app: { ${IDLE}, volumes: [html:/html] }
  web: { ${IDLE}, volumes: ['html:/html:ro'] }
volumes: { html: {} }`;

const listRunning = async (shell: ProjectShell, project: string): Promise<string[]> =>
  (await shell(`docker ps -f name=${project}- --format '{{.Names}}' | sort`)).match(/\w+-\d$/gm) ??
  [];

for (const version of ['2.26.0', '5']) {
  e2e(
    `Compose ${version} keeps a placement`,
    programsOfImages(['redis:alpine']),
    async (lab, t) => {
      const compose = requireCompose(t, version);
      if (compose === null) return;
      const { machines: hosts } = await bootDockerHosts(lab, 2);
      const [host1, host2] = hosts as [WholeHost, WholeHost];
      for (const host of hosts) {
        await host.importBusyboxImages();
        await installCompose(host, compose, ['redis:alpine']);
      }
      await connectHosts(hosts, []);
      const home = createProject(host1, 'blog', {
        'compose.yaml': BLOG,
        '.env': 'COMPOSE_PROFILES=sql',
      });
      const server = createProject(host2, 'blog', {
        'compose.yaml': BLOG,
        '.env': 'COMPOSE_PROFILES=sql',
      });
      /** Adds a post through the first `app` container of a host, and returns the number of posts. */
      const post = (shell: ProjectShell): Promise<number> =>
        waitFor('the database to answer', 20_000, async () => {
          const send = `printf 'INCR posts\\r\\nQUIT\\r\\n' | nc db 6379`;
          const reply = await shell(`docker compose exec -T app sh -c "${send}"`);
          return Number(/^:(\d+)/m.exec(reply)?.[1] ?? assert.fail(reply));
        });

      await t.test('only the network that spans hosts moves, and the data survives', async () => {
        await home('docker compose up -d');
        assert.equal(await post(home), 1);
        const output = await move(home, PLACEMENT);
        assert.match(output, /default will span.*private stays.*one host.*app stops here/s);
        assert.deepEqual(await listRunning(home, 'blog'), ['backup-1', 'db-1']);
        assert.match(await home("docker network inspect -f '{{.Driver}}' blog_private"), /^bridge/);
      });

      await t.test("a copy of another host's override starts nothing", async () => {
        await server(
          `cat >compose.override.yaml <<'E'\n${await home('cat compose.override.yaml')}E`,
        );
        assert.match(await server('! docker compose up -d 2>&1'), /run-weave-compose-on-this-host/);
        assert.deepEqual(await listRunning(server, 'blog'), []);
        assert.match(await server('! weave compose -p other 2>&1'), /places the project blog/);
        await server('weave compose; docker compose up -d');
        assert.deepEqual(await listRunning(server, 'blog'), ['app-1', 'app-2']);
        assert.equal(await post(server), 2);
      });

      await t.test('no usual command starts a second database', async () => {
        for (const command of [
          'up -d --wait --remove-orphans',
          'up -d app',
          'up -d db || true',
          'run --rm tool true',
          'logs',
          'restart',
          'down; docker compose up -d',
        ]) {
          await server(`docker compose ${command}`);
          assert.deepEqual(await listRunning(server, 'blog'), ['app-1', 'app-2'], command);
        }
        assert.doesNotMatch(await server('docker compose --dry-run pull 2>&1 || true'), /redis|db/);
        await home('docker compose up -d');
        assert.deepEqual(await listRunning(home, 'blog'), ['backup-1', 'db-1']);
        for (let count = 3; count <= 22; count++) assert.equal(await post(server), count);
        await waitNoProblems(hosts);
      });

      await t.test('a database that leaves and returns finds its anonymous volume', async () => {
        const moved = 'host1= host2=db,backup,app,tool';
        assert.match(await server(`! weave compose ${moved} 2>&1`), /does not place db,backup/);
        const output = await move(home, moved);
        assert.match(output, /db stops here, and its data stays here, in [\da-f]{64}/);
        await home('docker compose up -d --remove-orphans || true; docker volume prune -f');
        assert.deepEqual(await listRunning(home, 'blog'), []);
        assert.match(
          await home("docker inspect -f '{{.HostConfig.RestartPolicy}}' blog-db-1"),
          /no/,
        );
        await move(home, PLACEMENT);
        assert.equal(await post(server), 23);
      });

      await t.test('a placement that splits a volume is refused, unless forced', async () => {
        const files = createProject(host1, 'files', { 'compose.yaml': FILES });
        const refusal = await files('! weave compose host1=app host2=web 2>&1; ls');
        assert.match(refusal, /app, web belong on one host, because they share files_html/);
        assert.doesNotMatch(refusal, /override/);
        assert.match(
          await files('! weave compose host1= hots2=app,web 2>&1'),
          /hots2 is not a host/,
        );
        await move(files, '--force host1=app host2=web');
        assert.deepEqual(await listRunning(files, 'files'), ['app-1']);
      });

      await t.test('two projects that share a file keep their own placements', async () => {
        const sites = createProject(host1, 'sites', { 'site.yaml': FILES });
        await sites(`weave compose -f site.yaml -p wiki host1= host2=app,web
          weave compose -f site.yaml -p shop host1=app,web; weave compose -f site.yaml -p wiki`);
        const list = (name: string) =>
          sites(`docker compose -f site.yaml -f site.${name}.weave.yaml config --services | sort`);
        assert.deepEqual([(await list('wiki')).trim(), await list('shop')], ['', 'app\nweb\n']);
      });
      await removeContainers(hosts);
    },
  );
}
