/** Chooses whose entries to evict from a table that untrusted clients share. */

/**
 * Returns the entries of the source that has the most, in their original order. If a full table
 * evicts one of these instead of refusing a newcomer, a flood displaces only its own entries.
 * @param entries Pairs of an entry and its source, such as a map from sockets to client addresses.
 */
export function listBusiestSourceEntries<T>(entries: Iterable<readonly [T, string]>): T[] {
  const entriesBySource = new Map<string, T[]>();
  let busiest: T[] = [];
  for (const [entry, source] of entries) {
    const own = entriesBySource.getOrInsert(source, []);
    if (own.push(entry) > busiest.length) busiest = own;
  }
  return busiest;
}
