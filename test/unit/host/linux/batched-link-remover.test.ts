/** Interfaces are deleted in batches, and a failure affects only its own batch. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { BatchedLinkRemover } from '../../../../host/linux/batched-link-remover.ts';
import { Errno, sysError } from '../../../../lib/sys/libc.ts';

class FakeKernel {
  /** The link group of each existing interface, keyed by interface index. */
  readonly links = new Map<number, number>();
  readonly deletions: number[][] = [];
  failure: Error | null = null;
  #release: (() => void) | null = null;

  constructor(...indexes: readonly number[]) {
    for (const index of indexes) this.links.set(index, 0);
  }

  setGroup(index: number, group: number): void {
    if (!this.links.has(index)) throw sysError('netlink', '', Errno.ENODEV);
    this.links.set(index, group);
  }

  /** Deletes the interfaces in a group. Does not resolve until the test calls `finish`. */
  async deleteGroup(group: number): Promise<void> {
    assert.equal(this.#release, null, 'one at a time');
    await new Promise<void>((resolve) => {
      this.#release = resolve;
    });
    if (this.failure !== null) throw this.failure;
    const found = [...this.links].flatMap(([index, its]) => (its === group ? [index] : []));
    this.deletions.push(found);
    for (const index of found) this.links.delete(index);
    if (found.length === 0) throw sysError('netlink', '', Errno.ENODEV);
  }

  [Symbol.dispose](): void {}

  async finish(): Promise<void> {
    await new Promise(setImmediate);
    this.#release?.();
    this.#release = null;
    await new Promise(setImmediate);
  }
}

test('interface deletions requested while one is in progress are batched together', async () => {
  const kernel = new FakeKernel(1, 2, 3, 4, 9);
  const removal = new BatchedLinkRemover(() => kernel);
  const first = removal.remove(1);
  await new Promise(setImmediate);
  // Interface 7 no longer exists.
  const rest = [2, 3, 7, 4, 2].map((index) => removal.remove(index));
  await kernel.finish();
  await first;
  assert.deepEqual(kernel.deletions, [[1]]);
  await kernel.finish();
  await Promise.all(rest);
  assert.deepEqual(kernel.deletions, [[1], [2, 3, 4]]);
  assert.deepEqual([...kernel.links.keys()], [9]);
});

test('a failed interface deletion is reported only to the callers in the same batch', async () => {
  const kernel = new FakeKernel(1, 2);
  const removal = new BatchedLinkRemover(() => kernel);
  kernel.failure = new Error('busy');
  const first = assert.rejects(removal.remove(1), /busy/);
  await kernel.finish();
  await first;
  kernel.failure = null;
  const second = removal.remove(2);
  const gone = removal.remove(8);
  await kernel.finish();
  await Promise.all([second, gone]);
  assert.deepEqual(kernel.deletions, [[2]]);
});
