/**
 * The process that `agent.ts` runs inside a pod. It serves TCP, UDP and SCTP on the given ports,
 * captures marked frames on the device, and executes commands from `ORDERS` until stdin closes.
 *
 *   node agent-main.ts DEVICE|- [PORT…]      JSON lines: [id, command, arguments] → [id, result]
 *
 * Raw frames and SCTP require CAP_NET_RAW. Source: packet(7).
 */

import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { existsSync } from 'node:fs';
import { flushCompileCache } from 'node:module';
import { connect, createServer, Socket } from 'node:net';
import { createInterface } from 'node:readline';
import { setTimeout as delay } from 'node:timers/promises';
import { parseIp } from '../../../../lib/core/ip.ts';
import { libc } from '../../../../lib/sys/libc.ts';
import { NativeMemory } from '../../../../lib/sys/native-memory.ts';
import {
  AF_PACKET,
  SO_RCVBUFFORCE,
  SOCK_CLOEXEC,
  SOCK_NONBLOCK,
  SOCK_RAW,
  SOL_SOCKET,
  trySetIntSocketOption,
} from '../../../../lib/sys/socket-options.ts';
import { marked, markOf } from '../../traffic/frames.ts';
import { SctpProbe } from '../../traffic/sctp-probe.ts';

const ETH_P_ALL = 3;
const SOL_PACKET = 263;
const PACKET_ADD_MEMBERSHIP = 1;
const PACKET_MR_PROMISC = 1;
const SOCKADDR_LL_BYTES = 20;
const MAX_FRAME_BYTES = 70_000;
const RECEIVE_BUFFER_BYTES = 128 * 1024 * 1024;
const POLL_MS = 2;
const REPEAT_MS = 200;
const BEAT_MS = 100;
const FIRST_SOURCE_PORT = 10_000;

const device = process.argv[2] ?? '-';
const PORTS = process.argv.slice(3).map(Number);

const own = new Set<number>();
const seen = new Set<number>();
const buffer = new NativeMemory(MAX_FRAME_BYTES);
const fd = device === '-' ? -1 : openDevice();

/** Opens a promiscuous packet socket on the device. Returns -1 without CAP_NET_RAW. */
function openDevice(): number {
  const type = SOCK_RAW | SOCK_CLOEXEC | SOCK_NONBLOCK;
  const opened = libc.socket(AF_PACKET, type, ETH_P_ALL << 8);
  if (opened < 0) return opened;
  const index = libc.ifNameToIndex(device);
  const address = new NativeMemory(SOCKADDR_LL_BYTES);
  address.setShort(0, AF_PACKET);
  address.view.setUint16(2, ETH_P_ALL);
  address.setInt(4, index);
  if (libc.bind(opened, address.bytes, SOCKADDR_LL_BYTES) < 0) throw new Error('bind failed');
  const membership = new NativeMemory(16);
  membership.setInt(0, index);
  membership.setShort(4, PACKET_MR_PROMISC);
  libc.setsockopt(opened, SOL_PACKET, PACKET_ADD_MEMBERSHIP, membership.bytes, 16);
  trySetIntSocketOption(opened, SOL_SOCKET, SO_RCVBUFFORCE, RECEIVE_BUFFER_BYTES);
  return opened;
}

function receive(): void {
  if (fd < 0) return;
  for (;;) {
    const bytes = libc.read(fd, buffer.bytes, MAX_FRAME_BYTES);
    if (bytes < 0) return;
    const mark = markOf(buffer.bytes.subarray(0, bytes));
    if (mark !== null && !own.has(mark)) seen.add(mark);
  }
}

/** Sends a raw frame and returns whether the kernel accepted it. */
function sendFrame(frame: Uint8Array): boolean {
  const mark = markOf(frame);
  if (mark !== null) own.add(mark);
  return libc.write(fd, frame, frame.length) >= 0;
}

