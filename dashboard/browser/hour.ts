/** The last hour of a connection: a sparkline for the table, and charts for the chosen host. */
import type { HostHistory } from '../../api/overview.js';
import { rateText, timeText } from '../../api/overview-texts.js';
import { html, svg } from './elements.js';

type Figures = readonly (number | null)[];

const MINUTE_PX = 2;
const SPARK_PX = 22;
const CHART_PX = 44;
const FAULT_PX = 4;
/** Traffic is shown from a kilobyte a minute to a hundred gigabytes, each tenfold as a step. */
const BYTES_LOG = { least: 3, most: 11 };

const bitsPerSecond = (bytes: number): number => (8 * bytes) / 60;

const most = (figures: Figures): number => Math.max(0, ...figures.map((figure) => figure ?? 0));

/** Faults as bars, traffic as an area, round trips as a line. */
export function sparkline(hour: HostHistory): Element {
  const { levels, milliseconds, bytes } = hour;
  const { least, most: top } = BYTES_LOG;
  const traffic = bytes.map((one) => one && (Math.log10(one + 1) - least) / (top - least));
  const highest = Math.max(1, 1.2 * most(milliseconds));
  return svg(
    'svg',
    {
      class: 'spark',
      viewBox: `0 0 ${levels.length * MINUTE_PX} ${SPARK_PX}`,
      role: 'img',
      preserveAspectRatio: 'none',
      'aria-label': describe(hour),
    },
    svg('title', {}, describe(hour)),
    svg('path', { class: 'traffic', d: areaOf(traffic, SPARK_PX) }),
    ...barsOf(levels, SPARK_PX),
    svg('path', { class: 'round-trip', d: lineOf(milliseconds, highest, SPARK_PX) }),
  );
}

function describe({ levels, milliseconds, lossPercent, bytes }: HostHistory): string {
  const bad = levels.filter((level) => level !== null && level !== 'ok').length;
  return [
    bad === 0 ? 'No fault in the last hour' : `Faults in ${bad} of the last 60 minutes`,
    ...(most(milliseconds) === 0 ? [] : [`round trip up to ${timeText(most(milliseconds))}`]),
    ...(most(lossPercent) === 0 ? [] : [`loss up to ${most(lossPercent)} %`]),
    ...(most(bytes) === 0 ? [] : [`traffic up to ${rateText(bitsPerSecond(most(bytes)))}`]),
  ].join(', ');
}

export function hourCharts({ levels, milliseconds, lossPercent, bytes }: HostHistory): Element[] {
  const charts = [
    ['Round trip', milliseconds, timeText],
    ['Loss', lossPercent, (percent: number) => `${percent} %`],
    ['Traffic', bytes, (count: number) => rateText(bitsPerSecond(count))],
  ] as const;
  const shown = charts.filter(([, figures]) => most(figures) > 0);
  const width = levels.length * MINUTE_PX;
  return [
    ...shown.map(([title, figures, textOf]) => {
      const highest = most(figures);
      const text = `${title}, up to ${textOf(highest)}`;
      const heights = figures.map((figure) => figure && figure / highest);
      return html(
        'figure',
        {},
        html('figcaption', {}, text),
        svg(
          'svg',
          {
            class: 'chart',
            viewBox: `0 0 ${width} ${CHART_PX}`,
            role: 'img',
            preserveAspectRatio: 'none',
            'aria-label': text,
          },
          svg('path', { class: 'traffic', d: areaOf(heights, CHART_PX) }),
          ...barsOf(levels, FAULT_PX),
        ),
      );
    }),
    html('p', { class: 'axis note' }, html('span', {}, '60 min ago'), html('span', {}, 'now')),
  ];
}

/** Where something was wrong; minutes of one kind side by side are one bar. */
function barsOf(levels: HostHistory['levels'], height: number): Element[] {
  const ends = levels.flatMap((level, at) => (level === levels[at + 1] ? [] : [at + 1]));
  return ends.flatMap((end, index) => {
    const level = levels[end - 1] ?? 'ok';
    const start = ends[index - 1] ?? 0;
    const width = (end - start) * MINUTE_PX;
    return level === 'ok'
      ? []
      : [svg('rect', { class: level, x: start * MINUTE_PX, y: 0, width, height })];
  });
}

/** @param heights from 0 to 1; null: none */
const areaOf = (heights: Figures, height: number): string =>
  heights
    .flatMap((part, at) => {
      const pixels = Math.min(1, part ?? 0) * (height - 1);
      return pixels <= 0
        ? []
        : [`M${at * MINUTE_PX} ${height}v${-pixels.toFixed(1)}h${MINUTE_PX}V${height}z`];
    })
    .join('');

/** Without the minutes in between that have no figure. */
function lineOf(figures: Figures, highest: number, height: number): string {
  const toY = (figure: number): string =>
    (height - 1 - (figure / highest) * (height - 2)).toFixed(1);
  return figures
    .flatMap((figure, at) => {
      if (figure === null) return [];
      const isFirst = at === 0 || figures[at - 1] === null;
      return [`${isFirst ? 'M' : 'L'}${at * MINUTE_PX} ${toY(figure)}h${MINUTE_PX}`];
    })
    .join('');
}
