/** Tests that queries which never end cannot block the queries of other clients. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { test } from 'node:test';
import { PendingDnsQueries } from '../../../../dns/io/pending-queries.ts';

test('a full table aborts its oldest queries, however many clients have filled it', async () => {
  for (const clients of [8, 2048]) {
    const pending = new PendingDnsQueries(2048);
    const aborted: number[] = [];
    const stuck = Array.from({ length: 2048 }, (_, index) =>
      pending.run(`${index % clients}`, (signal) =>
        once(signal, 'abort').then(() => aborted.push(index)),
      ),
    );
    const burst = Array.from({ length: 3 }, () =>
      pending.run('bystander', async (signal) => {
        await stuck[2];
        return signal.aborted;
      }),
    );
    assert.deepEqual(await Promise.all(burst), [false, false, false]);
    assert.deepEqual(aborted, [0, 1, 2]);
    pending.abort();
    await Promise.all(stuck);
  }
});

test("aborting one client's queries leaves those of the others", async () => {
  const pending = new PendingDnsQueries(10);
  const wait = (signal: AbortSignal) => Promise.resolve().then(() => signal.aborted);
  const results = Promise.all([pending.run('a', wait), pending.run('b', wait)]);
  pending.abort('a');
  assert.deepEqual(await results, [true, false]);
});
