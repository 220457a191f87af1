/**
 * Tests requesting a shorter time slice or a different CPU priority for a single thread or session.
 */

import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { existsSync } from 'node:fs';
import { getPriority } from 'node:os';
import { text } from 'node:stream/consumers';
import { test } from 'node:test';
import { Worker } from 'node:worker_threads';
import { requestShortTimeSlice } from '../../../../lib/sys/cpu-scheduling.ts';
import { requireRealRoot } from '../../../support/requirements.ts';
import { getTimeSliceNanoseconds } from '../../../support/time-slice.ts';

const SLICE_NS = 150_000;

test('requesting a short scheduler time slice affects only the calling thread', async (t) => {
  const before = getTimeSliceNanoseconds();
  const module = new URL('../../../../lib/sys/cpu-scheduling.ts', import.meta.url).href;
  const reader = new URL('../../../support/time-slice.ts', import.meta.url).href;
  const source = `
    const { parentPort } = require('node:worker_threads');
    import(${JSON.stringify(module)}).then(async ({ requestShortTimeSlice }) => {
      const { getTimeSliceNanoseconds } = await import(${JSON.stringify(reader)});
      parentPort.postMessage([requestShortTimeSlice(${SLICE_NS}), getTimeSliceNanoseconds()]);
    });`;
  const worker = new Worker(source, { eval: true });
  const [accepted, turn] = await new Promise<[boolean, number]>((resolve, reject) => {
    worker.once('message', resolve);
    worker.once('error', reject);
  });
  await worker.terminate();
  assert.equal(getTimeSliceNanoseconds(), before);
  if (!accepted || before === 0) {
    t.skip('needs configurable scheduler time slices (Linux 6.12)');
    return;
  }
  assert.equal(turn, SLICE_NS);
});

test('a scheduler time slice below the kernel minimum is rejected or clamped', () => {
  const before = getTimeSliceNanoseconds();
  requestShortTimeSlice(1);
  assert.ok(getTimeSliceNanoseconds() === before || getTimeSliceNanoseconds() >= 100_000);
  requestShortTimeSlice(Math.max(before, 100_000));
});

test('changing the nice value affects only the calling thread', async () => {
  const before = getPriority();
  const module = new URL('../../../../lib/sys/cpu-scheduling.ts', import.meta.url).href;
  const source = `
    const { parentPort } = require('node:worker_threads');
    const { getPriority } = require('node:os');
    import(${JSON.stringify(module)}).then(({ setThreadNice }) => {
      parentPort.postMessage([setThreadNice(${before + 3}), getPriority()]);
    });`;
  const worker = new Worker(source, { eval: true });
  const answer = await new Promise((resolve, reject) => {
    worker.once('message', resolve);
    worker.once('error', reject);
  });
  await worker.terminate();
  assert.deepEqual(answer, [null, before + 3]);
  assert.equal(getPriority(), before);
});

test('the autogroup nice value is changed only if the process is the session leader', async (t) => {
  if (!existsSync('/proc/self/autogroup')) {
    t.skip('this kernel has no scheduler autogroups');
    return;
  }
  if (!requireRealRoot(t)) return;
  const module = new URL('../../../../lib/sys/cpu-scheduling.ts', import.meta.url).href;
  const source = `
    import { readFileSync } from 'node:fs';
    import { setAutogroupNice } from ${JSON.stringify(module)};
    const nice = () => readFileSync('/proc/self/autogroup', 'utf8').trim().split(' nice ')[1];
    const before = nice();
    console.log(setAutogroupNice(-7), before === nice(), nice());`;
  const run = async (detached: boolean): Promise<string> => {
    const argv = ['--input-type=module', '-e', source];
    const child = spawn(process.execPath, argv, { detached, stdio: ['ignore', 'pipe', 'inherit'] });
    return (await text(child.stdout)).trim();
  };
  assert.equal(await run(true), 'null false -7');
  assert.match(await run(false), /^null true /);
});
