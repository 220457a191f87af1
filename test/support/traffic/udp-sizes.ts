/** Sends UDP payloads of many sizes to an echo server, and resends any that are lost. */
import { createSocket, type Socket } from 'node:dgram';
import { setTimeout as delay } from 'node:timers/promises';
import { seededBytes } from './garbage.ts';

/** Maximum number of datagrams in flight, to avoid overflowing socket buffers. */
const WINDOW = 16;
const REPLY_TIMEOUT_MS = 300;
const ATTEMPTS = 12;

/** Runs a UDP echo server on all IPv4 and IPv6 addresses until the process is killed. */
export function echo(port: number): Promise<void> {
  // Use one socket per IP family, because a dual-stack socket depends on the bindv6only sysctl.
  for (const type of ['udp4', 'udp6'] as const) {
    const socket = createSocket({ type, ipv6Only: type === 'udp6' });
    socket.on('message', (data, { port: to, address }) => socket.send(data, to, address));
    socket.bind(port);
  }
  return new Promise(() => {});
}

/**
 * Tests each payload size in the range, and prints the sizes that were lost or corrupted as JSON.
 */
export async function sizes(
  host: string,
  port: number,
  range: { from: number; to: number; step: number },
): Promise<void> {
  const socket = createSocket(host.includes(':') ? 'udp6' : 'udp4');
  await new Promise<void>((resolve) => socket.bind(0, resolve));
  const wanted = new Set<number>();
  const changed: number[] = [];
  socket.on('message', (data) => {
    if (!data.equals(payloadOf(data.length))) changed.push(data.length);
    wanted.delete(data.length);
  });
  let resent = -1;
  const all: number[] = [];
  for (let bytes = range.from; bytes <= range.to; bytes += range.step) all.push(bytes);
  for (const bytes of all) wanted.add(bytes);
  for (let attempt = 0; attempt < ATTEMPTS && wanted.size > 0; attempt++) {
    resent = attempt === 0 ? 0 : resent + wanted.size;
    await sendAll(socket, host, port, [...wanted], wanted);
    if (wanted.size > 0) await delay(REPLY_TIMEOUT_MS);
  }
  socket.close();
  const result = { sizes: all.length, resent, missing: [...wanted], changed };
  process.stdout.write(`${JSON.stringify(result)}\n`);
}

async function sendAll(
  socket: Socket,
  host: string,
  port: number,
  list: readonly number[],
  wanted: ReadonlySet<number>,
): Promise<void> {
  for (let at = 0; at < list.length; at += WINDOW) {
    const group = list.slice(at, at + WINDOW);
    for (const bytes of group) socket.send(payloadOf(bytes), port, host);
    const startedMs = performance.now();
    while (group.some((bytes) => wanted.has(bytes)) && performance.now() - startedMs < 20) {
      await delay(1);
    }
  }
}

/** Returns a deterministic payload whose contents depend on its size. */
function payloadOf(bytes: number): Buffer {
  return Buffer.from(seededBytes(bytes, bytes));
}
