/**
 * Types for the mesh status, used by `weave status`, `weave report` and metrics. Read a status
 * object in the same event loop iteration in which it was created, because `PeerStatus.connections`
 * is computed lazily.
 */

import type { PeerName } from '../../lib/core/peer-name.ts';
import type { Problem } from '../../lib/core/problem.ts';
import type { HolePunchFailure } from '../pair/hole-punch-manager.ts';
import type { PeerIdentity } from '../topology/peer-entry.ts';
import type { TransportAttributes } from '../transport/overlay-transport.ts';

export interface PeerConnectionStatus {
  readonly peer: PeerName;
  readonly nickname: string;
  /** The remote `ip:port`, as seen by the peer that reports the connection. */
  readonly address: string;
  readonly outbound: boolean;
  readonly established: boolean;
}

export interface PeerStatus extends PeerIdentity {
  readonly version: bigint;
  readonly connections: readonly PeerConnectionStatus[];
}

/**
 * The state of a connection. `waiting` only occurs before the first attempt. `stopped` means that
 * the peer is absent because it shut down cleanly or left.
 */
export type ReportedConnectionState =
  'stopped' | 'established' | 'pending' | 'connecting' | 'retrying' | 'failed' | 'waiting';

export interface ConnectionStatus {
  readonly state: ReportedConnectionState;
  readonly address: string;
  readonly outbound: boolean;
  /** Present if the session runs on a hole-punched UDP path. */
  readonly isPunched?: true;
  /**
   * The remote peer, or null if unknown. For a failed connection, this is the peer last seen or
   * advertised at the address.
   */
  readonly peer: { readonly name: PeerName; readonly nickname: string } | null;
  /** Whether the TCP session is encrypted. */
  readonly encrypted: boolean;
  /** The overlay transport in use, such as `sleeve`, or null if there is none yet. */
  readonly overlay: string | null;
  /** A sentence that explains why this overlay transport is in use. */
  readonly overlayReason: string | null;
  /**
   * A message that explains why the preferred transport is not being used. It is null if the
   * preferred transport is in use, or if the connection has no transport.
   */
  readonly transportError: string | null;
  /** Present if the preferred transport is unused because its heartbeats do not get through. */
  readonly isPreferredTransportSilent?: true;
  readonly attributes: TransportAttributes;
  /** Why the last attempt or session ended, as a stable code and a human-readable message. */
  readonly lastError: { readonly code: string; readonly text: string } | null;
  /** Wall clock time of the next attempt, or null if none is scheduled. */
  readonly retryAt: number | null;
  readonly protocolVersion: 2 | 3 | null;
  /** The IPv6 range of the peer's workloads, such as `fd00::/96`, or null if it has none. */
  readonly ipv6Range: string | null;
  /**
   * Whether the peer runs Weave Net 2. The protocol version is not enough to tell, because v3 peers
   * also use protocol 2 in a network without a password.
   */
  readonly isLegacy: boolean;
}

export interface RouteStatus {
  readonly unicast: readonly { readonly dest: PeerName; readonly via: PeerName }[];
  readonly broadcast: readonly { readonly source: PeerName; readonly via: readonly PeerName[] }[];
}

export interface MeshStatus {
  readonly name: PeerName;
  readonly nickname: string;
  readonly protocolMinVersion: 2 | 3;
  readonly protocolMaxVersion: 2 | 3;
  readonly encryption: boolean;
  readonly discovery: boolean;
  readonly peers: readonly PeerStatus[];
  readonly connections: readonly ConnectionStatus[];
  readonly routes: RouteStatus;
  /** Relayed peers for which hole punching failed, with the likely cause. */
  readonly holePunchFailures: readonly {
    readonly peer: PeerName;
    readonly fault: HolePunchFailure;
  }[];
  /** Working links that carry no traffic because a relayed path is much better. */
  readonly avoidedLinks: readonly { readonly peer: PeerName; readonly reason: string }[];
  /** The number of admitted sessions that have ended since startup. */
  readonly terminationCount: number;
  /** The configured peers, as the user entered them. */
  readonly targets: readonly string[];
  readonly trustedSubnets: readonly string[];
  /** The entries of `--force-tcp`. Absent if there are none. */
  readonly forceTcp?: readonly string[];
  /** Event counters by stable name, such as handshakes by result code and messages by tag. */
  readonly counters: Readonly<Record<string, number>>;
  /** Warnings that need an administrator's attention, such as a duplicate peer name. */
  readonly warnings: readonly Problem[];
}
