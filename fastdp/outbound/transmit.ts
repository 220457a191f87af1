/**
 * Last outbound stage: queues a finished datagram on the UDP port, addressed to the neighbour's
 * current endpoint.
 * Source: docs/reference/wire-protocol.md 10.1.
 */
import type { UnderlayPath } from '../../core/socket-address.js';
import type { Link } from '../link/link.js';
import type { DatagramPort } from '../port-interfaces.js';

/**
 * Queues the first `bytes` of the region last reserved in the send buffer, as datagrams of
 * `segmentBytes` each. The last datagram may be shorter. The link's address must be known.
 */
export function transmit(
  datagrams: DatagramPort,
  link: Link,
  bytes: number,
  segmentBytes: number,
  df: boolean,
  way = link.path.way as UnderlayPath,
): void {
  link.traffic.datagramsSent += Math.ceil(bytes / segmentBytes);
  datagrams.commit(bytes, segmentBytes, way, df, link.connId);
}
