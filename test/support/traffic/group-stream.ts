/** Sends a constant-rate multicast stream, and measures join latency and gaps at a receiver. */
import { createSocket } from 'node:dgram';
import { isIPv6 } from 'node:net';
import { setTimeout as delay } from 'node:timers/promises';

const TICK_MS = 10;
const DEVICE = 'ethwe';

const open = (group: string): ReturnType<typeof createSocket> =>
  createSocket({ type: isIPv6(group) ? 'udp6' : 'udp4', reuseAddr: true });

/** Sends until the process is killed. */
export async function stream(
  group: string,
  port: number,
  payloadBytes: number,
  perSecond: number,
): Promise<never> {
  const socket = open(group);
  await new Promise<void>((resolve) => socket.bind(0, resolve));
  socket.setMulticastTTL(4);
  const payload = Buffer.alloc(payloadBytes, 7);
  const target = isIPv6(group) ? `${group}%${DEVICE}` : group;
  const startedMs = performance.now();
  for (let sent = 0; ;) {
    const due = ((performance.now() - startedMs) * perSecond) / 1_000;
    for (; sent < due; sent++) socket.send(payload, port, target);
    await delay(TICK_MS);
  }
}

export interface MulticastStats {
  /** Time from joining the group to the first datagram, or null if none arrived. */
  readonly firstMs: number | null;
  /** Time from joining the group to the last datagram, or 0 if none arrived. */
  readonly lastMs: number;
  readonly datagrams: number;
  /** Longest gap between datagrams, or after the last datagram. */
  readonly longestSilenceMs: number;
}

/** Joins a multicast group for `forMs` milliseconds and returns reception statistics. */
export async function listen(group: string, port: number, forMs: number): Promise<MulticastStats> {
  const socket = open(group);
  await new Promise<void>((resolve) => socket.bind(port, resolve));
  let [firstMs, datagrams]: [number | null, number] = [null, 0];
  let lastMs = 0;
  let longestSilenceMs = 0;
  const joinedMs = performance.now();
  const note = (): void => {
    const nowMs = performance.now() - joinedMs;
    firstMs ??= nowMs;
    if (datagrams > 0) longestSilenceMs = Math.max(longestSilenceMs, nowMs - lastMs);
    lastMs = nowMs;
  };
  socket.on('message', () => {
    note();
    datagrams++;
  });
  if (isIPv6(group)) socket.addMembership(group, `::%${DEVICE}`);
  else socket.addMembership(group);
  await delay(forMs);
  const lastDatagramMs = lastMs;
  if (datagrams > 0) note();
  socket.close();
  return { firstMs, lastMs: lastDatagramMs, datagrams, longestSilenceMs };
}
