/** Chooses which of a name's addresses go into a DNS answer. Access rules never use this. */

import type { DnsNameEntry } from '../../dns/name-entry.js';
import { EXTERNAL_ADDRESS_ID } from '../../lib/core/container-types.js';
import type { ContainerDirectory } from './container-directory.js';
import { isReady } from './container-summary.js';

/**
 * Returns the entries of the ready workloads on reachable hosts. If there are none, it returns all
 * entries, because some services must find each other before they can become healthy. A workload
 * without a summary, such as a VM, counts as ready.
 *
 * A container of `docker compose run` usually runs another command than its service, so it is
 * returned only if the name has no other workload.
 * @param entries The A and AAAA entries of one name. Pass both types, so that their answers agree.
 */
export function selectReplicas(
  entries: readonly DnsNameEntry[],
  directory: Pick<ContainerDirectory, 'find' | 'checkReachable'>,
): readonly DnsNameEntry[] {
  const regular = preferring(
    entries,
    ({ origin, containerId }) => directory.find(origin, containerId)?.replica?.number !== null,
  );
  // Checking a host causes probes, which are pointless if the name has no other host.
  const hasOneHost = regular.every(({ origin }) => origin === regular[0]?.origin);
  return preferring(regular, ({ origin, containerId }) => {
    // An external address does not depend on the host that registered it.
    if (containerId === EXTERNAL_ADDRESS_ID) return true;
    const summary = directory.find(origin, containerId);
    if (summary !== null && !isReady(summary)) return false;
    return hasOneHost || directory.checkReachable(origin);
  });
}

/** Returns the items that match, or all items if none does. */
export function preferring<T>(items: readonly T[], matches: (item: T) => boolean): readonly T[] {
  const matching = items.filter(matches);
  return matching.length > 0 ? matching : items;
}
