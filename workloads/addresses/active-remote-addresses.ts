/** Finds the remote addresses that this host currently communicates with. */
import { readFileSync } from 'node:fs';
import { isIPv4 } from 'node:net';
import { type Ip, ipFromBytes, parseIp } from '../../core/ip.js';
import { parseNameServers } from '../../dns/resolv-conf.js';

const TABLES = ['/proc/self/net/tcp', '/proc/self/net/tcp6'];
const ESTABLISHED = '01';
/**
 * The prefix of an IPv4-mapped IPv6 address (`::ffff:0:0/96`), as it appears in /proc/net/tcp6.
 * That file prints each 32-bit word in little-endian order.
 */
const MAPPED = '0000000000000000FFFF0000';

/** Resolver configuration files. systemd-resolved lists its upstream servers in the second file. */
const RESOLVERS = ['/etc/resolv.conf', '/run/systemd/resolve/resolv.conf'];

/**
 * Returns the IPv4 addresses of the host's DNS servers and of the remote ends of its established
 * TCP connections.
 */
export function listActiveRemoteAddresses(
  tables: readonly string[] = TABLES.map(read),
  resolvers: readonly string[] = RESOLVERS.map(read),
): readonly Ip[] {
  const servers = resolvers.flatMap(parseNameServers).filter((server) => isIPv4(server));
  const found = new Set(servers.map(parseIp));
  for (const line of tables.flatMap((text) => text.split('\n').slice(1))) {
    const [, , remote = '', state] = line.trim().split(/\s+/);
    const address = remote.split(':')[0]?.replace(new RegExp(`^${MAPPED}`), '') ?? '';
    if (state !== ESTABLISHED || address.length !== 8) continue;
    // The kernel prints the address in host byte order, which is little-endian on both supported
    // CPU architectures.
    found.add(ipFromBytes(Buffer.from(address, 'hex').reverse()));
  }
  return [...found];
}

function read(path: string): string {
  try {
    return readFileSync(path, 'latin1');
  } catch {
    // Some files are optional. For example, tcp6 does not exist without IPv6.
    return '';
  }
}
