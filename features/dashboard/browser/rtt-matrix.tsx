/**
 * Draws a heat map of the RTTs between all hosts, for networks that are too large for the map. Each
 * host has a row and a column. Stronger shades mean higher latency, and problems are highlighted in
 * colour.
 */

import { useLayoutEffect, useMemo, useRef, useState } from 'preact/hooks';
import { OverviewLinkState } from '../../../lib/api/network-overview.ts';
import { formatLatency, HOST_STATE_LABELS } from '../../../lib/api/overview-format.ts';
import { sh } from '../../../lib/core/shell.ts';
import { Command } from './controls.tsx';
import { type Palette, usePalette, useWidth } from './hooks.ts';
import type { DiagramProps } from './network-map.tsx';
import { truncateToWidth } from './text-width.ts';
import { hostId, type NetworkStatus } from './use-network-status.ts';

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
const ARROW_STEPS: Readonly<Record<string, Cell>> = {
  ArrowRight: [0, 1],
  ArrowLeft: [0, -1],
  ArrowDown: [1, 0],
  ArrowUp: [-1, 0],
};

type Cell = readonly [row: number, column: number];
/** Two indexes into the host list. */
type Pair = readonly [from: number, to: number];

/** The geometry of the matrix, in pixels. */
interface MatrixLayout {
  /** The order of the rows and columns. Each element is an index into the host list. */
  readonly hostOrder: readonly number[];
  /** The hosts whose rows have a label. */
  readonly labelledHosts: ReadonlySet<number>;
  readonly width: number;
  /** The x coordinate of the first column. */
  readonly firstColumnX: number;
  /** The width of a column. */
  readonly columnWidthPx: number;
  /** The y coordinate of the top of each row, followed by the bottom of the last row. */
  readonly rowTopsPx: readonly number[];
}

export function RttMatrix(props: DiagramProps) {
  const { network } = props;
  const { hosts, rtts } = network;
  const container = useRef<HTMLDivElement>(null);
  const canvas = useRef<HTMLCanvasElement>(null);
  const palette = usePalette();
  // Reorder the rows only when the host count or the RTT history changes, so that they don't move
  // on every poll.
  const order = useMemo(() => orderBySite(network), [hosts.length, rtts.publishedRttsMs]);
  const grid = computeGrid(network, order, useWidth(container));
  // The cursor is stored as two host IDs, so that it follows its hosts when the rows move.
  const [cursorIds, setCursorIds] = useState<readonly (string | undefined)[]>([]);
  const [hasFocus, setFocus] = useState(false);
  const ids = hosts.map(hostId);
  const [row = -1, column = -1] = cursorIds.map((id) => order.findIndex((at) => ids[at] === id));
  const cursor: Cell | null = row < 0 || column < 0 ? null : [row, column];
  const pairAt = (cell: Cell): Pair => [order[cell[0]] ?? 0, order[cell[1]] ?? 0];
  const moveTo = (cell: Cell | null): void => {
    if (cell !== null) setCursorIds(pairAt(cell).map((at) => ids[at]));
  };
  const onKeyDown = (event: KeyboardEvent): void => {
    const step = ARROW_STEPS[event.key];
    if (step === undefined) return;
    const from = cursor ?? [0, 0];
    const wrap = (at: number): number => (at + order.length) % order.length;
    moveTo([wrap(from[0] + step[0]), wrap(from[1] + step[1])]);
    event.preventDefault();
  };
  useLayoutEffect(() => {
    if (canvas.current !== null && grid.width > 0)
      paint(canvas.current, props, grid, cursor, palette);
  });
  return (
    <>
      <div ref={container} id="map-place">
        {/* biome-ignore lint/a11y/noInteractiveElementToNoninteractiveRole: It handles keys. */}
        <canvas
          ref={canvas}
          id="matrix"
          tabindex={0}
          // This role makes screen readers pass the arrow keys through to the canvas.
          role="application"
          aria-label={`Round-trip times between ${hosts.length} hosts; use the arrow keys to select a pair`}
          onClick={(event) => moveTo(cellAt(grid, event))}
          onKeyDown={onKeyDown}
          onFocus={() => setFocus(true)}
          onBlur={() => setFocus(false)}
          onMouseMove={(event) => {
            const cell = cellAt(grid, event);
            event.currentTarget.title = cell === null ? '' : describe(network, pairAt(cell));
          }}
        />
      </div>
      <p id="legend" class="note">
        0.1 ms <span class="ramp" /> 300 ms
      </p>
      {/* The RTT changes with every poll, so announce it only while the matrix has the focus. */}
      <div id="pair" aria-live={hasFocus ? 'polite' : 'off'}>
        {cursor && <PairDetails network={network} pair={pairAt(cursor)} />}
      </div>
    </>
  );
}

