/**
 * The destination of a frame. One object is reused for all frames to avoid allocation.
 *
 * The peer name fields are initialised to null on purpose. If they only ever held numbers, V8 would
 * store them as unboxed doubles and allocate a heap number each time one is read.
 */
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { Link } from '../link/link.ts';

export class SendTarget {
  /** The link to the next hop, or null if it has not been resolved. */
  link: Link | null = null;
  source: PeerName | null = null;
  destination: PeerName | null = null;
}