async function sendDatagrams(to: string, port: number, marks: readonly number[]): Promise<number> {
  const socket = createSocket(to.includes(':') ? 'udp6' : 'udp4');
  socket.on('error', () => {});
  await new Promise<void>((resolve) => socket.bind(0, resolve));
  if (!to.includes(':')) {
    socket.setBroadcast(true);
    socket.setMulticastTTL(4);
  }
  let sent = 0;
  for (const mark of marks) {
    own.add(mark);
    await new Promise<void>((resolve) => {
      socket.send(marked(mark), port, to, (error) => {
        if (error === null) sent += 1;
        resolve();
      });
    });
  }
  socket.close();
  return sent;
}

interface Probe {
  readonly id: number;
  readonly protocol: string;
  /** Local address, in the same IP family as `to`. */
  readonly from: string;
  readonly to: string;
  readonly port: number;
  readonly expected: boolean;
}

/**
 * The next source port. Ports are never reused, because a stale conntrack entry could let a packet
 * through.
 */
let sourcePort = FIRST_SOURCE_PORT;
/** Cancel functions of the running probes, keyed by probe ID. */
const running = new Map<number, () => void>();
const succeeded = new Set<number>();

function succeed(id: number): void {
  const stop = running.get(id);
  if (stop === undefined) return;
  running.delete(id);
  stop();
  succeeded.add(id);
}

function tryTcp({ id, to, port }: Probe): void {
  const socket = new Socket();
  // Wait for the echo rather than the handshake, to prove that data flows both ways.
  socket.on('connect', () => socket.write('probe'));
  socket.on('data', () => succeed(id));
  // A refused or reset connection simply never succeeds.
  socket.on('error', () => {});
  running.set(id, () => socket.destroy());
  socket.connect({ host: to, port, localPort: sourcePort++ });
}

function tryUdp({ id, to, port }: Probe): void {
  const socket = createSocket(to.includes(':') ? 'udp6' : 'udp4');
  socket.on('message', () => succeed(id));
  socket.on('error', () => {});
  // Treat a send error as packet loss.
  const send = (): void => socket.send('probe', port, to, () => {});
  const timer = setInterval(send, REPEAT_MS);
  running.set(id, () => {
    clearInterval(timer);
    socket.close();
  });
  socket.bind(sourcePort++, send);
}

const askedBySctp = new Map<number, number>();
const sctp =
  PORTS.length === 0 ? null : new SctpProbe(PORTS, (port) => succeed(askedBySctp.get(port) ?? 0));

function trySctp({ id, from, to, port }: Probe): void {
  const own = sourcePort++;
  askedBySctp.set(own, id);
  const ends = { from: parseIp(from), to: parseIp(to) };
  const send = (): void => sctp?.ask({ ...ends, port, sourcePort: own });
  const timer = setInterval(send, REPEAT_MS);
  running.set(id, () => {
    clearInterval(timer);
    askedBySctp.delete(own);
  });
  send();
}

async function serve(host: string): Promise<void> {
  const isIpv6 = host.includes(':');
  for (const port of PORTS) {
    const tcp = createServer({ noDelay: true }, (socket) => {
      socket.on('error', () => {});
      socket.pipe(socket);
    });
    const udp = createSocket({ type: isIpv6 ? 'udp6' : 'udp4', ipv6Only: isIpv6 });
    udp.on('message', (_data, from) => udp.send('hello', from.port, from.address, () => {}));
    tcp.listen({ port, host, backlog: 1024, ipv6Only: isIpv6 });
    udp.bind(port, host);
    await Promise.all([once(tcp, 'listening'), once(udp, 'listening')]);
  }
}

const TRIES: Readonly<Record<string, (probe: Probe) => void>> = {
  TCP: tryTcp,
  UDP: tryUdp,
  SCTP: trySctp,
};

/**
 * Starts all probes and waits until those expected to succeed have done so. The rest keep running.
 */
async function begin(probes: readonly Probe[], limitMs: number): Promise<void> {
  for (const probe of probes) TRIES[probe.protocol]?.(probe);
  const endMs = performance.now() + limitMs;
  const isMissing = ({ id, expected }: Probe): boolean => expected && !succeeded.has(id);
  while (probes.some(isMissing) && performance.now() < endMs) await delay(10);
}

