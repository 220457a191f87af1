/** Records per-minute statistics of the connection to each host for the last hour. */
import {
  HEALTH_LEVELS,
  type HealthLevel,
  type HostConnectionHistory,
  type PeerConnectionSummary,
} from '../api/network-overview.ts';
import type { NetworkSnapshot } from './build-overview.ts';

const MINUTES = 60;
/** Above this many hosts, a host's history starts only once it has a direct link or a problem. */
const MAX_HOSTS_WITH_FULL_HISTORY = 250;
/** The statistics kept for each minute, in storage order. NaN means that there is no data. */
const STATISTICS = ['level', 'roundTripMs', 'lossPercent', 'bytes'] as const;
type Statistic = (typeof STATISTICS)[number];

interface HourOfSamples {
  /**
   * The samples of the last hour. The array is divided into one circular buffer per entry in
   * `STATISTICS`, and each buffer has one slot per minute.
   */
  readonly buffer: Float32Array;
  /** The link's total bytes as of the last sample that had a link, or null before the first. */
  totalBytes: number | null;
}

export class LinkHistory {
  /** The history of each host in the network, by peer name. Each entry takes about 1 kB. */
  readonly #hosts = new Map<string, HourOfSamples>();
  #currentMinute = 0;

  /** Adds a sample for each host. Call it several times a minute. */
  addSample({ hosts }: NetworkSnapshot, nowMs: number): void {
    this.#advanceTo(Math.floor(nowMs / 60_000));
    const present = new Set(hosts.map(({ name }) => name));
    for (const name of this.#hosts.keys()) if (!present.has(name)) this.#hosts.delete(name);
    for (const { name, level, path } of hosts.slice(1)) {
      if (name === null) continue;
      const isUneventful = path === null && level === 'ok' && !this.#hosts.has(name);
      if (isUneventful && hosts.length > MAX_HOSTS_WITH_FULL_HISTORY) continue;
      this.#addSample(this.#hourOf(name), level, path);
    }
  }

  /** The history of each host, by peer name. */
  get hosts(): { readonly [peer: string]: HostConnectionHistory } {
    return Object.fromEntries(
      [...this.#hosts].map(([name, { buffer }]) => {
        const read = (statistic: Statistic): (number | null)[] =>
          Array.from({ length: MINUTES }, (_, age) => {
            const value = buffer[
              this.#bufferIndex(statistic, this.#currentMinute + 1 + age)
            ] as number;
            return Number.isNaN(value) ? null : Math.round(100 * value) / 100;
          });
        const levels = read('level').map((at) =>
          at === null ? null : (HEALTH_LEVELS[at] as HealthLevel),
        );
        const roundTripMs = read('roundTripMs');
        const lossPercent = read('lossPercent');
        return [name, { levels, roundTripMs, lossPercent, bytes: read('bytes') }];
      }),
    );
  }

  #hourOf(name: string): HourOfSamples {
    const known = this.#hosts.get(name);
    if (known !== undefined) return known;
    const buffer = new Float32Array(STATISTICS.length * MINUTES).fill(Number.NaN);
    const hour = { buffer, totalBytes: null };
    this.#hosts.set(name, hour);
    return hour;
  }

  /**
   * Merges a sample into the statistics of the current minute. For health, RTT and loss, the worst
   * value of the minute is kept, because an average would hide short outages. Bytes are summed.
   */
  #addSample(hour: HourOfSamples, level: HealthLevel, path: PeerConnectionSummary | null): void {
    const change = (statistic: Statistic, toNext: (before: number) => number): void => {
      const place = this.#bufferIndex(statistic, this.#currentMinute);
      const before = hour.buffer[place] as number;
      hour.buffer[place] = toNext(Number.isNaN(before) ? 0 : before);
    };
    const { roundTripMs = null, lossPercent = null } = path ?? {};
    change('level', (before) => Math.max(before, HEALTH_LEVELS.indexOf(level)));
    if (roundTripMs !== null) change('roundTripMs', (before) => Math.max(before, roundTripMs));
    if (lossPercent !== null) change('lossPercent', (before) => Math.max(before, lossPercent));
    // The counters outlast the link, and start again only if the peer has left the network.
    const total = path === null ? hour.totalBytes : path.bytesSent + path.bytesReceived;
    const passed = Math.max(0, (total ?? 0) - (hour.totalBytes ?? total ?? 0));
    change('bytes', (before) => before + passed);
    hour.totalBytes = total;
  }

  #advanceTo(minute: number): void {
    for (
      let next = Math.max(this.#currentMinute + 1, minute - MINUTES + 1);
      next <= minute;
      next++
    ) {
      for (const { buffer } of this.#hosts.values()) {
        for (const statistic of STATISTICS) buffer[this.#bufferIndex(statistic, next)] = Number.NaN;
      }
    }
    this.#currentMinute = minute;
  }

  #bufferIndex = (statistic: Statistic, minute: number): number =>
    STATISTICS.indexOf(statistic) * MINUTES + (minute % MINUTES);
}
