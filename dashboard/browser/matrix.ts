/**
 * Draws a heat map of the RTTs between all hosts, for networks that are too large for the map. Each
 * host has a row and a column. Stronger shades mean higher latency, and problems are highlighted in
 * colour.
 */
import { type NetworkOverview, OverviewLinkState } from '../../api/overview.js';
import { formatLatency, HOST_STATE_LABELS } from '../../api/overview-format.js';
import { truncateToWidth } from './map.js';
import type { RttTable } from './rtt-table.js';

/**
 * The largest network in which the matrix labels every host. In larger networks, it labels only the
 * local host and any unhealthy or slow hosts.
 */
const MAX_NAMED = 50;
const MAX_HIGHLIGHTED = 12;
const NAME_PX = 88;
const LINE_PX = 14;
/**
 * The minimum size of a cell that marks a problem. Such cells are enlarged so that they remain
 * visible in a matrix of 300 hosts.
 */
const MIN_FAULT_PX = 6;
/** Gaps are drawn between the matrix cells only if each cell is at least this many pixels wide. */
const GAP_FROM_PX = 6;
/** The right margin, which leaves room for the markers in the last column. */
const EDGE_PX = 3;
const FONT = '11px system-ui, sans-serif';

export interface RttMatrixState {
  readonly width: number;
  readonly chosen: number | null;
  readonly found: ReadonlySet<number> | null;
  readonly distances: RttTable | null;
}

export class RttMatrix {
  readonly canvas = document.createElement('canvas');
  readonly #onPair: (from: number, to: number) => void;
  #overview: NetworkOverview | null = null;
  #state: RttMatrixState = { width: 0, chosen: null, found: null, distances: null };
  /** The order of the rows and columns. Each element is an index into the overview's host list. */
  #order: readonly number[] = [];
  #orderedBy: unknown;
  /** The selected cell, as [row, column]. */
  #cursor: readonly [number, number] | null = null;

