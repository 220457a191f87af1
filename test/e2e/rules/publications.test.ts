/**
 * Publishes a home's ports on a server, and walks the table of docs/security.md.
 *
 *   client 198.51.100.4 ──┬── cloud 198.51.100.1 ── host1, the server
 *   host3, a worker ──────┴── carrier-grade NAT ─── host2, the home: the admin, with Docker
 *
 * @suite ci
 * @tools docker iptables socat
 * @safety
 */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { buffer } from 'node:stream/consumers';
import { e2e } from '../../support/e2e.ts';
import { removeContainers, waitNoProblems } from '../../support/lab/compose-hosts.ts';
import type { Host } from '../../support/lab/host.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { Member } from '../../support/lab/named-hosts.ts';
import { Internet } from '../../support/lab/sites.ts';
import { WholeHost } from '../../support/lab/whole-host.ts';
import { readTableRows } from '../../support/markdown-tables.ts';
import { SAFETY_VIOLATION } from '../../support/safety.ts';
import { SETTLE_MS } from '../../support/traffic/packet-sockets.ts';
import { ProbeNetwork } from '../../support/traffic/probe-network.ts';
import { NamespaceSockets } from '../../support/traffic/station.ts';
import { holdFor, waitFor } from '../../support/wait.ts';

const SOON_MS = 20_000;
const PUBLIC = '198.51.100.1';
/** A program on the home listens on the first two, and only the first is published. */
const PORTS = { published: 25, other: 26, container: 8080, silent: 27, blocked: 28 };

async function createNetwork(lab: Lab) {
  const internet = new Internet(lab);
  const cloud = internet.addSite('cloud', { openPorts: [25, 27, 80, 9000, 9001] });
  const site = internet.addSite('cgnat');
  const labHosts = { server: cloud.host, home: site.host, worker: internet.addPublicHost() };
  const client = internet.addPublicHost();
  lab.ip(labHosts.worker.netns, [`route add default via ${internet.address}`]);
  const boots = Object.values(labHosts).map((host) => WholeHost.boot(host, {}));
  const [server, home, worker] = (await Promise.all(boots)) as [WholeHost, WholeHost, WholeHost];
  await Promise.all([home.startDocker(), home.ok('weave launch')]);
  const invite = async () => /weave-[\w-]{54,}/.exec(await home.ok('weave join-token'))?.[0];
  await Promise.all([
    server.ok(`echo ${await invite()} | weave join ${site.host.address}`),
    waitFor('the server', SOON_MS, () => server.ok('ss -ltn | grep :6783')).then(() =>
      home.ok(`weave connect ${PUBLIC}`),
    ),
    home.importBusyboxImages(),
  ]);
  await worker.ok(`echo ${await invite()} | weave join ${PUBLIC}`);
  return { site, labHosts, client, server, home, worker };
}

/** Sends a packet for each cell of the document's table, and returns the table that results. */
async function walkTable(hosts: Record<'server' | 'home' | 'worker', Host>, rows: string[][]) {
  const { lab } = hosts.home;
  const [server, home, worker] = [hosts.server, hosts.home, hosts.worker].map((host) =>
    Member.of(host),
  ) as [Member, Member, Member];
  const network = new ProbeNetwork(lab, [home.netns]);
  const results: string[][] = [];
  for (const [sender = '', source = ''] of rows) {
    const member = sender === 'the server' ? server : worker;
    const sources = { public: '203.0.113.7', private: '192.168.1.7', loopback: '127.0.0.1' };
    const packet = {
      netns: member.netns,
      device: 'weave',
      macs: { from: sender.includes('MAC') ? server.mac : member.mac, to: home.mac },
      ips: { from: sources[source as keyof typeof sources] ?? member.ipv4, to: home.ipv4 },
    };
    const cells = [PORTS.published, PORTS.other].map((port) =>
      (['tcp', 'udp'] as const).map((protocol) => network.send({ ...packet, protocol, port })),
    );
    await holdFor(SETTLE_MS);
    network.receive();
    const describe = (probes: (typeof cells)[number]): string =>
      [...new Set(probes.map((probe) => (probe.hasArrived() ? 'yes' : 'no')))].join();
    results.push([sender, source, ...cells.map(describe)]);
  }
  return results;
}

