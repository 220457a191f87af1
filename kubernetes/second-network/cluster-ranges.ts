/**
 * The second network must not have addresses of the cluster: nodes would send what is for others
 * there. Routes of the host are compared by the router itself.
 */
import { WeaveError } from '../../core/errors.js';
import { type Cidr, formatCidr, overlaps, parseCidr } from '../../core/ip.js';
import { canParse } from '../../core/text.js';

/** `ADDRESS/LENGTH`, or an address. What is none is ignored. */
export interface ClusterRanges {
  readonly nodes: readonly string[];
  readonly pods: readonly string[];
  readonly services: readonly string[];
}

const OWNERS: { readonly [K in keyof ClusterRanges]: string } = {
  nodes: 'a node of the cluster has',
  pods: 'pods of the cluster get their addresses from',
  services: 'services of the cluster get their addresses from',
};

/** @throws {WeaveError} `range-taken` */
export function checkRange(range: Cidr, ranges: ClusterRanges): void {
  for (const [kind, owner] of Object.entries(OWNERS)) {
    const taken = ranges[kind as keyof ClusterRanges].find((text) => {
      const cidr = text.includes('/') ? text : `${text}/${text.includes(':') ? 128 : 32}`;
      return canParse(parseCidr)(cidr) && overlaps(range, parseCidr(cidr));
    });
    if (taken === undefined) continue;
    throw new WeaveError(
      'range-taken',
      `IPALLOC_RANGE ${formatCidr(range)} can't be the second network: ${owner} ${taken}. Choose ` +
        'another one, the same on all nodes',
    );
  }
}
