/**
 * Sends heartbeats to the VXLAN port of other hosts. Incoming heartbeats are received by the
 * kernel's VXLAN device, which owns the local port.
 * Source: ip(7), ipv6(7), socket(7).
 */
import { type Family, type Ip, ipFamily } from '../../../lib/core/ip.ts';
import type { Logger } from '../../../lib/core/log.ts';
import { createUnderlayPath } from '../../../lib/core/socket-address.ts';
import { checkSyscall, errno, errnoName, libc } from '../../../lib/sys/libc.ts';
import { NativeMemory } from '../../../lib/sys/native-memory.ts';
import {
  AF_INET,
  AF_INET6,
  SOCK_CLOEXEC,
  SOCK_DGRAM,
  SOL_SOCKET,
  setIntSocketOption,
} from '../../../lib/sys/socket-options.ts';
import { SendBatch } from '../../../lib/sys/udp/send-batch.ts';
import { ANY_ADDRESS } from '../../../lib/sys/udp/udp-socket-pair.ts';
import { encodeHeartbeat } from '../heartbeat-frame.ts';
import type { VxlanSender } from '../vxlan-tunnel-manager.ts';

const SO_NO_CHECK = 11;
const IPPROTO_IP = 0;
const IP_MTU_DISCOVER = 10;
const IPPROTO_IPV6 = 41;
const IPV6_MTU_DISCOVER = 23;
/** IP_PMTUDISC_PROBE: never fragment, and ignore the cached path MTU. */
const PMTUDISC_PROBE = 3;
/** More than the UDP length field allows, so that the kernel reports an oversized heartbeat. */
const BUFFER_BYTES = 1 << 17;

export class VxlanSocket {
  readonly #vxlanPort: number;
  readonly #log: Logger;
  readonly #datagram = new NativeMemory(BUFFER_BYTES);
  readonly #sockets = new Map<Family, { readonly fd: number; readonly batch: SendBatch }>();

  /**
   * Opens one send socket per address family.
   * @throws {SysError}
   */
  constructor(port: number, log: Logger) {
    this.#vxlanPort = port;
    this.#log = log;
    for (const family of [4, 6] as const) {
      const fd = openSocket(family);
      if (fd !== null)
        this.#sockets.set(family, { fd, batch: new SendBatch(fd, this.#datagram, 1) });
    }
  }

  /**
   * Sends one heartbeat. A send error is logged and otherwise treated as packet loss. If `localIp`
   * is null, the kernel chooses the source address.
   */
  sendHeartbeat(
    { remoteIp, localIp, vni }: VxlanSender & { readonly localIp: Ip | null },
    uid: bigint,
    frameBytes: number,
  ): void {
    const datagram = encodeHeartbeat(uid, vni, frameBytes);
    const { length } = datagram;
    this.#datagram.bytes.set(datagram);
    const batch = this.#sockets.get(ipFamily(remoteIp))?.batch;
    const remote = { ip: remoteIp, port: this.#vxlanPort };
    const way = createUnderlayPath(remote, localIp ?? ANY_ADDRESS[ipFamily(remoteIp)]);
    batch?.add(0, length, length, way, 0);
    batch?.flush((_, errorNumber) => {
      const fields = { frameBytes, code: errnoName(errorNumber) };
      this.#log.debug('failed to send VXLAN heartbeat', fields);
    });
  }

  close(): void {
    for (const { fd } of this.#sockets.values()) libc.close(fd);
  }
}

/** Opens a UDP socket. Returns null for IPv6 if the host does not support it. */
function openSocket(family: Family): number | null {
  const fd = libc.socket(family === 4 ? AF_INET : AF_INET6, SOCK_DGRAM | SOCK_CLOEXEC, 0);
  if (fd < 0 && family === 6 && errnoName(errno()) === 'EAFNOSUPPORT') return null;
  checkSyscall(fd, 'socket', 'UDP');
  if (family === 6) setIntSocketOption(fd, IPPROTO_IPV6, IPV6_MTU_DISCOVER, PMTUDISC_PROBE);
  else {
    // Like the kernel's VXLAN device, omit the UDP checksum over IPv4. IPv6 requires it.
    setIntSocketOption(fd, SOL_SOCKET, SO_NO_CHECK, 1);
    setIntSocketOption(fd, IPPROTO_IP, IP_MTU_DISCOVER, PMTUDISC_PROBE);
  }
  return fd;
}
