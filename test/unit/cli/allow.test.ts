/** Tests the rule listing of `weave allow`. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { preserveEmptyJsonArrays } from '../../../lib/core/report-json.ts';
import type { ServedReport } from '../../support/served-report.ts';
import { fixture } from './fixture.ts';

test('weave allow lists hosts whose version cannot enforce access rules, instead of printing "no rules"', async (t) => {
  const { control, weave } = await fixture(t);
  assert.match((await weave(['allow'])).stdout, /^There are no rules/);
  const rules = { rules: [], unenforced: ['host1 (needs an update)'], refused: [] };
  const WeaveNet = preserveEmptyJsonArrays({ connections: [], rules });
  control.reporter.base = { ...control.reporter.base, WeaveNet } as unknown as ServedReport;
  assert.equal((await weave(['allow'])).stdout, 'Not enforced on: host1 (needs an update)\n');
});

test('weave allow --file reads stdin, and rejects empty input', async (t) => {
  const { control, host, weave } = await fixture(t);
  // `echo "$UNSET"` prints a line break.
  for (const stdin of ['', '\n']) {
    host.files = { stdin };
    const empty = await weave(['allow', '--yes', '--file', '-']);
    assert.deepEqual([empty.code, control.calls], [2, []]);
  }
  host.files = { stdin: 'web db:5432\n' };
  const { stdout } = await weave(['allow', '--file', '-']);
  assert.equal(stdout, '+ web db:5432\nThe rules now match the file (1 rule).\n');
  assert.deepEqual(control.calls, ['preview web db:5432', 'apply web db:5432']);
});

test('weave allow refuses options that do not belong together', async (t) => {
  const { control, host, weave } = await fixture(t);
  host.files = { a: 'web db' };
  const lines = ['--check web db', '--file a web db', '--file a --remove', '--export --file a'];
  for (const line of [...lines, '--file a --file a']) {
    assert.equal((await weave(['allow', ...line.split(' ')])).code, 1, line);
  }
  assert.deepEqual(control.calls, []);
});
