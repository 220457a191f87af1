/** Plots each metric against the number of hosts, as log-log charts in a single SVG file. */
import { escapeXml } from '../report/chart.ts';
import { SCALE_METRICS, type ScaleMetric } from './figures.ts';
import type { ScaleSimulationResult } from './grow.ts';

const CHARTED: readonly (keyof ScaleSimulationResult)[] = [
  ...(['idleBytes', 'nameBytes', 'newcomerBytes'] as const),
  ...(['oneMeshMs', 'heapBytes', 'idleCpuMs'] as const),
];
const COLUMNS = 3;
const PANEL = { width: 290, height: 210 } as const;
const PLOT = { left: 52, top: 34, width: 215, height: 130 } as const;

const text = (x: number, y: number, content: string, extra = ''): string =>
  `<text x="${x.toFixed(1)}" y="${y.toFixed(1)}"${extra}>${escapeXml(content)}</text>`;

function panel(
  rows: readonly ScaleSimulationResult[],
  metric: ScaleMetric,
  left: number,
  top: number,
): string {
  const points = rows
    .map((row) => ({ x: row.hosts, y: row[metric.key] / metric.divisor }))
    .filter(({ y }) => Number.isFinite(y) && y > 0);
  const title = text(left, top + 18, `${metric.label}, ${metric.unit}`, ' font-weight="bold"');
  if (points.length === 0) return title;
  const decade = (value: number, round: (x: number) => number): number => round(Math.log10(value));
  const low = decade(Math.min(...points.map(({ y }) => y)), Math.floor);
  const high = Math.max(low + 1, decade(Math.max(...points.map(({ y }) => y)), Math.ceil));
  const first = Math.log10(rows[0]?.hosts ?? 1);
  const last = Math.max(first + 0.1, Math.log10(rows.at(-1)?.hosts ?? 1));
  const xOf = (x: number): number =>
    left + PLOT.left + ((Math.log10(x) - first) / (last - first)) * PLOT.width;
  const yOf = (y: number): number =>
    top + PLOT.top + (1 - (Math.log10(y) - low) / (high - low)) * PLOT.height;
  const parts = [title];
  for (let power = low; power <= high; power++) {
    const y = yOf(10 ** power);
    const start = left + PLOT.left;
    parts.push(`<path d="M${start} ${y.toFixed(1)}h${PLOT.width}" stroke="#d8dee4"/>`);
    parts.push(text(start - 6, y + 4, `${10 ** power}`, ' text-anchor="end" fill="#57606a"'));
  }
  const line = points.map(({ x, y }) => `${xOf(x).toFixed(1)} ${yOf(y).toFixed(1)}`).join('L');
  parts.push(`<path d="M${line}" fill="none" stroke="#d9662c" stroke-width="2"/>`);
  for (const { x, y } of points) {
    parts.push(
      `<circle cx="${xOf(x).toFixed(1)}" cy="${yOf(y).toFixed(1)}" r="3" fill="#d9662c"/>`,
    );
    const below = top + PLOT.top + PLOT.height + 16;
    parts.push(text(xOf(x), below, `${x}`, ' text-anchor="middle" fill="#57606a"'));
  }
  return parts.join('\n');
}

/** Returns the charts as an SVG document, with `caption` printed below them. */
export function drawScaleChart(rows: readonly ScaleSimulationResult[], caption: string): string {
  const metrics = SCALE_METRICS.filter(({ key }) => CHARTED.includes(key));
  const width = COLUMNS * PANEL.width;
  const height = Math.ceil(metrics.length / COLUMNS) * PANEL.height + 30;
  const panels = metrics.map((metric, i) =>
    panel(rows, metric, (i % COLUMNS) * PANEL.width, Math.floor(i / COLUMNS) * PANEL.height),
  );
  const font = 'font-family="system-ui, sans-serif" font-size="12" fill="#24292f"';
  const box = `viewBox="-12 0 ${width + 24} ${height}" width="${width + 24}" height="${height}"`;
  return [
    `<svg xmlns="http://www.w3.org/2000/svg" ${box} ${font}>`,
    `<rect x="-12" width="${width + 24}" height="${height}" fill="#ffffff"/>`,
    ...panels,
    text(0, height - 10, caption, ' fill="#57606a" font-size="11"'),
    '</svg>\n',
  ].join('\n');
}
