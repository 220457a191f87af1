/** Renders the median results as bar charts in a single SVG file. */
import { BENCH_METRICS, type BenchMetricKey, type BenchSample, computeMedians } from '../sample.ts';
import type { SystemUnderTest, SystemUnderTestCategory } from '../system.ts';

const CHARTED: readonly BenchMetricKey[] = [
  ...(['tcp1Mbps', 'smallFps', 'floodMeanMs', 'cpuPerGb'] as const),
  ...(['cubicPingP50Ms', 'cubicMbps', 'bbrPingP50Ms', 'bbrMbps', 'uplinkPingP50Ms'] as const),
  ...(['cpu8000PpsPercent', 'cpu1000PpsPercent', 'cpuIdlePercent'] as const),
  ...(['redis1Rps', 'redis50Rps', 'multicastLossPercent'] as const),
];
/** The summary has room for throughput, latency under load and request rate. */
const SUMMARISED: readonly BenchMetricKey[] = ['tcp1Mbps', 'cubicPingP50Ms', 'redis1Rps'];
/** Our variants that encrypt by default, like the competitors. */
const SUMMARISED_VARIANTS = ['ours-aes', 'ours-aegis'];
const WIDTH = 760;
const LABEL_WIDTH = 290;
const BAR_SPACE = WIDTH - LABEL_WIDTH - 110;
const ROW_HEIGHT = 20;
const TITLE_HEIGHT = 36;
const CAPTION_HEIGHT = 34;
const COLOURS: Readonly<Record<SystemUnderTestCategory, string>> = {
  baseline: '#8a9099',
  field: '#4c78a8',
  ours: '#d9662c',
};

type Charted = Pick<SystemUnderTest, 'id' | 'label' | 'group'>;

export function escapeXml(text: string): string {
  const names: Record<string, string> = { '&': '&amp;', '<': '&lt;', '>': '&gt;', '"': '&quot;' };
  return text.replaceAll(/[&<>"]/g, (character) => names[character] as string);
}

const text = (x: number, y: number, content: string, extra = ''): string =>
  `<text x="${x}" y="${y}"${extra}>${escapeXml(content)}</text>`;

function panel(
  samples: readonly BenchSample[],
  systems: readonly Charted[],
  key: BenchMetricKey,
  top: number,
): string {
  const { label, unit, digits, better } = BENCH_METRICS[key];
  const values = systems.map(({ id }) => computeMedians(samples, id)[key]);
  const largest = Math.max(...values.map((value) => value ?? 0), Number.MIN_VALUE);
  const title = `${label}, ${unit} (${better === 'more' ? 'higher' : 'lower'} is better)`;
  const parts = [text(0, top + 22, title, ' font-weight="bold"')];
  systems.forEach(({ label: name, group }, index) => {
    const y = top + TITLE_HEIGHT + index * ROW_HEIGHT;
    const value = values[index] ?? null;
    parts.push(text(LABEL_WIDTH - 8, y + 12, name, ' text-anchor="end"'));
    if (value === null) {
      parts.push(text(LABEL_WIDTH + 4, y + 12, 'not measured', ' fill="#8a9099"'));
      return;
    }
    const width = Math.max(1, (value / largest) * BAR_SPACE);
    const size = `width="${width.toFixed(1)}" height="${ROW_HEIGHT - 5}"`;
    parts.push(`<rect x="${LABEL_WIDTH}" y="${y}" ${size} fill="${COLOURS[group]}"/>`);
    parts.push(text(LABEL_WIDTH + width + 6, y + 12, value.toFixed(digits)));
  });
  return parts.join('\n');
}

/** Returns the charts as an SVG document, with `caption` printed below them. */
export function drawChart(
  samples: readonly BenchSample[],
  systems: readonly Charted[],
  caption: string,
  metrics = CHARTED,
): string {
  const measured = systems.filter(({ id }) => samples.some(({ system }) => system === id));
  const panelHeight = TITLE_HEIGHT + measured.length * ROW_HEIGHT + 14;
  const keys = metrics.filter((key) => samples.some(({ values }) => values[key] !== null));
  const height = keys.length * panelHeight + CAPTION_HEIGHT;
  const panels = keys.map((key, index) => panel(samples, measured, key, index * panelHeight));
  const font = 'font-family="system-ui, sans-serif" font-size="12" fill="#24292f"';
  const box = `viewBox="-12 0 ${WIDTH + 24} ${height}" width="${WIDTH + 24}" height="${height}"`;
  return [
    `<svg xmlns="http://www.w3.org/2000/svg" ${box} ${font}>`,
    `<rect x="-12" width="${WIDTH + 24}" height="${height}" fill="#ffffff"/>`,
    ...panels,
    text(0, height - 12, caption, ' fill="#57606a" font-size="11"'),
    '</svg>\n',
  ].join('\n');
}

/** Returns the short chart for the project's README, which compares encrypted overlays only. */
export function drawSummaryChart(
  samples: readonly BenchSample[],
  systems: readonly Charted[],
  caption: string,
): string {
  const shown = systems.filter(
    ({ id, group }) => group === 'field' || SUMMARISED_VARIANTS.includes(id),
  );
  return drawChart(samples, shown, caption, SUMMARISED);
}
