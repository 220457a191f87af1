/**
 * Checks test/features.json, which records the implementation status of each Weave Net 2 feature,
 * against the reference feature list and the README.
 */
import assert from 'node:assert/strict';
import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { projectRoot } from '../support/vectors.js';

interface Row {
  readonly id: string;
  readonly feature: string;
  readonly state: string;
  /**
   * Path of the test that covers the feature, or of a file that shows how much of it is supported.
   */
  readonly where: string;
  readonly note?: string;
}

const STATES = ['done', 'partly', 'dropped'];

function readJson<T>(path: string): T {
  return JSON.parse(readFileSync(join(projectRoot, path), 'utf8')) as T;
}

const rows = readJson<Row[]>('test/features.json');

const { features } = readJson<{ features: { id: string; area: string; feature: string }[] }>(
  'docs/reference/features.json',
);
const areas = new Map<string, string[]>();
for (const { id, area } of features) areas.set(area, [...(areas.get(area) ?? []), id]);

test('features.json has exactly one row for each Weave Net 2 feature', () => {
  assert.equal(new Set(rows.map(({ id }) => id)).size, rows.length);
  assert.deepEqual(
    rows.map(({ id, feature }) => [id, feature]),
    features.map(({ id, feature }) => [id, feature]),
  );
});

test('features.json cites a test for each completed feature and gives a reason for each incomplete feature', () => {
  for (const { id, state, where, note = '' } of rows) {
    assert.ok(STATES.includes(state), `${id}: ${state}`);
    if (state === 'done') assert.match(where, /^test\/.+\.test\.ts$/, id);
    else assert.ok(note.length > 10, `${id} is ${state} without a reason`);
    assert.ok(existsSync(join(projectRoot, where)), `${id} ${where}`);
  }
});

test('the feature counts in test/README.md match features.json', () => {
  const readme = readFileSync(join(projectRoot, 'test/README.md'), 'utf8');
  const expected = (title: string, some: readonly Row[]): string => {
    const counts = STATES.map((state) => some.filter((row) => row.state === state).length);
    return `| ${title} | ${counts.join(' | ')} |`;
  };
  const lines = [...areas].map(([area, ids]) =>
    expected(
      area,
      rows.filter(({ id }) => ids.includes(id)),
    ),
  );
  const table = [...lines, expected('**all**', rows)].join('\n');
  assert.ok(readme.includes(`\n${table}\n`), `expected:\n${table}`);
});
