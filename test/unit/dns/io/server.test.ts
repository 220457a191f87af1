/**
 * Tests the DNS server over real sockets: limits, malformed queries, failing upstream resolvers and
 * floods.
 */

import assert from 'node:assert/strict';
import { createSocket } from 'node:dgram';
import { connect } from 'node:net';
import { type TestContext, test } from 'node:test';
import { setTimeout as delay } from 'node:timers/promises';
import { encode } from 'dns-packet';
import { LocalDnsZone } from '../../../../dns/local-zone.ts';
import { parseAddressRecord } from '../../../../dns/record-data.ts';
import { parseCidr } from '../../../../lib/core/ip.ts';
import { ownHostMonitor } from '../../../../lib/sys/netlink/host-monitor.ts';
import { Mutator } from '../../../fuzz/mutator.ts';
import { querySeeds } from '../../../fuzz/targets-dns.ts';
import { searchSize } from '../../../support/thoroughness.ts';
import { waitFor } from '../../../support/wait.ts';
import { entry } from '../entries.ts';
import { ScriptedUpstream } from './scripted-upstream.ts';
import { DnsServerFixture, decodeAnswer } from './server-rig.ts';

/** Largest UDP payload that fits in a 1500-byte Ethernet MTU. */
const MAX_PACKET_BYTES = 1472;
const QUESTION = '03777777076578616d706c650000010001';

const query = (name: string, id = 7): Buffer =>
  encode({ type: 'query', id, flags: 0x0100, questions: [{ name, type: 'A' }] });

/**
 * Starts a DNS server with a scripted upstream resolver. The default timeout is generous because a
 * loaded host can stall this process for over a second.
 */
async function withUpstream(t: TestContext, timeoutMs = 5000) {
  const upstream = await ScriptedUpstream.start();
  t.after(() => upstream.close());
  const rig = await DnsServerFixture.start(t, {
    upstreams: ['127.0.0.1'],
    upstreamPort: upstream.port,
    upstreamTimeoutMs: timeoutMs,
  });
  return { upstream, rig };
}

/** The question `weave.local. IN A`. */
const LOCAL_QUESTION = '057765617665056c6f63616c0000010001';

test('malformed DNS queries are counted and either dropped or answered with an error code', async (t) => {
  const rig = await DnsServerFixture.start(t);
  const cases: readonly (readonly [string, string, string | null])[] = [
    ['a name that points to itself', `123401000001000000000000c00c00010001`, 'FORMERR'],
    ['a name that points ahead', `123401000001000000000000c01400010001`, 'FORMERR'],
    ['a label of 64 bytes', `12340100000100000000000040${'61'.repeat(64)}0000010001`, 'FORMERR'],
    [
      'a name of 300 bytes',
      `123401000001000000000000${`09${'61'.repeat(9)}`.repeat(30)}0000010001`,
      'FORMERR',
    ],
    ['records that are not there', `1234010000010000ffffffff${QUESTION}`, 'FORMERR'],
    [
      'two OPT records',
      `123401000001000000000002${QUESTION}${'0000291000000000000000'.repeat(2)}`,
      'FORMERR',
    ],
    [
      'EDNS of a version to come',
      `123401000001000000000001${LOCAL_QUESTION}0000291000000100000000`,
      'NOERROR',
    ],
    ['an update', `123428000001000000000000${QUESTION}`, 'NOTIMP'],
    ['half a header', '123401000001', null],
    ['an answer', `123481000001000000000000${QUESTION}`, null],
  ];
  for (const [what, hex, rcode] of cases) {
    const answer = await rig.udp(Uint8Array.fromHex(hex), rcode === null ? 100 : undefined);
    assert.equal(answer === null ? null : decodeAnswer(answer).rcode, rcode, what);
  }
  const newer = Uint8Array.fromHex(
    `123401000001000000000001${LOCAL_QUESTION}0000291000000100000000`,
  );
  const [opt] = decodeAnswer((await rig.udp(newer)) as Buffer).additionals ?? [];
  assert.equal((opt as { extendedRcode?: number } | undefined)?.extendedRcode, 1, 'BADVERS');
  const { drops, queries } = rig.server.status().counts;
  assert.deepEqual([drops.short, drops.response], [1, 1]);
  const rcodes = new Set(queries.map(({ rcode }) => rcode));
  assert.deepEqual(rcodes, new Set(['FORMERR', 'BADVERS', 'NOTIMP']));
  assert.equal(await rig.udp(Buffer.alloc(5000), 100), null);
  assert.equal(rig.server.status().counts.drops['too-large'], 1);
});

