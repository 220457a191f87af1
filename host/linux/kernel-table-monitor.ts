/**
 * Detects overflows of the kernel's neighbour and conntrack tables. When a table is full, existing
 * entries keep working but new ones fail, which causes intermittent failures that are hard to
 * diagnose.
 */
import type { Problem } from '../../lib/core/problem.ts';
import { KERNEL_TABLE_FULL } from '../problems.ts';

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

/** If `nf_conntrack_max` is 0, the table size is unlimited. */
export const isConntrackFull = ({ connections, maxConnections }: KernelTableUsage): boolean =>
  connections !== null && !!maxConnections && connections >= FULL_RATIO * maxConnections;

export class KernelTableMonitor {
  #usage: KernelTableUsage | null = null;
  #checkCount = 0;
  /** The last check at which each table was full. */
  readonly #lastFull = { neighbours: -Infinity, connections: -Infinity };

  /** Records which tables are full. Call this every five seconds. */
  check(usage: KernelTableUsage): void {
    const { neighbourOverflows } = usage;
    this.#checkCount += 1;
    if ((neighbourOverflows ?? 0) > (this.#usage?.neighbourOverflows ?? Infinity))
      this.#lastFull.neighbours = this.#checkCount;
    if (isConntrackFull(usage)) this.#lastFull.connections = this.#checkCount;
    this.#usage = usage;
  }

  /** Returns a warning for each table that was recently full. */
  problems(): Problem[] {
    const describe = (table: 'neighbours' | 'connections', text: string, advice: string) =>
      this.#checkCount - this.#lastFull[table] < WARNING_CHECKS
        ? [KERNEL_TABLE_FULL.create(`kernel/${table}`, text, advice)]
        : [];
    return [
      ...describe(
        'neighbours',
        "the kernel's neighbour table is full, so some workloads cannot reach each other or this host",
        `raise net.ipv4.neigh.default.gc_thresh3${currentLimit(this.#usage?.maxNeighbours)} and gc_thresh2`,
      ),
      ...describe(
        'connections',
        "the kernel's conntrack table is full, so new connections fail",
        `raise net.netfilter.nf_conntrack_max${currentLimit(this.#usage?.maxConnections)}`,
      ),
    ];
  }
}

const currentLimit = (limit?: number | null): string => (limit ? ` (now ${limit})` : '');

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
