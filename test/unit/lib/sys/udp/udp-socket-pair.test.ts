/** Tests the data plane's UDP socket pairs on loopback and over a link with a small MTU. */
import assert from 'node:assert/strict';
import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { test } from 'node:test';
import { type Family, type Ip, parseIp } from '../../../../../lib/core/ip.ts';
import { SocketAddress, type UnderlayPath } from '../../../../../lib/core/socket-address.ts';
import { Errno } from '../../../../../lib/sys/libc.ts';
import { NativeMemory } from '../../../../../lib/sys/native-memory.ts';
import { withNetns } from '../../../../../lib/sys/netns.ts';
import { PollSet } from '../../../../../lib/sys/poll.ts';
import { SOL_SOCKET, setIntSocketOption } from '../../../../../lib/sys/socket-options.ts';
import { GsoFailureTracker } from '../../../../../lib/sys/udp/gso-failure-tracker.ts';
import { ReceiveBatch } from '../../../../../lib/sys/udp/receive-batch.ts';
import { SendBatch } from '../../../../../lib/sys/udp/send-batch.ts';
import {
  ANY_ADDRESS,
  getPathMtu,
  selectSourceAddress,
  UdpSocketPair,
} from '../../../../../lib/sys/udp/udp-socket-pair.ts';
import { requireIpv6, requireNetns } from '../../../../support/requirements.ts';
import { addNetns, addVethPair, sysctl } from '../netns-lab.ts';

const FAMILIES = [4, 6] as const;
const LOOPBACK = { 4: parseIp('127.0.0.1'), 6: parseIp('::1') };
/** Addresses of the two ends of the veth pair. */
const ENDS = {
  4: [parseIp('10.8.0.1'), parseIp('10.8.0.2')],
  6: [parseIp('fd08::1'), parseIp('fd08::2')],
} as const;
const PREFIX = { 4: 24, 6: 64 };
const none = (): void => assert.fail('a send failed');

const open = (family: Family, port = 0, gro = true): UdpSocketPair =>
  UdpSocketPair.open({ port, address: ANY_ADDRESS[family], gro });

const way = (ip: Ip, port: number, source: Ip | null = null): UnderlayPath => ({
  remote: SocketAddress.of({ ip, port }),
  source: source && SocketAddress.of({ ip: source, port: 0 }),
});

interface Received {
  readonly bytes: Uint8Array;
  readonly from: SocketAddress;
}

/**
 * Receive timeout. It is long because neighbour discovery on a new link may need a retry after one
 * second.
 */
const SILENCE_MS = 3_000;

/** Receives datagrams until `count` have arrived or none arrives for SILENCE_MS. */
function receive(pair: UdpSocketPair, count: number, slots = 8): Received[] {
  const batch = new ReceiveBatch(pair.plainFd, slots);
  const poll = new PollSet([pair.plainFd]);
  const out: Received[] = [];
  while (out.length < count && poll.wait(SILENCE_MS) > 0) {
    batch.receive((buffer, offset, bytes, from) =>
      out.push({ bytes: buffer.slice(offset, offset + bytes), from }),
    );
  }
  return out;
}

/** Lays out datagrams of the given sizes back to back, each filled with its own number. */
function filled(sizes: readonly number[]): { memory: NativeMemory; offsets: number[] } {
  const memory = new NativeMemory(sizes.reduce((sum, size) => sum + size, 0));
  const offsets: number[] = [];
  let at = 0;
  for (const [index, size] of sizes.entries()) {
    offsets.push(at);
    memory.bytes.fill(index + 1, at, at + size);
    at += size;
  }
  return { memory, offsets };
}

