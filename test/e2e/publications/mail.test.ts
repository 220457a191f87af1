/**
 * Publishes real Postfix from a Compose project with `enable_ipv6`, and lets fail2ban guard it.
 *
 *   clients, with IPv6 ──┬── cloud NAT ─────────── host1, the server, with IPv6
 *                        └── carrier-grade NAT ─── host2, the home, without IPv6
 *
 * @safety
 * @tools docker fail2ban iptables postfix socat
 */
import assert from 'node:assert/strict';
import { readFileSync, writeFileSync } from 'node:fs';
import { FAMILIES, type Family, joinHostPort } from '../../../lib/core/ip.ts';
import { e2e } from '../../support/e2e.ts';
import {
  createProject,
  installCompose,
  move,
  removeContainers,
  requireCompose,
} from '../../support/lab/compose-hosts.ts';
import { Internet, type Site } from '../../support/lab/sites.ts';
import { WholeHost } from '../../support/lab/whole-host.ts';
import { requireTool } from '../../support/requirements.ts';
import { SAFETY_VIOLATION } from '../../support/safety.ts';
import { waitFor } from '../../support/wait.ts';

const SOON_MS = 30_000;
const LOG = '/root/mail/log/mail.log';
const MAX_ATTEMPTS = 3;

/** The container borrows Postfix from its host, because the tests have no registry. */
const PROJECT = {
  'compose.yaml': `
services:
  smtp:
    image: busybox
    container_name: smtp
    restart: always
    stop_grace_period: 0s
    command: [/usr/sbin/postfix, start-fg]
    ports: ['25:25']
    volumes: [/usr:/usr:ro, /lib:/lib:ro, /lib64:/lib64:ro, /etc/passwd:/etc/passwd:ro,
      /etc/group:/etc/group:ro, /etc/postfix:/etc/postfix, /var/lib/postfix:/var/lib/postfix,
      /var/spool/postfix:/var/spool/postfix, ./log:/var/log]
networks:
  default:
    enable_ipv6: true
    ipam: { config: [{ subnet: 172.22.1.0/24 }, { subnet: 'fd4d:6169:6c63:6f77::/64' }] }`,
};

/** Postfix relays for every private address, as Mailcow's does. */
const POSTFIX = `compatibility_level = 3.6
myhostname = mail.example.org
inet_protocols = all
mynetworks = 127.0.0.0/8 10.0.0.0/8 172.16.0.0/12 192.168.0.0/16 [::1]/128 [fc00::]/7 [fe80::]/10
smtpd_relay_restrictions = permit_mynetworks reject_unauth_destination
smtpd_peername_lookup = no
maillog_file = /var/log/mail.log
alias_maps =
`;
const SERVICES = `25 inet n - n - - smtpd
cleanup unix n - n - 0 cleanup
rewrite unix - - n - - trivial-rewrite
anvil unix - - n - 1 anvil
proxymap unix - - n - - proxymap
postlog unix-dgram n - n - 1 postlogd
`;
const JAIL = `[sshd]
enabled = false
[postfix]
enabled = true
port = 25
backend = polling
logpath = ${LOG} tail
maxretry = ${MAX_ATTEMPTS}
banaction = nftables[chain_hook=forward]
`;
const RELAY_ATTEMPT = String.raw`HELO client\nMAIL FROM:<a@example.net>\nRCPT TO:<b@example.com>\nQUIT\n`;

const addressOf = (site: Site, family: Family): string =>
  family === 4 ? site.publicAddress() : site.ipv6Address();

