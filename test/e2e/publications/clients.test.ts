/**
 * Tests the clients of published ports: over IPv6, without ICMP, in large numbers, and with a
 * container as the target.
 *
 * @tools dig
 * @safety
 */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { buffer } from 'node:stream/consumers';
import { MAX_UDP_FLOWS } from '../../../features/publications/target-rules.ts';
import { FAMILIES, type Family } from '../../../lib/core/ip.ts';
import { e2e } from '../../support/e2e.ts';
import { changeRule, Member } from '../../support/lab/named-hosts.ts';
import {
  CLIENT_ADDRESSES,
  createPublishedHome,
  SERVER_ADDRESSES,
} from '../../support/lab/published-home.ts';
import { SAFETY_VIOLATION } from '../../support/safety.ts';
import { SETTLE_MS } from '../../support/traffic/packet-sockets.ts';
import { NamespaceSockets } from '../../support/traffic/station.ts';
import { holdFor, waitFor } from '../../support/wait.ts';

const SOON_MS = 30_000;

/** Answers each datagram with its source address and its length. */
const UDP_SERVICE = `for (const [address, port] of JSON.parse(process.argv[1])) {
  const socket = require('dgram').createSocket(address.includes(':') ? 'udp6' : 'udp4');
  socket.on('message', (data, from) => socket.send(
    from.address.replace('::ffff:', '') + ' ' + data.length, from.port, from.address, () => {}));
  socket.bind(port, address);
}`;
/** Prints the answer to a datagram from a new port. It repeats, as a large one may need ICMP. */
const UDP_CLIENT = `const [, address, port, bytes] = process.argv;
const socket = require('dgram').createSocket(address.includes(':') ? 'udp6' : 'udp4');
socket.on('error', () => {}).on('message', (data) => { console.log(String(data)); process.exit(); });
socket.connect(port, address, () => setInterval(() => socket.send(Buffer.alloc(+bytes)), 200));
setTimeout(process.exit, 3000);`;

