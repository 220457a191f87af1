/** Collects the password and the settings that a new host needs to join this network. */
import type { NetworkSecrets } from '../../api/join-exchange.js';
import { formatCidr } from '../../core/ip.js';
import { deriveDefaultIpv6Range } from '../../core/ipv6-mapping.js';
import type { RouterConfig } from '../options/router-config.js';

export function collectNetworkSecrets(
  config: RouterConfig,
  password: Uint8Array | null,
): NetworkSecrets {
  const { ipam, dns, port } = config;
  const ipv6Range = ipam?.ipv6Range == null ? '' : formatCidr(ipam.ipv6Range);
  const isUsual = ipam === null || ipv6Range === formatCidr(deriveDefaultIpv6Range(ipam.universe));
  return {
    password: password === null ? null : Buffer.from(password).toString('utf8'),
    options: {
      port: `${port}`,
      'ipalloc-range': ipam === null ? '' : formatCidr(ipam.universe),
      ...(isUsual ? {} : { 'ipalloc-range6': ipv6Range }),
      ...(ipam === null ? {} : { 'ipalloc-default-subnet': formatCidr(ipam.defaultSubnet) }),
      ...(dns === null ? {} : { 'dns-domain': dns.domain }),
    },
  };
}
