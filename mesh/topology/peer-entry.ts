/** Types for the entries in the peer table. */
import type { PeerName } from '../../core/peer-name.js';

/** One of a peer's connections, as reported by that peer. */
export interface PeerLink {
  readonly remotePeer: PeerName;
  /**
   * The dialled `ip:port`, or the source of an inbound connection. See link-address.ts for the IPv6
   * format.
   */
  readonly remoteTcpAddr: string;
  readonly outbound: boolean;
  /**
   * Whether the reporting peer has confirmed that an overlay transport carries data in both
   * directions.
   */
  readonly established: boolean;
}

/** Everything known about a peer. Only `PeerTable` changes entries. */
export interface PeerEntry {
  readonly name: PeerName;
  readonly nickname: string;
  /**
   * The peer's UID, or 0 for a placeholder, which is a peer known only from another peer's links.
   */
  readonly uid: bigint;
  readonly version: bigint;
  /** The announced 16-bit short ID, or null if there is none. Only IDs below 4096 are usable. */
  readonly shortId: number | null;
  /**
   * The peer's links by remote peer. BOUNDED by MAX_PEERS, and by MAX_TOTAL_LINKS across all
   * entries.
   */
  readonly connections: ReadonlyMap<PeerName, PeerLink>;
}
