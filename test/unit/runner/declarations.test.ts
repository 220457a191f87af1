/** Checks how the headers of test files select suites and tools. */
import assert from 'node:assert/strict';
import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { isDeclared, parseDeclarations } from '../../runner/declarations.js';
import { EXPECTED_SKIPS, FLAKY_TESTS } from '../../runner/exceptions.js';
import { declaredTools, planJobs, selectFiles, splitIntoStages } from '../../runner/plan.js';
import { GROUPS, parseRunOptions } from '../../runner/run-options.js';
import { TOOLS } from '../../runner/tools.js';
import { requireAegis, requireTool } from '../../support/requirements.js';
import { projectRoot } from '../../support/vectors.js';

const header = (...lines: string[]): string =>
  `/**\n${lines.map((line) => ` * ${line}\n`).join('')} */\n`;
const filesOf = (...args: string[]): string[] => selectFiles(parseRunOptions(args));

test('a unit test file belongs to the short suite unless its header says otherwise', () => {
  const suiteOf = (name: string, line: string) => parseDeclarations(name, header(line)).suite;
  assert.equal(suiteOf('unit/a', 'Text.'), 'short');
  assert.equal(suiteOf('unit/a', '@suite ci'), 'ci');
  assert.equal(suiteOf('e2e/a', 'Text.'), 'ci');
  assert.equal(suiteOf('e2e/a', '@suite short'), 'short');
  assert.equal(suiteOf('boot/a', 'Text.'), 'release');
});

test("the test runner reads required tools from a file's header and rejects misspelt declarations", () => {
  const source = header('@tools dig socat', '@tools zsh') + header('@tools fish');
  assert.deepEqual(parseDeclarations('unit/a', source).tools, ['dig', 'socat', 'zsh']);
  assert.throws(() => parseDeclarations('unit/a', header('@tools dog')), /unknown tool "dog"/);
  assert.throws(() => parseDeclarations('unit/a', header('@suite shrt')), /unknown suite "shrt"/);
});

test('npm run verify runs every test file exactly once, and CI includes the short suite', () => {
  const all = readdirSync(join(projectRoot, 'test'), { recursive: true, encoding: 'utf8' })
    .filter((file) => file.endsWith('.test.ts'))
    .map((file) => file.slice(0, -'.test.ts'.length));
  for (const share of [true, false]) {
    const jobs = splitIntoStages(filesOf('--verify')).flatMap((stage) =>
      planJobs(stage, { share }),
    );
    assert.deepEqual(jobs.flatMap((job) => job.files).sort(), all.sort());
  }
  const inCi = filesOf('--ci');
  assert.ok(filesOf().every((name) => inCi.includes(name)));
});

test('every flaky test and every expected skip still exists', () => {
  const sources = readdirSync(join(projectRoot, 'test'), { recursive: true, encoding: 'utf8' })
    .filter((file) => file.endsWith('.ts') && file !== 'runner/exceptions.ts')
    .map((file) => readFileSync(join(projectRoot, 'test', file), 'utf8'));
  const listed = [...FLAKY_TESTS.keys(), ...EXPECTED_SKIPS];
  const stale = listed.filter((text) => !sources.some((source) => source.includes(text)));
  assert.deepEqual(stale, []);
});

test('every test file has a valid header, and every tool that the runner knows is required by some test', () => {
  assert.deepEqual(declaredTools(filesOf(...GROUPS)), Object.keys(TOOLS).sort());
});

test('running a subset of the tests requires only the tools that those test files declare', () => {
  assert.deepEqual(declaredTools(filesOf('unit', '--only', 'gob')), []);
  assert.deepEqual(declaredTools(filesOf('unit', '--only', 'completion')), ['fish', 'zsh']);
});

test('a test that requires an undeclared tool fails instead of being skipped', () => {
  const t = { skip: () => assert.fail('skipped') };
  assert.throws(() => requireTool(t, 'dig'), /uses dig without declaring it/);
  assert.throws(() => requireAegis(t), /uses aegis without declaring it/);
  assert.equal(isDeclared(['rpm'], 'rpmbuild'), true);
  assert.equal(isDeclared(['rpm'], 'dig'), false);
});
