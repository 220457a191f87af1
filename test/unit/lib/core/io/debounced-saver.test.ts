/**
 * Tests DebouncedSaver on a slow or failing disk. Writes never overlap, and the last change is
 * always written.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { DebouncedSaver } from '../../../../../lib/core/io/debounced-saver.ts';
import { newHealth } from '../../../../support/env.ts';
import { waitFor } from '../../../../support/wait.ts';

/** Creates a DebouncedSaver with a fake disk whose writes complete only when the test says so. */
function createFixture() {
  const disk = { content: 0, present: 0, writes: [] as ((error?: Error) => void)[] };
  const save = new DebouncedSaver('numbers', {
    save: async () => {
      const written = disk.present;
      await new Promise<void>((resolve, reject) =>
        disk.writes.push((error) => (error === undefined ? resolve() : reject(error))),
      );
      disk.content = written;
    },
    health: newHealth(),
  });
  const change = (): void => {
    disk.present++;
    save.markChanged();
  };
  return { disk, save, change };
}

test('state changes made during a slow disk write are saved by a second write', async () => {
  const { disk, save, change } = createFixture();
  change();
  await waitFor('write', 5000, () => disk.writes.length === 1);
  change();
  change();
  const saved = save.commit();
  const flushed = save.flush();
  await nextTurn();
  assert.equal(disk.writes.length, 1, 'only one write at a time');
  disk.writes[0]?.();
  await waitFor('second write', 5000, () => disk.writes.length === 2);
  assert.equal(disk.content, 1);
  disk.writes[1]?.();
  await saved;
  await flushed;
  assert.equal(disk.content, 3);
  assert.equal(disk.writes.length, 2);
});

test('closing a DebouncedSaver waits for the pending write and prevents further writes', async () => {
  const { disk, save, change } = createFixture();
  change();
  const flushed = save.flush();
  await waitFor('write', 5000, () => disk.writes.length === 1);
  change();
  let isOver = false;
  const end = save.end().then(() => {
    isOver = true;
  });
  await nextTurn();
  assert.equal(isOver, false);
  disk.writes[0]?.();
  await Promise.all([end, flushed]);
  change();
  await save.flush();
  assert.equal(disk.writes.length, 1);
});

test('a failed state write is retried even if the state does not change again', async (t) => {
  t.mock.timers.enable({ apis: ['setTimeout'] });
  const { disk, save, change } = createFixture();
  change();
  t.mock.timers.tick(5);
  disk.writes[0]?.(new Error('ENOSPC'));
  await assert.rejects(save.commit(), /ENOSPC/);
  t.mock.timers.tick(10_000);
  assert.equal(disk.writes.length, 2);
  disk.writes[1]?.();
  await save.commit();
  assert.equal(disk.content, 1);
});

test('a slow write of the state file delays the next write by at most one second', async (t) => {
  t.mock.timers.enable({ apis: ['setTimeout'] });
  const { disk, save, change } = createFixture();
  change();
  t.mock.timers.tick(5);
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 200);
  disk.writes[0]?.();
  await save.flush();
  change();
  t.mock.timers.tick(1000);
  assert.equal(disk.writes.length, 2);
});

test('a caller that waits for a write is not delayed by the debounce timer', async (t) => {
  t.mock.timers.enable({ apis: ['setTimeout'] });
  const { disk, save, change } = createFixture();
  change();
  const first = save.commit();
  assert.equal(disk.writes.length, 1);
  change();
  const later = [save.commit(), save.commit()];
  disk.writes[0]?.();
  await first;
  disk.writes[1]?.();
  await Promise.all(later);
  assert.deepEqual([disk.content, disk.writes.length], [2, 2]);
});