  /** Creates the matrix. `onPair` is called when the user selects a pair of hosts. */
  constructor(onPair: (from: number, to: number) => void) {
    this.#onPair = onPair;
    const { canvas } = this;
    canvas.id = 'matrix';
    canvas.tabIndex = 0;
    // The ARIA role "application" makes screen readers pass the arrow keys through to the canvas.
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

  draw(overview: NetworkOverview, state: RttMatrixState): void {
    const { length: count } = overview.hosts;
    this.#overview = overview;
    this.#state = state;
    // Reorder the rows only when the host count or the RTT history changes, so that they don't move
    // on every poll.
    const rttRecords = state.distances?.records;
    if (count !== this.#order.length || rttRecords !== this.#orderedBy) {
      this.#order = orderBySite(count, this.#between);
      this.#orderedBy = rttRecords;
    }
    this.canvas.setAttribute(
      'aria-label',
      `Round-trip times between ${overview.hosts.length} hosts; use the arrow keys to select a pair`,
    );
    this.#paint();
  }

  /** Returns a one-line description of the path between two hosts. */
  describe(from: number, to: number): string {
    const overview = this.#overview;
    if (overview === null) return '';
    const [a, b] = [overview.hosts[from], overview.hosts[to]];
    if (from === to) return `${a?.nickname}: ${HOST_STATE_LABELS[a?.state ?? 'self']}`;
    const milliseconds = this.#between(from, to);
    const remoteHost = from === 0 ? b : to === 0 ? a : undefined;
    const { lossPercent = null, overlay = null } = remoteHost?.path ?? {};
    const isDegraded = degradedLinks(overview).has(keyOf(from, to, overview.hosts.length));
    const gone = [a, b].find((host) => host?.level === 'fault');
    const parts = gone
      ? [`${gone.nickname} is ${HOST_STATE_LABELS[gone.state]}`]
      : [
          remoteHost
            ? HOST_STATE_LABELS[remoteHost.state]
            : isDegraded
              ? 'degraded connection'
              : null,
          overlay,
          milliseconds === null ? 'not measured' : formatLatency(milliseconds),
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
      count > MAX_NAMED ? this.#order.filter(standsOut).slice(0, MAX_HIGHLIGHTED) : this.#order,
    );
    /** The y coordinate of the top of each row, followed by the bottom of the last row. */
    const tops = [0];
    for (const at of this.#order) {
      tops.push((tops.at(-1) ?? 0) + (named.has(at) ? Math.max(cell, LINE_PX) : cell));
    }
    return { left, cell, named, tops };
  }

  #paint(): void {
    const context = this.canvas.getContext('2d');
    const overview = this.#overview;
    if (context === null || overview === null) return;
    const { width, chosen, found } = this.#state;
    const { left, cell, named, tops } = this.#sizes();
    const topOf = (row: number): number => tops[row] ?? 0;
    const { length: count } = this.#order;
    const scale = window.devicePixelRatio;
    const height = Math.ceil(topOf(count));
    this.canvas.width = width * scale;
    this.canvas.height = height * scale;
    this.canvas.style.height = `${height}px`;
    context.scale(scale, scale);
    const style = getComputedStyle(this.canvas);
    const colourOf = (name: string): string => style.getPropertyValue(`--${name}`);
    const gap = cell < GAP_FROM_PX ? 0 : 1;
    // Snap to device pixels, because fractional edges would cause a moiré pattern.
    const snap = (pixels: number): number => Math.round(pixels * scale) / scale;
    const fill = (row: number, column: number, columns = 1, least = 0): void => {
      const [x, y] = [snap(left + column * cell), snap(topOf(row))];
      const wide = snap(left + (column + columns) * cell) - x - gap;
      const tall = snap(topOf(row + 1)) - y - gap;
      const [moreX, moreY] = [Math.max(0, least - wide), Math.max(0, least - tall)];
      context.fillRect(snap(x - moreX / 2), snap(y - moreY / 2), wide + moreX, tall + moreY);
    };
    const isFaded = (host: number): boolean => found !== null && !found.has(host);
    context.fillStyle = colourOf('ok');
    for (const [row, from] of this.#order.entries()) {
      for (const [column, to] of this.#order.entries()) {
        const milliseconds = this.#between(from, to);
        if (milliseconds === null) continue;
        const isSelected = from === chosen || to === chosen || chosen === null;
        context.globalAlpha = shadeOf(milliseconds) * (isFaded(from) || !isSelected ? 0.4 : 1);
        fill(row, column);
      }
    }
    context.globalAlpha = 1;
    const places = new Map(this.#order.map((host, place) => [host, place]));
    context.fillStyle = colourOf('warning');
    for (const key of degradedLinks(overview)) {
      const [a = 0, b = 0] = [Math.floor(key / count), key % count].map((at) => places.get(at));
      fill(a, b, 1, MIN_FAULT_PX);
      fill(b, a, 1, MIN_FAULT_PX);
    }
    context.font = FONT;
    context.textBaseline = 'middle';
    for (const [row, at] of this.#order.entries()) {
      const { level = 'ok', nickname = '' } = overview.hosts[at] ?? {};
      context.globalAlpha = isFaded(at) ? 0.3 : 1;
      context.fillStyle = colourOf(level === 'ok' ? 'front' : level);
      if (level === 'fault') fill(row, 0, count);
      const y = (topOf(row) + topOf(row + 1)) / 2;
      if (named.has(at)) context.fillText(truncateToWidth(nickname, left - 6, FONT), 0, y);
    }
    context.globalAlpha = 1;
    if (this.#cursor === null) return;
    const [row, column] = this.#cursor;
    context.strokeStyle = colourOf('front');
    context.lineWidth = 2;
    const tall = topOf(row + 1) - topOf(row);
    context.strokeRect(left + column * cell - 1, topOf(row) - 1, Math.max(cell, 4) + 1, tall + 1);
  }
}

/**
 * Converts an RTT to the opacity of a matrix cell, on a scale from 0.1 ms (pale) to 300 ms
 * (opaque). The curve keeps typical values pale so that outliers stand out.
 */
const shadeOf = (milliseconds: number): number =>
  Math.min(1, 0.1 + 0.9 * Math.max(0, Math.log10(10 * milliseconds) / 3.5) ** 3);

const keyOf = (from: number, to: number, count: number): number =>
  Math.min(from, to) * count + Math.max(from, to);

/**
 * Returns the pairs of hosts whose connection is degraded. Each pair is encoded as one number by
 * `keyOf`.
 */
function degradedLinks({ hosts, links }: NetworkOverview): ReadonlySet<number> {
  const states = new Set<number>();
  for (let at = 0; at < links.length; at += 3) {
    const [from, to, state] = links.slice(at, at + 3) as [number, number, number];
    if (state !== OverviewLinkState.works) states.add(keyOf(from, to, hosts.length));
  }
  for (const [index, { level }] of hosts.entries()) {
    if (level === 'warning') states.add(keyOf(0, index, hosts.length));
  }
  return states;
}

/**
 * Orders the hosts so that hosts at the same site are adjacent in the matrix. Starting from the
 * local host, it repeatedly appends the remaining host with the lowest RTT to the previous one.
 * @param distance Returns the RTT between two hosts, or null if it is unknown.
 * @returns Host indexes, starting with the local host.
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
