/**
 * Builds the nftables table that translates cluster IPs to pod addresses on a host outside the
 * cluster. Source addresses are not translated, so network policies see the real client.
 */
import { SERVICES_NFT_TABLE } from '../../api/host-resource-names.js';
import { formatUniqueSubnets } from '../../core/cidr-validation.js';
import { type Cidr, cidrContains, type Ip } from '../../core/ip.js';
import type { NftTableSpec } from '../../host/firewall/nft-table-spec.js';
import type { NftTableName } from '../../host/linux/host-deps.js';
import type { ServicePort } from './service-record.js';

export const SERVICES_TABLE: NftTableName = { family: 'ip', name: SERVICES_NFT_TABLE };

export interface ServiceRulesInput {
  /** The cluster IP ranges that this host uses. Services outside these ranges are ignored. */
  readonly serviceRanges: readonly Cidr[];
  /** This host's IPv4 overlay addresses. */
  readonly overlayCidrs: readonly Cidr[];
  /**
   * The source networks whose packets to cluster IPs are translated with DNAT. These networks never
   * include an underlay address, so the rules cannot affect traffic between routers.
   */
  readonly clientNetworks: readonly Cidr[];
  /** The bridges on which a forwarded packet must arrive for DNAT to apply to it. */
  readonly bridges: readonly string[];
  /** The Service ports, or null if they are not known yet. */
  readonly ports: readonly ServicePort[] | null;
}

/**
 * Builds the nftables table for Kubernetes Services. Returns null if there are no Service ranges or
 * no client networks.
 */
export function compileServiceTable(input: ServiceRulesInput): NftTableSpec | null {
  const { serviceRanges, clientNetworks, bridges } = input;
  if (serviceRanges.length === 0 || clientNetworks.length === 0) return null;
  const toSet = (networks: readonly Cidr[]): string =>
    `{ ${formatUniqueSubnets(networks).join(', ')} }`;
  const toService = `ip daddr ${toSet(serviceRanges)} ip saddr ${toSet(clientNetworks)}`;
  const services = [...listUsableServices(input)];
  const elements = services.map(
    ([name, { address, protocol, port }]) =>
      `${address} . ${PROTOCOL_NUMBERS[protocol]} . ${port} : goto ${name}`,
  );
  const translate = `${toService} ip daddr . meta l4proto . th dport vmap @services`;
  // If a packet is still addressed to a cluster IP after DNAT, the Service does not exist or has no
  // endpoints, so reject the packet. Use a reset for TCP, because the kernel rate-limits ICMP
  // errors.
  const reject = [
    `${toService} meta l4proto ${PROTOCOL_NUMBERS.TCP} counter reject with tcp reset`,
    `${toService} counter reject`,
  ];
  return {
    ...SERVICES_TABLE,
    sets: {
      services: { declaration: 'type ipv4_addr . inet_proto . inet_service : verdict;', elements },
    },
    chains: {
      ...Object.fromEntries(services.map(([name, port]) => [name, { rules: balanceRules(port) }])),
      'translate-prerouting': {
        hook: 'type nat hook prerouting priority -110;',
        // Check the interface, because a machine on the LAN can forge a client's source address,
        // and firewalls such as firewalld forward every connection that DNAT has translated.
        rules: [`iifname { "${bridges.join('", "')}" } ${translate}`],
      },
      'translate-output': { hook: 'type nat hook output priority -110;', rules: [translate] },
      'reject-forward': { hook: 'type filter hook forward priority -20;', rules: reject },
      'reject-output': { hook: 'type filter hook output priority -20;', rules: reject },
    },
  };
}

/**
 * Returns the Service ports that have a usable endpoint, keyed by chain name. The keys are unique,
 * because a duplicate would make the kernel reject the whole table.
 *
 * A user of the cluster can write any address into an EndpointSlice, so the following endpoint
 * addresses are ignored:
 * - An address of this host. `weave allow` filters traffic to the host before DNAT, so a translated
 *   connection would bypass the rules.
 * - An address outside this host's overlay subnets, which would follow the default route.
 */
function listUsableServices({
  serviceRanges,
  overlayCidrs,
  ports,
}: ServiceRulesInput): Map<string, ServicePort> {
  const isUsable = (endpoint: Ip): boolean =>
    overlayCidrs.some((subnet) => cidrContains(subnet, endpoint)) &&
    overlayCidrs.every(({ address }) => address !== endpoint);
  const usable = (ports ?? [])
    .filter(({ address }) => serviceRanges.some((range) => cidrContains(range, address)))
    .map((port) => ({ ...port, endpoints: port.endpoints.filter(([pod]) => isUsable(pod)) }))
    .filter(({ endpoints }) => endpoints.length > 0);
  return new Map(usable.map((port) => [chainName(port), port]));
}

/** Protocols are given as numbers, because `nft` resolves their names through /etc/protocols. */
const PROTOCOL_NUMBERS = { TCP: 6, UDP: 17 } as const;

const chainName = ({ address, protocol, port }: ServicePort): string =>
  `service-${address}-${protocol}-${port}`;

/** Returns one DNAT rule for each endpoint. Every endpoint is equally likely to be chosen. */
function balanceRules({ protocol, endpoints, hasAffinity }: ServicePort): string[] {
  return endpoints.map(([address, port], index) => {
    const remaining = endpoints.length - index;
    const condition = hasAffinity
      ? `jhash ip saddr mod ${endpoints.length} seed 0x1 == ${index}`
      : `numgen random mod ${remaining} == 0`;
    const dnat = `meta l4proto ${PROTOCOL_NUMBERS[protocol]} dnat to ${address}:${port}`;
    return remaining === 1 ? dnat : `${condition} ${dnat}`;
  });
}
