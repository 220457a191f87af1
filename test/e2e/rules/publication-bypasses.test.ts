/**
 * Tries the indirect ways to a published port, and removes a publication while its server is down
 * or cannot change its firewall. publications.test.ts has the direct ways.
 *
 *   client 203.0.113.7 ── [server] ── [home]
 *                             └─ [other] ─┘
 *
 * @suite ci
 * @safety
 */
import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { PUBLICATION_NFT_TABLE } from '../../../lib/api/host-resource-names.js';
import { e2e, PASSWORD } from '../../support/e2e.js';
import type { Host } from '../../support/lab/host.js';
import { Member, NAMED_ARGS, startNamed } from '../../support/lab/named-hosts.js';
import { switchedHosts } from '../../support/lab/topologies.js';
import { SAFETY_VIOLATION } from '../../support/safety.js';
import { SETTLE_MS } from '../../support/traffic/packet-sockets.js';
import { ProbeNetwork } from '../../support/traffic/probe-network.js';
import { NamespaceSockets } from '../../support/traffic/station.js';
import { holdFor, waitFor } from '../../support/wait.js';

const SOON_MS = 20_000;
const [PUBLIC, CLIENT, HOME_LAN] = ['203.0.113.1', '203.0.113.7', '192.168.77.1'];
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
    assert.match(await publish(PORTS.published), /host1 cannot test it/);
  });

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

  await t.test("the server's own program gets no client while the home is unknown", async () => {
    await publish(PORTS.published);
    const local = new NamespaceSockets(lab, serverHost.netns, [PORTS.published, PORTS.other]);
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
});
