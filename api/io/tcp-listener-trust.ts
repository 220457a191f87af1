/**
 * Checks which user is listening on the control API's TCP port. While the router is down, any local
 * user could bind that port. If root then runs a `weave` command, that user could send it a forged
 * response. Such a response could make the command write the password to another file, or inject
 * code into the output of `weave dns-args`.
 * Source: proc_pid_net(5), `/proc/net/tcp`.
 */
import { readFileSync } from 'node:fs';

/**
 * Reports whether a TCP port has at least one listening socket, and all such sockets belong to root
 * or the current user.
 */
export function isTcpListenerTrusted(port: number): boolean {
  const hex = port.toString(16).toUpperCase().padStart(4, '0');
  // Match the lines of /proc/net/tcp for sockets that listen on this port, and capture the owner's
  // UID. The columns are: slot, local address, remote address, state (0A is LISTEN), three
  // irrelevant columns, and UID.
  const line = new RegExp(`^ *\\d+: [0-9A-F]+:${hex} \\S+ 0A(?: +\\S+){3} +(\\d+) `, 'gm');
  const users = ['/proc/net/tcp', '/proc/net/tcp6'].flatMap((path) =>
    [...read(path).matchAll(line)].map(([, user]) => Number(user)),
  );
  return users.length > 0 && users.every((user) => user === 0 || user === process.getuid?.());
}

function read(path: string): string {
  try {
    return readFileSync(path, 'latin1');
  } catch {
    // /proc/net/tcp6 does not exist if IPv6 is disabled.
    return '';
  }
}
