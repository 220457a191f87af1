/**
 * First inbound stage: reads the sender's peer name from the datagram header, and looks up the link
 * to that peer.
 * Source: spec/weave-net-2/wire-protocol.md 10.3 step 1.
 */

import type { ForwardingTable } from '../forwarding-table.ts';
import type { Link } from '../link/link.ts';
import { WIRE_PEER_NAME_BYTES } from '../packet/datagram-layout.ts';
import type { ReceivedDatagram } from './received-datagram.ts';

/**
 * Returns the link to the datagram's sender. Returns null if the datagram is too short, or
 * undefined if there is no confirmed connection to the sender.
 */
export function findSenderLink(
  routes: ForwardingTable,
  { buffer, offset, bytes }: ReceivedDatagram,
): Link | undefined | null {
  if (bytes < WIRE_PEER_NAME_BYTES) return null;
  return routes.senderLink(buffer, offset);
}
