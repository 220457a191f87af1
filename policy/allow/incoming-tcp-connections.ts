/**
 * Reads the TCP connections of a network namespace from /proc.
 * Source: proc_net(5).
 */
import { existsSync, readFileSync } from 'node:fs';
import { endianness } from 'node:os';
import { type Ip, ipFromBytes } from '../../core/ip.js';
import type { NetnsManager } from '../../host/linux/host-deps.js';
import { runInsideNetns } from '../../host/linux/run-inside-netns.js';

const FILES = ['tcp', 'tcp6'].map((name) => `/proc/thread-self/net/${name}`);
const ESTABLISHED = '01';
const LISTENING = '0A';

/**
 * Returns the established connections to listening ports in a network namespace.
 * @param path The namespace's path, or null for the host's namespace.
 */
export function listIncomingTcpConnections(
  path: string | null,
  netns: NetnsManager,
): { from: Ip; to: Ip; port: number }[] {
  const rows = readTables(path, netns)
    .flatMap((text) => text.trim().split('\n').slice(1))
    .map((line) => {
      const [, local = '', remote = '', state] = line.trim().split(/\s+/);
      return { local, remote, state, port: Number.parseInt(local.slice(-4), 16) };
    });
  const listeningPorts = new Set(
    rows.flatMap(({ state, port }) => (state === LISTENING ? port : [])),
  );
  return rows
    .filter(({ state, port }) => state === ESTABLISHED && listeningPorts.has(port))
    .map(({ local, remote, port }) => ({
      from: parseProcAddress(remote),
      to: parseProcAddress(local),
      port,
    }));
}

function readTables(path: string | null, netns: NetnsManager): string[] {
  const read = (): string[] => FILES.filter(existsSync).map((file) => readFileSync(file, 'latin1'));
  try {
    return runInsideNetns({ ...netns.host, path: path ?? netns.host.path }, read);
  } catch {
    // The namespace has disappeared because the workload just exited.
    return [];
  }
}

/**
 * Parses the IP address from an `ADDRESS:PORT` field of /proc/net/tcp or /proc/net/tcp6, such as
 * `0100007F:0016`. The kernel prints the address in hexadecimal, as 32-bit words in host byte
 * order.
 */
function parseProcAddress(text: string): Ip {
  const bytes = Buffer.from(text.slice(0, -5), 'hex');
  if (endianness() === 'LE') bytes.swap32();
  const isMapped = bytes.toString('hex').startsWith(`${'0'.repeat(20)}ffff`);
  return ipFromBytes(isMapped ? bytes.subarray(12) : bytes);
}
