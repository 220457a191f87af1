/**
 * Sends batches of datagrams with UDP GSO (UDP_SEGMENT), as QUIC does, and verifies the echoed
 * replies.
 * Source: udp(7), ip(7) IP_MTU_DISCOVER.
 */
import { createSocket, type Socket } from 'node:dgram';
import { setTimeout as delay } from 'node:timers/promises';
import { checkSyscall, libc } from '../../../lib/sys/libc.ts';
import {
  SOCK_CLOEXEC,
  SOCK_DGRAM,
  SOCK_NONBLOCK,
  setIntSocketOption,
} from '../../../lib/sys/socket-options.ts';
import { seededBytes } from './garbage.ts';

const AF_INET = 2;
const AF_INET6 = 10;
const SOL_UDP = 17;
const UDP_SEGMENT = 103;
const IPPROTO_IP = 0;
const IP_MTU_DISCOVER = 10;
const IP_PMTUDISC_DO = 2;
/** Odd segment sizes. The largest nearly fills the overlay MTU. */
const SIZES = [9, 501, 1201, 1327];
const GROUP = 30;
/** Size of the short final datagram in each batch. */
const LAST_BYTES = 5;
const GROUPS = 4;
const REPLY_TIMEOUT_MS = 500;
const ATTEMPTS = 40;

export interface GroupsResult {
  readonly sent: number;
  /** Number of batches that were resent because of loss. */
  readonly resent: number;
  /** Number of corrupted datagrams. */
  readonly changed: number;
  /** Number of datagrams that arrived out of order. */
  readonly misplaced: number;
}

/**
 * Exchanges batches of every segment size with an echo server, with and without the Don't Fragment
 * bit.
 */
export async function exchangeGroups(host: string, port: number): Promise<GroupsResult> {
  const total = { sent: 0, resent: 0, changed: 0, misplaced: 0 };
  for (const segmentBytes of SIZES) {
    for (const df of [false, true]) {
      const socket = openGrouping(host.includes(':'), segmentBytes, df);
      const earlier = new Set<string>();
      for (let group = 0; group < GROUPS; group++) {
        total.resent += await exchange(socket, host, port, segmentBytes, group, total, earlier);
      }
      socket.close();
    }
  }
  return total;
}

function openGrouping(isIpv6: boolean, segmentBytes: number, df: boolean): Socket {
  const type = SOCK_DGRAM | SOCK_CLOEXEC | SOCK_NONBLOCK;
  const fd = checkSyscall(libc.socket(isIpv6 ? AF_INET6 : AF_INET, type, 0), 'socket', 'UDP');
  setIntSocketOption(fd, SOL_UDP, UDP_SEGMENT, segmentBytes);
  if (df && !isIpv6) setIntSocketOption(fd, IPPROTO_IP, IP_MTU_DISCOVER, IP_PMTUDISC_DO);
  const socket = createSocket(isIpv6 ? 'udp6' : 'udp4');
  socket.bind({ fd });
  return socket;
}

/**
 * Sends one batch until it is echoed completely, and returns the number of retries.
 * @param earlier Datagrams from previous batches, which can arrive seconds late under load.
 */
async function exchange(
  socket: Socket,
  host: string,
  port: number,
  segmentBytes: number,
  group: number,
  total: { sent: number; changed: number; misplaced: number },
  earlier: Set<string>,
): Promise<number> {
  for (let attempt = 0; attempt < ATTEMPTS; attempt++) {
    const bytes = (GROUP - 1) * segmentBytes + LAST_BYTES;
    // Use a different payload for each attempt, so that late replies can be recognised.
    const payload = Buffer.from(seededBytes(group * ATTEMPTS + attempt, bytes));
    const expected: Buffer[] = [];
    for (let at = 0; at < bytes; at += segmentBytes) {
      expected.push(payload.subarray(at, at + segmentBytes));
    }
    const arrived: Buffer[] = [];
    const onMessage = (data: Buffer): void => {
      if (!earlier.has(data.toString('latin1'))) arrived.push(data);
    };
    socket.on('message', onMessage);
    socket.send(payload, port, host);
    const untilMs = performance.now() + REPLY_TIMEOUT_MS;
    while (arrived.length < GROUP && performance.now() < untilMs) await delay(1);
    socket.off('message', onMessage);
    for (const data of expected) earlier.add(data.toString('latin1'));
    total.sent += GROUP;
    if (arrived.length < GROUP) {
      // Let late replies arrive before the next attempt.
      await delay(REPLY_TIMEOUT_MS);
      continue;
    }
    const wrong = arrived.filter((data, i) => expected[i]?.equals(data) !== true);
    const changed = wrong.filter((data) => !expected.some((other) => other.equals(data)));
    total.changed += changed.length;
    total.misplaced += wrong.length - changed.length;
    return attempt;
  }
  throw new Error(`UDP GSO batches of ${segmentBytes}-byte segments are not delivered`);
}