e2e("a published port sees each client's address, and opens nothing else", [], async (lab, t) => {
  const { site, labHosts, client, server, home, worker } = await createNetwork(lab);
  const service = new NamespaceSockets(lab, site.host.netns, [PORTS.published, PORTS.other, 9001]);
  const visitor = new NamespaceSockets(lab, client.netns);
  const publish = (words: string) => home.ok(`weave publish ${words} 2>&1; echo "exit $?"`);

  const waitUntilServed = () =>
    waitFor('the service to see the client', SOON_MS, async () => {
      service.callers.length = 0;
      const text = randomBytes(8).toString('hex');
      visitor.send(PUBLIC, PORTS.published, text);
      assert.ok(await visitor.reaches(PUBLIC, PORTS.published));
      await holdFor(SETTLE_MS);
      assert.deepEqual(service.callers, [client.address]);
      return service.heard.has(text);
    });

  await t.test('refuses ports that are in use, mistakes and workers', async () => {
    new NamespaceSockets(lab, labHosts.server.netns, [22]);
    for (const port of ['22', '6783', '6784/udp', '20-30'])
      assert.match(await publish(`host1:${port} host2:${port}`), /already uses port.*\nexit 1/);
    for (const words of [
      'host1:0 host2:1',
      'host9:1 host2:1',
      'host1:1-2 host2:3-4',
      'host1 host2',
    ])
      assert.match(await publish(words), /nothing was changed\nexit 1/);
    assert.match(await server.ok('! weave publish host1:25 host2:25 2>&1'), /is a worker/);
  });

  await t.test('leads TCP, UDP and ranges to a program', async () => {
    assert.equal(
      await publish('host1:25 host2:25'),
      `${PUBLIC}:25/tcp now reaches host2:25, which sees each client's own address.\nexit 0\n`,
    );
    assert.deepEqual(service.callers, [], 'the service has noticed a test');
    await home.ok('weave publish host1:25/udp host2:25');
    await home.ok('weave publish host1:9000-9001 host2:9000-9001');
    await waitUntilServed();
    assert.ok(await visitor.reaches(PUBLIC, 9001));
    assert.match(await worker.ok('weave status'), /host1:9000-9001\/tcp/);
    await waitNoProblems([server, home]);
  });

  await t.test('replies come from the server, even if the socket has no address', async () => {
    const network = new ProbeNetwork(lab, []);
    network.answer(site.host.netns, '0.0.0.0', 9000);
    await home.ok('weave publish host1:9000/udp host2:9000');
    const socat = `echo hello | socat -t.5 - UDP:${PUBLIC}:9000`;
    assert.equal((await lab.exec(client.netns, ['sh', '-c', socat])).stdout, 'reply');
  });

  await t.test('carries a large transfer in both directions', async () => {
    const data = randomBytes(8 << 20);
    assert.ok(data.equals(await buffer(visitor.connect(PUBLIC, PORTS.published).end(data))));
    const metrics = await server.ok('busybox wget -qO- 127.0.0.1:6782/metrics');
    assert.match(metrics, /^weave_publi\w+_bytes_total\{.*25\/tcp.*\} \d{7}/m);
  });

  await t.test("leads to a container's port", async () => {
    await home.ok(`docker run -d --stop-signal KILL --name web -p ${PORTS.container}:80 busybox \
      busybox httpd -fv -p 0.0.0.0:80`);
    assert.match(await publish(`host1:80 host2:${PORTS.container}`), /now reaches/);
    await buffer(visitor.connect(PUBLIC, 80).end('GET / HTTP/1.0\r\n\r\n'));
    assert.ok((await home.ok('docker logs web 2>&1')).includes(`${client.address}:`));
  });

  await t.test('admits the senders that the table names, and no others', async () => {
    const [, ...rows] = readTableRows('docs/security.md', 'Who may reach a port');
    assert.deepEqual(await walkTable(labHosts, rows), rows, SAFETY_VIOLATION);
    await home.ok('weave allow any-worker any-admin');
    const open = rows.map((row) => {
      const [sender = '', source] = row;
      if (source !== 'overlay') return row;
      return [sender, source, sender === 'the server' ? 'no' : 'yes', 'yes'];
    });
    assert.deepEqual(await walkTable(labHosts, open), open, SAFETY_VIOLATION);
    await home.ok('weave allow --remove any-worker any-admin');
  });

  await t.test('survives `weave expose`, a flush, restarts and a new address', async () => {
    const changes = [
      () => Promise.all([server.ok('weave expose'), home.ok('weave expose')]),
      () => Promise.all([server, home].map((host) => host.ok('nft flush ruleset'))),
      () => Promise.all([server, home].map((host) => host.ok('weave stop && weave launch'))),
      () => site.changeAddress(),
    ];
    for (const change of changes) {
      await change();
      await waitUntilServed();
    }
  });

  await t.test("blocks Docker's proxy, which would hide the clients since the flush", async () => {
    assert.equal(await visitor.reaches(PUBLIC, 80), false, SAFETY_VIOLATION);
    await waitFor('the session', SOON_MS, async () =>
      /proxy would hide the clients/.test(await home.ok('! weave trace any host1 80')),
    );
    await home.ok('weave publish --remove host1:80');
  });

  await t.test(
    "reports what the home drops: UDP in its firewall, and the server's own",
    async () => {
      await home.ok(`nft 'table ip own { chain in { type filter hook input priority 0
      udp dport 25 drop; }; }'`);
      assert.match(await home.ok('! weave trace any host1 25/udp'), /firewall of host2/);
      await home.ok('nft delete table ip own');
      assert.match(await server.ok('! weave trace host1 host2 25'), /only public clients/);
    },
  );

  await t.test('tells a blocked port from one on which nothing listens', async () => {
    for (const [port, cause] of [
      [`${PORTS.silent} host2:${PORTS.silent}`, /nothing listens on host2:27/],
      [`${PORTS.blocked} host2:${PORTS.other}`, /did not reach host1.*\n.*open 28\/tcp/],
    ] as const) {
      const [number] = port.split(' ');
      assert.match(await publish(`host1:${port}`), new RegExp(`${cause.source}.*\nexit 6`, 's'));
      assert.match(await worker.ok(`! weave trace any host1 ${number}`), cause);
      await home.ok(`weave publish --remove host1:${number}`);
    }
  });

  await t.test('stays open under a later rule, which opens nothing else', async () => {
    const overlayAddress = Member.of(labHosts.home).ipv4;
    const neighbour = new NamespaceSockets(lab, labHosts.worker.netns);
    assert.match(
      await home.ok(`weave allow host3 host2:${PORTS.other}`),
      /stay open to public clients: tcp\/25, /,
    );
    assert.ok(await visitor.reaches(PUBLIC, PORTS.published));
    await waitUntilServed();
    assert.ok(await neighbour.reaches(overlayAddress, PORTS.other));
    assert.equal(await neighbour.reaches(overlayAddress, PORTS.published), false, SAFETY_VIOLATION);
  });

  await t.test('obeys a rule for its port, which asks first', async () => {
    assert.match(await home.ok('! weave allow host3 host2:25 2>&1'), /'weave allow any host2:25'/);
    await home.ok('weave allow --yes host3 host2:25');
    assert.equal(await visitor.reaches(PUBLIC, PORTS.published), false, SAFETY_VIOLATION);
    assert.match(await home.ok('! weave trace any host1 25'), /'weave allow any host2:25'/);
    await home.ok('weave allow --yes --remove host3 host2:25');
    await waitUntilServed();
  });

  await t.test('a removal ends the connections', async () => {
    const socket = visitor.connect(PUBLIC, PORTS.published).resume();
    await waitFor('the connection', SOON_MS, () => !socket.connecting);
    assert.match(await publish('--remove host1:25'), /no longer published.\nexit 0/s);
    socket.write('more');
    await waitFor('the reset', SOON_MS, () => socket.destroyed);
    assert.equal(socket.bytesRead, 0, SAFETY_VIOLATION);
  });

  await t.test('names an unreachable home', async () => {
    site.cutLine();
    assert.match(await server.ok('! weave trace any host1 25/udp'), /host2 does not answer/);
  });

  await removeContainers([home]);
});