function PairDetails({ network, pair }: { network: NetworkStatus; pair: Pair }) {
  const names = pair.map((at) => network.hosts[at]?.nickname ?? '');
  // Offer the `weave trace` command only if both nicknames are free of shell metacharacters.
  // Nicknames come from other hosts, and the user will paste the command into a shell.
  const isPlain = pair[0] !== pair[1] && names.every((name) => /^\w[\w.-]*$/.test(name));
  return (
    <>
      <p>{describe(network, pair)}</p>
      {isPlain && (
        <p>
          <Command text={sh`weave trace ${names}`} />
        </p>
      )}
    </>
  );
}

/** Returns a one-line description of the path between two hosts. */
function describe(network: NetworkStatus, [from, to]: Pair): string {
  const { hosts, rtts } = network;
  const a = hosts[from];
  const b = hosts[to];
  if (from === to) return `${a?.nickname}: ${HOST_STATE_LABELS[a?.state ?? 'self']}`;
  const title = `${a?.nickname} – ${b?.nickname}`;
  const gone = [a, b].find((host) => host?.level === 'fault');
  if (gone) return `${title}: ${gone.nickname} is ${HOST_STATE_LABELS[gone.state]}`;
  const milliseconds = rtts.rttMsBetween(from, to);
  const remoteHost = from === 0 ? b : to === 0 ? a : undefined;
  const { lossPercent = null, overlay = null } = remoteHost?.path ?? {};
  const isDegraded = degradedLinks(network).has(keyOf(from, to, hosts.length));
  const parts = [
    remoteHost ? HOST_STATE_LABELS[remoteHost.state] : isDegraded ? 'degraded connection' : null,
    overlay,
    milliseconds === null ? 'not measured' : formatLatency(milliseconds),
    lossPercent === null ? null : `${lossPercent} % loss`,
  ];
  return `${title}: ${parts.filter((part) => part !== null).join(', ')}`;
}

function computeGrid(
  { hosts, rtts }: NetworkStatus,
  hostOrder: readonly number[],
  width: number,
): MatrixLayout {
  const firstColumnX = Math.min(NAME_PX, width / 3);
  const columnWidthPx = (width - firstColumnX - EDGE_PX) / hostOrder.length;
  const standsOut = (at: number): boolean =>
    at === 0 || hosts[at]?.level !== 'ok' || rtts.medianRttMsBySlowHost.has(at);
  const labelledHosts = new Set(
    hostOrder.length > MAX_NAMED
      ? hostOrder.filter(standsOut).slice(0, MAX_HIGHLIGHTED)
      : hostOrder,
  );
  const rowTopsPx = [0];
  for (const at of hostOrder) {
    rowTopsPx.push(
      (rowTopsPx.at(-1) ?? 0) +
        (labelledHosts.has(at) ? Math.max(columnWidthPx, LINE_PX) : columnWidthPx),
    );
  }
  return { hostOrder, labelledHosts, width, firstColumnX, columnWidthPx, rowTopsPx };
}

/** Returns the cell under the mouse pointer. A row's label counts as its first cell. */
function cellAt(
  { hostOrder, firstColumnX, columnWidthPx, rowTopsPx }: MatrixLayout,
  { offsetX, offsetY }: MouseEvent,
): Cell | null {
  const row = rowTopsPx.findLastIndex((top) => top <= offsetY);
  const column = Math.max(0, Math.floor((offsetX - firstColumnX) / columnWidthPx));
  return row >= 0 && row < hostOrder.length && column < hostOrder.length ? [row, column] : null;
}

