/**
 * The destination of a frame, reused across frames to avoid allocation. The peer names start as
 * null so that V8 stores them as references. With a plain double field, V8 would allocate a new
 * heap number for every frame.
 */
import type { PeerName } from '../../core/peer-name.js';
import type { Link } from '../link/link.js';

export class SendTarget {
  /** The link to the next hop, or null if it has not been resolved. */
  link: Link | null = null;
  source: PeerName | null = null;
  destination: PeerName | null = null;
}
