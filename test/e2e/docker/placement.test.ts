/**
 * Places a Compose project once, on the admin, and then calls Compose in every way that its
 * documentation gives to choose files, projects and services. A client writes to the database
 * throughout. It runs with the oldest and the newest Compose that we support.
 *
 *   host1, the admin: db, with Redis      host2, a worker: app, which counts in db without a pause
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
  inspect,
  installCompose,
  move,
  type ProjectShell,
  problemsOn,
  removeContainers,
  requireCompose,
  waitNoProblems,
} from '../../support/lab/compose-hosts.ts';
import { programsOfImages } from '../../support/lab/stand-in-images.ts';
import type { WholeHost } from '../../support/lab/whole-host.ts';
import { waitFor } from '../../support/wait.ts';

const IDLE = 'image: busybox, stop_signal: SIGKILL';
const REDIS =
  'image: "redis:alpine", command: [redis-server, --appendonly, "yes"], volumes: [/data], restart: always';
const WRITE = `while :; do printf 'INCR n\\\\r\\\\nQUIT\\\\r\\\\n' | nc -w 2 db 6379 | grep : >>/log/replies; sleep 0.05; done`;
const SHOP = {
  'compose.yaml': `
services:
  app: { ${IDLE}, command: [sh, -c, "${WRITE}"], volumes: [/root/shop/log:/log] }
  db: { ${REDIS} }
`,
  'compose.override.yaml': 'services: { app: { environment: { A: b } } }',
  'extra.yaml': 'services: { app: {} }',
  'outer.yaml': 'include: [compose.yaml]',
  'derived.yaml': 'services: { db: { extends: { file: compose.yaml, service: db } } }',
  'bare.env': 'COMPOSE_FILE=compose.yaml',
};
/** These read the override, and run only the host's own services. */
const WITH_OVERRIDE = [
  'docker compose up -d',
  'cd log; docker compose up -d',
  'cd /; docker compose --project-directory /root/shop up -d',
  'docker compose -f compose.yaml -f compose.override.yaml -f extra.yaml up -d',
  'docker compose --profile "*" up -d',
  'COMPOSE_PROFILES=on-another-host docker compose up -d',
  'COMPOSE_DISABLE_ENV_FILE=1 docker compose up -d',
  'cd /; docker compose -p shop start',
];
/** An older Compose refuses these. A newer one keeps the network, and the router refuses db. */
const WITHOUT_OVERRIDE = [
  'docker compose -f compose.yaml up -d',
  'docker compose -f compose.yaml -f extra.yaml up -d db',
  'docker compose -f - up -d <compose.yaml',
  'docker compose -f outer.yaml up -d',
  'docker compose -f derived.yaml up -d',
  'docker compose -f compose.yaml create && docker compose -f compose.yaml start',
  'docker compose -f compose.yaml run --rm db sh -c :',
  'docker compose -f compose.yaml --compatibility up -d',
  'docker compose --env-file bare.env up -d',
  'COMPOSE_ENV_FILES=bare.env docker compose up -d',
  'COMPOSE_FILE=compose.yaml docker compose up -d',
  'COMPOSE_PATH_SEPARATOR=, COMPOSE_FILE=compose.yaml,extra.yaml docker compose up -d',
  'cd /; docker compose -f /root/shop/compose.yaml up -d',
  'mkdir -p ../copy; cp compose.yaml ../copy; cd ../copy; docker compose -p shop up -d',
  'cd ../copy; COMPOSE_PROJECT_NAME=shop docker compose up -d',
  'cd ../copy; echo "name: shop" >>compose.yaml; docker compose up -d',
];
/** These undo the override's settings, so the router refuses the container. */
const AGAINST_OVERRIDE = [
  'docker compose up -d --scale db=1 db',
  'docker compose run --rm db sh -c :',
];

