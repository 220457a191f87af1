/**
 * Draws the network map: hosts on a circle, and connections as lines whose width shows the traffic.
 * The local host is at the top, and the labels are outside the circle.
 */
import { useContext, useRef } from 'preact/hooks';
import type { HostStatusSummary } from '../../../lib/api/network-overview.ts';
import { formatLatency, HOST_STATE_LABELS } from '../../../lib/api/overview-format.ts';
import { StatusMarker, ToggleHost } from './controls.tsx';
import { useWidth } from './hooks.ts';
import { Legend, Links, type Point } from './map-links.tsx';
import { measureText, truncateToWidth } from './text-width.ts';
import { hostId, type NetworkStatus } from './use-network-status.ts';

interface MapHostPosition extends Point {
  /** The position of the host's label, relative to the host. */
  readonly label: Point & { readonly anchor: 'start' | 'middle' | 'end' };
}

interface MapLayout {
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
const LABEL_GAP_PX = 13;
const MARGIN_PX = 50;

/**
 * Places `count` hosts on a circle that fits into a map of the given width, leaving room for
 * labels.
 */
function computeMapLayout(count: number, widthPx: number, labelWidthPx: number): MapLayout {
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

/** The minimum and maximum width of a host's label. */
const MIN_NAME_PX = 80;
const MAX_NAME_PX = 150;
const FONT = '13px system-ui, sans-serif';
const ARROW_STEPS: Readonly<Record<string, number>> = {
  ArrowRight: 1,
  ArrowDown: 1,
  ArrowLeft: -1,
  ArrowUp: -1,
};

/** The properties of the map and of the matrix. Hosts are identified by their index. */
export interface DiagramProps {
  readonly network: NetworkStatus;
  readonly selectedHost: number | null;
  /** The hosts that match the search. */
  readonly matchingHosts: ReadonlySet<number>;
}

export function NetworkMap({ network, selectedHost, matchingHosts }: DiagramProps) {
  const { hosts } = network;
  const toggleHost = useContext(ToggleHost);
  const container = useRef<HTMLDivElement>(null);
  const width = useWidth(container);
  const texts = hosts.flatMap((host) => [host.nickname, secondLineOf(host)]);
  const longest = Math.max(...texts.map((text) => measureText(text, FONT)));
  const wanted = Math.min(Math.max(longest + LABEL_GAP_PX, MIN_NAME_PX), MAX_NAME_PX);
  const labelPx = Math.min(wanted, 0.3 * width);
  // Reserve space for at least two hosts on the map. If the network has only one host, the second
  // space shows a placeholder labelled "next host".
  const { top, height, hostPositions } = computeMapLayout(
    Math.max(2, hosts.length),
    width,
    labelPx,
  );
  const onKeyDown = (event: KeyboardEvent, host: HostStatusSummary, index: number): void => {
    const step = ARROW_STEPS[event.key];
    if (event.key === 'Enter' || event.key === ' ') toggleHost(host);
    else if (step === undefined) return;
    else {
      const options = container.current?.querySelectorAll<SVGElement>('[role=option]');
      options?.[(index + step + hosts.length) % hosts.length]?.focus();
    }
    event.preventDefault();
  };
  return (
    <div ref={container} id="map-place">
      <svg
        id="map"
        class={selectedHost === null ? undefined : 'choosing'}
        // biome-ignore lint/a11y/noNoninteractiveElementToInteractiveRole: SVG has no lists.
        role="listbox"
        aria-label="Hosts; use the arrow keys to navigate"
        viewBox={`${-width / 2} ${top} ${width} ${height}`}
        height={Math.ceil(height)}
      >
        <Links network={network} places={hostPositions} selected={selectedHost} />
        {hosts.length === 1 && <NextHost places={hostPositions} />}
        {hosts.map((host, index) => {
          const { x, y, label } = hostPositions[index] as MapHostPosition;
          const fit = (text: string): string => truncateToWidth(text, labelPx - LABEL_GAP_PX, FONT);
          return (
            <g
              key={hostId(host)}
              class={`${host.level} ${host.state} ${host.check ?? ''}${matchingHosts.has(index) ? '' : ' faded'}`}
              transform={`translate(${x} ${y})`}
              role="option"
              // Only one host on the map can be reached with the Tab key. The arrow keys then move
              // the focus between hosts.
              tabindex={index === (selectedHost ?? 0) ? 0 : -1}
              aria-selected={index === selectedHost}
              onClick={() => toggleHost(host)}
              onKeyDown={(event) => onKeyDown(event, host, index)}
            >
              <title>{describe(host)}</title>
              {host.state === 'self' && host.level === 'ok' && <circle class="halo" r={10} />}
              <StatusMarker level={host.level} />
              <text x={label.x} y={label.y} text-anchor={label.anchor}>
                {fit(host.nickname)}
              </text>
              <text x={label.x} y={label.y + 15} text-anchor={label.anchor} class="measure">
                {fit(secondLineOf(host))}
              </text>
            </g>
          );
        })}
      </svg>
      {hosts.length > 1 && <Legend />}
    </div>
  );
}

/** Returns a short status for a host: its packet loss, RTT or state. */
function shortStatus({ state, path, check }: HostStatusSummary): string {
  if (check === 'silent') return 'no answer';
  if (state === 'lossy') return `${path?.lossPercent} % loss`;
  if (path === null || path.roundTripMs === null || state === 'undelivered')
    return HOST_STATE_LABELS[state];
  return formatLatency(path.roundTripMs);
}

const secondLineOf = (host: HostStatusSummary): string =>
  host.state === 'self' ? (host.address ?? 'this host') : shortStatus(host);

/** Returns a host's tooltip and accessible name, which must contain both lines of its label. */
const describe = (host: HostStatusSummary): string =>
  `${host.nickname}: ${[...new Set([secondLineOf(host), shortStatus(host)])].join(', ')}`;

function NextHost({ places: [from, to] }: { places: readonly MapHostPosition[] }) {
  const { x = 0, y = 0 } = to ?? {};
  return (
    <>
      <path class="next" d={`M${(from?.x ?? 0) + 12} ${y}H${x - 7}`} />
      <circle class="next" cx={x} cy={y} r={6} />
      <text class="measure" x={x + LABEL_GAP_PX} y={y + 4}>
        next host
      </text>
    </>
  );
}