for (const family of FAMILIES) {
  for (const gro of [true, false]) {
    test(`batched UDP datagrams arrive intact and in order (IPv${family}, GRO ${gro})`, (t) => {
      if (!requireIpv6(t, family)) return;
      const a = open(family);
      const b = open(family, 0, gro);
      t.after(() => [a, b].map((pair) => pair.close()));
      const sizes = [1400, 1400, 1400, 200, 1400, 1, 60000, 65507, 33, 33, 33, 33];
      const { memory, offsets } = filled(sizes);
      const batch = new SendBatch(a.plainFd, memory, 16);
      const toB = way(LOOPBACK[family], b.port, LOOPBACK[family]);
      for (const [index, size] of sizes.entries()) {
        batch.add(offsets[index] as number, size, size, toB, 7);
      }
      assert.ok(
        batch.messageCount < sizes.length,
        'consecutive datagrams of equal size share a message',
      );
      batch.flush(none);
      assert.equal(batch.messageCount, 0);
      const got = receive(b, sizes.length);
      assert.deepEqual(
        got.map((datagram) => [datagram.bytes.length, datagram.bytes[0], datagram.bytes.at(-1)]),
        sizes.map((size, index) => [size, index + 1, index + 1]),
      );
      const sender = SocketAddress.of({ ip: LOOPBACK[family], port: a.port });
      assert.ok(got.every(({ from }) => from.equals(sender) && from.ip === LOOPBACK[family]));
    });
  }
}

test('an empty UDP datagram is delivered to the receiver', async (t) => {
  const pair = UdpSocketPair.open({ port: 0 });
  const socket = createSocket('udp4');
  t.after(() => [pair, socket].map((each) => each.close()));
  for (const bytes of ['a', '', '', 'bc']) {
    await new Promise((resolve) => socket.send(bytes, pair.port, '127.0.0.1', resolve));
  }
  assert.deepEqual(
    receive(pair, 4).map(({ bytes }) => Buffer.from(bytes).toString()),
    ['a', '', '', 'bc'],
  );
});

for (const grouping of [true, false]) {
  test(`a batch queued as one buffer arrives as separate datagrams (GSO ${grouping})`, (t) => {
    const a = UdpSocketPair.open({ port: 0 });
    const b = UdpSocketPair.open({ port: 0 });
    t.after(() => [a, b].map((pair) => pair.close()));
    const sizes = [50, ...Array<number>(63).fill(900), 300];
    const { memory, offsets } = filled(sizes);
    const groupBytes = 63 * 900 + 300;
    const batch = new SendBatch(a.plainFd, memory, 2, grouping);
    const toB = way(LOOPBACK[4], b.port);
    batch.add(0, 50, 50, toB, 1);
    assert.equal(batch.isFull, false);
    batch.add(offsets[1] as number, groupBytes, 900, toB, 1);
    assert.equal(batch.messageCount, grouping ? 2 : 65, 'the batch fits with or without GSO');
    assert.ok(batch.isFull);
    batch.flush(none);
    assert.equal(batch.counters.datagrams, sizes.length);
    assert.deepEqual(
      receive(b, sizes.length).map(({ bytes }) => [bytes.length, bytes[0], bytes.at(-1)]),
      sizes.map((size, index) => [size, index + 1, index + 1]),
    );
  });
}

for (const family of FAMILIES) {
  test(`when two UDP sockets share a port, the first socket receives all datagrams (IPv${family})`, async (t) => {
    if (!requireIpv6(t, family)) return;
    const pair = open(family);
    t.after(() => pair.close());
    const senders = Array.from({ length: 20 }, () => createSocket(`udp${family}`));
    t.after(() => senders.map((socket) => socket.close()));
    for (const socket of senders) socket.send('x', pair.port, LOOPBACK[family]);
    await Promise.all(senders.map((socket) => once(socket, 'listening')));
    assert.equal(receive(pair, 20).length, 20);
  });

  test(`opening a UDP socket pair fails if the port is already in use (IPv${family})`, async (t) => {
    if (!requireIpv6(t, family)) return;
    const otherSocket = createSocket({ type: `udp${family}`, reuseAddr: true });
    otherSocket.bind(0);
    await once(otherSocket, 'listening');
    t.after(() => otherSocket.close());
    const inUse = { code: 'udp-port-in-use', message: /address already in use/ };
    assert.throws(() => open(family, otherSocket.address().port), inUse);
    const ours = open(family);
    t.after(() => ours.close());
    assert.throws(() => open(family, ours.port), inUse);
  });
}

test('IPv4 and IPv6 sockets can be bound to the same port independently', (t) => {
  if (!requireIpv6(t)) return;
  const ipv4 = open(4);
  const ipv6 = open(6, ipv4.port);
  t.after(() => [ipv4, ipv6].map((pair) => pair.close()));
  const { memory } = filled([100]);
  const batch = new SendBatch(ipv4.plainFd, memory, 4);
  batch.add(0, 100, 100, way(LOOPBACK[4], ipv4.port), 1);
  batch.flush(none);
  assert.equal(receive(ipv4, 1)[0]?.from.ip, LOOPBACK[4]);
});

