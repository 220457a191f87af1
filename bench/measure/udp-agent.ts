#!/usr/bin/env node
/**
 * Sends or counts UDP datagrams as fast as batched system calls allow; iperf3 makes several calls
 * per datagram and would be the bottleneck.
 *
 *   udp-agent send ADDRESS PORTS PAYLOAD_BYTES SECONDS RATE GROUP  rate per second, 0 = all it can
 *   udp-agent count PORT GROUP                                     ends after a silence
 *
 * With GROUP 1 each datagram is one packet for the kernel: neither segmentation nor receive offload
 * is used, so the number of frames is the number of datagrams. With more, the sender hands over so
 * many by one call, and the receiver takes them joined, as implementations of QUIC do.
 *
 * Each prints one JSON object at its end; `count` prints `ready` before.
 */
import { parseIp } from '../../core/ip.js';
import { SocketAddress, type Way } from '../../core/socket-address.js';
import { Memory } from '../../sys/memory.js';
import { PollSet } from '../../sys/poll.js';
import { ReceiveBatch } from '../../sys/udp/receive-batch.js';
import { SendBatch } from '../../sys/udp/send-batch.js';
import { UdpPair } from '../../sys/udp/udp-pair.js';

const BATCH = 64;
/** Paced sending wakes up this often and sends what has fallen due. */
const TICK_MS = 1;
/** No datagram for so long: the sender has ended and what was under way has arrived or is lost. */
const SILENCE_MS = 400;
const FIRST_DATAGRAM_MS = 10_000;

export interface SendReport {
  readonly sent: number;
  readonly refused: number;
}

export interface CountReport {
  readonly received: number;
  /** From the first datagram to the last. */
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
  const { plainFd, dfFd } = UdpPair.open({ port: 0, gro: false });
  const batch = new SendBatch(group > 1 ? dfFd : plainFd, BATCH, group > 1);
  const payload = new Memory(group * bytes);
  const ways = ports.map((port) => ({
    remote: SocketAddress.of({ ip: parseIp(address), port }),
    source: null,
  }));
  let turn = 0;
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
      batch.add(payload.address, group * bytes, bytes, ways[turn] as Way, 0);
      turn = (turn + 1) % ways.length;
    }
    batch.flush(() => {});
  }
  const report: SendReport = {
    sent: counters.datagrams - counters.failures,
    refused: counters.failures,
  };
  console.log(JSON.stringify(report));
}

function count(port: number, group: number): void {
  const { plainFd } = UdpPair.open({ port, gro: group > 1 });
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
  const report: CountReport = { received, seconds: (lastMs - firstMs) / 1000 };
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
