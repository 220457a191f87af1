/** Refuses to start with an address range that overlaps a route of this host. */
import { RequestError } from '../../core/errors.js';
import { formatCidr } from '../../core/ip.js';
import type { HostNetwork } from '../../host/host-network.js';
import type { IpamConfig } from './options.js';

/** @throws {RequestError} `ipalloc-overlap`, naming both. */
export async function checkOverlap(config: IpamConfig, host: HostNetwork): Promise<void> {
  if (config.allowOverlap) return;
  const [route] = host.routes.into(config.universe);
  if (route === undefined) return;
  throw new RequestError(
    'ipalloc-overlap',
    `--ipalloc-range ${formatCidr(config.universe)} overlaps with the route of this host to ` +
      `${route}. Choose another range (the same on all peers), turn the allocator off ` +
      '(--ipalloc-range=), or allow the overlap with --ipalloc-allow-overlap',
  );
}
