/** Round trips between all hosts: what the router has measured, and what the others say. */
import { type NetworkPast, type OverviewHost, readRoundTrips } from '../../api/overview.js';

/** A host stands out if it takes this much longer than nine in ten, and at least SLOW_FROM_MS. */
const SLOW_FACTOR = 2;
const SLOW_FROM_MS = 10;

export class Distances {
  /** From which the figures of other hosts are. */
  pages: NetworkPast['roundTrips'] = {};
  /** Hosts that are far from most others, with their median round trip; the slowest first. */
  slow: ReadonlyMap<number, number> = new Map();
  #said = new Map<string, ReadonlyMap<string, number>>();
  #hosts: readonly OverviewHost[] = [];

  update(hosts: readonly OverviewHost[], pages: NetworkPast['roundTrips']): void {
    if (pages !== this.pages) {
      this.#said = new Map(Object.entries(pages).map(([from, one]) => [from, readRoundTrips(one)]));
    }
    this.pages = pages;
    this.#hosts = hosts;
    // By all that have measured it: in a large network, this router is connected with few.
    const medians = hosts.flatMap((_, host): [number, number][] => {
      const median = share(
        0.5,
        hosts.flatMap((__, other) => this.between(host, other) ?? []),
      );
      return median === undefined ? [] : [[host, median]];
    });
    const usual =
      share(
        0.9,
        medians.map(([, median]) => median),
      ) ?? 0;
    const slow = medians.filter(([, ms]) => ms > Math.max(SLOW_FACTOR * usual, SLOW_FROM_MS));
    this.slow = new Map(slow.sort((a, b) => b[1] - a[1]));
  }

  /** @returns milliseconds; null: not measured. The router's own figure is the newer one. */
  between(from: number, to: number): number | null {
    if (from === to) return null;
    const own = from === 0 || to === 0 ? this.#hosts[from + to]?.path?.milliseconds : null;
    const [a, b] = [this.#hosts[from]?.name ?? '', this.#hosts[to]?.name ?? ''];
    return own ?? this.#said.get(a)?.get(b) ?? this.#said.get(b)?.get(a) ?? null;
  }
}

/** @returns the figure that this share of them doesn't exceed. */
const share = (part: number, figures: number[]): number | undefined =>
  figures.sort((a, b) => a - b)[Math.floor(part * (figures.length - 1))];
