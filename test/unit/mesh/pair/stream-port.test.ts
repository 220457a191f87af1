/** Tests reliable streams over UDP: delivery, congestion control, and what outsiders can cause. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { errorCode } from '../../../../lib/core/errors.ts';
import { parseIp } from '../../../../lib/core/ip.ts';
import { forSeeds } from '../../../sim/world/seeded-random.ts';
import { exchange, openStream, StreamEnd } from '../../../support/stream-pair.ts';

const VICTIM = { ip: parseIp('203.0.113.1'), port: 53 };

const closeCodes = ({ events }: StreamEnd): (string | null)[] =>
  events.flatMap((event) =>
    event.type === 'closed' ? [event.error && errorCode(event.error)] : [],
  );

test('a stream delivers both directions in order despite loss, duplicates and reordering', () => {
  forSeeds(1, 20, (random) => {
    const { a, b } = openStream();
    const [fromA, fromB] = [random.bytes(200_000), random.bytes(50_000)];
    a.port.write(a.connId, fromA, 0);
    b.port.write(b.connId, fromB, 0);
    const loss = random.float() / 5;
    let nowMs = 0;
    for (; b.received.length + a.received.length < 250_000 && nowMs < 300_000; nowMs += 20) {
      for (const [from, to] of [
        [a, b],
        [b, a],
      ] as const) {
        from.port.handleTimeout(nowMs);
        for (const sent of from.sent.splice(0)) {
          // A datagram that returns to the wire is late, and perhaps a duplicate.
          if (random.chance(0.05)) from.sent.push(sent);
          if (!random.chance(loss)) to.port.handleDatagram(sent.datagram, from.address, nowMs);
        }
      }
    }
    assert.ok(b.received.equals(fromA) && a.received.equals(fromB));
    a.port.close(a.connId, true, nowMs);
    exchange(a, b, nowMs);
    assert.deepEqual([closeCodes(a), closeCodes(b)], [[null], [null]]);
  });
});

test('a stream whose peer is silent sends one window, then single segments, and then fails', () => {
  const { a } = openStream();
  assert.equal(a.port.write(a.connId, new Uint8Array(1_000_000), 0), false);
  assert.equal(a.sent.splice(0).length, 11);
  while (a.port.nextTimeoutMs() < Infinity) a.port.handleTimeout(a.port.nextTimeoutMs());
  assert.ok(a.sent.length <= 13, `${a.sent.length} retransmissions`);
  assert.deepEqual(closeCodes(a), ['ETIMEDOUT']);
});

test('a host that has restarted resets the old stream, and opens another', () => {
  for (const number of [1, 2] as const) {
    const { a, b } = openStream();
    const [restarted, other] = [new StreamEnd(number, 9), number === 1 ? b : a];
    for (let hellos = 0; hellos < 2; hellos++) {
      restarted.port.sendHello(other.name, other.address);
      exchange(restarted, other);
    }
    assert.deepEqual(closeCodes(other), ['ECONNRESET']);
    other.port.write(other.connId, Uint8Array.of(7), 0);
    exchange(restarted, other);
    assert.deepEqual([...restarted.received], [7]);
  }
});

test('a forged datagram gets no reply, and a replayed one opens nothing and is not amplified', () => {
  const { a, b, datagrams } = openStream();
  a.port.close(a.connId, true, 0);
  datagrams.push(...exchange(a, b));
  for (const end of [a, b]) {
    const eventCount = end.events.length;
    for (const datagram of datagrams) {
      for (const at of datagram.keys()) {
        end.port.handleDatagram(datagram.with(at, (datagram[at] as number) ^ 1), VICTIM, 0);
        end.port.handleDatagram(datagram.subarray(0, at), VICTIM, 0);
      }
      assert.equal(end.sent.length, 0);
      for (const from of [VICTIM, a.address, b.address]) {
        end.port.handleDatagram(datagram, from, 0);
        const replies = end.sent.splice(0).map((reply) => reply.datagram);
        assert.ok(Buffer.concat(replies).length <= datagram.length);
      }
    }
    assert.equal(end.events.length, eventCount);
  }
});

test('a member cannot open a stream from an address at which it has not received a cookie', () => {
  for (const spoofed of ['welcome', 'data']) {
    const [a, b] = [new StreamEnd(1), new StreamEnd(2)];
    const deliver = (from: StreamEnd, to: StreamEnd, kind: string): void => {
      for (const { datagram } of from.sent.splice(0))
        to.port.handleDatagram(datagram, kind === spoofed ? VICTIM : from.address, 0);
    };
    a.port.sendHello(b.name, b.address);
    deliver(a, b, 'hello');
    deliver(b, a, 'welcome');
    deliver(a, b, 'data');
    assert.deepEqual([a.events.length, b.events.length], [spoofed === 'data' ? 1 : 0, 0]);
  }
});
