/**
 * Runs another DNS server on an admin, natively and in Docker, and checks who reaches it.
 * rules/closed-admin.test.ts has the basic case.
 *
 *   host1  the admin, with the filter and the workload `web`
 *   host2  a worker, with the workload `app`
 *   host3  a second admin
 *
 * @tools dig dnsmasq docker iptables
 * @safety
 */
import assert from 'node:assert/strict';
import { e2e } from '../../support/e2e.ts';
import {
  bootDockerHosts,
  connectHosts,
  removeContainers,
  waitNoProblems,
} from '../../support/lab/compose-hosts.ts';
import type { WholeHost } from '../../support/lab/whole-host.ts';
import { SAFETY_VIOLATION } from '../../support/safety.ts';
import {
  FILTERED,
  findAnsweringServer,
  forgetFilterClients,
  listFilterClients,
  startFilter,
  startFilterContainer,
  stopFilter,
} from '../../support/traffic/dns-filter.ts';
import { waitFor } from '../../support/wait.ts';

const SOON_MS = 20_000;
const WEB = 'ip netns exec web';
const APP = 'ip netns exec app';
/** A client that keeps its source port, and so its conntrack entry. */
const ONE_FLOW = '-b 0.0.0.0#5300';

async function readAddresses(host: WholeHost, device = 'weave', prefix = '') {
  const text = await host.ok(`${prefix} ip addr show ${device}`);
  return [/inet ([\d.]+)/, /inet6 (fd[^/]+)/].map(
    (pattern) => pattern.exec(text)?.[1] ?? assert.fail(text),
  ) as [string, string];
}

