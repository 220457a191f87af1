/** Measures the resource usage of the router process, for the metrics. */
import { readdirSync, readFileSync } from 'node:fs';
import { monitorEventLoopDelay } from 'node:perf_hooks';
import type { ProcessStats } from './metrics.js';

/**
 * The sampling interval for event loop delay. It is coarse because each sample wakes the process,
 * and only long delays matter.
 */
const RESOLUTION_MS = 250;

/**
 * Starts measuring, and returns a function that reads the statistics. Each read resets the event
 * loop delay histogram.
 */
export function startProcessStatsMonitor(): () => ProcessStats {
  const delays = monitorEventLoopDelay({ resolution: RESOLUTION_MS });
  delays.enable();
  // Node.js records the full time between two timer ticks. Subtract the timer's interval to get the
  // actual delay.
  const seconds = (nanoseconds: number): number =>
    delays.count === 0 ? 0 : Math.max(0, nanoseconds / 1e9 - RESOLUTION_MS / 1e3);
  const startSeconds = Math.round(Date.now() / 1e3 - process.uptime());
  return () => {
    const { user, system } = process.cpuUsage();
    const stats = {
      eventLoopDelay: {
        median: seconds(delays.percentile(50)),
        p99: seconds(delays.percentile(99)),
        max: seconds(delays.max),
      },
      cpuSeconds: { user: user / 1e6, system: system / 1e6 },
      residentBytes: process.memoryUsage.rss(),
      virtualBytes: 1024 * numberIn('/proc/self/status', /^VmSize:\s+(\d+)/m),
      openFiles: readdirSync('/proc/self/fd').length,
      maxFiles: numberIn('/proc/self/limits', /^Max open files\s+(\d+)/m),
      startSeconds,
    };
    delays.reset();
    return stats;
  };
}

const numberIn = (path: string, pattern: RegExp): number =>
  Number(pattern.exec(readFileSync(path, 'utf8'))?.[1]);
