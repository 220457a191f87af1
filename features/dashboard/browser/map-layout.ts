/**
 * Computes the layout of the map. Hosts are placed on a circle with the local host at the top, and
 * their labels are outside the circle.
 */

interface Point {
  /** Coordinates in pixels, relative to the centre of the circle. */
  readonly x: number;
  readonly y: number;
}

export interface MapHostPosition extends Point {
  /** The position of the host's label, relative to the host. */
  readonly label: Point & { readonly anchor: 'start' | 'middle' | 'end' };
}

export interface MapLayout {
  /** The y coordinate of the map's top edge. */
  readonly top: number;
  readonly height: number;
  readonly hostPositions: readonly MapHostPosition[];
}

/**
 * Maximum number of hosts that are drawn as a map. For larger networks, the dashboard shows a
 * matrix of round-trip times instead.
 */
export const MAX_HOSTS_ON_NETWORK_MAP = 12;
/** The distance between a host's marker and its label. */
export const LABEL_GAP_PX = 13;
const MARGIN_PX = 50;

/**
 * Places `count` hosts on a circle that fits into a map of the given width, leaving room for
 * labels.
 */
export function computeMapLayout(count: number, widthPx: number, labelWidthPx: number): MapLayout {
  const radius = Math.min(Math.max(widthPx / 2 - labelWidthPx, 40), 190);
  // If there are exactly two hosts, place them side by side.
  const start = count === 2 ? -Math.PI : -Math.PI / 2;
  const hostPositions = Array.from({ length: count }, (_, index): MapHostPosition => {
    const angle = start + (2 * Math.PI * index) / count;
    const x = round(radius * Math.cos(angle));
    const y = round(radius * Math.sin(angle));
    if (Math.abs(x) < 1) return { x, y, label: { x: 0, y: y < 0 ? -32 : 24, anchor: 'middle' } };
    const side = x < 0 ? -1 : 1;
    return { x, y, label: { x: side * LABEL_GAP_PX, y: -2, anchor: side < 0 ? 'end' : 'start' } };
  });
  const heights = hostPositions.map(({ y }) => y);
  const top = Math.min(...heights) - MARGIN_PX;
  return { top, height: Math.max(...heights) + MARGIN_PX - top, hostPositions };
}

const round = (value: number): number => Math.round(10 * value) / 10;
