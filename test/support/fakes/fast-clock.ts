/**
 * Preload module that speeds up the clock of a router's main thread, so that tests can observe
 * minutes of behaviour in seconds. Worker threads and the wall clock are unaffected. Run the router
 * with DNS disabled, or its DNS thread would appear to miss heartbeats.
 *
 *   node --import 'file:///…/fast-clock.ts?rate=10' router
 */
import { isMainThread } from 'node:worker_threads';

/**
 * The timeout for external commands in run-program.ts. It is not scaled, because those commands
 * run in real time.
 */
const PROGRAM_LIMIT_MS = 20_000;

/** Returns the environment variables that make a router's clock run `rate` times faster. */
export function fasterClock(rate: number): Record<string, string> {
  return { NODE_OPTIONS: `--import=${import.meta.url}?rate=${rate}` };
}

/** The signal that switches a router's fast clock to real speed, or back. */
export const TOGGLE_CLOCK_SIGNAL = 'SIGWINCH';

function speedUp(fastRate: number): void {
  let rate = fastRate;
  const realNow = performance.now.bind(performance);
  let since = { realMs: realNow(), clockMs: realNow() };
  performance.now = () => since.clockMs + (realNow() - since.realMs) * rate;
  process.on(TOGGLE_CLOCK_SIGNAL, () => {
    since = { clockMs: performance.now(), realMs: realNow() };
    rate = rate === 1 ? fastRate : 1;
  });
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
