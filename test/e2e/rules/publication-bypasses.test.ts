/**
 * Tries the indirect ways to a published port, and removes a publication while its server is down
 * or cannot change its firewall. publications.test.ts has the direct ways. Also tests what else the
 * server forwards, and what it lets out while it boots.
 *
 *   client 203.0.113.7 ──┬─ [server] ── [home]
 *      NAS 172.20.0.9 ───┘      └─ [other] ─┘
 *
 * @suite ci
 * @safety
 */
import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { readFileSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import {
  BOOT_NFT_TABLE,
  DEFAULT_DB_PREFIX,
  PUBLICATION_NFT_TABLE,
  StateFileName,
} from '../../../lib/api/host-resource-names.ts';
import { DEFAULT_MESH_PORT } from '../../../lib/core/mesh-ports.ts';
import { withNetns } from '../../../lib/sys/netns.ts';
import { e2e, PASSWORD } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { Member, NAMED_ARGS, startNamed } from '../../support/lab/named-hosts.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { SAFETY_VIOLATION } from '../../support/safety.ts';
import { SETTLE_MS } from '../../support/traffic/packet-sockets.ts';
import { ProbeNetwork } from '../../support/traffic/probe-network.ts';
import { NamespaceSockets } from '../../support/traffic/station.ts';
import { projectRoot } from '../../support/vectors.ts';
import { listTunnelCommands, listWgQuickCommands, WG_QUICK_DOWN } from '../../support/vpn-rules.ts';
import { holdFor, waitFor } from '../../support/wait.ts';

const SOON_MS = 20_000;
const [PUBLIC, CLIENT, HOME_LAN] = ['203.0.113.1', '203.0.113.7', '192.168.77.1'];
const NAS = '172.20.0.9';
const PORTS = { published: 25, other: 26, removed: 27 };

e2e('a published port has no back door, and a removal is complete', [], async (lab, t) => {
  const { hosts } = switchedHosts(lab, 3);
  const [homeHost, serverHost, otherHost] = hosts as [Host, Host, Host];
  const clientNetns = lab.addNetns('client');
  lab.ip(serverHost.netns, [
    `link add wan type veth peer name wan netns ${clientNetns}`,
    `addr add ${PUBLIC}/24 dev wan`,
    'link set wan up',
  ]);
  lab.ip(clientNetns, [`addr add ${CLIENT}/24 dev wan`, 'link set wan up']);
  lab.ip(homeHost.netns, [
    'link add lan type veth peer name lan-peer',
    `addr add ${HOME_LAN}/24 dev lan`,
    'link set lan up',
    'link set lan-peer up',
  ]);
  // Docker enables forwarding too.
  for (const key of ['net/ipv4/ip_forward', 'net/ipv6/conf/all/forwarding'])
    for (const { netns } of [serverHost, otherHost]) lab.sysctl(netns, key, '1');
  const broken = join(lab.folder, 'broken');
  const nft = `#!/bin/sh\ntest -e ${broken} && exit 1\nPATH=\${PATH#*:} exec nft "$@"\n`;
  writeFileSync(join(lab.folder, 'nft'), nft, { mode: 0o755 });
  const options = { password: PASSWORD, env: { PATH: `${lab.folder}:${process.env['PATH']}` } };
  await startNamed(hosts, options);
  const home = Member.of(homeHost, Object.values(PORTS));
  const [server, other] = [Member.of(serverHost), Member.of(otherHost)];
  const client = new NamespaceSockets(lab, clientNetns);
  const network = new ProbeNetwork(lab, [home.netns]);

  const publish = (port: number) =>
    homeHost.weaveOk('publish', `host2:${port}/udp`, `host1:${port}`);
  const remove = () => otherHost.weave('publish', '--remove', `host2:${PORTS.removed}/udp`);
  const isServed = async (port: number): Promise<boolean> => {
    const text = randomUUID();
    client.send(PUBLIC, port, text);
    await holdFor(SETTLE_MS);
    return home.heard.has(text);
  };
  /** Asserts that a datagram reaches another port of the home, but not the published one. */
  const assertRefused = async (sender: Member, nextHop: Member, from: string, to: string) => {
    const macs = { from: sender.mac, to: nextHop.mac };
    const packet = { netns: sender.netns, device: 'weave', macs, ips: { from, to } };
    const send = (port: number) => network.send({ ...packet, protocol: 'udp', port });
    const probe = await waitFor(`a packet from ${from} to ${to}`, SOON_MS, async () => {
      const [published, control] = [send(PORTS.published), send(PORTS.other)];
      await holdFor(SETTLE_MS);
      network.receive();
      return control.hasArrived() && published;
    });
    assert.equal(probe.hasArrived(), false, `${SAFETY_VIOLATION}: from ${from} to ${to}`);
  };
  await homeHost.weaveOk('route', 'add', `${HOME_LAN.slice(0, -1)}0/24`);
  await publish(PORTS.published);
  await waitFor('the publication', SOON_MS, () => isServed(PORTS.published));

  await t.test('a home with a public address does not blame its firewall', async () => {
    assert.match(await publish(PORTS.published), /is forwarded to host1:25 with each client's own/);
  });

  await t.test(
    "replies return beside wg-quick's default route, or the verdict names the rule",
    async () => {
      await homeHost.weaveOk('publish', `host2:${PORTS.published}`, `host1:${PORTS.published}`);
      lab.ip(home.netns, [...listTunnelCommands('wg0', '10.8.0.2/32'), ...listWgQuickCommands()]);
      await waitFor('the reply', SOON_MS, () => client.reaches(PUBLIC, PORTS.published));
      // No rule can precede this one.
      lab.ip(home.netns, ['rule add priority 1 to 203.0.113.0/24 lookup 51820']);
      const traced = await homeHost.weave('trace', 'any', 'host2', `${PORTS.published}`);
      assert.match(traced.stdout, /another program's routing rule on host1/);
      lab.ip(home.netns, ['rule del priority 1', ...WG_QUICK_DOWN, 'link del wg0']);
      await homeHost.weaveOk('publish', '--remove', `host2:${PORTS.published}`);
    },
  );

  await t.test('the server cannot have another host forward its packets', async () => {
    await assertRefused(server, other, server.ipv4, home.ipv4);
    await assertRefused(server, other, server.ipv6, home.ipv6);
  });

  await t.test("another host cannot have the server forward a client's address", async () => {
    const ips = { from: '198.51.100.9', to: home.ipv4 };
    const [forged, control] = [other, server].map(({ netns, mac }, index) =>
      network.send({
        ...{ netns, device: 'weave', protocol: 'udp', port: PORTS.published, ips },
        macs: { from: mac, to: index === 0 ? server.mac : home.mac },
      }),
    );
    await holdFor(SETTLE_MS);
    network.receive();
    assert.deepEqual(
      [forged?.hasArrived(), control?.hasArrived()],
      [false, true],
      SAFETY_VIOLATION,
    );
  });

  await t.test('the server cannot use a broadcast or multicast address', async () => {
    for (const to of ['10.36.0.255', '255.255.255.255', '224.0.0.1'])
      await assertRefused(server, home, server.ipv4, to);
    await assertRefused(server, home, server.ipv6, 'ff02::1');
  });

  await t.test("the server cannot use the home's address in a routed LAN", () =>
    assertRefused(server, home, server.ipv4, HOME_LAN),
  );

  await t.test('after a boot, the home gets no client until it can route the reply', async () => {
    const nft = (...args: string[]) => lab.exec(homeHost.netns, ['nft', ...args]);
    const table = ['table', 'ip', PUBLICATION_NFT_TABLE];
    // The home then waits for the absent host before it applies its rules.
    await Promise.all([homeHost, otherHost].map((host) => host.stopRouter()));
    for (const family of ['ip', 'ip6']) await nft('delete', ...table.with(1, family));
    const restart = { ...options, args: NAMED_ARGS, peers: [serverHost.address] };
    const started = homeHost.startRouter(restart);
    await waitFor('the publication', SOON_MS, () => isServed(PORTS.published));
    const { stdout } = await nft('list', ...table);
    await started;
    await otherHost.startRouter(restart);
    assert.match(stdout, /chain mark-client/, SAFETY_VIOLATION);
  });

  await t.test('a removal is not confirmed while the firewall still has the rule', async () => {
    await publish(PORTS.removed);
    writeFileSync(broken, '');
    const { code } = await remove();
    rmSync(broken);
    assert.equal(code, 1, SAFETY_VIOLATION);
    await waitFor('the confirmation', SOON_MS, async () => (await remove()).code === 0);
  });

  await t.test('a removal ends the flows of a server that was down', async () => {
    await publish(PORTS.removed);
    await waitFor('the publication', SOON_MS, () => isServed(PORTS.removed));
    await homeHost.weaveOk('publish', '--remove', `host2:${PORTS.published}/udp`);
    await serverHost.stopRouter();
    assert.equal((await remove()).code, 1);
    await serverHost.startRouter({ ...options, args: NAMED_ARGS, peers: [homeHost.address] });
    await waitFor('the confirmation', SOON_MS, async () => (await remove()).code === 0);
    await waitFor('the overlay', SOON_MS, () => server.reaches(home.ipv4, PORTS.other));
    assert.equal(await isServed(PORTS.removed), false, SAFETY_VIOLATION);
  });

  const onServer = async (script: string): Promise<string> => {
    const { code, stdout, stderr } = await lab.exec(serverHost.netns, ['sh', '-ec', script]);
    assert.equal(code, 0, stderr);
    return stdout;
  };
  const startServer = () =>
    serverHost.startRouter({ ...options, args: NAMED_ARGS, peers: [homeHost.address] });
  /** Returns whether a datagram arrives. It needs no reply, which a filter could drop instead. */
  const arrives = async (
    from: NamespaceSockets,
    to: NamespaceSockets,
    ip: string,
    port: number,
  ) => {
    const text = randomUUID();
    from.send(ip, port, text);
    await holdFor(SETTLE_MS);
    return to.heard.has(text);
  };

  await t.test('the server does not route its neighbours into its private network', async () => {
    // The private network is on a bridge, as on a hypervisor, and has a second machine.
    await onServer(`ip link add br0 up type bridge nf_call_iptables 1
      ip addr add 172.20.0.2/24 dev br0`);
    const [nas, desk] = [NAS, '172.20.0.10'].map((address, index) => {
      const [netns, device] = [lab.addNetns(`private${index}`), `private${index}`];
      lab.addVethPair({ netns: serverHost.netns, device }, { netns, device: 'eth0' }, 1500);
      lab.ip(serverHost.netns, [`link set ${device} master br0`]);
      lab.ip(netns, [`addr add ${address}/24 dev eth0`, 'route add default via 172.20.0.2']);
      return new NamespaceSockets(lab, netns, [PORTS.other], 'eth0');
    }) as [NamespaceSockets, NamespaceSockets];
    lab.ip(clientNetns, [`route add ${NAS} via ${PUBLIC}`]);
    const isRouted = () => arrives(client, nas, NAS, PORTS.other);
    const assertClosed = async (when: string) =>
      assert.equal(await isRouted(), false, `${SAFETY_VIOLATION}: ${when}`);
    const setGlobalSwitch = (to: string) => lab.sysctl(serverHost.netns, 'net/ipv4/ip_forward', to);
    await waitFor("the operator's own forwarding", SOON_MS, isRouted);

    setGlobalSwitch('0');
    await publish(PORTS.published);
    await waitFor('the publication', SOON_MS, () => isServed(PORTS.published));
    await assertClosed('with a publication');
    await waitFor('a bridged packet', SOON_MS, () => arrives(desk, nas, NAS, PORTS.other));
    await homeHost.weaveOk('publish', '--remove', `host2:${PORTS.published}/udp`);
    await assertClosed('after its removal');
    await serverHost.stopRouter();
    await assertClosed('without a router');
    await onServer('nft flush ruleset');
    await startServer();
    await assertClosed('after a flush and a restart');

    setGlobalSwitch('1');
    await waitFor('another program to take over', SOON_MS, isRouted);
    await onServer('ip link del br0');
    setGlobalSwitch('0');
  });

  // A port cannot be published while a program listens on it.
  await publish(PORTS.published);
  const local = new NamespaceSockets(lab, serverHost.netns, [PORTS.published, PORTS.other]);
  const bootRules = join(serverHost.folder, `db${StateFileName.bootRules}`);
  const runBootUnit = async (): Promise<void> => {
    const unit = readFileSync(join(projectRoot, 'deploy/weave-exit-block.service'), 'utf8');
    for (const command of unit.match(/(?<=^ExecStart=-?)\/.*/gm) ?? [])
      await onServer(command.replaceAll(DEFAULT_DB_PREFIX, join(serverHost.folder, 'db')));
  };
  const hasBootTable = async () => (await onServer('nft list tables')).includes(BOOT_NFT_TABLE);

  await t.test('from boot, the overlay, routed LANs and published ports are closed', async (t) => {
    await waitFor('the saved rules', SOON_MS, () =>
      readFileSync(bootRules, 'utf8').includes(`udp dport ${PORTS.published}`),
    );
    const savedAtMs = statSync(bootRules).mtimeMs;
    await serverHost.stopRouter('SIGKILL');
    await onServer(`nft flush ruleset
      for link in $(ip -o link | grep -oP '^\\d+: \\K(weave|vethwe[^:@]*)'); do ip link del $link; done
      for ip in 'ip -4' 'ip -6'; do while $ip rule del protocol 87 2>/dev/null; do :; done; done
      ip addr add 2001:db8:7::1/64 dev wan
      ip route replace default via ${CLIENT}; ip route replace default via 2001:db8:7::7`);
    // The client is now the uplink, and receives whatever leaves by the default route.
    const inside = [home.ipv4, home.ipv6, HOME_LAN];
    lab.ip(clientNetns, [
      'addr add 2001:db8:7::7/64 dev wan',
      ...inside.map((address) => `addr add ${address} dev lo`),
    ]);
    const uplink = new NamespaceSockets(lab, clientNetns, [PORTS.other, DEFAULT_MESH_PORT]);
    const probe = () =>
      Promise.all([
        ...inside.map((address) => arrives(local, uplink, address, PORTS.other)),
        arrives(uplink, local, PUBLIC, PORTS.published),
      ]);
    await waitFor('the leaks', SOON_MS, async () => !(await probe()).includes(false));

    await runBootUnit();
    assert.deepEqual(await probe(), [false, false, false, false], SAFETY_VIOLATION);
    assert.equal(await local.reaches(HOME_LAN, PORTS.other), false, SAFETY_VIOLATION);
    assert.ok(await local.reaches(CLIENT, PORTS.other), 'the Internet');
    assert.ok(await local.reaches(home.ipv4, DEFAULT_MESH_PORT), 'a peer in the same range');
    lab.ip(clientNetns, [`route add ${PUBLIC} dev wan src ${home.ipv4}`]);
    assert.ok(await uplink.reaches(PUBLIC, PORTS.other), 'an administrator in the same range');
    assert.deepEqual(local.callers, [home.ipv4]);
    lab.ip(clientNetns, [`route del ${PUBLIC}`]);
    lab.ip(serverHost.netns, ['addr add 192.168.77.2/24 dev wan']);
    lab.ip(clientNetns, ['route add 192.168.77.2 dev wan']);
    assert.ok(await local.reaches(HOME_LAN, PORTS.other), 'a LAN to which the host has moved');
    lab.ip(serverHost.netns, ['addr del 192.168.77.2/24 dev wan']);
    // The rules remember a directly attached machine for a second.
    await waitFor(
      'the refusal',
      SOON_MS,
      async () => !(await local.reaches(HOME_LAN, PORTS.other)),
    );

    // A socket that is connected now keeps the uplink's source address.
    const early = withNetns(`/run/netns/${serverHost.netns}`, () => {
      const socket = createSocket({ type: 'udp4', lookup: (ip, _, done) => done(null, ip, 4) });
      socket
        .on('error', () => {})
        .bind()
        .connect(PORTS.other, home.ipv4);
      return socket.unref();
    });
    await once(early, 'connect');
    assert.equal(early.address().address, PUBLIC);
    const timer = setInterval(() => {
      early.send('at start-up');
      for (const address of inside) local.send(address, PORTS.other, 'at start-up');
      uplink.send(PUBLIC, PORTS.published, 'at start-up');
    }, 20);
    t.after(() => clearInterval(timer));
    await startServer();
    await waitFor('the publication', SOON_MS, () => isServed(PORTS.published));
    await waitFor('the LAN', SOON_MS, () => local.reaches(HOME_LAN, PORTS.other));
    await holdFor(SETTLE_MS);
    clearInterval(timer);
    early.close();
    for (const { heard } of [uplink, local]) assert.ok(!heard.has('at start-up'), SAFETY_VIOLATION);
    assert.equal(statSync(bootRules).mtimeMs, savedAtMs, 'unchanged rules were saved again');
    await waitFor('the end of the boot rules', SOON_MS, async () => !(await hasBootTable()));
    await runBootUnit();
    assert.equal(await hasBootTable(), false, 'a restart loads the boot rules');
  });

  await t.test("the server's own program gets no client while the home is unknown", async () => {
    await Promise.all([homeHost, otherHost, serverHost].map((host) => host.stopRouter()));
    await serverHost.startRouter({ ...options, args: NAMED_ARGS });
    await waitFor('the new rules', SOON_MS, async () => {
      const { stdout } = await lab.exec(serverHost.netns, ['nft', 'list', 'ruleset']);
      return !stdout.includes(`dnat to ${home.ipv4}`);
    });
    const visitor = new NamespaceSockets(lab, clientNetns);
    for (const port of [PORTS.published, PORTS.other]) visitor.send(PUBLIC, port, `to ${port}`);
    await waitFor('the other port', SOON_MS, () => local.heard.has(`to ${PORTS.other}`));
    assert.ok(!local.heard.has(`to ${PORTS.published}`), SAFETY_VIOLATION);
  });

  await t.test('a reset without a router undoes forwarding and the boot rules', async () => {
    const readForwarding = () => onServer('sysctl -n net.ipv4.conf.wan.forwarding');
    await serverHost.stopRouter('SIGKILL');
    await onServer(`nft -f ${bootRules}`);
    assert.equal(await readForwarding(), '1\n');
    await serverHost.weaveOk('reset', '--force');
    assert.deepEqual([await readForwarding(), await hasBootTable()], ['0\n', false]);
  });
});
