/**
 * Runs small test files through the runner, to check that no kind of failure looks like a pass.
 *
 * @suite ci
 */
import assert from 'node:assert/strict';
import {
  existsSync,
  mkdtempSync,
  readFileSync,
  readlinkSync,
  rmSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { sharedProcessSource } from '../../runner/shared-process.ts';
import type { FileResult } from '../../runner/test-file.ts';
import { requireRoot } from '../../support/requirements.ts';
import { SAFETY_VIOLATION } from '../../support/safety.ts';
import { run, runOk } from '../../support/shell.ts';

const folder = mkdtempSync(join(tmpdir(), 'weave-runner-'));
after(() => rmSync(folder, { recursive: true }));
/** Starts Node as a user would, outside any test run. */
const NODE = ['env', '-u', 'NODE_TEST_CONTEXT', '-u', 'WEAVE_TEST_ISOLATED', process.execPath];
const moduleUrl = (path: string): string => new URL(path, import.meta.url).href;

let fileCount = 0;
function writeTestFile(source: string): string {
  fileCount += 1;
  const path = join(folder, `${fileCount}.test.mjs`);
  writeFileSync(path, `import { test } from 'node:test';\n${source}`);
  return path;
}

async function resultOf(source: string): Promise<FileResult> {
  const script = join(folder, 'runner.mjs');
  writeFileSync(
    script,
    `import * as runner from '${moduleUrl('../../runner/test-file.ts')}';
    runner.prepareTestProcesses();
    console.log(JSON.stringify(await runner.runTestFile(process.argv[2])));`,
  );
  return JSON.parse(await runOk([...NODE, script, writeTestFile(source)])) as FileResult;
}

test('a result counts passed, failed and skipped tests, but not the parent of a failed test', async () => {
  const { passed, failed, skipped, output } = await resultOf(`test('a', () => {});
    test('b', (t) => t.skip('needs luck'));
    test.todo('e');
    test('c', (t) => t.test('d', () => { throw new Error('the cause'); }));`);
  assert.deepEqual([passed, failed, skipped], [1, ['d'], ['needs luck', 'no reason given']]);
  assert.match(output, /the cause/);
});

test('a result distinguishes a failed assertion, even a wrapped one, from other errors', async () => {
  const failWith = (cause: string) =>
    resultOf(`import assert from 'node:assert';
    test('a', (t) => t.test('b', () => { throw new Error('c', { cause: ${cause} }); }));`);
  assert.equal((await failWith('new assert.AssertionError({})')).hasFailedAssertion, true);
  assert.equal((await failWith('new Error()')).hasFailedAssertion, false);
});

test('a result shows an uncaught error, and a leak that only one poll of a wait saw', async () => {
  const { hasCrashed, hasViolation } = await resultOf(`
    import { waitFor } from '${moduleUrl('../../support/wait.ts')}';
    let polls = 0;
    test('a', () => waitFor('b', 1000, () => polls++ > 0 || Promise.reject(Error('${SAFETY_VIOLATION}'))));
    test('c', () => new Promise(() => setTimeout(() => null.d)));`);
  assert.deepEqual([hasCrashed, hasViolation], [true, true]);
});

for (const [what, source] of Object.entries({
  'has no tests': '',
  'exits between tests': `await test('a', () => {}); setTimeout(() => process.exit(0), 200);`,
  'reports a crashed router': `import { reportCrash } from '${moduleUrl('../../support/lab/crashes.ts')}';
    test('a', () => reportCrash('SIGSEGV'));`,
  'is killed': `test('a', () => {}); setTimeout(() => process.kill(process.pid, 9), 200);`,
  'throws after its last test': `test('a', () => void setTimeout(() => { throw 1; }, 200));`,
})) {
  test(`a file that ${what} fails`, async () => {
    assert.notDeepEqual((await resultOf(source)).failed, []);
  });
}

test('files that share a process have separate hooks, and fail if they leave it changed', async () => {
  const files = [
    `test.beforeEach(() => { globalThis.count = (globalThis.count ?? 0) + 1; }); test('a', () => {});`,
    `test('b', () => { process.env.LEAKED = '1'; });`,
    `throw new Error('cannot be loaded');`,
    `test('c', () => { if (globalThis.count !== 1) throw new Error('the hook leaked'); });`,
  ].map(writeTestFile);
  const { passed, failed } = await resultOf(sharedProcessSource(files));
  assert.deepEqual([passed, failed], [3, [files[1], files[2]]]);
});

test('each file gets its own share of the CPUs', async (t) => {
  if (!existsSync('/proc/self/autogroup')) return t.skip('this kernel has no scheduler autogroups');
  const { output } = await resultOf(`import { readFileSync } from 'node:fs';
    test('a', (t) => t.diagnostic(readFileSync('/proc/self/autogroup', 'utf8')));`);
  const groupIn = (text: string) => /autogroup-\d+/.exec(text)?.[0];
  assert.ok(groupIn(output));
  assert.notEqual(groupIn(output), groupIn(readFileSync('/proc/self/autogroup', 'utf8')));
});

test('plain node --test runs a file that needs privileges in its own namespaces', async (t) => {
  if (!requireRoot(t)) return;
  const file = writeTestFile(`import { readlinkSync } from 'node:fs';
    import '${moduleUrl('../../support/requirements.ts')}';
    test('a', (t) => t.diagnostic(readlinkSync('/proc/self/ns/net')));`);
  const { code, stdout } = await run([...NODE, '--test', file]);
  assert.equal(code, 0, stdout);
  assert.match(stdout, /net:\[\d+\]/);
  assert.ok(!stdout.includes(readlinkSync('/proc/self/ns/net')));
});
