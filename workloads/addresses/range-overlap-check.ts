/** Prevents the router from starting if the allocation range overlaps a host route. */

import type { HostNetwork } from '../../host/host-network.js';
import { RequestError } from '../../lib/core/errors.js';
import { formatCidr } from '../../lib/core/ip.js';
import type { IpamConfig } from './options.js';

/**
 * Checks the allocation range against the host's routes.
 * @throws {RequestError} `ipalloc-overlap`, naming the range and the route.
 */
export async function checkRangeOverlap(config: IpamConfig, host: HostNetwork): Promise<void> {
  if (config.allowOverlap) return;
  const [route] = host.routes.describeOverlaps(config.universe);
  if (route === undefined) return;
  throw new RequestError(
    'ipalloc-overlap',
    `--ipalloc-range ${formatCidr(config.universe)} overlaps this host's route to ${route}. Choose another range (the same on all peers), disable allocation with --ipalloc-range=, or allow the overlap with --ipalloc-allow-overlap`,
  );
}
