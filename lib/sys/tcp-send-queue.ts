/**
 * Reads and limits a TCP connection's send queue, and reads its retransmission state. Source:
 * tcp(7), SIOCOUTQ, linux/tcp.h.
 */
import { libc } from './libc.ts';
import { NativeMemory } from './native-memory.ts';
import { IPPROTO_TCP, trySetIntSocketOption } from './socket-options.ts';

const SIOCOUTQ = 0x5411;
const TCP_INFO = 11;
const TCP_NOTSENT_LOWAT = 25;
/** Number of bytes of `struct tcp_info` to read, up to the last field needed. */
const INFO_BYTES = 60;
const RETRANSMITS_AT = 2;
const LAST_ACK_AT = 56;

/**
 * Returns the number of bytes written to a socket but not yet acknowledged, or 0 if it is unknown.
 */
export function getUnacknowledgedBytes(fd: number): number {
  const memory = new NativeMemory(4);
  return libc.ioctl(fd, SIOCOUTQ, memory.bytes) < 0 ? 0 : memory.getInt(0);
}

/**
 * Makes a socket refuse writes while it holds `bytes` of data that it has not sent yet. Data in
 * flight does not count, so throughput is not limited. Errors are ignored.
 */
export function limitUnsentBytes(fd: number, bytes: number): void {
  trySetIntSocketOption(fd, IPPROTO_TCP, TCP_NOTSENT_LOWAT, bytes);
}

interface TcpAckState {
  /** Number of retransmission timeouts since the last acknowledgement. */
  readonly unackedRetransmissions: number;
  /** Time since the last acknowledgement was received. */
  readonly sinceLastAckMs: number;
}

/** Returns a connection's retransmission state, or zeros if TCP_INFO is unavailable. */
export function readTcpAckState(fd: number): TcpAckState {
  const memory = new NativeMemory(INFO_BYTES + 4);
  memory.setInt(INFO_BYTES, INFO_BYTES);
  libc.getsockopt(fd, IPPROTO_TCP, TCP_INFO, memory.bytes, memory.bytes.subarray(INFO_BYTES));
  return {
    unackedRetransmissions: memory.bytes[RETRANSMITS_AT] as number,
    sinceLastAckMs: memory.getInt(LAST_ACK_AT),
  };
}
