#!/usr/bin/env node
/**
 * Sends or counts UDP datagrams using batched system calls. iperf3 is not used for this, because it
 * makes several system calls per datagram and would be the bottleneck.
 *
 *     udp-agent send ADDRESS PORTS PAYLOAD_BYTES SECONDS RATE GROUP
 *     udp-agent count PORT GROUP
 *
 * RATE is in datagrams per second, and 0 means unlimited. GROUP is the number of datagrams that the
 * sender passes to the kernel in one GSO buffer, as QUIC implementations do. If GROUP is 1, UDP GSO
 * and GRO are disabled.
 *
 * Both commands print a JSON report on exit. `count` also prints `ready` once it is listening, and
 * exits when the traffic stops.
 */
import { parseIp } from '../../core/ip.js';
import { SocketAddress, type UnderlayPath } from '../../core/socket-address.js';
import { NativeMemory } from '../../sys/native-memory.js';
import { PollSet } from '../../sys/poll.js';
import { ReceiveBatch } from '../../sys/udp/receive-batch.js';
import { SendBatch } from '../../sys/udp/send-batch.js';
import { UdpSocketPair } from '../../sys/udp/udp-socket-pair.js';

const BATCH = 64;
/** The interval at which a rate-limited sender wakes up to send the datagrams that are due. */
const TICK_MS = 1;
/** The receiver assumes that the sender has finished after this long without a datagram. */
const SILENCE_MS = 400;
const FIRST_DATAGRAM_MS = 10_000;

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
  const batch = new SendBatch(group > 1 ? dfFd : plainFd, BATCH, group > 1);
  const payload = new NativeMemory(group * bytes);
  const paths = ports.map((port) => ({
    remote: SocketAddress.of({ ip: parseIp(address), port }),
    source: null,
  }));
  let pathIndex = 0;
  const pause = new Int32Array(new SharedArrayBuffer(4));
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
      batch.add(payload.address, group * bytes, bytes, paths[pathIndex] as UnderlayPath, 0);
      pathIndex = (pathIndex + 1) % paths.length;
    }
    batch.flush(() => {});
  }
  const report: UdpSenderReport = {
    sent: counters.datagrams - counters.failures,
    refused: counters.failures,
  };
  console.log(JSON.stringify(report));
}

function count(port: number, group: number): void {
  const { plainFd } = UdpSocketPair.open({ port, gro: group > 1 });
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
    while (batch.receive(onDatagram) === BATCH);
    lastMs = performance.now();
    if (firstMs === 0) firstMs = lastMs;
  }
  const report: UdpReceiverReport = { received, seconds: (lastMs - firstMs) / 1000 };
  console.log(JSON.stringify(report));
}

const [verb, ...args] = process.argv.slice(2);
if (verb === 'send') {
  const [address = '', ports = '', bytes, seconds, rate, group] = args;
  const load = { bytes: Number(bytes), seconds: Number(seconds), rate: Number(rate) };
  send(address, ports.split(',').map(Number), { ...load, group: Number(group) });
} else if (verb === 'count') {
  count(Number(args[0]), Number(args[1]));
} else {
  console.error('usage: udp-agent send ADDRESS PORTS BYTES SECONDS RATE GROUP | count PORT GROUP');
  process.exitCode = 2;
}
