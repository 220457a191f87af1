/**
 * Round trips between all hosts, for networks in which a map would be a ball of wool. Each host has
 * a row and a column, stronger where packets take longer, in signal colours for faults.
 */
import { LinkState, type Overview } from '../../api/overview.js';
import { STATE_TEXTS, timeText } from '../../api/overview-texts.js';
import type { Distances } from './distances.js';
import { shorten } from './map.js';

/** Of more hosts, only those that stand out are named. */
const MAX_NAMED = 50;
const MAX_STANDING_OUT = 12;
const NAME_PX = 88;
const LINE_PX = 14;
/** A single fault among 300 hosts must be seen. */
const MIN_FAULT_PX = 6;
/** Cells have gaps from this size on. */
const GAP_FROM_PX = 6;
/** Room for the marks of the last column. */
const EDGE_PX = 3;
const FONT = '11px system-ui, sans-serif';

export interface MatrixState {
  readonly width: number;
  readonly chosen: number | null;
  readonly found: ReadonlySet<number> | null;
  readonly distances: Distances | null;
}

export class Matrix {
  readonly canvas = document.createElement('canvas');
  readonly #onPair: (from: number, to: number) => void;
  #overview: Overview | null = null;
  #state: MatrixState = { width: 0, chosen: null, found: null, distances: null };
  /** Host at each place. */
  #order: readonly number[] = [];
  #orderedBy: unknown;
  /** Place in the row, then in the column. */
  #cursor: readonly [number, number] | null = null;

  /** @param onPair somebody wants to know more about two hosts */
  constructor(onPair: (from: number, to: number) => void) {
    this.#onPair = onPair;
    const { canvas } = this;
    canvas.id = 'matrix';
    canvas.tabIndex = 0;
    // So that screen readers leave the arrow keys to it.
    canvas.setAttribute('role', 'application');
    canvas.addEventListener('click', (event) => this.#moveTo(this.#placeAt(event)));
    canvas.addEventListener('mousemove', (event) => {
      const place = this.#placeAt(event);
      canvas.title = place === null ? '' : this.describe(...this.#hostsAt(place));
    });
    canvas.addEventListener('keydown', (event) => {
      const steps: Readonly<Record<string, readonly [number, number]>> = {
        ArrowRight: [0, 1],
        ArrowLeft: [0, -1],
        ArrowDown: [1, 0],
        ArrowUp: [-1, 0],
      };
      const step = steps[event.key];
      if (step === undefined) return;
      const [row, column] = this.#cursor ?? [0, 0];
      const { length } = this.#order;
      const next = [row + step[0], column + step[1]].map((at) => (at + length) % length);
      this.#moveTo(next as [number, number]);
      event.preventDefault();
    });
  }

  draw(overview: Overview, state: MatrixState): void {
    const { length: count } = overview.hosts;
    this.#overview = overview;
    this.#state = state;
    // Rows would jump with each new measurement.
    const pages = state.distances?.pages;
    if (count !== this.#order.length || pages !== this.#orderedBy) {
      this.#order = orderBySite(count, this.#between);
      this.#orderedBy = pages;
    }
    this.canvas.setAttribute(
      'aria-label',
      `Round trips between ${overview.hosts.length} hosts; arrow keys lead from pair to pair`,
    );
    this.#paint();
  }

  /** @returns what is known about two hosts, in a sentence. */
  describe(from: number, to: number): string {
    const overview = this.#overview;
    if (overview === null) return '';
    const [a, b] = [overview.hosts[from], overview.hosts[to]];
    if (from === to) return `${a?.nickname}: ${STATE_TEXTS[a?.state ?? 'self']}`;
    const milliseconds = this.#between(from, to);
    const own = from === 0 ? b : to === 0 ? a : undefined;
    const { lossPercent = null, overlay = null } = own?.path ?? {};
    const isPoor = poorLinks(overview).has(keyOf(from, to, overview.hosts.length));
    const gone = [a, b].find((host) => host?.level === 'fault');
    const parts = gone
      ? [`${gone.nickname} is ${STATE_TEXTS[gone.state]}`]
      : [
          own ? STATE_TEXTS[own.state] : isPoor ? 'a poor connection' : null,
          overlay,
          milliseconds === null ? 'not measured' : timeText(milliseconds),
          lossPercent === null ? null : `${lossPercent} % loss`,
        ];
    return `${a?.nickname} – ${b?.nickname}: ${parts.filter((part) => part !== null).join(', ')}`;
  }

  #between = (from: number, to: number): number | null =>
    this.#state.distances?.between(from, to) ?? null;

  #moveTo(place: readonly [number, number] | null): void {
    if (place === null) return;
    this.#cursor = place;
    this.#paint();
    this.#onPair(...this.#hostsAt(place));
  }

  #hostsAt = ([row, column]: readonly [number, number]): [number, number] => [
    this.#order[row] ?? 0,
    this.#order[column] ?? 0,
  ];

