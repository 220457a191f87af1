/** The TCP connections of a network namespace. Source: proc_net(5). */
import { existsSync, readFileSync } from 'node:fs';
import { endianness } from 'node:os';
import { type Ip, ipFromBytes } from '../../../core/ip.js';
import type { NetnsHandle } from '../../linux/host-modules.js';
import { insideNetns } from '../../linux/io/inside-netns.js';

const FILES = ['tcp', 'tcp6'].map((name) => `/proc/thread-self/net/${name}`);
const [ESTABLISHED, LISTENING] = ['01', '0A'];

/** @returns those that others have opened. */
export function incomingConnections(netns: NetnsHandle): { from: Ip; to: Ip; port: number }[] {
  const read = (): string[] => FILES.filter(existsSync).map((path) => readFileSync(path, 'latin1'));
  const rows = insideNetns(netns, read)
    .flatMap((text) => text.trim().split('\n').slice(1))
    .map((line) => {
      const [, local = '', remote = '', state] = line.trim().split(/\s+/);
      return { local, remote, state, port: Number.parseInt(local.slice(-4), 16) };
    });
  const served = new Set(rows.flatMap(({ state, port }) => (state === LISTENING ? port : [])));
  return rows
    .filter(({ state, port }) => state === ESTABLISHED && served.has(port))
    .map(({ local, remote, port }) => ({ from: addressOf(remote), to: addressOf(local), port }));
}

/** @param text `0100007F:0016`, in words of 32 bits as the processor has them. */
function addressOf(text: string): Ip {
  const bytes = Buffer.from(text.slice(0, -5), 'hex');
  if (endianness() === 'LE') bytes.swap32();
  const isMapped = bytes.toString('hex').startsWith(`${'0'.repeat(20)}ffff`);
  return ipFromBytes(isMapped ? bytes.subarray(12) : bytes);
}
