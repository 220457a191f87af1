/** Tests of the warning tracker, and of the periodic checks that raise warnings. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as turn } from 'node:timers/promises';
import { Scheduler } from '../../../core/io/scheduler.js';
import { silentLogger } from '../../../core/log.js';
import { newHealth } from '../../support/env.js';

function boardWithLog() {
  const lines: string[] = [];
  const note = (text: string): void => void lines.push(text);
  return { lines, board: newHealth({ ...silentLogger, warn: note, info: note }) };
}

test('a repeated warning is logged only when it is first raised and when it is cleared', () => {
  const { lines, board } = boardWithLog();
  board.set('disk', null);
  board.set('disk', 'the disk is full');
  board.set('disk', 'the disk is full');
  board.set('routes', ['one is wrong', 'two is wrong']);
  assert.deepEqual(board.all, ['the disk is full', 'one is wrong', 'two is wrong']);
  board.set('routes', ['two is wrong', 'three is wrong']);
  board.set('disk', null);
  assert.deepEqual(board.all, ['two is wrong', 'three is wrong']);
  assert.deepEqual(lines, [
    ...['the disk is full', 'one is wrong', 'two is wrong', 'three is wrong'],
    'warning cleared',
  ]);
});

test('a warning whose text keeps changing cannot flood the log', () => {
  const { lines, board } = boardWithLog();
  for (let i = 0; i < 1000; i++) board.set('names', `the name ${i} is wrong`);
  assert.equal(lines.length, 10);
  assert.deepEqual(board.all, ['the name 999 is wrong']);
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
    return board.all;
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
  end();
  t.mock.timers.tick(5000);
  assert.equal(runs.length, 4);
  scheduler.every(1000, 'changes, from now on', run, true);
  assert.equal(runs.length, 5);
});
