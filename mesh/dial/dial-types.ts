/** Types for the dialer's inputs, actions and status. */
import type { Endpoint, Ip } from '../../lib/core/ip.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { Random } from '../../lib/core/random.ts';
import type { DialError } from '../peer/close-reasons.ts';
import type { PeerPresence } from '../records/peer-presence-tracker.ts';
import type { LinkSelection } from '../topology/link-selector.ts';
import type { PeerLink } from '../topology/peer-entry.ts';
import type { DialTargetState } from './dial-target.ts';

type Endpoints = readonly (Endpoint & { readonly isObserved: boolean })[];

export interface DialerOptions {
  readonly ownPort: number;
  /** Whether to dial addresses learnt from the topology. */
  readonly discovery: boolean;
  /** Maximum number of inbound and outbound connections, or 0 for no limit. */
  readonly connLimit: number;
  readonly isOverlayAddress?: ((ip: Ip) => boolean) | undefined;
}

/** The mesh state that the dialer depends on. */
export interface DialerMeshState {
  /** This router's admitted connections, inbound and outbound. */
  readonly connections: Iterable<{ readonly remoteAddr: string; readonly outbound: boolean }>;
  /** All sessions, including those whose handshake is in progress. */
  readonly sessions?: Iterable<{ readonly remoteAddr: string }>;
  readonly endpoints?: {
    of(peer: PeerName): Endpoints;
    usable(peer: PeerName, candidates?: Endpoints): Endpoints;
    isPrivatelyLinked(peer: PeerName): boolean;
  };
  /** Returns whether `weave forget` was run at either end of the connection to a neighbour. */
  readonly isForgotten?: (peer: PeerName) => boolean;
  /** All peers in the topology, possibly including this router. */
  readonly peers: ReadonlyMap<
    PeerName,
    {
      readonly name: PeerName;
      readonly nickname: string;
      /** The peer's UID, which is 0 until the peer's own topology entry has arrived. */
      readonly uid?: bigint;
      readonly connections: ReadonlyMap<PeerName, PeerLink>;
    }
  >;
  readonly localPeer: PeerName;
  readonly connectedPeers: ReadonlySet<PeerName>;
  /** Number of connections, inbound and outbound, to compare with the limit. */
  readonly connectionCount: number;
  /** The peers that this router wants connections to. */
  readonly linkSelection: LinkSelection;
  /** Returns the ID of a peer's key, or null if the peer has no certificate. */
  readonly keyIdOf: (peer: PeerName) => string | null;
  /** Returns whether a peer is in the topology and, if not, why it is absent. */
  readonly peerState: (peer: PeerName) => PeerPresence;
}

export interface DialerDeps {
  readonly random: Random;
  readonly meshState: () => DialerMeshState;
}

/**
 * Asks the caller to try these addresses until a TCP connection succeeds. The caller reports the
 * result to `Mesh.handleDialed` or `Mesh.handleDialFailed`.
 */
export interface DialAction {
  readonly type: 'dial';
  /** The target key, which must be passed back with the result. */
  readonly target: string;
  /** The host's `ip:port` addresses in dialling order. Never empty. */
  readonly addresses: readonly string[];
  /**
   * Whether the user configured this target, in which case the peer need not be in the topology
   * yet.
   */
  readonly direct: boolean;
  /** The connect timeout, if it differs from the default. */
  readonly timeoutMs?: number;
}

export interface DialTargetStatus {
  /** The target's address. If there are several, this is the one that `lastError` refers to. */
  readonly address: string;
  /** The peer that last answered at this address or is advertised there, or null if unknown. */
  readonly peer: PeerName | null;
  /** The peer's nickname from when it was last a neighbour, or an empty string if unknown. */
  readonly nickname: string;
  readonly state: DialTargetState;
  readonly direct: boolean;
  /** Whether other peers report links to this address in the topology. */
  readonly isInMesh: boolean;
  /** Whether this is a configured peer that has left the network. */
  readonly hasLeft: boolean;
  /**
   * The time at which the next attempt is due, or null unless the target is waiting or suspended.
   */
  readonly tryAtMs: number | null;
  /**
   * The error with which the last attempt or session ended. It is null if there has been no error,
   * or if the target is connected.
   */
  readonly lastError: DialError | null;
}
