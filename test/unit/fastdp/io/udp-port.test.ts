/** Tests the data plane's UDP port with real IPv4 and IPv6 sockets. */
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { setTimeout as delay } from 'node:timers/promises';
import type { SendFailure } from '../../../../fastdp/datagram-and-tap-ports.ts';
import { UdpPort } from '../../../../fastdp/io/udp-port.ts';
import { type Family, parseIp } from '../../../../lib/core/ip.ts';
import { createUnderlayPath, type UnderlayPath } from '../../../../lib/core/socket-address.ts';
import { Errno } from '../../../../lib/sys/libc.ts';
import { withNetns } from '../../../../lib/sys/netns.ts';
import { PollSet } from '../../../../lib/sys/poll.ts';
import { ReceiveBatch } from '../../../../lib/sys/udp/receive-batch.ts';
import { ANY_ADDRESS, UdpSocketPair } from '../../../../lib/sys/udp/udp-socket-pair.ts';
import { requireIpv6, requireNetns } from '../../../support/requirements.ts';
import { addNetns, addVethPair } from '../../lib/sys/netns-lab.ts';

const LOOPBACK = { 4: parseIp('127.0.0.1'), 6: parseIp('::1') };

function open(t: TestContext, family: Family, port = 0): UdpSocketPair {
  const pair = UdpSocketPair.open({ port, address: ANY_ADDRESS[family] });
  t.after(() => pair.close());
  return pair;
}

function send(port: UdpPort, bytes: number, fill: number, way: UnderlayPath, connId: number): void {
  const at = port.reserve(bytes);
  port.sendBuffer.fill(fill, at, at + bytes);
  port.commit(bytes, bytes, way, true, connId);
}

test('interleaved datagrams to IPv4 and IPv6 hosts are sent as one ordered batch per host', (t) => {
  if (!requireIpv6(t)) return;
  const port = new UdpPort([open(t, 4), open(t, 6)]);
  const hosts = ([4, 4, 6, 6] as const).map((family) => open(t, family));
  const ways = hosts.map((host) =>
    createUnderlayPath({ ip: LOOPBACK[host.family], port: host.port }, LOOPBACK[host.family]),
  );
  for (let number = 1; number <= 12; number++) {
    for (const [connId, way] of ways.entries()) send(port, 900, number, way, connId);
  }
  port.flush();
  assert.deepEqual([port.sumCounter('datagrams'), port.sumCounter('messages')], [48, 4]);
  for (const { plainFd } of hosts) {
    const got: number[] = [];
    const poll = new PollSet([plainFd]);
    const batch = new ReceiveBatch(plainFd, 16);
    while (got.length < 12 && poll.wait(1_000) > 0) {
      batch.receive((buffer, offset) => got.push(buffer[offset] as number));
    }
    assert.deepEqual(
      got,
      Array.from({ length: 12 }, (_, i) => i + 1),
    );
  }
});

test('datagrams arrive with their ECN codepoint and their waiting time, over IPv4 and IPv6', async (t) => {
  if (!requireIpv6(t)) return;
  const port = new UdpPort([open(t, 4), open(t, 6)]);
  for (const family of [4, 6] as const) {
    const host = open(t, family);
    // The kernel enables timestamps in the background.
    await delay(50);
    const way = createUnderlayPath({ ip: LOOPBACK[family], port: host.port }, LOOPBACK[family]);
    const codepoints = [2, 2, 0, 3, 1];
    for (const ecn of codepoints) {
      port.reserve(900);
      port.commit(900, 900, way, true, 0, ecn);
    }
    port.flush();
    await delay(30);
    const batch = new ReceiveBatch(host.plainFd, 16);
    const count = batch.fetch();
    assert.ok(batch.waitedMs() >= 25 && batch.waitedMs() < 60_000, `${batch.waitedMs()} ms`);
    const received: number[] = [];
    batch.dispatch(count, () => received.push(batch.ecn), null);
    assert.deepEqual(received, codepoints);
  }
});

test('consecutive GSO frames fill each message before they start another', (t) => {
  const port = new UdpPort([open(t, 4)]);
  const host = open(t, 4);
  const way = createUnderlayPath({ ip: LOOPBACK[4], port: host.port }, LOOPBACK[4]);
  const sent: [number: number, bytes: number][] = [];
  for (const bytes of [45 * 1436, 3 * 1436, 45 * 1436, 2 * 1436 + 500, 2 * 1436]) {
    const start = port.reserve(bytes);
    for (let at = 0; at < bytes; at += 1436) {
      port.sendBuffer[start + at] = sent.length;
      sent.push([sent.length, Math.min(1436, bytes - at)]);
    }
    port.commit(bytes, 1436, way, true, 0);
  }
  port.flush();
  // The messages hold 45, 45, 6 and 2 datagrams, because a short datagram must be the last.
  assert.equal(port.sumCounter('messages'), 4);
  const received: typeof sent = [];
  const poll = new PollSet([host.plainFd]);
  const batch = new ReceiveBatch(host.plainFd, 16);
  while (received.length < sent.length && poll.wait(1_000) > 0)
    batch.receive((buffer, offset, bytes) => received.push([buffer[offset] as number, bytes]));
  assert.deepEqual(received, sent);
});

test('an oversized datagram is reported as EMSGSIZE with the path MTU of its route', (t) => {
  if (!requireNetns(t) || !requireIpv6(t)) return;
  const left = addNetns(t, 'l');
  const right = addNetns(t, 'r');
  addVethPair(left, 'e0', '10.8.0.1/24', right, 'e0', '10.8.0.2/24', 1400);
  left.ip('addr', 'add', 'fd08::1/64', 'dev', 'e0', 'nodad');
  left.ip('route', 'add', 'fd09::/64', 'via', 'fd08::2', 'mtu', '1300');
  const failures: SendFailure[] = [];
  withNetns(left.path, () => {
    const port = new UdpPort([open(t, 4), open(t, 6)]);
    port.onSendFailure = (failure) => failures.push(failure);
    const to = (ip: string, from: string) =>
      createUnderlayPath({ ip: parseIp(ip), port: 6783 }, parseIp(from));
    send(port, 1500, 0, to('10.8.0.2', '10.8.0.1'), 1);
    send(port, 1500, 0, to('fd08::2', 'fd08::1'), 2);
    send(port, 1500, 0, to('fd09::2', 'fd08::1'), 3);
    port.flush();
  });
  const errno = Errno.EMSGSIZE;
  assert.deepEqual(failures, [
    { connId: 1, errno, pathMtuBytes: 1400 },
    { connId: 2, errno, pathMtuBytes: 1400 },
    { connId: 3, errno, pathMtuBytes: 1300 },
  ]);
});
