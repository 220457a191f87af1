/** The resequencer's state (inbound/resequencer.ts) for one of a link's counter sequences. */
import type { SocketAddress } from '../../lib/core/socket-address.ts';
import { ReorderDetector } from './reorder-detector.ts';

export class DatagramSequence {
  readonly reordering = new ReorderDetector();
  /** The counter of the datagram that is to be delivered next. */
  nextCounter = 0;
  waitingCount = 0;
  /** The source address of the waiting datagrams. */
  waitingFrom: SocketAddress | null = null;
  /** Where each waiting datagram is stored, by counter. It is null until one has had to wait. */
  entries: Int32Array | null = null;
}