test('the DNS server keeps answering valid queries while it receives fuzzed packets', async (t) => {
  const { rig } = await withUpstream(t, 100);
  rig.names.register('one.weave.local.', 'c', parseAddressRecord('10.0.0.1'));
  const client = createSocket('udp4');
  t.after(() => client.close());
  const mutator = new Mutator(querySeeds());
  const packets = searchSize(5_000, 100_000);
  for (let seed = 0; seed < packets; seed++) {
    const packet = mutator.make(seed).slice(0, MAX_PACKET_BYTES);
    client.send(packet, rig.server.port, '127.0.0.1');
    if (seed % 500 === 0) await rig.tcp(packet);
    if (seed % 50 !== 0) continue;
    await waitFor(`a reply after packet ${seed}`, 30_000, async () => {
      const answer = await rig.udp(query('one.weave.local'));
      return answer !== null && decodeAnswer(answer).answers?.length === 1;
    });
  }
  const counted = (): number => {
    const { drops, queries } = rig.server.status().counts;
    return [...Object.values(drops), ...queries.map(({ count }) => count)].reduce((a, b) => a + b);
  };
  await waitFor('all packets', 10_000, () => counted() >= packets * (1 + 1 / 50));
  assert.equal(rig.server.status().counts.drops.fault, 0, rig.logged.join('\n'));
});

test('DNS error responses are rate-limited, but normal answers are not', async (t) => {
  const rig = await DnsServerFixture.start(t);
  rig.names.register('one.weave.local.', 'c', parseAddressRecord('10.0.0.1'));
  const bad = Uint8Array.fromHex('123401000001000000000000c00c00010001');
  let answered = 0;
  const client = createSocket('udp4');
  t.after(() => client.close());
  client.on('message', () => answered++);
  for (let i = 0; i < 200; i++) client.send(bad, rig.server.port, '127.0.0.1');
  await waitFor(
    'error responses to be rate-limited',
    2000,
    () => rig.server.status().counts.drops['error-rate'] > 100,
  );
  assert.ok(answered < 60, `${answered}`);
  assert.equal((await rig.ask('one.weave.local')).rcode, 'NOERROR');
});

test('concurrent identical DNS queries each get their own response', async (t) => {
  const { upstream, rig } = await withUpstream(t);
  upstream.delayMs = 200;
  const ids = Array.from({ length: 50 }, (_, i) => i + 1);
  const answers = await Promise.all(ids.map((id) => rig.udp(query('shared.example', id))));
  assert.deepEqual(
    answers.map((answer) => answer?.readUInt16BE(0)),
    ids,
  );
  const { upstreamFailures, forwarded } = rig.server.status().counts;
  assert.deepEqual([forwarded, upstreamFailures.timeout], [50, 0]);
});

/** Sends queries that the upstream resolver ignores. Returns a live list of the response codes. */
function sendSilentQueries(t: TestContext, port: number, count: number): readonly string[] {
  const client = createSocket('udp4');
  t.after(() => client.close());
  const rcodes: string[] = [];
  client.on('message', (answer) => rcodes.push(decodeAnswer(answer).rcode));
  for (let i = 0; i < count; i++) client.send(query(`silent.n${i}.example`, i), port, '127.0.0.1');
  return rcodes;
}

test('one client cannot use up all slots for forwarded DNS queries', async (t) => {
  // No query may time out and free its slot, however slow the machine is.
  const { rig } = await withUpstream(t, 600_000);
  const rcodes = sendSilentQueries(t, rig.server.port, 300);
  await waitFor('refusals', 3000, () => rig.server.status().counts.upstreamFailures.overload >= 44);
  await waitFor('a response', 3000, () => rcodes.length > 0);
  assert.ok(rcodes.every((rcode) => rcode === 'REFUSED'));
});

