/**
 * Draws the last hour of a connection's history as a sparkline in the host table, and as full
 * charts for the selected host.
 */
import type { HostConnectionHistory } from '../../api/overview.js';
import { formatBitRate, formatLatency } from '../../api/overview-format.js';
import { createHtmlElement, createSvgElement } from './elements.js';

type Series = readonly (number | null)[];

const MINUTE_PX = 2;
const SPARK_PX = 22;
const CHART_PX = 44;
const FAULT_PX = 4;
/** The range of the logarithmic traffic axis, as powers of ten: 1 kB to 100 GB per minute. */
const BYTES_LOG = { least: 3, most: 11 };

const bitsPerSecond = (bytes: number): number => (8 * bytes) / 60;

const most = (values: Series): number => Math.max(0, ...values.map((value) => value ?? 0));

/** Draws a sparkline that shows problems as bars, traffic as an area and RTT as a line. */
export function renderSparkline(hour: HostConnectionHistory): Element {
  const { levels, milliseconds, bytes } = hour;
  const { least, most: top } = BYTES_LOG;
  const traffic = bytes.map((one) => one && (Math.log10(one + 1) - least) / (top - least));
  const highest = Math.max(1, 1.2 * most(milliseconds));
  return createSvgElement(
    'svg',
    {
      class: 'spark',
      viewBox: `0 0 ${levels.length * MINUTE_PX} ${SPARK_PX}`,
      role: 'img',
      preserveAspectRatio: 'none',
      'aria-label': describe(hour),
    },
    createSvgElement('title', {}, describe(hour)),
    createSvgElement('path', { class: 'traffic', d: areaOf(traffic, SPARK_PX) }),
    ...barsOf(levels, SPARK_PX),
    createSvgElement('path', { class: 'round-trip', d: lineOf(milliseconds, highest, SPARK_PX) }),
  );
}

function describe({ levels, milliseconds, lossPercent, bytes }: HostConnectionHistory): string {
  const bad = levels.filter((level) => level !== null && level !== 'ok').length;
  return [
    bad === 0 ? 'No problems in the last hour' : `Problems in ${bad} of the last 60 minutes`,
    ...(most(milliseconds) === 0 ? [] : [`round trip up to ${formatLatency(most(milliseconds))}`]),
    ...(most(lossPercent) === 0 ? [] : [`loss up to ${most(lossPercent)} %`]),
    ...(most(bytes) === 0 ? [] : [`traffic up to ${formatBitRate(bitsPerSecond(most(bytes)))}`]),
  ].join(', ');
}

export function renderHistoryCharts({
  levels,
  milliseconds,
  lossPercent,
  bytes,
}: HostConnectionHistory): Element[] {
  const charts = [
    ['Round trip', milliseconds, formatLatency],
    ['Loss', lossPercent, (percent: number) => `${percent} %`],
    ['Traffic', bytes, (count: number) => formatBitRate(bitsPerSecond(count))],
  ] as const;
  const shown = charts.filter(([, values]) => most(values) > 0);
  const width = levels.length * MINUTE_PX;
  return [
    ...shown.map(([title, values, textOf]) => {
      const highest = most(values);
      const text = `${title}, up to ${textOf(highest)}`;
      const heights = values.map((value) => value && value / highest);
      return createHtmlElement(
        'figure',
        {},
        createHtmlElement('figcaption', {}, text),
        createSvgElement(
          'svg',
          {
            class: 'chart',
            viewBox: `0 0 ${width} ${CHART_PX}`,
            role: 'img',
            preserveAspectRatio: 'none',
            'aria-label': text,
          },
          createSvgElement('path', { class: 'traffic', d: areaOf(heights, CHART_PX) }),
          ...barsOf(levels, FAULT_PX),
        ),
      );
    }),
    createHtmlElement(
      'p',
      { class: 'axis note' },
      createHtmlElement('span', {}, '60 min ago'),
      createHtmlElement('span', {}, 'now'),
    ),
  ];
}

/**
 * Returns bars that mark the unhealthy minutes. Consecutive minutes with the same level form one
 * bar.
 */
function barsOf(levels: HostConnectionHistory['levels'], height: number): Element[] {
  const ends = levels.flatMap((level, at) => (level === levels[at + 1] ? [] : [at + 1]));
  return ends.flatMap((end, index) => {
    const level = levels[end - 1] ?? 'ok';
    const start = ends[index - 1] ?? 0;
    const width = (end - start) * MINUTE_PX;
    return level === 'ok'
      ? []
      : [createSvgElement('rect', { class: level, x: start * MINUTE_PX, y: 0, width, height })];
  });
}

/**
 * Returns the SVG path of an area chart. Each height is between 0 and 1, or null if there is no
 * data.
 */
const areaOf = (heights: Series, height: number): string =>
  heights
    .flatMap((part, at) => {
      const pixels = Math.min(1, part ?? 0) * (height - 1);
      return pixels <= 0
        ? []
        : [`M${at * MINUTE_PX} ${height}v${-pixels.toFixed(1)}h${MINUTE_PX}V${height}z`];
    })
    .join('');

/** Returns the SVG path of a line chart, with gaps for minutes that have no data. */
function lineOf(values: Series, highest: number, height: number): string {
  const toY = (value: number): string => (height - 1 - (value / highest) * (height - 2)).toFixed(1);
  return values
    .flatMap((value, at) => {
      if (value === null) return [];
      const isFirst = at === 0 || values[at - 1] === null;
      return [`${isFirst ? 'M' : 'L'}${at * MINUTE_PX} ${toY(value)}h${MINUTE_PX}`];
    })
    .join('');
}
