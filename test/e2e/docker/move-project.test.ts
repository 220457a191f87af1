/**
 * Moves running Compose projects with `weave compose`, pastes what it prints, and compares what the
 * containers see with what they saw on Docker's bridges.
 *
 * @tools docker iptables
 */
import assert from 'node:assert/strict';
import { e2e } from '../../support/e2e.ts';
import {
  bootDockerHosts,
  connectHosts,
  createProject,
  move,
  type ProjectShell,
  problemsOn,
  removeContainers,
  requireCompose,
  waitNoProblems,
} from '../../support/lab/compose-hosts.ts';
import type { WholeHost } from '../../support/lab/whole-host.ts';
import { waitFor } from '../../support/wait.ts';

const IDLE = 'image: busybox, stop_signal: SIGKILL';
const SMALL = `services: { db: { ${IDLE} } }`;
const SHOP = {
  'docker-compose.yml': `
services:
  web: { ${IDLE}, networks: [front] }
  app: { ${IDLE}, networks: [front, back], depends_on: [db] }
  db: { ${IDLE}, networks: { back: { aliases: [sql] } }, volumes: [/anonymous] }
  debug: { ${IDLE}, networks: [front, tools], profiles: [debug] }
  job: { ${IDLE}, networks: [back], profiles: [job] }
networks: { front: { driver: bridge }, back: { internal: true }, tools: {} }`,
  'docker-compose.override.yml': 'services: { db: { environment: [PASSWORD=$SECRET] } }',
  '.env': 'SECRET=hunter2',
};
const QUEUE = `
services:
  db: { ${IDLE}, healthcheck: { test: 'true', interval: 1s } }
  init: { ${IDLE}, command: 'true', depends_on: { db: { condition: service_healthy } } }
  cache: { ${IDLE} }
  worker:
    { ${IDLE}, depends_on: { init: { condition: service_completed_successfully }, cache: { condition: service_started } } }`;
const OBSTACLES = `
services:
  db: { ${IDLE}, networks: [default, second, lan, proxy, loopback, busy, six] }
  licensed: { ${IDLE}, networks: { mac: { mac_address: '02:00:00:00:00:01' } } }
  agent: { ${IDLE}, network_mode: host }
networks:
  second: {}
  mac: {}
  six: { enable_ipv6: true, ipam: { config: [{ subnet: 'fd00:6::/124' }] } }
  busy: { name: busy }
  lan: { driver: macvlan }
  proxy: { external: true }
  loopback: { driver_opts: { com.docker.network.bridge.host_binding_ipv4: 127.0.0.1 } }`;

const listMoved = async (shell: ProjectShell, project: string): Promise<string[]> =>
  (await shell(`docker network ls -f driver=weavemesh -f name=${project} --format '{{.Name}}'`))
    .trim()
    .split('\n');

const waitForProblem = (host: WholeHost) =>
  waitFor('a problem', 40_000, async () => (await problemsOn(host))[0]);

/** Returns which services run, which names each one reaches, and the database's data and settings. */
const observe = (shop: ProjectShell): Promise<string> =>
  shop(`docker ps -a --format '{{.Names}} {{eq .State "running"}}' | sort
    for from in web app db debug; do
      docker exec shop-$from-1 sh -c 'for to in web app db sql debug; do
        ping -c1 -W2 $to >/dev/null 2>&1 && echo $0 reaches $to & done; wait' $from &
    done | sort
    docker exec shop-db-1 sh -c 'cat /anonymous/data; echo $PASSWORD'`);

