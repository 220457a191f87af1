/** Timeouts and sizes that the IPAM protocol leaves to the implementation. */
import { TAKEOVER_VERSION_INCREMENT } from './ring/ring.ts';
import {
  type RingConflict,
  type RingConflictResolution,
  resolveRingConflictBetweenV3Peers,
} from './ring/ring-merge.ts';

export interface IpamTuning {
  /**
   * Minimum interval between updates of the free-address counts that this peer publishes in the
   * IPAM ring. A count is updated immediately if it falls to zero or rises from zero.
   */
  readonly freeCountUpdateIntervalMs: number;
  /**
   * After a restart, how long to pause allocation while waiting for another peer to confirm that
   * this peer still owns its address ranges.
   */
  readonly startHoldMs: number;
  /**
   * After the process has stalled, how long to pause allocation while waiting for another peer to
   * confirm that this peer still owns its address ranges. This is longer than `startHoldMs`,
   * because peers may be slow to reconnect.
   */
  readonly stallHoldMs: number;
  /**
   * Whether this peer waits for all connected peers to confirm that it owns its address ranges
   * before it allocates from them. See range-handshake.ts.
   */
  readonly handshakeEnabled: boolean;
  /**
   * Whether this peer sends and reads only the messages of Weave Net 2, so that it treats all peers
   * as legacy peers, and they treat it as one.
   */
  readonly isLegacyOnly: boolean;
  /**
   * Maximum number of handshakes to start together. A network with more remote peers than this
   * counts as large. See "Large networks" in README.md.
   */
  readonly handshakeBatchSize: number;
  /** Interval between two batches of handshakes. */
  readonly handshakeBatchMs: number;
  /**
   * In a large network, how long a starting host waits for its ranges to be confirmed before it
   * asks another peer for space instead.
   */
  readonly askInsteadAfterMs: number;
  /**
   * Number of recently freed addresses that are only reused as a last resort. ARP caches, DNS
   * records and network policies on other hosts may still associate them with their previous owner.
   */
  readonly maxRecentlyFreedAddresses: number;
  /**
   * Maximum size of the address block that is transferred to a peer that requests one specific
   * address. The block consists of that address and its free neighbours.
   */
  readonly claimBlockSize: number;
  /**
   * Whether space is transferred in bounded blocks, and requested ahead of need. If not, a donor
   * gives away half of its free space, as in Weave Net 2. See allocation/blocks.ts.
   */
  readonly blocksEnabled: boolean;
  /**
   * The amount that is added to the version of each IPAM ring entry that is taken over from a dead
   * peer.
   */
  readonly takeoverVersionIncrement: number;
  /** Resolves an ownership conflict between two v3 peers. */
  readonly resolveRingConflict: (conflict: RingConflict) => RingConflictResolution;
}

export const DEFAULT_IPAM_TUNING: IpamTuning = {
  freeCountUpdateIntervalMs: 30_000,
  startHoldMs: 5_000,
  stallHoldMs: 10 * 60_000,
  handshakeEnabled: true,
  isLegacyOnly: false,
  handshakeBatchSize: 16,
  handshakeBatchMs: 25,
  askInsteadAfterMs: 1_500,
  maxRecentlyFreedAddresses: 1024,
  claimBlockSize: 16,
  blocksEnabled: true,
  takeoverVersionIncrement: TAKEOVER_VERSION_INCREMENT,
  resolveRingConflict: resolveRingConflictBetweenV3Peers,
};

/** Interval of the allocator's periodic tick, which drives retries and repeated proposals. */
export const IPAM_TICK_INTERVAL_MS = 5_000;
