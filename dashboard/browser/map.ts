/**
 * Draws the network map: hosts on a circle, and connections as lines whose width shows the traffic.
 */
import {
  type HostStatusSummary,
  type NetworkOverview,
  OverviewLinkState,
} from '../../api/overview.js';
import {
  formatLatency,
  HOST_STATE_LABELS,
  type ThroughputRates,
} from '../../api/overview-format.js';
import { createSvgElement, updateChildren } from './elements.js';
import { computeMapLayout, LABEL_GAP_PX, type MapHostPosition } from './layout.js';

/**
 * Controls the curvature of connection lines. Smaller values bend the lines further towards the
 * centre of the map.
 */
const BEND = 0.4;
/** The minimum and maximum width of a host's label. */
const MIN_NAME_PX = 80;
const MAX_NAME_PX = 150;
const FONT = '13px system-ui, sans-serif';
const context = document.createElement('canvas').getContext('2d');

function widthOf(text: string, font = FONT): number {
  if (context === null) return 8 * text.length;
  context.font = font;
  return context.measureText(text).width;
}

/**
 * Truncates text to fit a width in pixels. The middle is removed, because host names often differ
 * only at the end.
 */
export function truncateToWidth(text: string, pixels: number, font = FONT): string {
  let short = text;
  for (let kept = text.length >> 1; kept > 0 && widthOf(short, font) > pixels; kept--) {
    short = `${text.slice(0, kept)}…${text.slice(-kept)}`;
  }
  return short;
}

export interface NetworkMapViewState {
  readonly width: number;
  /** The index of the selected host in the overview's host list, or null if no host is selected. */
  readonly chosen: number | null;
  /** The indexes of the hosts that match the search, or null if the search box is empty. */
  readonly found: ReadonlySet<number> | null;
  readonly rates: ReadonlyMap<string | null, ThroughputRates>;
}

export function drawNetworkMap(
  map: Element,
  overview: NetworkOverview,
  state: NetworkMapViewState,
): void {
  const { width, chosen, found } = state;
  const { hosts } = overview;
  const texts = hosts.flatMap((host) => [host.nickname, secondLineOf(host)]);
  const longest = Math.max(...texts.map((text) => widthOf(text)));
  const wanted = Math.min(Math.max(longest + LABEL_GAP_PX, MIN_NAME_PX), MAX_NAME_PX);
  const names = Math.min(wanted, 0.3 * width);
  // Reserve space for at least two hosts on the map. If the network has only one host, the second
  // space shows a placeholder labelled "next host".
  const count = Math.max(2, hosts.length);
  const { top, height, places } = computeMapLayout(count, width, names);
  map.setAttribute('viewBox', `${-width / 2} ${top} ${width} ${height}`);
  map.setAttribute('height', String(Math.ceil(height)));
  const nodes = hosts.map((host, index) =>
    createSvgElement(
      'g',
      {
        class: `${host.level} ${host.state}${found?.has(index) === false ? ' faded' : ''}`,
        transform: `translate(${places[index]?.x} ${places[index]?.y})`,
        role: 'option',
        'data-key': `map-${host.name ?? host.nickname}`,
        'data-host': index,
        // Only one host on the map can be reached with the Tab key. The arrow keys then move the
        // focus between hosts.
        tabindex: index === (chosen ?? 0) ? 0 : -1,
        'aria-selected': `${index === chosen}`,
        'aria-label': `${host.nickname}, ${shortStatus(host)}`,
      },
      createSvgElement('title', {}, `${host.nickname}: ${shortStatus(host)}`),
      ...renderStatusMarker(host.level, host.state),
      ...labelOf(host, places[index] as MapHostPosition, names),
    ),
  );
  map.classList.toggle('choosing', chosen !== null);
  const next = hosts.length === 1 ? nextHost(places) : [];
  updateChildren(map, [...linesOf(overview, places, state), ...next, ...nodes]);
}

/** Returns a short status for a host: its packet loss, RTT or state. */
function shortStatus({ state, path }: HostStatusSummary): string {
  if (state === 'lossy') return `${path?.lossPercent} % loss`;
  if (path === null || path.milliseconds === null) return HOST_STATE_LABELS[state];
  return formatLatency(path.milliseconds);
}

