/** With whom this host talks over the networks that it has without us. */
import { readFileSync } from 'node:fs';
import { isIPv4 } from 'node:net';
import { type Ip, ipFromBytes, parseIp } from '../../core/ip.js';
import { nameServersOf } from '../../dns/resolv-conf.js';

const TABLES = ['/proc/self/net/tcp', '/proc/self/net/tcp6'];
const ESTABLISHED = '01';
/** Of IPv4 addresses in the table of IPv6, in the order of this machine. */
const MAPPED = '0000000000000000FFFF0000';

/** systemd-resolved keeps those that it asks in the second one. */
const RESOLVERS = ['/etc/resolv.conf', '/run/systemd/resolve/resolv.conf'];

/**
 * @returns the IPv4 addresses of its name servers, and at the other ends of its TCP connections.
 */
export function correspondents(
  tables: readonly string[] = TABLES.map(read),
  resolvers: readonly string[] = RESOLVERS.map(read),
): readonly Ip[] {
  const servers = resolvers.flatMap(nameServersOf).filter((server) => isIPv4(server));
  const found = new Set(servers.map(parseIp));
  for (const line of tables.flatMap((text) => text.split('\n').slice(1))) {
    const [, , remote = '', state] = line.trim().split(/\s+/);
    const address = remote.split(':')[0]?.replace(new RegExp(`^${MAPPED}`), '') ?? '';
    if (state !== ESTABLISHED || address.length !== 8) continue;
    // Both processors that we run on have the lowest byte first.
    found.add(ipFromBytes(Buffer.from(address, 'hex').reverse()));
  }
  return [...found];
}

function read(path: string): string {
  try {
    return readFileSync(path, 'latin1');
  } catch {
    // Without IPv6 there is no second one.
    return '';
  }
}
