/** Tests command-line parsing, including all the option forms that Weave Net 2 accepts. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseCommandArgs } from '../../../cli/parse-args.js';

const KNOWN = { switches: ['force'], values: ['h', 'format'] };

test('the argument parser separates options from positional arguments', async () => {
  const { positionals, switches, values } = await parseCommandArgs(
    [
      'a',
      '--force',
      'false',
      '-h',
      'x',
      '-h=y',
      '--format',
      '0 5 80 web',
      '10.2.3.4/24',
      '--',
      '-z',
    ],
    KNOWN,
  );
  assert.deepEqual(positionals, ['a', 'false', '10.2.3.4/24', '-z']);
  assert.deepEqual([...switches], ['force']);
  assert.deepEqual(
    [...values],
    [
      ['h', ['x', 'y']],
      ['format', ['0 5 80 web']],
    ],
  );
});

test('the argument parser does not convert arguments that look like numbers', async () => {
  assert.deepEqual((await parseCommandArgs(['1e3', '007'], KNOWN)).positionals, ['1e3', '007']);
  assert.deepEqual((await parseCommandArgs(['--force', '1e3', '007'], KNOWN)).positionals, [
    '1e3',
    '007',
  ]);
});

test("the error for an invalid option includes the option's name and the reason", async () => {
  const cases: [string[], string][] = [
    [['--nope'], 'unknown option --nope'],
    [['-z', '3'], 'unknown option -z'],
    [['--force=no'], '--force takes no value'],
    [['--format'], '--format needs a value'],
    [['-h'], '-h needs a value'],
  ];
  for (const [words, message] of cases) {
    await assert.rejects(parseCommandArgs(words, KNOWN), { message }, words.join(' '));
  }
});