test('UDP GSO can be disabled for one connection without affecting others', (t) => {
  const a = UdpSocketPair.open({ port: 0 });
  const b = UdpSocketPair.open({ port: 0 });
  t.after(() => [a, b].map((pair) => pair.close()));
  const memory = new NativeMemory(4 * 100);
  const batch = new SendBatch(a.plainFd, memory, 16);
  const toB = way(LOOPBACK[4], b.port);
  const messages = (tag: number): number => {
    const before = batch.counters.messages;
    batch.add(0, 400, 100, toB, tag);
    batch.flush(none);
    assert.equal(receive(b, 4).length, 4);
    return batch.counters.messages - before;
  };
  batch.setGsoDisabled(1, true);
  assert.deepEqual([messages(1), messages(2)], [4, 1]);
  batch.setGsoDisabled(1, false);
  assert.equal(messages(1), 1);
});

for (const family of FAMILIES) {
  test(`interleaved datagrams are coalesced into one message per destination (IPv${family})`, (t) => {
    if (!requireIpv6(t, family)) return;
    const a = open(family);
    const b = open(family);
    const c = open(family);
    t.after(() => [a, b, c].map((pair) => pair.close()));
    const sizes = [700, 700, 700, 700, 700, 700, 90, 700, 700, 700];
    const { memory, offsets } = filled(sizes);
    const batch = new SendBatch(a.plainFd, memory, 8);
    const ways = [b, c].map(({ port }) => way(LOOPBACK[family], port));
    for (const [index, size] of sizes.entries()) {
      const to = ways[index % 2] as UnderlayPath;
      batch.add(offsets[index] as number, size, size, to, 1);
    }
    // The short datagram ends its GSO batch, so a third message is needed.
    assert.equal(batch.messageCount, 3);
    batch.flush(none);
    const numbers = (pair: UdpSocketPair) =>
      receive(pair, 5).map(({ bytes }) => [bytes[0], bytes.length]);
    assert.deepEqual(
      [numbers(b), numbers(c)],
      [0, 1].map((first) =>
        sizes.flatMap((size, index) => (index % 2 === first ? [[index + 1, size]] : [])),
      ),
    );
  });

  test(`a failed GSO send reports an error for each of its datagrams (IPv${family})`, (t) => {
    if (!requireNetns(t) || !requireIpv6(t, family)) return;
    const left = addNetns(t, 'l');
    const right = addNetns(t, 'r');
    const [here, there] = ENDS[family];
    const length = PREFIX[family];
    addVethPair(left, 'e0', `${here}/${length}`, right, 'e0', `${there}/${length}`, 1300);
    const a = withNetns(left.path, () => open(family, 6783));
    t.after(() => a.close());
    const { memory, offsets } = filled([1400, 1400, 1400, 1400]);
    const df = new SendBatch(a.dfFd, memory, 8);
    const toB = way(there, 6783);
    for (const [index, offset] of offsets.entries()) {
      df.add(offset, 1400, 1400, toB, index % 2);
    }
    assert.equal(df.messageCount, 2);
    const failed: number[] = [];
    df.flush((tag) => failed.push(tag));
    assert.deepEqual(failed, [0, 0, 1, 1]);
  });

  test(`datagrams larger than the MTU fail with DF set and are fragmented without it (IPv${family})`, (t) => {
    if (!requireNetns(t) || !requireIpv6(t, family)) return;
    const left = addNetns(t, 'l');
    const right = addNetns(t, 'r');
    const [here, there] = ENDS[family];
    const length = PREFIX[family];
    addVethPair(left, 'e0', `${here}/${length}`, right, 'e0', `${there}/${length}`, 1300);
    left.ip('addr', 'add', family === 4 ? '10.8.0.9/24' : 'fd08::9/64', 'dev', 'e0');
    const source = parseIp(family === 4 ? '10.8.0.9' : 'fd08::9');
    const a = withNetns(left.path, () => open(family, 6783));
    const b = withNetns(right.path, () => open(family, 6783));
    t.after(() => [a, b].map((pair) => pair.close()));
    const toB = way(there, 6783, here);
    assert.equal(
      withNetns(left.path, () => getPathMtu(toB)),
      1300,
    );
    // Send two oversized datagrams with one that fits between them, then a batch with oversized
    // segments.
    const fits = 1300 - (family === 4 ? 28 : 48);
    const sizes = [1400, fits, fits + 1, 1500, 1500, 700];
    const { memory, offsets } = filled(sizes);
    const failures: [number, number][] = [];
    const df = new SendBatch(a.dfFd, memory, 8);
    for (const [index, size] of sizes.entries()) {
      const tag = index >= 3 ? 99 : index;
      df.add(offsets[index] as number, size, size, toB, tag);
    }
    df.flush((tag, error) => failures.push([tag, error]));
    assert.deepEqual(
      receive(b, 2).map((datagram) => datagram.bytes.length),
      [fits, 700],
    );
    const tooBig = Errno.EMSGSIZE;
    assert.deepEqual(
      failures,
      [0, 2, 99, 99].map((tag) => [tag, tooBig]),
    );

    const plain = new SendBatch(a.plainFd, memory, 8);
    const fromOther = way(there, 6783, source);
    for (const [index, size] of sizes.entries()) {
      plain.add(offsets[index] as number, size, size, fromOther, index);
    }
    plain.flush(none);
    const got = receive(b, 6);
    assert.deepEqual(
      got.map((datagram) => datagram.bytes.length),
      sizes,
    );
    assert.ok(got.every(({ from }) => from.ip === source && from.port === 6783));
  });

  test(`an unroutable datagram fails without affecting the rest of the batch (IPv${family})`, (t) => {
    if (!requireNetns(t) || !requireIpv6(t, family)) return;
    const netns = addNetns(t, 'x');
    const a = withNetns(netns.path, () => open(family, 6783));
    t.after(() => a.close());
    const { memory } = filled([100]);
    const nowhere = parseIp(family === 4 ? '192.0.2.1' : '2001:db8::1');
    const batch = new SendBatch(a.plainFd, memory, 4);
    batch.add(0, 100, 100, way(nowhere, 6783), 5);
    batch.add(0, 100, 100, way(LOOPBACK[family], 6783), 6);
    const failures: number[][] = [];
    batch.flush((tag, error) => failures.push([tag, error]));
    assert.deepEqual(failures, [[5, Errno.ENETUNREACH]]);
    assert.equal(receive(a, 1).length, 1);
    const noRoute = { code: 'ENETUNREACH' };
    assert.throws(() => withNetns(netns.path, () => getPathMtu(way(nowhere, 6783))), noRoute);
    assert.throws(() => withNetns(netns.path, () => selectSourceAddress(nowhere)), noRoute);
  });
}

