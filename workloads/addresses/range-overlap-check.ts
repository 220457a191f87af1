/** Prevents the router from starting if the allocation range overlaps a host route. */

import type { HostNetwork } from '../../host/host-network.js';
import { RequestError } from '../../lib/core/errors.js';
import { formatCidr } from '../../lib/core/ip.js';
import type { IpamConfig } from './options.js';

/**
 * Checks the allocation range against the host's routes.
 * @throws {RequestError} `ipalloc-overlap`, naming the range and the route.
 */
export async function checkRangeOverlap(
  config: Pick<IpamConfig, 'allowOverlap' | 'universe'>,
  host: { readonly routes: Pick<HostNetwork['routes'], 'describeOverlaps'> },
  isKubernetes: boolean,
): Promise<void> {
  if (config.allowOverlap) return;
  const [route] = host.routes.describeOverlaps(config.universe);
  if (route === undefined) return;
  const overlap = `${formatCidr(config.universe)} overlaps this host's route to ${route}`;
  throw new RequestError(
    'ipalloc-overlap',
    isKubernetes
      ? `the pod range ${overlap}. If another network plugin left that route, reboot the node. Otherwise, move that network out of the pod range, or set another IPALLOC_RANGE and restart all pods`
      : `--ipalloc-range ${overlap}. Choose another range (the same on all peers), disable allocation with --ipalloc-range=, or allow the overlap with --ipalloc-allow-overlap`,
  );
}
