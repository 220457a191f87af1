/**
 * Notices tables of the kernel that are full. Whatever needs a new entry gets lost then, while
 * everything that has one goes on, so only some workloads or connections fail, and only at times.
 */

/** null: this host does not tell. */
export interface TableReadings {
  /** How often there was no room for a neighbour, since the host has booted. */
  readonly neighbourOverflows: number | null;
  readonly maxNeighbours: number | null;
  readonly connections: number | null;
  readonly maxConnections: number | null;
}

/** Such a table empties and fills again; it is told of for five minutes after the last time. */
const TOLD_CHECKS = 60;
const FULL = 0.95;

export class FullTables {
  #overflows: number | null = null;
  /** Sentence → for how many checks more. BOUNDED: one for each table. */
  readonly #told = new Map<'neighbours' | 'connections', { text: string; checksLeft: number }>();

  /** To be called every five seconds. @returns a sentence for each table that has been full. */
  check(readings: TableReadings): readonly string[] {
    const { neighbourOverflows: overflows, maxNeighbours } = readings;
    const { connections, maxConnections } = readings;
    for (const [table, told] of this.#told) {
      told.checksLeft -= 1;
      if (told.checksLeft === 0) this.#told.delete(table);
    }
    const hasOverflown = this.#overflows !== null && (overflows ?? 0) > this.#overflows;
    this.#overflows = overflows;
    if (hasOverflown) {
      this.#tell(
        'neighbours',
        "the kernel's table of neighbours is full, so some workloads do not reach each other or this " +
          `host: raise net.ipv4.neigh.default.gc_thresh3${isNow(maxNeighbours)} and gc_thresh2`,
      );
    }
    // With a limit of 0 there is none.
    if (connections !== null && maxConnections && connections >= FULL * maxConnections) {
      this.#tell(
        'connections',
        "the kernel's table of connections is full, so new connections fail: raise " +
          `net.netfilter.nf_conntrack_max${isNow(maxConnections)}`,
      );
    }
    return [...this.#told.values()].map(({ text }) => text);
  }

  #tell(table: 'neighbours' | 'connections', text: string): void {
    this.#told.set(table, { text, checksLeft: TOLD_CHECKS });
  }
}

const isNow = (limit: number | null): string => (limit === null ? '' : ` (now ${limit})`);

/**
 * @param text of /proc/net/stat/arp_cache: names of columns, then a line for each processor with
 *   hexadecimal numbers.
 */
export function parseOverflows(text: string): number | null {
  const [names, ...lines] = text.trim().split('\n');
  const column = (names ?? '').trim().split(/\s+/).indexOf('table_fulls');
  if (column < 0) return null;
  const counts = lines.map((line) => Number.parseInt(line.trim().split(/\s+/)[column] ?? '', 16));
  return counts.reduce((sum, count) => sum + count, 0);
}
