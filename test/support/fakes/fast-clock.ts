/**
 * Preload module that speeds up the clock of a router's main thread, so that tests can observe
 * minutes of behaviour in seconds. Worker threads and the wall clock are unaffected. Run the router
 * with DNS disabled, or its DNS thread would appear to miss heartbeats.
 *
 *   node --import 'file:///…/fast-clock.js?rate=10' router
 */
import { isMainThread } from 'node:worker_threads';

/**
 * The timeout for external commands in run-program.ts. It is not scaled, because those commands run
 * in real time.
 */
const PROGRAM_LIMIT_MS = 20_000;

/** Returns the environment variables that make a router's clock run `rate` times faster. */
export function fasterClock(rate: number): Record<string, string> {
  return { NODE_OPTIONS: `--import=${import.meta.url}?rate=${rate}` };
}

function speedUp(rate: number): void {
  const realNow = performance.now.bind(performance);
  const startMs = realNow();
  performance.now = () => startMs + (realNow() - startMs) * rate;
  const { setTimeout: realTimeout, setInterval: realInterval } = globalThis;
  const scaled = (ms = 0): number => (ms === PROGRAM_LIMIT_MS ? ms : ms / rate);
  // The replacements lack the `util.promisify.custom` symbol, which the router never uses.
  globalThis.setTimeout = ((run: () => void, ms?: number, ...args: []) =>
    realTimeout(run, scaled(ms), ...args)) as typeof setTimeout;
  globalThis.setInterval = ((run: () => void, ms?: number, ...args: []) =>
    realInterval(run, scaled(ms), ...args)) as typeof setInterval;
}

const rate = Number(new URL(import.meta.url).searchParams.get('rate'));
if (rate > 0 && isMainThread) speedUp(rate);
