/** Tests that `npm test` passes its options on to the test files. */
import assert from 'node:assert/strict';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { runTestFile } from '../../runner/test-file.js';
import { THOROUGH_VARIABLE } from '../../support/thoroughness.js';

test('test files see environment variables that the runner sets after startup', async (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'weave-runner-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const before = process.env[THOROUGH_VARIABLE];
  process.env[THOROUGH_VARIABLE] = 'yes';
  t.after(() => {
    if (before === undefined) delete process.env[THOROUGH_VARIABLE];
    else process.env[THOROUGH_VARIABLE] = before;
  });
  const file = join(folder, 'some.test.mjs');
  const body = `if (process.env.${THOROUGH_VARIABLE} !== 'yes') throw new Error('not told')`;
  writeFileSync(file, `import { test } from 'node:test';\ntest('told', () => { ${body}; });\n`);
  const { failed, passed, output } = await runTestFile(file);
  assert.deepEqual([passed, failed], [1, []], output);
});
