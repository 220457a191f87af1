/** Checks how the headers of test files select suites and tools. */
import assert from 'node:assert/strict';
import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { EXPECTED_SKIPS } from '../../runner/attempts.ts';
import { isDeclared, parseDeclarations } from '../../runner/declarations.ts';
import { trialsOf } from '../../runner/explore.ts';
import { declaredTools, needsBundles, planJobs, selectFiles } from '../../runner/plan.ts';
import { parseRunOptions } from '../../runner/run-options.ts';
import { TOOLS } from '../../runner/tools.ts';
import { requireAegis, requireTool } from '../../support/requirements.ts';
import { projectRoot } from '../../support/vectors.ts';

const header = (...lines: string[]): string =>
  `/**\n${lines.map((line) => ` * ${line}\n`).join('')} */\n`;
const filesOf = (...args: string[]): string[] => selectFiles(parseRunOptions(args));

test('a unit test file belongs to the short suite unless its header says otherwise', () => {
  const suiteOf = (name: string, line: string) => parseDeclarations(name, header(line)).suite;
  assert.equal(suiteOf('unit/a', 'Text.'), 'short');
  assert.equal(suiteOf('unit/a', '@suite ci'), 'ci');
  assert.equal(suiteOf('sim/a', 'Text.'), 'ci');
  assert.equal(suiteOf('e2e/a', '@suite short'), 'short');
  assert.equal(suiteOf('boot/a', 'Text.'), 'release');
});

test("the test runner reads required tools from a file's header and rejects misspelt declarations", () => {
  const source = header('@tools dig socat', '@tools zsh') + header('@tools fish');
  assert.deepEqual(parseDeclarations('unit/a', source).tools, ['dig', 'socat', 'zsh']);
  assert.throws(() => parseDeclarations('unit/a', header('@tools dog')), /unknown tool "dog"/);
  assert.throws(() => parseDeclarations('unit/a', header('@suite shrt')), /unknown suite "shrt"/);
});

const SOURCES = readdirSync(join(projectRoot, 'test'), {
  recursive: true,
  encoding: 'utf8',
}).filter((file) => file.endsWith('.ts'));
const readSource = (file: string): string => readFileSync(join(projectRoot, 'test', file), 'utf8');

test('every test file is either run once by npm run verify, or in the rotation of npm run explore', () => {
  const scenarios = readdirSync(join(projectRoot, 'test/chaos/scenarios'));
  const all = SOURCES.flatMap((file) => /^(.*)\.test\.ts$/.exec(file)?.[1] ?? []).flatMap((name) =>
    name === 'chaos/saved-scenarios'
      ? scenarios.map((scenario) => `${name}:${scenario.replace('.json', '')}`)
      : name,
  );
  const verified = planJobs(filesOf('--verify')).flatMap((job) => job.files);
  const explored = filesOf('--explore').filter(
    (name) => !verified.includes(name) && trialsOf(name).length > 0,
  );
  assert.deepEqual([...verified, ...explored].sort(), all.sort());
  const inCi = filesOf('--ci');
  assert.ok(filesOf().every((name) => inCi.includes(name)));
});

test('a stage that runs on its own builds the bundles, instead of testing older ones', () => {
  const files = filesOf('--explore', 'interop', 'cluster', 'boot', 'arm64', 'chaos');
  assert.deepEqual(
    files.filter((name) => !needsBundles([name])),
    [],
  );
});

test('CI runs the end-to-end files that the security guide cites, and npm run verify the others', () => {
  const guide = readFileSync(join(projectRoot, 'spec/security-details.md'), 'utf8');
  const cited = filesOf('--explore').filter((name) => guide.includes(`test/${name}.test.ts`));
  assert.ok(cited.length > 0);
  const [inCi, inVerify] = [filesOf('--ci'), filesOf('--verify')];
  assert.deepEqual(
    cited.filter((name) => !(name.startsWith('e2e/') ? inCi : inVerify).includes(name)),
    [],
  );
});

test('properties import fast-check only through the module that fixes its seed', () => {
  const importers = SOURCES.filter((file) =>
    /^import (?!type).* from 'fast-check'/m.test(readSource(file)),
  );
  assert.deepEqual(importers, ['support/fast-check.ts']);
});

test('every property is awaited, because it could not fail its test otherwise', () => {
  const unawaited = /(?<!await|=>|\s)\s*\bfc\.assert\(/;
  assert.deepEqual(
    SOURCES.filter((file) => unawaited.test(readSource(file))),
    [],
  );
});

test('every expected skip still exists', () => {
  const sources = SOURCES.filter((file) => file !== 'runner/attempts.ts').map(readSource);
  const stale = EXPECTED_SKIPS.filter((text) => !sources.some((source) => source.includes(text)));
  assert.deepEqual(stale, []);
});

test('every test file has a valid header, and every tool that the runner knows is required by some test', () => {
  assert.deepEqual(declaredTools(filesOf('--explore')), Object.keys(TOOLS).sort());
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
