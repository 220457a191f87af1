/**
 * The status of the mesh for status pages, the report and metrics. Must be read in the same turn of
 * the event loop in which it was created: `PeerStatus.connections` is computed when it is read.
 */
import type { PeerName } from '../core/peer-name.js';
import type { OverlayAttributes } from './overlay.js';
import type { DirectFault } from './pair/direct-links-through-nat.js';

export interface PeerConnectionStatus {
  readonly peer: PeerName;
  readonly nickname: string;
  /** `ip:port` as the peer that lists the connection sees it. */
  readonly address: string;
  readonly outbound: boolean;
  readonly established: boolean;
}

export interface PeerStatus {
  readonly name: PeerName;
  readonly nickname: string;
  readonly uid: bigint;
  readonly version: bigint;
  /** null: the peer has none. */
  readonly shortId: number | null;
  readonly connections: readonly PeerConnectionStatus[];
}

/**
 * `waiting` occurs only before the first attempt to reach a target. `stopped`: it is not there, and
 * that is no fault.
 */
export type ConnectionState =
  | 'stopped'
  | 'established'
  | 'pending'
  | 'connecting'
  | 'retrying'
  | 'failed'
  | 'waiting';

export interface ConnectionStatus {
  readonly state: ConnectionState;
  readonly address: string;
  readonly outbound: boolean;
  /** Of a failed connection: who answered there last, or is there as others say; null: unknown. */
  readonly peer: { readonly name: PeerName; readonly nickname: string } | null;
  /** The TCP session is encrypted. */
  readonly encrypted: boolean;
  /** Overlay in use, e.g. `sleeve`; null before there is one. */
  readonly overlay: string | null;
  /** Why this overlay is in use; one sentence. */
  readonly overlayReason: string | null;
  /** Why it is not the best one that this router offers; null: it is, or there is none. */
  readonly overlayFault: string | null;
  readonly attributes: OverlayAttributes;
  /** Why the last attempt or session ended: stable code and text for people. */
  readonly lastError: { readonly code: string; readonly text: string } | null;
  /** Wall clock time of the next attempt; null while connected. */
  readonly retryAt: number | null;
  readonly protocolVersion: 1 | 2 | 3 | null;
  /** Where workloads at the other end have their IPv6 addresses, e.g. `fd00::/96`; null: nowhere. */
  readonly ipv6Range: string | null;
  /** The other end runs Weave Net 2, whose protocol we speak, too, where there is no password. */
  readonly isOriginal: boolean;
}

export interface RouteStatus {
  readonly unicast: readonly { readonly dest: PeerName; readonly via: PeerName }[];
  readonly broadcast: readonly { readonly source: PeerName; readonly via: readonly PeerName[] }[];
}

export interface MeshStatus {
  readonly name: PeerName;
  readonly nickname: string;
  readonly protocolMinVersion: 1 | 2 | 3;
  readonly protocolMaxVersion: 1 | 2 | 3;
  readonly encryption: boolean;
  readonly discovery: boolean;
  readonly peers: readonly PeerStatus[];
  readonly connections: readonly ConnectionStatus[];
  readonly routes: RouteStatus;
  /** Peers behind relays to which a direct link did not work, and why. */
  readonly detours: readonly { readonly peer: PeerName; readonly fault: DirectFault }[];
  /** Connections with peers that ended since the start. */
  readonly terminationCount: number;
  /** Direct peers as the user wrote them. */
  readonly targets: readonly string[];
  readonly trustedSubnets: readonly string[];
  /** Counters by stable name: handshakes by result code, messages by tag, refusals by reason … */
  readonly counters: Readonly<Record<string, number>>;
  /** Sentences about problems that need an administrator, e.g. a peer name that is used twice. */
  readonly warnings: readonly string[];
}