test('a forwarded DNS query that times out frees its slot', async (t) => {
  const { rig } = await withUpstream(t, 50);
  for (const total of [256, 512]) {
    sendSilentQueries(t, rig.server.port, 256);
    await waitFor('failures', 20_000, () => {
      const { queries } = rig.server.status().counts;
      return queries.some(({ rcode, count }) => rcode === 'SERVFAIL' && count === total);
    });
  }
  await waitFor('recovery', 3000, async () => (await rig.ask('www.example')).rcode === 'NOERROR');
});

test('DNS forwarding falls back to the second resolver if the first is slow or refuses the query', async (t) => {
  const slow = await ScriptedUpstream.start();
  const good = await ScriptedUpstream.start('127.0.0.2', slow.port);
  t.after(() => Promise.all([slow.close(), good.close()]));
  slow.delayMs = 60_000;
  const rig = await DnsServerFixture.start(t, {
    upstreams: ['127.0.0.1', '127.0.0.2'],
    upstreamPort: slow.port,
    upstreamTimeoutMs: 4000,
  });
  assert.equal((await rig.ask('www.example')).rcode, 'NOERROR');
  assert.equal(good.queries.length, 1);
  await rig.ask('again.example');
  assert.equal(slow.queries.length, 1, 'the slow upstream is now tried last');
  // A query refused by one resolver is sent to the other. If both refuse, the client gets REFUSED.
  slow.delayMs = 0;
  assert.equal((await rig.ask('refused.example')).rcode, 'REFUSED');
  for (const { queries } of [slow, good]) assert.equal(queries.at(-1)?.qname, 'refused.example.');
  assert.equal((await rig.ask('forged.example')).answers?.length, 1);
});

test('a truncated upstream response is retried over TCP if the client advertises a large EDNS buffer', async (t) => {
  const { rig } = await withUpstream(t);
  const opt = {
    type: 'OPT' as const,
    name: '.',
    udpPayloadSize: 1232,
    flags: 0,
    options: [],
    extendedRcode: 0,
    ednsVersion: 0,
    flag_do: false,
  };
  const roomy = await rig.ask('trunc.example', 'A', { additionals: [opt] });
  assert.deepEqual([roomy.flag_tc, roomy.answers?.length], [false, 1]);
  const plain = await rig.ask('trunc.example');
  assert.deepEqual([plain.flag_tc, plain.answers?.length], [true, 0]);
  // A response too large for the client is truncated, and the client gets all of it over TCP.
  const huge = await rig.ask('huge.example');
  assert.deepEqual([huge.flag_tc, huge.answers?.length, huge.rcode], [true, 0, 'NOERROR']);
  const cut = await rig.ask('huge.example', 'A', { additionals: [opt] });
  assert.deepEqual([cut.flag_tc, cut.additionals?.map(({ type }) => type)], [true, ['OPT']]);
  assert.equal((await rig.ask('huge.example', 'A', {}, 'tcp')).answers?.length, 80);
});

test('an unroutable upstream resolver causes SERVFAIL without crashing the DNS server', async (t) => {
  // connect(2) fails immediately for this address, as it does when there is no route.
  const rig = await DnsServerFixture.start(t, { upstreams: ['fe80::1'] });
  assert.deepEqual(rig.server.status().upstreams, ['fe80::1']);
  assert.equal((await rig.ask('www.example')).rcode, 'SERVFAIL');
  assert.ok(rig.server.status().counts.upstreamFailures.unreachable > 0);
});

test('DNS queries are forwarded to IPv6 resolvers over UDP and TCP', async (t) => {
  const upstream = await ScriptedUpstream.start('::1').catch(() => null);
  if (upstream === null) {
    t.skip('needs IPv6 on loopback');
    return;
  }
  t.after(() => upstream.close());
  const rig = await DnsServerFixture.start(t, { upstreams: ['::1'], upstreamPort: upstream.port });
  for (const transport of ['udp', 'tcp'] as const) {
    assert.equal((await rig.ask('www.example', 'A', {}, transport)).answers?.length, 1);
  }
});

