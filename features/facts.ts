/**
 * Where the features meet. Each fact is plain data, has one writer, and has a value that holds while
 * its writer does not run. No feature calls another.
 */
import type { RoutedNetwork } from '../host/filter/filter-rule.ts';
import { ProvidedFact } from '../lib/core/facts.ts';
import type { Cidr } from '../lib/core/ip.ts';
import type { PeerName } from '../lib/core/peer-name.ts';

export interface ApprovedLan {
  readonly cidr: Cidr;
  /** The hosts whose approval is valid, whether or not they offer the LAN. */
  readonly gateways: readonly PeerName[];
}

export class FeatureFacts {
  // Written by gateway.
  readonly approvedLans = new ProvidedFact<readonly ApprovedLan[]>([]);
  /** The LANs that each gateway offers in CIDR notation, whether or not they are approved. */
  readonly offeredLans = new ProvidedFact<ReadonlyMap<PeerName, readonly string[]>>(new Map());
  /** The LANs that have a route, including those that this host does not use. */
  readonly routedLans = new ProvidedFact<readonly RoutedNetwork[]>([]);

  // Written by publications.
  /** Whether this host forwards a published port, and so needs IP forwarding on its uplinks. */
  readonly servesPublications = new ProvidedFact(false);

  // Written by docker.

  // Written by access.
}

export interface FactsContext {
  readonly facts: FeatureFacts;
}
