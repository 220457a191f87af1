/**
 * Checks that the second network's range does not overlap the cluster's own addresses, which would
 * misroute cluster traffic to the overlay. The router separately checks the range against the
 * host's routes.
 */
import { WeaveError } from '../../../lib/core/errors.js';
import { type Cidr, cidrsOverlap, formatCidr } from '../../../lib/core/ip.js';
import { parseCidrs } from '../client/object-fields.js';

/**
 * The addresses that the cluster uses, as CIDRs or single addresses. Invalid entries are ignored.
 */
export interface ClusterAddressRanges {
  readonly nodes: readonly string[];
  readonly pods: readonly string[];
  readonly services: readonly string[];
}

const OWNERS: { readonly [K in keyof ClusterAddressRanges]: string } = {
  nodes: 'the node address',
  pods: "the cluster's pod range",
  services: "the cluster's Service range",
};

/**
 * Checks that `range` does not overlap any node address, pod range or Service range.
 * @throws {WeaveError} `range-taken`
 */
export function assertNoClusterOverlap(range: Cidr, ranges: ClusterAddressRanges): void {
  for (const [kind, owner] of Object.entries(OWNERS)) {
    const taken = ranges[kind as keyof ClusterAddressRanges].find((text) =>
      parseCidrs([text]).some((cidr) => cidrsOverlap(range, cidr)),
    );
    if (taken === undefined) continue;
    throw new WeaveError(
      'range-taken',
      `cannot use IPALLOC_RANGE ${formatCidr(range)} for the second network because it overlaps ${owner} ${taken}; choose a different range on all nodes`,
    );
  }
}
