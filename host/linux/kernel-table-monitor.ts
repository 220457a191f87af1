/**
 * Detects overflows of the kernel's neighbour and conntrack tables. When a table is full, existing
 * entries keep working but new ones fail, which causes intermittent failures that are hard to
 * diagnose.
 */
import { createWarning, type Problem } from '../../lib/core/problem.js';

/**
 * Usage of the neighbour and conntrack tables. A field is null if the kernel does not report it.
 */
export interface KernelTableUsage {
  /** The number of neighbour table overflows since boot. */
  readonly neighbourOverflows: number | null;
  readonly maxNeighbours: number | null;
  readonly connections: number | null;
  readonly maxConnections: number | null;
}

/**
 * The number of checks for which a warning about a full kernel table stays active. Checks run every
 * five seconds, so the warning lasts five minutes. This keeps the warning from flapping when a busy
 * table fills and drains repeatedly.
 */
const WARNING_CHECKS = 60;
const FULL_RATIO = 0.95;

export class KernelTableMonitor {
  #neighbourOverflows: number | null = null;
  /**
   * The active warning for each kernel table, and the number of checks until the warning expires.
   */
  readonly #warnings = new Map<
    'neighbours' | 'connections',
    { problem: Problem; checksLeft: number }
  >();

  /** Returns a warning for each table that was recently full. Call this every five seconds. */
  check(readings: KernelTableUsage): readonly Problem[] {
    const { neighbourOverflows: overflows, maxNeighbours } = readings;
    const { connections, maxConnections } = readings;
    for (const [table, warning] of this.#warnings) {
      warning.checksLeft -= 1;
      if (warning.checksLeft === 0) this.#warnings.delete(table);
    }
    const hasOverflowed =
      this.#neighbourOverflows !== null && (overflows ?? 0) > this.#neighbourOverflows;
    this.#neighbourOverflows = overflows;
    if (hasOverflowed) {
      this.#warn(
        'neighbours',
        "the kernel's neighbour table is full, so some workloads cannot reach each other or this host",
        `raise net.ipv4.neigh.default.gc_thresh3${currentLimit(maxNeighbours)} and gc_thresh2`,
      );
    }
    // Skip the check if `nf_conntrack_max` is 0, which means that the table size is unlimited.
    if (connections !== null && maxConnections && connections >= FULL_RATIO * maxConnections) {
      this.#warn(
        'connections',
        "the kernel's conntrack table is full, so new connections fail",
        `raise net.netfilter.nf_conntrack_max${currentLimit(maxConnections)}`,
      );
    }
    return [...this.#warnings.values()].map(({ problem }) => problem);
  }

  #warn(table: 'neighbours' | 'connections', text: string, fix: string): void {
    const problem = createWarning('kernel-table-full', `kernel/${table}`, text, fix);
    this.#warnings.set(table, { problem, checksLeft: WARNING_CHECKS });
  }
}

const currentLimit = (limit: number | null): string => (limit === null ? '' : ` (now ${limit})`);

/**
 * Returns the total of the `table_fulls` column in /proc/net/stat/arp_cache, or null if the column
 * is missing. The file has a header line, followed by one line of hexadecimal counters per CPU.
 */
export function parseNeighbourOverflows(text: string): number | null {
  const [names, ...lines] = text.trim().split('\n');
  const column = (names ?? '').trim().split(/\s+/).indexOf('table_fulls');
  if (column < 0) return null;
  const counts = lines.map((line) => Number.parseInt(line.trim().split(/\s+/)[column] ?? '', 16));
  return counts.reduce((sum, count) => sum + count, 0);
}
