/** Tests the log of dropped packets: header parsing, log lines, counters and rate limits. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { DropLog } from '../../../../../features/kubernetes/network-policy/drop-log.ts';
import { parseFlow } from '../../../../../host/filter/parse-flow.ts';
import type { LogFields } from '../../../../../lib/core/log.ts';
import { silentLogger } from '../../../../../lib/core/log.ts';
import { fc } from '../../../../support/fast-check.ts';

const hex = (text: string): Uint8Array => Buffer.from(text.replaceAll(/\s/g, ''), 'hex');

/** IPv4 10.32.0.7:56648 → 10.32.0.11:80, SYN. */
const SYN = hex(`4500 003c 0000 4000 4006 0000 0a20 0007 0a20 000b
  dd48 0050 0000 0001 0000 0000 a002 faf0 0000 0000`);

function syn(port: number, source = 7): Uint8Array {
  const bytes = Uint8Array.from(SYN);
  new DataView(bytes.buffer).setUint16(22, port);
  bytes[15] = source;
  return bytes;
}

function rig() {
  const lines: [string, LogFields | undefined][] = [];
  const log = new DropLog(
    {
      log: { ...silentLogger, warn: (text, fields) => lines.push([text, fields]) },
      explain: () => ({
        from: 'shop/web',
        to: 'shop/db',
        direction: 'ingress',
        policies: ['shop/a', 'shop/b', 'shop/c', 'shop/d'],
      }),
    },
    0,
  );
  return { lines, log };
}

test('the drop log parses IPv4 and IPv6 packets, including those with extension headers or fragments', () => {
  const { opensConnection, ...flow } = parseFlow(SYN) ?? assert.fail();
  assert.equal(opensConnection, true);
  assert.deepEqual(flow, {
    protocol: 'TCP',
    source: '10.32.0.7',
    destination: '10.32.0.11',
    sourcePort: 56648,
    destinationPort: 80,
  });
  const address = (last: string): string => `fd00 0000 0000 0000 0000 0000 0000 ${last}`;
  const udp = '0400 0035 0008 0000';
  const plain = `6000 0000 0008 11 40 ${address('0001')} ${address('0002')}`;
  assert.equal(parseFlow(hex(`${plain} ${udp}`))?.destinationPort, 53);
  assert.equal(parseFlow(hex(`${plain} ${udp}`))?.source, 'fd00::1');
  const extended = `6000 0000 0010 00 40 ${address('0001')} ${address('0002')} 11 00 0104 00000000`;
  assert.equal(parseFlow(hex(`${extended} ${udp}`))?.destinationPort, 53);
  const fragment = `6000 0000 0010 2c 40 ${address('0001')} ${address('0002')} 11 00 0008 00000000`;
  assert.equal(parseFlow(hex(`${fragment} ${udp}`))?.destinationPort, 0);
});

test('logs a dropped packet in the Weave Net 2 format, with pod and policy names added', () => {
  const { lines, log } = rig();
  log.handlePacket(SYN, 'p', 0);
  assert.deepEqual(lines, [
    [
      'TCP connection from 10.32.0.7:56648 to 10.32.0.11:80 blocked by Weave NPC.',
      {
        from: 'shop/web',
        to: 'shop/db',
        direction: 'ingress',
        policy: 'shop/a,shop/b,shop/c,+1',
        suppressed: undefined,
      },
    ],
  ]);
});

test('the drop log records a repeatedly dropped flow once every ten seconds, with a count of suppressed lines', () => {
  const { lines, log } = rig();
  for (let ms = 0; ms <= 10_000; ms += 1000) log.handlePacket(SYN, 'p', ms);
  assert.equal(lines.length, 2);
  assert.equal(lines[1]?.[1]?.['suppressed'], 9);
  assert.deepEqual(log.blockedCounts(), [{ protocol: 'tcp', port: '80', count: 11 }]);
});

test('does not log dropped router solicitations or MLD reports as blocked connections', () => {
  const { lines, log } = rig();
  const from = 'fe80 0000 0000 0000 0000 0000 0000 0001';
  const toGroup = (last: string): string => `ff02 0000 0000 0000 0000 0000 0000 ${last}`;
  // Send a router solicitation, an MLD report with a hop-by-hop header, and finally a ping.
  log.handlePacket(
    hex(`6000 0000 0008 3a ff ${from} ${toGroup('0002')} 8500 0000 00000000`),
    '',
    0,
  );
  const report = `3a 00 0502 0000 0000 8f00 0000 00000000`;
  log.handlePacket(hex(`6000 0000 0010 00 01 ${from} ${toGroup('0016')} ${report}`), '', 0);
  assert.deepEqual([lines.length, log.blockedCounts().length], [0, 0]);
  const other = 'fd00 0000 0000 0000 0000 0000 0000 0002';
  log.handlePacket(hex(`6000 0000 0008 3a 40 ${from} ${other} 8000 0000 00000000`), '', 0);
  assert.equal(lines.length, 1);
});

test('the drop log limits its log lines and metric series during a port scan', () => {
  const { lines, log } = rig();
  for (let port = 1; port <= 60_000; port++)
    log.handlePacket(syn(port, port % 250), 'p', port / 60);
  assert.ok(lines.length <= 20 + 1000 / 200 + 1, `${lines.length} lines`);
  const blocked = log.blockedCounts();
  assert.ok(blocked.length <= 513, `${blocked.length} series`);
  assert.equal(
    blocked.reduce((sum, { count }) => sum + count, 0),
    60_000,
  );
  assert.equal(log.suppressedLineCount, 60_000 - lines.length);
});

test('the drop log counts malformed packets instead of throwing', async () => {
  const { log } = rig();
  await fc.assert(
    fc.property(fc.uint8Array({ maxLength: 200 }), (bytes) => {
      log.handlePacket(bytes, '', 0);
    }),
  );
  assert.ok(log.malformedPacketCount > 0);
});