e2e('published ports serve every kind of client', ['dig'], async (lab, t) => {
  const { home, server, client } = await createPublishedHome(lab);
  const visitor = new NamespaceSockets(lab, client);
  const service = Member.of(home, [25]);
  const publish = (from: string, to: string) => home.weaveOk('publish', `host2:${from}`, to);
  const run = async (netns: string, ...argv: string[]) =>
    (await lab.exec(netns, argv)).stdout.trim();
  const ask = (family: Family, port: number, bytes = 1) =>
    run(
      client,
      process.execPath,
      '-e',
      UDP_CLIENT,
      SERVER_ADDRESSES[family],
      `${port}`,
      `${bytes}`,
    );
  const serveUdp = async (netns: string, sockets: [string, number][]) => {
    lab.start(netns, [process.execPath, '-e', UDP_SERVICE, JSON.stringify(sockets)], {
      label: 'udp',
    });
    await waitFor('the service', SOON_MS, async () =>
      (await run(netns, 'ss', '-lun')).includes(`:${sockets.at(-1)?.[1]} `),
    );
  };
  const assertServed = async (target: Member, tcpPort: number, udpPort: number) => {
    for (const family of FAMILIES) {
      await waitFor(`an IPv${family} client`, SOON_MS, () =>
        visitor.reaches(SERVER_ADDRESSES[family], tcpPort),
      );
      await waitFor(
        'its address',
        SOON_MS,
        () => target.callers.at(-1) === CLIENT_ADDRESSES[family],
      );
      assert.equal(await ask(family, udpPort), `${CLIENT_ADDRESSES[family]} 1`);
    }
  };
  const canForwardIpv6 = (await run(server.netns, 'sysctl', '-a')).includes('force_forwarding');
  if (!canForwardIpv6) lab.sysctl(server.netns, 'net/ipv6/conf/all/forwarding', '1');

  await t.test('IPv6 clients keep their address, although the home has no IPv6 line', async () => {
    await serveUdp(home.netns, [
      ['::', 56],
      ['::', 54],
      [service.ipv4, 55],
    ]);
    assert.match(await publish('25', 'host1:25'), /forwarded from .*:25\/tcp too/);
    await publish('56/udp', 'host1:56');
    await assertServed(service, 25, 56);
    assert.equal(await ask(6, 56, 3000), `${CLIENT_ADDRESSES[6]} 3000`, 'fragments');
    await Promise.all([home, server].map(({ netns }) => run(netns, 'nft', 'flush', 'ruleset')));
    await assertServed(service, 25, 56);
  });

  await t.test('a port that fails only over IPv6 does not count as working', async () => {
    await serveUdp(home.netns, [['0.0.0.0', 57]]);
    const { code, stdout } = await home.weave('publish', 'host2:57/udp', 'host1:57');
    assert.equal(await ask(4, 57), `${CLIENT_ADDRESSES[4]} 1`);
    assert.equal(code, 6, stdout);
    assert.match(stdout, /nothing listens .* only IPv6 clients.*including \[::\]/s);
    assert.match((await home.weave('status')).stdout, /^WARNING.*only IPv6 clients/ms);
    await home.weaveOk('publish', '--remove', 'host2:57/udp');
  });

  await t.test("private sources and the home's own prefix are refused", async () => {
    lab.ip(home.netns, ['addr add 2001:db8:9::2/64 dev line nodad']);
    await waitFor('the new prefix', SOON_MS, async () =>
      (await run(home.netns, 'nft', 'list', 'table', 'ip6', 'weave-publish')).includes('db8:9::'),
    );
    await publish('25/udp', 'host1:25');
    for (const source of ['2001:db8:8::7', 'fd12::7', '2001:db8:9::7']) {
      lab.ip(client, [
        `addr add ${source}/128 dev wan nodad`,
        `route replace ${SERVER_ADDRESSES[6]} dev wan src ${source}`,
      ]);
      visitor.send(SERVER_ADDRESSES[6], 25, source);
      await holdFor(SETTLE_MS);
      lab.ip(client, [`route del ${SERVER_ADDRESSES[6]}`, `addr del ${source}/128 dev wan`]);
    }
    const heard = [...service.heard].filter(Boolean);
    assert.deepEqual(heard, ['2001:db8:8::7'], SAFETY_VIOLATION);
  });

  await t.test('the server routes no other IPv6 traffic', { skip: !canForwardIpv6 }, async () => {
    const nas = lab.addNetns('nas');
    lab.addVethPair({ netns: server.netns, device: 'nas' }, { netns: nas, device: 'eth0' }, 1500);
    lab.ip(server.netns, ['addr add fd34::1/64 dev nas nodad']);
    lab.ip(nas, ['addr add fd34::2/64 dev eth0 nodad', 'route add default via fd34::1']);
    lab.ip(client, [`route add fd34::2 via ${SERVER_ADDRESSES[6]}`]);
    const sockets = new NamespaceSockets(lab, nas, [26]);
    const isRouted = async (): Promise<boolean> => {
      const text = randomBytes(8).toString('hex');
      visitor.send('fd34::2', 26, text);
      await holdFor(SETTLE_MS);
      return sockets.heard.has(text);
    };
    lab.sysctl(server.netns, 'net/ipv6/conf/all/forwarding', '1');
    await waitFor("the operator's own forwarding", SOON_MS, isRouted);
    lab.sysctl(server.netns, 'net/ipv6/conf/all/forwarding', '0');
    await assertServed(service, 25, 56);
    assert.equal(await isRouted(), false, SAFETY_VIOLATION);
  });

  await t.test(
    "one port's UDP flows close no other port, and a full port is reported",
    async () => {
      await publish('54/udp', 'host1:54');
      // This socket is bound to an IPv4 address, so it fails over IPv6.
      assert.equal((await home.weave('publish', 'host2:55/udp', 'host1:55')).code, 6);
      assert.equal(await ask(4, 55), `${CLIENT_ADDRESSES[4]} 1`);
      const listSet = (name: string) =>
        run(home.netns, 'nft', 'list', 'set', 'ip', 'weave-publish', name);
      assert.doesNotMatch(await listSet('udp-clients-55'), /elements/, 'a bound socket has state');
      // Filling the set directly is much faster than sending the flows. The router undoes that
      // until its first periodic check of the new table.
      await waitFor('the set to keep an element', 2 * SOON_MS, async () => {
        lab.nft(home.netns, 'add element ip weave-publish udp-clients-54 { 192.0.2.99 . 1 . 54 }');
        await holdFor(2_500);
        return (await listSet('udp-clients-54')).includes('192.0.2.99');
      });
      const used = (await listSet('udp-clients-54')).match(/expires/g)?.length ?? 0;
      const flows = Array.from(
        { length: MAX_UDP_FLOWS - used },
        (_, at) => `192.0.2.${at >> 15} . ${at & 0x7fff} . 54`,
      );
      for (let at = 0; at < flows.length; at += 0x8000) {
        const elements = flows.slice(at, at + 0x8000).join(',');
        lab.nft(home.netns, `add element ip weave-publish udp-clients-54 { ${elements} }`);
      }
      assert.equal(await ask(4, 54), '', SAFETY_VIOLATION);
      assert.equal(await ask(4, 56), `${CLIENT_ADDRESSES[4]} 1`);
      await waitFor('the warning', SOON_MS, async () =>
        /54.*drops new clients/.test((await server.weave('status')).stdout),
      );
      const { body } = await home.api('GET', '/metrics');
      assert.match(body, /^weave_published_drops_total\{port="54.*too-many-flows.*\} [1-9]/m);
      assert.match(
        (await server.api('GET', '/metrics')).body,
        /^weave_published_conntrack_\w+ \d/m,
      );
      await home.weaveOk('publish', '--remove', 'host2:54/udp');
    },
  );

  const web = await Member.attach(home, ['web'], [80]);

  await t.test("a container's name is a target, and its rules apply", async () => {
    await serveUdp(web.netns, [['::', 443]]);
    await changeRule(home, 'nobody web');
    assert.match(await publish('80', 'web:80'), /now reaches/);
    await publish('443/udp', 'web:443');
    await assertServed(web, 80, 443);
    await home.weaveOk('publish', '--remove', 'host2:443/udp');
    assert.doesNotMatch(await run(web.netns, 'ip', 'rule'), /sport 443/);
  });

  await t.test(
    "a published port 53 leads to another DNS server, never to the router's",
    async () => {
      // The port is published, but nothing listens on it yet.
      assert.equal((await home.weave('publish', 'host2:53/udp', 'host1:53')).code, 6);
      const query = ['dig', '+tries=1', '+time=1', `@${SERVER_ADDRESSES[4]}`, 'host1.weave.local'];
      assert.doesNotMatch(await run(client, ...query), /status: /);
      await serveUdp(home.netns, [['::', 53]]);
      for (const family of FAMILIES)
        assert.equal(await ask(family, 53), `${CLIENT_ADDRESSES[family]} 1`);
      await home.weaveOk('publish', '--remove', 'host2:53/udp');
    },
  );

  await t.test("the router's DNS port and a machine on the LAN are refused", async () => {
    assert.match((await home.weave('publish', 'host2:53/udp', 'host1:6787')).stderr, /DNS server/);
    const { code, stderr } = await home.weave('publish', 'host2:81', '192.168.1.9:80');
    assert.equal(code, 1);
    assert.match(stderr, /install Weave Net on that machine.*reverse proxy/);
  });

  await t.test(
    'an upload without ICMP survives a path that narrows, and a narrow one',
    async () => {
      lab.nft(
        client,
        `table inet quiet { chain in { type filter hook input priority 0
        icmp type destination-unreachable drop; icmpv6 type packet-too-big drop; }; }`,
      );
      const connectAll = () =>
        FAMILIES.map((family) => visitor.connect(SERVER_ADDRESSES[family], 80));
      const data = randomBytes(300_000);
      const count = web.accepted.length;
      const early = connectAll();
      await waitFor('the connections', SOON_MS, () => web.accepted.length === count + early.length);
      // Only the direction towards the home narrows.
      lab.ip(server.netns, [`route add ${home.address} dev eth0 mtu lock 1400`]);
      for (const socket of early) assert.ok(data.equals(await buffer(socket.end(data))));
      const mtu = Number((await server.connections())[0]?.Attrs?.mtu);
      assert.ok(mtu < 1376, `the path has not narrowed: ${mtu}`);
      const late = connectAll();
      await waitFor('the connections', SOON_MS, () => late.every((socket) => !socket.connecting));
      const sizes = (await run(client, 'ss', '-tin', 'state', 'established')).match(
        /(?<= mss:)\d+/g,
      );
      assert.ok(Math.max(...(sizes ?? ['Infinity']).map(Number)) <= mtu - 52, `MSS ${sizes}`);
      for (const socket of late) assert.ok(data.equals(await buffer(socket.end(data))));
    },
  );

  await t.test('a reset turns IPv6 forwarding off again', { skip: !canForwardIpv6 }, async () => {
    const read = () => run(server.netns, 'sysctl', '-n', 'net.ipv6.conf.wan.force_forwarding');
    await server.stopRouter('SIGKILL');
    assert.equal(await read(), '1');
    await server.weaveOk('reset', '--force');
    assert.equal(await read(), '0', SAFETY_VIOLATION);
  });
});
