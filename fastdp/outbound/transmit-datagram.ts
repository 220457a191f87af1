/**
 * Last outbound stage: queues a finished datagram on the UDP port, addressed to the neighbour's
 * current endpoint.
 * Source: spec/weave-net-2/wire-protocol.md 10.1.
 */
import type { UnderlayPath } from '../../lib/core/socket-address.ts';
import type { DatagramPort } from '../datagram-and-tap-ports.ts';
import type { Link } from '../link/link.ts';

/**
 * Queues the data that the caller has just written to the send buffer. The data is `bytes` long and
 * is sent as datagrams of `segmentBytes` each, of which the last may be shorter. The link's remote
 * address must be known.
 */
export function transmit(
  datagrams: DatagramPort,
  link: Link,
  bytes: number,
  segmentBytes: number,
  df: boolean,
  ecn: number,
  underlayPath = link.lifecycle.sendPath as UnderlayPath,
): void {
  link.traffic.datagramsSent += Math.ceil(bytes / segmentBytes);
  datagrams.commit(bytes, segmentBytes, underlayPath, df, link.connId, ecn);
}