test('reverse DNS queries for overlay subnets are answered locally, and all others are forwarded', async (t) => {
  const { upstream, rig } = await withUpstream(t);
  rig.networks = ['10.32.0.0/12', '10.9.8.0/24', 'fd00:1:2::a20:0/107'].map(parseCidr);
  await rig.server.refresh();
  const ask = async (name: string, tree = 'in-addr') => {
    upstream.queries.length = 0;
    const { rcode } = await rig.ask(`${name}${tree}.arpa`, 'PTR');
    return `${rcode}${upstream.queries.length > 0 ? ' forwarded' : ''}`;
  };
  assert.equal(await ask('1.0.32.10.'), 'NXDOMAIN');
  assert.equal(await ask('1.0.47.10.'), 'NXDOMAIN');
  assert.equal(await ask('1.0.48.10.'), 'NOERROR forwarded');
  assert.equal(await ask('33.10.'), 'NOERROR');
  assert.equal(await ask('8.9.10.'), 'NOERROR');
  assert.equal(await ask('9.10.'), 'NOERROR forwarded');
  assert.equal(await ask('x.0.32.10.'), 'NXDOMAIN');
  assert.equal(await ask('10.'), 'NOERROR forwarded');
  const zone = `2.a.${'0.'.repeat(13)}2.0.0.0.1.0.0.0.0.0.d.f.`;
  assert.equal(await ask(`5.0.0.0.0.${zone}`, 'ip6'), 'NXDOMAIN');
  assert.equal(await ask(`5.0.0.0.1.${zone}`, 'ip6'), 'NXDOMAIN');
  assert.equal(await ask(`5.0.0.0.0.${zone.replace('2', '4')}`, 'ip6'), 'NOERROR forwarded');
  assert.equal(await ask(`0.0.${zone}`, 'ip6'), 'NOERROR');
  assert.equal(await ask(`g.0.0.0.0.${zone}`, 'ip6'), 'NXDOMAIN');
  assert.equal(await ask(zone, 'ip6'), 'NOERROR');
  assert.equal(await ask('0.d.f.', 'ip6'), 'NOERROR forwarded');
});

test('the DNS server answers pipelined TCP queries and closes idle connections', async (t) => {
  const rig = await DnsServerFixture.start(t);
  rig.names.register('one.weave.local.', 'c', parseAddressRecord('10.0.0.1'));
  const socket = connect(rig.server.port, '127.0.0.1');
  const message = query('one.weave.local');
  const framed = Buffer.concat([Buffer.from([message.length >> 8, message.length & 255]), message]);
  let received = 0;
  socket.on('data', (chunk) => {
    received += chunk.length;
  });
  const closed = new Promise((resolve) => socket.once('close', resolve));
  // Send 499 queries in one write, then the last query one byte at a time.
  socket.write(Buffer.concat(Array.from({ length: 499 }, () => framed)));
  for (const byte of framed) socket.write(Buffer.from([byte]));
  const answerBytes = 2 + message.length + 16;
  await waitFor('all replies', 3000, () => received === 500 * answerBytes);
  socket.destroy();
  await closed;
  const idle = connect(rig.server.port, '127.0.0.1');
  await waitFor('the idle connection to close', 10_000, () => idle.closed);
});

test('the DNS server reports a listen address that is in use and binds to it when it becomes free', async (t) => {
  const other = createSocket('udp4');
  await new Promise<void>((resolve) => other.bind(0, '127.0.0.1', resolve));
  const { port } = other.address();
  const absent = await DnsServerFixture.start(t, { listen: { host: '192.0.2.1', port } });
  const failures = [`192.0.2.1 port ${port}: this host has no such address`];
  assert.deepEqual(absent.server.status().failures, failures);
  for (const host of ['127.0.0.1', '0.0.0.0']) {
    const rig = await DnsServerFixture.start(t, { listen: { host, port } });
    const taken = [`127.0.0.1 port ${port}: another program uses this address`];
    assert.deepEqual(rig.server.status().failures, taken);
    if (host !== '0.0.0.0') continue;
    other.close();
    await rig.server.refresh();
    assert.deepEqual(rig.server.status().failures, []);
  }
});