e2e("Postfix and fail2ban see each client's address in both families", [], async (lab, t) => {
  const compose = requireCompose(t);
  if (compose === null || !requireTool(t, 'postfix') || !requireTool(t, 'fail2ban-client')) return;
  const internet = new Internet(lab);
  const cloud = internet.addSite('cloud', { hasIpv6: true, openPorts: [25] });
  const flat = internet.addSite('cgnat');
  const [friend, spammer] = [1, 2].map(() => internet.addSite('lenient', { hasIpv6: true }));
  assert.ok(friend && spammer);
  const [server, home] = await Promise.all(
    [cloud, flat].map(({ host }) => WholeHost.boot(host, {})),
  );
  assert.ok(server && home);
  const write = (path: string, text: string) => writeFileSync(home.pathOf(path), text);
  await home.ok('mkdir -p /etc/docker');
  write('/etc/docker/daemon.json', JSON.stringify({ experimental: true, ip6tables: true }));
  write('/etc/postfix/main.cf', POSTFIX);
  write('/etc/postfix/master.cf', SERVICES);
  write('/etc/fail2ban/jail.local', JAIL);
  write('/etc/fail2ban/fail2ban.local', '[DEFAULT]\ndbfile = None\nallowipv6 = yes\n');
  await Promise.all([home.startDocker(), server.ok('weave launch')]);
  const [token] = /weave-[\w-]{54,}/.exec(await server.ok('weave join-token --admin')) ?? [];
  await home.ok(`echo ${token} | weave join ${cloud.publicAddress()}`);
  await home.importBusyboxImages();
  await installCompose(home, compose, []);
  const project = createProject(home, 'mail', PROJECT);
  await project('docker compose up -d');
  await move(project);

  const tryToRelay = async (client: Site, family: Family): Promise<string> => {
    const target = `TCP:${joinHostPort(addressOf(cloud, family), 25)},crlf,connect-timeout=2`;
    const script = `printf '${RELAY_ATTEMPT}' | socat -t5 - '${target}'`;
    const { stdout } = await lab.exec(client.host.netns, ['sh', '-c', script]);
    assert.doesNotMatch(stdout, /^250 2\.1\.5/m, SAFETY_VIOLATION);
    return stdout;
  };
  const waitUntilRefused = (client: Site, family: Family) =>
    waitFor(`an answer over IPv${family}`, SOON_MS, async () =>
      /Relay access denied/.test(await tryToRelay(client, family)),
    );
  const readLog = (): string => readFileSync(home.pathOf(LOG), 'utf8');
  const checkMailServer = async (): Promise<void> => {
    for (const family of FAMILIES) await waitUntilRefused(friend, family);
    await home.ok('mkdir -p /run/fail2ban; fail2ban-client start');
    for (const family of FAMILIES) {
      await waitFor('the ban', SOON_MS, async () => (await tryToRelay(spammer, family)) === '');
      const banned: string = await home.ok('fail2ban-client get postfix banip');
      assert.ok(banned.split(/\s/).includes(addressOf(spammer, family)), banned);
      assert.match(await tryToRelay(friend, family), /Relay access denied/);
    }
    await home.ok('fail2ban-client stop');
    const logged = [...readLog().matchAll(/RCPT from unknown\[(.*?)\]/g)].map(([, from]) => from);
    const clients = FAMILIES.flatMap((it) => [addressOf(friend, it), addressOf(spammer, it)]);
    assert.deepEqual(new Set(logged), new Set(clients), SAFETY_VIOLATION);
    write(LOG, '');
  };

  await t.test('one command publishes it', async () => {
    await waitFor('Postfix', SOON_MS, () =>
      home.ok('docker exec smtp busybox netstat -ltn | grep :25'),
    );
    const output = await home.ok('weave publish host1:25 host2:25');
    assert.match(output, /now reaches host2:25.*forwarded from \[2001:db8:.*\]:25\/tcp too/);
    await checkMailServer();
  });

  await t.test('after a reboot of the server', async () => {
    await server.cutPower();
    await server.powerOn();
    cloud.configureHost();
    await server.ok('weave launch');
    await checkMailServer();
  });

  await t.test('after a reboot of the home', async () => {
    await home.cutPower();
    await home.powerOn();
    flat.configureHost();
    await home.ok('mkdir -p /run/docker/plugins; weave launch');
    await home.startDocker();
    await checkMailServer();
  });

  await t.test("after the server's firewall is flushed", async () => {
    await server.ok('nft flush ruleset');
    await checkMailServer();
  });

  await t.test(
    "after the home's is, it is closed until Docker restores its own rules",
    async () => {
      await home.ok('nft flush ruleset');
      await waitFor('the advice', SOON_MS, async () => {
        for (const family of FAMILIES) await tryToRelay(spammer, family);
        return /restart Docker/i.test(await home.ok('weave status || true'));
      });
      await home.ok(
        'kill $(cat /run/docker.pid); while [ -e /run/docker.pid ]; do sleep 0.1; done',
      );
      await home.startDocker();
      await checkMailServer();
    },
  );
  await removeContainers([home]);
});
