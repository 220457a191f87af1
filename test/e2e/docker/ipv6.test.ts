/**
 * Moves projects with Mailcow's and wg-easy's network settings, and tests Docker networks with IPv6.
 * host1 is the admin. The engine of the worker host2 manages no ip6tables, as before Docker 27.
 *
 * @suite release
 * @safety
 * @tools docker iptables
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
  powerOn,
  problemsOn,
  removeContainers,
  requireCompose,
  waitNoProblems,
} from '../../support/lab/compose-hosts.ts';
import { ContainerPort } from '../../support/lab/container-port.ts';
import type { WholeHost } from '../../support/lab/whole-host.ts';
import { SAFETY_VIOLATION } from '../../support/safety.ts';
import { waitFor } from '../../support/wait.ts';

const SOON_MS = 30_000;
const CREATE = 'docker network create --driver=weavemesh --ipam-driver=weavemesh';
const IDLE = 'image: busybox, stop_grace_period: 0s';
const MAIL = `
services:
  smtp:
    { ${IDLE}, container_name: smtp, restart: always, ports: ['25:25'],
      networks: { inner: { ipv4_address: 172.22.1.253 } } }
  filter: { ${IDLE}, container_name: filter, networks: [inner] }
networks:
  inner:
    driver: bridge
    driver_opts: { com.docker.network.bridge.name: br-mail }
    enable_ipv6: true
    ipam:
      driver: default
      config: [{ subnet: 172.22.1.0/24 }, { subnet: 'fd4d:6169:6c63:6f77::/64' }]`;
const VPN_ADDRESS = 'fdcc:ad94:bacf:61a3::2a';
const VPN = `
services:
  vpn:
    { ${IDLE}, container_name: vpn, ports: ['51821:25'], cap_add: [NET_ADMIN],
      sysctls: [net.ipv6.conf.all.disable_ipv6=0, net.ipv6.conf.all.forwarding=1,
        net.ipv6.conf.default.forwarding=1],
      networks: { wg: { ipv4_address: 10.42.42.42, ipv6_address: '${VPN_ADDRESS}' } } }
networks:
  wg:
    driver: bridge
    enable_ipv6: true
    ipam:
      driver: default
      config: [{ subnet: 10.42.42.0/24 }, { subnet: 'fdcc:ad94:bacf:61a3::/64' }]`;

/** Starts a server on port 25 that tells each client its address. */
async function serve(port: ContainerPort, address = '::'): Promise<void> {
  const server = `net.createServer((c) => c.on("error", () => {}).end(c.remoteAddress)).listen(25, "${address}")`;
  await port.ok(`timeout 900 ${process.execPath} -e '${server}' </dev/null &>/dev/null &`);
  await soon('the server', () => ask(port, '127.0.0.1'));
}

const soon = <T>(what: string, probe: () => Promise<T>) => waitFor(what, SOON_MS, probe);
const ask = (from: Pick<WholeHost, 'ok'>, address: string, port = 25): Promise<string> =>
  from.ok(`timeout 8 bash -c 'cat </dev/tcp/${address}/${port}'`);
const ipv6Of = ({ host, container }: ContainerPort): Promise<string> =>
  inspect(host, container, 'range .NetworkSettings.Networks}}{{.GlobalIPv6Address}}{{end');

async function start(host: WholeHost, name: string, network: string, options = '') {
  await host.ok(
    `docker run -d --stop-timeout=0 --net=${network} --name=${name} ${options} busybox`,
  );
  return await ContainerPort.find(host, name, network);
}

/** Waits until a container reaches another one's IPv6 address by its name. */
async function waitReaches(from: ContainerPort, to: ContainerPort): Promise<void> {
  const output = await soon(`${from.container} to reach ${to.container}`, () =>
    from.host.ok(`docker exec ${from.container} ping -6 -c 1 -w 2 ${to.container}`),
  );
  assert.ok(output.includes(`from ${await ipv6Of(to)}:`), output);
}

const waitForProblem = (host: WholeHost, pattern: RegExp): Promise<boolean> =>
  soon(`${pattern}`, async () =>
    (await problemsOn(host)).some(({ message }) => pattern.test(message)),
  );

