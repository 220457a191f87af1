#!/usr/bin/env node
/**
 * Sends or counts UDP datagrams using batched system calls. iperf3 is not used for this, because it
 * makes several system calls per datagram and would be the bottleneck.
 *
 *     udp-agent send ADDRESS PORTS PAYLOAD_BYTES SECONDS RATE GROUP
 *     udp-agent bursts MULTICAST_ADDRESS PORT LOCAL_ADDRESS
 *     udp-agent count PORT GROUP [MULTICAST_ADDRESS LOCAL_ADDRESS]
 *
 * RATE is in datagrams per second, and 0 means unlimited. GROUP is the number of datagrams that the
 * sender passes to the kernel in one GSO buffer, as QUIC implementations do. If GROUP is 1, UDP GSO
 * and GRO are disabled. LOCAL_ADDRESS selects the interface for IPv4 multicast.
 *
 * All commands print a JSON report on exit. `count` also prints `ready` once it is listening, and
 * exits when the traffic stops.
 */
import { parseIp } from '../../lib/core/ip.ts';
import { SocketAddress, type UnderlayPath } from '../../lib/core/socket-address.ts';
import { checkSyscall, libc } from '../../lib/sys/libc.ts';
import { NativeMemory } from '../../lib/sys/native-memory.ts';
import { PollSet } from '../../lib/sys/poll.ts';
import { setIntSocketOption } from '../../lib/sys/socket-options.ts';
import { ReceiveBatch } from '../../lib/sys/udp/receive-batch.ts';
import { SendBatch } from '../../lib/sys/udp/send-batch.ts';
import { UdpSocketPair } from '../../lib/sys/udp/udp-socket-pair.ts';

const BATCH = 64;
/** The interval at which a rate-limited sender wakes up to send the datagrams that are due. */
const TICK_MS = 1;
/** The receiver assumes that the sender has finished after this long without a datagram. */
const SILENCE_MS = 400;
const FIRST_DATAGRAM_MS = 10_000;
/** Each burst is about the size of an uncompressed camera image, 3.9 MB. */
const BURSTS = { count: 5, datagrams: 3_000, payloadBytes: 1_300, pauseMs: 200 };
/** Socket options from ip(7). */
const IPPROTO_IP = 0;
const IP_ADD_MEMBERSHIP = 35;
const IP_MULTICAST_ALL = 49;

const pause = new Int32Array(new SharedArrayBuffer(4));
const toSocketAddress = (address: string, port = 0): SocketAddress =>
  SocketAddress.of({ ip: parseIp(address), port });

export interface UdpSenderReport {
  readonly sent: number;
  readonly refused: number;
}

export interface UdpReceiverReport {
  readonly received: number;
  /** The time from the first received datagram to the last. */
  readonly seconds: number;
}

interface Load {
  readonly bytes: number;
  readonly seconds: number;
  readonly rate: number;
  readonly group: number;
}

function send(
  address: string,
  ports: readonly number[],
  { bytes, seconds, rate, group }: Load,
): void {
  const { plainFd, dfFd } = UdpSocketPair.open({ port: 0, gro: false });
  const payload = new NativeMemory(group * bytes);
  const batch = new SendBatch(group > 1 ? dfFd : plainFd, payload, BATCH, group > 1);
  const paths = ports.map((port) => ({ remote: toSocketAddress(address, port), source: null }));
  let pathIndex = 0;
  const startedMs = performance.now();
  const endMs = startedMs + seconds * 1000;
  const counters = batch.counters;
  for (let nowMs = startedMs; nowMs < endMs; nowMs = performance.now()) {
    const due =
      rate === 0
        ? Number.POSITIVE_INFINITY
        : ((nowMs - startedMs) * rate) / 1000 - counters.datagrams;
    if (due < group) {
      Atomics.wait(pause, 0, 0, TICK_MS);
      continue;
    }
    for (let left = Math.min(BATCH, due); left >= group; left -= group) {
      batch.add(0, group * bytes, bytes, paths[pathIndex] as UnderlayPath, 0);
      pathIndex = (pathIndex + 1) % paths.length;
    }
    batch.flush(() => {});
  }
  printSenderReport(batch);
}

function sendBursts(path: UnderlayPath): void {
  const { plainFd } = UdpSocketPair.open({ port: 0, gro: false });
  const { count, datagrams, payloadBytes, pauseMs } = BURSTS;
  const batch = new SendBatch(plainFd, new NativeMemory(payloadBytes), BATCH, false);
  for (let burst = 0; burst < count; burst++) {
    if (burst > 0) Atomics.wait(pause, 0, 0, pauseMs);
    for (let left = datagrams; left > 0; left--) {
      batch.add(0, payloadBytes, payloadBytes, path, 0);
      if (batch.isFull || left === 1) batch.flush(() => {});
    }
  }
  printSenderReport(batch);
}

function printSenderReport({ counters }: SendBatch): void {
  const report: UdpSenderReport = {
    sent: counters.datagrams - counters.failures,
    refused: counters.failures,
  };
  console.log(JSON.stringify(report));
}

function joinMulticast({ plainFd, dfFd }: UdpSocketPair, address: string, local: string): void {
  // The argument is a struct ip_mreq.
  const request = new NativeMemory(8);
  request.view.setInt32(0, toSocketAddress(address).word0);
  request.view.setInt32(4, toSocketAddress(local).word0);
  const result = libc.setsockopt(plainFd, IPPROTO_IP, IP_ADD_MEMBERSHIP, request.bytes, 8);
  checkSyscall(result, 'setsockopt', `failed to join ${address}`);
  // The unused socket would otherwise receive a copy of every datagram.
  setIntSocketOption(dfFd, IPPROTO_IP, IP_MULTICAST_ALL, 0);
}

function count({ plainFd }: UdpSocketPair): void {
  const batch = new ReceiveBatch(plainFd, BATCH);
  const poll = new PollSet([plainFd]);
  let received = 0;
  const onDatagram = (): void => {
    received++;
  };
  console.log('ready');
  let firstMs = 0;
  let lastMs = 0;
  for (;;) {
    if (poll.wait(received === 0 ? FIRST_DATAGRAM_MS : SILENCE_MS) === 0) break;
    // Under a flood, the next loop can last for the whole test.
    if (firstMs === 0) firstMs = performance.now();
    while (batch.receive(onDatagram) === BATCH);
    lastMs = performance.now();
  }
  const report: UdpReceiverReport = { received, seconds: (lastMs - firstMs) / 1000 };
  console.log(JSON.stringify(report));
}

const [verb, ...args] = process.argv.slice(2);
if (verb === 'send') {
  const [address = '', ports = '', bytes, seconds, rate, group] = args;
  const load = { bytes: Number(bytes), seconds: Number(seconds), rate: Number(rate) };
  send(address, ports.split(',').map(Number), { ...load, group: Number(group) });
} else if (verb === 'bursts') {
  const [address = '', port, local = ''] = args;
  sendBursts({ remote: toSocketAddress(address, Number(port)), source: toSocketAddress(local) });
} else if (verb === 'count') {
  const [port, group, address, local = ''] = args;
  const sockets = UdpSocketPair.open({ port: Number(port), gro: Number(group) > 1 });
  if (address !== undefined) joinMulticast(sockets, address, local);
  count(sockets);
} else {
  console.error('usage: udp-agent send|bursts|count ARGUMENT...; see the header of udp-agent.ts');
  process.exitCode = 2;
}
