/** Follows CNAMEs within the domain. The guards, tables and explanations all use this walk. */
import type { DnsNameEntry } from '../../../dns/name-entry.ts';
import { stripDnsDomain } from '../../../lib/core/domain-name.ts';

export interface AliasWalk {
  readonly domain: string;
  /** Returns the records of a name that is given without the domain. */
  lookUp(name: string): readonly DnsNameEntry[];
  /** Returns the rank of a CNAME. Lower is better, and infinity means that it does not count. */
  rankOf(alias: DnsNameEntry): number;
  /** The default is no limit, so that a worker cannot hide a CNAME behind many others. */
  readonly maxAliases?: number;
}

/**
 * Returns the names, which have rank 0, and those to which their CNAMEs lead. The rank of a path is
 * that of its worst CNAME, and each name has the rank of its best path.
 */
export function followAliases(
  names: readonly string[],
  { domain, lookUp, rankOf, maxAliases = Infinity }: AliasWalk,
): Map<string, number> {
  const found = new Map(names.map((name) => [name, 0]));
  // Iterating over a Map also visits the entries that are added during the loop.
  for (const [current, pathRank] of found) {
    for (const alias of lookUp(current)) {
      if (alias.type !== 'CNAME' || found.size > maxAliases) continue;
      if (!alias.data.toLowerCase().endsWith(`.${domain}`)) continue;
      const next = stripDnsDomain(alias.data, domain);
      const rank = Math.max(pathRank, rankOf(alias));
      if (rank >= (found.get(next) ?? Infinity)) continue;
      found.delete(next);
      found.set(next, rank);
    }
  }
  return found;
}