test('route queries and datagrams use the stable IPv6 address, not a temporary one', (t) => {
  if (!requireNetns(t) || !requireIpv6(t)) return;
  const left = addNetns(t, 'l');
  const right = addNetns(t, 'r');
  addVethPair(left, 'e0', '10.8.0.1/24', right, 'e0', '10.8.0.2/24');
  assert.equal(
    withNetns(left.path, () => selectSourceAddress(parseIp('10.8.0.2'))),
    '10.8.0.1',
  );
  // Make the kernel create a temporary address, as it does for an autoconfigured prefix (RFC 8981).
  const add = [
    'addr',
    'add',
    'fd08::1/64',
    'dev',
    'e0',
    'valid_lft',
    '900',
    'preferred_lft',
    '900',
  ];
  left.ip('link', 'set', 'e0', 'addrgenmode', 'eui64');
  sysctl(left.name, 'net.ipv6.conf.e0.use_tempaddr', '2');
  // The kernel does not use a temporary address until it has passed duplicate address detection.
  for (const name of ['all', 'e0']) sysctl(left.name, `net.ipv6.conf.${name}.accept_dad`, '0');
  left.ip(...add, 'mngtmpaddr', 'nodad');
  const temporary = left.ip('-6', '-o', 'addr', 'show', 'dev', 'e0', 'temporary');
  assert.match(temporary, /fd08:/);
  assert.equal(
    withNetns(left.path, () => selectSourceAddress(parseIp('fd08::2'))),
    'fd08::1',
  );

  right.ip('addr', 'add', 'fd08::2/64', 'dev', 'e0', 'nodad');
  const a = withNetns(left.path, () => open(6));
  const b = withNetns(right.path, () => open(6));
  t.after(() => [a, b].map((pair) => pair.close()));
  // A path has no source address of its own if it was punched, or if its session uses IPv4.
  for (const fd of [a.dfFd, a.plainFd]) {
    const batch = new SendBatch(fd, NativeMemory.map(4096), 4);
    batch.add(0, 100, 100, way(ENDS[6][1], b.port), 0);
    batch.flush(none);
    assert.equal(receive(b, 1)[0]?.from.ip, 'fd08::1');
  }
});

