/**
 * Checks what a worker reaches on an admin with default settings, and that neither removing a rule
 * nor mistyping one opens anything.
 *
 *   host1  the admin: programs, a `-p` port, containers on `weave`, and a LAN with a resolver
 *   host2  a worker
 *   host3  another worker, and later a second admin
 *
 * @suite ci
 * @tools dig dnsmasq docker iptables socat
 * @safety
 */
import assert from 'node:assert/strict';
import { e2e } from '../../support/e2e.ts';
import {
  bootDockerHosts,
  connectHosts,
  inspect,
  removeContainers,
  waitNoProblems,
} from '../../support/lab/compose-hosts.ts';
import type { WholeHost } from '../../support/lab/whole-host.ts';
import { SAFETY_VIOLATION } from '../../support/safety.ts';
import {
  findAnsweringServer,
  listFilterClients,
  startFilter,
  stopFilter,
} from '../../support/traffic/dns-filter.ts';
import { secondsUnderLoad, waitFor, waitForProtection } from '../../support/wait.ts';

const SOON_MS = 20_000;
const run = (options: string): string =>
  `docker run -d --stop-signal KILL ${options} busybox nc -ll -p 80 -e cat`;
const background = (command: string): string => `${command} >/dev/null 2>&1 &`;
const SERVE = [
  background('socat TCP6-LISTEN:22,fork,reuseaddr PIPE'),
  background('socat UDP4-RECVFROM:514,fork PIPE'),
].join('\n');

/** Returns how an attempt ends. `prefix` is a command that enters a workload. */
async function attempt(host: WholeHost, target: string, prefix = '', seconds = 3): Promise<string> {
  const limit = secondsUnderLoad(seconds);
  const send = `(echo hello; sleep ${target.startsWith('UDP') ? 1 : 0})`;
  const client = `timeout ${limit} socat -t ${target.startsWith('UDP') ? 0.1 : limit} - ${target}`;
  const output = await host.ok(`${send} | ${prefix} ${client} 2>&1 || true`);
  if (output.includes('hello')) return 'open';
  return output.includes('Connection refused') ? 'refused' : 'silent';
}

const waitOpen = (host: WholeHost, target: string, prefix = '') =>
  waitFor(
    `${target} to open`,
    SOON_MS,
    async () => (await attempt(host, target, prefix)) === 'open',
  );

