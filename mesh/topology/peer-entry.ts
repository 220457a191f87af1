/** The entries of the peer table, as the table, its codec and its readers use them. */
import type { PeerName } from '../../core/peer-name.js';

/** One connection of a peer, as reported by this peer. */
export interface PeerLink {
  readonly remotePeer: PeerName;
  /**
   * `ip:port`: the dialled address if outbound, else the source of the connection. IPv6: see
   * link-address.ts.
   */
  readonly remoteTcpAddr: string;
  readonly outbound: boolean;
  /** The reporting peer has confirmed that an overlay carries data in both directions. */
  readonly established: boolean;
}

/** Everything known about a peer. Only `PeerTable` changes entries. */
export interface PeerEntry {
  readonly name: PeerName;
  readonly nickname: string;
  /** 0 for placeholders: peers that we know only from another peer's list of connections. */
  readonly uid: bigint;
  readonly version: bigint;
  /** 0 … 65535 as announced; only ids below 4096 are usable. null: the peer announced none. */
  readonly shortId: number | null;
  /** BOUNDED by MAX_PEERS (one per remote peer), and MAX_TOTAL_LINKS for all entries together. */
  readonly connections: ReadonlyMap<PeerName, PeerLink>;
}