e2e('Docker networks with IPv6', [], async (lab, t) => {
  const compose = requireCompose(t);
  if (compose === null) return;
  const { machines: hosts } = await bootDockerHosts(lab, 2, [
    { experimental: true, ip6tables: true },
    { ip6tables: false },
  ]);
  const [host1, host2] = hosts as [WholeHost, WholeHost];
  for (const host of hosts) await host.importBusyboxImages();
  await Promise.all(hosts.map((host) => installCompose(host, compose, [])));
  await connectHosts(hosts, []);
  const addPublicAddress = (host: WholeHost) =>
    host.ok(`sysctl -qw net.ipv6.conf.eth0.disable_ipv6=0
      ip address add 2001:db8::${hosts.indexOf(host) + 1}/64 dev eth0 nodad`);
  await Promise.all(hosts.map(addPublicAddress));
  const [mail1, mail2] = hosts.map((host) => createProject(host, 'mail', { 'compose.yaml': MAIL }));
  assert.ok(mail1 && mail2);
  await start(host1, 'old', 'weave', '-p 8025:25');
  await mail1('docker compose up -d');

  await t.test('IPv6 is refused while other containers use a gateway without it', async () => {
    await host1.ok(`${CREATE} --ipv6 auto`);
    await assert.rejects(start(host1, 'early', 'auto'), /docker stop old && .* docker start old/);
  });

  assert.match(await move(mail1, 'host1=smtp host2=filter'), /also restarts old\./);
  await soon('the placement', () => move(mail2));
  const smtp = await ContainerPort.find(host1, 'smtp', 'mail_inner');
  const filter = await ContainerPort.find(host2, 'filter', 'mail_inner');
  const smtpAddress = await ipv6Of(smtp);
  await serve(smtp);

  await t.test(
    "a project with Mailcow's settings has IPv6 and its names across hosts",
    async () => {
      assert.equal(smtpAddress, 'fd4d:6169:6c63:6f77::ac16:1fd');
      await Promise.all([waitReaches(smtp, filter), waitReaches(filter, smtp)]);
      assert.equal(await ask(filter, smtpAddress), await ipv6Of(filter));
      assert.match(
        await host2.ok(`docker exec filter nslookup ${smtpAddress}`),
        /smtp\.mail_inner/,
      );
      await waitNoProblems(hosts);
    },
  );

  await t.test('neighbours stay reachable when Linux probes them', async () => {
    await filter.ok(`ip -6 neighbour change ${smtpAddress} dev eth0 lladdr ${smtp.mac} nud probe`);
    await soon('an answer', () => filter.ok(`ip -6 neighbour show ${smtpAddress} nud reachable`));
  });

  await t.test("a published port keeps the client's address in both families", async () => {
    assert.equal(await soon('IPv6', () => ask(host2, '2001:db8::1')), '2001:db8::2');
    assert.equal(await ask(host2, '192.0.2.1'), '::ffff:192.0.2.2');
    assert.match(await ask(host1, '::1'), /^fd77:/);
    await soon('the Internet', () => host1.ok('docker exec smtp ping -c 1 -w 2 2001:db8::2'));
  });

  await t.test('a server without IPv6 is still reached as localhost', async () => {
    await serve(await ContainerPort.find(host1, 'old', 'weave'), '0.0.0.0');
    await assert.rejects(ask(host1, '::1', 8025), /refused/);
    assert.match(await ask(host1, '127.0.0.1', 8025), /^172\./);
  });

  await t.test("a project with wg-easy's settings keeps its fixed addresses", async () => {
    const project = createProject(host1, 'vpn', { 'compose.yaml': VPN });
    await project('docker compose up -d');
    await move(project);
    const vpn = await ContainerPort.find(host1, 'vpn', 'vpn_wg');
    assert.deepEqual([vpn.address, await ipv6Of(vpn)], ['10.42.42.42', VPN_ADDRESS]);
    await serve(vpn);
    assert.equal(await soon('IPv6', () => ask(host2, '2001:db8::1', 51_821)), '2001:db8::2');
    await host1.ok('weave grant host2 network:vpn_wg');
    await host2.ok(
      `${CREATE} --ipv6 --subnet=10.42.42.0/24 --subnet=${VPN_ADDRESS.slice(0, -2)}/64 vpn_wg`,
    );
    const peer = await start(host2, 'peer', 'vpn_wg');
    await waitReaches(peer, vpn);
    assert.equal(await ask(peer, VPN_ADDRESS), await ipv6Of(peer));
    const copy = start(host2, 'copy', 'vpn_wg', `--ip6=${VPN_ADDRESS}`);
    await assert.rejects(copy, /already in use on host1 by vpn/, SAFETY_VIOLATION);
  });

  await host1.ok('weave grant host2 network:auto');
  await host2.ok(`${CREATE} --ipv6 auto`);
  const [left, right] = [await start(host1, 'left', 'auto'), await start(host2, 'right', 'auto')];

  await t.test('a network without subnets works, and keeps addresses over a restart', async () => {
    await serve(left);
    await waitReaches(right, left);
    const address = await ipv6Of(right);
    assert.equal(await ask(right, await ipv6Of(left)), address);
    await host2.ok('weave stop; weave launch');
    await waitReaches(left, right);
    const restarted = await start(host2, 'again', 'auto');
    const before = await ipv6Of(restarted);
    await host2.ok('docker restart again');
    assert.equal(await ipv6Of(restarted), before);
  });

  await t.test('the networks are closed to each other, and to the open one', async () => {
    const open = await start(host2, 'open', 'weave');
    const pairs = [
      [smtp, filter, [left, right, open]],
      [left, right, [smtp, filter, open]],
    ] as const;
    for (const [target, member, outsiders] of pairs) {
      const address = await ipv6Of(target);
      const [linkLocal = ''] = /fe80:[^/]+/.exec(await target.ok('ip -6 a show dev eth0')) ?? [];
      await target.countProbes();
      for (const outsider of outsiders) {
        await outsider.aimAt(target, address);
        await outsider.aimAt(target, linkLocal);
        for (const each of [
          address,
          `${linkLocal}%${outsider.device}`,
          `ff02::1%${outsider.device}`,
        ])
          await outsider.probe(each);
      }
      await waitReaches(member, target);
      assert.equal(await target.probesReceived(), 0, SAFETY_VIOLATION);
      await member.probe(address);
      await soon('a probe', async () => (await target.probesReceived()) > 0);
    }
  });

  await t.test('a rule covers the IPv6 addresses of its names', async () => {
    const other = await start(host2, 'other', 'mail_inner');
    await soon('the other container', () => ask(other, smtpAddress));
    await host1.ok('weave allow --yes filter.mail smtp.mail:25');
    await soon('the allowed container', () => ask(filter, smtpAddress));
    await assert.rejects(ask(other, smtpAddress), SAFETY_VIOLATION);
    await host1.ok('weave allow --remove --yes filter.mail smtp.mail:25');
    await host1.ok('weave allow --remove --yes nobody smtp.mail');
    await waitReaches(filter, smtp);
  });

  await t.test('a worker without the grant can neither send nor receive', async () => {
    const address = await ipv6Of(filter);
    await filter.countProbes();
    await filter.aimAt(smtp, smtpAddress);
    await smtp.aimAt(filter, address);
    await host1.ok('weave grant --remove host2 network:mail_inner');
    const before = await smtp.probesReceived();
    await filter.probe(smtpAddress);
    await smtp.probe(address);
    await waitReaches(right, left);
    const counts = [await smtp.probesReceived(), await filter.probesReceived()];
    assert.deepEqual(counts, [before, 0], SAFETY_VIOLATION);
    await host1.ok('weave grant host2 network:mail_inner');
  });

  await t.test('IPv6 clients are refused if the default route has no IPv6', async () => {
    await serve(await start(host1, 'mixed', 'auto', '-p 2525:25'));
    await host1.ok('docker network create plain; docker network connect plain mixed');
    await waitForProblem(host1, /mixed has no IPv6 default route/);
    await assert.rejects(ask(host2, '2001:db8::1', 2525), /refused/, SAFETY_VIOLATION);
  });

  await t.test('addresses and published ports return after a power cut', async () => {
    await host1.ok('docker rm -f old vpn left mixed');
    await host1.cutPower();
    await powerOn(host1);
    await addPublicAddress(host1);
    const restarted = await soon('smtp', () => ContainerPort.find(host1, 'smtp', 'mail_inner'));
    assert.equal(await ipv6Of(restarted), smtpAddress);
    await serve(restarted);
    await waitReaches(filter, restarted);
    assert.equal(await soon('IPv6', () => ask(host2, '2001:db8::1')), '2001:db8::2');
  });

  await t.test("without Docker's IPv6 rules, clients are refused and not hidden", async () => {
    await serve(await start(host2, 'relay', 'auto', '-p 25:25 -p 25'));
    const [, chosen] = /0\.0\.0\.0:(\d{5})/.exec(await host2.ok('docker port relay')) ?? [];
    assert.equal(await soon('IPv4', () => ask(host1, '192.0.2.2')), '::ffff:192.0.2.1');
    for (const port of [25, Number(chosen)])
      await assert.rejects(ask(host1, '2001:db8::2', port), /refused/, SAFETY_VIOLATION);
    await waitForProblem(host2, /no IPv6 firewall rules/);
    await host1.ok('nft flush ruleset ip6');
    await assert.rejects(ask(host2, '2001:db8::1'), /refused/, SAFETY_VIOLATION);
  });

  await t.test('a reset takes IPv6 off the gateway network again', async () => {
    const hasIpv6 = "docker network inspect -f '{{.EnableIPv6}}' docker_gwbridge";
    assert.match(await host1.ok(hasIpv6), /true/);
    assert.match(await host1.ok(`weave reset --yes >&2; ${hasIpv6}`), /false/);
  });
  await removeContainers(hosts);
});
