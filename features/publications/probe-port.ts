/** Tries a port as a client would, but without leaving a line in a TCP service's log. */
import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { Socket } from 'node:net';
import { errorCode } from '../../lib/core/errors.ts';
import { type Ip, ipFamily, isIpv6 } from '../../lib/core/ip.ts';
import {
  fdOf,
  IPPROTO_TCP,
  openMarkedUdpSocket,
  SO_MARK,
  SOL_SOCKET,
  TCP_DEFER_ACCEPT,
  trySetIntSocketOption,
} from '../../lib/sys/socket-options.ts';
import type { Ports } from './publication.ts';

/** A UDP service need not answer, so silence is the best that it can be expected to show. */
export const PROBE_RESULTS = ['open', 'refused', 'silent'] as const;
export type ProbeResult = (typeof PROBE_RESULTS)[number];

const TIMEOUTS_MS = { tcp: 2_500, udp: 700 };
const UDP_RESEND_MS = 400;

/**
 * Sends a SYN or an empty datagram to the first of the ports.
 * @param mark The fwmark of the probe's packets.
 */
export async function probePort(host: Ip, ports: Ports, mark = 0): Promise<ProbeResult> {
  const signal = AbortSignal.timeout(TIMEOUTS_MS[ports.protocol]);
  try {
    await (ports.protocol === 'tcp' ? probeTcp : probeUdp)(host, ports.first, mark, signal);
    return 'open';
  } catch (error) {
    return errorCode(error) === 'ECONNREFUSED' ? 'refused' : 'silent';
  }
}

/**
 * Answers the SYN-ACK with a reset, so that the service never accepts the connection, and fail2ban
 * has nothing to count. On a connecting socket, `TCP_DEFER_ACCEPT` delays the handshake's last ACK.
 * Source: `tcp_rcv_synsent_state_process` in net/ipv4/tcp_input.c.
 */
async function probeTcp(host: Ip, port: number, mark: number, signal: AbortSignal): Promise<void> {
  const socket = new Socket();
  // With a local address, Node has created the socket when it emits this event.
  socket.once('connectionAttempt', () => {
    trySetIntSocketOption(fdOf(socket), IPPROTO_TCP, TCP_DEFER_ACCEPT, 1);
    trySetIntSocketOption(fdOf(socket), SOL_SOCKET, SO_MARK, mark);
  });
  socket.connect({ host, port, localAddress: isIpv6(host) ? '::' : '0.0.0.0' });
  try {
    await once(socket, 'connect', { signal });
    socket.on('error', () => {}).resetAndDestroy();
  } finally {
    socket.destroy();
  }
}

async function probeUdp(host: Ip, port: number, mark: number, signal: AbortSignal): Promise<void> {
  // Node cannot set options on a UDP socket that it has created.
  const fd = openMarkedUdpSocket(mark, ipFamily(host));
  const socket = createSocket(isIpv6(host) ? 'udp6' : 'udp4').bind({ fd });
  let timer: NodeJS.Timeout | undefined;
  try {
    socket.connect(port, host);
    await once(socket, 'connect', { signal });
    const send = () => socket.send('', () => {});
    send();
    timer = setTimeout(send, UDP_RESEND_MS);
    await once(socket, 'message', { signal });
  } finally {
    clearTimeout(timer);
    socket.close();
  }
}
