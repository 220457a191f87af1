/**
 * Tests exit nodes with old connections, hostile neighbours and Docker's firewall. The namespace
 * `internet` is directly connected to both hosts, so it also acts as their LAN neighbour.
 *
 *   web ── [h1] client ── [internet] ── [h2] exit node ── db
 *
 * @safety
 * @suite ci
 */
import assert from 'node:assert/strict';
import type { Socket } from 'node:net';
import { setTimeout } from 'node:timers/promises';
import { e2eWithSharedFixture, PASSWORD } from '../../support/e2e.ts';
import { createInternetHost } from '../../support/lab/internet-host.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { Member, startNamed } from '../../support/lab/named-hosts.ts';
import { NamespaceSockets } from '../../support/traffic/station.ts';
import { waitFor, waitForProtection } from '../../support/wait.ts';

const SERVER = '203.0.113.80';
const SSH = 22;
const HTTPS = 443;
const PUBLISHED = 8080;
/** Server ports above the first ephemeral port. */
const HIGH_PORT = 62_022;
const LATER_HIGH_PORT = 62_023;
const WAIT_MS = 15_000;

async function expectEcho(socket: Socket): Promise<void> {
  socket.resume().write('x');
  await waitFor('the echo', WAIT_MS, () => socket.bytesRead === socket.bytesWritten);
}

const expectConnection = (from: NamespaceSockets, to: string, port = HTTPS) =>
  waitFor(`a connection to ${to}`, WAIT_MS, () => from.reaches(to, port));

async function setUp(lab: Lab) {
  const internet = lab.addNetns('internet');
  const h1 = createInternetHost(lab, internet, 1);
  const h2 = createInternetHost(lab, internet, 2);
  lab.ip(internet, [`addr add ${SERVER} dev lo`, `route add ${h1.address} dev h1 src ${SERVER}`]);
  lab.sysctl(internet, 'net/ipv4/ip_forward', '1');
  const server = new NamespaceSockets(lab, internet, [HTTPS], 'h1');
  const client = new NamespaceSockets(lab, h1.netns, [HIGH_PORT], 'eth0');
  // These connections are older than the router, so conntrack does not see their handshakes.
  const outbound = client.connect(SERVER, HTTPS);
  await expectEcho(outbound);
  const inbound = server.connect(h1.address, HIGH_PORT);
  await expectEcho(inbound);
  await startNamed([h1, h2], { password: PASSWORD });
  for (const host of [h1, h2]) host.givesGateway = true;
  const web = await Member.attach(h1, ['web'], [HTTPS]);
  const db = await Member.attach(h2, ['db'], [HTTPS]);
  // The server sends first, so conntrack mistakes it for the client.
  server.accepted[0]?.write('x');
  await waitFor("the server's message", WAIT_MS, () => outbound.bytesRead === 2);
  await h2.weaveOk('route', 'add', 'default');
  await waitFor('the exit node', WAIT_MS, () => h1.weaveOk('route', 'use', 'host2'));
  await expectConnection(web, SERVER);
  return { internet, h1, h2, server, client, web, db, outbound, inbound };
}

