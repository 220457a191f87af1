/** What the connections with other hosts were like during the last hour, minute by minute. */
import { LEVELS, type Level } from '../api/host-health.js';
import type { HostHistory, OverviewPath } from '../api/overview.js';
import type { Glimpse } from './build-overview.js';

const MINUTES = 60;
/** Of a minute, in this order; NaN: not known. */
const FIGURES = ['level', 'milliseconds', 'lossPercent', 'bytes'] as const;
type Figure = (typeof FIGURES)[number];

interface Hour {
  /** A ring for each figure, one after the other. */
  readonly figures: Float32Array;
  /** Sent and received when the router looked last. */
  totalBytes: number;
}

export class LinkHistory {
  /** By peer name. BOUNDED by the hosts of the network, with a kilobyte each. */
  readonly #hosts = new Map<string, Hour>();
  #minute = 0;

  /** To be called several times a minute. */
  look({ hosts }: Glimpse, nowMs: number): void {
    this.#turnTo(Math.floor(nowMs / 60_000));
    const present = new Set(hosts.map(({ name }) => name));
    for (const name of this.#hosts.keys()) if (!present.has(name)) this.#hosts.delete(name);
    for (const { name, level, path } of hosts.slice(1)) {
      if (name !== null) this.#note(this.#hourOf(name, path), level, path);
    }
  }

  /** By peer name. */
  get hosts(): { readonly [peer: string]: HostHistory } {
    return Object.fromEntries(
      [...this.#hosts].map(([name, { figures }]) => {
        const read = (figure: Figure): (number | null)[] =>
          Array.from({ length: MINUTES }, (_, age) => {
            const value = figures[this.#placeOf(figure, this.#minute + 1 + age)] as number;
            return Number.isNaN(value) ? null : Math.round(100 * value) / 100;
          });
        const levels = read('level').map((at) => (at === null ? null : (LEVELS[at] as Level)));
        const [milliseconds, lossPercent] = [read('milliseconds'), read('lossPercent')];
        return [name, { levels, milliseconds, lossPercent, bytes: read('bytes') }];
      }),
    );
  }

  #hourOf(name: string, path: OverviewPath | null): Hour {
    const known = this.#hosts.get(name);
    if (known !== undefined) return known;
    const figures = new Float32Array(FIGURES.length * MINUTES).fill(Number.NaN);
    const hour = { figures, totalBytes: bytesOf(path) };
    this.#hosts.set(name, hour);
    return hour;
  }

  /** The worst of a minute stays: a short fault would vanish in a mean. */
  #note(hour: Hour, level: Level, path: OverviewPath | null): void {
    const change = (figure: Figure, toNext: (before: number) => number): void => {
      const place = this.#placeOf(figure, this.#minute);
      const before = hour.figures[place] as number;
      hour.figures[place] = toNext(Number.isNaN(before) ? 0 : before);
    };
    const { milliseconds = null, lossPercent = null } = path ?? {};
    change('level', (before) => Math.max(before, LEVELS.indexOf(level)));
    if (milliseconds !== null) change('milliseconds', (before) => Math.max(before, milliseconds));
    if (lossPercent !== null) change('lossPercent', (before) => Math.max(before, lossPercent));
    // A new connection counts from 0.
    const passed = Math.max(0, bytesOf(path) - hour.totalBytes);
    change('bytes', (before) => before + passed);
    hour.totalBytes = bytesOf(path);
  }

  #turnTo(minute: number): void {
    for (let next = Math.max(this.#minute + 1, minute - MINUTES + 1); next <= minute; next++) {
      for (const { figures } of this.#hosts.values()) {
        for (const figure of FIGURES) figures[this.#placeOf(figure, next)] = Number.NaN;
      }
    }
    this.#minute = minute;
  }

  #placeOf = (figure: Figure, minute: number): number =>
    FIGURES.indexOf(figure) * MINUTES + (minute % MINUTES);
}

const bytesOf = (path: OverviewPath | null): number =>
  path === null ? 0 : path.bytesSent + path.bytesReceived;
