/** Sizes and timeouts of path MTU discovery. */
import { ETHERNET_HEADER_BYTES } from '../../core/limits.js';
import { FIRST_PROBE_FRAME_BYTES } from '../packet/datagram-layout.js';

/** Overlay MTU while nothing is known: frames of any size are tried. */
export const UNKNOWN_MTU = 65535;
/** The least packet that IPv4 must carry (RFC 791): the search ends here. */
export const LEAST_MTU = 68;
/** The least MTU of an IPv6 underlay (RFC 8200): there, the search ends at what this leaves. */
export const LEAST_IPV6_UNDERLAY = 1280;
export const PROBE_MTU = FIRST_PROBE_FRAME_BYTES - ETHERNET_HEADER_BYTES;
/** All waits grow with the time that answers take. */
export const PROBE_WAIT_MS = 400;
export const VERIFY_WAITS_MS = [200, 300];
/** Of a sweep whose tests nobody answers. */
export const SWEEP_WAITS_MS = [250, 400, 650];
/** For answers that were overtaken, once the one to the best size is here. */
export const SETTLE_MS = 100;
/**
 * So many tests of larger sizes must get lost before a smaller one is used, in two rounds at least.
 * On a path that loses every third datagram this happens by chance once in a day.
 */
export const ENOUGH_LOST = 10;
export const MAX_ROUNDS = 12;
export const VERIFY_INTERVAL_MS = 1_000;
export const RAISE_INTERVAL_MS = 5 * 60_000;
/** From a smaller path MTU to the first attempt at a larger one. */
export const REPAIRED_MS = 10_000;
/** After a sweep without any answer the path is dead or slow rather than narrow. */
export const SILENT_RETRY_MS = 5_000;
/** How long a late answer to a test of a sweep may still raise the MTU. */
export const LATE_ANSWER_MS = 10_000;
/** Answers that take longer count as taking this long. */
export const MAX_ANSWER_MS = 2_000;
/** Assumed if the system refuses a size without telling which one it wants. */
export const COMMON_UNDERLAY_MTU = 1500;

/**
 * Sizes worth testing all at once when the size in use stops working: what common links and
 * tunnels leave of Ethernet. Underlay MTUs, descending; each costs a datagram a round, so the list
 * stays short.
 */
const UNDERLAY_MTUS = [
  8951, 4352, 2304, 1500, 1492, 1480, 1460, 1450, 1440, 1430, 1420, 1400, 1380, 1360, 1340, 1320,
  1300, 1280, 1200, 1100, 1000, 800, 576,
];
/** How many sizes between two are tested at once. */
const BETWEEN = 8;

/** @returns common overlay MTUs between the two, descending; at most 23. */
export function commonSizes(above: number, below: number, overheadBytes: number): number[] {
  const mtus = UNDERLAY_MTUS.map((underlay) => underlay - overheadBytes);
  return mtus.filter((mtu) => mtu > above && mtu < below);
}

/** @returns sizes between the two at equal distances, descending; none if there are none. */
export function sizesBetween(above: number, below: number): number[] {
  const count = Math.min(BETWEEN, below - above - 1);
  const step = (below - above) / (count + 1);
  return Array.from({ length: Math.max(count, 0) }, (_, i) => Math.floor(below - (i + 1) * step));
}
