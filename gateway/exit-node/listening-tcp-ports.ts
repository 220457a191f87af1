/** Finds the host's TCP servers. Source: proc_pid_net(5), `/proc/net/tcp`. */
import { existsSync, readFileSync } from 'node:fs';

/** Matches a socket in the LISTEN state (0A), and captures its local port in hexadecimal. */
const LISTENER = /^ *\d+: \w+:(\w{4}) \w+:0000 0A /gm;

/** Returns the TCP ports that have a listening socket in the router's network namespace. */
export function readListeningPorts(): number[] {
  const ports = ['/proc/self/net/tcp', '/proc/self/net/tcp6']
    .filter((path) => existsSync(path))
    .flatMap((path) => [...readFileSync(path, 'latin1').matchAll(LISTENER)])
    .map(([, port = '']) => Number.parseInt(port, 16));
  return [...new Set(ports)];
}
