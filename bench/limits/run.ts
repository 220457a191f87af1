/**
 * Runs the test files of time-limits.ts one at a time, and compares the durations that they report
 * with the limits. TEXT selects the files by their path, or by the name of a limit.
 *
 *   npm run bench -- limits [TEXT]
 */
import { spawnSync } from 'node:child_process';
import { mkdtempDisposableSync, readFileSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { parseProgramOptions } from '../../lib/core/io/developer-tools.ts';
import { DURATIONS_VARIABLE, type Duration } from '../../test/support/durations.ts';
import { projectRoot } from '../../test/support/vectors.ts';
import { alignColumns, formatValue } from '../report/table.ts';
import { TIME_LIMITS } from './time-limits.ts';
import { judgeDurations, type LimitResult } from './verdict.ts';

function selectFiles(text: string): string[] {
  const matches = Object.entries(TIME_LIMITS).flatMap(([name, { files }]) =>
    files.filter((file) => name.includes(text) || file.includes(text)),
  );
  return [...new Set(matches)];
}

/** Runs one file as `npm test` does, which also installs the tools that it needs. */
function measureFile(file: string): { file: string; hasPassed: boolean; durations: Duration[] } {
  using temporary = mkdtempDisposableSync(join(tmpdir(), 'weave-limits-'));
  const directory = temporary.path;
  const path = join(directory, 'durations.jsonl');
  writeFileSync(path, '');
  const [group = ''] = file.split('/');
  const args = ['scripts/bootstrap.mjs', 'test', group, '--only', `test/${file}.test.ts`];
  const env = { ...process.env, [DURATIONS_VARIABLE]: path };
  // Use the same Node.js as `npm test`, because another version would rebuild the project.
  const { status } = spawnSync('node', args, {
    cwd: projectRoot,
    env,
    stdio: 'inherit',
  });
  const lines = readFileSync(path, 'utf8').split('\n').slice(0, -1);
  return { file, hasPassed: status === 0, durations: lines.map((line) => JSON.parse(line)) };
}

function formatResults(results: readonly LimitResult[]): string {
  const rows = results.map(({ name, file, samples, worstMs, limitMs, verdict }) => [
    `${name} (${file})`,
    `${samples}`,
    formatValue(worstMs, 0),
    `${limitMs}`,
    verdict,
  ]);
  return alignColumns([['duration', 'samples', 'worst, ms', 'limit, ms', 'verdict'], ...rows]);
}

const [text = ''] = parseProgramOptions({ allowPositionals: true }).positionals;
const files = selectFiles(text);
if (files.length === 0) {
  const names = Object.keys(TIME_LIMITS).join(', ');
  console.error(`no limit or test file matches "${text}"; the limits are ${names}`);
  process.exit(2);
}
const runs = files.map(measureFile);
const results = runs.flatMap(({ file, durations }) => judgeDurations(file, durations));
const failures = [
  ...results
    .filter(({ verdict }) => verdict !== 'OK')
    .map(({ verdict, name, file, promise }) => `${verdict} ${name} (${file}): ${promise}`),
  ...runs.filter(({ hasPassed }) => !hasPassed).map(({ file }) => `FAILED ${file}`),
];
console.log(['', formatResults(results), ...failures].join('\n'));
process.exitCode = failures.length === 0 ? 0 : 1;
