/** Describes a routed network, as the gateway selects it and the access rules filter it. */
import type { Cidr } from '../../lib/core/ip.js';

/** An external subnet, and the gateways that may forward its packets into the overlay. */
export interface RoutedNetwork {
  readonly network: Cidr;
  /** The bridge MAC addresses of the chosen site's gateways, in colon-separated form. */
  readonly gatewayMacs: readonly string[];
  /** Whether this host is an approved gateway for the network. */
  readonly isServedLocally: boolean;
  /** The interface on which this host serves the network without masquerading, or null. */
  readonly unmasqueradedDevice: string | null;
}