const secondLineOf = (host: HostStatusSummary): string =>
  host.state === 'self' ? (host.address ?? 'this host') : shortStatus(host);

function nextHost([from, to]: readonly MapHostPosition[]): Element[] {
  const { x = 0, y = 0 } = to ?? {};
  return [
    createSvgElement('path', { class: 'next', d: `M${(from?.x ?? 0) + 12} ${y}H${x - 7}` }),
    createSvgElement('circle', { class: 'next', cx: x, cy: y, r: 6 }),
    createSvgElement('text', { class: 'measure', x: x + LABEL_GAP_PX, y: y + 4 }, 'next host'),
  ];
}

/**
 * Returns the SVG marker for a host. Each health level has its own shape, for users who cannot
 * distinguish the colours.
 */
export function renderStatusMarker(level: string, state: string): Element[] {
  if (level === 'fault')
    return [createSvgElement('path', { class: 'mark', d: 'M-5 -5L5 5M5 -5L-5 5' })];
  if (level === 'warning')
    return [createSvgElement('path', { class: 'mark', d: 'M0 -7L7.5 6H-7.5Z' })];
  if (state !== 'self') return [createSvgElement('circle', { class: 'mark', r: 5.5 })];
  return [
    createSvgElement('circle', { class: 'halo', r: 10 }),
    createSvgElement('circle', { class: 'mark', r: 5.5 }),
  ];
}

function labelOf(host: HostStatusSummary, { label }: MapHostPosition, room: number): Element[] {
  const { x, y, anchor } = label;
  const [name, second] = [host.nickname, secondLineOf(host)].map((text) =>
    truncateToWidth(text, room - LABEL_GAP_PX),
  ) as [string, string];
  return [
    createSvgElement('text', { x, y, 'text-anchor': anchor }, name),
    createSvgElement('text', { x, y: y + 15, 'text-anchor': anchor, class: 'measure' }, second),
  ];
}

function linesOf(
  { hosts, links }: NetworkOverview,
  places: readonly MapHostPosition[],
  { chosen, rates }: NetworkMapViewState,
): Element[] {
  const working: Element[] = [];
  const failing: Element[] = [];
  const direct = new Set<number>();
  const draw = (from: number, to: number, kind: string): void => {
    const [a, b] = [places[from], places[to]] as [MapHostPosition, MapHostPosition];
    if (from === 0 || to === 0) direct.add(from + to);
    const { sent = 0, received = 0 } = rates.get(hosts[from + to]?.name ?? null) ?? {};
    const load = from === 0 || to === 0 ? sent + received : 0;
    // The line width shows the traffic on a logarithmic scale: 1 px below 10 kbit/s, 2 px from 10
    // kbit/s, 3 px from 100 kbit/s, and so on.
    const width = 1 + Math.max(0, Math.floor(Math.log10(load + 1) - 3));
    const isChosen = from === chosen || to === chosen;
    (kind === 'works' ? working : failing).push(
      createSvgElement('path', {
        class: `link ${kind}${isChosen ? ' chosen' : ''}`,
        'stroke-width': kind === 'works' ? width : 2.5,
        d: `M${a.x} ${a.y}Q${BEND * (a.x + b.x)} ${BEND * (a.y + b.y)} ${b.x} ${b.y}`,
      }),
    );
  };
  for (let at = 0; at < links.length; at += 3) {
    const [from, to, state] = links.slice(at, at + 3) as [number, number, number];
    const other = hosts[from + to];
    const isLocal = from === 0 || to === 0;
    if (isLocal && other?.level === 'warning') draw(from, to, 'warning');
    else draw(from, to, state === OverviewLinkState.works ? 'works' : 'warning');
  }
  for (const [index, { level, path }] of hosts.entries()) {
    if (index === 0 || direct.has(index)) continue;
    if (level === 'fault') draw(0, index, 'fault');
    else if (path !== null) draw(0, index, level === 'warning' ? 'warning' : 'works');
  }
  // Draw the failing connections last, so that they appear on top.
  return [...working, ...failing];
}
