/** Tests of the warning tracker, and of the periodic checks that raise warnings. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as turn } from 'node:timers/promises';
import { Scheduler } from '../../../../lib/core/io/scheduler.js';
import { silentLogger } from '../../../../lib/core/log.js';
import { createWarning } from '../../../../lib/core/problem.js';
import { newHealth } from '../../../support/env.js';
import { problemLines } from '../../../support/problems.js';

function boardWithLog() {
  const lines: string[] = [];
  const note = (text: string): void => void lines.push(text);
  return { lines, board: newHealth({ ...silentLogger, warn: note, info: note }) };
}

const wrong = (name: string) => createWarning('wrong', `routes/${name}`, `${name} is wrong`);

test('a repeated warning is logged only when it is first raised and when it is cleared', () => {
  const { lines, board } = boardWithLog();
  board.set('disk', null);
  board.set('disk', createWarning('full', 'disk', 'the disk is full'));
  board.set('disk', createWarning('full', 'disk', 'the disk is full'));
  board.set('routes', [wrong('one'), wrong('two')]);
  assert.deepEqual(problemLines(board), ['the disk is full', 'one is wrong', 'two is wrong']);
  board.set('routes', [wrong('two'), wrong('three')]);
  board.set('disk', null);
  assert.deepEqual(problemLines(board), ['two is wrong', 'three is wrong']);
  assert.deepEqual(lines, [
    ...['the disk is full', 'one is wrong', 'two is wrong', 'three is wrong'],
    'warning cleared',
  ]);
});

test('a warning whose text or subject keeps changing cannot flood the log', () => {
  const { lines, board } = boardWithLog();
  for (let i = 0; i < 1000; i++)
    board.set('names', createWarning('wrong', 'names', `the name ${i} is wrong`));
  assert.equal(lines.length, 1);
  assert.deepEqual(problemLines(board), ['the name 999 is wrong']);
  for (let i = 0; i < 1000; i++) board.set('names', wrong(`${i}`));
  assert.equal(lines.length, 10);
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
    return problemLines(board);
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