e2e(
  'an admin is closed to workers until it is opened',
  ['dig', 'dnsmasq', 'socat'],
  async (lab, t) => {
    const { machines: hosts } = await bootDockerHosts(lab, 3);
    const [home, server, cabin] = hosts as [WholeHost, WholeHost, WholeHost];
    await home.importBusyboxImages();
    await home.ok(`set -e; ip netns add nas; ip link add lan up type veth peer name eth0 netns nas
    ip addr add 192.168.1.2/24 dev lan; ip -n nas addr add 192.168.1.9/24 dev eth0
    ip -n nas link set eth0 up
    rm -f /etc/resolv.conf; echo nameserver 192.168.1.9 >/etc/resolv.conf
    ip netns exec nas dnsmasq -C /dev/null -R -h --host-record=nas.lan,192.168.1.9`);
    await connectHosts(hosts, []);
    await Promise.all([
      home.ok(`${SERVE}\n${run('-p 5432:80')}; ${run('--net weave --name db')}`),
      home.ok('ip netns add web; weave attach --name web web'),
      server.ok(`${SERVE}\nip netns add app; weave attach --name app app`),
      cabin.ok(SERVE),
    ]);
    const APP = 'ip netns exec app';
    const addressOf = async (host: WholeHost, pattern = /inet ([\d.]+)/) =>
      pattern.exec(await host.ok('ip addr show weave'))?.[1] ?? assert.fail();
    const [homeIp, serverIp] = [await addressOf(home), await addressOf(server)];
    const db = `TCP:${await inspect(home, 'db', '.NetworkSettings.Networks.weave.IPAddress')}:80`;
    const ssh = `TCP:${homeIp}:22`;
    const services = [
      ...[ssh, `TCP:${homeIp}:5432`, `UDP:${homeIp}:514`, db],
      `TCP:[${await addressOf(home, /inet6 (fd[^/]+)/)}]:22`,
    ];
    const attemptAll = (host: WholeHost, prefix = '') =>
      Promise.all(services.map((each) => attempt(host, each, prefix)));
    const all = (result: string): string[] => services.map(() => result);
    const assertAllRefused = async (): Promise<void> => {
      for (const prefix of ['', APP]) {
        await waitFor('immediate refusals', SOON_MS, async () => {
          const results = await attemptAll(server, prefix);
          assert.ok(!results.includes('open'), `${SAFETY_VIOLATION}: ${results}`);
          assert.deepEqual(results, all('refused'));
          return true;
        });
      }
    };
    const ask = (host: WholeHost, question: string, prefix = '') =>
      host.ok(`${prefix} dig +tries=2 @${homeIp} ${question} || true`);

    await t.test('refuses programs, published ports and containers immediately', async () => {
      await waitOpen(home, db, 'ip netns exec web');
      await assertAllRefused();
      await waitNoProblems(hosts);
    });

    await t.test('passes ping and replies, and leaves the workers open to each other', async () => {
      await server.ok(`ping -c1 -w5 ${homeIp}`);
      for (const host of [home, cabin]) {
        for (const target of [`TCP:${serverIp}:22`, `UDP:${serverIp}:514`])
          await waitOpen(host, target);
      }
    });

    await t.test("resolves overlay names for a worker, but not the LAN's", async () => {
      assert.match(await ask(home, 'nas.lan', 'ip netns exec web'), /192\.168\.1\.9/);
      await server.ok('weave dns-add --cname nas.lan -h lure.weave.local');
      await waitFor('the alias', SOON_MS, async () =>
        /lure/.test(await home.ok('weave status dns')),
      );
      for (const transport of ['', '+tcp']) {
        assert.match(await ask(server, `${transport} db.weave.local`), /ANSWER: 1/);
        for (const question of ['nas.lan', '-x 192.168.1.9', 'lure.weave.local'])
          assert.match(
            await ask(server, `${transport} ${question}`, APP),
            /REFUSED/,
            SAFETY_VIOLATION,
          );
      }
      await home.ok('weave route add default');
      assert.match(await ask(server, 'nas.lan'), /\tA\t192\.168\.1\.9/);
      assert.equal(await attempt(server, ssh), 'refused', SAFETY_VIOLATION);
      await home.ok('weave route remove default');
    });

    await t.test('another DNS server answers a worker only with a rule', async () => {
      const waitServer = (expected: string) =>
        waitFor(`an answer from the ${expected}`, SOON_MS, async () => {
          return (await findAnsweringServer(server, homeIp)) === expected;
        });
      await startFilter(home);
      await waitServer('none');
      await home.ok('weave allow host2 host1:53/udp');
      await waitServer('filter');
      assert.equal(await findAnsweringServer(server, homeIp, { prefix: APP }), 'router');
      for (const prefix of ['', 'ip netns exec web'])
        assert.equal(await findAnsweringServer(home, homeIp, { prefix }), 'router');
      assert.deepEqual(await listFilterClients(home), [serverIp], SAFETY_VIOLATION);
      await stopFilter(home);
      await home.ok('weave allow --remove host2 host1:53/udp; weave allow --remove nobody host1');
      await waitServer('router');
    });

    await t.test('shows the refusal with the command that opens it', async () => {
      const command = 'weave allow app db:80';
      const listing = await home.ok('weave allow');
      assert.match(listing, /^Admins that are closed to workers, with their workloads: host1$/m);
      assert.match(listing, new RegExp(`app -> db tcp/80 .*'${command}'`));
      for (const host of hosts) {
        const trace = await host.ok('! weave trace app db 80');
        assert.match(trace, new RegExp(`host1 is closed to workers.*\\n.*: ${command}$`, 'm'));
      }
      assert.match(await server.ok('weave trace host2 host1'), /closed to workers/);
      await home.ok(command);
      assert.equal(await attempt(server, db, APP), 'open');
      assert.equal(await attempt(server, ssh, APP), 'refused', SAFETY_VIOLATION);
      assert.notEqual(await attempt(server, db, '', 1), 'open', SAFETY_VIOLATION);
      await server.ok('weave trace app db 80');
      assert.doesNotMatch(await home.ok('weave allow'), /app -> db tcp\/80 .*closed to workers/);
    });

    await t.test('a rule stays in force while the router restarts', async () => {
      await home.ok(`kill -9 $(weave report -f '{{.WeaveNet.pid}}'); weave launch`);
      await waitFor('the database', SOON_MS, async () => {
        assert.notEqual(await attempt(server, ssh, '', 1), 'open', SAFETY_VIOLATION);
        const result = await attempt(server, db, APP);
        assert.notEqual(result, 'refused', SAFETY_VIOLATION);
        return result === 'open';
      });
    });

    await t.test('one command gives the flat network back, and keeps the rules', async () => {
      assert.match(await home.ok('weave allow any-worker any-admin'), /^Admins are now open/);
      assert.deepEqual(await attemptAll(server, APP), all('open'));
      assert.notEqual(await attempt(server, db, '', 1), 'open', SAFETY_VIOLATION);
      assert.match(await ask(server, 'nas.lan'), /\tA\t192\.168\.1\.9/);
      assert.match(await home.ok('weave allow --export'), /^any-worker any-admin$/m);
      await waitNoProblems([home]);
    });

    await t.test(
      "removing a target's last rule leaves it closed, even in a flat network",
      async () => {
        const assertClosed = async () => {
          assert.notEqual(await attempt(server, db, APP, 1), 'open', SAFETY_VIOLATION);
          assert.notEqual(
            await attempt(home, db, 'ip netns exec web', 1),
            'open',
            SAFETY_VIOLATION,
          );
        };
        const open = /'(weave allow .*)'/.exec(
          await home.ok('weave allow --remove app db:80'),
        )?.[1];
        await assertClosed();
        await home.ok(open ?? assert.fail());
        assert.equal(await attempt(server, db), 'open');
        await home.ok('weave allow app db:80; echo any-worker any-admin >/run/rules');
        assert.match(await home.ok('weave allow --file /run/rules'), /stay closed .*: db$/m);
        await assertClosed();
        await home.ok('weave allow --check --file /run/rules; weave allow --remove nobody db');
      },
    );

    await t.test('a name that nearly matches is refused with a suggestion', async () => {
      await home.ok(
        run(
          '--net weave --name shop-api-1 -l com.docker.compose.project=shop -l com.docker.compose.service=api -l com.docker.compose.container-number=1',
        ),
      );
      await waitFor('the service', SOON_MS, () => home.ok('weave status dns | grep api.shop'));
      for (const [rule, error] of [
        ['web dbb:80', /Did you mean db\?/],
        ['wbe db:80', /Did you mean web\?/],
        ['web bd:80', /Did you mean db\?/],
        ['anny db:80', /Did you mean any\?/],
        ['web api', /Did you mean api\.shop\?/],
        ['web apii', /Did you mean api\.shop\?/],
        ['web api.example.com:443', /incoming traffic only/],
        ['any-worker db', /valid only in/],
      ] as const) {
        assert.match(await home.ok(`! weave allow ${rule} 2>&1`), error);
      }
      assert.doesNotMatch(await home.ok('weave allow --export'), /web/);
      await home.ok('weave allow web dbb.weave.local');
    });

    await t.test(
      'closes again, but not to another admin or a worker with every grant',
      async () => {
        await home.ok('weave allow --remove any-worker any-admin');
        await assertAllRefused();
        const [token] = /weave-[\w-]{54,}/.exec(await home.ok('weave join-token --admin')) ?? [];
        await cabin.ok(`echo ${token} | weave join 192.0.2.1`);
        await waitOpen(cabin, ssh);
        const cabinSsh = `TCP:${await addressOf(cabin)}:22`;
        await waitForProtection('the new admin to close', SOON_MS, async () => {
          return (await attempt(server, cabinSsh)) === 'refused';
        });
        await home.ok("weave grant host2 '*'");
        assert.deepEqual(await attemptAll(server), all('open'));
      },
    );
    await removeContainers([home]);
  },
);
