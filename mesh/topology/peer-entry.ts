/** Types for the entries in the peer table. */
import type { PeerName } from '../../lib/core/peer-name.ts';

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

/** The fields with which a peer introduces itself, in a handshake and in the topology. */
export interface PeerIdentity {
  readonly name: PeerName;
  /** The peer's certified host name or, if it has none, the nickname that it announced. */
  readonly nickname: string;
  /**
   * A random ID that changes whenever the peer restarts. It is 0 if this entry is only a
   * placeholder for a peer that appears in another peer's links.
   */
  readonly uid: bigint;
  /**
   * The ID that the peer has announced for use in VXLAN headers, or null if it has announced none.
   * The gossip field has 16 bits, but only values below 4096 fit in the header.
   */
  readonly shortId: number | null;
}

/** Everything known about a peer. Only `PeerTable` changes entries. */
export interface PeerEntry extends PeerIdentity {
  readonly version: bigint;
  /**
   * The peer's links, keyed by the peer at the other end. One entry has at most MAX_PEERS links,
   * and all entries together have at most MAX_TOTAL_LINKS.
   */
  readonly connections: ReadonlyMap<PeerName, PeerLink>;
}
