/**
 * Checks which changes to a small project void a recorded result.
 *
 * @tools git
 */
import assert from 'node:assert/strict';
import { appendFileSync, mkdirSync, mkdtempSync, rmSync, utimesSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { VerificationRecord } from '../../runner/record.js';
import type { FileResult } from '../../runner/test-file.js';
import { requireTool } from '../../support/requirements.js';
import { runSync } from '../../support/shell.js';

const MODULES = {
  'core/text': '',
  'router/main': '',
  'test/agent': `import './agent-helper.js';`,
  'test/agent-helper': '',
  'test/pure.test': `import {\n  a,\n} from '../core/text.js';`,
  'test/spawns.test': `import { fork } from 'node:child_process';\nfork('./agent.js');`,
  'test/guide.test': `import { readFileSync } from 'node:fs';`,
  'test/links.test': `import { readdirSync } from 'node:fs';`,
};
const READS: Record<string, string[]> = {
  pure: [],
  spawns: [],
  guide: ['docs/guide.md'],
  links: ['docs', 'docs/guide.md', 'docs/other.md'],
};
const PASSED: FileResult = {
  ...{ seconds: 1, cpuSeconds: 1, passed: 1 },
  ...{ failed: [], errors: [], skipped: [], retried: [], reads: [], evidence: [], output: '' },
};

function createProject(t: TestContext) {
  const root = mkdtempSync(join(tmpdir(), 'weave-record-'));
  t.after(() => rmSync(root, { recursive: true }));
  const change = (file: string, text = '\n'): void => {
    mkdirSync(dirname(join(root, file)), { recursive: true });
    appendFileSync(join(root, file), text);
  };
  for (const [name, code] of Object.entries(MODULES)) {
    change(`${name}.ts`, code);
    change(`dist/${name}.js`, code);
  }
  for (const file of ['dist/version', 'package-lock.json', 'docs/guide.md', 'docs/other.md']) {
    change(file);
  }
  change('.gitignore', 'dist/');
  runSync(['git', 'init', '--quiet', root]);
  runSync(['git', '-C', root, 'add', '.']);
  return { root, change };
}

test('a change voids the results of exactly the tests that can depend on it', (t) => {
  if (!requireTool(t, 'git')) return;
  const { root, change } = createProject(t);
  const voidedBy = (file: string): string => {
    const before = new VerificationRecord(root);
    for (const [name, reads] of Object.entries(READS)) before.save(name, { ...PASSED, reads });
    change(file);
    if (!file.endsWith('.out')) runSync(['git', '-C', root, 'add', '.']);
    const after = new VerificationRecord(root);
    return Object.keys(READS)
      .filter((name) => after.find(name) === null)
      .join(' ');
  };
  const expected = {
    'README.md': '',
    'dist/version': '',
    'docs/guide.md': 'guide links',
    'docs/other.md': 'links',
    'docs/new.md': 'links',
    'test/pure.test.ts': 'pure',
    'test/agent-helper.ts': 'spawns',
    'test/golden/transcript.txt': 'spawns guide links',
    'router/main.ts': 'spawns guide links',
    'core/text.ts': 'pure spawns guide links',
    'package-lock.json': 'pure spawns guide links',
    'untracked.out': '',
  };
  const actual = Object.keys(expected).map((file) => [file, voidedBy(file)]);
  assert.deepEqual(Object.fromEntries(actual), expected);
});

test('a failure stays on the record until something that the test depends on changes', (t) => {
  if (!requireTool(t, 'git')) return;
  const { root, change } = createProject(t);
  new VerificationRecord(root).save('pure', { ...PASSED, failed: ['a'] });
  change('router/main.ts');
  assert.deepEqual(new VerificationRecord(root).find('pure')?.failed, ['a']);
  change('core/text.ts');
  assert.equal(new VerificationRecord(root).find('pure'), null);
});

test('a result is not recorded if a dependency changed while the test ran', (t) => {
  if (!requireTool(t, 'git')) return;
  const { root } = createProject(t);
  const record = new VerificationRecord(root);
  utimesSync(join(root, 'core/text.ts'), 1, 1);
  assert.equal(record.save('pure', PASSED), 'core/text.ts');
  assert.equal(new VerificationRecord(root).find('pure'), null);
});
