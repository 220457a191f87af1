/** Tests the rule listing of `weave allow`. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { RouterStatusReport } from '../../../api/report.js';
import { preserveEmptyJsonArrays } from '../../../core/exact-json.js';
import { fixture } from './fixture.js';

test('weave allow lists hosts whose version cannot enforce access rules, instead of printing "no rules"', async (t) => {
  const { control, weave } = await fixture(t);
  assert.match((await weave(['allow'])).stdout, /^There are no rules/);
  const Rules = { Rules: [], Unenforced: ['host1 (needs an update)'], Refused: [] };
  const WeaveNet = preserveEmptyJsonArrays({ Warnings: [], Connections: [], Rules });
  control.reporter.base = { ...control.reporter.base, WeaveNet } as unknown as RouterStatusReport;
  assert.equal((await weave(['allow'])).stdout, 'Not enforced on: host1 (needs an update)\n');
});