function paint(
  canvas: HTMLCanvasElement,
  { network, selectedHost, matchingHosts }: DiagramProps,
  { hostOrder, labelledHosts, width, firstColumnX, columnWidthPx, rowTopsPx }: MatrixLayout,
  cursor: Cell | null,
  palette: Palette,
): void {
  const context = canvas.getContext('2d');
  if (context === null) return;
  const topOf = (row: number): number => rowTopsPx[row] ?? 0;
  const { length: count } = hostOrder;
  const scale = window.devicePixelRatio;
  const height = Math.ceil(topOf(count));
  canvas.width = width * scale;
  canvas.height = height * scale;
  canvas.style.height = `${height}px`;
  context.scale(scale, scale);
  const gap = columnWidthPx < GAP_FROM_PX ? 0 : 1;
  // Snap to device pixels, because fractional edges would cause a moiré pattern.
  const snap = (pixels: number): number => Math.round(pixels * scale) / scale;
  const fill = (row: number, column: number, columns = 1, least = 0): void => {
    const x = snap(firstColumnX + column * columnWidthPx);
    const y = snap(topOf(row));
    const wide = snap(firstColumnX + (column + columns) * columnWidthPx) - x - gap;
    const tall = snap(topOf(row + 1)) - y - gap;
    const moreX = Math.max(0, least - wide);
    const moreY = Math.max(0, least - tall);
    context.fillRect(snap(x - moreX / 2), snap(y - moreY / 2), wide + moreX, tall + moreY);
  };
  // The shades are written as pixels, because 300 hosts would need 90,000 drawing calls.
  const shades = context.createImageData(canvas.width, canvas.height);
  const toPixel = (position: number): number => Math.round(position * scale);
  for (const [row, from] of hostOrder.entries()) {
    const [top, bottom] = [toPixel(topOf(row)), toPixel(topOf(row + 1) - gap)];
    for (const [column, to] of hostOrder.entries()) {
      const milliseconds = network.rtts.rttMsBetween(from, to);
      if (milliseconds === null) continue;
      const isSelected = from === selectedHost || to === selectedHost || selectedHost === null;
      const alpha = 255 * shadeOf(milliseconds) * (matchingHosts.has(from) && isSelected ? 1 : 0.4);
      const left = firstColumnX + column * columnWidthPx;
      const right = toPixel(left + columnWidthPx - gap);
      for (let y = top; y < bottom; y++)
        for (let x = toPixel(left); x < right; x++)
          shades.data[4 * (y * shades.width + x) + 3] = alpha;
    }
  }
  context.putImageData(shades, 0, 0);
  context.fillStyle = palette.ok;
  context.globalCompositeOperation = 'source-in';
  context.fillRect(0, 0, width, height);
  context.globalCompositeOperation = 'source-over';
  const places = new Map(hostOrder.map((host, place) => [host, place]));
  context.fillStyle = palette.warning;
  for (const key of degradedLinks(network)) {
    const [a = 0, b = 0] = [Math.floor(key / count), key % count].map((at) => places.get(at));
    fill(a, b, 1, MIN_FAULT_PX);
    fill(b, a, 1, MIN_FAULT_PX);
  }
  context.font = FONT;
  context.textBaseline = 'middle';
  for (const [row, at] of hostOrder.entries()) {
    const { level = 'ok', nickname = '' } = network.hosts[at] ?? {};
    context.globalAlpha = matchingHosts.has(at) ? 1 : 0.3;
    context.fillStyle = palette[level === 'ok' ? 'front' : level];
    if (level === 'fault') fill(row, 0, count);
    const y = (topOf(row) + topOf(row + 1)) / 2;
    if (labelledHosts.has(at))
      context.fillText(truncateToWidth(nickname, firstColumnX - 6, FONT), 0, y);
  }
  context.globalAlpha = 1;
  if (cursor === null) return;
  const [row, column] = cursor;
  context.strokeStyle = palette.front;
  context.lineWidth = 2;
  const tall = topOf(row + 1) - topOf(row);
  context.strokeRect(
    firstColumnX + column * columnWidthPx - 1,
    topOf(row) - 1,
    Math.max(columnWidthPx, 4) + 1,
    tall + 1,
  );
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
function degradedLinks({ hosts, links }: NetworkStatus): ReadonlySet<number> {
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
 * @returns Host indexes, starting with the local host.
 */
function orderBySite({ hosts, rtts }: NetworkStatus): readonly number[] {
  const left = new Set(hosts.keys());
  const order: number[] = [];
  for (let at = 0; left.size > 0;) {
    left.delete(at);
    order.push(at);
    let next = [...left][0] ?? 0;
    let nearest = Infinity;
    for (const other of left) {
      const far = rtts.rttMsBetween(at, other) ?? Infinity;
      if (far < nearest) [next, nearest] = [other, far];
    }
    at = next;
  }
  return order;
}
