/** Tests that the job queue preserves order, isolates failures and limits its length. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { JobQueue } from '../../../host/job-queue.ts';

test('queued jobs run one at a time and in order, even if some fail', async () => {
  const queue = new JobQueue(10);
  const seen: string[] = [];
  const job = (name: string, fails = false) =>
    queue.run(async () => {
      seen.push(`${name} starts`);
      await Promise.resolve();
      seen.push(`${name} ends`);
      if (fails) throw new Error(name);
      return name;
    });
  const [a, b, c] = await Promise.allSettled([job('a'), job('b', true), job('c')]);
  assert.deepEqual([a?.status, b?.status, c?.status], ['fulfilled', 'rejected', 'fulfilled']);
  const order = ['a starts', 'a ends', 'b starts', 'b ends', 'c starts', 'c ends'];
  assert.deepEqual(seen, order);
});

test('a full job queue rejects new jobs until earlier ones finish', async () => {
  const queue = new JobQueue(2);
  const first = [queue.run(async () => 1), queue.run(async () => 2)];
  const refused = (): Promise<number> => queue.run(async () => 3);
  await assert.rejects(refused(), (error: { code: string }) => error.code === 'host-busy');
  assert.deepEqual(await Promise.all(first), [1, 2]);
  assert.equal(await refused(), 3);
});

test('the job queue yields to the event loop between jobs', async () => {
  const queue = new JobQueue(50);
  let turn = 0;
  const jobs = Array.from({ length: 50 }, () => queue.run(async () => turn));
  const all = Promise.all(jobs).then((turns) => new Set(turns).size);
  const next = (): Promise<null> => new Promise((resolve) => setImmediate(resolve, null));
  let distinct: number | null = null;
  while (distinct === null) {
    distinct = await Promise.race([all, next()]);
    turn += 1;
  }
  assert.equal(distinct, 50);
});
