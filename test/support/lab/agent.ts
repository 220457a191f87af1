/**
 * Traffic generator that the lab runs inside a network namespace. Each command prints one JSON
 * object to stdout when it finishes.
 *
 *   receive PORT[,PORT…]                 receives a TCP stream per port: {bytes, sha256}
 *   send HOST PORT[,PORT…] BYTES         sends BYTES to each port: {bytes, sha256, ms}
 *   collect PORT GROUP|- COUNT PREFIX    counts UDP payloads: {payloads: {text: times}}
 *   scatter HOST PORT COUNT PREFIX       sends COUNT payloads PREFIX-0…: {sent}
 *   stream GROUP PORT BYTES PER_SECOND   sends UDP to a multicast group until killed
 *   listen GROUP PORT MILLISECONDS       joins a group, then leaves: {firstMs, datagrams, …}
 *   echo PORT                            echoes UDP over IPv4 and IPv6 until killed
 *   sizes HOST PORT FROM TO STEP         tests UDP sizes: {sizes, resent, missing, changed}
 *   groups HOST PORT                     sends GSO batches: {sent, resent, changed, misplaced}
 *   number HOST PORT FLOWS COUNT         sends COUNT numbered datagrams per flow: {sent}
 *   order PORT MILLISECONDS              checks their order: {flows, received, backwards}
 *   garbage HOST PORT COUNT SEED         sends malformed TCP and UDP data: {tcp, udp}
 *   knock HOST PORT VERSION MILLISECONDS starts a handshake without the password: {received}
 *   segments DEVICE MAC BYTES COUNT      sends TCP GSO frames with segment size BYTES: {sent}
 */
import { createHash, randomBytes } from 'node:crypto';
import { createSocket, type Socket as UdpSocket } from 'node:dgram';
import { connect, createServer, type Socket } from 'node:net';
import { setTimeout as delay } from 'node:timers/promises';
import { garbageInput, seededBytes } from '../traffic/garbage.ts';
import { listen, stream } from '../traffic/group-stream.ts';
import { sendNumbers, watchOrder } from '../traffic/udp-order.ts';
import { echo, sizes } from '../traffic/udp-sizes.ts';

const CHUNK_BYTES = 1024 * 1024;
/** Connections are retried, because the receiver or the overlay path may not be ready yet. */
const CONNECT_ATTEMPTS = 100;
const CONNECT_RETRY_MS = 100;
/** How long to keep listening for duplicates after all expected datagrams have arrived. */
const DUPLICATE_WAIT_MS = 500;
const LOST_MS = 60_000;
/** Delay between datagrams, to avoid overflowing socket buffers. */
const SCATTER_PAUSE_MS = 2;

function print(result: object): void {
  process.stdout.write(`${JSON.stringify(result)}\n`);
}

interface Stream {
  readonly bytes: number;
  readonly sha256: string;
}

/** Runs one stream per port concurrently and combines the results. */
async function together(ports: string, work: (port: number) => Promise<Stream>): Promise<Stream> {
  const streams = await Promise.all(ports.split(',').map((port) => work(Number(port))));
  const bytes = streams.reduce((sum, stream) => sum + stream.bytes, 0);
  return { bytes, sha256: streams.map(({ sha256 }) => sha256).join(' ') };
}

function receive(port: number): Promise<Stream> {
  return new Promise((resolve, reject) => {
    const server = createServer((socket) => {
      const hash = createHash('sha256');
      let bytes = 0;
      socket.on('data', (chunk: Buffer) => {
        hash.update(chunk);
        bytes += chunk.length;
      });
      socket.on('error', reject);
      socket.on('end', () => {
        // The sender stops its timer on this reply, so data that is still buffered doesn't count as
        // delivered.
        socket.end('done');
        server.close();
        resolve({ bytes, sha256: hash.digest('hex') });
      });
    });
    server.on('error', reject);
    server.listen(port);
  });
}

async function dial(host: string, port: number): Promise<Socket> {
  for (let attempt = 1; ; attempt += 1) {
    try {
      return await new Promise<Socket>((resolve, reject) => {
        const socket = connect({ host, port }, () => resolve(socket));
        socket.once('error', reject);
      });
    } catch (error) {
      if (attempt === CONNECT_ATTEMPTS) throw error;
      await delay(CONNECT_RETRY_MS);
    }
  }
}

async function send(host: string, port: number, totalBytes: number): Promise<Stream> {
  const socket = await dial(host, port);
  const failed = new Promise<never>((_resolve, reject) => socket.once('error', reject));
  const hash = createHash('sha256');
  // Stamp each chunk with its offset, so that loss, duplication or reordering changes the hash.
  const pattern = seededBytes(totalBytes, CHUNK_BYTES);
  for (let sent = 0; sent < totalBytes;) {
    const chunk = Buffer.from(pattern.subarray(0, Math.min(CHUNK_BYTES, totalBytes - sent)));
    chunk.writeUIntBE(sent, 0, Math.min(6, chunk.length));
    hash.update(chunk);
    sent += chunk.length;
    if (!socket.write(chunk)) {
      const drained = new Promise((resolve) => socket.once('drain', resolve));
      await Promise.race([drained, failed]);
    }
  }
  const answered = new Promise((resolve) => socket.once('end', resolve));
  socket.resume().end();
  await Promise.race([answered, failed]);
  return { bytes: totalBytes, sha256: hash.digest('hex') };
}