test('if UDP GSO keeps failing for one destination, it is disabled for that destination for one minute', (t) => {
  const SO_NO_CHECK = 11;
  const a = UdpSocketPair.open({ port: 0 });
  const b = UdpSocketPair.open({ port: 0 });
  t.after(() => [a, b].map((pair) => pair.close()));
  let nowMs = 1000;
  const { memory } = filled([500, 500]);
  const batch = new SendBatch(a.dfFd, memory, 8, true, () => nowMs);
  const failing = way(LOOPBACK[4], b.port);
  const other = way(parseIp('127.0.0.9'), b.port);
  /** Sends two datagrams and returns the number of messages that were needed. */
  const send = (to: UnderlayPath): number => {
    const before = batch.counters.messages;
    batch.add(0, 500, 500, to, 1);
    batch.add(500, 500, 500, to, 1);
    batch.flush(none);
    assert.equal(receive(b, 2).length, 2);
    return batch.counters.messages - before;
  };
  assert.equal(send(failing), 1);
  // The kernel rejects GSO on a socket that has UDP checksums disabled.
  setIntSocketOption(a.dfFd, SOL_SOCKET, SO_NO_CHECK, 1);
  for (let i = 0; i < 6; i++) assert.equal(send(failing), 2);
  assert.equal(batch.counters.groupRefusals, 4, 'GSO is not tried after the fourth failure');
  setIntSocketOption(a.dfFd, SOL_SOCKET, SO_NO_CHECK, 0);
  assert.equal(send(other), 1);
  assert.equal(send(failing), 2);
  nowMs += 60_000;
  assert.equal(send(failing), 1);
  assert.equal(batch.counters.failures, 0);
});

test('the list of destinations where GSO failed is bounded and its entries expire', () => {
  const refused = new GsoFailureTracker();
  const host = (number: number): Ip => parseIp(`10.0.${number >> 8}.${number & 255}`);
  assert.equal(refused.hasFailures, false);
  for (let round = 0; round < 4; round++) {
    for (let number = 0; number < 64; number++) refused.recordFailure(host(number), round);
  }
  for (let number = 0; number < 64; number++)
    assert.equal(refused.isGsoDisabledFor(host(number), 10), true);
  refused.recordFailure(host(1000), 10);
  assert.equal(refused.isGsoDisabledFor(host(0), 10), false, 'the oldest entry is evicted');
  assert.equal(refused.isGsoDisabledFor(host(1), 10), true);
  assert.equal(refused.isGsoDisabledFor(host(1000), 10), false, 'one refusal is not enough');
  assert.equal(refused.isGsoDisabledFor(host(1), 60_003), false, 'the entry has expired');
});

test('a flush waits only once for a send buffer that does not drain', (t) => {
  if (!requireNetns(t)) return;
  const left = addNetns(t, 'l');
  addVethPair(left, 'e0', '10.8.0.1/24', addNetns(t, 'r'), 'e0', null);
  // Datagrams for a neighbour that does not answer ARP requests stay in the send buffer.
  sysctl(left.name, 'net.ipv4.neigh.e0.retrans_time_ms', '60000');
  const pair = withNetns(left.path, () => UdpSocketPair.open({ port: 0, bufferBytes: 4096 }));
  t.after(() => pair.close());
  const wait = t.mock.method(PollSet.prototype, 'wait');
  const memory = new NativeMemory(10_000);
  const batch = new SendBatch(pair.dfFd, memory, 8);
  const path = way(ENDS[4][1], 6783);
  for (const flushes of [1, 2]) {
    for (let tag = 0; tag < 4; tag++) batch.add(0, 10_000, 1000, path, tag);
    const errors = new Set<number>();
    batch.flush((_, error) => errors.add(error));
    assert.deepEqual([...errors], [Errno.EAGAIN]);
    assert.equal(wait.mock.callCount(), flushes);
  }
});
