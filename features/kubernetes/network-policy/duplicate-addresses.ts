/**
 * Finds Ready pods that have the same address. The allocator finds duplicates only among routers
 * that reach each other, whereas the API server also shows the pods on the far side of a partition.
 */

import { ADDRESS_CONFLICT } from '../../../ipam/problems.ts';
import type { Problem } from '../../../lib/core/problem.ts';
import type { ClusterState } from './compiler/cluster-state.ts';

const MAX_REPORTED = 5;
const ADVICE = 'reconnect any cut-off nodes; if this remains, recreate one of the pods';

export class DuplicateAddressFinder {
  /** The duplicates that the last two scans have both found. */
  problems: Problem[] = [];
  /** The messages for all duplicates that the last scan found. */
  #suspects = new Set<string>();

  /**
   * Compares the addresses of all pods. Call this at intervals of many seconds, because the next
   * owner of an address may be reported before the former one has lost it.
   */
  scan({ apiPods, nodes }: ClusterState): void {
    const owners = new Map<string, string>();
    const previous = this.#suspects;
    this.#suspects = new Set();
    this.problems = [];
    for (const [name, pod] of apiPods) {
      // A pod that is not Ready may show a former address, for example after a reboot. So may a pod
      // whose Node was deleted, because that node's ranges are reclaimed.
      if (!pod.isReady || pod.hostNetwork || !nodes.has(`/${pod.nodeName}`)) continue;
      for (const address of pod.addresses) {
        const other = owners.get(address);
        owners.set(address, name);
        if (other === undefined) continue;
        const text = `the pods ${other} and ${name} both have the address ${address}`;
        this.#suspects.add(text);
        if (!previous.has(text) || this.problems.length === MAX_REPORTED) continue;
        // The subject is the pod, so that its IPv4 and IPv6 addresses count as one problem.
        this.problems.push(ADDRESS_CONFLICT.create(`pods/${name}`, text, ADVICE));
      }
    }
  }
}
