/**
 * Logs the stalls of the main thread's event loop. The benchmark loads this module into the router
 * with `--import`, because the router's own metric samples only four times per second.
 */
import { appendFileSync } from 'node:fs';
import { isMainThread } from 'node:worker_threads';

const INTERVAL_MS = 10;
const path = process.env['BENCH_STALL_LOG'];

if (isMainThread && path !== undefined) {
  let lastMs = performance.now();
  setInterval(() => {
    const gapMs = performance.now() - lastMs;
    if (gapMs > 2 * INTERVAL_MS) appendFileSync(path, `${gapMs}\n`);
    lastMs = performance.now();
  }, INTERVAL_MS).unref();
}
