/** Tests that a query for an outside name, and its response, pass through the server unchanged. */
import assert from 'node:assert/strict';
import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { type AddressInfo, createServer } from 'node:net';
import { type TestContext, test } from 'node:test';
import { encode } from 'dns-packet';
import { LocalDnsZone } from '../../../../dns/local-zone.ts';
import { fc } from '../../../support/fast-check.ts';
import { DnsServerFixture, decodeAnswer } from './server-rig.ts';

const u16 = (...values: number[]): Buffer =>
  Buffer.from(values.flatMap((value) => [value >> 8, value & 0xff]));
const withLength = (bytes: Uint8Array): Buffer => Buffer.concat([u16(bytes.length), bytes]);
const encodeName = (labels: readonly Uint8Array[]): Buffer =>
  Buffer.concat([...labels.flatMap((label) => [Uint8Array.of(label.length), label]), Buffer.of(0)]);
const questionOf = (...labels: string[]): Buffer =>
  Buffer.concat([
    u16(1, 0x0100, 1, 0, 0, 0),
    encodeName(labels.map((l) => Buffer.from(l))),
    u16(1, 1),
  ]);

const anyU16 = fc.integer({ min: 0, max: 0xffff });
const label = fc.oneof(
  fc.uint8Array({ minLength: 1, maxLength: 63, size: 'max' }),
  // Some of these would read as the overlay's domain if the labels were simply joined with dots.
  fc
    .constantFrom('Printer v1.2', '.', '\\', 'db.weave', 'weave.local', 'LOCAL', '_ipp', 'Büro')
    .map((text) => Buffer.from(text)),
);
const ednsOption = fc
  .tuple(anyU16, fc.uint8Array({ maxLength: 40 }))
  .map(([code, data]) => Buffer.concat([u16(code), withLength(data)]));
const opt = fc
  .tuple(anyU16, fc.constantFrom(0, 0, 1, 255), anyU16, fc.array(ednsOption, { maxLength: 3 }))
  .map(([udpBytes, version, flags, options]) =>
    Buffer.concat([
      Buffer.of(0),
      u16(41, udpBytes, version, flags),
      withLength(Buffer.concat(options)),
    ]),
  );

/** A query with two or three labels, and a response whose records are arbitrary bytes. */
const exchange = fc
  .record({
    id: anyU16,
    flags: fc.integer({ min: 0, max: 0x7ff }),
    name: fc.array(label, { minLength: 2, maxLength: 3 }).map(encodeName),
    type: fc.oneof(fc.constantFrom(1, 12, 16, 33, 43, 65, 255), anyU16),
    class: fc.oneof(fc.constantFrom(1, 3, 255), anyU16),
    opt: fc.option(opt),
    rcode: fc.integer({ min: 0, max: 15 }),
    counts: fc.tuple(anyU16, anyU16, anyU16),
    records: fc.uint8Array({ maxLength: 250, size: 'max' }),
  })
  .map(({ id, flags, name, type, opt: edns, rcode, counts, records, ...rest }) => {
    const question = Buffer.concat([name, u16(type, rest.class)]);
    const header = u16(id, flags, 1, 0, 0, edns === null ? 0 : 1);
    return {
      query: Buffer.concat([header, question, edns ?? Buffer.of()]),
      response: Buffer.concat([u16(id, 0x8180 | rcode, 1, ...counts), question, records]),
    };
  });

/** Starts a server whose only resolver passes each message to `answer`, over UDP and TCP. */
async function startWithUpstream(
  t: TestContext,
  answer: (query: Buffer) => Buffer | Promise<Buffer>,
): Promise<DnsServerFixture> {
  const tcp = createServer((socket) => {
    socket.on('error', () => {});
    socket.once('data', async (data: Buffer) =>
      socket.end(withLength(await answer(data.subarray(2)))),
    );
  });
  await once(tcp.listen(0, '127.0.0.9'), 'listening');
  const { port } = tcp.address() as AddressInfo;
  const udp = createSocket('udp4', async (query, from) => {
    if (!query.includes('weave-loop-probe')) udp.send(await answer(query), from.port, from.address);
  });
  await once(udp.bind(port, '127.0.0.9'), 'listening');
  t.after(() => [tcp.close(), udp.close()]);
  return await DnsServerFixture.start(t, { upstreams: ['127.0.0.9'], upstreamPort: port });
}

test('an outside query and its response change only in their ID, over UDP and TCP', async (t) => {
  let received: Buffer | null = null;
  let scripted = Buffer.of();
  const rig = await startWithUpstream(t, (query) => {
    received = query.subarray(2);
    return Buffer.concat([query.subarray(0, 2), scripted.subarray(2)]);
  });
  await fc.assert(
    fc.asyncProperty(
      exchange,
      fc.constantFrom('udp', 'tcp'),
      async ({ query, response }, transport) => {
        [received, scripted] = [null, response];
        assert.deepEqual(await rig[transport](query), response);
        assert.deepEqual(received, query.subarray(2));
      },
    ),
    { numRuns: 300 },
  );
});

test("a container's outside query reaches its own resolver unchanged", async (t) => {
  const rig = await DnsServerFixture.start(t);
  const zone = new LocalDnsZone(
    { domain: rig.names.domain, ttlSeconds: 1 },
    { nameTable: rig.names.table, overlayNetworks: () => [] },
  );
  await fc.assert(
    fc.asyncProperty(exchange, async ({ query, response }) => {
      const forward = async (sent: Buffer) => (sent.equals(query) ? response : 'SERVFAIL');
      const container = { zone, forward } as const;
      const answer = await new Promise((reply) => {
        void rig.server.handleQuery(query, { address: 'c', transport: 'udp', reply, container });
      });
      assert.deepEqual(answer, response);
    }),
  );
});

test('a label that only resembles an overlay name does not resolve to it', async (t) => {
  const rig = await DnsServerFixture.start(t);
  rig.names.register('k.shop.weave.local.', 'c', { type: 'A', data: '10.32.0.7' });
  const ask = async (...labels: string[]) =>
    decodeAnswer((await rig.udp(questionOf(...labels, 'weave', 'local'))) ?? assert.fail()).rcode;
  assert.equal(await ask('K', 'shop'), 'NOERROR');
  assert.equal(await ask('k.shop'), 'NXDOMAIN');
  assert.equal(await ask('\u212a', 'shop'), 'NXDOMAIN');
});

test('an upstream filter that forwards the domain back to the server causes no loop', async (t) => {
  let forwarded = 0;
  const rig: DnsServerFixture = await startWithUpstream(t, async (query) => {
    forwarded += 1;
    return (await rig.udp(query)) ?? assert.fail();
  });
  for (const [name, type, expected] of [
    ['db.weave.local', 'A', 0],
    ['db.weave.local', 'DS', 0],
    // Only this record belongs to the parent zone. A refusal is followed by no second attempt.
    ['weave.local', 'DS', 1],
  ] as const) {
    forwarded = 0;
    assert.ok(await rig.udp(encode({ id: 1, questions: [{ name, type }] })));
    assert.equal(forwarded, expected, `${name} ${type}`);
  }
});