e2e('weave compose', [], async (lab, t) => {
  const compose = requireCompose(t);
  if (compose === null) return;
  const { machines: hosts } = await bootDockerHosts(lab, 2);
  const [host1, host2] = hosts as [WholeHost, WholeHost];
  for (const host of hosts) {
    await host.importBusyboxImages();
    await host.ok(
      `mkdir -p /root/.docker/cli-plugins; ln -sf ${compose} /root/.docker/cli-plugins/`,
    );
  }
  await connectHosts(hosts);
  // These services run on both hosts without a placement, which would have granted their names.
  await host1.ok('weave grant host2 app.shop db.crm db.erp');

  await t.test("Docker's gateway bridge does not take a project's fixed subnet", async () => {
    const mail = createProject(host2, 'mail', {
      'compose.yaml': `${SMALL}\nnetworks: { default: { ipam: { config: [{ subnet: 172.18.0.0/16 }] } } }`,
    });
    await mail('docker compose up -d');
    await move(mail);
    assert.deepEqual(await listMoved(mail, 'mail'), ['mail_default']);
    await mail('docker exec mail-db-1 ping -c1 -w10 192.0.2.1; docker compose down');
  });

  await t.test('leaves a .env alone that is shared, or is a directory', async () => {
    const git = createProject(host1, 'git', {
      'compose.yaml': SMALL,
      'own.yaml': SMALL,
    });
    await git('ln -s own.yaml compose.override.yaml');
    for (const script of [
      'echo A=1 >../shared; ln -s ../shared .env; weave compose --env-file .env',
      'rm .env; mkdir .env; weave compose',
    ])
      assert.match(await git(`${script} 2>&1`), /-f compose.weave.yaml up/);
    assert.equal((await git('cat ../shared')).trim(), 'A=1');
  });

  await t.test('a running project behaves as it did on bridges, and spans hosts', async () => {
    const shop = createProject(host1, 'shop', SHOP);
    await shop(`docker compose --profile '*' up -d; docker compose stop job
      docker exec shop-db-1 sh -c 'echo kept >/anonymous/data'`);
    const onBridges = await observe(shop);
    assert.match(onBridges, /app reaches sql.*kept\nhunter2/s);
    assert.doesNotMatch(onBridges, /web reaches db/);
    assert.doesNotMatch((await move(shop)) + (await shop('cat *.yml')), /hunter2/);
    await shop('docker compose up -d');
    assert.deepEqual(await listMoved(shop, 'shop'), ['shop_back', 'shop_front', 'shop_tools']);
    assert.equal(await observe(shop), onBridges);
    assert.match(await shop('weave compose --output=json'), /"changed":false/);
    await shop('docker start shop-job-1');

    const remote = createProject(host2, 'shop', SHOP);
    await remote('weave compose; docker compose run --no-deps -d app');
    await remote('docker compose run --no-deps -T app ping -c1 -w10 sql');
    await shop('docker network connect weave shop-web-1');
    await waitNoProblems(hosts);
  });

  await t.test('keeps the start order, the replicas, and a stopped dependency', async () => {
    const queue = createProject(host2, 'queue', { 'compose.yaml': QUEUE });
    await queue('docker compose up -d --scale worker=2; docker compose stop cache');
    await move(queue);
    const byStart = await queue(
      "docker inspect -f '{{.State.StartedAt}} {{.Name}} {{.State.Status}}' $(docker compose ps -aq) | sort",
    );
    assert.match(
      byStart,
      /cache-1 created\n.*db-1 running\n.*init-1 exited(\n.*worker-\d running){2}/,
    );
  });

  await t.test("a VPN server gets a warning, whose remedy keeps its clients' uplink", async () => {
    const vpn = createProject(host2, 'vpn', {
      'compose.yaml': `services: { wg: { ${IDLE}, cap_add: [NET_ADMIN], sysctls: [net.ipv4.ip_forward=1] } }`,
    });
    const device =
      /replace eth0 with (\S+)/.exec(await move(vpn))?.[1] ?? assert.fail('no warning');
    const inServer = `nsenter -n -t $(docker inspect -f '{{.State.Pid}}' vpn-wg-1)`;
    const pingAsClient = (out: string) => `${inServer} sh -c 'iptables -t nat -F POSTROUTING
      iptables -t nat -A POSTROUTING -s 10.8.0.0/24 -o ${out} -j MASQUERADE
      sysctl -w net.ipv4.conf.all.arp_announce=2; ip neigh flush all
      ip addr replace 10.8.0.2/32 dev lo; ping -c1 -w3 -I 10.8.0.2 192.0.2.1'`;
    await vpn(`if ${pingAsClient('eth0')}; then false; fi; ${pingAsClient(device)}`);
  });

  await t.test(
    'doctor reports a project that has fallen back to a bridge on one host',
    async () => {
      const files = { 'compose.yaml': SMALL };
      const [moved, lost] = [
        createProject(host1, 'crm', files),
        createProject(host2, 'crm', files),
      ];
      await move(moved);
      await lost('docker compose up -d');
      const { code, message } = await waitForProblem(host2);
      assert.equal(code, 'docker-network-conflict');
      assert.match(message, /crm_default is a local bridge/);
      await move(lost);
      await waitNoProblems(hosts);
    },
  );

  await t.test('the advice for a second database outlasts a restart of the project', async () => {
    const files = {
      'compose.yaml': `services: { db: { ${IDLE}, restart: always, volumes: [data:/data] } }
volumes: { data: {} }`,
    };
    const [kept, extra] = [createProject(host1, 'erp', files), createProject(host2, 'erp', files)];
    for (const project of [kept, extra]) await move(project);
    const advice = JSON.stringify(await waitForProblem(host2));
    await extra(/'(docker .*?)'/.exec(advice)?.[1] ?? assert.fail(advice));
    await extra('docker compose restart; docker volume inspect erp_data');
    assert.equal(await extra('docker compose ps -aq'), '');
    await waitNoProblems(hosts);
  });

  await t.test('the advice for an external network moves the projects that share it', async () => {
    const files = {
      'compose.yaml': `${SMALL}\nnetworks: { default: { name: edge, external: true } }`,
    };
    const [one, two] = [createProject(host2, 'one', files), createProject(host2, 'two', files)];
    await one('docker network create edge; docker compose up -d');
    const advice = await two('docker compose up -d; ! weave compose 2>&1');
    await two(/'(docker network .*?)'/.exec(advice)?.[1] ?? assert.fail(advice));
    for (const project of [one, two]) await move(project);
    assert.deepEqual(await listMoved(one, 'edge'), ['edge']);
    await one('docker exec one-db-1 ping -c1 -w10 two-db-1');
  });

  await t.test('doctor reports a lost alias, and its advice restores it', async () => {
    const blog = createProject(host1, 'blog', { 'compose.yaml': SMALL });
    await blog('docker compose up -d; weave compose; docker compose up -d; test ! -e .env');
    const problem = await waitFor('the fault', 20_000, async () =>
      (await problemsOn(host1)).find(({ code }) => code === 'compose-alias-lost'),
    );
    await blog(/'(docker compose .*?)'/.exec(JSON.stringify(problem))?.[1] ?? 'false');
    await blog('docker exec blog-db-1 ping -c1 db');
    await waitNoProblems([host1]);
  });

  await t.test("connecting a container to its project's other network loses no alias", async () => {
    const chat = createProject(host1, 'chat', {
      'compose.yaml': `services: { web: { ${IDLE} }, db: { ${IDLE}, networks: [back] } }
networks: { back: {} }`,
    });
    await move(chat);
    await chat('docker network connect --alias=api chat_back chat-web-1');
    await waitFor('the new alias', 20_000, () => chat('docker exec chat-db-1 ping -c1 api'));
    await waitNoProblems([host1]);
  });

  await t.test('requires the options with which the project was started', async () => {
    const wiki = createProject(host1, 'wiki', { 'compose.yaml': SMALL, 'my prod.yaml': SMALL });
    const options = "-p live -f compose.yaml -f 'my prod.yaml'";
    await wiki(`docker compose ${options} up -d`);
    for (const args of ['', '-p live'])
      assert.match(await wiki(`! weave compose ${args} 2>&1`), /as project live .*my prod/);
    assert.match(await move(wiki, options), /Always include it/);
    assert.deepEqual(await listMoved(wiki, 'live'), ['live_default']);
  });

  await t.test('does not drop IPv6 from a running network that may have IPv6 clients', async () => {
    const mail = createProject(host1, 'mail', {
      'compose.yaml': `
services: { smtp: { ${IDLE}, ports: ['2525:25'], networks: [default, dual] } }
networks:
  dual: { external: true }
  default: { enable_ipv6: true, ipam: { config: [{ subnet: 'fd00:1::/64' }] } }`,
    });
    await mail('docker network create --ipv6 --subnet fd00:2::/64 dual; docker compose create');
    await mail('sed -i /enable_ipv6/d compose.yaml');
    assert.match(
      await mail('! weave compose 2>&1'),
      /default stays.*IPv4 only.*\n.*dual stays.*--ipv6 dual/,
    );
    await mail('sed -i s/2525/0.0.0.0:2525/ compose.yaml');
    assert.match(await mail('weave compose'), /default will.*dual stays/s);
  });

  await t.test("explains what stays, and keeps earlier moves and the user's edits", async () => {
    const odd = createProject(host1, 'odd', { 'compose.yml': OBSTACLES });
    const listWritten = async () =>
      (await odd('cat compose.override.yml')).match(/(?<=")\w+(?=": \{ driver)/g);
    await odd('docker network create --label=com.docker.compose.project=odd busy');
    await odd('docker run -d --net=busy --name=guest busybox true');
    assert.match(await odd('! weave compose typo 2>&1'), /networks are busy, default/);
    await odd('weave compose second');
    assert.deepEqual(await listWritten(), ['second']);
    await odd("docker create -l 'com.docker.compose.service=\n;evil\trunning\tproxy' busybox");
    const output = await odd('weave compose');
    assert.doesNotMatch(output, /evil/);
    assert.match(output, /busy stays.*guest.*lan stays.*macvlan.*loopback stays.*host_binding/s);
    assert.match(
      output,
      /mac stays.*proxy stays.*external.*six stays.*fewer addresses.*agent.*host/s,
    );
    await odd('weave compose default');
    assert.deepEqual(await listWritten(), ['default', 'second']);
    assert.match(await odd('docker network disconnect busy guest; weave compose'), /busy will/);
    await odd(
      "echo '# mine' >>compose.override.yml; weave compose; grep mine compose.override.yml",
    );
  });
  await removeContainers(hosts);
});
