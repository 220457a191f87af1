/** Probe sizes and timeouts for path MTU discovery. */
import { ETHERNET_HEADER_BYTES } from '../../lib/core/limits.ts';
import { OVERSIZED_MTU_PROBE_FRAME_BYTES } from '../packet/datagram-layout.ts';

/**
 * The overlay MTU that is assumed until path MTU discovery completes. It is large enough not to
 * limit any frame.
 */
export const UNKNOWN_MTU = 65535;
/** The minimum IPv4 MTU (RFC 791), which is the lower bound of the search. */
export const MIN_IPV4_MTU = 68;
/**
 * The minimum IPv6 MTU (RFC 8200). Over IPv6, the MTU search stops at this value minus the tunnel
 * overhead.
 */
export const MIN_IPV6_UNDERLAY_MTU = 1280;
export const OVERSIZED_PROBE_MTU = OVERSIZED_MTU_PROBE_FRAME_BYTES - ETHERNET_HEADER_BYTES;
/**
 * How long to wait for an MTU probe to be acknowledged. The actual timeout is this value plus twice
 * the measured acknowledgement delay. The same applies to the timeout lists below.
 */
export const MTU_PROBE_TIMEOUT_MS = 400;
export const MTU_VERIFY_TIMEOUTS_MS = [200, 300];
/**
 * Timeouts for the first, second and third batch of probes in an MTU search. These timeouts apply
 * only until the first probe is acknowledged.
 */
export const MTU_SEARCH_TIMEOUTS_MS = [250, 400, 650];
/**
 * During an MTU search, how long to keep waiting after a probe is acknowledged. Acknowledgements
 * for larger probes may still arrive out of order.
 */
export const MTU_SEARCH_REORDER_WAIT_MS = 100;
/**
 * Path MTU discovery accepts a smaller MTU only after this many probes above that size have been
 * lost. The losses must be spread over at least two attempts. At 33% random packet loss, this
 * threshold lowers the MTU by mistake about once a day.
 */
export const LOST_PROBE_THRESHOLD = 10;
export const MAX_MTU_SEARCH_ROUNDS = 12;
export const MTU_VERIFY_INTERVAL_MS = 1_000;
export const MTU_INCREASE_PROBE_INTERVAL_MS = 5 * 60_000;
/** Delay between an MTU decrease and the first attempt to raise the MTU again. */
export const FIRST_MTU_INCREASE_PROBE_DELAY_MS = 10_000;
/** Delay before retrying an MTU search that failed because the path is down, slow or congested. */
export const MTU_SEARCH_RETRY_DELAY_MS = 5_000;
/** How long after an MTU search a late acknowledgement can still raise the MTU. */
export const LATE_MTU_PROBE_ACK_WINDOW_MS = 10_000;
/**
 * Upper limit for the measured time between sending an MTU probe and receiving its acknowledgement.
 * It keeps probe timeouts from growing without bound.
 */
export const MAX_MTU_PROBE_ACK_DELAY_MS = 2_000;
/** The underlay MTU to assume after EMSGSIZE if the kernel does not report a path MTU. */
export const COMMON_UNDERLAY_MTU = 1500;

/**
 * MTUs of common links and tunnels, in descending order. When the current MTU stops working, the
 * smaller sizes in this list are probed together. Keep the list short, because each entry adds a
 * datagram to every batch of probes.
 */
const UNDERLAY_MTUS = [
  8951, 4352, 2304, 1500, 1492, 1480, 1460, 1450, 1440, 1430, 1420, 1400, 1380, 1360, 1340, 1320,
  1300, 1280, 1200, 1100, 1000, 800, 576,
];
/** Number of intermediate sizes probed at a time when narrowing down the MTU. */
const BETWEEN = 8;

/**
 * Returns the overlay MTUs that correspond to common underlay MTUs, in descending order. Only
 * values strictly between the two bounds are included.
 */
export function listCommonMtusBetween(
  lowerBound: number,
  upperBound: number,
  overheadBytes: number,
): number[] {
  const mtus = UNDERLAY_MTUS.map((underlay) => underlay - overheadBytes);
  return mtus.filter((mtu) => mtu > lowerBound && mtu < upperBound);
}

/** Returns up to eight evenly spaced MTUs strictly between the two bounds, in descending order. */
export function listProbeSizesBetween(lowerBound: number, upperBound: number): number[] {
  const count = Math.min(BETWEEN, upperBound - lowerBound - 1);
  const step = (upperBound - lowerBound) / (count + 1);
  return Array.from({ length: Math.max(count, 0) }, (_, i) =>
    Math.floor(upperBound - (i + 1) * step),
  );
}
