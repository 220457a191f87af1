/**
 * Runs the demo, and writes its output and timing to docs/demo.svg as an animation for the README.
 * Run it from the root of the clone.
 */
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { writeFileSync } from 'node:fs';
import { createInterface } from 'node:readline';

const COLUMNS = 100;
/** The size of one character, in pixels. */
const CELL = { width: 8.5, height: 20 };

const demo = spawn('npm', ['start', '--silent', '--', '--demo'], {
  stdio: ['ignore', 'pipe', 'inherit'],
});
const startMs = performance.now();
const rows = [{ text: '$ npm start -- --demo', atMs: 0 }];
createInterface(demo.stdout).on('line', (line) => {
  const atMs = Math.round(performance.now() - startMs);
  for (const text of line.match(new RegExp(`.{1,${COLUMNS}}`, 'g')) ?? [''])
    rows.push({ text, atMs });
});
const [code] = await once(demo, 'close');
if (code !== 0) throw new Error(`the demo exited with ${code}`);

const escapeXml = (text: string): string => text.replaceAll('&', '&amp;').replaceAll('<', '&lt;');
const texts = rows.map(({ text, atMs }, index) => {
  const fill = /^(\$|host\d#) /.test(text) ? '#7ee787' : '#e6edf3';
  const position = `x="${2 * CELL.width}" y="${(index + 1.5) * CELL.height}"`;
  return `<text ${position} fill="${fill}" style="animation: hide ${atMs}ms">${escapeXml(text)}</text>`;
});
const size = `width="${(COLUMNS + 4) * CELL.width}" height="${(rows.length + 1.5) * CELL.height}"`;
writeFileSync(
  'docs/demo.svg',
  `<svg xmlns="http://www.w3.org/2000/svg" ${size}>
<title>A recording of npm start -- --demo</title>
<style>text { font: 14px monospace; white-space: pre }
@keyframes hide { from, to { opacity: 0 } }</style>
<rect ${size} rx="6" fill="#0d1117"/>
${texts.join('\n')}
</svg>
`,
);