e2e('another DNS server shares the overlay address', ['dig', 'dnsmasq'], async (lab, t) => {
  const { machines: hosts } = await bootDockerHosts(lab, 3);
  const [home, server, cabin] = hosts as [WholeHost, WholeHost, WholeHost];
  await home.importBusyboxImages();
  await home.ok('rm -f /etc/resolv.conf; echo nameserver 127.0.0.1 >/etc/resolv.conf');
  await startFilter(home);
  await connectHosts([home, server], []);
  const [token] = /weave-[\w-]{54,}/.exec(await home.ok('weave join-token --admin')) ?? [];
  await cabin.ok(`echo ${token} | weave join 192.0.2.1`);
  await home.ok('ip netns add web; weave attach --name web web');
  await server.ok('ip netns add app; weave attach --name app app');
  const addresses = await readAddresses(home);
  const [homeIp] = addresses;
  const cabinAddresses = await readAddresses(cabin);

  const ask = (client: WholeHost, prefix = '', targets: readonly string[] = addresses) =>
    Promise.all(
      targets.flatMap((address) =>
        ['', '+tcp', ...(address === homeIp ? [ONE_FLOW] : [])].map((options) =>
          findAnsweringServer(client, address, { options, prefix }),
        ),
      ),
    );
  const waitServer = (expected: string, ...question: Parameters<typeof ask>) =>
    waitFor(`answers from the ${expected}`, SOON_MS, async () => {
      assert.deepEqual([...new Set(await ask(...question))], [expected]);
      return true;
    });
  const assertLocalNames = async (): Promise<void> => {
    for (const prefix of ['', WEB]) await waitServer('router', home, prefix);
  };
  /** Runs an action while the worker sends queries, none of which may reach the filter. */
  const withHostileWorker = async (action: () => Promise<unknown>): Promise<void> => {
    const query = String.raw`\0\1\1\0\0\1\0\0\0\0\0\0\1x\1y\0\0\1\0\1`;
    const send = `while :; do printf '${query}' >/dev/udp/${homeIp}/53; sleep .005; done`;
    const pid = await server.ok(`timeout 90 bash -c "${send}" >/dev/null 2>&1 & echo $!`);
    await action().finally(() => server.ok(`kill ${pid}`));
    const [serverIp] = await readAddresses(server);
    assert.ok(!(await listFilterClients(home)).includes(serverIp), SAFETY_VIOLATION);
  };

  await t.test('a server that started first answers other admins, but no worker', async () => {
    await withHostileWorker(() => waitServer('filter', cabin));
    assert.ok(!(await ask(server, APP)).includes('filter'), SAFETY_VIOLATION);
    const clients = await listFilterClients(home);
    for (const address of cabinAddresses) assert.ok(clients.includes(address), `${clients}`);
    await assertLocalNames();
    await waitNoProblems([home]);
  });

  await t.test('the router answers again after that server has stopped', async () => {
    await stopFilter(home);
    for (const client of [cabin, server]) await waitServer('router', client);
  });

  await t.test('a later server on the overlay address never hears from a worker', async () => {
    await withHostileWorker(async () => {
      await startFilter(home, `-z ${addresses.map((address) => `-a ${address}`).join(' ')}`);
      await waitServer('filter', cabin);
      for (const end of ['weave stop', `kill -9 $(weave report -f '{{.WeaveNet.pid}}')`]) {
        await home.ok(`${end}; weave launch`);
        await waitServer('filter', cabin);
      }
    });
    await assertLocalNames();
  });

  await t.test('that server can be the upstream resolver of the router', async () => {
    await home.ok(`echo nameserver ${homeIp} >/etc/resolv.conf`);
    for (const options of ['', '+tcp']) {
      await waitFor('the filtered name', SOON_MS, async () => {
        const output = await home.ok(`${WEB} dig +short ${options} @${homeIp} ${FILTERED.name}`);
        return output.trim() === FILTERED.address;
      });
    }
    await waitNoProblems([home]);
  });

  await t.test("it gets the host's own queries while the router is stopped", async () => {
    await home.ok('weave stop');
    await waitServer('filter', home);
    await home.ok('weave launch');
    await assertLocalNames();
  });

  await t.test('a rule admits a worker for its protocol, and only while it exists', async () => {
    await withHostileWorker(async () => {
      await home.ok('weave allow host2 host1:22');
      for (const client of [server, cabin]) await waitServer('router', client);
    });
    await home.ok('weave allow host2 host1:53/udp');
    await waitFor('the rule', SOON_MS, async () => {
      assert.deepEqual(await ask(server), ['filter', 'router', 'filter', 'filter', 'router']);
      return true;
    });
    await waitServer('router', server, APP);
    assert.match(await home.ok('! weave trace app host1 53/udp'), /no rule opens the other DNS/);
    await home.ok('weave allow --remove host2 host1:53/udp');
    assert.ok(!(await ask(server)).includes('filter'), SAFETY_VIOLATION);
    await waitServer('router', server);
    // The worker's queries so far were permitted.
    await forgetFilterClients(home);
    await home.ok('weave allow --remove host2 host1:22; weave allow --remove nobody host1');
    await waitServer('filter', cabin);
  });

  await t.test("an exit node's users get its router, whatever else has the port", async () => {
    const useExit = async (client: WholeHost): Promise<void> => {
      await client.ok('weave route use host1');
      await waitServer('router', client, '', ['192.168.77.1']);
      assert.match(await client.ok('weave doctor || true'), /exit node .*answers DNS queries/);
      await client.ok('weave route use none');
    };
    await withHostileWorker(async () => {
      await home.ok('weave route add default');
      await useExit(server);
    });
    await home.ok('weave allow any-worker any-admin');
    await waitServer('filter', server);
    await useExit(server);
    await home.ok('weave allow --remove any-worker any-admin; weave route remove default');
    await stopFilter(home);
  });

  await t.test("a container's published port sees each client's address", async () => {
    await home.ok('weave expose');
    await withHostileWorker(async () => {
      await startFilterContainer(home, '-p 53:53 -p 53:53/udp');
      await waitServer('filter', cabin, '', [homeIp]);
    });
    assert.ok((await listFilterClients(home)).includes(cabinAddresses[0]));
    await assertLocalNames();
    await home.ok('docker rm -f filter');
    await waitServer('router', cabin);
  });

  await t.test('a container that is also on the overlay answers there too', async () => {
    await startFilterContainer(home, '--net weave -p 53:53 -p 53:53/udp');
    await waitServer('filter', cabin, '', [homeIp]);
  });
  await removeContainers([home]);
});
