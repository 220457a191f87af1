/**
 * Times and sizes that are ours to choose. The originals' own choices are in `ORIGINAL_TUNING`: the
 * tests follow recorded runs of the original with them.
 */
import { HAND_OVER_INCREMENT, TAKE_OVER_INCREMENT } from './ring/ring.js';
import { type Resolution, type RingConflict, resolveAmongHealers } from './ring/ring-merge.js';

export interface IpamTuning {
  /** Free counts are reported at most this often, unless a range runs out or ceases to be out. */
  readonly freeReportMs: number;
  /** After a restart, how long to wait for other owners before handing out addresses. */
  readonly startHoldMs: number;
  /** The same after the process stood still: others may need long to connect again. */
  readonly standstillHoldMs: number;
  /** Peers in contact confirm what is ours before we hand it out; see range-handshake.ts. */
  readonly shakesHands: boolean;
  /**
   * So many addresses that were freed last are handed out last. Others may take them for those of
   * the holder before, for as long as they have not heard of its end: neighbours' ARP caches,
   * names, and network policies on other nodes.
   */
  readonly restingAddresses: number;
  /** Largest block given away around a claimed address. */
  readonly claimBlockSize: number;
  /** Of versions, at a take-over. */
  readonly takeOverIncrement: number;
  /** Between two owners that are both of our kind. */
  readonly resolve: (conflict: RingConflict) => Resolution;
}

export const DEFAULT_TUNING: IpamTuning = {
  freeReportMs: 30_000,
  startHoldMs: 5_000,
  standstillHoldMs: 10 * 60_000,
  shakesHands: true,
  restingAddresses: 1024,
  claimBlockSize: 16,
  takeOverIncrement: TAKE_OVER_INCREMENT,
  resolve: resolveAmongHealers,
};

export const ORIGINAL_TUNING: IpamTuning = {
  freeReportMs: 0,
  startHoldMs: 0,
  standstillHoldMs: 0,
  shakesHands: false,
  restingAddresses: 0,
  claimBlockSize: 1,
  takeOverIncrement: HAND_OVER_INCREMENT,
  resolve: resolveAmongHealers,
};

/** Retries, repeated proposals: looked after this often while there is any. */
export const TICK_MS = 5_000;
