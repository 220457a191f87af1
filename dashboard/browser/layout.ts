/**
 * Where the hosts of the map stand: on one ring, the host that was asked at its top, their names
 * outside of it.
 */

interface Point {
  /** In pixels, from the centre of the ring. */
  readonly x: number;
  readonly y: number;
}

export interface Place extends Point {
  /** Of its name, relative to the host. */
  readonly label: Point & { readonly anchor: 'start' | 'middle' | 'end' };
}

export interface Layout {
  /** Of the first line of pixels. */
  readonly top: number;
  readonly height: number;
  readonly places: readonly Place[];
}

/** Of more hosts, a matrix tells more. */
export const MAX_CORNERS = 12;
/** From a host to its name. */
export const LABEL_GAP_PX = 13;
const MARGIN_PX = 50;

/** @param width of the map in pixels @param names room for a name in pixels */
export function arrange(count: number, width: number, names: number): Layout {
  const radius = Math.min(Math.max(width / 2 - names, 40), 190);
  // Two stand side by side.
  const start = count === 2 ? -Math.PI : -Math.PI / 2;
  const places = Array.from({ length: count }, (_, index): Place => {
    const angle = start + (2 * Math.PI * index) / count;
    const [x, y] = [round(radius * Math.cos(angle)), round(radius * Math.sin(angle))];
    if (Math.abs(x) < 1) return { x, y, label: { x: 0, y: y < 0 ? -32 : 24, anchor: 'middle' } };
    const side = x < 0 ? -1 : 1;
    return { x, y, label: { x: side * LABEL_GAP_PX, y: -2, anchor: side < 0 ? 'end' : 'start' } };
  });
  const heights = places.map(({ y }) => y);
  const top = Math.min(...heights) - MARGIN_PX;
  return { top, height: Math.max(...heights) + MARGIN_PX - top, places };
}

const round = (value: number): number => Math.round(10 * value) / 10;
