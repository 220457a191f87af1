/**
 * Finds the ports of Docker's userland proxy. It gets a client's connection only while Docker's NAT
 * rules are missing, and then hides the client behind a private address that a service may trust.
 */
import { readdirSync, readFileSync, statSync } from 'node:fs';
import type { Ports } from './publication.js';

export interface ProxiedPort {
  readonly protocol: Ports['protocol'];
  readonly port: number;
}

const COMMAND_LINE = /^\S*docker-proxy -proto (tcp|udp) .*-host-port (\d+) /;

/** Lists the ports on which root runs a proxy in a network namespace. It reads all of /proc. */
export function listProxiedPorts(netnsInode: number): ProxiedPort[] {
  const pids = readdirSync('/proc').filter((name) => /^\d+$/.test(name));
  return pids.flatMap((pid) => {
    try {
      const words = readFileSync(`/proc/${pid}/cmdline`, 'utf8').replaceAll('\0', ' ');
      const [, protocol, port] = COMMAND_LINE.exec(words) ?? [];
      if (port === undefined || statSync(`/proc/${pid}`).uid !== 0) return [];
      if (statSync(`/proc/${pid}/ns/net`).ino !== netnsInode) return [];
      return { protocol: protocol as Ports['protocol'], port: Number(port) };
    } catch {
      // The process has exited.
      return [];
    }
  });
}