for (const version of ['2.26.0', '5']) {
  e2e(`Compose ${version}`, programsOfImages(['redis:alpine']), async (lab, t) => {
    const compose = requireCompose(t, version);
    if (compose === null) return;
    const { machines: hosts } = await bootDockerHosts(lab, 2);
    const [host1, host2] = hosts as [WholeHost, WholeHost];
    for (const host of hosts) {
      await host.importBusyboxImages();
      await installCompose(host, compose, ['redis:alpine']);
    }
    await connectHosts(hosts, []);
    const [home, server] = [createProject(host1, 'shop', SHOP), createProject(host2, 'shop', SHOP)];
    /** Each step builds on the last, so a failure ends the test. */
    const step = async (title: string, body: () => Promise<void>): Promise<void> => {
      let hasPassed = false;
      await t.test(title, async () => {
        await body();
        hasPassed = true;
      });
      assert.ok(hasPassed, title);
    };
    const listRunning = async (host: WholeHost): Promise<string> =>
      (await host.ok("docker ps --format '{{.Names}}' | sort | xargs")).trim();
    const waitForProblem = (host: WholeHost, pattern: RegExp) =>
      waitFor(`${pattern}`, 20_000, async () =>
        (await problemsOn(host)).find(({ message }) => pattern.test(message)),
      );
    /** A second database would count from 1 again. */
    const assertOneDatabase = async (): Promise<void> => {
      const read = async () => (await server('cat log/replies')).match(/\d+/g)?.map(Number) ?? [];
      const before = await waitFor('a write', 20_000, async () => (await read()).length);
      await waitFor('more writes', 20_000, async () => (await read()).length > before + 5);
      const counts = await read();
      assert.deepEqual(
        counts.filter((count, at) => count <= (counts[at - 1] ?? 0)),
        [],
      );
      assert.equal(await listRunning(host2), 'shop-app-1');
    };

    await step('the admin places the project, and the worker applies that', async () => {
      await move(home, 'host1=db host2=app');
      await waitForProblem(
        host2,
        /has app placed on this host, but its copy there is set up for none/,
      );
      await waitForProblem(host1, /has app placed on host2, but its copy there is set up for none/);
      assert.match(await server('! weave compose host1= host2=app,db 2>&1'), /does not place db/);
      await move(server);
      assert.match(await host2.ok('weave status'), /Project: +shop: host1=db host2=app$/m);
      await assertOneDatabase();
      await waitNoProblems(hosts);
      assert.match(await server('weave compose --output=json'), /"changed":false.*"next":""/);
    });

    await step('no way of calling Compose starts a second database', async () => {
      for (const command of WITH_OVERRIDE) await server(command);
      for (const command of WITHOUT_OVERRIDE) {
        const output = await server(`if (${command}) 2>&1; then echo SUCCEEDED; fi`);
        assert.match(
          output,
          /(read its placement\. R|placed on host1; r)un 'weave compose'/,
          command,
        );
        assert.doesNotMatch(output, /SUCCEEDED/, command);
      }
      assert.match(await server('! docker compose -p other up -d 2>&1'), /other_default/);
      await server('docker ps -aq -f name=shop.db | xargs -r docker rm');
      for (const command of AGAINST_OVERRIDE)
        assert.match(
          await server(`! ${command} 2>&1`),
          /db of the project shop is placed on host1|replicas/,
          command,
        );
      await waitForProblem(host2, /is placed on host1, so shop.db.1 was kept from running here/);
      assert.doesNotMatch(await server('weave compose; docker compose up -d'), /its data/);
      await assertOneDatabase();
      await waitNoProblems(hosts);
    });

    await step('the protection outlasts down, a prune and a restart of the router', async () => {
      await server('docker compose -f compose.yaml down; weave launch --take-over');
      await server('docker system prune -f; ! docker compose -f compose.yaml up -d');
      await server('docker compose down; docker network prune -f; docker compose up -d');
      await assertOneDatabase();
    });

    await step('a new service is reported until it is placed', async () => {
      for (const shell of [home, server])
        await shell(`echo '  cache: { ${REDIS} }' >>compose.yaml`);
      await home('docker compose up -d');
      await waitForProblem(host1, /cache .* is not placed on any host, but shop-cache-1 runs here/);
      assert.match(await server('! weave compose 2>&1'), /no host runs cache/);
      const id = await host1.ok('docker ps -q -f name=db');
      await home('docker rm -f shop-cache-1');
      await move(home, 'host1=db,cache host2=app');
      assert.equal(await listRunning(host1), 'shop-cache-1 shop-db-1');
      assert.equal(await host1.ok('docker ps -q -f name=db'), id, 'db was not recreated');
      await server('weave compose; docker compose up -d');
      await assertOneDatabase();
      await waitNoProblems(hosts);
    });

    await step("a new service on Docker's own network is reported", async () => {
      const added = `  queue: { ${REDIS}, networks: [back] }\nnetworks: { back: {} }`;
      await server(`cp compose.yaml old; echo '${added}' >>compose.yaml; docker compose up -d`);
      await waitForProblem(host2, /queue .* is not placed on any host, but shop-queue-1 runs/);
      await waitForProblem(host2, /network shop_back .* is a local bridge/);
      await server('mv old compose.yaml; docker rm -f shop-queue-1; docker network rm shop_back');
      await assertOneDatabase();
      await waitNoProblems(hosts);
    });

    await step('a database arrives only after it has left', async () => {
      const left = await home('weave compose host1=cache host2=app,db');
      await waitForProblem(host2, /db of the project shop is placed on host2, but runs on host1/);
      assert.match(await server('! weave compose 2>&1'), /must wait.*db is still on host1/s);
      await home(/^ {2}(docker .*)/m.exec(left)?.[1] ?? assert.fail(left));
      assert.match(await home('! docker start shop-db-1 2>&1'), /is placed on host2/);
      await waitFor('the departure', 20_000, () => move(server));
      assert.equal(await listRunning(host2), 'shop-app-1 shop-db-1');
      const back = await home('! weave compose host1=db,cache host2=app 2>&1');
      assert.match(back, /the network has the new placement.*db is still on host2/s);
      await move(server);
      await waitFor('the departure', 20_000, () => move(home));
      await server(': >log/replies');
      await assertOneDatabase();
      await waitNoProblems(hosts);
    });

    await step('without its placement, the project moves back to one host', async () => {
      await home('weave compose --remove');
      await waitFor('the withdrawal', 20_000, () => server('weave compose --remove'));
      await server('docker compose down');
      await home(`sed -i '/^---$/,$d' compose.override.yaml; docker compose stop
        docker network rm shop_default; docker compose up -d --force-recreate`);
      assert.equal(await listRunning(host1), 'shop-app-1 shop-cache-1 shop-db-1');
      await waitNoProblems(hosts);
      await home('docker compose down');
    });

    await step(
      "a database on Docker's own network also arrives only after it has left",
      async () => {
        const files = { 'compose.yaml': `services: { db: { ${REDIS} } }` };
        const [here, there] = [
          createProject(host1, 'solo', files),
          createProject(host2, 'solo', files),
        ];
        await there('docker compose up -d');
        assert.match(await here('! weave compose host1=db host2= 2>&1'), /db is still on host2/);
        await waitForProblem(host1, /db of the project solo is placed on host1, but runs on host2/);
        await move(there);
        await waitFor('the departure', 20_000, () => move(here));
        await waitNoProblems(hosts);
      },
    );

    const policyOf = (host: WholeHost, name: string): Promise<string> =>
      inspect(host, name, '.HostConfig.RestartPolicy.Name');
    const waitForPolicy = (host: WholeHost, name: string, policy: string) =>
      waitFor(`the policy ${policy}`, 20_000, async () => (await policyOf(host, name)) === policy);
    const logging = (name: string): string =>
      `${IDLE}, restart: always, command: [sh, -c, "echo >>/log/${name}; exec sleep 900"], volumes: [./log:/log]`;
    const jobFiles = {
      'compose.yaml': `services:
        job: { ${logging('job')} }
        agent: { ${logging('agent')}, network_mode: host }`,
    };
    const [near, far] = [host1, host2].map((host) => createProject(host, 'jobs', jobFiles)) as [
      ProjectShell,
      ProjectShell,
    ];

    await step('a service on a bridge is refused before it can write', async () => {
      await move(near, 'host1=job,agent host2=');
      await waitFor('the placement', 20_000, () => far('weave compose | grep Wrote'));
      const output = await far('! docker compose -f compose.yaml up -d job 2>&1');
      assert.match(output, /did not read its placement|job of the project jobs is placed on host1/);
      assert.match(
        await far('! docker compose run --rm agent 2>&1'),
        /this-service-is-placed-on-another-host/,
      );
      await far('test ! -e log/job; test ! -e log/agent');
      await far(
        'docker compose --profile "*" up -d; docker ps -aq -f name=jobs | xargs -r docker rm',
      );
      await waitNoProblems(hosts);
    });

    await step(
      'another project with that name runs, even beside a service of its name',
      async () => {
        const own = `${IDLE}, restart: always, command: sleep 900`;
        // An older Compose refuses a network that the router holds, whichever project asks for it.
        const network = version === '5' ? '' : ', network_mode: none';
        const other = createProject(host2, 'other', {
          'compose.yaml': `{ name: jobs, services: { other: { ${own}${network} }, agent: { ${own}, network_mode: host } } }`,
        });
        await other('docker compose up -d');
        await waitForProblem(host2, /jobs-agent-1 is not from the files of the placed project/);
        for (const name of ['agent', 'other']) {
          assert.equal(await inspect(host2, `jobs-${name}-1`, '.State.Status'), 'running');
          assert.equal(await policyOf(host2, `jobs-${name}-1`), 'always');
        }
        await other('docker compose rm -sf');
      },
    );

    await step('a service that left cannot start, and returns with its policy', async () => {
      await move(near, 'host1= host2=job,agent');
      await near('! docker start jobs-job-1');
      await waitForPolicy(host1, 'jobs-agent-1', 'no');
      await waitFor('the departure', 20_000, () => move(far));
      assert.match(await far("docker network inspect -f '{{.Driver}}' jobs_default"), /bridge/);
      await near('weave compose host1=job,agent host2= || true');
      await waitForPolicy(host1, 'jobs-agent-1', 'always');
      await move(far);
      await waitFor('the departure', 20_000, () => move(near));
      assert.match(await listRunning(host1), /jobs-agent-1 jobs-job-1/);
      await waitNoProblems(hosts);
    });

    await step('a reset restores the policies, even without a router', async () => {
      await waitForPolicy(host2, 'jobs-agent-1', 'no');
      await host2.ok('weave stop; weave reset --force --yes');
      assert.equal(await policyOf(host2, 'jobs-agent-1'), 'always');
      await move(near, 'host1= host2=job,agent');
      await waitForPolicy(host1, 'jobs-agent-1', 'no');
      await host1.ok('weave reset --yes');
      assert.equal(await policyOf(host1, 'jobs-agent-1'), 'always');
    });
    await removeContainers(hosts);
  });
}

e2e('without a password, each host enforces the placement that it applied', [], async (lab, t) => {
  const compose = requireCompose(t);
  if (compose === null) return;
  const { machines: hosts } = await bootDockerHosts(lab, 2);
  const files = { 'compose.yaml': `services:\n  app: { ${IDLE} }\n  db: { ${IDLE} }\n` };
  for (const host of hosts) {
    await host.importBusyboxImages();
    await installCompose(host, compose, []);
    await host.ok('weave launch --password= --ipalloc-init consensus=1 192.0.2.1');
  }
  const [home, server] = hosts.map((host) => createProject(host, 'shop', files));
  assert.ok(home && server);
  for (const shell of [home, server])
    await waitFor('the other host', 20_000, () => move(shell, 'host1=db host2=app'));
  await server('docker compose exec app ping -c1 -w10 db; weave compose');
  assert.match(
    await server('! docker compose -f compose.yaml up -d 2>&1'),
    /did not read|placed on host1/,
  );
  await server(`echo '  new: { ${IDLE} }' >>compose.yaml; docker compose up -d`);
  await waitFor('the warning', 20_000, async () =>
    /not placed on any host.*on each host/.test(await server('weave status || true')),
  );
  await removeContainers(hosts);
});
