/**
 * Logs the stalls of the router's event loop, and optionally records a CPU profile. The benchmark
 * loads this module with `--import`, because the router's own metric samples too rarely.
 *
 * Each log line describes one iteration of the event loop. It has four values in milliseconds: the
 * start and end times on the monotonic clock, the time for which the loop was busy, and the main
 * thread's CPU time. The last two values are upper bounds for the longest stall in that iteration.
 */
import { appendFileSync, openSync, readSync, writeFileSync } from 'node:fs';
import { isMainThread } from 'node:worker_threads';

const MIN_LOGGED_MS = 2;
const { BENCH_STALL_LOG: logPath, BENCH_PROFILE: profilePath } = process.env;

if (isMainThread && logPath) {
  const schedstat = openSync('/proc/thread-self/schedstat', 'r');
  const buffer = Buffer.alloc(64);
  const readCpuMs = (): number =>
    Number.parseInt(
      buffer.toString('latin1', 0, readSync(schedstat, buffer, 0, buffer.length, 0)),
      10,
    ) / 1e6;
  const sample = () => ({
    atMs: Number(process.hrtime.bigint()) / 1e6,
    idleMs: performance.nodeTiming.idleTime,
    cpuMs: readCpuMs(),
  });
  let last = sample();
  const tick = (): void => {
    const now = sample();
    const busyMs = now.atMs - last.atMs - (now.idleMs - last.idleMs);
    if (busyMs >= MIN_LOGGED_MS) {
      appendFileSync(logPath, `${last.atMs} ${now.atMs} ${busyMs} ${now.cpuMs - last.cpuMs}\n`);
    }
    last = now;
    setImmediate(tick).unref();
  };
  // Because of `unref()`, the `setImmediate` callback runs once per event loop iteration without
  // preventing the loop from sleeping when it is idle.
  setImmediate(tick).unref();
}

if (isMainThread && profilePath) {
  const session = new (await import('node:inspector')).Session();
  session.connect();
  session.post('Profiler.enable');
  session.post('Profiler.start');
  process.prependOnceListener('SIGTERM', () =>
    session.post('Profiler.stop', (_error, { profile }) =>
      writeFileSync(profilePath, JSON.stringify(profile)),
    ),
  );
}
