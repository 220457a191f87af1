/** Checks how the headers of test files select suites and tools. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { isDeclared, parseDeclarations } from '../../runner/declarations.js';
import { declaredTools, selectFiles } from '../../runner/plan.js';
import { GROUPS, parseRunOptions } from '../../runner/run-options.js';
import { TOOLS } from '../../runner/tools.js';
import { requireAegis, requireTool } from '../../support/requirements.js';

const header = (...lines: string[]): string =>
  `/**\n${lines.map((line) => ` * ${line}\n`).join('')} */\n`;
const filesOf = (...args: string[]): string[] => selectFiles(parseRunOptions(args));

test('a unit test file belongs to the short suite unless its header says otherwise', () => {
  const isShort = (name: string, line: string) => parseDeclarations(name, header(line)).isShort;
  assert.equal(isShort('unit/a', 'Text.'), true);
  assert.equal(isShort('unit/a', '@suite full'), false);
  assert.equal(isShort('e2e/a', 'Text.'), false);
  assert.equal(isShort('e2e/a', '@suite short'), true);
});

test("the test runner reads required tools from a file's header and rejects misspelt declarations", () => {
  const source = header('@tools dig socat', '@tools zsh') + header('@tools fish');
  assert.deepEqual(parseDeclarations('unit/a', source).tools, ['dig', 'socat', 'zsh']);
  assert.throws(() => parseDeclarations('unit/a', header('@tools dog')), /unknown tool "dog"/);
  assert.throws(() => parseDeclarations('unit/a', header('@suite shrt')), /unknown suite "shrt"/);
});

test('every test file runs either in the short suite or with --rest, but not in both', () => {
  const both = [...filesOf(), ...filesOf('--all', '--rest')];
  assert.deepEqual(both.sort(), filesOf('--all').sort());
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