e2eWithSharedFixture<Awaited<ReturnType<typeof setUp>>>('attacks on exit nodes', setUp, {
  'an outbound connection opened before the router started cannot bypass the exit node': async ({
    server,
    outbound,
  }) => {
    outbound.write('secret');
    await setTimeout(500);
    assert.equal(server.accepted[0]?.bytesRead, 1);
  },

  'existing and new inbound connections to high ports work while an exit node is in use': async ({
    h1,
    server,
    inbound,
  }) => {
    await expectEcho(inbound);
    Member.of(h1, [LATER_HIGH_PORT]);
    await expectEcho(server.connect(h1.address, LATER_HIGH_PORT));
  },

  "a neighbour on the uplink cannot use a host's permissions to reach the overlay": async (
    { internet, h1, h2, server, web, db },
    lab,
  ) => {
    await h1.weaveOk('allow', 'host1', 'db', '--yes');
    await h1.weaveOk('allow', 'host2', 'web', '--yes');
    const entered: string[] = [];
    for (const [host, target] of [
      [h1, db],
      [h2, web],
    ] as const) {
      await expectConnection(Member.of(host), target.ipv4);
      lab.ip(internet, [`route add ${target.ipv4} via ${host.address}`]);
      if (await server.reaches(target.ipv4, HTTPS)) entered.push(host.label);
    }
    assert.deepEqual(entered, []);
  },

  'traffic from the uplink to the overlay stays blocked after "weave route use none"': async ({
    h1,
    server,
    db,
  }) => {
    await h1.weaveOk('route', 'use', 'none');
    // The wait includes a retransmitted SYN, by which time the router has updated its firewall.
    assert.equal(await server.reaches(db.ipv4, HTTPS, 1500), false);
    await h1.weaveOk('route', 'use', 'host2');
  },

  'an uplink subnet that is advertised with --no-masquerade can reach the overlay': async (
    { internet, h1, server },
    lab,
  ) => {
    const open = await Member.attach(h1, ['open'], [HTTPS]);
    lab.ip(internet, [`route add ${open.ipv4} via ${h1.address} src 192.168.1.1`]);
    await h1.weaveOk('route', 'add', '192.168.1.0/24', '--no-masquerade');
    await expectConnection(server, open.ipv4);
  },

  "a workload does not gain its host's access to the exit node's public address": async ({
    h1,
    h2,
    client,
    web,
  }) => {
    const exitNode = Member.of(h2, [SSH, HTTPS]);
    await h1.weaveOk('allow', 'host1', `host2:${SSH}`, '--yes');
    await h1.weaveOk('allow', 'web', `host2:${HTTPS}`, '--yes');
    await waitForProtection(
      'the rules to take effect',
      WAIT_MS,
      async () => !(await web.reaches(exitNode.ipv4, SSH)),
    );
    await expectConnection(client, h2.address, SSH);
    assert.equal(await web.reaches(h2.address, SSH), false);
    await expectEcho(web.connect(h2.address, HTTPS));
  },

  "traffic flows with Docker's forward policy and strict reverse path filtering": async (
    { h1, h2, client, web },
    lab,
  ) => {
    for (const { netns } of [h1, h2]) {
      lab.sysctl(netns, 'net/ipv4/conf/all/rp_filter', '1');
      lab.nft(
        netns,
        'add table ip filter; add chain ip filter FORWARD { type filter hook forward priority 0; policy drop; }',
      );
    }
    for (const from of [client, web]) await expectConnection(from, SERVER);
  },

  'status reports that strict filtering closes published ports, and its fix opens them': async (
    { h1, server, client, web },
    lab,
  ) => {
    const warning = /published ports.*?'(sysctl [^|]*)/s;
    assert.doesNotMatch((await h1.weave('status')).stdout, warning);
    // Docker enables forwarding when it starts.
    lab.sysctl(h1.netns, 'net/ipv4/ip_forward', '1');
    const netns = lab.addNetns('container');
    lab.addVethPair({ netns: h1.netns, device: 'ctr' }, { netns, device: 'eth0' }, 1500);
    lab.ip(h1.netns, [
      'link add docker0 up type bridge',
      'link set ctr master docker0',
      'addr add 172.17.0.1/24 dev docker0',
    ]);
    lab.ip(netns, ['addr add 172.17.0.2/24 dev eth0', 'route add default via 172.17.0.1']);
    const container = new NamespaceSockets(lab, netns, [HTTPS], 'eth0');
    lab.nft(
      h1.netns,
      `insert rule ip filter FORWARD ct status dnat accept
      table ip published {
        chain ports {
          type nat hook prerouting priority -100;
          iif eth0 tcp dport ${PUBLISHED} dnat to 172.17.0.2:${HTTPS}
        }
      }`,
    );
    const fix = await waitFor('the warning', WAIT_MS, async () => {
      return warning.exec((await h1.weave('status')).stdout)?.[1];
    });
    assert.equal(await server.reaches(h1.address, PUBLISHED), false);
    await lab.exec(h1.netns, ['sh', '-c', fix]);
    await expectConnection(server, h1.address, PUBLISHED);
    assert.equal(await waitFor('the caller', WAIT_MS, () => container.callers[0]), SERVER);
    await waitFor('the warning to clear', WAIT_MS, async () => {
      return !warning.test((await h1.weave('status')).stdout);
    });
    server.callers.length = 0;
    for (const from of [client, web]) await expectConnection(from, SERVER);
    assert.ok(!server.callers.includes(h1.address));
    lab.ip(h1.netns, ['link del docker0']);
    lab.sysctl(h1.netns, 'net/ipv4/ip_forward', '0');
    await expectConnection(web, SERVER);
  },

  '"weave reset" unblocks a host whose router was killed': async ({ h1, client }, lab) => {
    await h1.stopRouter('SIGKILL');
    assert.equal(await client.reaches(SERVER, HTTPS), false);
    await h1.weaveOk('reset', '--force');
    await expectConnection(client, SERVER);
    const { stdout } = await lab.exec(h1.netns, ['sysctl', '-ar', 'ipv4.*\\.forwarding']);
    assert.match(stdout, /eth0.forwarding = 0/);
    assert.doesNotMatch(stdout, /= 1/);
  },
});
