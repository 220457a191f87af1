/**
 * Frees the short-lived buffers of a bulk transfer while they are young.
 *
 * A buffer's bytes are outside the heap, so they never fill the young generation. They do count
 * towards the growth at which V8 collects the whole heap, which the router limits to a few
 * megabytes. A link over TCP would thus cause one full collection after another.
 */
import { runInNewContext } from 'node:vm';

/** It must stay well below that growth, which is 20% of the heap. */
const BYTES_PER_COLLECTION = 1536 << 10;

let uncollectedBytes = 0;
/** V8's `gc`, which only contexts that were created after `--expose-gc` have. */
let collect: NodeJS.GCFunction | null | undefined;

/** Records that this thread has finished with buffers of this total size. */
export function noteBufferGarbage(bytes: number): void {
  uncollectedBytes += bytes;
  if (uncollectedBytes < BYTES_PER_COLLECTION) return;
  uncollectedBytes = 0;
  if (collect === undefined) collect = runInNewContext('globalThis.gc ?? null');
  collect?.({ type: 'minor' });
}
