/** Matches the text in the search box against hosts and table rows. */
import type { NetworkOverview, WorkloadSummary } from '../../../lib/api/network-overview.ts';

export interface Search {
  /** Returns whether any of the texts contains the query, ignoring case. */
  readonly matches: (...texts: readonly (string | null | undefined)[]) => boolean;
  /**
   * The indexes of the hosts that match or have a matching workload. If the search box is empty, it
   * contains every host.
   */
  readonly matchingHosts: ReadonlySet<number>;
  readonly isEmpty: boolean;
}

export const searchTermsOf = ({
  name,
  project,
  addresses,
  dnsNames,
  networks,
}: WorkloadSummary) => [name, project, ...addresses, ...dnsNames, ...networks];

export function createSearch({ hosts, workloads }: NetworkOverview, query: string): Search {
  const wanted = query.trim().toLowerCase();
  const matches: Search['matches'] = (...texts) =>
    texts.some((text) => text?.toLowerCase().includes(wanted));
  const matchingHosts = new Set<number>();
  for (const workload of workloads) {
    const { host } = workload;
    if (host !== null && matches(...searchTermsOf(workload))) matchingHosts.add(host);
  }
  for (const [index, { nickname, name, address, dnsName, path }] of hosts.entries()) {
    if (matches(nickname, name, address, dnsName, path?.underlay)) matchingHosts.add(index);
  }
  return { matches, matchingHosts, isEmpty: wanted === '' };
}