  #placeAt({ offsetX, offsetY }: MouseEvent): readonly [number, number] | null {
    const { left, cell, tops } = this.#sizes();
    const row = tops.findLastIndex((top) => top <= offsetY);
    const column = Math.floor((offsetX - left) / cell);
    const isInside = (at: number): boolean => at >= 0 && at < this.#order.length;
    return isInside(row) && isInside(Math.max(column, 0)) ? [row, Math.max(column, 0)] : null;
  }

  #sizes() {
    const { length: count } = this.#order;
    const left = Math.min(NAME_PX, this.#state.width / 3);
    const cell = (this.#state.width - left - EDGE_PX) / Math.max(1, count);
    const standsOut = (at: number): boolean =>
      at === 0 ||
      this.#overview?.hosts[at]?.level !== 'ok' ||
      !!this.#state.distances?.slow.has(at);
    const named = new Set(
      count > MAX_NAMED ? this.#order.filter(standsOut).slice(0, MAX_STANDING_OUT) : this.#order,
    );
    /** Of each row, and the end of the last. */
    const tops = [0];
    for (const at of this.#order) {
      tops.push((tops.at(-1) ?? 0) + (named.has(at) ? Math.max(cell, LINE_PX) : cell));
    }
    return { left, cell, named, tops };
  }

  #paint(): void {
    const pen = this.canvas.getContext('2d');
    const overview = this.#overview;
    if (pen === null || overview === null) return;
    const { width, chosen, found } = this.#state;
    const { left, cell, named, tops } = this.#sizes();
    const topOf = (row: number): number => tops[row] ?? 0;
    const { length: count } = this.#order;
    const scale = window.devicePixelRatio;
    const height = Math.ceil(topOf(count));
    this.canvas.width = width * scale;
    this.canvas.height = height * scale;
    this.canvas.style.height = `${height}px`;
    pen.scale(scale, scale);
    const style = getComputedStyle(this.canvas);
    const colourOf = (name: string): string => style.getPropertyValue(`--${name}`);
    const gap = cell < GAP_FROM_PX ? 0 : 1;
    // Edges between pixels would weave a pattern of their own.
    const snap = (pixels: number): number => Math.round(pixels * scale) / scale;
    const fill = (row: number, column: number, columns = 1, least = 0): void => {
      const [x, y] = [snap(left + column * cell), snap(topOf(row))];
      const wide = snap(left + (column + columns) * cell) - x - gap;
      const tall = snap(topOf(row + 1)) - y - gap;
      const [moreX, moreY] = [Math.max(0, least - wide), Math.max(0, least - tall)];
      pen.fillRect(snap(x - moreX / 2), snap(y - moreY / 2), wide + moreX, tall + moreY);
    };
    const isFaded = (host: number): boolean => found !== null && !found.has(host);
    pen.fillStyle = colourOf('ok');
    for (const [row, from] of this.#order.entries()) {
      for (const [column, to] of this.#order.entries()) {
        const milliseconds = this.#between(from, to);
        if (milliseconds === null) continue;
        const isMeant = from === chosen || to === chosen || chosen === null;
        pen.globalAlpha = shadeOf(milliseconds) * (isFaded(from) || !isMeant ? 0.4 : 1);
        fill(row, column);
      }
    }
    pen.globalAlpha = 1;
    const places = new Map(this.#order.map((host, place) => [host, place]));
    pen.fillStyle = colourOf('warning');
    for (const key of poorLinks(overview)) {
      const [a = 0, b = 0] = [Math.floor(key / count), key % count].map((at) => places.get(at));
      fill(a, b, 1, MIN_FAULT_PX);
      fill(b, a, 1, MIN_FAULT_PX);
    }
    pen.font = FONT;
    pen.textBaseline = 'middle';
    for (const [row, at] of this.#order.entries()) {
      const { level = 'ok', nickname = '' } = overview.hosts[at] ?? {};
      pen.globalAlpha = isFaded(at) ? 0.3 : 1;
      pen.fillStyle = colourOf(level === 'ok' ? 'front' : level);
      if (level === 'fault') fill(row, 0, count);
      const y = (topOf(row) + topOf(row + 1)) / 2;
      if (named.has(at)) pen.fillText(shorten(nickname, left - 6, FONT), 0, y);
    }
    pen.globalAlpha = 1;
    if (this.#cursor === null) return;
    const [row, column] = this.#cursor;
    pen.strokeStyle = colourOf('front');
    pen.lineWidth = 2;
    const tall = topOf(row + 1) - topOf(row);
    pen.strokeRect(left + column * cell - 1, topOf(row) - 1, Math.max(cell, 4) + 1, tall + 1);
  }
}

/** From 0.1 ms to 300 ms, as in the legend. What is usual stays pale, so that the rest shows. */
const shadeOf = (milliseconds: number): number =>
  Math.min(1, 0.1 + 0.9 * Math.max(0, Math.log10(10 * milliseconds) / 3.5) ** 3);

const keyOf = (from: number, to: number, count: number): number =>
  Math.min(from, to) * count + Math.max(from, to);

/** Keys of connections that don't work as they should. */
function poorLinks({ hosts, links }: Overview): ReadonlySet<number> {
  const states = new Set<number>();
  for (let at = 0; at < links.length; at += 3) {
    const [from, to, state] = links.slice(at, at + 3) as [number, number, number];
    if (state !== LinkState.works) states.add(keyOf(from, to, hosts.length));
  }
  for (const [index, { level }] of hosts.entries()) {
    if (level === 'warning') states.add(keyOf(0, index, hosts.length));
  }
  return states;
}

/**
 * Puts hosts that are near each other side by side, so that sites show as light blocks.
 * Each host is followed by the nearest one that is left; of equal ones by the next in the list.
 * @param distance null: not known
 * @returns indexes, the host that was asked first
 */
function orderBySite(
  count: number,
  distance: (a: number, b: number) => number | null,
): readonly number[] {
  const left = new Set(Array.from({ length: count }, (_, index) => index));
  const order: number[] = [];
  for (let at = 0; left.size > 0; ) {
    left.delete(at);
    order.push(at);
    let [next, nearest] = [[...left][0] ?? 0, Infinity];
    for (const other of left) {
      const far = distance(at, other) ?? Infinity;
      if (far < nearest) [next, nearest] = [other, far];
    }
    at = next;
  }
  return order;
}
