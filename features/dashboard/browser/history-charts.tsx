/**
 * Draws the last hour of a connection's history with uPlot: as a sparkline in the host table, and as
 * full charts for the selected host.
 */
import { useLayoutEffect, useMemo, useRef } from 'preact/hooks';
import uPlot from 'uplot';
import type { HostConnectionHistory } from '../../../lib/api/network-overview.ts';
import { formatBitRate, formatLatency } from '../../../lib/api/overview-format.ts';
import { type Palette, usePalette, useWidth } from './hooks.ts';

/** One value per minute, or null for a minute without data. */
type Values = readonly (number | null)[];

/** One series of a chart, with its own y scale. */
interface ChartSeries {
  readonly values: Values;
  readonly scale: uPlot.Scale;
  readonly style: (palette: Palette) => uPlot.Series;
}

const SPARK_PX = 22;
const CHART_PX = 43;
const FAULT_PX = 4;
/** The range of the logarithmic traffic axis, as powers of ten: 1 kB to 100 GB per minute. */
const BYTES_LOG: uPlot.Range.MinMax = [3, 11];

const formatBytesPerMinute = (bytes: number): string => formatBitRate((8 * bytes) / 60);

const most = (values: Values): number => Math.max(0, ...values.map((value) => value ?? 0));

/** A sparkline that shows problems as bars, traffic as an area and RTT as a line. */
export function Sparkline({ hour }: { hour: HostConnectionHistory }) {
  const layers = useMemo((): ChartSeries[] => {
    const { levels, roundTripMs, bytes } = hour;
    const highest = Math.max(1, 1.2 * most(roundTripMs));
    const traffic = bytes.map((count) => Math.log10((count ?? 0) + 1));
    const rtt: ChartSeries = {
      values: roundTripMs,
      // Start slightly below zero, so that the line is not cut off at the bottom edge.
      scale: { range: [-highest / SPARK_PX, highest] },
      style: ({ ok }) => ({ stroke: ok, width: 1.5 }),
    };
    return [area(traffic, BYTES_LOG), ...problemBars(levels, 1), rtt];
  }, [hour]);
  return <Plot class="spark" label={describe(hour)} height={SPARK_PX} layers={layers} />;
}

function describe({ levels, roundTripMs, lossPercent, bytes }: HostConnectionHistory): string {
  const bad = levels.filter((level) => level !== null && level !== 'ok').length;
  return [
    bad === 0 ? 'No problems in the last hour' : `Problems in ${bad} of the last 60 minutes`,
    ...(most(roundTripMs) === 0 ? [] : [`round trip up to ${formatLatency(most(roundTripMs))}`]),
    ...(most(lossPercent) === 0 ? [] : [`loss up to ${most(lossPercent)} %`]),
    ...(most(bytes) === 0
      ? []
      : [`traffic on the link from here up to ${formatBytesPerMinute(most(bytes))}`]),
  ].join(', ');
}

export function HistoryCharts({ hour }: { hour: HostConnectionHistory }) {
  const charts = useMemo(() => {
    const bars = problemBars(hour.levels, FAULT_PX / CHART_PX);
    const quantities = [
      ['Round trip', hour.roundTripMs, formatLatency],
      ['Loss', hour.lossPercent, (percent: number) => `${percent} %`],
      ['Traffic on the link from here', hour.bytes, formatBytesPerMinute],
    ] as const;
    return quantities
      .filter(([, values]) => most(values) > 0)
      .map(([title, values, format]) => ({
        title,
        caption: `${title}, up to ${format(most(values))}`,
        layers: [area(values, [0, most(values)]), ...bars],
      }));
  }, [hour]);
  return (
    <>
      {charts.map(({ title, caption, layers }) => (
        <figure key={title}>
          <figcaption>{caption}</figcaption>
          <Plot class="chart" label={caption} height={CHART_PX} layers={layers} />
        </figure>
      ))}
      <p class="axis note">
        <span>60 min ago</span>
        <span>now</span>
      </p>
    </>
  );
}

const area = (values: Values, range: uPlot.Range.MinMax): ChartSeries => ({
  values: values.map((value) => value ?? 0),
  scale: { range },
  style: ({ ok }) => ({ fill: ok, alpha: 0.3, width: 0 }),
});

/** Returns bars that mark the unhealthy minutes. They cover this fraction of the chart's top. */
const problemBars = (levels: HostConnectionHistory['levels'], fraction: number): ChartSeries[] =>
  (['warning', 'fault'] as const).map((wanted) => ({
    values: levels.map((level) => (level === wanted ? fraction : 0)),
    scale: { range: [0, 1], dir: -1 },
    style: (palette) => ({ fill: palette[wanted], alpha: 0.75, width: 0 }),
  }));

/** A chart without axes or a cursor, as wide as its container. Each minute is drawn as a step. */
function Plot(props: {
  class: string;
  label: string;
  height: number;
  layers: readonly ChartSeries[];
}) {
  const { label, height, layers } = props;
  const container = useRef<HTMLDivElement>(null);
  const width = useWidth(container);
  const palette = usePalette();
  useLayoutEffect(() => {
    if (container.current === null || width === 0) return undefined;
    const paths = uPlot.paths.stepped!({ align: 1, alignGaps: 1 });
    const options: uPlot.Options = {
      width,
      height,
      pxAlign: false,
      padding: [0, 0, 0, 0],
      axes: [{ show: false }, { show: false, scale: 'y0' }],
      cursor: { show: false },
      legend: { show: false },
      scales: {
        x: { time: false },
        ...Object.fromEntries(layers.map(({ scale }, index) => [`y${index}`, scale])),
      },
      series: [
        {},
        ...layers.map(({ style }, index) => ({
          ...style(palette),
          scale: `y${index}`,
          paths,
          points: { show: false },
        })),
      ],
    };
    // A step ends at the next point, so the last minute needs one more point.
    const columns = layers.map(({ values }) => [...values, values.at(-1) ?? null]);
    const minutes = [...(columns[0] ?? []).keys()];
    const plot = new uPlot(options, [minutes, ...columns], container.current);
    return () => plot.destroy();
  }, [width, height, layers, palette]);
  return <div ref={container} class={props.class} role="img" title={label} />;
}