test('the DNS server logs an unreadable resolv.conf once and ignores invalid nameserver entries', async (t) => {
  const rig = await DnsServerFixture.start(t, { resolvConfPath: '/nonexistent/resolv.conf' });
  assert.equal(rig.logged.filter((line) => line.includes('unable to read')).length, 1);
  assert.deepEqual(rig.server.status().upstreams, []);
  assert.equal((await rig.ask('www.example')).rcode, 'SERVFAIL');
  const named = await DnsServerFixture.start(t, { upstreams: ['dns.example', '192.0.2.1'] });
  assert.deepEqual(named.server.status().upstreams, ['192.0.2.1']);
  named.writeResolvConf(['192.0.2.7']);
  await waitFor('new resolvers', 5000, () => `${named.server.status().upstreams}` === '192.0.2.7');
  await delay(0);
});

test('the DNS server keeps answering when listing network interfaces fails', async (t) => {
  const rig = await DnsServerFixture.start(t, { listen: { host: null, port: 0 } });
  rig.names.register('one.weave.local.', 'c', parseAddressRecord('10.0.0.1'));
  const before = rig.server.status().addresses;
  const failing = t.mock.method(ownHostMonitor, 'interfaces', () => {
    throw new Error('socket: too many open files');
  });
  await rig.server.refresh();
  assert.ok(failing.mock.callCount() > 0);
  assert.deepEqual(rig.server.status().addresses, before);
  assert.equal((await rig.ask('one.weave.local')).answers?.length, 1);
});

test('a CNAME resolves wherever its target is', async (t) => {
  const { rig } = await withUpstream(t);
  const resolve = async (name: string, data: string, transport: 'udp' | 'tcp' = 'udp') => {
    rig.names.register(`${name}.weave.local.`, 'c', { type: 'CNAME', data });
    const { rcode, answers = [] } = await rig.ask(`${name}.weave.local`, 'A', {}, transport);
    return [rcode, ...answers.map((a) => `${a.name} ${a.type} ${'data' in a && a.data}`)];
  };
  rig.names.register('one.weave.local.', 'c', parseAddressRecord('10.0.0.1'));
  // A peer must not be able to answer for an external name.
  rig.names.table.merge([entry({ hostname: 'db.example.com.' })]);
  for (const transport of ['udp', 'tcp'] as const) {
    assert.deepEqual(await resolve(transport, 'db.example.com.', transport), [
      'NOERROR',
      `${transport}.weave.local CNAME db.example.com`,
      'db.example.com A 192.0.2.1',
    ]);
  }
  assert.equal((await resolve('chain', 'udp.weave.local.')).at(-1), 'db.example.com A 192.0.2.1');
  assert.equal((await resolve('cut', 'trunc.example.')).at(-1), 'trunc.example A 192.0.2.1');
  assert.equal((await resolve('short', 'one.')).at(-1), 'one A 10.0.0.1');
  assert.deepEqual(await resolve('gone', 'nx.example.'), [
    'NXDOMAIN',
    'gone.weave.local CNAME nx.example',
  ]);
  assert.deepEqual(await resolve('broken', 'refused.example.'), ['SERVFAIL']);
});

test("the target of a container's CNAME is resolved by the container's own resolver", async (t) => {
  const { rig, upstream } = await withUpstream(t);
  rig.names.register('db.weave.local.', 'c', { type: 'CNAME', data: 'db.example.com.' });
  const zone = new LocalDnsZone(
    { domain: rig.names.domain, ttlSeconds: 1 },
    { nameTable: rig.names.table, overlayNetworks: () => [] },
  );
  const forward = async (message: Buffer) =>
    encode({
      ...decodeAnswer(message),
      type: 'response',
      answers: [
        { type: 'CNAME', name: 'db.example.com', data: 'edge.example.net' },
        { type: 'A', name: 'edge.example.net', data: '198.51.100.7' },
      ],
      additionals: [{ type: 'A', name: 'ns.example.net', data: '198.51.100.53' }],
    });
  const answer = await new Promise<Buffer | null>((reply) => {
    const client = { address: 'c', transport: 'udp', reply, container: { zone, forward } } as const;
    void rig.server.handleQuery(query('db.weave.local'), client);
  });
  const { answers = [] } = decodeAnswer(answer ?? assert.fail());
  assert.deepEqual(
    answers.map((record) => 'data' in record && record.data),
    ['db.example.com', '198.51.100.7'],
  );
  assert.deepEqual(upstream.queries, []);
});