function openUdp(port: number): Promise<UdpSocket> {
  const socket = createSocket({ type: 'udp4', reuseAddr: true });
  return new Promise((resolve, reject) => {
    socket.once('error', reject);
    socket.bind(port, '0.0.0.0', () => resolve(socket));
  });
}

/**
 * Counts datagrams by payload. Stops shortly after `count` distinct payloads have arrived, or after
 * a long silence.
 * @param own Prefix of payloads to ignore, because a host receives its own broadcasts.
 */
async function collect(port: number, group: string, count: number, own: string): Promise<void> {
  const payloads = new Map<string, number>();
  const socket = await openUdp(port);
  if (group !== '-') socket.addMembership(group);
  let lastMs = performance.now();
  socket.on('message', (message) => {
    const text = message.toString('latin1');
    if (own !== '' && text.startsWith(own)) return;
    payloads.set(text, (payloads.get(text) ?? 0) + 1);
    lastMs = performance.now();
  });
  console.error('listening');
  const isOver = (): boolean => {
    const quietMs = performance.now() - lastMs;
    return quietMs > (payloads.size >= count ? DUPLICATE_WAIT_MS : LOST_MS);
  };
  while (!isOver()) await delay(50);
  socket.close();
  print({ payloads: Object.fromEntries(payloads) });
}

async function scatter(host: string, port: number, count: number, prefix: string): Promise<void> {
  const socket = await openUdp(0);
  socket.setBroadcast(true);
  socket.setMulticastTTL(4);
  for (let index = 0; index < count; index += 1) {
    await new Promise((resolve) => socket.send(`${prefix}-${index}`, port, host, resolve));
    await delay(SCATTER_PAUSE_MS);
  }
  socket.close();
  print({ sent: count });
}

/** Sends a protocol header and a public key to a router, and counts the bytes received in reply. */
async function knock(host: string, port: number, version: number, ms: number): Promise<void> {
  const socket = await dial(host, port);
  let received = 0;
  socket.on('data', (chunk: Buffer) => {
    received += chunk.length;
  });
  socket.write(Buffer.from([...Buffer.from('weave'), 1, version]));
  // Any 32 bytes are a valid public key.
  socket.write(Buffer.from([1, ...randomBytes(32)]));
  await delay(ms);
  socket.destroy();
  print({ received });
}

async function garbage(host: string, port: number, count: number, seed: number): Promise<void> {
  const udp = await openUdp(0);
  let tcp = 0;
  for (let index = 0; index < count; index += 1) {
    const input = garbageInput(seed + index);
    await new Promise((resolve) => udp.send(input.subarray(0, 1400), port, host, resolve));
    if (index % 8 !== 0) continue;
    // Send only every eighth input over TCP, because the router rate-limits new connections.
    const socket = connect({ host, port });
    socket.on('error', () => {});
    socket.resume().end(input);
    tcp += 1;
    await Promise.race([new Promise((resolve) => socket.once('close', resolve)), delay(100)]);
    socket.destroy();
  }
  udp.close();
  print({ tcp, udp: count });
}

const [verb, ...args] = process.argv.slice(2) as [string, ...string[]];
const text = (at: number): string => {
  const value = args[at];
  if (value === undefined) throw new Error(`${verb}: argument ${at + 1} is missing`);
  return value;
};
const number = (at: number): number => Number(text(at));

const verbs: Readonly<Record<string, () => Promise<void>>> = {
  receive: async () => print(await together(text(0), receive)),
  send: async () => {
    const startedMs = performance.now();
    const sent = await together(text(1), (port) => send(text(0), port, number(2)));
    print({ ...sent, ms: performance.now() - startedMs });
  },
  collect: () => collect(number(0), text(1), number(2), text(3)),
  scatter: () => scatter(text(0), number(1), number(2), text(3)),
  stream: () => stream(text(0), number(1), number(2), number(3)),
  listen: async () => print(await listen(text(0), number(1), number(2))),
  echo: () => echo(number(0)),
  number: async () => print(await sendNumbers(text(0), number(1), number(2), number(3))),
  order: async () => print(await watchOrder(number(0), number(1))),
  sizes: () => sizes(text(0), number(1), { from: number(2), to: number(3), step: number(4) }),
  groups: async () => {
    // Imported lazily, because most commands don't need the native system call bindings.
    const { exchangeGroups } = await import('../traffic/udp-groups.ts');
    print(await exchangeGroups(text(0), number(1)));
  },
  knock: () => knock(text(0), number(1), number(2), number(3)),
  garbage: () => garbage(text(0), number(1), number(2), number(3)),
  segments: async () => {
    const { sendLargeFrames } = await import('../traffic/large-frames.ts');
    print({ sent: sendLargeFrames(text(0), text(1), number(2), number(3)) });
  },
};
const chosen = verbs[verb];
if (chosen === undefined) throw new Error(`unknown verb ${verb}`);
await chosen();
