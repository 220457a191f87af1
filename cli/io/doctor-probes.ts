/** Reads the host's state and probes remote routers for `weave doctor`. */

import { existsSync, readFileSync } from 'node:fs';
import { connect } from 'node:net';
import {
  DEFAULT_BRIDGE_NAME as BRIDGE,
  DEFAULT_CONFIG_PATH,
  type RouterExitRecord,
  StateFileName,
} from '../../lib/api/host-resource-names.ts';
import { parseConfigDocument, readConfigValue } from '../../lib/api/io/config-file.ts';
import { SLOW_LINK_CONNECT_OPTIONS } from '../../lib/api/io/slow-link-connect-options.ts';
import { readSockets, SocketState } from '../../lib/core/io/socket-table.ts';
import { readTextIfExists } from '../../lib/core/io/tolerant-read.ts';
import { DEFAULT_MESH_PORT } from '../../lib/core/mesh-ports.ts';
import { parseTargetAddress } from '../../lib/core/peer-target-address.ts';
import type { ConnectionError } from '../../lib/health/connection-problems.ts';
import type { HostInspector } from '../host-actions.ts';
import { readConfiguredDbPrefix } from './configured-db-prefix.ts';
import { findIpv4DefaultRouteDevice } from './default-route.ts';
import { detectUnderlayCidr } from './underlay-address.ts';

const MAX_FAULT_CHARS = 300;
const PEER_TIMEOUT_MS = 5000;

const read = (path: string): string => readFileSync(path, 'utf8').trim();
const readIfExists = (path: string): string | null => readTextIfExists(path)?.trim() ?? null;

export const hostInspector: Omit<HostInspector, 'configErrors'> = {
  hasTun: () => existsSync('/dev/net/tun'),

  lastExitReason() {
    const text = readIfExists(`${readConfiguredDbPrefix()}${StateFileName.exitReason}`);
    if (text === null) return null;
    const { reason } = JSON.parse(text) as RouterExitRecord;
    return reason.replace(/\s+/g, ' ').slice(0, MAX_FAULT_CHARS);
  },

  bridge() {
    const flags = readIfExists(`/sys/class/net/${BRIDGE}/flags`);
    if (flags === null) {
      // The bridge has no sysfs entry. Before concluding that the bridge does not exist, check that
      // sysfs is mounted by reading the loopback interface's entry. The read throws if sysfs is
      // unavailable.
      read('/sys/class/net/lo/flags');
      return { exists: false, isUp: false, mtu: 0 };
    }
    // Test the IFF_UP flag (bit 0). The `operstate` file is unsuitable, because it also depends on
    // the state of the interfaces attached to the bridge.
    const isUp = (Number(flags) & 1) === 1;
    return { exists: true, isUp, mtu: Number(read(`/sys/class/net/${BRIDGE}/mtu`)) };
  },

  configuredPort() {
    const settings = parseConfigDocument(readTextIfExists(DEFAULT_CONFIG_PATH) ?? '');
    return Number(readConfigValue(settings, 'port')) || DEFAULT_MESH_PORT;
  },

  /** Looks for a listening TCP socket or an unconnected UDP socket. */
  isPortInUse: (port) =>
    [...readSockets('tcp'), ...readSockets('udp')].some(
      ({ state, localPort }) =>
        localPort === port && (state === SocketState.listening || state === SocketState.closed),
    ),

  /**
   * Checks the forwarding sysctls of the bridge and of the uplink, on which replies arrive. The
   * router enables forwarding per interface, and some network managers turn it off that way.
   */
  disabledForwardingSysctl(uplink = findIpv4DefaultRouteDevice(read('/proc/net/route')) ?? BRIDGE) {
    const isOff = (sysctl: string): boolean => readIfExists(`/proc/sys/${sysctl}`) === '0';
    const off = [BRIDGE, uplink].map((device) => `net/ipv4/conf/${device}/forwarding`).find(isOff);
    if (off === undefined) return null;
    const path = isOff('net/ipv4/ip_forward') ? 'net/ipv4/ip_forward' : off;
    // In the name of a sysctl, a slash stands for the dot in an interface name such as eth0.100.
    return path.replace(/[./]/g, (separator) => (separator === '/' ? '.' : '/'));
  },

  hasDefaultRoute: () => findIpv4DefaultRouteDevice(read('/proc/net/route')) !== null,

  /**
   * Checks for strict reverse-path filtering. The kernel applies the higher of the `all` and
   * per-interface `rp_filter` values, where 1 means strict and 2 means loose.
   * Source: ip-sysctl.
   */
  hasStrictRpFilter() {
    const readRpFilter = (name: string): number =>
      Number(readIfExists(`/proc/sys/net/ipv4/conf/${name}/rp_filter`));
    const uplink = findIpv4DefaultRouteDevice(read('/proc/net/route')) ?? BRIDGE;
    const all = readRpFilter('all');
    return [BRIDGE, uplink].some((name) => Math.max(all, readRpFilter(name)) === 1);
  },

  underlayCidr: detectUnderlayCidr,

  /** Returns the ports of TCP sockets that listen on the wildcard address. */
  listeningPorts(family) {
    // A socket bound to `::` also accepts IPv4 connections.
    const wildcards = family === 6 ? ['::'] : ['::', '0.0.0.0'];
    const ports = readSockets('tcp')
      .filter(
        (socket) => socket.state === SocketState.listening && wildcards.includes(socket.localIp()),
      )
      .map(({ localPort }) => localPort);
    return [...new Set(ports)].sort((a, b) => a - b);
  },

  usesSystemdResolved: () =>
    /^nameserver\s+127\.0\.0\.53\b/m.test(readIfExists('/etc/resolv.conf') ?? ''),

  hasUfw: (family) =>
    /^ENABLED=yes/m.test(readIfExists('/etc/ufw/ufw.conf') ?? '') &&
    (family === 4 || /^IPV6=yes/m.test(readIfExists('/etc/default/ufw') ?? '')),
};

/**
 * Tests whether a router is running on a remote host, by connecting to it and waiting for the
 * protocol header. Returns null if a router responds. Otherwise returns a code that identifies the
 * failure.
 * @param peer The remote host, as `HOST[:PORT]`.
 */
export function probePeer(peer: string): Promise<ConnectionError | null> {
  const { host, port } = parseTargetAddress(peer);
  return new Promise((resolve) => {
    const socket = connect({
      host,
      port: Number(port ?? DEFAULT_MESH_PORT),
      ...SLOW_LINK_CONNECT_OPTIONS,
    });
    const timer = setTimeout(
      () => end(socket.connecting ? 'tcp-etimedout' : 'router-silent'),
      PEER_TIMEOUT_MS,
    );
    const end = (result: ConnectionError | null): void => {
      clearTimeout(timer);
      socket.destroy();
      resolve(result);
    };
    socket.on('data', (chunk) =>
      end(chunk.toString('latin1').startsWith('weave') ? null : 'not-weave'),
    );
    socket.on('close', () => end('not-weave'));
    socket.on('error', (error: NodeJS.ErrnoException) => {
      if (error.code === 'ECONNREFUSED') end('tcp-econnrefused');
      else if (error.code === 'ETIMEDOUT') end('tcp-etimedout');
      else if (error.code === 'ENOTFOUND') end('unresolvable');
      else if (error.syscall === 'getaddrinfo') end('lookup-failed');
      else end('tcp-ehostunreach');
    });
  });
}
