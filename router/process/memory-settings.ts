/**
 * Tunes V8 and malloc for a small memory footprint. The router applies these settings to its own
 * process, so they do not depend on how it was started. `npm run bench -- memory` measures them.
 */
import { getHeapStatistics, setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';
import { PeriodicTask } from '../../lib/core/io/periodic-task.ts';
import { limitMallocArenas, releaseFreeMallocPages } from '../../lib/sys/process-memory.ts';

/**
 * The V8 flags, which apply to all threads. V8 reads these flags during each garbage collection.
 * Size limits such as `--max-semi-space-size` would have no effect here, because V8 reads them only
 * when it creates a heap.
 *
 * Changing a flag invalidates the code cache of Node's own modules, which costs about 60 ms at
 * startup. Setting the flags a second later would avoid that, but costs memory.
 */
const V8_FLAGS = [
  // Stop the young generation from growing. A burst of handshakes would otherwise expand it
  // many times over.
  '--semi-space-growth-factor=1',
  // The young generation is so small that collecting it on one thread is cheaper than waking helper
  // threads.
  '--no-parallel-scavenge',
  // Collect the old generation when it has grown by 20%. By default, V8 may let it grow to four
  // times its size between collections.
  '--heap-growing-percent=20',
  // Give the threads and contexts that start from now on the function `gc`.
  '--expose-gc',
];

/** One malloc arena serves the control threads, and the other serves the data plane threads. */
const MALLOC_ARENAS = 2;

/**
 * How often to return free malloc pages to the kernel. V8's parser and compilers leave several
 * megabytes of freed memory behind whenever they process new code.
 */
const RELEASE_INTERVAL_MS = 15_000;

/** How long after the router is ready its first handshakes and gossip have usually finished. */
const SETTLE_MS = 3000;
/** A larger heap is left to V8, because collecting it would block the main thread for too long. */
const MAX_COLLECTED_BYTES = 40 * 2 ** 20;

/** Applies the memory settings to this process. Call it once, before starting any worker thread. */
export function applyMemorySettings(): void {
  for (const flag of V8_FLAGS) setFlagsFromString(flag);
  limitMallocArenas(MALLOC_ARENAS);
  new PeriodicTask(RELEASE_INTERVAL_MS, releaseFreeMallocPages);
}

/**
 * Frees the 20 MB that startup leaves behind, for which V8 would wait up to half a minute. Call
 * this once, when the router is ready.
 */
export function releaseStartupMemory(): void {
  setTimeout(() => {
    const collect: NodeJS.GCFunction | undefined = runInNewContext('globalThis.gc');
    if (getHeapStatistics().used_heap_size < MAX_COLLECTED_BYTES)
      collect?.({ type: 'major', flavor: 'last-resort' });
    releaseFreeMallocPages();
  }, SETTLE_MS).unref();
}
