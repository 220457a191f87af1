/** Tests parsing of valid and misspelled `npm test` arguments. */
import assert from 'node:assert/strict';
import { join } from 'node:path';
import { test } from 'node:test';
import { parseRunOptions, UsageError } from '../../runner/run-options.ts';
import { run } from '../../support/shell.ts';
import { projectRoot } from '../../support/vectors.ts';

test('npm test accepts groups, --only and --thorough in any order', () => {
  assert.deepEqual(parseRunOptions(['--only', 'gob', 'unit', '--thorough', 'sim']), {
    groups: ['unit', 'sim'],
    only: 'gob',
    suite: 'explore',
    minutes: Infinity,
    mode: 'test',
    allTools: true,
    yes: false,
    verbose: false,
    thorough: true,
    inKernel: false,
    underlay: '4',
  });
  assert.ok(parseRunOptions([]).groups.includes('e2e'));
  assert.throws(() => parseRunOptions(['--explore', '--minutes', 'ten']), UsageError);
  assert.equal(parseRunOptions(['--underlay', '6', 'e2e']).underlay, '6');
  assert.throws(() => parseRunOptions(['--verify', '--in-kernel']), UsageError);
  assert.throws(() => parseRunOptions(['--only']), UsageError);
  assert.throws(() => parseRunOptions(['--underlay', 'e2e']), UsageError);
});

test('npm test runs only the short suite unless tests are selected explicitly', () => {
  const scopeOf = (...args: string[]) => {
    const { suite, allTools } = parseRunOptions(args);
    return [suite, allTools];
  };
  assert.deepEqual(scopeOf(), ['short', false]);
  assert.deepEqual(scopeOf('--all-tools'), ['short', true]);
  assert.deepEqual(scopeOf('--only', 'docker'), ['explore', true]);
  assert.deepEqual(scopeOf('cluster'), ['release', true]);
  assert.deepEqual(scopeOf('--ci'), ['ci', true]);
});

for (const words of [['nonsense'], ['--hepl'], ['unit', '--only', 'no-file-has-this-name']]) {
  test(`npm test -- ${words.join(' ')} fails with a one-line error that names the bad argument`, async () => {
    const argv = [process.execPath, join(projectRoot, 'test/run.ts'), ...words];
    const { code, stdout, stderr } = await run(argv);
    assert.notEqual(code, 0);
    assert.equal(stdout, '');
    assert.match(stderr, new RegExp(`^.*${words.at(-1)}.*\n$`));
  });
}
