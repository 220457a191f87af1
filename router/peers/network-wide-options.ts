/** Collects the settings that a new host needs to join this network. */
import type { NetworkWideOptions } from '../../lib/api/join/join-endpoints.js';
import { formatCidr } from '../../lib/core/ip.js';
import { deriveDefaultIpv6Range } from '../../lib/core/ipv6-mapping.js';
import type { RouterConfig } from '../options/router-config.js';
import { chooseMinProtocolVersion } from './min-protocol-version.js';

/**
 * Returns the router options that a joining host must copy from this host.
 * @param psk The network's pre-shared key, or null if the network is not encrypted.
 */
export function collectNetworkOptions(
  config: RouterConfig,
  psk: Uint8Array | null,
): NetworkWideOptions {
  const { ipam, dns, port } = config;
  const ipv6Range = ipam?.ipv6Range == null ? '' : formatCidr(ipam.ipv6Range);
  const isUsual = ipam === null || ipv6Range === formatCidr(deriveDefaultIpv6Range(ipam.universe));
  return {
    port: `${port}`,
    'ipalloc-range': ipam === null ? '' : formatCidr(ipam.universe),
    ...(isUsual ? {} : { 'ipalloc-range6': ipv6Range }),
    ...(ipam === null ? {} : { 'ipalloc-default-subnet': formatCidr(ipam.defaultSubnet) }),
    ...(dns === null ? {} : { 'dns-domain': dns.domain }),
    'min-protocol-version': `${chooseMinProtocolVersion(config, psk)}`,
  };
}
