/**
 * Last outbound stage: hands a finished datagram to the port, addressed to where the neighbour's
 * heartbeats come from. Source: docs/reference/wire-protocol.md 10.1.
 */
import type { Way } from '../../core/socket-address.js';
import type { Link } from '../link/link.js';
import type { DatagramPort } from '../port-interfaces.js';

/**
 * @param bytes of the region reserved last. It holds datagrams of `segmentBytes` each, of which the
 *   last may be smaller. The link's address must be known.
 */
export function transmit(
  datagrams: DatagramPort,
  link: Link,
  bytes: number,
  segmentBytes: number,
  df: boolean,
  way = link.path.way as Way,
): void {
  link.traffic.datagramsSent += Math.ceil(bytes / segmentBytes);
  datagrams.commit(bytes, segmentBytes, way, df, link.connId);
}
