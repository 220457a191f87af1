/**
 * Types for configuring the mesh state machine, and for the I/O actions that it asks its caller to
 * perform.
 */
import type { Clock } from '../lib/core/clock.ts';
import type { Cidr, Ip } from '../lib/core/ip.ts';
import type { Logger } from '../lib/core/log.ts';
import type { PeerName } from '../lib/core/peer-name.ts';
import type { Random } from '../lib/core/random.ts';
import type { DialAction } from './dial/dial-types.ts';
import type { KnownPeer } from './dial/known-neighbours.ts';
import type { Gossip, GossipDeps } from './gossip/gossip.ts';
import type { MemberKeyring, SignatureVerifier } from './members/keyring.ts';
import type { NetworkMembership } from './members/network-membership.ts';
import type { ProtocolVersion } from './peer/connection.ts';
import type { LocalIdentityProvenance } from './peer/decide-identity-reset.ts';
import type { Cipher } from './peer/negotiate-cipher.ts';
import type { PeerNameOwner } from './peer/peer-name-conflict-resolver.ts';
import type { OverlayTransport } from './transport/overlay-transport.ts';

export interface MeshOptions {
  readonly name: PeerName;
  readonly nickname: string;
  /**
   * A random non-zero ID that changes every time the router starts. Peers use it to detect
   * restarts.
   */
  readonly uid: bigint;
  /**
   * A random 12-bit ID that identifies this peer in VXLAN headers. It is null only in tests that
   * imitate peers without a short ID.
   */
  readonly shortId: number | null;
  /** The router's TCP and UDP port. Discovered peers are assumed to use the same port. */
  readonly port: number;
  /** This host's membership, or null if the network has no password and no encryption. */
  readonly members: NetworkMembership | null;
  readonly minVersion: ProtocolVersion;
  readonly maxVersion: ProtocolVersion;
  /** Whether to dial addresses learnt from other peers. */
  readonly discovery: boolean;
  /** Maximum number of inbound and outbound connections, or 0 for no limit. */
  readonly connLimit: number;
  /**
   * The largest network size at which this router connects to every host. Defaults to
   * DEFAULT_FULL_MESH_LIMIT.
   */
  readonly fullMeshLimit?: number;
  readonly trustedSubnets: readonly Cidr[];
  /**
   * The hosts whose traffic must travel over TCP, in lower case. Each entry is a nickname, a peer
   * name or `all`. Defaults to none.
   */
  readonly forceTcp?: readonly string[];
  /**
   * Returns whether an IP address is in the overlay network. Such addresses are never used to
   * connect to a peer, unless the user configured them or `mayOverlapUnderlay` is set.
   */
  readonly isOverlayAddress?: ((ip: Ip) => boolean) | undefined;
  /** Whether hosts may have underlay addresses in the overlay's range, and be dialled there. */
  readonly mayOverlapUnderlay?: boolean;
  /**
   * Lists the interface addresses to advertise, given the local addresses of sessions. By default,
   * only those are published.
   */
  readonly listLocalIps?: (sessionIps: readonly Ip[]) => readonly Ip[];
  /** Accepted data plane ciphers, in order of preference. Must not be empty. */
  readonly ciphers: readonly Cipher[];
  /**
   * Additional key-value pairs to send in the handshake's feature map. Routers ignore keys that
   * they do not recognise.
   */
  readonly extraFeatures: Readonly<Record<string, string>>;
}

export interface MeshDeps {
  readonly random: Random;
  /**
   * Overrides the host keys in `MeshOptions.members`. Simulations use this to give hosts keys even
   * though the simulated network has no password.
   */
  readonly keys?: MemberKeyring;
  /** The current evidence about this host's identity. By default, there is none. */
  readonly identityProvenance?: LocalIdentityProvenance | undefined;
  /** Replaces the gossip layer, so that a benchmark can answer on behalf of many hosts. */
  readonly createGossip?: ((deps: GossipDeps) => Gossip) | undefined;
  readonly verifySignature?: SignatureVerifier;
  /**
   * The clock for measuring how long expensive work takes (see RouteScheduler). Protocol timers use
   * the `nowMs` argument of each method instead.
   */
  readonly clock?: Clock;
  /**
   * The overlay transports in order of preference, such as fastdp before sleeve. Must not be empty.
   * The mesh sets their `onEvent` callbacks.
   */
  readonly transports: readonly OverlayTransport[];
  readonly log: Logger;
}

export type MeshAction =
  | DialAction
  /**
   * Asks the caller to write bytes to a socket. If the socket blocks, the caller must call
   * `handleBlocked` before it calls `pollAction` again.
   */
  | { readonly type: 'write'; readonly connId: number; readonly bytes: Uint8Array }
  /**
   * Closes a socket. A graceful close flushes pending writes first; otherwise the connection is
   * reset.
   */
  | {
      readonly type: 'close';
      readonly connId: number;
      readonly code: string;
      readonly graceful: boolean;
    }
  /**
   * Asks the caller to check that the peer acknowledges outstanding TCP data within a few seconds.
   * If the peer does not, the caller closes the socket and calls `handleSocketClosed`.
   */
  | { readonly type: 'probe'; readonly connId: number }
  /** Keeps the kernel's send queue short, because the connection now carries datagrams too. */
  | { readonly type: 'limit-unsent'; readonly connId: number }
  /** Asks the caller to save the membership state (`members.state()`) to disk. */
  | { readonly type: 'members-changed' }
  /**
   * Reports that this admin's host key has been revoked, although its peer name is free. All
   * sessions are closed, and the router must restart with a new key.
   */
  | { readonly type: 'key-revoked' }
  /**
   * Reports that this router has lost its peer name to another host. All sessions are closed, and
   * the router must restart with a new name.
   */
  | { readonly type: 'name-lost'; readonly holder: PeerNameOwner }
  /**
   * Asks the caller to save the configured peer addresses, as the user typed them, and the list of
   * known neighbours to disk.
   */
  | {
      readonly type: 'targets-changed';
      readonly texts: readonly string[];
      readonly neighbours: readonly KnownPeer[];
    };
