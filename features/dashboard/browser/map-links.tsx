/** Draws the map's lines, and their legend. */
import { OverviewLinkState } from '../../../lib/api/network-overview.ts';
import { formatBitRate } from '../../../lib/api/overview-format.ts';
import type { NetworkStatus } from './use-network-status.ts';

/** Coordinates in pixels, relative to the centre of the map. */
export interface Point {
  readonly x: number;
  readonly y: number;
}

/** The kinds of lines, from the best to the worst, which is drawn on top. */
const KINDS = {
  works: 'works; wider is busier',
  plain: 'not encrypted',
  warning: 'degraded',
  fault: 'broken',
} as const;
type Kind = keyof typeof KINDS;
const rankOf = (kind: Kind): number => Object.keys(KINDS).indexOf(kind);

/** Smaller values bend the lines further towards the centre of the map. */
const BEND = 0.4;

interface MapLink {
  readonly from: number;
  readonly to: number;
  kind: Kind;
  bitsPerSecond: number;
  /** What the tooltip says about the link. */
  readonly notes: string[];
}

export function Links(props: {
  network: NetworkStatus;
  places: readonly Point[];
  selected: number | null;
}) {
  const { network, places, selected } = props;
  return listLinks(network).map(({ from, to, kind, bitsPerSecond, notes }) => {
    const [a, b] = [places[from], places[to]] as [Point, Point];
    const ends = `${network.hosts[from]?.nickname} – ${network.hosts[to]?.nickname}`;
    // The width is 1 px below 10 kbit/s, and 1 px more for each further power of ten.
    const width = 1 + Math.max(0, Math.floor(Math.log10(bitsPerSecond + 1) - 3));
    return (
      <path
        key={`${from} ${to}`}
        class={`link ${kind}${from === selected || to === selected ? ' chosen' : ''}`}
        stroke-width={kind === 'works' ? width : Math.max(width, 2.5)}
        d={`M${a.x} ${a.y}Q${BEND * (a.x + b.x)} ${BEND * (a.y + b.y)} ${b.x} ${b.y}`}
      >
        <title>{`${ends}: ${notes.join('; ') || 'direct link'}`}</title>
      </path>
    );
  });
}

export const Legend = () => (
  <ul id="map-legend" class="note" aria-label="Legend">
    {Object.entries(KINDS).map(([kind, text]) => (
      <li key={kind}>
        <svg width={26} height={8} aria-hidden="true">
          <path class={`link ${kind}`} stroke-width={2.5} d="M2 4H24" />
        </svg>
        {text}
      </li>
    ))}
    <li>Hosts without a line are relayed.</li>
  </ul>
);

function listLinks({ hosts, links, linkDetails, problems }: NetworkStatus): MapLink[] {
  const lines = new Map<string, MapLink>();
  const mark = (a: number, b: number, kind: Kind, note: string | false): MapLink => {
    const [from, to] = [Math.min(a, b), Math.max(a, b)];
    const line = lines.get(`${from} ${to}`) ?? { from, to, kind, bitsPerSecond: 0, notes: [] };
    lines.set(`${from} ${to}`, line);
    if (rankOf(kind) > rankOf(line.kind)) line.kind = kind;
    if (note) line.notes.push(note);
    return line;
  };
  for (let at = 0; at < links.length; at += 3) {
    const [from, to, state] = links.slice(at, at + 3) as [number, number, number];
    const works = state === OverviewLinkState.works;
    mark(from, to, works ? 'works' : 'warning', !works && 'not confirmed by both hosts yet');
  }
  for (const { from, to, isEncrypted, isOverTcp, bitsPerSecond } of linkDetails) {
    mark(from, to, isEncrypted ? 'works' : 'plain', !isEncrypted && KINDS.plain);
    mark(from, to, 'works', isOverTcp && 'over TCP');
    const rate = bitsPerSecond > 0 && formatBitRate(bitsPerSecond);
    mark(from, to, 'works', rate).bitsPerSecond = bitsPerSecond;
  }
  for (const { host, otherHost, severity, message } of problems) {
    // A problem without `otherHost` is one that this host has with `host`.
    const other = otherHost === undefined ? 0 : otherHost;
    const isDrawn = severity === 'fault' || other !== 0 || hosts[host]?.path !== null;
    if (other !== null && other !== host && isDrawn)
      mark(host, other, severity === 'fault' ? severity : 'warning', message);
  }
  return [...lines.values()].sort((a, b) => rankOf(a.kind) - rankOf(b.kind));
}
