/**
 * Combines the RTTs measured by this router with the RTTs published by other hosts, and identifies
 * slow hosts.
 */
import type { HostStatusSummary } from '../../../lib/api/network-overview.ts';

/**
 * The thresholds for marking a host as slow. They apply to the host's median RTT to all other
 * hosts. A host is slow if both conditions hold:
 * - Its median is above SLOW_FROM_MS.
 * - Its median is above SLOW_FACTOR times the 90th percentile of all hosts' medians.
 */
const SLOW_FACTOR = 2;
const SLOW_FROM_MS = 10;

export class RttTable {
  /** The RTTs in milliseconds that the other hosts have published, keyed by both peer names. */
  readonly publishedRttsMs: ReadonlyMap<string, ReadonlyMap<string, number>>;
  /**
   * Maps the index of each slow host to its median RTT in milliseconds. The slowest host is first.
   */
  readonly medianRttMsBySlowHost: ReadonlyMap<number, number>;
  readonly #hosts: readonly HostStatusSummary[];

  constructor(hosts: readonly HostStatusSummary[], published: RttTable['publishedRttsMs']) {
    this.publishedRttsMs = published;
    this.#hosts = hosts;
    // Compute each host's median RTT to all other hosts. The local router's own measurements are
    // not enough, because in a large network it is directly connected to only a few hosts.
    const medians = hosts.flatMap((_, host): [number, number][] => {
      const median = quantile(
        0.5,
        hosts.flatMap((__, other) => this.rttMsBetween(host, other) ?? []),
      );
      return median === undefined ? [] : [[host, median]];
    });
    const percentile90 =
      quantile(
        0.9,
        medians.map(([, median]) => median),
      ) ?? 0;
    const slow = medians.filter(
      ([, ms]) => ms > Math.max(SLOW_FACTOR * percentile90, SLOW_FROM_MS),
    );
    this.medianRttMsBySlowHost = new Map(slow.sort((a, b) => b[1] - a[1]));
  }

  /**
   * Returns the RTT between two hosts in milliseconds, or null if it was not measured. Local
   * measurements take precedence because they are more recent.
   */
  rttMsBetween(from: number, to: number): number | null {
    if (from === to) return null;
    const localRttMs = from === 0 || to === 0 ? this.#hosts[from + to]?.path?.roundTripMs : null;
    const a = this.#hosts[from]?.name ?? '';
    const b = this.#hosts[to]?.name ?? '';
    return (
      localRttMs ??
      this.publishedRttsMs.get(a)?.get(b) ??
      this.publishedRttsMs.get(b)?.get(a) ??
      null
    );
  }
}

const quantile = (fraction: number, values: number[]): number | undefined =>
  Float64Array.from(values).sort()[Math.floor(fraction * (values.length - 1))];
