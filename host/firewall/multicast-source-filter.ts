/** Describes the multicast filter in a workload's own network namespace. */
import { NFT_TABLE } from '../../lib/api/host-resource-names.ts';
import { formatUniqueSubnets } from '../../lib/core/cidr-validation.ts';
import { type Cidr, parseCidr, selectFamily } from '../../lib/core/ip.ts';
import type { MulticastSourceFilter } from '../linux/nft-tool.ts';

/**
 * Returns the filter that makes a workload's interface accept multicast only from its own IPv4
 * subnets. `addresses` must list all of the interface's addresses.
 */
export const buildMulticastSourceFilter = (
  interfaceName: string,
  addresses: readonly Cidr[],
): MulticastSourceFilter => ({
  table: NFT_TABLE,
  chain: getMulticastFilterChainName(interfaceName),
  interfaceName,
  // Only IPv4 is filtered, because IPv6 neighbour discovery relies on multicast.
  networks: formatUniqueSubnets(selectFamily(4, addresses)).map(parseCidr),
});

export const getMulticastFilterChainName = (interfaceName: string): string =>
  `input-${interfaceName}`;
