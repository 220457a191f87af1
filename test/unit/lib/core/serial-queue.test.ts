/** Tests SerialQueue, which runs tasks with the same key sequentially. */
import assert from 'node:assert/strict';
import { describe, it } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { SerialQueue } from '../../../../lib/core/promises.ts';

describe('SerialQueue', () => {
  it('the serial queue runs tasks with the same key in order, and tasks with different keys concurrently', async () => {
    const queue = new SerialQueue();
    const order: string[] = [];
    const work = (name: string, ms: number) => async (): Promise<string> => {
      order.push(`${name} starts`);
      if (ms > 0) await sleep(ms);
      order.push(`${name} ends`);
      return name;
    };
    const results = await Promise.all([
      queue.run('a', work('first', 30)),
      queue.run('a', work('second', 0)),
      queue.run('b', work('other', 0)),
    ]);
    assert.deepEqual(results, ['first', 'second', 'other']);
    assert.ok(order.indexOf('first ends') < order.indexOf('second starts'));
    assert.ok(order.indexOf('other ends') < order.indexOf('first ends'));
  });

  it('when a queued task fails, only its caller gets the error and the next task still runs', async () => {
    const queue = new SerialQueue();
    const failed = queue.run('a', () => Promise.reject(new Error('no')));
    const next = queue.run('a', () => Promise.resolve('yes'));
    await assert.rejects(failed, /no/);
    assert.equal(await next, 'yes');
  });
});
