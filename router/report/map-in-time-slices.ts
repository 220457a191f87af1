/** Spreads long computations over several turns of the event loop. */
import { setImmediate as nextTurn } from 'node:timers/promises';

const SLICE_MS = 5;

/** Works like `Array.map`, but yields to the event loop between items every few milliseconds. */
export async function mapInTimeSlices<T, R>(
  items: Iterable<T>,
  convert: (item: T) => R,
): Promise<Awaited<R>[]> {
  const results: Awaited<R>[] = [];
  let yieldAtMs = performance.now() + SLICE_MS;
  for (const item of items) {
    results.push(await convert(item));
    if (performance.now() < yieldAtMs) continue;
    await nextTurn();
    yieldAtMs = performance.now() + SLICE_MS;
  }
  return results;
}
