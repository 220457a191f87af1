/** Tests of the warning tracker, and of the periodic checks that raise warnings. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as turn } from 'node:timers/promises';
import { Scheduler } from '../../../../lib/core/io/scheduler.ts';
import { silentLogger } from '../../../../lib/core/log.ts';
import { defineWarning, type Problem } from '../../../../lib/core/problem.ts';
import { newHealth } from '../../../support/env.ts';
import { problemLines } from '../../../support/problems.ts';

function boardWithLog() {
  const lines: string[] = [];
  const note = (text: string): void => void lines.push(text);
  return { lines, board: newHealth({ ...silentLogger, warn: note, info: note }) };
}

const WRONG = defineWarning('wrong', { meaning: 'Something is wrong.', advice: 'fix it' });
const wrong = (name: string) => WRONG.create(`routes/${name}`, `${name} is wrong`);
const lineOf = (name: string): string => `${name} is wrong; fix it`;

test('a problem follows its source, and is logged only when it appears and goes away', () => {
  const { lines, board } = boardWithLog();
  let names = ['one', 'two'];
  const unwatch = board.watch(() => names.map(wrong));
  for (let i = 0; i < 2; i++) assert.deepEqual(problemLines(board), names.map(lineOf));
  names = ['two', 'three'];
  assert.deepEqual(problemLines(board), names.map(lineOf));
  assert.deepEqual(lines, [...['one', 'two', 'three'].map(lineOf), 'warning cleared']);
  unwatch();
  assert.deepEqual(problemLines(board), []);
});

test('a warning whose text or subject keeps changing cannot flood the log', () => {
  const { lines, board } = boardWithLog();
  let problem: Problem | null = null;
  board.watch(() => problem);
  for (let i = 0; i < 1000; i++) {
    problem = WRONG.create('names', `the name ${i} is wrong`);
    board.list();
  }
  assert.equal(lines.length, 1);
  for (let i = 0; i < 1000; i++) {
    problem = wrong(`${i}`);
    board.list();
  }
  assert.equal(lines.length, 10);
});

test('a source that throws is a problem, and hides no other source', () => {
  const { board } = boardWithLog();
  board.watch(() => assert.fail('EMFILE'));
  board.watch(() => wrong('one'));
  assert.deepEqual(
    board.list().map(({ code }) => code),
    ['operation-failed', 'wrong'],
  );
});

test('the problems of one run of the router do not reach the next', () => {
  const { board } = boardWithLog();
  board.watch(() => wrong('process'));
  const first = board.createChild();
  first.watch(() => wrong('run'));
  assert.deepEqual(problemLines(first), ['process', 'run'].map(lineOf));
  assert.deepEqual(problemLines(board.createChild()), [lineOf('process')]);
});

test('an operation has a problem while its latest attempt has failed', async () => {
  const { lines, board } = boardWithLog();
  const operation = board.watchOperation(wrong);
  assert.equal(
    operation.attempt(() => assert.fail('one')),
    undefined,
  );
  assert.deepEqual(lines, [lineOf('one')], 'the failure is logged before the list is read');
  assert.equal(await operation.attemptAsync(async () => 1), 1);
  assert.deepEqual(problemLines(board), []);
  await operation.attemptAsync(() => Promise.reject(new Error('two')));
  assert.deepEqual(problemLines(board), [lineOf('two')]);
  assert.equal(
    operation.attempt(() => 2),
    2,
  );
  assert.deepEqual(problemLines(board), []);
});

test('runs of a periodic health check never overlap, and two consecutive failures raise a warning', async (t) => {
  t.mock.timers.enable({ apis: ['setInterval'] });
  const { board } = boardWithLog();
  const scheduler = new Scheduler(board);
  const runs: ((fault?: Error) => void)[] = [];
  const run = (): Promise<void> =>
    new Promise((resolve, reject) => runs.push((fault) => (fault ? reject(fault) : resolve())));
  const end = scheduler.every(1000, 'the bridge', run);
  const failWith = async (fault?: Error): Promise<readonly string[]> => {
    t.mock.timers.tick(1000);
    runs.at(-1)?.(fault);
    await turn();
    return board.list().map(({ message }) => message);
  };
  t.mock.timers.tick(5000);
  assert.equal(runs.length, 1, 'the first is still running');
  runs[0]?.();
  await turn();
  assert.deepEqual(await failWith(new Error('EMFILE')), []);
  assert.deepEqual(await failWith(new Error('EMFILE')), [
    'periodic check of the bridge failed: EMFILE',
  ]);
  assert.deepEqual(await failWith(), []);
  await failWith(new Error('EMFILE'));
  assert.equal((await failWith(new Error('EMFILE'))).length, 1);
  end();
  assert.deepEqual(problemLines(board), [], 'a stopped check has no warning');
  t.mock.timers.tick(5000);
  assert.equal(runs.length, 6);
  scheduler.every(1000, 'changes, from now on', run, true);
  assert.equal(runs.length, 7);
});