/** Cancels the remaining probes and returns the IDs of those that succeeded. */
function finish(): number[] {
  for (const stop of running.values()) stop();
  running.clear();
  const ids = [...succeeded];
  succeeded.clear();
  return ids;
}

interface Call {
  readonly from: string;
  readonly to: string;
  readonly port: number;
  readonly timeoutMs: number;
}

/** Time of the last reply on each long-lived connection. */
const held = new Map<Socket, number>();

function dial({ from, to, port, timeoutMs }: Call): Promise<Socket | null> {
  return new Promise((resolve) => {
    const socket = connect({ host: to, port, localAddress: from, noDelay: true });
    const timer = setTimeout(() => socket.destroy(new Error('timeout')), timeoutMs);
    const end = (result: Socket | null) => (): void => {
      clearTimeout(timer);
      resolve(result);
    };
    socket.once('connect', end(socket)).on('error', end(null));
  });
}

/**
 * Attempts one TCP connection. Timestamps are Unix milliseconds, so they are comparable across
 * processes.
 */
async function connectOnce(call: Call) {
  const startedMs = Date.now();
  const socket = await dial(call);
  socket?.resetAndDestroy();
  return { ok: socket !== null, startedMs, endedMs: Date.now() };
}

/** Opens a long-lived connection and sends a byte on it periodically. */
async function hold(call: Call): Promise<boolean> {
  const socket = await dial(call);
  if (socket === null) return false;
  held.set(socket, Date.now());
  socket.on('data', () => held.set(socket, Date.now()));
  const timer = setInterval(() => socket.write('.'), BEAT_MS);
  socket.once('close', () => {
    clearInterval(timer);
    held.delete(socket);
  });
  return true;
}

const median = (values: number[]): number =>
  values.sort((a, b) => a - b)[values.length >> 1] ?? Number.NaN;

async function roundTrips(call: Call, count: number): Promise<number> {
  const socket = await dial(call);
  const times: number[] = [];
  for (let index = 0; socket !== null && index < count; index++) {
    const startedMs = performance.now();
    socket.write('x');
    await once(socket, 'data');
    times.push((performance.now() - startedMs) * 1000);
  }
  socket?.resetAndDestroy();
  return median(times);
}

async function connections(call: Call, count: number): Promise<number> {
  const times: number[] = [];
  for (let index = 0; index < count; index++) {
    const startedMs = performance.now();
    const socket = await dial(call);
    if (socket === null) continue;
    times.push((performance.now() - startedMs) * 1000);
    socket.resetAndDestroy();
  }
  return median(times);
}

const ORDERS = {
  frames: (texts: readonly string[]) =>
    texts.map((text) => Uint8Array.from(Buffer.from(text, 'base64'))).filter(sendFrame).length,
  datagrams: sendDatagrams,
  seen: () => {
    receive();
    return [...seen];
  },
  begin,
  finish,
  connect: connectOnce,
  hold,
  holds: () => {
    const quietMs = Math.max(0, ...[...held.values()].map((heardMs) => Date.now() - heardMs));
    return { open: held.size, quietMs };
  },
  rtt: roundTrips,
  connects: connections,
};
export type Orders = typeof ORDERS;

if (fd >= 0) setInterval(receive, POLL_MS);
await serve('0.0.0.0');
if (existsSync('/proc/net/if_inet6')) await serve('::');
// An agent is killed, so it would never write the cache for the next one.
flushCompileCache();
process.stdout.write('[0]\n');
createInterface({ input: process.stdin })
  .on('line', async (line) => {
    const [id, order, args] = JSON.parse(line) as [number, keyof Orders, unknown[]];
    const result: unknown = await Reflect.apply(ORDERS[order], null, args);
    process.stdout.write(`${JSON.stringify([id, result])}\n`);
  })
  .on('close', () => process.exit(0));
