/**
 * Checks which edits void a saved result of the release check, in a small clone.
 *
 * @tools git
 */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { cpSync, mkdirSync, mkdtempSync, rmSync, utimesSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { type TestContext, test } from 'node:test';
import type { Attempt } from '../../runner/attempts.ts';
import { Checkout } from '../../runner/inputs.ts';
import { SavedResults } from '../../runner/saved-results.ts';

const FILES = {
  'package.json': '{"files": ["bench/demo.ts"]}',
  'package-lock.json': '{}',
  'docs/guide.md': '',
  'docs/other.md': '',
  'deploy/weave.service': '',
  'lib/text.ts': "// See docs/other.md and lib/types.ts.\nimport type {} from './types.ts';",
  'lib/types.ts': '',
  'router/start.ts': '',
  'test/data/vector.json': '',
  'test/support/lab.ts': "import 'node:child_process'; new URL('probe.ts', import.meta.url);",
  'test/support/probe.ts': '',
  'test/pure.test.ts': "import '../lib/text.ts';",
  'test/routers.test.ts': "import './support/lab.ts';",
  'test/manual.test.ts': "import './support/lab.ts';",
  'test/index.test.ts': '',
};
const READS = {
  pure: ['test/data/vector.json'],
  routers: [],
  manual: ['docs/guide.md'],
  index: ['docs/*'],
};
const NAMES = Object.keys(READS);

function attempt(files: string[], result: Partial<Attempt> = {}): Attempt {
  return {
    job: { name: files.join(), files, stage: 'ci', kind: 'hosts', checksSafety: false },
    ...{ startedAtMs: 0, seconds: 1, cpuSeconds: 1, passed: 1, output: '' },
    ...{ failed: [], errors: [], skipped: [], evidence: [], reads: [] },
    ...{ isRetry: false, hasCrashed: false, hasViolation: false, hasFailedAssertion: false },
    ...result,
  };
}

function createClone(t: TestContext) {
  const folder = mkdtempSync(join(tmpdir(), 'weave-results-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const root = join(folder, 'clone');
  const write = (path: string, text: string): void => {
    mkdirSync(dirname(join(root, path)), { recursive: true });
    writeFileSync(join(root, path), text);
  };
  for (const [path, text] of Object.entries(FILES)) write(path, text);
  execFileSync('git', ['init', '--quiet', root]);
  const open = (tools = 'nft 1.0', clone = root) =>
    new SavedResults(join(folder, 'results'), new Checkout(clone), () => tools);
  const saveAll = (): void => {
    for (const [name, reads] of Object.entries(READS)) open().save([attempt([name], { reads })]);
  };
  const listVoid = (saved = open()): string[] => {
    const valid = saved.load(NAMES).flatMap(({ job }) => job.files);
    return NAMES.filter((name) => !valid.includes(name));
  };
  return { root, write, open, saveAll, listVoid };
}

test('an edit voids only the results that depend on it, and undoing it restores them', (t) => {
  const { root, write, saveAll, listVoid } = createClone(t);
  saveAll();
  for (const [path, expected] of Object.entries({
    'docs/guide.md': ['manual'],
    'docs/other.md': [],
    'docs/new.md': ['index'],
    'router/start.ts': ['routers', 'manual'],
    'bench/demo.ts': ['routers', 'manual'],
    'bench/other.ts': [],
    'router/new.ts': ['routers', 'manual'],
    'deploy/weave.service': ['routers', 'manual'],
    'lib/text.ts': ['pure', 'routers', 'manual'],
    'lib/types.ts': ['routers', 'manual'],
    'test/data/vector.json': ['pure', 'routers', 'manual'],
    'test/support/probe.ts': ['routers', 'manual'],
    'test/routers.test.ts': ['routers'],
    'test/new.test.ts': [],
    'package-lock.json': NAMES,
  })) {
    const original = Reflect.get(FILES, path);
    write(path, `${original}\n`);
    assert.deepEqual(listVoid(), expected, path);
    if (original === undefined) rmSync(join(root, path));
    else write(path, original);
    assert.deepEqual(listVoid(), [], path);
  }
});

test('the results are valid in another clone, but not with other tools', (t) => {
  const { root, open, saveAll, listVoid } = createClone(t);
  saveAll();
  cpSync(root, `${root}2`, { recursive: true });
  assert.deepEqual(listVoid(open('nft 1.0', `${root}2`)), []);
  assert.deepEqual(listVoid(open('nft 1.1')), NAMES);
});

test('a failure is kept, also beside a pass, and a file that lacked a tool runs again', (t) => {
  const { open } = createClone(t);
  const failure = attempt(['pure', 'index'], { failed: ['title'] });
  const others = [attempt(['pure']), attempt(['routers'], { skipped: ['needs luck'] })];
  for (const result of [failure, ...others]) open().save([result]);
  assert.deepEqual(open().load(NAMES), [failure]);
});

test('a result is not saved if one of its inputs changed while it ran', (t) => {
  const { root, open, listVoid } = createClone(t);
  const saved = open();
  utimesSync(join(root, 'router/start.ts'), 1, 1);
  saved.save([attempt(['pure'])]);
  assert.throws(() => saved.save([attempt(['routers'])]), /router\/start\.ts changed during/);
  assert.deepEqual(listVoid(), ['routers', 'manual', 'index']);
});

test("a test process's reads are traced, however it imports the functions", (t) => {
  const { root } = createClone(t);
  const program = `import fs, { readFileSync } from 'node:fs';
    import { readdir } from 'node:fs/promises';
    import { traceReads } from '${new URL('../../runner/trace-reads.ts', import.meta.url)}';
    traceReads(process.cwd(), console.log);
    readFileSync('docs/guide.md'); readFileSync(new URL('docs/guide.md', import.meta.url));
    fs.existsSync('missing.md'); fs.existsSync('dist/version'); fs.existsSync('/etc/hosts');
    await readdir('.'); await readdir('lib', { recursive: true });`;
  const argv = ['--input-type=module', '--eval', program];
  const output = execFileSync(process.execPath, argv, { cwd: root, encoding: 'utf8' });
  assert.equal(output, 'docs/guide.md\nmissing.md\n./*\nlib/**\n');
});

test('a glob counts as a read of only the directories that it can match', (t) => {
  const { root } = createClone(t);
  const program = `import { globSync } from 'node:fs';
    import { traceReads } from '${new URL('../../runner/trace-reads.ts', import.meta.url)}';
    traceReads(process.cwd(), (read) => read.endsWith('**') && console.log(read));
    globSync(['dist/{a,b}.js', 'router/start.ts']); globSync('*/a/*.md', { cwd: 'docs' });`;
  const argv = ['--input-type=module', '--eval', program];
  const output = execFileSync(process.execPath, argv, { cwd: root, encoding: 'utf8' });
  assert.equal(output, 'router/**\ndocs/**\n');
});
