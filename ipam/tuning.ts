/**
 * Timeouts and sizes that the protocol leaves to the implementation. `LEGACY_IPAM_TUNING` has the values
 * of Weave Net 2, which tests use to replay recorded Weave Net 2 runs.
 */
import { PEER_LEAVE_VERSION_INCREMENT, TAKEOVER_VERSION_INCREMENT } from './ring/ring.js';
import {
  type RingConflict,
  type RingConflictResolution,
  resolveV3Conflict,
} from './ring/ring-merge.js';

export interface IpamTuning {
  /**
   * Minimum interval between updates of the free-address counts in the ring. A range that becomes
   * exhausted, or stops being exhausted, is updated immediately.
   */
  readonly freeReportMs: number;
  /** How long to wait for other owners to confirm the local ranges after a restart. */
  readonly startHoldMs: number;
  /**
   * How long to wait for other owners to confirm the local ranges after a process stall. This is
   * longer than `startHoldMs`, because peers may be slow to reconnect.
   */
  readonly stallHoldMs: number;
  /**
   * Whether connected peers must confirm the local ranges before allocation. See
   * range-handshake.ts.
   */
  readonly handshakeEnabled: boolean;
  /**
   * Number of recently freed addresses that are only reused as a last resort. ARP caches, DNS
   * records and network policies on other hosts may still associate them with their previous owner.
   */
  readonly restingAddresses: number;
  /**
   * Maximum number of addresses to donate when another peer claims a single address in a local
   * range.
   */
  readonly claimBlockSize: number;
  /** Amount by which a takeover increments the versions of ring entries. */
  readonly takeOverIncrement: number;
  /** Resolves an ownership conflict between two v3 peers. */
  readonly resolve: (conflict: RingConflict) => RingConflictResolution;
}

export const DEFAULT_IPAM_TUNING: IpamTuning = {
  freeReportMs: 30_000,
  startHoldMs: 5_000,
  stallHoldMs: 10 * 60_000,
  handshakeEnabled: true,
  restingAddresses: 1024,
  claimBlockSize: 16,
  takeOverIncrement: TAKEOVER_VERSION_INCREMENT,
  resolve: resolveV3Conflict,
};

export const LEGACY_IPAM_TUNING: IpamTuning = {
  freeReportMs: 0,
  startHoldMs: 0,
  stallHoldMs: 0,
  handshakeEnabled: false,
  restingAddresses: 0,
  claimBlockSize: 1,
  takeOverIncrement: PEER_LEAVE_VERSION_INCREMENT,
  resolve: resolveV3Conflict,
};

/** Interval of the allocator's periodic tick, which drives retries and repeated proposals. */
export const IPAM_TICK_INTERVAL_MS = 5_000;
